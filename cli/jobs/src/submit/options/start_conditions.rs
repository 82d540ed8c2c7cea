//! When a submitted job may start: `--after`, `--hold` and `--begin`.

use anyhow::{anyhow, ensure};
use lote_api::errors::Code;
use lote_client::known_code;
use lote_client::reporting::api_error;
use lote_client::reporting::error_report::cluster_error;
use lote_terminal::output::cell;
use lote_types::model::{JobId, TaskId, Timestamp};
use lote_types::spec::{
    DependencyEvent, DependencyTarget, IfNever, JobDependency, StartConditions, UserHold,
};
use std::convert::Infallible;
use std::str::FromStr;

const SUFFIXES: [(&str, DependencyEvent); 5] = [
    (":ok", DependencyEvent::Succeeded),
    (":any", DependencyEvent::Ended),
    (":failed", DependencyEvent::Failed),
    (":started", DependencyEvent::Started),
    (":each", DependencyEvent::Each),
];

/// A dependency, written as `JOB`, `JOB:failed` or `JOB/TASK:any`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AfterSpec {
    pub id: String,
    pub task: Option<String>,
    pub until: DependencyEvent,
}

impl FromStr for AfterSpec {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<AfterSpec, Infallible> {
        let suffixed =
            SUFFIXES.iter().find_map(|(name, until)| Some((text.strip_suffix(name)?, *until)));
        let (target, until) = suffixed.unwrap_or((text, DependencyEvent::Succeeded));
        let (id, task) =
            target.split_once('/').map_or((target, None), |(id, task)| (id, Some(task.to_owned())));
        Ok(AfterSpec { id: id.to_owned(), task, until })
    }
}

/// The start conditions besides `--after`.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct StartArguments {
    /// With several --after conditions, start as soon as one is met instead of waiting for all
    #[arg(long)]
    pub after_any: bool,
    /// Submit the job on hold; it starts only after `lote job release`
    #[arg(long)]
    pub hold: bool,
    /// Start no earlier than this: 22:00 (local time), 2027-01-31T22:00 (UTC),
    /// 2027-01-31T22:00+01:00, or 8h from now
    #[arg(long, value_name = "TIME", value_parser = crate::local_time::parse_future_option)]
    pub begin: Option<Timestamp>,
}

/// The start conditions of a job. The cluster refuses the job if it can never start.
pub fn from_arguments(
    dependencies: &[AfterSpec],
    start: &StartArguments,
) -> anyhow::Result<StartConditions> {
    ensure!(!start.after_any || !dependencies.is_empty(), "--after-any needs --after");

    let to_dependency = |AfterSpec { id, task, until }: &AfterSpec| {
        let job = JobId::new(id).map_err(|_| anyhow!("--after: there is no job `{id}`"))?;
        let task = task.as_deref().map(|task| {
            TaskId::new(task).map_err(|_| anyhow!("--after: the job `{id}` has no task `{task}`"))
        });
        Ok(JobDependency {
            task: task.transpose()?,
            ..JobDependency::new(DependencyTarget::Id(job), *until)
        })
    };

    Ok(StartConditions {
        hold: UserHold::of_job(start.hold),
        cluster_hold: None,
        not_before: start.begin,
        after: dependencies.iter().map(to_dependency).collect::<anyhow::Result<_>>()?,
        after_any: start.after_any,
        if_never: IfNever::Refuse,
    })
}

/// Rewords the refusal of a job if one of its dependencies is the cause.
pub fn explain_refusal(error: anyhow::Error, dependencies: &[AfterSpec]) -> anyhow::Error {
    match known_code(&error) {
        Some(Code::JobDependencyFailed) => {
            let message = refusal_message(dependencies, api_error::error_detail(&error));
            cluster_error(Code::JobDependencyFailed, message)
        }
        _ => error,
    }
}

/// Builds the error message for a job that a dependency prevents from ever starting. `detail` is
/// the outcome of the blocking dependency, in the released format of `LOTE_AFTER`.
fn refusal_message(dependencies: &[AfterSpec], detail: &str) -> String {
    let (id, outcome) = detail.split_once(": ").unwrap_or_default();
    let is_about_task = |task: &String| outcome.starts_with(&format!("task {task} "));
    let mut candidates =
        dependencies.iter().filter(|dependency| dependency.id.eq_ignore_ascii_case(id));
    let Some(dependency) = candidates
        .clone()
        .find(|dependency| dependency.task.as_ref().is_some_and(is_about_task))
        .or_else(|| candidates.next())
    else {
        return "a job in --after has already ended, but not with the result that this job \
                requires; `lote queue` shows its state"
            .to_owned();
    };

    let name =
        dependency.task.as_ref().map_or_else(|| id.to_owned(), |task| format!("{id}/{task}"));
    let (verdict, hint) = match dependency.until {
        _ if outcome == "deleted" => {
            ("was deleted".to_owned(), format!("omit `--after {name}` to run the new job anyway"))
        }
        DependencyEvent::Failed => (
            format!("has not failed ({outcome})"),
            format!(
                "`--after {name}` waits for success instead, and `--after {name}:any` accepts \
                 either result"
            ),
        ),
        _ => (
            format!("has failed ({outcome})"),
            format!(
                "`lote job retry {id}` runs its failed tasks again, and `--after {name}:any` \
                 accepts either result"
            ),
        ),
    };

    format!("the job `{}` {verdict}, so the new job will not run; {hint}", cell(&id.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_that_failed_is_named_first() {
        let after = |text: &str| {
            text.split(',').map(|one| one.parse().unwrap()).collect::<Vec<AfterSpec>>()
        };
        for (dependencies, told, begins, next) in [
            (
                "align",
                "align: 0 succeeded, 1 failed",
                "the job `align` has failed (0 succeeded, 1 failed)",
                "lote job retry align",
            ),
            (
                "a:any,b",
                "b: 3 succeeded, 0 failed, 2 never run",
                "the job `b` has failed",
                "--after b:any",
            ),
            ("a:failed", "a: 3 succeeded, 0 failed", "the job `a` has not failed", "--after a:any"),
            (
                "a/2:any,a/7",
                "a: task 7 failed",
                "the job `a` has failed (task 7 failed)",
                "--after a/7:any",
            ),
            ("a", "a: deleted", "the job `a` was deleted", "omit `--after"),
            ("a", "", "a job in --after has already ended", "lote queue"),
        ] {
            let said = refusal_message(&after(dependencies), told);
            assert!(said.starts_with(begins) && said.contains(next), "{said}");
        }
    }
}
