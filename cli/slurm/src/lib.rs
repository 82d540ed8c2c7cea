//! `sbatch`, `srun`, `squeue` and Slurm's other commands, for programs and scripts that were
//! written for Slurm.
//!
//! `lote` runs them if it is started by one of their names, or as `lote slurm NAME`.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

mod array_elements;
mod commands;
mod formats;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod invocation;
mod job_wrapper;
mod own_jobs;
mod partitions;
#[cfg(test)]
mod reference_docs;
#[cfg(test)]
mod released_options;
mod selection;

use lote_types::parse::hostlist;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// The Slurm version to report. Programs use it to decide which options exist.
const VERSION: &str = "26.05.3";

/// Runs the command that the first word names, which may be a path as in `argv[0]`. Returns `None`
/// for an unknown command.
pub fn main(arguments: &[OsString]) -> Option<ExitCode> {
    let (name, arguments) = arguments.split_first()?;
    if name == "inside" {
        return Some(job_wrapper::main(arguments));
    }

    let arguments: Vec<String> =
        arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    if let Some(code) = lote_steps::hosts::main(name.to_str()?, &arguments) {
        return Some(code);
    }

    Some(match Path::new(name).file_name()?.to_str()? {
        "install" => commands::install_links::main(&arguments),
        "sacct" => commands::sacct::main(&arguments),
        "salloc" => commands::interactive::salloc(&arguments),
        "sbatch" => commands::sbatch::main(&arguments),
        "scancel" => commands::scancel::main(&arguments),
        "scontrol" => commands::scontrol::main(&arguments),
        "sinfo" => commands::sinfo::main(&arguments),
        "squeue" => commands::squeue::main(&arguments),
        "srun" => commands::srun::main(&arguments),
        "sacctmgr" => commands::reports::sacctmgr::main(&arguments),
        "seff" => commands::reports::seff::main(&arguments),
        "sprio" => commands::reports::sprio::main(&arguments),
        "sshare" => commands::reports::sshare::main(&arguments),
        "sstat" => commands::reports::sstat::main(&arguments),
        _ => return None,
    })
}
