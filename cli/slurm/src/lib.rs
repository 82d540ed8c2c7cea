//! `sbatch`, `srun`, `squeue` and Slurm's other commands, for programs and scripts that were
//! written for Slurm.
//!
//! `lote` runs them if it is started by one of their names, or as `lote slurm NAME`.

mod call;
mod columns;
mod elements;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod inside;
mod install;
mod interactive;
mod json;
mod machines;
#[cfg(test)]
mod manual;
mod node;
mod record;
#[cfg(test)]
mod released;
mod reports;
mod sacct;
mod sbatch;
mod scancel;
mod scontrol;
mod selection;
mod sinfo;
mod squeue;
mod srun;
mod state;
mod steps;
mod table;
mod times;
mod update;
mod user;

#[cfg(feature = "fuzzing")]
pub use lote_steps::mpi::pmi;

use lote_types::typed::hostlist;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// The Slurm version to report. Programs use it to decide which options exist.
const VERSION: &str = "26.05.3";

/// Runs the command that the first word names, which may be a path as in `argv[0]`. Returns `None`
/// for an unknown command.
pub fn main(words: &[OsString]) -> Option<ExitCode> {
    let (name, words) = words.split_first()?;
    if name == "inside" {
        return Some(inside::main(words));
    }

    let words: Vec<String> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    if let Some(code) = lote_steps::hosts::main(name.to_str()?, &words) {
        return Some(code);
    }

    Some(match Path::new(name).file_name()?.to_str()? {
        "install" => install::main(&words),
        "sacct" => sacct::main(&words),
        "salloc" => interactive::salloc(&words),
        "sbatch" => sbatch::main(&words),
        "scancel" => scancel::main(&words),
        "scontrol" => scontrol::main(&words),
        "sinfo" => sinfo::main(&words),
        "squeue" => squeue::main(&words),
        "srun" => srun::main(&words),
        "sacctmgr" => reports::sacctmgr::main(&words),
        "seff" => reports::seff::main(&words),
        "sprio" => reports::sprio::main(&words),
        "sshare" => reports::sshare::main(&words),
        "sstat" => reports::sstat::main(&words),
        _ => return None,
    })
}
