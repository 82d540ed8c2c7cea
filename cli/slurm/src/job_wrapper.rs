//! Starts the script of a job, after setting up the job's variables, input and other machines.

use anyhow::{Context, bail};
use lote_shared::clock;
use lote_steps::{hosts, sys};
use lote_terminal::note;
use lote_types::spec::slurm;
use lote_types::spec::slurm::variables::JobHostInfo;
use lote_types::spec::slurm::{SlurmJobOptions, variables};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

/// `lote slurm inside PROGRAM ARGUMENT…`: replaces this process with a job's program, in the
/// environment that Slurm would provide. For most single-machine jobs, the worker sets up that
/// environment itself.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let Err(error) = exec_job(arguments);
    note!("{error:#}");
    // The exit code that shells use for a program that cannot be executed.
    ExitCode::from(126)
}

fn exec_job(command_line: &[OsString]) -> anyhow::Result<std::convert::Infallible> {
    let Some((program, arguments)) = command_line.split_first() else {
        bail!("`lote slurm inside` needs a program to run")
    };

    let text = std::env::var(slurm::OPTIONS_VARIABLE)
        .context("`lote slurm inside` works only inside a job that was submitted with sbatch")?;
    let slurm_options: SlurmJobOptions = serde_json::from_str(&text).with_context(|| {
        format!("internal error: the environment variable {} is invalid", slurm::OPTIONS_VARIABLE)
    })?;

    // The script ignores a signal that is meant for steps; `srun` restores the signal for its
    // tasks.
    slurm_options
        .steps_signal
        .iter()
        .try_for_each(|signal| sys::ignore(signal))
        .context("could not set up the signal given with --signal")?;

    let mut command = Command::new(program);
    command.args(arguments);
    // Drop inherited Slurm variables, because they may describe another job.
    for (name, value) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let value = value.to_string_lossy();
        if variables::is_job_variable(&text)
            || (slurm_options.nodes > 1 && variables::is_single_node_default(&text, &value))
        {
            command.env_remove(&name);
        }
    }

    let members = hosts::members()?;
    if members.len() > 1 {
        command.envs(hosts::ports::mpi_variables()?);
    }

    let machine_facts = JobHostInfo {
        host: hosts::local_host_name(),
        cores_of_hosts: members.iter().map(|member| member.node.cores).collect(),
        hosts: members.into_iter().map(|member| member.node.host).collect(),
        now_s: clock::wall().0 / 1_000,
        process: std::process::id(),
        ..JobHostInfo::read(|name| {
            std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
        })
    };
    command.envs(variables::job_variables(&slurm_options, &machine_facts));

    // Apply `--input` only to the script: for a step from outside the job, standard input is the
    // socket to its launcher.
    let is_script = Path::new(program).ends_with(lote_types::spec::process::SCRIPT_FILE);
    if let Some(pattern) = slurm_options.rare().stdin.as_ref().filter(|_| is_script) {
        let path = slurm::file_name(
            pattern,
            &slurm_options,
            slurm_options.number,
            slurm_options.index(&machine_facts.task),
        )
        .replace("%N", &machine_facts.host);
        command.stdin(
            std::fs::File::open(&path)
                .with_context(|| format!("could not open the --input file {path}"))?,
        );
    }

    let error = command.exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}
