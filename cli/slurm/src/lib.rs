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
mod released_paths;
mod selection;

use self::commands::{
    install_links, interactive, reports, sacct, sbatch, scancel, scontrol, scontrol_update, sinfo,
    squeue, srun,
};
use self::formats::{
    accounting_table, format_columns, job_rows, job_states, json, machine_as_node, step_rows,
    times, user_names,
};

#[cfg(feature = "fuzzing")]
pub use lote_steps::mpi::pmi;

use lote_types::parse::hostlist;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

#[doc(hidden)]
pub use crate::released_paths::root::*;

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
        "install" => install_links::main(&arguments),
        "sacct" => sacct::main(&arguments),
        "salloc" => interactive::salloc(&arguments),
        "sbatch" => sbatch::main(&arguments),
        "scancel" => scancel::main(&arguments),
        "scontrol" => scontrol::main(&arguments),
        "sinfo" => sinfo::main(&arguments),
        "squeue" => squeue::main(&arguments),
        "srun" => srun::main(&arguments),
        "sacctmgr" => reports::sacctmgr::main(&arguments),
        "seff" => reports::seff::main(&arguments),
        "sprio" => reports::sprio::main(&arguments),
        "sshare" => reports::sshare::main(&arguments),
        "sstat" => reports::sstat::main(&arguments),
        _ => return None,
    })
}
