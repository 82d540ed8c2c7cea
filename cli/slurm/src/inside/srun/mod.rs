//! `srun`: in a job, a program as often as it has tasks, on the cores of that job.

mod course;
mod options;
mod outside;
pub mod over;
mod room;
mod streams;

use super::hosts;
use super::signals::{Signals, release};
use crate::call::{self, End};
use crate::interactive;
use course::{Course, HELD, Task};
pub use options::COMMAND;
use options::{Step, failed};
use over::Portion;
use room::StepReservation;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use streams::Streams;

/// The folder with what the steps of a job share, in that of its task.
const SHARED: &str = "slurm-steps";

pub fn main(words: &[String]) -> ExitCode {
    match COMMAND.read(words, true).and_then(|call| {
        let Some(job) = Job::find() else {
            if call.has("pty") {
                return interactive::srun(call);
            }
            return outside::run(call);
        };
        let portion = Portion::of_environment();
        let members = if portion.is_none() { hosts::members() } else { Vec::new() };
        if let Some(shares) = over::share(&call, &members, variable)? {
            return over::run(call, &shares, &job).map(ExitCode::from);
        }
        let is_of_one = |name: &str| members.len() < 2 || !["nodes", "nodelist"].contains(&name);
        let step = Step::read(call.only(is_of_one), &job.host, variable)?;
        run(&step, &job, portion).map(ExitCode::from)
    }) {
        Ok(code) => code,
        Err(end) => call::end(Err(end)),
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The job that we are in.
#[derive(Debug, Default)]
pub struct Job {
    id: String,
    /// The number of the array, and the task's own.
    array: Option<(String, String)>,
    name: String,
    user: String,
    host: String,
    cores: u32,
    folder: PathBuf,
}

impl Job {
    /// Any task of Lote will do, as scripts call `srun` that were submitted otherwise.
    fn find() -> Option<Job> {
        let folder = PathBuf::from(variable("AZ_BATCH_TASK_DIR")?).join(SHARED);
        let of_machine = || std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
        let id = variable("SLURM_JOB_ID").or_else(|| variable("AZ_BATCH_JOB_ID"))?;
        Some(Job {
            array: variable("SLURM_ARRAY_JOB_ID").zip(variable("SLURM_ARRAY_TASK_ID")),
            name: variable("SLURM_JOB_NAME").unwrap_or_else(|| id.clone()),
            user: crate::user::own().1,
            host: super::host(),
            cores: variable("SLURM_CPUS_ON_NODE")
                .and_then(|cores| cores.parse().ok())
                .unwrap_or_else(of_machine),
            folder,
            id,
        })
    }
}

/// One of the steps of a job.
#[derive(Debug)]
pub struct StepId<'a> {
    job: &'a Job,
    portion: Portion,
}

/// `portion`: what this host has of a step on several.
fn run(step: &Step, job: &Job, portion: Option<Portion>) -> Result<u8, End> {
    // Before there are threads, which would hear them too.
    let signals = Signals::hold(&HELD).map_err(failed)?;
    let cores = step.cores.unwrap_or(1).saturating_mul(step.tasks);
    let place = StepReservation::take(&job.folder, Some(cores).filter(|_| step.takes_cores), job.cores);
    let place = place.map_err(|error| failed(format!("{}: {error}", job.folder.display())))?;
    let portion = portion.unwrap_or_else(|| Portion::whole(place.number, &job.host, step.tasks));
    let (first, all) = (portion.first, portion.tasks());
    let id = StepId { job, portion };
    let folder = std::env::current_dir().map_err(failed)?;
    let folder = step.folder.as_ref().map_or_else(|| folder.clone(), |chosen| folder.join(chosen));
    let mut streams = Streams::new(step, &id, &folder);
    let (mut tasks, mut readers, mut labels) = (Vec::new(), Vec::new(), Vec::new());
    for number in first..first + step.tasks {
        let mut command = id.command(step, number, &folder)?;
        if step.has_terminal {
            return Err(failed(format!("{}: {}", step.command[0], command.exec())));
        }
        let (output, error) =
            (streams.output(number).map_err(failed)?, streams.error(number).map_err(failed)?);
        command.stdin(streams.input(number).map_err(failed)?).process_group(0);
        match step.is_labelled {
            true => command.stdout(Stdio::piped()).stderr(Stdio::piped()),
            false => {
                command.stdout(output.try_clone().map_err(failed)?).stderr(error.try_clone().map_err(failed)?)
            }
        };
        match command.spawn() {
            Ok(mut child) => {
                readers.extend(child.stdin.take());
                labels.extend(child.stdout.take().map(|from| streams::label(from, output, number, all)));
                labels.extend(child.stderr.take().map(|from| streams::label(from, error, number, all)));
                tasks.push(Task::of(child));
            }
            Err(error) => {
                eprintln!("srun: error: execve(): {}: {error}", step.command[0]);
                // As who runs it in Slurm ends.
                tasks.push(Task::Ended(
                    error.raw_os_error().and_then(|code| u8::try_from(code).ok()).unwrap_or(1),
                ));
            }
        }
    }
    streams::give(readers);
    let code = Course::new(step, &id, tasks).follow(&signals);
    labels.into_iter().for_each(|label| drop(label.join()));
    Ok(code)
}

impl StepId<'_> {
    fn command(&self, step: &Step, task: u32, folder: &Path) -> Result<Command, End> {
        let program = find(&step.command[0], folder);
        let mut command = Command::new(program);
        command.arg0(&step.command[0]).args(&step.command[1..]).current_dir(folder);
        if !step.exports.iter().any(|name| name == "ALL") {
            command.env_clear();
            command
                .envs(std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("SLURM_")));
        }
        for export in &step.exports {
            match export.split_once('=') {
                Some((name, value)) => drop(command.env(name, value)),
                None => drop(std::env::var_os(export).map(|value| command.env(export, value))),
            }
        }
        command.envs(self.variables(step, task)).env_remove(Portion::VARIABLE);
        release(&mut command);
        Ok(command)
    }

    /// What tells a task which one it is.
    fn variables(&self, step: &Step, task: u32) -> Vec<(&'static str, String)> {
        let Portion { step: number, node, first, hosts, .. } = &self.portion;
        let (tasks, number, local) = (self.portion.tasks().to_string(), number.to_string(), task - first);
        let ids = (*first..first + step.tasks).map(|task| task.to_string()).collect::<Vec<_>>().join(",");
        let mut all = vec![
            ("SLURMD_NODENAME", self.job.host.clone()),
            ("SLURM_GTIDS", ids),
            ("SLURM_LAUNCH_NODE_IPADDR", "127.0.0.1".to_owned()),
            ("SLURM_LOCALID", local.to_string()),
            ("SLURM_NODEID", node.to_string()),
            ("SLURM_NPROCS", tasks.clone()),
            ("SLURM_NTASKS", tasks.clone()),
            ("SLURM_PROCID", task.to_string()),
            ("SLURM_STEPID", number.clone()),
            ("SLURM_STEP_ID", number),
            ("SLURM_STEP_NODELIST", hosts.join(",")),
            ("SLURM_STEP_NUM_NODES", hosts.len().to_string()),
            ("SLURM_STEP_NUM_TASKS", tasks),
            ("SLURM_STEP_TASKS_PER_NODE", self.portion.per_node()),
            ("SLURM_TASKS_PER_NODE", self.portion.per_node()),
        ];
        all.extend(step.cores.map(|cores| ("SLURM_CPUS_PER_TASK", cores.to_string())));
        if let (Some(each), Some(gpus)) = (step.gpus, variable("CUDA_VISIBLE_DEVICES")) {
            let own: Vec<&str> = gpus.split(',').skip(local as usize * each).take(each).collect();
            all.push(("CUDA_VISIBLE_DEVICES", own.join(",")));
        }
        all
    }
}

/// The program on our own PATH, as that of the step may be another one.
fn find(program: &str, folder: &Path) -> PathBuf {
    if program.contains('/') {
        return folder.join(program);
    }
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let mut found = std::env::split_paths(&folders).map(|folder| folder.join(program));
    found.find(|path| path.is_file()).unwrap_or_else(|| program.into())
}
