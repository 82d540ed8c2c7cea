//! The facts by which a person recognises a job: the part of its view that is read from disk.

use lote_types::format::{age, duration};
use lote_types::model::Resources;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum number of machines that a text names.
const NAMED_MACHINES_MAX: usize = 2;

/// Only a caller who may read the job gets its command, folder and last error.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobOverview {
    /// The job's name, or else its id if the submitter chose that.
    pub name: Option<String>,
    /// The command of the first task of the latest submission. A long one is cut.
    pub command: Option<String>,
    /// The command of a sweep with its placeholders. A long one is cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_template: Option<String>,
    pub folder: Option<String>,
    /// What each task asks for.
    pub resources: Resources,
    pub time_limit_ms: Option<u64>,
    /// Set while the job's only task runs: the time until its limit or the job's deadline,
    /// whichever comes first.
    pub time_left_ms: Option<u64>,
    /// The time until the job's deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline_in_ms: Option<u64>,
    /// Where tasks run now. If none runs and the job is small, where its tasks ran.
    pub machines: Vec<String>,
    /// The time from the first start to the end, or to now; it leaves out the wait before.
    pub run_ms: Option<u64>,
    /// The exit code of the job's only task, or of the task that failed last.
    pub exit_code: Option<i32>,
    pub last_error: Option<String>,
    /// The job's `--max-failures`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_failures: Option<u32>,
    /// Whether that limit has cancelled tasks that no retry has taken up.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_reached_max_failures: bool,
    /// Of the machines that run the job's tasks, the one that has not responded for longest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_machine: Option<SilentMachine>,
    /// Whether the cluster's storage has put off the results of a running task. Lists of jobs do
    /// not say.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_storage: bool,
    /// A machine whose disk does not respond, and that has tasks of the job. Lists of jobs do not
    /// say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_machine: Option<String>,
}

/// A machine that has stopped responding while it runs tasks of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SilentMachine {
    pub name: String,
    /// The time since the cluster noticed the silence.
    pub silent_ms: u64,
    /// An estimate of the time until the cluster stops waiting for these tasks.
    pub lost_in_ms: u64,
    /// Whether the tasks then start again. Otherwise they fail.
    pub restarts_tasks: bool,
    /// Set if the tasks write in a real folder, and so wait until they are known to be dead.
    /// `lost_in_ms` is then 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub awaited: Option<AwaitedMachine>,
}

/// The arguments of the commands that end the wait for a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AwaitedMachine {
    /// The job's number.
    pub job: u32,
    /// The worker's name for `lote host remove`.
    pub worker: String,
}

impl SilentMachine {
    /// Whether those who wait for the job get a note. A short silence, as when a worker restarts,
    /// is not worth one.
    pub fn is_worth_a_note(&self) -> bool {
        self.silent_ms >= 10_000
    }
}

impl fmt::Display for SilentMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        write!(f, "{name} has not responded for {}; ", age(self.silent_ms))?;

        if let Some(AwaitedMachine { job, worker }) = &self.awaited {
            return write!(
                f,
                "its tasks wait for it, because they may still be writing in their folder. If the \
                 machine is off, restart them with `lote retry @{job} --lost {name}`, or as \
                 operator with `lote host remove --force {worker}`"
            );
        }

        let outcome = if self.restarts_tasks { "restart" } else { "fail" };
        let when = match self.lost_in_ms {
            0 => "shortly".to_owned(),
            ms => format!("in about {}", age(ms)),
        };
        write!(f, "unless it returns, its tasks will {outcome} {when}")
    }
}

impl JobOverview {
    /// The command as its submitter typed it.
    pub fn shown_command(&self) -> Option<&str> {
        self.command_template.as_deref().or(self.command.as_deref())
    }

    /// Names the machines: `n1, n2 +3`.
    pub fn machines_text(&self) -> Option<String> {
        match self.machines.len() {
            0 => None,
            1..=NAMED_MACHINES_MAX => Some(self.machines.join(", ")),
            count => Some(format!(
                "{} +{}",
                self.machines[..NAMED_MACHINES_MAX].join(", "),
                count - NAMED_MACHINES_MAX
            )),
        }
    }

    /// Explains that tasks wait for the disk of [`Self::stalled_machine`].
    pub fn stalled_disk_text(&self) -> Option<String> {
        let name = self.stalled_machine.as_ref()?;
        Some(format!(
            "the disk of {name} does not respond; its tasks may not finish until the disk works \
             again (see `lote status`)"
        ))
    }

    /// Explains why a machine delays the job's tasks.
    pub fn machine_problem(&self) -> Option<String> {
        self.silent_machine.as_ref().map(ToString::to_string).or_else(|| self.stalled_disk_text())
    }

    fn max_failures_text(&self) -> Option<String> {
        let suffix = if self.has_reached_max_failures { " (reached)" } else { "" };
        self.max_failures.map(|max| format!("{max}{suffix}"))
    }

    /// The known facts besides the name, each with its label.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let fields = [
            ("command", self.shown_command().map(str::to_owned)),
            ("folder", self.folder.clone()),
            ("resources", (!self.resources.is_nothing()).then(|| self.resources.to_string())),
            ("machine", self.machines_text()),
            ("problem", self.machine_problem()),
            ("run time", self.run_ms.map(duration)),
            ("time limit", self.time_limit_ms.map(duration)),
            ("deadline", self.deadline_in_ms.map(|ms| format!("in {}", duration(ms)))),
            ("time left", self.time_left_ms.map(duration)),
            ("max failures", self.max_failures_text()),
            ("exit code", self.exit_code.map(|code| code.to_string())),
            ("last error", self.last_error.clone()),
        ];
        fields.into_iter().filter_map(|(label, value)| Some((label, value?))).collect()
    }
}
