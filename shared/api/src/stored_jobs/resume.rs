//! Decides which tasks of a stored job have to run when the job is resumed.

use super::results::{ResultIndex, TaskResults};
use super::state::LatestRun;
use super::task_values;
use crate::job_control::submission::{ResumeTarget, Submission, SubmissionTasks};
use crate::task_details::task_views::{TaskStatus, TaskView};
use lote_types::model::files::result_stamp::{Digest, Fingerprint};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Why a task has to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RunReason {
    New,
    Unsuccessful,
    MissingInput,
    MissingResult,
    InputChanged,
    CommandChanged,
    ApplicationChanged,
    /// Without results, nothing shows that the task is up to date.
    StoresNothing,
    /// Something that the task has read has changed. Since version 19.
    ReadChanged,
}

impl RunReason {
    pub fn text(self) -> &'static str {
        match self {
            RunReason::New => "new",
            RunReason::Unsuccessful => "did not succeed",
            RunReason::MissingInput => "input missing",
            RunReason::MissingResult => "result missing",
            RunReason::InputChanged => "input changed",
            RunReason::CommandChanged => "command, program or variable changed",
            RunReason::ApplicationChanged => "application changed",
            RunReason::ReadChanged => "file or variable changed",
            RunReason::StoresNothing => "no --store",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResumeRefusal {
    #[error(
        "task {task} (`{input}`) is still waiting or running, but {change}; wait for the job, or \
         stop it with `lote cancel {job}`, and then repeat this command"
    )]
    OpenTask { job: String, task: String, input: String, change: &'static str },
    #[error(
        "a version of an application has been overwritten with other files since the results were \
         made, and nodes may have either; add the package under a new version with `lote app \
         package add`, and use that"
    )]
    OverwrittenPackage,
}

/// What is known about a job that is resumed.
#[derive(Debug, Clone, Copy)]
pub struct JobEvidence<'a> {
    /// Today's fingerprint of each task of the submission; `None` if it lacks an input.
    pub fingerprints: &'a [Option<Fingerprint>],
    pub results: &'a ResultIndex,
    /// The job's tasks; empty if the job does not exist.
    pub tasks: &'a [TaskView],
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumePlan {
    /// For each task of the submission, why it has to run; `None` if it does not.
    pub reasons: Vec<Option<RunReason>>,
    /// The number of tasks that are left alone because they are waiting or running.
    pub open: u64,
    /// The id of each task that has to run, if the tasks come from a list.
    ids: Vec<u64>,
}

impl ResumePlan {
    pub fn decide(
        submission: &Submission,
        evidence: JobEvidence<'_>,
    ) -> Result<ResumePlan, ResumeRefusal> {
        let refuse = |row: &TaskView, change| ResumeRefusal::OpenTask {
            job: submission.id.clone(),
            task: row.id.clone(),
            input: row.input_or_id().to_owned(),
            change,
        };
        if let Some(row) =
            dropped_tasks(submission, evidence.tasks).find(|row| row.status.is_open())
        {
            return Err(refuse(row, "this submission does not have it"));
        }

        let rows: BTreeMap<Digest, &TaskView> =
            evidence.tasks.iter().filter_map(|row| Some((row.value?, row))).collect();
        let number_of = |row: &TaskView| row.id.parse::<u64>().ok();
        let mut last_id = evidence.tasks.iter().filter_map(number_of).max().unwrap_or(0);
        let stores_results = submission.store.is_some();

        let mut plan = ResumePlan::default();
        for (value, today) in task_values(&submission.tasks).into_iter().zip(evidence.fingerprints)
        {
            let row = rows.get(&value).copied();
            if let Some(row) = row.filter(|row| row.status.is_open()) {
                let on_old_node = row.fingerprint.map(Fingerprint::with_old_start);
                if today.is_none() || ![row.fingerprint, on_old_node].contains(today) {
                    return Err(refuse(row, "its command or its files have changed"));
                }
                plan.open += 1;
                plan.reasons.push(None);
                continue;
            }

            let reason = find_reason(*today, row, evidence.results.get(value), stores_results)?;
            if reason.is_some() {
                let id = row.and_then(number_of).unwrap_or(last_id + 1);
                last_id = last_id.max(id);
                plan.ids.push(id);
            }
            plan.reasons.push(reason);
        }
        Ok(plan)
    }

    /// The number of tasks that have to run.
    pub fn to_run(&self) -> u64 {
        self.ids.len() as u64
    }

