//! `--dependency`: jobs that have to have ended first.

use crate::call::End;
use crate::order::Order;
use crate::squeue::{ask, number};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_cli::client::Client;
use lote_cli::submit::after::After;
use lote_shared::model::{JobKey, TaskId};
use lote_shared::spec::{JobDependency, OtherJob, StartConditions, Until};
use lote_shared::typed::numbers::Numbers;

/// A job by its number and how it has to end; `None`: all others with the name of this one.
type Condition = Option<(u64, &'static str)>;

/// Pure.
fn read(text: &str) -> Result<Vec<Condition>, String> {
    if text.contains('?') {
        return Err("a job waits for all of the others; `?` has no equal here".to_owned());
    }
    let mut all = Vec::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (kind, jobs) = part.split_once(':').unwrap_or((part, ""));
        let end = match kind.to_lowercase().as_str() {
            "singleton" => {
                all.push(None);
                continue;
            }
            "afterok" => "succeeded",
            "afterany" => "any",
            "afternotok" => "failed",
            // A number alone.
            _ if jobs.is_empty() && number(kind).is_some() => {
                all.push(number(kind).map(|(job, _)| (job, "any")));
                continue;
            }
            _ => return Err(format!("`{kind}` has no equal here; afterok, afterany and afternotok have")),
        };
        for job in jobs.split(':') {
            match number(job) {
                Some((job, None)) => all.push(Some((job, end))),
                Some(_) => return Err(format!("`{job}` is a task; a job waits for whole jobs")),
                None => return Err(format!("`{job}` is no number of a job")),
            }
        }
    }
    Ok(all)
}

pub async fn find(client: &Client, text: &str, order: &Order) -> Result<Vec<After>, End> {
    let wanted = read(text).map_err(End::Failed)?;
    let numbers: Vec<u64> = wanted.iter().flatten().map(|(number, _)| *number).collect();
    let mut all = Vec::new();
    if !numbers.is_empty() {
        let found =
            ask(client, JobFilter { numbers, ..JobFilter::default() }.with(TaskDetail::Counts)).await?;
        for (number, end) in wanted.iter().flatten() {
            let job = found.jobs.iter().find(|job| job.number == *number);
            let job = job.ok_or_else(|| End::Failed(format!("there is no job {number}")))?;
            all.push(After { id: job.id.clone(), end });
        }
    }
    if wanted.contains(&None) {
        let (names, users) = (vec![order.name.clone()], vec![order.user.clone()]);
        let filter = JobFilter { open: true, names, users, ..JobFilter::default() };
        let others = ask(client, filter.with(TaskDetail::Counts)).await?;
        all.extend(others.jobs.into_iter().map(|job| After { id: job.id, end: "any" }));
    }
    Ok(all)
}

/// Slurm's words for the events that a job can wait for.
const KINDS: [(&str, Until); 5] = [
    ("after", Until::Started),
    ("afterany", Until::Ended),
    ("afterok", Until::Succeeded),
    ("afternotok", Until::Failed),
    ("aftercorr", Until::Each),
];
/// Most tasks that one word names.
const TASKS_MAX: u64 = 1_000;

