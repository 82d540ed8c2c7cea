//! `lote-sim`: the simulator's binary. `lote sim …` starts it and passes its arguments on.

mod command;

use clap::{Parser, Subcommand};
use lote_terminal::{log, reader, sim};
use std::process::ExitCode;

/// Use mimalloc, as `lote` does: the state machine makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The simulator of Lote; `lote sim` starts it.
#[derive(Debug, Parser)]
#[command(name = "lote", bin_name = "lote", version, propagate_version = true)]
struct Arguments {
    #[command(flatten)]
    log: log::Log,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// The simulator: the same cores that run a cluster, in a world of virtual time, faults and
    /// seeds.
    #[command(subcommand)]
    Sim(sim::Sim),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    arguments.log.start("off", None);
    reader::end_when_nobody_reads();
    let Command::Sim(sim) = arguments.command;
    command::main(sim).unwrap_or_else(|error| {
        eprintln!("lote: {error:#}");
        ExitCode::FAILURE
    })
}
