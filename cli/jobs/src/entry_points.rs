//! Runs the commands of this crate to their end. A future is compiled in the crate that polls it,
//! so a caller that awaited them would compile most of this crate again.

use crate::shell::forward::ForwardArguments;
use crate::submit::SubmitArguments;
use crate::submit::shell::ShellArguments;
use crate::submit::submitter::Submitter;
use lote_client::async_runtime::block_on;
use std::process::ExitCode;

pub fn run(arguments: SubmitArguments, stored: &dyn Submitter) -> anyhow::Result<ExitCode> {
    block_on(crate::submit::run::main(arguments, stored))?
}

pub fn submit(arguments: SubmitArguments, stored: &dyn Submitter) -> anyhow::Result<ExitCode> {
    block_on(crate::submit::submit(arguments, stored))?
}

pub fn shell(arguments: ShellArguments, stored: &dyn Submitter) -> anyhow::Result<ExitCode> {
    block_on(crate::submit::shell::main(arguments, stored))?
}

pub fn forward(arguments: &ForwardArguments) -> anyhow::Result<ExitCode> {
    block_on(crate::shell::forward::main(arguments))?.map(|()| ExitCode::SUCCESS)
}
