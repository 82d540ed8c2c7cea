//! When a submitted job may start: `--after`, `--hold` and `--begin`.

use anyhow::{anyhow, ensure};
use lote_client::{code_of, refused};
use lote_terminal::output::cell;
use lote_types::model::{JobId, TaskId, Timestamp};
use lote_types::spec::{Hold, IfNever, JobDependency, OtherJob, StartConditions, Until};
use std::convert::Infallible;
use std::str::FromStr;

/// The cluster gives this code when a job cannot run because its dependency has failed.
const REASON: &str = "JobDependencyFailed";
const ENDINGS: [(&str, Until); 5] = [
    (":ok", Until::Succeeded),
    (":any", Until::Ended),
    (":failed", Until::Failed),
    (":started", Until::Started),
    (":each", Until::Each),
];

/// A dependency, written as `JOB`, `JOB:failed` or `JOB/TASK:any`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct After {
    pub id: String,
    pub task: Option<String>,
    pub until: Until,
}

impl FromStr for After {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<After, Infallible> {
        let named =
            ENDINGS.iter().find_map(|(name, until)| Some((text.strip_suffix(name)?, *until)));
        let (other, until) = named.unwrap_or((text, Until::Succeeded));
        let (id, task) =
            other.split_once('/').map_or((other, None), |(id, task)| (id, Some(task.to_owned())));
        Ok(After { id: id.to_owned(), task, until })
    }
}

/// The start conditions besides `--after`.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct StartOptions {
    /// Start when one of the --after conditions is met, not all of them
    #[arg(long)]
    pub after_any: bool,
    /// Start only after `lote job release`
    #[arg(long)]
    pub hold: bool,
    /// Start no earlier than this: 22:00 (local time), 2027-01-31T22:00 (UTC),
    /// 2027-01-31T22:00+01:00, or 8h from now
    #[arg(long, value_name = "TIME", value_parser = crate::local_time::coming)]
    pub begin: Option<Timestamp>,
}

/// The start conditions of a job. The cluster refuses the job if it can never start.
pub fn conditions(others: &[After], when: &StartOptions) -> anyhow::Result<StartConditions> {
    ensure!(!when.after_any || !others.is_empty(), "--after-any needs --after");

    let dependency = |After { id, task, until }: &After| {
        let job = JobId::new(id).map_err(|_| anyhow!("--after: there is no job `{id}`"))?;
        let task = task.as_deref().map(|task| {
            TaskId::new(task).map_err(|_| anyhow!("--after: the job `{id}` has no task `{task}`"))
        });
        Ok(JobDependency {
            task: task.transpose()?,
            ..JobDependency::new(OtherJob::Id(job), *until)
        })
    };

    Ok(StartConditions {
        hold: Hold::of_job(when.hold),
        cluster_hold: None,
        not_before: when.begin,
        after: others.iter().map(dependency).collect::<anyhow::Result<_>>()?,
        after_any: when.after_any,
        if_never: IfNever::Refuse,
    })
}

/// Rewords the refusal of a job if one of its dependencies is the cause.
pub fn explain(error: anyhow::Error, others: &[After]) -> anyhow::Error {
    match code_of(&error) {
        REASON => anyhow!(said(others, refused::detail_of(&error))),
        _ => error,
    }
}

/// Builds the error message for a job that a dependency prevents from ever starting. `told` is the
/// outcome of the blocking dependency, in the form that tasks receive.
fn said(others: &[After], told: &str) -> String {
    let (id, end) = told.split_once(": ").unwrap_or_default();
    let of_task = |task: &String| end.starts_with(&format!("task {task} "));
    let mut named = others.iter().filter(|other| other.id.eq_ignore_ascii_case(id));
    let Some(other) = named
        .clone()
        .find(|other| other.task.as_ref().is_some_and(of_task))
        .or_else(|| named.next())
    else {
        return "a job that this one was to wait for did not end as --after has it; `lote job \
                list` shows them"
            .to_owned();
    };

    let name = other.task.as_ref().map_or_else(|| id.to_owned(), |task| format!("{id}/{task}"));
    let (became, next) = match other.until {
        _ if end == "deleted" => {
            ("was deleted".to_owned(), format!("leave out `--after {name}` to start without it"))
        }
        Until::Failed => (
            format!("has not failed ({end})"),
            format!(
                "`--after {name}` starts when it has succeeded, `--after {name}:any` in both cases"
            ),
        ),
        _ => (
            format!("has failed ({end})"),
            format!(
                "`lote job retry {id}` runs what failed again, `--after {name}:any` starts in \
                 both cases"
            ),
        ),
    };

    format!("the job `{}` {became}, so this one does not run; {next}", cell(&id.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_that_failed_is_named_first() {
        let after =
            |text: &str| text.split(',').map(|one| one.parse().unwrap()).collect::<Vec<After>>();
        for (others, told, begins, next) in [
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
            ("a", "a: deleted", "the job `a` was deleted", "leave out"),
            ("a", "", "a job that this one was to wait for", "lote job list"),
        ] {
            let said = said(&after(others), told);
            assert!(said.starts_with(begins) && said.contains(next), "{said}");
        }
    }
}
