//! Warns about local files that a stored job seems to need, but that Lote neither sends nor
//! compares. Blocking.

use super::{named_paths, python_code};
use crate::snapshot::project::ProjectListing;
use crate::snapshot::python_environments::normalize;
use crate::submit::JobDescription;
use lote_shared::file_pattern::matches_pattern;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use lote_types::spec::stored_job::InputPath;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const PATHS_SHOWN_MAX: usize = 3;
/// The search looks up each word on the disk, and the values of a list mostly resemble each other.
const SEARCHED_VALUES_MAX: usize = 200;
/// A command that names one of these does not depend on all of its content.
const TEMPORARY_FOLDERS: [&str; 2] = ["/tmp", "/var/tmp"];

#[derive(Debug, Default)]
pub(in crate::submit) struct UnsentFiles {
    /// The virtualenv or conda environment of the command's Python.
    environment: Option<PathBuf>,
    /// What the command's Python scripts import from their folders.
    modules: BTreeSet<PathBuf>,
    /// Named files that a task will not find in its scratch folder.
    relative: BTreeSet<PathBuf>,
    /// Named files and folders that a task may find, but whose changes go unnoticed.
    absolute: BTreeSet<PathBuf>,
    /// Named files and modules that the job's project leaves out.
    omitted: BTreeSet<PathBuf>,
    /// What the command's scripts name outside the job's project.
    pub(super) outside_project: BTreeSet<PathBuf>,
}

impl UnsentFiles {
    /// `compared` has the local files that the job's digest covers.
    pub(super) fn find(
        job: &JobDescription,
        code: &[String],
        variables: &BTreeMap<String, String>,
        values: &[&str],
        compared: &[&PathBuf],
        project: Option<&ProjectListing>,
    ) -> UnsentFiles {
        let options = &job.files;
        let mut unsent = UnsentFiles::default();
        // The files of an earlier job were chosen elsewhere.
        if job.inputs.earlier_files().is_some() {
            return unsent;
        }

        let paths = compared.iter().copied().chain(&options.files).chain(&options.folder);
        let covered: BTreeSet<PathBuf> = paths.flat_map(|path| path.canonicalize()).collect();
        let is_unsent = |path: &Path| {
            let Ok(real) = path.canonicalize() else { return false };
            !real.ancestors().any(|ancestor| covered.contains(ancestor))
                && !project.is_some_and(|project| project.shows(path))
        };

        let mut named = named_paths::find(code, variables);
        if job.stage.is_some() {
            let words = values
                .iter()
                .take(SEARCHED_VALUES_MAX)
                .flat_map(|value| value.split(' ').chain([*value]));
            named.extend(words.map(PathBuf::from).filter(|path| path.is_absolute()));
        }
        if job.tasks.has_image {
            // A container has the files and the Python of its image.
            named.retain(|path| path.is_relative());
        } else {
            let search_path = variables.get("PATH").cloned().or_else(|| std::env::var("PATH").ok());
            let found = python_code::find_environment(&named, &search_path.unwrap_or_default());
            // A project has its own warning about an environment that it omits.
            let is_in_project = |folder: &Path| {
                project.is_some_and(|project| project.has(folder) || project.omits(folder))
            };
            unsent.environment = found.filter(|folder| is_unsent(folder) && !is_in_project(folder));
        }

        for path in named.into_iter().filter(|path| !belongs_to_system(path)) {
            if python_code::is_source_file(&path) {
                let modules = python_code::find_modules(&path).into_iter();
                unsent.modules.extend(modules.filter(|module| is_unsent(module)));
            }

            if path.is_absolute() && is_unsent(&path) {
                unsent.absolute.insert(path);
            } else if path.is_file() && is_unsent(&path) && !may_be_in_task_folder(job, &path) {
                unsent.relative.insert(path);
            }
        }

        if let Some(project) = project {
            for paths in [&mut unsent.modules, &mut unsent.relative, &mut unsent.absolute] {
                unsent.omitted.extend(paths.extract_if(.., |path| project.omits(path)));
            }
        }
        unsent
    }

    /// `keeps_results` says whether a resume skips tasks that have succeeded.
    pub(super) fn warnings(&self, keeps_results: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(folder) = &self.environment {
            warnings.push(format!(
                "the Python environment `{}` is not sent with a stored job, so tasks may lack its \
                 packages, and --resume does not notice changes to them; activate it, and send \
                 your project with `--with .`",
                folder.display()
            ));
        }
        if !self.modules.is_empty() {
            warnings.push(format!(
                "the script imports {}, which Lote neither sends nor compares; send your project \
                 with `--with .`, or single modules with --file",
                list_paths(&self.modules)
            ));
        }
        if !self.relative.is_empty() {
            warnings.push(format!(
                "the command names {}, which tasks will not find in their scratch folders; send \
                 your project with `--with .`, or single files with --file",
                list_paths(&self.relative)
            ));
        }
        if !self.omitted.is_empty() {
            warnings.push(format!(
                "the command uses {}, which the project leaves out; if tasks read such a file, add \
                 a line `!NAME` for it or its folder to .loteignore",
                list_paths(&self.omitted)
            ));
        }
        if !self.outside_project.is_empty() {
            warnings.push(format!(
                "the script names {}, which Lote neither sends nor compares; add such folders with \
                 --with",
                list_paths(&self.outside_project)
            ));
        }
        if keeps_results && !self.absolute.is_empty() {
            warnings.push(format!(
                "--resume keeps results without comparing {}, which the command names; to run \
                 tasks again after a change, add a folder with --with, or a file with --file",
                list_paths(&self.absolute)
            ));
        }
        warnings
    }
}

fn belongs_to_system(path: &Path) -> bool {
    let is_temporary = TEMPORARY_FOLDERS.iter().any(|folder| path == Path::new(folder));
    is_temporary || (path.is_absolute() && !is_sendable_folder(&normalize(path)))
}

/// Whether a local file may be a mere copy of one that a task gets or makes.
fn may_be_in_task_folder(job: &JobDescription, path: &Path) -> bool {
    if path.is_absolute() {
        return false;
    }
    let path = path.strip_prefix(".").unwrap_or(path);

    let is_input =
        job.inputs.paths().any(|input| path.starts_with(InputPath::parse(&input).destination()));
    let is_in_folder = job.files.folder.iter().any(|folder| folder.join(path).exists());
    let is_sent_by_name = job.files.files.iter().any(|file| file.ends_with(path));
    let name = path.to_string_lossy();
    let is_result = job.store.patterns.iter().any(|pattern| matches_pattern(pattern, &name));
    is_input || is_in_folder || is_sent_by_name || is_result
}

fn list_paths(paths: &BTreeSet<PathBuf>) -> String {
    let shown = paths.iter().take(PATHS_SHOWN_MAX).map(|path| format!("`{}`", path.display()));
    let list = shown.collect::<Vec<_>>().join(", ");
    match paths.len().saturating_sub(PATHS_SHOWN_MAX) {
        0 => list,
        others => format!("{list} and {others} more"),
    }
}
