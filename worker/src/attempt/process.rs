//! Turns a task's [`Process`] into the arguments and the [`Setup`] that the keeper (task supervisor) starts it with. Pure.

use crate::keeper::start::Setup;
use lote_shared::model::OutputTo;
use lote_shared::spec::process::{Process, Start};
use lote_shared::spec::slurm::Order;
use lote_shared::spec::slurm::variables::{self, Here};
use std::collections::BTreeMap;
use std::path::Path;

/// The machine-specific values needed to start a process.
#[derive(Debug)]
pub struct Place<'a> {
    /// The task's working directory.
    pub working: &'a Path,
    /// The path of `lote`.
    pub program: &'a str,
    /// Names the user and the machine in error messages.
    pub who: String,
    pub output: Option<OutputTo>,
    /// See [`Setup::earlier_output_suffix`].
    pub earlier_output_suffix: Option<String>,
}

/// Returns the options of an `sbatch` job if it can skip the `lote slurm inside` wrapper, which takes longer than a short job. The wrapper
/// is needed to find a job's other machines, to ignore a signal, and to open `--input`.
fn direct_order(process: &Process) -> Option<&Order> {
    process
        .slurm
        .as_deref()
        .filter(|order| order.nodes <= 1 && order.steps_signal.is_none() && order.rare().stdin.is_none())
}

/// Sets Slurm's variables for a job that skips `lote slurm inside`. The new process adds its own process id.
pub fn add_slurm_variables(process: &Process, now_s: u64, environment: &mut BTreeMap<String, String>) {
    let Some(order) = direct_order(process) else { return };
    let here = Here { now_s, ..Here::read(|name| environment.get(name).cloned()) };
    // Remove inherited job variables: the submitter may have been inside another job.
    environment.retain(|name, _| !variables::is_of_a_job(name));
    let own = variables::of_job(order, &here).into_iter().filter(|(name, _)| *name != variables::PROCESS_ID);
    environment.extend(own.map(|(name, value)| (name.to_owned(), value)));
}

/// Returns the process's arguments and setup steps. `words` is the task's command line, already split.
pub fn start(process: &Process, words: Vec<String>, place: Place<'_>) -> (Vec<String>, Setup) {
    let file = process.start.file().map(|name| place.working.join(name).to_string_lossy().into_owned());
    let is_direct = direct_order(process).is_some();
    let interpreter = match process.start {
        _ if is_direct => vec![],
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
        folder_inode: process.same_folder.as_ref().map(|same| same.inode),
        input: file.filter(|_| process.start == Start::CommandWithInput),
        output: place.output,
        earlier_output_suffix: place.earlier_output_suffix,
        mark: Some(place.working.join(super::traces::SETUP_MARK).to_string_lossy().into_owned()),
        checks_tmpdir: process.checks_tmpdir,
        other_tmpdir: is_direct.then(|| variables::TMPDIR.to_owned()),
        id_variable: is_direct.then(|| variables::PROCESS_ID.to_owned()),
        limits: process.limits.clone(),
        or_sh: process.start == Start::ShellScript,
    };
    (arguments, setup)
}

#[cfg(test)]
mod tests;
