//! `--after`: jobs that have to have ended first, and how.

use crate::client::{code_of, refused};
use crate::output::cell;
use anyhow::anyhow;
use lote_shared::model::JobId;
use lote_shared::spec::{IfNever, JobDependency, OtherJob, StartConditions, Until};
use std::convert::Infallible;
use std::str::FromStr;

/// What the cluster says of a job that one it waited for keeps from running.
const REASON: &str = "JobDependencyFailed";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct After {
    pub id: String,
    pub end: &'static str,
}

impl FromStr for After {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<After, Infallible> {
        let ends = [(":ok", "succeeded"), (":any", "any"), (":failed", "failed")];
        let named = ends.iter().find_map(|(name, end)| Some((text.strip_suffix(name)?, *end)));
        let (id, end) = named.unwrap_or((text, "succeeded"));
        Ok(After { id: id.to_owned(), end })
    }
}

/// The start conditions of a job that waits for these others. The cluster refuses the job if it can never start.
pub fn conditions(others: &[After]) -> anyhow::Result<StartConditions> {
    let dependency = |After { id, end }: &After| {
        let id = JobId::new(id).map_err(|_| anyhow!("--after: there is no job `{id}`"))?;
        let until = match *end {
            "succeeded" => Until::Succeeded,
            "failed" => Until::Failed,
            _ => Until::Ended,
        };
        Ok(JobDependency::new(OtherJob::Id(id), until))
    };
    let after = others.iter().map(dependency).collect::<anyhow::Result<_>>()?;
    Ok(StartConditions { after, if_never: IfNever::Refuse, ..StartConditions::default() })
}

/// A refusal to make a job that was to wait for others, in words for people if one of them is the reason.
pub fn explain(error: anyhow::Error, others: &[After]) -> anyhow::Error {
    match code_of(&error) {
        REASON => anyhow!(said(others, refused::detail_of(&error))),
        _ => error,
    }
}

/// `told`: how those ended that have, a line each, as tasks are told it.
fn said(others: &[After], told: &str) -> String {
    let ends = told.lines().filter_map(|line| line.split_once(": "));
    let mut wrong = ends.filter_map(|(id, end)| {
        let other = others.iter().find(|other| other.id.eq_ignore_ascii_case(id))?;
        let has_succeeded = end.ends_with(", 0 failed");
        let is_wrong = match other.end {
            "succeeded" => !has_succeeded,
            "failed" => has_succeeded || end == "deleted",
            _ => false,
        };
        let next = match (other.end, end) {
            (_, "deleted") => format!("leave out `--after {id}` to start without it"),
            ("succeeded", _) => format!(
                "`lote job retry {id}` runs what failed again, `--after {id}:any` starts in both cases"
            ),
            _ => format!("`--after {id}` starts when it has succeeded, `--after {id}:any` in both cases"),
        };
        let became = match (other.end, end) {
            (_, "deleted") => "was deleted".to_owned(),
            ("succeeded", _) => format!("has failed ({end})"),
            _ => format!("has not failed ({end})"),
        };
        is_wrong.then(|| format!("the job `{}` {became}, so this one does not run; {next}", cell(&id.into())))
    });
    wrong.next().unwrap_or_else(|| {
        "a job that this one was to wait for did not end as --after has it; `lote job list` shows them"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_that_failed_is_named_first() {
        let after = |text: &str| text.split(',').map(|one| one.parse().unwrap()).collect::<Vec<After>>();
        for (others, told, begins, next) in [
            (
                "align",
                "align: 0 succeeded, 1 failed",
                "the job `align` has failed (0 succeeded, 1 failed)",
                "lote job retry align",
            ),
            (
                "a:any,b",
                "a: 0 succeeded, 1 failed\nb: 3 succeeded, 0 failed, 2 never run",
                "the job `b` has failed",
                "--after b:any",
            ),
            ("a:failed", "a: 3 succeeded, 0 failed", "the job `a` has not failed", "--after a:any"),
            ("a", "a: deleted", "the job `a` was deleted", "leave out"),
            ("a", "", "a job that this one was to wait for", "lote job list"),
        ] {
            let said = said(&after(others), told);
            assert!(said.starts_with(begins) && said.contains(next), "{said}");
        }
    }
}
