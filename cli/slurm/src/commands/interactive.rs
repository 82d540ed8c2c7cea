//! `salloc`, and `srun` outside a job: the command submits a job, waits for its start and stays
//! attached.
//!
//! The command given to `salloc` runs on the job's host, like the shell with Slurm's
//! `use_interactive_step`.

use crate::commands::sbatch::{self, JobScript, SubmitMode};
use crate::commands::srun::{request, take_input};
use crate::invocation::{self, EarlyExit, SlurmCommand, SlurmInvocation};
use lote_client::Client;
use lote_jobs::follow::task::task_exit_code;
use lote_jobs::submit::LocalJob;
use lote_jobs::submit::options::getopt::ValueKind::{Maybe, Nothing};
use lote_jobs::submit::options::getopt::{OptionSpec, ignored, works};
use lote_jobs::submit::options::slurm::OPTIONS;
use lote_jobs::submit::run::{run_attached, submit_and_await_start};
use lote_jobs::submit::shell::submit_and_attach;
use lote_jobs::submit::submitter::PlainJobs;
use lote_steps::inherited_environment::variable;
use lote_steps::launcher::terminal_size;
use lote_terminal::{Output, errln};
use lote_types::spec::process::INPUT_FILE;
use std::ops::ControlFlow;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand =
    SlurmCommand { name: "salloc", options: &ALL_OPTIONS, operands: "[COMMAND [ARGUMENT…]]" };

/// The options that `sbatch` lacks.
pub const OWN_OPTIONS: [OptionSpec; 4] = [
    ignored("bell", ' ', Nothing, "Lote never rings the terminal bell"),
    works("immediate", 'I', Maybe, "gives up if the job has not started after this many seconds"),
    ignored("no-bell", ' ', Nothing, "Lote never rings the terminal bell"),
    works(
        "no-shell",
        ' ',
        Nothing,
        "exits as soon as the job has started; run commands in the job with `srun --jobid`, and \
         release it with `scancel`",
    ),
];
const ALL_OPTIONS: [OptionSpec; OPTIONS.len() + OWN_OPTIONS.len()] = {
    let mut all = [OWN_OPTIONS[0]; OPTIONS.len() + OWN_OPTIONS.len()];
    let (shared, own) = all.split_at_mut(OPTIONS.len());
    shared.copy_from_slice(OPTIONS);
    own.copy_from_slice(&OWN_OPTIONS);
    all
};
/// Options that only `sbatch` has.
pub const SBATCH_ONLY_OPTIONS: [&str; 9] =
    ["array", "error", "input", "open-mode", "output", "parsable", "test-only", "wait", "wrap"];
const VARIABLES: [(&str, &str); 5] = [
    ("SALLOC_ACCOUNT", "account"),
    ("SALLOC_CONSTRAINT", "constraint"),
    ("SALLOC_PARTITION", "partition"),
    ("SALLOC_QOS", "qos"),
    ("SALLOC_TIMELIMIT", "time"),
];

/// How a command is attached to its job.
pub enum AttachMode {
    Terminal,
    /// The command prints the job's output. The value is the job's input.
    Command(Option<Vec<u8>>),
    /// The command returns when the job has started.
    Detached,
}

pub struct InteractiveAllocation {
    /// The command's name: `salloc` or `srun`.
    pub command: &'static str,
    pub call: SlurmInvocation,
    pub script: JobScript,
    pub mode: AttachMode,
}

pub fn salloc(arguments: &[String]) -> ExitCode {
    COMMAND
        .parse(arguments, true)
        .and_then(build_allocation)
        .and_then(InteractiveAllocation::run)
        .unwrap_or_else(|early_exit| invocation::finish(Err(early_exit)))
}

