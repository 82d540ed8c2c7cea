//! Turns a task's [`ProcessSettings`] into the arguments and the [`UserSetup`] that the keeper
//! starts it with. Pure.

use lote_keeper::process::{ProcessSpec, UserSetup};
use lote_types::model::OutputTo;
use lote_types::spec::process::{ProcessSettings, ProgramKind};
use lote_types::spec::slurm::variables::JobHostInfo;
use lote_types::spec::slurm::{SlurmJobOptions, variables};
use std::collections::BTreeMap;
use std::path::Path;

/// The machine-specific values needed to start a process.
#[derive(Debug)]
pub struct LocalValues<'a> {
    /// The task's working directory.
    pub working: &'a Path,
    /// The path of `lote`.
    pub program: &'a str,
    /// Names the user and the machine in error messages.
    pub user_and_host: String,
    pub output: Option<OutputTo>,
    /// See [`UserSetup::earlier_output_suffix`].
    pub earlier_output_suffix: Option<String>,
}

/// Returns the options of an `sbatch` job if it can skip the `lote slurm inside` wrapper, which
/// takes longer than a short job. The wrapper is needed to find a job's other machines, to ignore a
/// signal, and to open `--input`.
fn direct_slurm_options(process: &ProcessSettings) -> Option<&SlurmJobOptions> {
    process.slurm.as_deref().filter(|options| {
        options.nodes <= 1 && options.steps_signal.is_none() && options.rare().stdin.is_none()
    })
}

/// Sets Slurm's variables for a job that skips `lote slurm inside`. The new process adds its own
/// process id.
pub fn add_slurm_variables(
    process: &ProcessSettings,
    now_s: u64,
    environment: &mut BTreeMap<String, String>,
) {
    let Some(options) = direct_slurm_options(process) else { return };

    let machine = JobHostInfo { now_s, ..JobHostInfo::read(|name| environment.get(name).cloned()) };
    // Remove inherited job variables: the submitter may have been inside another job.
    environment.retain(|name, _| !variables::is_job_variable(name));
    let job_variables = variables::job_variables(options, &machine)
        .into_iter()
        .filter(|(name, _)| *name != variables::PROCESS_ID);
    environment.extend(job_variables.map(|(name, value)| (name.to_owned(), value)));
}

/// Adds the setup to a spec whose arguments are the task's command line. The name of a script gives
/// way to its interpreter and path.
pub fn add_setup(process: &ProcessSettings, local: LocalValues<'_>, spec: &mut ProcessSpec) {
    let file =
        process.start.file().map(|name| local.working.join(name).to_string_lossy().into_owned());
    let is_direct = direct_slurm_options(process).is_some();

    let interpreter = match process.start {
        _ if is_direct => vec![],
        _ if process.slurm.is_some() => vec![local.program, "slurm", "inside"],
        ProgramKind::ShellScript => vec!["bash"],
        ProgramKind::Command | ProgramKind::CommandWithInput | ProgramKind::Script => vec![],
    };
    if let Some(script) = &file
        && process.start.is_script()
    {
        let program = interpreter.into_iter().chain([script.as_str()]).map(str::to_owned);
        spec.arguments = program.chain(spec.arguments.drain(..).skip(1)).collect();
    }

    let setup = UserSetup {
        user_and_host: local.user_and_host,
        file: file.clone().zip(process.text.clone()),
        umask: process.umask,
        folder: process.folder.clone(),
        folder_inode: process.same_folder.as_ref().map(|same| same.inode),
        input: if process.start == ProgramKind::CommandWithInput { file } else { None },
        output: local.output,
        earlier_output_suffix: local.earlier_output_suffix,
        failure_mark: Some(
            local.working.join(super::diagnose::SETUP_MARKER_FILE).to_string_lossy().into_owned(),
        ),
        checks_tmpdir: process.checks_tmpdir,
        other_tmpdir: is_direct.then(|| variables::TMPDIR.to_owned()),
        id_variable: is_direct.then(|| variables::PROCESS_ID.to_owned()),
        limits: process.limits.clone(),
        falls_back_to_sh: process.start == ProgramKind::ShellScript,
    };
    spec.setup = Some(Box::new(setup));
}

#[cfg(test)]
mod tests;
