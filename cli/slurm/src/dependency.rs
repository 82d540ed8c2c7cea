//! `--dependency`: jobs that have to have ended first.

use crate::call::End;
use crate::order::Order;
use crate::squeue::{ask, number};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_cli::client::Client;
use lote_cli::submit::after::After;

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

#[cfg(test)]
mod tests {
    use super::*;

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
