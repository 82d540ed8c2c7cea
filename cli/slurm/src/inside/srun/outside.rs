//! `srun` where there is no job yet: it submits one for this step, prints what the step writes, and ends as it does.

use super::options::{COMMAND, check_mpi, failed};
use crate::call::{self, Call, End};
use crate::sbatch::{self, Kind, Script};
use lote_cli::submit::getopt::{Does, Takes};
use lote_cli::submit::run::{attend, code_of_task};
use lote_cli::submit::sbatch::OPTIONS;
use std::ops::ControlFlow;
use std::process::ExitCode;

/// The same command in the job, where it starts the step.
const SCRIPT: &str = "#!/bin/sh\nexec \"$LOTE_PROGRAM\" slurm srun \"$@\"\n";
/// Options that are for the step. Those of the second list are for the job as well.
const OF_STEPS: [&str; 8] =
    ["disable-status", "error", "input", "kill-on-bad-exit", "label", "open-mode", "output", "wait"];
const OF_BOTH: [&str; 4] = ["cpus-per-task", "gpus-per-task", "ntasks", "ntasks-per-node"];

pub fn run(call: Call) -> Result<ExitCode, End> {
    check_mpi(&call)?;
    if call.operands.is_empty() {
        return Err(failed("No command given to execute."));
    }
    if let Some(id) = call.get("jobid") {
        return Err(failed(format!("--jobid={id} has no equal here: a step runs in the job that starts it")));
    }
    let name = call.operands[0].rsplit('/').next().unwrap_or_default().to_owned();
    let mut script = Script::of_words("srun", SCRIPT, step(&call));
    script.name = name;
    // Those without an effect were named when they were read.
    let counts = |name: &str| {
        let is_known = OPTIONS.iter().any(|known| known.name == name && known.does != Does::Nothing);
        is_known && !OF_STEPS.contains(&name)
    };
    let lines = sbatch::lines(&call.only(counts), "", std::iter::empty()).map_err(own)?;
    let work = async {
        let (client, mut submit) = sbatch::prepare(script, lines, Kind::Command).await?;
        let attended = attend(&client, &mut submit).await.map_err(|error| sbatch::refused(&error))?;
        Ok(match attended {
            ControlFlow::Continue(task) => code_of_task(&task)?,
            ControlFlow::Break(code) => code,
        })
    };
    call::talk(work).map_err(own)
}

/// An error as this command says it.
fn own(end: End) -> End {
    match end {
        End::Failed(why) => End::Failed(why.replace("sbatch: ", "srun: ")),
        end => end,
    }
}

/// The words behind `srun` in the job.
fn step(call: &Call) -> Vec<String> {
    let is_for_step = |name: &str| OF_STEPS.contains(&name) || OF_BOTH.contains(&name);
    let options = call.options().filter(|(name, _)| is_for_step(name)).map(|(name, value)| {
        let takes = COMMAND.options.iter().find(|known| known.name == name).map(|known| known.takes);
        match takes {
            Some(Takes::Value) => format!("--{name}={value}"),
            Some(Takes::Maybe) if !value.is_empty() => format!("--{name}={value}"),
            _ => format!("--{name}"),
        }
    });
    options.chain(["--".to_owned()]).chain(call.operands.iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_has_its_own_options() {
        let words = "-p long -n2 -l -K --mem 1G -o %t.out --time 5 sh -c a";
        let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
        let Ok(call) = COMMAND.read(&words, true) else { panic!("they are options") };
        let expected = "--ntasks=2 --label --kill-on-bad-exit --output=%t.out -- sh -c a";
        assert_eq!(step(&call).join(" "), expected);
        for name in OF_STEPS.iter().chain(&OF_BOTH) {
            assert!(COMMAND.options.iter().any(|known| known.name == *name), "{name}");
        }
    }
}
