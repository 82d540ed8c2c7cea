//! Formats numbers, times and states for pages.

use lote_api::file_storage::job_files::COMMAND_LINE_START;
use lote_api::job_status::job_views::{JobStatus, JobView};
use lote_api::job_status::jobs::ReportedTaskCounts;
use lote_api::task_details::task_views::{TaskStatus, TaskView};
use lote_api::wording;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::job_status::inspect::machine_name;
use lote_coordinator::api::native::task_details::task_views::is_cancelled;
use lote_core::state::{Cluster, TaskPlace, TaskRecord};
use lote_types::model::{NodeKey, NodeState, TaskResult, TaskState, Timestamp};
use maud::{Markup, html};

/// The label of the button that retries tasks without confirmation.
pub const RETRY: &str = "Retry";
/// The label of the button that retries a running task. Three dots mean that a button asks for
/// confirmation.
pub const RETRY_RUNNING: &str = "Retry …";
pub const RETRY_CONFIRMATION: &str = "Cancel this attempt, and run the task again?";
pub const CANCEL: &str = "Cancel …";

/// Says what went wrong. Some of Azure's sentences tell a person nothing, so they are left out or
/// replaced.
pub fn error_text(error: &Error) -> String {
    let text = error.text();
    match (error.code, text.split_once('\n')) {
        (
            Code::InvalidRequestBody
            | Code::InvalidPropertyValue
            | Code::OperationInvalidForCurrentState,
            Some((_, detail)),
        ) => detail.to_owned(),
        (Code::ServerBusy, Some((_, detail))) => format!("The cluster cannot answer: {detail}"),
        (Code::TaskFilesUnavailable, None) => {
            "The task's files were on a node that has been removed or is not responding.".to_owned()
        }
        _ => text,
    }
}

/// Formats a number with thin spaces between thousands.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push('\u{202f}');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with a regular noun: `1 task`, `2 tasks`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Returns a key that sorts `node-9` before `node-10`, ignoring case.
pub fn natural_key(name: &str) -> String {
    let letters: Vec<char> = name.to_lowercase().chars().collect();
    let runs =
        letters.chunk_by(|previous, next| previous.is_ascii_digit() == next.is_ascii_digit());
    let padded = |run: &[char]| {
        let width = if run[0].is_ascii_digit() { 20 } else { 0 };
        format!("{:0>width$}", String::from_iter(run))
    };
    runs.map(padded).collect()
}

/// Renders a timestamp, which the page's script converts to the reader's time zone.
pub fn timestamp(at: Timestamp) -> Markup {
    let text = at.to_string();
    let short = text.get(..16).unwrap_or(&text).replace('T', " ");
    html! { time datetime=(text) { (short) " UTC" } }
}

/// Renders a planned time, rounded up to the minute as in the planner's own sentences.
pub fn planned_time(at: Timestamp) -> Markup {
    html! {
        span.planned {
            (timestamp(Timestamp(at.0.checked_next_multiple_of(60_000).unwrap_or(at.0))))
        }
    }
}

pub fn optional_timestamp(at: Option<Timestamp>) -> Markup {
    at.map_or_else(|| html! {}, timestamp)
}

/// Renders one of the cluster's sentences: names in backticks as code, and times in the reader's
/// zone.
pub fn sentence(text: &str) -> Markup {
    html! {
        @for (index, part) in wording::sentence(text).split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } }
            @else {
                @for piece in part.split_inclusive(" UTC") {
                    @if let Some((before, at)) = split_time(piece) {
                        (with_local_times(before)) (planned_time(at))
                    } @else {
                        (with_local_times(piece))
                    }
                }
            }
        }
    }
}

/// Renders a text, and marks the times in it that are written like `2027-01-05T07:04:07Z`.
fn with_local_times(text: &str) -> Markup {
    html! {
        @for piece in text.split_inclusive(' ') {
            @let word = piece.trim_end_matches([' ', ',', ';', '.', ')']);
            @if word.ends_with('Z') && let Some(at) = Timestamp::parse(word) {
                (timestamp(at)) (piece[word.len()..])
            } @else {
                (piece)
            }
        }
    }
}

/// Renders a warning about a stored job. It may end in a command that is to be pasted.
pub fn warning(text: &str) -> Markup {
    let (text, command) = text.split_once(COMMAND_LINE_START).unwrap_or((text, ""));
    html! {
        p.warning { (sentence(text.trim_end_matches(':'))) }
        @if !command.is_empty() { pre { (command) } }
    }
}

