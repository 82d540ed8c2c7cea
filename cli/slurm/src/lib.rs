//! `sbatch`, `salloc`, `squeue`, `sacct`, `scancel`, `sinfo`, `scontrol` and `srun`, for programs and scripts that were written for Slurm.
//!
//! `lote` runs them if it is started by one of their names, or as `lote slurm NAME`.

mod call;
mod choice;
mod columns;
mod dependency;
mod elements;
mod hostlist;
mod inside;
mod install;
mod interactive;
mod machines;
#[cfg(test)]
mod manual;
pub mod order;
mod record;
#[cfg(test)]
mod released;
mod sacct;
mod sbatch;
mod scancel;
mod scontrol;
mod sinfo;
mod squeue;
mod state;
mod times;
mod update;
mod user;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// Programs read it to know which options there are.
const VERSION: &str = "26.05.3";

/// Runs a command; `None` if the first word names none. It may have a folder before it, as the name of a program has.
pub fn main(words: &[OsString]) -> Option<ExitCode> {
    let (name, words) = words.split_first()?;
    if name == "inside" {
        return Some(inside::main(words));
    }
    if let Some(code) = name.to_str().and_then(inside::hosts::main) {
        return Some(code);
    }
    let words: Vec<String> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    Some(match Path::new(name).file_name()?.to_str()? {
        "install" => install::main(&words),
        "sacct" => sacct::main(&words),
        "salloc" => interactive::salloc(&words),
        "sbatch" => sbatch::main(&words),
        "scancel" => scancel::main(&words),
        "scontrol" => scontrol::main(&words),
        "sinfo" => sinfo::main(&words),
        "squeue" => squeue::main(&words),
        "srun" => inside::srun::main(&words),
        _ => return None,
    })
}