fn build_allocation(mut invocation: SlurmInvocation) -> Result<InteractiveAllocation, EarlyExit> {
    if let Some(name) = SBATCH_ONLY_OPTIONS.iter().find(|name| invocation.has(name)) {
        return Err(EarlyExit::Failed(format!("salloc: unrecognized option '--{name}'")));
    }

    invocation.add_defaults(&VARIABLES, variable);
    if invocation.has("no-shell") {
        let script = JobScript::from_command_line(
            "salloc",
            "while :; do sleep 86400; done",
            vec!["no-shell".to_owned()],
        );
        return Ok(InteractiveAllocation {
            command: "salloc",
            call: invocation,
            script,
            mode: AttachMode::Detached,
        });
    }

    let is_shell = invocation.operands.is_empty();
    let mut command_line = invocation.operands.clone();
    command_line
        .extend(is_shell.then(|| variable("SHELL").unwrap_or_else(|| "/bin/sh".to_owned())));
    let mode = if terminal_size().is_some() && (is_shell || Output::Stdout.is_terminal()) {
        AttachMode::Terminal
    } else {
        AttachMode::Command(take_input(
            is_shell,
            "salloc",
            "to pass standard input to the program, use `cat | salloc …`",
        )?)
    };

    Ok(InteractiveAllocation {
        command: "salloc",
        call: invocation,
        script: JobScript::from_command_line("salloc", "exec \"$@\"", command_line),
        mode,
    })
}

impl InteractiveAllocation {
    pub fn run(self) -> Result<ExitCode, EarlyExit> {
        let command = self.command;
        invocation::block_on(self.submit()).map_err(|early_exit| early_exit.attribute_to(command))
    }

    async fn submit(self) -> Result<ExitCode, EarlyExit> {
        let InteractiveAllocation { command, call: invocation, mut script, mut mode } = self;
        let start_timeout = request::parse_immediate(&invocation).map_err(sbatch::failure)?;

        let input = if let AttachMode::Command(input) = &mut mode {
            input.take().filter(|input| !input.is_empty())
        } else {
            None
        };
        if input.is_some() {
            script
                .content
                .extend(format!(" < \"$AZ_BATCH_TASK_WORKING_DIR/{INPUT_FILE}\"").bytes());
        }

        let is_verbose = command == "salloc" && !invocation.has("quiet");
        // The parser has already warned of the options that have no effect.
        let options = sbatch::merge_options(
            &invocation.retain_options(|name| sbatch::COMMAND.honours(name)),
            "",
            std::iter::empty(),
        )?;

        let (client, mut job) =
            sbatch::prepare(script, &options, SubmitMode::Attached(command)).await?;
        if let Some(slurm_settings) = &mut job.slurm {
            (slurm_settings.input, slurm_settings.patience) = (input, start_timeout);
        }

        attach(&client, &mut job, &mode, is_verbose)
            .await
            .map_err(|error| sbatch::submission_failure(&error))
    }
}

async fn attach(
    client: &Client,
    job: &mut LocalJob,
    mode: &AttachMode,
    is_verbose: bool,
) -> anyhow::Result<ExitCode> {
    let report = |verb: &str, job: &LocalJob| {
        if let Some(number) =
            job.slurm.as_ref().and_then(|slurm| slurm.number.get()).filter(|_| is_verbose)
        {
            errln!("salloc: {verb} job allocation {number}");
        }
    };
    let on_granted = |job: &LocalJob| report("Granted", job);

    let code = match mode {
        AttachMode::Terminal => submit_and_attach(client, &PlainJobs, job, &on_granted).await?,
        AttachMode::Command(_) => match run_attached(client, &PlainJobs, job, &on_granted).await? {
            ControlFlow::Continue(task) => {
                task_exit_code(&task).unwrap_or_else(|error| invocation::finish(Err(error.into())))
            }
            ControlFlow::Break(code) => code,
        },
        AttachMode::Detached => {
            let started = submit_and_await_start(client, &PlainJobs, job)
                .await?
                .map_continue(|_| on_granted(job));
            return Ok(started.break_value().unwrap_or(ExitCode::SUCCESS));
        }
    };

    report("Relinquishing", job);
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_are_options() {
        assert_eq!(SBATCH_ONLY_OPTIONS.iter().find(|name| !COMMAND.honours(name)), None);
    }
}
