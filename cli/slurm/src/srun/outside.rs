//! `srun` outside a job: submits a job for the step, prints the step's output, and exits with its
//! code.

use super::{COMMAND, failed};
use crate::call::{Call, End};
use crate::interactive::{Allocation, Mode};
use crate::sbatch::Script;
use lote_jobs::submit::input::{self, Input};
use lote_steps::environment::variable;
use lote_steps::launcher::terminal_size;
use lote_steps::request::{StepRequest, StreamTarget};
use std::process::ExitCode;

/// The job's script, which calls `srun` again to start the step.
const STEP: &str = "exec \"$LOTE_PROGRAM\" slurm srun \"$@\"";
/// Options that apply only to the step.
const OF_STEPS: [&str; 13] = [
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
const OF_BOTH: [&str; 4] = ["cpus-per-task", "gpus-per-task", "ntasks", "ntasks-per-node"];
const VARIABLES: [(&str, &str); 5] = [
    ("SLURM_ACCOUNT", "account"),
    ("SLURM_CONSTRAINT", "constraint"),
    ("SLURM_PARTITION", "partition"),
    ("SLURM_QOS", "qos"),
    ("SLURM_TIMELIMIT", "time"),
];

pub fn run(mut call: Call, request: &StepRequest) -> Result<ExitCode, End> {
    call.add_defaults(&VARIABLES, variable);

    let is_of_step = |name: &str| OF_STEPS.contains(&name) || OF_BOTH.contains(&name);
    let mut script = Script::of_words("srun", STEP, COMMAND.words(&call.clone().only(is_of_step)));
    script.name = request.command[0].rsplit('/').next().unwrap_or_default().to_owned();

    let mode = match request.input {
        _ if request.wants_terminal && terminal_size().is_some() => Mode::Terminal,
        StreamTarget::None | StreamTarget::File(_) => Mode::Command(None),
        _ => Mode::Command(
            take_input(
                call.has("input"),
                "srun",
                "--input=all sends it, and --input=none is silent",
            )
            .map_err(failed)?,
        ),
    };

    Allocation { command: "srun", call: call.only(|name| !OF_STEPS.contains(&name)), script, mode }
        .run()
}

/// Reads the input that is meant for the step. The input is stored with the job, so it survives a
/// lost coordinator and a requeue.
pub fn take_input(
    is_asked_for: bool,
    command: &str,
    remedy: &str,
) -> anyhow::Result<Option<Vec<u8>>> {
    let why_not = match input::find() {
        _ if is_asked_for => return input::read().map(Some),
        Input::Own => return input::read().map(Some),
        Input::Offered if input::begins() => return input::read().map(Some),
        Input::Offered => "nothing comes by standard input",
        _ if terminal_size().is_some()
            || !rustix::io::ioctl_fionread(std::io::stdin()).is_ok_and(|bytes| bytes > 0) =>
        {
            return Ok(None);
        }
        _ => "standard input belongs to the script around this command",
    };

    eprintln!("{command}: warning: the program gets no input, because {why_not}; {remedy}");
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_are_options() {
        let mut names =
            OF_STEPS.iter().chain(&OF_BOTH).chain(VARIABLES.iter().map(|(_, option)| option));
        assert_eq!(names.find(|name| !COMMAND.follows(name)), None);
    }
}
