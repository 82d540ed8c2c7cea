//! `--dependency`: reads and shows the dependencies of a job in Slurm's words.

use lote_types::model::{JobId, JobKey, TaskId};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::spec::slurm::split_job_id;
use lote_types::spec::{DependencyEvent, DependencyTarget, JobDependency, StartConditions};

/// Slurm's names for the kinds of dependency.
pub const KINDS: [(&str, DependencyEvent); 5] = [
    ("after", DependencyEvent::Started),
    ("afterany", DependencyEvent::Ended),
    ("afterok", DependencyEvent::Succeeded),
    ("afternotok", DependencyEvent::Failed),
    ("aftercorr", DependencyEvent::Each),
];
/// Maximum number of tasks that one dependency may name.
const TASKS_MAX: u64 = 1_000;

/// How dependencies name other jobs: in the way that the submitting command prints them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobNaming {
    /// `12`, or `12_3` for a task of an array.
    Numbers,
    /// `fit-1a2b3c4d`.
    Ids,
}

/// Why a list of dependencies cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDependency(String);

/// Parses a list of dependencies. The flag is `true` if the job may start once any dependency is
/// met.
pub fn parse(
    text: &str,
    naming: JobNaming,
) -> Result<(Vec<JobDependency>, bool), InvalidDependency> {
    let is_any = text.contains('?');
    if is_any && text.contains(',') {
        return Err(InvalidDependency(
            "a list of dependencies may use either `,` (all of them) or `?` (any of them), but \
             not both"
                .to_owned(),
        ));
    }

    let mut dependencies = Vec::new();
    // A bare job number has the same kind as the previous dependency.
    let mut until = DependencyEvent::Ended;
    for part in text.split([',', '?']).filter(|part| !part.is_empty() && *part != "0") {
        let (kind, jobs) = part.split_once(':').unwrap_or((part, ""));
        let jobs = match KINDS.iter().find(|(name, _)| name.eq_ignore_ascii_case(kind)) {
            Some((_, kind_until)) => {
                until = *kind_until;
                jobs
            }
            None if part.eq_ignore_ascii_case("singleton") => {
                dependencies
                    .push(JobDependency::new(DependencyTarget::Singleton, DependencyEvent::Ended));
                continue;
            }
            None if kind.starts_with(|letter: char| letter.is_ascii_digit()) => part,
            None => {
                let known = KINDS.map(|(name, _)| name).join(", ");
                return Err(InvalidDependency(format!(
                    "`{kind}` is not supported; the supported types are {known} and singleton"
                )));
            }
        };

        for job in jobs.split(':') {
            dependencies.extend(parse_job(job, until, naming).map_err(InvalidDependency)?);
        }
    }
    Ok((dependencies, is_any))
}

/// The dependency on one job, or those on some of its tasks.
fn parse_job(
    job: &str,
    until: DependencyEvent,
    naming: JobNaming,
) -> Result<Vec<JobDependency>, String> {
    if job.contains('+') {
        return Err(format!(
            "the delay in `{job}` is not supported; use --begin to set a start time"
        ));
    }

    let (other, index) = match naming {
        JobNaming::Ids if job.is_empty() => return Ok(Vec::new()),
        JobNaming::Ids => (
            DependencyTarget::Id(
                JobId::new(job).map_err(|_| format!("`{job}` is not a valid job id"))?,
            ),
            None,
        ),
        JobNaming::Numbers => {
            let invalid = || format!("`{job}` is not a valid job number");
            let (number, index) = parse_job_and_index(job).ok_or_else(invalid)?;
            (DependencyTarget::Number(JobKey(number.try_into().map_err(|_| invalid())?)), index)
        }
    };

    let on_whole_job = JobDependency::new(other, until);
    let Some(index) = index.filter(|index| index != "*") else { return Ok(vec![on_whole_job]) };
    Ok(parse_task_ids(&index)?
        .into_iter()
        .map(|task| JobDependency { task: Some(task), ..on_whole_job.clone() })
        .collect())
}

