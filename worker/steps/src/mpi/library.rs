//! Finds and loads the `libpmix` that fits a step's Open MPI.

#![allow(unsafe_code)]

use libloading::os::unix::{Library, RTLD_GLOBAL, RTLD_NOW};
use serde::{Deserialize, Serialize};
use std::env::split_paths;
use std::fmt;
use std::path::{Path, PathBuf};

const NAME: &str = "libpmix.so.2";
/// This variable overrides the library's path.
pub const VARIABLE: &str = "LOTE_PMIX";
pub(crate) const SEARCH_PATH: &str = "LD_LIBRARY_PATH";
/// Where an installation has the library, seen from its programs.
const FROM_PROGRAMS: [&str; 4] = ["../lib", "../lib64", "../lib/openmpi", "../lib64/openmpi"];
/// The system's library must not win over that of a module just because a step starts with
/// `/usr/bin/env`.
const SYSTEM_PROGRAMS: [&str; 2] = ["/usr/bin", "/bin"];

pub struct PmixLibrary {
    /// The library's path, or only its name if the system's loader has found it.
    pub path: PathBuf,
    pub(super) library: Library,
}

/// Why a machine cannot serve PMIx.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PmixLack {
    Missing,
    Broken(String),
}

impl fmt::Display for PmixLack {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PmixLack::Missing => write!(formatter, "{NAME} is not found")?,
            PmixLack::Broken(why) => write!(formatter, "libpmix fails ({why})")?,
        }
        write!(formatter, "; install it, load your MPI's module, or name the file in {VARIABLE}")
    }
}

/// Loads the first library that works. `variable` reads the tasks' environment, and `programs` are
/// those that the tasks start.
pub fn find(
    variable: impl Fn(&str) -> Option<PathBuf>,
    programs: &[PathBuf],
) -> Result<PmixLibrary, PmixLack> {
    if let Some(chosen) = variable(VARIABLE) {
        return open(chosen).map_err(|why| PmixLack::Broken(format!("{VARIABLE}: {why}")));
    }

    let files = folders(variable, programs).into_iter().map(|folder| folder.join(NAME));
    let mut first_error = None;
    for path in files.filter(|path| path.exists()).chain([NAME.into()]) {
        match open(path) {
            Ok(library) => return Ok(library),
            // The loader names a file that it has found by its whole path.
            Err(why) if why.starts_with(NAME) => {}
            Err(why) => first_error = first_error.or(Some(why)),
        }
    }
    Err(first_error.map_or(PmixLack::Missing, PmixLack::Broken))
}

/// Whether the tasks have an Open MPI at hand, and so may need the library.
pub fn has_open_mpi(variable: impl Fn(&str) -> Option<PathBuf>, programs: &[PathBuf]) -> bool {
    let path = variable("PATH").unwrap_or_default();
    let of_programs = programs.iter().filter_map(|program| program.parent().map(Path::to_owned));
    split_paths(&path).chain(of_programs).any(|folder| folder.join("ompi_info").is_file())
}

/// The folders to search before the system's. conda and pip install the library along with `python`
/// and `mpirun`.
fn folders(variable: impl Fn(&str) -> Option<PathBuf>, programs: &[PathBuf]) -> Vec<PathBuf> {
    let listed = |name| -> Vec<PathBuf> {
        split_paths(&variable(name).unwrap_or_default())
            .filter(|folder| folder.is_absolute())
            .collect()
    };
    let of_mpirun = listed("PATH").into_iter().find(|folder| folder.join("mpirun").is_file());
    // Only an installation's `bin` counts: the neighbours of a folder such as `/tmp/run` belong to
    // other users.
    let of_programs = programs
        .iter()
        .filter_map(|program| program.parent())
        .filter(|folder| folder.ends_with("bin"));

    of_programs
        .chain(of_mpirun.as_deref())
        .filter(|folder| !SYSTEM_PROGRAMS.map(Path::new).contains(folder))
        .flat_map(|folder| FROM_PROGRAMS.map(|libraries| folder.join(libraries)))
        .chain(listed(SEARCH_PATH))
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
        let variable = |name: &str| (name == SEARCH_PATH).then(|| ":.:/module/lib".into());
        let found = folders(
            variable,
            &["/usr/bin/env", "/tmp/run/a.out", "/venv/bin/python"].map(PathBuf::from),
        );

        let of_venv = FROM_PROGRAMS.map(|folder| Path::new("/venv/bin").join(folder));
        assert_eq!(found, [&of_venv[..], &["/module/lib".into()]].concat());
    }
}
