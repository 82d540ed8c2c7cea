//! Finds the other folders that a project needs: its Python environments, their interpreters and
//! their editable packages. Blocking.
//!
//! The search reads only an environment's own metadata, not scripts or imports.

use super::{display_path, home_dir, sendable};
use lote_shared::snapshots::is_python_environment;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Component, Path, PathBuf};

pub const ACTIVATION_VARIABLES: [&str; 2] = ["VIRTUAL_ENV", "CONDA_PREFIX"];
const VIRTUALENV_CONFIG: &str = "pyvenv.cfg";
const LINKS_MAX: usize = 40;
const TEXT_BYTES_MAX: u64 = 64 * 1024;

#[derive(Debug, Default)]
pub struct RequiredFolders {
    /// The needed folders, each with the reason why it is needed.
    pub folders: BTreeMap<PathBuf, String>,
    /// The folders that are needed for more than the interpreter of a virtualenv.
    needed_in_full: BTreeSet<PathBuf>,
    /// System interpreters, which are not sent with the job.
    pub interpreters: BTreeSet<String>,
    /// Whether a virtualenv was found. Its packages depend on this machine's C library.
    pub has_virtualenv: bool,
}

pub fn is_conda(folder: &Path) -> bool {
    folder.join("conda-meta").is_dir()
}

/// The environment that the user has activated.
pub fn active_environment() -> Option<PathBuf> {
    let mut values = ACTIVATION_VARIABLES.into_iter().filter_map(std::env::var_os);
    values.find(|value| !value.is_empty()).map(PathBuf::from)
}

/// Reads the start of a text file. A file that cannot be read as text counts as empty.
pub fn read_text(path: &Path) -> String {
    File::open(path)
        .and_then(|file| std::io::read_to_string(file.take(TEXT_BYTES_MAX)))
        .unwrap_or_default()
}

pub fn list_folder(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The folders of an environment or a Python in which its packages are installed.
pub fn site_packages(prefix: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    list_folder(prefix.join("lib"))
        .map(|library| library.join("site-packages"))
        .filter(|folder| folder.is_dir())
}

/// Whether a folder is an environment, or a Python of its own.
pub fn is_installation(prefix: &Path) -> bool {
    is_python_environment(prefix)
        || list_folder(prefix.join("lib")).any(|library| library.join("os.py").exists())
}

/// The environment or Python that a program is part of, or else the program's own folder.
fn installation_of(program: &Path) -> Option<&Path> {
    program.ancestors().nth(2).filter(|prefix| is_installation(prefix)).or(program.parent())
}

fn is_python_of_virtualenv(program: &Path) -> bool {
    program.ancestors().nth(2).is_some_and(|prefix| {
        prefix.join(VIRTUALENV_CONFIG).is_file()
            && prefix.join("bin/python").canonicalize().ok() == program.canonicalize().ok()
    })
}

fn find_setting<'a>(settings: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = settings.lines().filter_map(|line| line.split_once('='));
    pairs.rfind(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
}

/// Makes a path absolute and removes `..`, without following links.
pub fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in std::path::absolute(path).unwrap_or_default().components() {
        if component == Component::ParentDir {
            _ = normalized.pop()
        } else {
            normalized.push(component)
        }
    }
    normalized
}

/// Yields the path, then each successive target if the path is a symbolic link.
fn link_chain(path: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::iter::successors(Some(normalize(path)), |link| {
        Some(normalize(&link.parent()?.join(fs::read_link(link).ok()?)))
    })
    .take(LINKS_MAX)
}

impl RequiredFolders {
    /// Adds a folder under its given path and under the targets of its symbolic links, because
    /// scripts in environments hold absolute paths.
    pub fn add(&mut self, folder: &Path, reason: &str) {
        self.needed_in_full.extend(folder.canonicalize());
        self.add_aliases(folder, reason);
    }

