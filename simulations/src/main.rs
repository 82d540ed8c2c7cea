//! `lote-sim`: the simulator's binary. `lote sim …` starts it and passes its arguments on.

mod command;

use clap::{Parser, Subcommand};
use lote_terminal::{Output, log, note, sim_arguments};
use std::process::ExitCode;

/// Use mimalloc, as `lote` does: the state machine makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The simulator of Lote; `lote sim` starts it.
#[derive(Debug, Parser)]
#[command(name = "lote", bin_name = "lote", version, propagate_version = true)]
struct SimulatorArguments {
    #[command(flatten)]
    log: log::LogArguments,
    #[command(subcommand)]
    command: SimulatorCommand,
}

#[derive(Debug, Subcommand)]
enum SimulatorCommand {
    /// The simulator: the same cores that run a cluster, in a world of virtual time, faults and
    /// seeds.
    #[command(subcommand)]
    Sim(sim_arguments::SimCommand),
}

fn main() -> ExitCode {
    let arguments = SimulatorArguments::parse();
    arguments.log.start("off", None);
    let SimulatorCommand::Sim(sim) = arguments.command;
    let code = command::main(sim).unwrap_or_else(|error| {
        note!("{error:#}");
        ExitCode::FAILURE
    });
    Output::finish(code)
}
