//! Finds and loads the `libpmix` that fits a step's Open MPI.

#![allow(unsafe_code)]

use libloading::os::unix::{Library, RTLD_GLOBAL, RTLD_NOW};
use serde::{Deserialize, Serialize};
use std::env::split_paths;
use std::fmt;
use std::path::{Path, PathBuf};

const LIBRARY_NAME: &str = "libpmix.so.2";
/// This variable overrides the library's path.
pub const OVERRIDE_VARIABLE: &str = "LOTE_PMIX";
pub(crate) const SEARCH_PATH_VARIABLE: &str = "LD_LIBRARY_PATH";
/// Where an installation has the library, seen from its programs.
const RELATIVE_LIBRARY_DIRS: [&str; 4] =
    ["../lib", "../lib64", "../lib/openmpi", "../lib64/openmpi"];
/// The system's library must not win over that of a module just because a step starts with
/// `/usr/bin/env`.
const SYSTEM_BIN_DIRS: [&str; 2] = ["/usr/bin", "/bin"];

pub struct PmixLibrary {
    /// The library's path, or only its name if the system's loader has found it.
    pub path: PathBuf,
    pub(super) library: Library,
}

/// Why a machine cannot serve PMIx.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PmixUnavailable {
    Missing,
    Broken(String),
}

impl fmt::Display for PmixUnavailable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PmixUnavailable::Missing => write!(formatter, "{LIBRARY_NAME} was not found")?,
            PmixUnavailable::Broken(reason) => {
                write!(formatter, "libpmix could not be used ({reason})")?
            }
        }
        write!(
            formatter,
            "; install the library, load the environment module of your MPI, or set \
             {OVERRIDE_VARIABLE} to the library's path"
        )
    }
}

/// Loads the first library that works. `variable` reads the tasks' environment, and `programs` are
/// those that the tasks start.
pub fn find(
    variable: impl Fn(&str) -> Option<PathBuf>,
    programs: &[PathBuf],
) -> Result<PmixLibrary, PmixUnavailable> {
    if let Some(chosen) = variable(OVERRIDE_VARIABLE) {
        return open(chosen)
            .map_err(|reason| PmixUnavailable::Broken(format!("{OVERRIDE_VARIABLE}: {reason}")));
    }

    let files = search_dirs(variable, programs).into_iter().map(|folder| folder.join(LIBRARY_NAME));
    let mut first_error = None;
    for path in files.filter(|path| path.exists()).chain([LIBRARY_NAME.into()]) {
        match open(path) {
            Ok(library) => return Ok(library),
            // The loader names a file that it has found by its whole path.
            Err(reason) if reason.starts_with(LIBRARY_NAME) => {}
            Err(reason) => first_error = first_error.or(Some(reason)),
        }
    }
    Err(first_error.map_or(PmixUnavailable::Missing, PmixUnavailable::Broken))
}

/// Whether the tasks have an Open MPI at hand, and so may need the library.
pub fn has_open_mpi(variable: impl Fn(&str) -> Option<PathBuf>, programs: &[PathBuf]) -> bool {
    let path = variable("PATH").unwrap_or_default();
    let program_dirs = programs.iter().filter_map(|program| program.parent().map(Path::to_owned));
    split_paths(&path).chain(program_dirs).any(|folder| folder.join("ompi_info").is_file())
}

/// The folders to search before the system's. conda and pip install the library along with `python`
/// and `mpirun`.
fn search_dirs(variable: impl Fn(&str) -> Option<PathBuf>, programs: &[PathBuf]) -> Vec<PathBuf> {
    let dirs_in = |name| -> Vec<PathBuf> {
        split_paths(&variable(name).unwrap_or_default())
            .filter(|folder| folder.is_absolute())
            .collect()
    };
    let mpirun_dir = dirs_in("PATH").into_iter().find(|folder| folder.join("mpirun").is_file());
    // Only an installation's `bin` counts: the neighbours of a folder such as `/tmp/run` belong to
    // other users.
    let program_dirs = programs
        .iter()
        .filter_map(|program| program.parent())
        .filter(|folder| folder.ends_with("bin"));

    program_dirs
        .chain(mpirun_dir.as_deref())
        .filter(|folder| !SYSTEM_BIN_DIRS.map(Path::new).contains(folder))
        .flat_map(|folder| RELATIVE_LIBRARY_DIRS.map(|libraries| folder.join(libraries)))
        .chain(dirs_in(SEARCH_PATH_VARIABLE))
        .collect()
}

fn open(path: PathBuf) -> Result<PmixLibrary, String> {
    // SAFETY: the library is the job's own choice, and this process has the job's rights.
    let library = unsafe { Library::open(Some(&path), RTLD_NOW | RTLD_GLOBAL) };
    library.map(|library| PmixLibrary { path, library }).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_installations_and_absolute_folders_are_searched() {
        let variable = |name: &str| (name == SEARCH_PATH_VARIABLE).then(|| ":.:/module/lib".into());
        let found = search_dirs(
            variable,
            &["/usr/bin/env", "/tmp/run/a.out", "/venv/bin/python"].map(PathBuf::from),
        );

        let of_venv = RELATIVE_LIBRARY_DIRS.map(|folder| Path::new("/venv/bin").join(folder));
        assert_eq!(found, [&of_venv[..], &["/module/lib".into()]].concat());
    }
}
