//! The user's own code among the files of a job, in which Lote searches for the names of variables.

use lote_reads::comparison::Resemblance;
use lote_types::spec::stored_job::is_folder;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// The common inputs with these endings, or with none, are searched like the scripts that are sent.
const CODE_ENDINGS: [&str; 20] = [
    "awk", "bash", "cfg", "conf", "ini", "jl", "js", "json", "m", "pl", "pm", "py", "r", "rb",
    "rmd", "sh", "sql", "toml", "yaml", "yml",
];

/// The user's own code, as far as Lote knows it before a task has run.
#[derive(Debug, Default)]
pub struct OwnCode {
    /// The words of the command, or lines of shell.
    pub texts: Vec<String>,
    /// The local files that are sent.
    pub files: Vec<PathBuf>,
    /// The variables that the job's digest covers.
    pub passed_variables: BTreeSet<String>,
    /// See [`lote_reads::comparison::StageCommand::look_alikes`].
    pub look_alikes: BTreeMap<PathBuf, Resemblance>,
}

pub fn may_be_code(name: &str) -> bool {
    let ending = Path::new(name).extension();
    let is_code =
        |ending: &OsStr| CODE_ENDINGS.iter().any(|code| ending.eq_ignore_ascii_case(code));
    !is_folder(name) && ending.is_none_or(is_code)
}
