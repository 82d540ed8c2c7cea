//! `salloc`, and `srun` outside a job: the command submits a job, waits for its start and stays
//! attached.
//!
//! The command given to `salloc` runs on the job's host, like the shell with Slurm's
//! `use_interactive_step`.

use crate::call::{self, Call, Command, End};
use crate::sbatch::{self, Script, SubmitMode};
use crate::srun::{request, take_input};
use lote_client::Client;
use lote_jobs::follow::task::code_of_task;
use lote_jobs::submit::Submit;
use lote_jobs::submit::getopt::Takes::{Maybe, Nothing};
use lote_jobs::submit::getopt::{OptionSpec, ignored, works};
use lote_jobs::submit::run::{attend, begin};
use lote_jobs::submit::shell::open;
use lote_jobs::submit::slurm::OPTIONS;
use lote_steps::environment::variable;
use lote_steps::launcher::terminal_size;
use lote_types::spec::process::INPUT_FILE;
use std::io::IsTerminal;
use std::ops::ControlFlow;
use std::process::ExitCode;

pub const COMMAND: Command =
    Command { name: "salloc", options: &ALL_OPTIONS, operands: "[COMMAND [ARGUMENT…]]" };

/// The options that `sbatch` lacks.
pub const OWN_OPTIONS: [OptionSpec; 4] = [
    ignored("bell", ' ', Nothing, "it never rings"),
    works("immediate", 'I', Maybe, "gives up if the job has not started after so many seconds"),
    ignored("no-bell", ' ', Nothing, "it never rings"),
    works(
        "no-shell",
        ' ',
        Nothing,
        "returns when the job has started; `srun --jobid` uses it, and `scancel` ends it",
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
pub const OF_SCRIPTS: [&str; 9] =
    ["array", "error", "input", "open-mode", "output", "parsable", "test-only", "wait", "wrap"];
const VARIABLES: [(&str, &str); 5] = [
    ("SALLOC_ACCOUNT", "account"),
    ("SALLOC_CONSTRAINT", "constraint"),
    ("SALLOC_PARTITION", "partition"),
    ("SALLOC_QOS", "qos"),
    ("SALLOC_TIMELIMIT", "time"),
];

/// How a command is attached to its job.
pub enum Mode {
    Terminal,
    /// The command prints the job's output. The value is the job's input.
    Command(Option<Vec<u8>>),
    /// The command returns when the job has started.
    Detached,
}

pub struct Allocation {
    /// The command's name: `salloc` or `srun`.
    pub command: &'static str,
    pub call: Call,
    pub script: Script,
    pub mode: Mode,
}

pub fn salloc(words: &[String]) -> ExitCode {
    COMMAND
        .read(words, true)
        .and_then(allocation)
        .and_then(Allocation::run)
        .unwrap_or_else(|end| call::end(Err(end)))
}

fn allocation(mut call: Call) -> Result<Allocation, End> {
    if let Some(name) = OF_SCRIPTS.iter().find(|name| call.has(name)) {
        return Err(End::Failed(format!("salloc: unrecognized option '--{name}'")));
    }

    call.add_defaults(&VARIABLES, variable);
    if call.has("no-shell") {
        let script = Script::of_words(
            "salloc",
            "while :; do sleep 86400; done",
            vec!["no-shell".to_owned()],
        );
        return Ok(Allocation { command: "salloc", call, script, mode: Mode::Detached });
    }

    let is_shell = call.operands.is_empty();
    let mut words = call.operands.clone();
    words.extend(is_shell.then(|| variable("SHELL").unwrap_or_else(|| "/bin/sh".to_owned())));
    let mode = if terminal_size().is_some() && (is_shell || std::io::stdout().is_terminal()) {
        Mode::Terminal
    } else {
        Mode::Command(take_input(is_shell, "salloc", "`cat | salloc …` sends it")?)
    };

    Ok(Allocation {
        command: "salloc",
        call,
        script: Script::of_words("salloc", "exec \"$@\"", words),
        mode,
    })
}

impl Allocation {
    pub fn run(self) -> Result<ExitCode, End> {
        let command = self.command;
        call::talk(self.submit()).map_err(|end| match end {
            End::Failed(why) => {
                End::Failed(why.replace("sbatch: ", &format!("{command}: ")).replace(
                    "Batch job submission failed: Unable to allocate",
                    "Unable to allocate",
                ))
            }
            end => end,
        })
    }

    async fn submit(self) -> Result<ExitCode, End> {
        let Allocation { command, call, mut script, mut mode } = self;
        let patience = request::patience(&call).map_err(sbatch::failed)?;

        let input = if let Mode::Command(input) = &mut mode {
            input.take().filter(|input| !input.is_empty())
        } else {
            None
        };
        if input.is_some() {
            script
                .content
                .extend(format!(" < \"$AZ_BATCH_TASK_WORKING_DIR/{INPUT_FILE}\"").bytes());
        }

        let says = command == "salloc" && !call.has("quiet");
        // The parser has already warned of the options that have no effect.
        let options = sbatch::merge_options(
            &call.only(|name| sbatch::COMMAND.follows(name)),
            "",
            std::iter::empty(),
        )?;

        let (client, mut submit) =
            sbatch::prepare(script, &options, SubmitMode::Attended(command)).await?;
        if let Some(batch) = &mut submit.batch {
            (batch.input, batch.patience) = (input, patience);
        }

        stay(&client, &mut submit, &mode, says).await.map_err(|error| sbatch::refused(&error))
    }
}

async fn stay(
    client: &Client,
    submit: &mut Submit,
    mode: &Mode,
    says: bool,
) -> anyhow::Result<ExitCode> {
    let say = |verb: &str, submit: &Submit| {
        if let Some(number) =
            submit.batch.as_ref().and_then(|batch| batch.number.get()).filter(|_| says)
        {
            eprintln!("salloc: {verb} job allocation {number}");
        }
    };
    let granted = |submit: &Submit| say("Granted", submit);

    let code = match mode {
        Mode::Terminal => open(client, submit, granted).await?,
        Mode::Command(_) => match attend(client, submit, granted).await? {
            ControlFlow::Continue(task) => {
                code_of_task(&task).unwrap_or_else(|error| call::end(Err(error.into())))
            }
            ControlFlow::Break(code) => code,
        },
        Mode::Detached => {
            let begun = begin(client, submit).await?.map_continue(|_| granted(submit));
            return Ok(begun.break_value().unwrap_or(ExitCode::SUCCESS));
        }
    };

    say("Relinquishing", submit);
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_are_options() {
        assert_eq!(OF_SCRIPTS.iter().find(|name| !COMMAND.follows(name)), None);
    }
}