    fn add_aliases(&mut self, folder: &Path, reason: &str) {
        for alias in link_chain(folder).chain(folder.canonicalize()) {
            if !self.folders.contains_key(&alias) && sendable::check_sendable(&alias).is_ok() {
                self.folders.insert(alias.clone(), reason.to_owned());
                self.add_dependencies(&alias);
            }
        }
    }

    /// Whether the folder is needed only as the Python of virtualenvs that do not see its packages.
    pub fn is_only_interpreter(&self, folder: &Path) -> bool {
        folder.canonicalize().is_ok_and(|canonical| !self.needed_in_full.contains(&canonical))
    }

    pub fn add_active(&mut self, project: &Path) {
        for folder in active_environment()
            .into_iter()
            .chain([project.join(".venv")])
            .filter(|folder| is_python_environment(folder))
        {
            self.add(&folder, "environment");
        }
    }

    /// Adds the command's program if it is in the home folder.
    pub fn add_program(&mut self, project: &Path, name: &str) {
        let program = if name.contains('/') {
            Some(project.join(name))
        } else {
            which::which_in(name, std::env::var_os("PATH"), project).ok()
        };

        for step in program.iter().flat_map(|path| link_chain(path)) {
            if home_dir().is_some_and(|home| step.starts_with(home))
                && let Some(folder) = installation_of(&step)
            {
                self.add(folder, &format!("contains {name}"));
            }

            // A virtualenv that is sent brings as much of its Python as it needs.
            if is_python_of_virtualenv(&step)
                && self.folders.keys().any(|folder| step.starts_with(folder))
            {
                break;
            }
        }
    }

    fn add_python_of(&mut self, virtualenv: &Path) {
        let settings = read_text(&virtualenv.join(VIRTUALENV_CONFIG));
        let python = virtualenv.join("bin/python");
        let base = find_setting(&settings, "home").map(|folder| Path::new(folder).join("python3"));
        let is_isolated = find_setting(&settings, "include-system-site-packages") == Some("false");

        let reason =
            format!("Python of {}", display_path(virtualenv.file_name().unwrap_or_default()));
        for program in
            link_chain(&python).chain(base).filter(|program| !program.starts_with(virtualenv))
        {
            match installation_of(&program) {
                Some(folder) if is_isolated => self.add_aliases(folder, &reason),
                Some(folder) => self.add(folder, &reason),
                None => {}
            }
        }

        let system_python =
            python.canonicalize().ok().filter(|canonical| !is_sendable_folder(canonical));
        self.interpreters.extend(system_python.map(|canonical| canonical.display().to_string()));
    }

    /// Adds the interpreter and the editable packages of a folder that is an environment.
    pub fn add_dependencies(&mut self, environment: &Path) {
        if !is_python_environment(environment) {
            return;
        }

        if !is_conda(environment) {
            self.has_virtualenv = true;
            self.add_python_of(environment);
        }

        let packages = site_packages(environment).flat_map(list_folder);
        for source in packages.filter_map(|package| editable_source(&package)) {
            self.add(&source, "editable");
        }
    }
}

/// The folder of an editable package, if this entry of `site-packages` describes one.
fn editable_source(package: &Path) -> Option<PathBuf> {
    match package.extension()?.to_str()? {
        "dist-info" => {
            let origin: serde_json::Value =
                serde_json::from_str(&read_text(&package.join("direct_url.json"))).ok()?;
            let url = origin["url"].as_str().filter(|_| origin["dir_info"]["editable"] == true)?;
            reqwest::Url::parse(url).ok()?.to_file_path().ok()
        }
        // Older versions of pip install a project with a `setup.py` in this way.
        "egg-link" => listed_folders(package).into_iter().next(),
        _ => None,
    }
}

/// The existing folders that a `.pth` or `.egg-link` file adds to Python's search path.
pub(super) fn listed_folders(file: &Path) -> Vec<PathBuf> {
    let text = read_text(file);
    let paths = text.lines().map(|line| normalize(&file.with_file_name(line.trim_end())));
    paths.filter(|path| path.is_dir()).collect()
}
