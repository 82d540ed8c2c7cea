//! Turns a task's [`Process`] into the arguments and the [`Setup`] that the keeper (task supervisor) starts it with. Pure.

use crate::keeper::start::Setup;
use lote_shared::model::OutputTo;
use lote_shared::spec::process::{Process, Start};
use std::path::Path;

/// The facts of the machine that a process needs.
#[derive(Debug)]
pub struct Place<'a> {
    /// The task's working directory.
    pub working: &'a Path,
    /// The path of `lote`.
    pub program: &'a str,
    /// Names the user and the machine.
    pub who: String,
    pub output: Option<OutputTo>,
}

/// `words` are those of the task's command line.
pub fn start(process: &Process, words: Vec<String>, place: Place<'_>) -> (Vec<String>, Setup) {
    let file = process.start.file().map(|name| place.working.join(name).to_string_lossy().into_owned());
    let interpreter = match process.start {
        _ if process.slurm.is_some() => vec![place.program, "slurm", "inside"],
        Start::ShellScript => vec!["bash"],
        Start::Command | Start::CommandWithInput | Start::Script => vec![],
    };
    let arguments = match file.clone().filter(|_| process.start.is_script()) {
        Some(script) => interpreter
            .into_iter()
            .map(str::to_owned)
            .chain([script])
            .chain(words.into_iter().skip(1))
            .collect(),
        None => words,
    };
    let setup = Setup {
        who: place.who,
        file: file.clone().zip(process.text.clone()),
        umask: process.umask,
        folder: process.folder.clone(),
        input: file.filter(|_| process.start == Start::CommandWithInput),
        output: place.output,
        checks_tmpdir: process.checks_tmpdir,
        limits: process.limits.clone(),
        or_sh: process.start == Start::ShellScript,
    };
    (arguments, setup)
}

#[cfg(test)]
mod tests;
