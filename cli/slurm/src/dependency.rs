//! `--dependency`: reads and shows the dependencies of a job in Slurm's words. Pure.

use crate::squeue::number;
use lote_jobs::submit::after::SLURM_KINDS as KINDS;
use lote_shared::model::{JobKey, TaskId};
use lote_shared::spec::{JobDependency, OtherJob, StartConditions, Until};
use lote_shared::typed::numbers::Numbers;

/// Maximum number of tasks that one dependency may name.
const TASKS_MAX: u64 = 1_000;

/// Parses a list of dependencies. The flag is `true` if the job may start once any dependency is met.
pub fn parse(text: &str) -> Result<(Vec<JobDependency>, bool), String> {
    let any = text.contains('?');
    if any && text.contains(',') {
        return Err("a list of dependencies has either `,` for all or `?` for any".to_owned());
    }
    let mut all = Vec::new();
    // A bare job number has the same kind as the previous dependency.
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
}
