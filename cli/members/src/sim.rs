//! `lote sim`: starts the simulator, a separate program next to `lote`. `lote` itself lists the
//! scenarios, and replays job logs, which needs only the scheduler.

mod html_report;
mod job_log;
mod replay;
mod replay_figures;
mod sacct;
mod simulator;
mod swf;

use lote_terminal::sim_arguments::SimCommand;
use lote_terminal::{outln, sim_scenarios};
use std::path::Path;
use std::process::ExitCode;

pub fn main(command: SimCommand) -> anyhow::Result<ExitCode> {
    match command {
        SimCommand::Replay { what, log, what_if, seed: None, .. } => {
            replay::main(Path::new(&what.scenario), &log, &what_if)
        }
        SimCommand::List => {
            outln!("{}", sim_scenarios::list());
            Ok(ExitCode::SUCCESS)
        }
        SimCommand::Run { what, .. }
        | SimCommand::Sweep { what, .. }
        | SimCommand::Replay { what, .. } => {
            // Report a misspelled name before a build that takes minutes.
            sim_scenarios::find(&what.scenario)?;
            simulator::exec()
        }
        SimCommand::Bugs { .. } | SimCommand::Raft(_) | SimCommand::Copies(_) => simulator::exec(),
    }
}
