//! `salloc`, and `srun --pty` where there is no job yet: a job whose terminal is the one that they are typed in.
//!
//! A command of `salloc` runs on the host of the job, as a shell does there with Slurm's `use_interactive_step`.

use crate::call::{self, Call, Command, End};
use crate::sbatch::{self, Script};
use lote_cli::submit::Submit;
use lote_cli::submit::getopt::Does;
use lote_cli::submit::sbatch::OPTIONS;
use lote_cli::submit::shell::open;
use std::process::ExitCode;

pub const COMMAND: Command =
    Command { name: "salloc", options: OPTIONS, operands: "[COMMAND [ARGUMENT…]]" };

/// Options of `sbatch` alone.
const OF_SCRIPTS: [&str; 9] =
    ["array", "error", "hold", "open-mode", "output", "parsable", "test-only", "wait", "wrap"];
/// Options of `srun` that are for the step in the job.
const OF_STEPS: [&str; 5] = ["error", "input", "open-mode", "output", "wait"];
const PROGRAM: &str = "#!/bin/sh\nexec \"$@\"\n";
const STEP: &str = "#!/bin/sh\nexec \"$LOTE_PROGRAM\" slurm srun --pty \"$@\"\n";

pub fn salloc(words: &[String]) -> ExitCode {
    let call =
        COMMAND.read(words, true).and_then(|call| match OF_SCRIPTS.iter().find(|name| call.has(name)) {
            Some(name) => Err(End::Failed(format!("salloc: unrecognized option '--{name}'"))),
            None => Ok(call),
        });
    end(call.and_then(|mut call| {
        let mut command = std::mem::take(&mut call.operands);
        if command.is_empty() {
            command.push(std::env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned()));
        }
        run("salloc", call, PROGRAM, command)
    }))
}

/// `srun --pty` outside of a job.
pub fn srun(mut call: Call) -> Result<ExitCode, End> {
    let command = std::mem::take(&mut call.operands);
    if command.is_empty() {
        return Err(End::Failed("srun: error: No command given to execute.".to_owned()));
    }
    if call.has("jobid") {
        let why =
            "--jobid has no equal here: `lote shell --attach JOB` opens the terminal of a job that has one";
        return Err(End::Failed(format!("srun: error: {why}")));
    }
    run("srun", call.only(|name| !OF_STEPS.contains(&name)), STEP, command)
}

fn end(result: Result<ExitCode, End>) -> ExitCode {
    result.unwrap_or_else(|end| call::end(Err(end)))
}

fn run(name: &str, call: Call, script: &str, command: Vec<String>) -> Result<ExitCode, End> {
    // Those without an effect were named when they were read.
    let counts = |name: &str| OPTIONS.iter().any(|known| known.name == name && known.does != Does::Nothing);
    let call = call.only(counts);
    let work = async {
        let script = Script::of_words(name, script, command);
        let lines = sbatch::lines(&call, "", std::iter::empty())?;
        let (client, mut submit) = sbatch::prepare(script, lines, sbatch::Kind::Terminal).await?;
        let number = |submit: &Submit| {
            submit.batch.as_ref().and_then(|batch| batch.number.get().copied()).unwrap_or_default()
        };
        let says = name == "salloc" && !call.has("quiet");
        let granted = |submit: &Submit| {
            if says {
                eprintln!("salloc: Granted job allocation {}", number(submit));
            }
        };
        let code = open(&client, &mut submit, granted).await.map_err(|error| sbatch::refused(&error))?;
        if says {
            eprintln!("salloc: Relinquishing job allocation {}", number(&submit));
        }
        Ok(code)
    };
    let done = lote_cli::block_on(work).unwrap_or_else(|error| Err(error.into()));
    done.map_err(|end| match end {
        End::Failed(why) => End::Failed(why.replace("sbatch: ", &format!("{name}: "))),
        end => end,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_are_options() {
        assert_eq!(OF_SCRIPTS.iter().find(|name| !OPTIONS.iter().any(|known| known.name == **name)), None);
    }
}