    /// Replaces the reason of each task, which `revise` gets with the task's index.
    pub fn revise(&mut self, revise: impl Fn(usize, Option<RunReason>) -> Option<RunReason>) {
        let mut old_ids = std::mem::take(&mut self.ids).into_iter();
        for (index, reason) in self.reasons.iter_mut().enumerate() {
            // Only a dry run adds tasks, so these need no real id.
            let id = reason.and_then(|_| old_ids.next()).unwrap_or(0);
            *reason = revise(index, *reason);
            self.ids.extend(reason.map(|_| id));
        }
    }

    /// Leaves only the tasks that have to run. `next_run` is `None` if the job does not exist.
    pub(super) fn apply(&self, submission: &mut Submission, next_run: Option<String>) {
        submission.tasks.retain(|index| self.reasons[index].is_some());

        if let Some(run) = next_run {
            let is_list = matches!(submission.tasks, SubmissionTasks::List { .. });
            let ids = if is_list { self.ids.clone() } else { Vec::new() };
            let job = std::mem::replace(&mut submission.id, run);
            submission.resumes = Some(ResumeTarget { job, ids });
        }
    }
}

/// The unsuccessful tasks whose values the submission no longer has. They are deleted, because they
/// would keep the job from ever succeeding.
pub fn abandoned_tasks<'a>(submission: &Submission, tasks: &'a [TaskView]) -> Vec<&'a TaskView> {
    dropped_tasks(submission, tasks).filter(|row| is_unsuccessful(row)).collect()
}

fn dropped_tasks<'a>(
    submission: &Submission,
    tasks: &'a [TaskView],
) -> impl Iterator<Item = &'a TaskView> + use<'a> {
    let values: BTreeSet<Digest> = task_values(&submission.tasks).into_iter().collect();
    tasks.iter().filter(move |row| row.value.is_some_and(|value| !values.contains(&value)))
}

fn is_unsuccessful(row: &TaskView) -> bool {
    matches!(row.status, TaskStatus::Failed | TaskStatus::NotRun)
}

