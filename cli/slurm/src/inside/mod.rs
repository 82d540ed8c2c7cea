//! What a job for Slurm needs where it runs: its variables, and `srun`.

pub mod hosts;
mod signals;
pub mod srun;

use crate::order::variables::{self, Here};
use crate::order::{self, Order};
use anyhow::{Context, bail};
use lote_cli::clock;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// `lote slurm inside PROGRAM ARGUMENT…`: becomes the program of a job, in the environment that Slurm gives it. The worker
/// does that itself for most jobs on one machine.
pub fn main(words: &[OsString]) -> ExitCode {
    let Err(error) = become_job(words);
    eprintln!("lote: {error:#}");
    // As shells say that a program cannot run.
    ExitCode::from(126)
}

fn become_job(words: &[OsString]) -> anyhow::Result<std::convert::Infallible> {
    let Some((program, arguments)) = words.split_first() else {
        bail!("`lote slurm inside` needs a program")
    };
    let text =
        std::env::var(order::VARIABLE).context("`lote slurm inside` is for jobs that sbatch submits")?;
    let order: Order =
        serde_json::from_str(&text).with_context(|| format!("reading the variable {}", order::VARIABLE))?;
    // It is for steps, whose `srun` gives it back to them.
    order.steps_signal.iter().try_for_each(|signal| signals::ignore(signal)).context("--signal")?;
    let mut command = Command::new(program);
    command.args(arguments);
    // Those of the place where it was submitted may be of another job.
    for (name, _) in std::env::vars_os().filter(|(name, _)| variables::is_of_a_job(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    let here = Here {
        host: host(),
        hosts: hosts::members().into_iter().map(|member| member.host).collect(),
        now_s: clock::wall().0 / 1_000,
        process: std::process::id(),
        ..Here::read(|name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    };
    command.envs(variables::of_job(&order, &here));
    let error = command.exec();
    Err(error).with_context(|| format!("{} cannot run", program.display()))
}

/// The name by which the cluster knows this machine.
fn host() -> String {
    let own = || std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned();
    std::env::var("LOTE_HOST").unwrap_or_else(|_| own())
}