/// Parses `12`, `12_3`, `12_[4-9]` and the long job numbers of array tasks. Only the cluster can
/// resolve their short numbers.
pub fn parse_job_and_index(text: &str) -> Option<(u64, Option<String>)> {
    let (number, index) =
        text.split_once(['_', '.']).map_or((text, None), |(job, rest)| (job, Some(rest)));
    let (job, encoded_index) = split_job_id(number.parse().ok()?);
    let index = index.filter(|_| text.contains('_')).and_then(|index| index.split('.').next());
    let index = index.map(|index| index.trim_matches(['[', ']']).to_owned());
    Some((job, encoded_index.map(|encoded_index| encoded_index.to_string()).or(index)))
}

/// The tasks that the index of a job's id names: `3`, `4-9`.
pub fn parse_task_ids(index: &str) -> Result<Vec<TaskId>, String> {
    let invalid = |_| format!("`{index}` is not a valid array index or range");
    let numbers: TaskNumbers =
        index.split('%').next().unwrap_or_default().parse().map_err(invalid)?;
    if numbers.count() > TASKS_MAX {
        return Err(format!(
            "`{index}` covers more than {TASKS_MAX} tasks; depend on the whole job instead"
        ));
    }

    numbers
        .texts(numbers.ranges())
        .map(|id| TaskId::new(&id).map_err(|error| error.to_string()))
        .collect()
}

/// The dependencies that are not met, as `squeue` and `scontrol` show them.
pub fn format_unmet(start: &StartConditions) -> Option<String> {
    let format_dependency = |dependency: &JobDependency| {
        if dependency.on == DependencyTarget::Singleton {
            return "singleton(unfulfilled)".to_owned();
        }

        let kind =
            KINDS.iter().find(|(_, until)| *until == dependency.until).map_or("", |(name, _)| name);
        let task = dependency.task.as_ref().map_or_else(String::new, |task| format!("_{task}"));
        format!("{kind}:{}{task}(unfulfilled)", dependency.found.unwrap_or_default().0)
    };

    let unmet: Vec<String> = start.unmet().map(format_dependency).collect();
    (!unmet.is_empty()).then(|| unmet.join(if start.after_any { "?" } else { "," }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_read_and_shown_in_slurms_words() {
        let again = |text: &str| {
            let (mut after, after_any) =
                parse(text, JobNaming::Numbers).map_err(|error| error.to_string())?;
            for dependency in &mut after {
                if let DependencyTarget::Number(number) = dependency.on {
                    dependency.found = Some(number);
                }
            }
            let shown =
                format_unmet(&StartConditions { after, after_any, ..StartConditions::default() });
            Ok::<_, String>(shown.unwrap_or_default().replace("(unfulfilled)", ""))
        };
        for (text, expected) in [
            ("afterok:1:2,AfterAny:3,singleton", "afterok:1,afterok:2,afterany:3,singleton"),
            ("7", "afterany:7"),
            ("afterok:1,2", "afterok:1,afterok:2"),
            ("after:1?afternotok:2_3", "after:1?afternotok:2_3"),
            ("aftercorr:4_*", "aftercorr:4"),
            ("afterok:5_[1-2]", "afterok:5_1,afterok:5_2"),
            ("", ""),
            ("0", ""),
        ] {
            assert_eq!(again(text).as_deref(), Ok(expected));
        }
        for (text, why) in [
            ("afterok:1?afterok:2,afterok:3", "either `,`"),
            ("afterburstbuffer:1", "`afterburstbuffer` is not supported"),
            ("after:1+10", "the delay"),
            ("afterok:1_x", "not a valid array index"),
            ("afterok:1_[1-5000]", "more than 1000"),
            ("afterok:x", "not a valid job number"),
            ("afterok", "not a valid job number"),
        ] {
            assert!(again(text).unwrap_err().contains(why), "{text}");
        }
    }
}