/// Splits off the time at the end of a text.
fn split_time(text: &str) -> Option<(&str, Timestamp)> {
    let text = text.strip_suffix(" UTC")?;
    let (before, time) =
        text.split_at_checked(text.len().checked_sub("2026-03-01 14:20".len())?)?;
    Some((before, Timestamp::parse(&format!("{}:00Z", time.replace(' ', "T")))?))
}

/// The name of a node's machine, or the node's short name if it is gone.
pub fn machine(cluster: &Cluster, node: NodeKey) -> String {
    wording::node(&machine_name(cluster, node))
}

/// A task's own exit code, or else the reason why it failed.
pub fn failure(exit_code: Option<i32>, code: &str, message: &str) -> String {
    match exit_code {
        Some(exit_code) if code == "FailureExitCode" => format!("exit {exit_code}"),
        _ => wording::failure(code, message).to_owned(),
    }
}

/// A task's state as the console names and colours it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisplayState {
    Done,
    Running,
    Failed,
    Waiting,
    /// A user or a program terminated the task. The cluster's counts include it in the failed ones.
    Cancelled,
}

/// Replaces "running" for a task that has given up its slots to store its results.
pub(crate) const STORING_LABEL: &str = "storing";

impl DisplayState {
    pub const ALL: [DisplayState; 5] = [
        DisplayState::Done,
        DisplayState::Running,
        DisplayState::Failed,
        DisplayState::Cancelled,
        DisplayState::Waiting,
    ];

    /// The name used in URLs, CSS classes and maps.
    pub fn name(self) -> &'static str {
        match self {
            DisplayState::Done => "done",
            DisplayState::Running => "running",
            DisplayState::Failed => "failed",
            DisplayState::Waiting => "waiting",
            DisplayState::Cancelled => "cancelled",
        }
    }

    /// The label shown to users. Waiting tasks of an ended job are labelled as never run.
    pub fn label(self, is_over: bool) -> &'static str {
        if self == DisplayState::Waiting && is_over { "never ran" } else { self.name() }
    }

    pub fn from_job_status(status: JobStatus) -> DisplayState {
        match status {
            JobStatus::Running => DisplayState::Running,
            JobStatus::Done => DisplayState::Done,
            JobStatus::Failed | JobStatus::TimedOut => DisplayState::Failed,
            JobStatus::Cancelled | JobStatus::Skipped => DisplayState::Cancelled,
            JobStatus::Waiting
            | JobStatus::Idle
            | JobStatus::Disabled
            | JobStatus::Ending
            | JobStatus::Deleting => DisplayState::Waiting,
        }
    }

    pub fn from_view(task: &TaskView) -> DisplayState {
        DisplayState::of(task.state, task.status == TaskStatus::Failed, task.is_cancelled)
    }

    /// For the charts and filters, which go through all tasks of a job and cannot afford their
    /// views.
    pub fn from_task(task: &TaskRecord) -> DisplayState {
        let has_failed = task.place == TaskPlace::Completed { result: TaskResult::Failure };
        DisplayState::of(task.state(), has_failed, is_cancelled(task))
    }

    fn of(state: TaskState, has_failed: bool, is_cancelled: bool) -> DisplayState {
        match state {
            TaskState::Completed if is_cancelled => DisplayState::Cancelled,
            TaskState::Completed if has_failed => DisplayState::Failed,
            TaskState::Completed => DisplayState::Done,
            TaskState::Running | TaskState::Preparing => DisplayState::Running,
            TaskState::Active => DisplayState::Waiting,
        }
    }
}

/// How many of a job's tasks are in each [`DisplayState`].
#[derive(Debug, Clone, Copy, Default)]
pub struct TaskTally {
    pub counts: ReportedTaskCounts,
    /// The part of `counts.failed` that was cancelled.
    pub cancelled: u64,
    /// Whether the job will start no more tasks.
    pub is_over: bool,
}

impl TaskTally {
    pub fn of(job: &JobView) -> TaskTally {
        TaskTally {
            counts: job.counts(),
            cancelled: job.cancelled.unwrap_or_default(),
            is_over: job.is_over(),
        }
    }