/// Reads a list of dependencies; `true` if one of them is enough. Pure.
pub fn parse(text: &str) -> Result<(Vec<JobDependency>, bool), String> {
    let any = text.contains('?');
    if any && text.contains(',') {
        return Err("a list of dependencies has either `,` for all or `?` for any".to_owned());
    }
    let mut all = Vec::new();
    // A number alone continues the kind before it.
    let mut until = Until::Ended;
    for part in text.split([',', '?']).filter(|part| !part.is_empty() && *part != "0") {
        let (kind, jobs) = part.split_once(':').unwrap_or((part, ""));
        let jobs = match KINDS.iter().find(|(name, _)| name.eq_ignore_ascii_case(kind)) {
            Some((_, named)) => {
                until = *named;
                jobs
            }
            None if part.eq_ignore_ascii_case("singleton") => {
                all.push(JobDependency::new(OtherJob::Singleton, Until::Ended));
                continue;
            }
            None if kind.starts_with(|letter: char| letter.is_ascii_digit()) => part,
            None => {
                let known = KINDS.map(|(name, _)| name).join(", ");
                return Err(format!("`{kind}` has no equal here; {known} and singleton have"));
            }
        };
        for job in jobs.split(':') {
            if job.contains('+') {
                return Err(format!("the delay in `{job}` has no equal here; --begin sets a time"));
            }
            let wrong = || format!("`{job}` is no number of a job");
            let (number, index) = number(job).ok_or_else(wrong)?;
            let other =
                JobDependency::new(OtherJob::Number(JobKey(number.try_into().map_err(|_| wrong())?)), until);
            match index.filter(|index| index != "*") {
                Some(index) => {
                    all.extend(
                        tasks(&index)?
                            .into_iter()
                            .map(|task| JobDependency { task: Some(task), ..other.clone() }),
                    );
                }
                None => all.push(other),
            }
        }
    }
    Ok((all, any))
}

/// The tasks that the index of a job's id names: `3`, `4-9`.
pub fn tasks(index: &str) -> Result<Vec<TaskId>, String> {
    let wrong = |_| format!("`{index}` names no tasks of an array");
    let numbers: Numbers = index.split('%').next().unwrap_or_default().parse().map_err(wrong)?;
    if numbers.count() > TASKS_MAX {
        return Err(format!("`{index}` names more than {TASKS_MAX} tasks; name the whole job"));
    }
    numbers.texts(numbers.ranges()).map(|id| TaskId::new(&id).map_err(|error| error.to_string())).collect()
}

/// The dependencies that are not met, as `squeue` and `scontrol` show them.
pub fn shown(start: &StartConditions) -> Option<String> {
    let one = |dependency: &JobDependency| {
        if dependency.on == OtherJob::Singleton {
            return "singleton(unfulfilled)".to_owned();
        }
        let kind = KINDS.iter().find(|(_, until)| *until == dependency.until).map_or("", |(name, _)| name);
        let task = dependency.task.as_ref().map_or_else(String::new, |task| format!("_{task}"));
        format!("{kind}:{}{task}(unfulfilled)", dependency.found.unwrap_or_default().0)
    };
    let all: Vec<String> = start.unmet().map(one).collect();
    (!all.is_empty()).then(|| all.join(if start.after_any { "?" } else { "," }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_read_and_shown_in_slurms_words() {
        let again = |text: &str| {
            let (mut after, after_any) = parse(text)?;
            for dependency in &mut after {
                if let OtherJob::Number(number) = dependency.on {
                    dependency.found = Some(number);
                }
            }
            let shown = shown(&StartConditions { after, after_any, ..StartConditions::default() });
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
            ("afterburstbuffer:1", "`afterburstbuffer` has no equal"),
            ("after:1+10", "the delay"),
            ("afterok:1_x", "names no tasks"),
            ("afterok:1_[1-5000]", "more than 1000"),
            ("afterok:x", "no number"),
            ("afterok", "no number"),
        ] {
            assert!(again(text).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn conditions_are_those_of_slurm() {
        assert_eq!(
            read("afterok:1:2,afterany:3,singleton"),
            Ok(vec![Some((1, "succeeded")), Some((2, "succeeded")), Some((3, "any")), None])
        );
        assert_eq!(read("7"), Ok(vec![Some((7, "any"))]));
        for (text, why) in [
            ("afterok:1?afterok:2", "waits for all"),
            ("aftercorr:1", "`aftercorr` has no equal"),
            ("afterok:1_2", "whole jobs"),
            ("afterok:x", "no number"),
            ("afterok", "no number"),
        ] {
            assert!(read(text).unwrap_err().contains(why), "{text}");
        }
    }
}
