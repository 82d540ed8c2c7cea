//! Runs the commands of this crate to their end. A future is compiled in the crate that polls it,
//! so a caller that awaited them would compile most of this crate again.

use crate::shell::forward::ForwardArguments;
use crate::submit::SubmitArguments;
use crate::submit::make::MakeArguments;
use crate::submit::shell::ShellArguments;
use lote_client::async_runtime::block_on;
use std::process::ExitCode;

pub fn run(arguments: SubmitArguments) -> anyhow::Result<ExitCode> {
    block_on(crate::submit::run::main(arguments))?
}

pub fn submit(arguments: SubmitArguments) -> anyhow::Result<ExitCode> {
    block_on(crate::submit::submit(arguments))?
}

pub fn make(arguments: MakeArguments) -> anyhow::Result<ExitCode> {
    block_on(crate::submit::make::main(arguments))?
}

pub fn shell(arguments: ShellArguments) -> anyhow::Result<ExitCode> {
    block_on(crate::submit::shell::main(arguments))?
}

pub fn forward(arguments: &ForwardArguments) -> anyhow::Result<ExitCode> {
    block_on(crate::shell::forward::main(arguments))?.map(|()| ExitCode::SUCCESS)
}
