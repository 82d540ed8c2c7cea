//! The stages of pipelines, which run only the tasks whose results are outdated. Each module uses
//! only those below it.
//!
//! * [`make`]: the options of `lote make`, which choose between the two kinds of stage.
//! * [`stored`]: jobs and stages whose inputs and results are in the cluster's storage.
//! * [`folder`]: stages in the user's folder.
//! * `shell_line`: makes a stage's line fail when one of its commands fails.
//! * `local_selection`: repeats a stage's `--each`, to find new inputs.
//! * `disk_files`: this machine's files, as a comparison sees them.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

mod disk_files;
pub mod folder;
mod local_selection;
pub mod make;
mod shell_line;
pub mod stored;
