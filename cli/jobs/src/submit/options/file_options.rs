//! The options that send local files and folders with a job.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use lote_files::sent_files::FilesToSend;
use lote_files::snapshot::{SnapshotPolicy, SnapshotRequest};
use std::path::PathBuf;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct SnapshotArguments {
    /// When to send a copy (snapshot) of the current folder; can also be set with LOTE_BRING
    /// [default: auto, which sends one if the machines do not have the folder]
    #[arg(long, value_name = "WHEN", value_parser = policy_parser())]
    bring: Option<SnapshotPolicy>,
    /// Send a copy (snapshot) of this folder and its Python environments. In a job with `lote:`
    /// paths, `--with .` runs the tasks in your project, and --resume compares its files. Other
    /// jobs save the files that they write there in the folder lote-conflicts, and also read
    /// LOTE_WITH, with `:` between folders
    #[arg(long, value_name = "FOLDER")]
    with: Vec<PathBuf>,
    /// While a task runs in a copy (snapshot) of your folder, copy the matching files back every
    /// minute, e.g. `runs/` or '*.ckpt'. Can also be set with LOTE_SYNC, with `:` between patterns.
    /// Patterns have the syntax of `.gitignore`, and `.` is the whole folder. Large files are
    /// copied less often
    #[arg(long, value_name = "PATTERN")]
    sync: Vec<String>,
}

#[derive(Debug, Clone, Default, clap::Args)]
pub struct FileArguments {
    /// Copy these files or folders into each task's working directory, under the same names.
    /// Inside a folder, `.git`, `__pycache__` and keys such as `.ssh` are left out
    #[arg(long = "file", value_name = "PATH", num_args = 1..)]
    files: Vec<PathBuf>,
    /// Copy the contents of this folder into each task's working directory, except `.git`, keys
    /// such as `.ssh`, and what `.loteignore` names
    #[arg(long, value_name = "FOLDER")]
    folder: Option<PathBuf>,
}

fn policy_parser() -> impl TypedValueParser<Value = SnapshotPolicy> {
    let names = SnapshotPolicy::NAMES.map(|(name, _)| name);
    PossibleValuesParser::new(names).try_map(|name| name.parse::<SnapshotPolicy>())
}

impl From<SnapshotArguments> for SnapshotRequest {
    fn from(SnapshotArguments { bring, with, sync }: SnapshotArguments) -> SnapshotRequest {
        SnapshotRequest { bring, with, sync }
    }
}

impl From<FileArguments> for FilesToSend {
    fn from(FileArguments { files, folder }: FileArguments) -> FilesToSend {
        FilesToSend { files, folder }
    }
}