/// Returns why a task that is neither waiting nor running has to run, if it has to.
fn find_reason(
    today: Option<Fingerprint>,
    row: Option<&TaskView>,
    results: Option<&TaskResults>,
    stores_results: bool,
) -> Result<Option<RunReason>, ResumeRefusal> {
    let Some(today) = today else { return Ok(Some(RunReason::MissingInput)) };
    let run = results.and_then(|results| LatestRun::find(results, Some(today)));
    let made_from = run.map(|run| run.file.stamp.task.fingerprint);
    if let Some(old) = made_from
        && old.packages != today.packages
        && [today.versions, today.with_old_start().versions].contains(&old.versions)
    {
        return Err(ResumeRefusal::OverwrittenPackage);
    }

    Ok(match run {
        _ if row.is_some_and(is_unsuccessful) => Some(RunReason::Unsuccessful),
        None if row.is_none() => Some(RunReason::New),
        None if stores_results => Some(RunReason::MissingResult),
        None => Some(RunReason::StoresNothing),
        Some(run) => run.why_outdated(Some(today)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job_control::submission::ResultUpload;
    use crate::stored_jobs::results::ResultFile;
    use lote_types::model::files::result_stamp::{ListId, ResultStamp, TaskStamp};
    use lote_types::parse::file_templates::{FileTemplates, RowSource};
    use lote_types::parse::parallel_placeholders::{SweepEntry, SweepList};

    const TODAY: Fingerprint = Fingerprint {
        command: Digest(1),
        inputs: Digest(1),
        versions: Digest(1),
        packages: Digest(1),
    };

    fn submission(values: &[&str]) -> Submission {
        let rows: Vec<Vec<String>> = values.iter().map(|value| vec![(*value).to_owned()]).collect();
        let list = SweepList { command: Vec::new(), entries: rows.clone(), appends_values: true };
        let mut entries: Vec<SweepEntry> = list.entries().collect();
        FileTemplates::default().fill(&mut entries, &rows, RowSource::List);

        Submission {
            id: "job".to_owned(),
            tasks: SubmissionTasks::List { first: 1, entries },
            store: Some(ResultUpload { url: String::new(), patterns: Vec::new() }),
            ..Submission::default()
        }
    }

    /// One of the `files` that the task stored in its run number `run`.
    fn file(value: &str, fingerprint: Fingerprint, run: u64, files: u64) -> ResultFile {
        let task = TaskStamp { job: "job".to_owned(), value: Digest::of([value]), fingerprint };
        let stamp = ResultStamp { task, run: Digest(run), files };
        ResultFile { name: value.to_owned(), bytes: 1, serial: run, stamp, reads: None }
    }

    fn task(id: u64, value: &str, status: TaskStatus) -> TaskView {
        TaskView {
            id: id.to_string(),
            status,
            value: Some(Digest::of([value])),
            fingerprint: status.is_open().then_some(TODAY),
            ..TaskView::default()
        }
    }

    fn decide(
        values: &[&str],
        files: Vec<ResultFile>,
        tasks: &[TaskView],
    ) -> Result<ResumePlan, ResumeRefusal> {
        let mut results = ResultIndex::default();
        results.extend(files);
        let fingerprints = &vec![Some(TODAY); values.len()];
        ResumePlan::decide(
            &submission(values),
            JobEvidence { fingerprints, results: &results, tasks },
        )
    }

    #[test]
    fn a_task_runs_unless_all_its_results_are_of_today() {
        let old = Digest(0);
        let other_input = Fingerprint { inputs: old, ..TODAY };
        let other_version = Fingerprint { versions: old, packages: old, ..TODAY };
        for (files, status, expected) in [
            (vec![file("a", TODAY, 1, 1)], None, None),
            (vec![file("a", other_input, 1, 2), file("a", TODAY, 2, 1)], None, None),
            (vec![], None, Some(RunReason::New)),
            (vec![], Some(TaskStatus::Done), Some(RunReason::MissingResult)),
            (vec![file("a", TODAY, 1, 2)], None, Some(RunReason::MissingResult)),
            (vec![file("a", TODAY, 1, 1)], Some(TaskStatus::Failed), Some(RunReason::Unsuccessful)),
            (vec![file("a", other_version, 1, 1)], None, Some(RunReason::ApplicationChanged)),
            (vec![file("a", TODAY, 1, 1), file("a", other_input, 2, 1)], None, None),
            (
                vec![file("a", TODAY, 1, 2), file("a", other_input, 2, 1)],
                None,
                Some(RunReason::InputChanged),
            ),
        ] {
            let tasks = Vec::from_iter(status.map(|status| task(1, "a", status)));
            assert_eq!(decide(&["a"], files, &tasks).unwrap().reasons, [expected]);
        }
    }

    #[test]
    fn of_runs_with_one_fingerprint_only_those_with_current_lists_count() {
        let list = |number| ListId { common: Digest(0), own: Digest(number) };
        for (lists, expected) in [
            (vec![Some(list(2))], None),
            (vec![Some(list(2)), Some(list(1))], None),
            (vec![Some(list(1))], Some(RunReason::ReadChanged)),
            (vec![None], Some(RunReason::ReadChanged)),
        ] {
            let files = (1..)
                .zip(lists)
                .map(|(run, reads)| ResultFile { reads, ..file("a", TODAY, run, 1) });
            let mut results = ResultIndex::default();
            results.extend(files);
            results.mark_changed_reads(&[list(1)].into());

            let evidence =
                JobEvidence { fingerprints: &[Some(TODAY)], results: &results, tasks: &[] };
            let plan = ResumePlan::decide(&submission(&["a"]), evidence).unwrap();
            assert_eq!(plan.reasons, [expected]);
        }
    }

    #[test]
    fn a_task_keeps_its_number_and_a_new_one_gets_the_next() {
        let values = ["new", "failed", "done", "running"];
        let tasks = [
            task(1, "done", TaskStatus::Done),
            task(2, "failed", TaskStatus::Failed),
            task(3, "running", TaskStatus::Running),
            task(4, "deleted", TaskStatus::Failed),
            task(5, "deleted later", TaskStatus::Done),
        ];
        let plan = decide(&values, vec![file("done", TODAY, 1, 1)], &tasks).unwrap();
        assert_eq!((plan.to_run(), plan.open), (2, 1));

        let mut resumed = submission(&values);
        assert_eq!(abandoned_tasks(&resumed, &tasks), [&tasks[3]]);
        plan.apply(&mut resumed, Some("job-resume-1".to_owned()));
        assert_eq!(resumed.tasks, submission(&values[..2]).tasks);
        assert_eq!(resumed.resumes, Some(ResumeTarget { job: "job".to_owned(), ids: vec![6, 2] }));
    }

    #[test]
    fn outdated_open_tasks_and_overwritten_packages_are_refused() {
        let is_open_task = |plan| matches!(plan, Err(ResumeRefusal::OpenTask { .. }));
        let changed = TaskView { fingerprint: None, ..task(1, "a", TaskStatus::Running) };
        assert!(is_open_task(decide(&["a"], vec![], &[changed])));
        assert!(is_open_task(decide(&["a"], vec![], &[task(1, "b", TaskStatus::Waiting)])));

        let overwritten = file("a", Fingerprint { packages: Digest(0), ..TODAY }, 1, 1);
        assert_eq!(decide(&["a"], vec![overwritten], &[]), Err(ResumeRefusal::OverwrittenPackage));
    }
}
