//! `srun` outside a job: submits a job for the step, prints the step's output, and exits with its
//! code.

use super::{COMMAND, failure};
use crate::commands::interactive::{AttachMode, InteractiveAllocation};
use crate::commands::sbatch::JobScript;
use crate::invocation::{EarlyExit, SlurmInvocation};
use lote_jobs::submit::stdin;
use lote_jobs::submit::stdin::StdinOwnership;
use lote_steps::inherited_environment::variable;
use lote_steps::launcher::terminal_size;
use lote_steps::request::{StepRequest, StreamTarget};
use lote_terminal::errln;
use std::process::ExitCode;

/// The job's script, which calls `srun` again to start the step.
const STEP_SCRIPT: &str = "exec \"$LOTE_PROGRAM\" slurm srun \"$@\"";
/// Options that apply only to the step.
const STEP_OPTIONS: [&str; 13] = [
    "disable-status",
    "error",
    "gpu-bind",
    "input",
    "kill-on-bad-exit",
    "label",
    "mpi",
    "multi-prog",
    "open-mode",
    "output",
    "preserve-env",
    "pty",
    "wait",
];
/// Options that apply to both the step and the job.
const STEP_AND_JOB_OPTIONS: [&str; 4] =
    ["cpus-per-task", "gpus-per-task", "ntasks", "ntasks-per-node"];
const VARIABLES: [(&str, &str); 5] = [
    ("SLURM_ACCOUNT", "account"),
    ("SLURM_CONSTRAINT", "constraint"),
    ("SLURM_PARTITION", "partition"),
    ("SLURM_QOS", "qos"),
    ("SLURM_TIMELIMIT", "time"),
];

pub fn run(mut invocation: SlurmInvocation, request: &StepRequest) -> Result<ExitCode, EarlyExit> {
    invocation.add_defaults(&VARIABLES, variable);

    let is_step_option =
        |name: &str| STEP_OPTIONS.contains(&name) || STEP_AND_JOB_OPTIONS.contains(&name);
    let mut script = JobScript::from_command_line(
        "srun",
        STEP_SCRIPT,
        COMMAND.to_arguments(&invocation.clone().retain_options(is_step_option)),
    );
    script.name = request.command[0].rsplit('/').next().unwrap_or_default().to_owned();

    let mode = match request.input {
        _ if request.wants_terminal && terminal_size().is_some() => AttachMode::Terminal,
        StreamTarget::None | StreamTarget::File(_) => AttachMode::Command(None),
        _ => AttachMode::Command(
            take_input(
                invocation.has("input"),
                "srun",
                "use --input=all to pass standard input to the program, or --input=none to silence \
                 this warning",
            )
            .map_err(failure)?,
        ),
    };

    InteractiveAllocation {
        command: "srun",
        call: invocation.retain_options(|name| !STEP_OPTIONS.contains(&name)),
        script,
        mode,
    }
    .run()
}

/// Reads the input that is meant for the step. The input is stored with the job, so it survives a
/// lost coordinator and a requeue.
pub fn take_input(
    is_requested: bool,
    command: &str,
    remedy: &str,
) -> anyhow::Result<Option<Vec<u8>>> {
    let reason = match stdin::detect() {
        _ if is_requested => return stdin::read().map(Some),
        StdinOwnership::Own => return stdin::read().map(Some),
        StdinOwnership::Offered if stdin::is_ready_soon() => return stdin::read().map(Some),
        StdinOwnership::Offered => "no data has arrived on standard input",
        _ if terminal_size().is_some()
            || !rustix::io::ioctl_fionread(std::io::stdin()).is_ok_and(|bytes| bytes > 0) =>
        {
            return Ok(None);
        }
        _ => "standard input is shared with the calling script",
    };

    errln!("{command}: warning: the program gets no input, because {reason}; {remedy}");
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_are_options() {
        let mut names = STEP_OPTIONS
            .iter()
            .chain(&STEP_AND_JOB_OPTIONS)
            .chain(VARIABLES.iter().map(|(_, option)| option));
        assert_eq!(names.find(|name| !COMMAND.honours(name)), None);
    }
}
