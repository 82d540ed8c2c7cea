//! Finds the other folders that a project needs: its Python environments, their interpreters and their editable packages. Blocking.
//!
//! The search reads only an environment's own metadata, not scripts or imports.

use super::{home, scan, shown};
use lote_shared::folders::is_python_environment;
use lote_shared::spec::folder::may_travel;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Component, Path, PathBuf};

const SETTINGS: &str = "pyvenv.cfg";
const LINKS_MAX: usize = 40;
const TEXT_MAX: u64 = 64 * 1024;

#[derive(Debug, Default)]
pub struct Needs {
    /// The needed folders, each with the reason why it is needed.
    pub folders: BTreeMap<PathBuf, String>,
    /// System interpreters, which are not sent with the job.
    pub interpreters: BTreeSet<String>,
    /// Whether a virtualenv was found. Its packages depend on this machine's C library.
    pub has_virtualenv: bool,
}

pub fn is_conda(folder: &Path) -> bool {
    folder.join("conda-meta").is_dir()
}

/// The environment that the user has activated.
pub fn active() -> Option<PathBuf> {
    let mut values = ["VIRTUAL_ENV", "CONDA_PREFIX"].into_iter().filter_map(std::env::var_os);
    values.find(|value| !value.is_empty()).map(PathBuf::from)
}

/// Reads the start of a text file. A file that cannot be read as text counts as empty.
pub fn read(path: &Path) -> String {
    File::open(path).and_then(|file| std::io::read_to_string(file.take(TEXT_MAX))).unwrap_or_default()
}

fn entries(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Makes a path absolute and removes `..`, without following links.
pub fn tidy(path: &Path) -> PathBuf {
    let mut tidy = PathBuf::new();
    for part in std::path::absolute(path).unwrap_or_default().components() {
        if part == Component::ParentDir { _ = tidy.pop() } else { tidy.push(part) }
    }
    tidy
}

/// Yields the path, then each successive target if the path is a symbolic link.
fn hops(path: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::iter::successors(Some(tidy(path)), |link| {
        Some(tidy(&link.parent()?.join(fs::read_link(link).ok()?)))
    })
    .take(LINKS_MAX)
}

impl Needs {
    /// Adds a folder under its given path and under the targets of its symbolic links, because scripts in environments hold absolute paths.
    pub fn add(&mut self, folder: &Path, reason: &str) {
        for name in hops(folder).chain(folder.canonicalize()) {
            if !self.folders.contains_key(&name) && scan::check(&name).is_ok() {
                self.folders.insert(name.clone(), reason.to_owned());
                self.add_parts(&name);
            }
        }
    }

    pub fn add_active(&mut self, project: &Path) {
        for folder in
            active().into_iter().chain([project.join(".venv")]).filter(|folder| is_python_environment(folder))
        {
            self.add(&folder, "environment");
        }
    }

    /// Adds the command's program if it is in the home folder.
    pub fn add_program(&mut self, project: &Path, name: &str) {
        let search = std::env::var_os("PATH").unwrap_or_default();
        let found = match name.contains('/') {
            true => Some(project.join(name)),
            false => std::env::split_paths(&search)
                .map(|folder| project.join(folder).join(name))
                .find(|path| path.is_file()),
        };
        for hop in found
            .iter()
            .flat_map(|path| hops(path))
            .filter(|hop| home().is_some_and(|home| hop.starts_with(home)))
        {
            self.add_installed(&hop, &format!("has {name}"));
        }
    }

    /// Adds the environment or Python that a program is part of, or else the program's own folder.
    fn add_installed(&mut self, program: &Path, reason: &str) {
        let is_whole = |prefix: &&Path| {
            is_python_environment(prefix)
                || entries(prefix.join("lib")).any(|library| library.join("os.py").exists())
        };
        if let Some(folder) = program.ancestors().nth(2).filter(is_whole).or(program.parent()) {
            self.add(folder, reason);
        }
    }

    /// Adds the interpreter and the editable packages of a folder that is an environment.
    pub fn add_parts(&mut self, environment: &Path) {
        if !is_python_environment(environment) {
            return;
        }
        if !is_conda(environment) {
            self.has_virtualenv = true;
            let (settings, python) = (read(&environment.join(SETTINGS)), environment.join("bin/python"));
            let base = settings
                .lines()
                .filter_map(|line| line.split_once('='))
                .find(|(name, _)| name.trim() == "home");
            let base = base.map(|(_, folder)| Path::new(folder.trim()).join("python3"));
            let reason = format!("Python of {}", shown(environment.file_name().unwrap_or_default()));
            for program in hops(&python).chain(base).filter(|program| !program.starts_with(environment)) {
                self.add_installed(&program, &reason);
            }
            self.interpreters.extend(
                python
                    .canonicalize()
                    .ok()
                    .filter(|real| !may_travel(real))
                    .map(|real| real.display().to_string()),
            );
        }
        let packages =
            entries(environment.join("lib")).flat_map(|library| entries(library.join("site-packages")));
        for package in packages.filter(|path| path.extension().is_some_and(|end| end == "dist-info")) {
            let origin: serde_json::Value =
                serde_json::from_str(&read(&package.join("direct_url.json"))).unwrap_or_default();
            let url = origin["url"].as_str().filter(|_| origin["dir_info"]["editable"] == true);
            if let Some(source) = url.and_then(|url| reqwest::Url::parse(url).ok()?.to_file_path().ok()) {
                self.add(&source, "editable");
            }
        }
    }
}