    pub fn count(&self, kind: DisplayState) -> u64 {
        match kind {
            DisplayState::Done => self.counts.succeeded,
            DisplayState::Running => self.counts.running,
            DisplayState::Waiting => self.counts.active,
            DisplayState::Failed => self.failed(),
            DisplayState::Cancelled => self.cancelled,
        }
    }

    /// The number of tasks that failed without being cancelled.
    pub fn failed(&self) -> u64 {
        self.counts.failed.saturating_sub(self.cancelled)
    }

    /// Says how many tasks are in a state: `3 failed`.
    pub fn describe(&self, kind: DisplayState) -> String {
        format!("{} {}", count(self.count(kind)), kind.label(self.is_over))
    }

    /// Describes those of the states that any task is in: `96 done, 3 failed`.
    pub fn summarise(&self, kinds: &[DisplayState]) -> String {
        let present = kinds.iter().filter(|kind| self.count(**kind) > 0);
        present.map(|kind| self.describe(*kind)).collect::<Vec<_>>().join(", ")
    }
}

/// Renders a label with the symbol and colour of its state.
pub fn state(class: &str, text: &str) -> Markup {
    html! { span.state.(class) { (text) } }
}

/// Renders a job's status. `is_blocked` means that no task can start until a user intervenes.
pub fn job_status(status: JobStatus, tally: &TaskTally, is_blocked: bool) -> Markup {
    let label = match status {
        JobStatus::Failed => {
            let kind =
                if tally.failed() > 0 { DisplayState::Failed } else { DisplayState::Cancelled };
            return state(kind.name(), &tally.describe(kind));
        }
        JobStatus::Waiting if is_blocked => return state("failed", "can't start"),
        other => other.word(),
    };
    state(DisplayState::from_job_status(status).name(), label)
}

/// The CSS class of a node's state.
pub fn node_class(state: NodeState) -> &'static str {
    match state {
        NodeState::Running => "running",
        NodeState::Idle => "idle",
        NodeState::StartTaskFailed | NodeState::Unusable => "failed",
        NodeState::Unknown => "unknown",
        _ => "waiting",
    }
}

pub fn node_state(state: NodeState) -> Markup {
    let label = match state {
        NodeState::WaitingForStartTask => "running its start task",
        NodeState::StartTaskFailed => "start task failed",
        NodeState::LeavingPool => "leaving the pool",
        other => other.as_str(),
    };
    self::state(node_class(state), label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_at_a_glance() {
        let expected = ["7", "1\u{202f}000", "1\u{202f}234\u{202f}567"];
        assert_eq!([7, 1_000, 1_234_567].map(count), expected);
    }

    #[test]
    fn a_job_says_what_needs_a_person() {
        let counts = ReportedTaskCounts { failed: 1_100, ..ReportedTaskCounts::default() };
        let tally = TaskTally { counts, cancelled: 15, is_over: true };
        let said = |status, is_blocked| job_status(status, &tally, is_blocked).into_string();
        assert!(said(JobStatus::Failed, false).contains(">1\u{202f}085 failed<"));
        assert!(said(JobStatus::Waiting, true).contains("failed\">can't start<"));
        assert!(said(JobStatus::Waiting, false).contains("waiting\">waiting<"));
    }

    #[test]
    fn cancelled_tasks_are_not_called_failed() {
        let counts = ReportedTaskCounts { active: 7, failed: 3, ..ReportedTaskCounts::default() };
        let tally = |cancelled| TaskTally { counts, cancelled, is_over: true };
        assert_eq!(tally(1).summarise(&DisplayState::ALL), "2 failed, 1 cancelled, 7 never ran");
        let status = job_status(JobStatus::Failed, &tally(3), false).into_string();
        assert!(status.contains("cancelled\">3 cancelled<"), "{status}");
    }

    #[test]
    fn times_in_a_sentence_are_marked_for_the_script() {
        let html = sentence("its job begins at 2027-01-05T07:04:07.267Z, or later").into_string();
        assert!(html.contains("<time datetime=\"2027-01-05T07:04:07.267Z\">"), "{html}");
        assert!(html.ends_with("</time>, or later"), "{html}");
    }

    #[test]
    fn errors_leave_out_the_general_sentences_of_azure() {
        let error = Error::property("tasks", "x", "the job has no such task");
        assert_eq!(error_text(&error), "Invalid value for tasks: the job has no such task");
    }
}
