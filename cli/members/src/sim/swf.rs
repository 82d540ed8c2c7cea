//! Reads the lines of the Standard Workload Format of the Parallel Workloads Archive.

use super::job_log::{SHORTEST_RUN_MS, TIME_MAX_S};
use anyhow::{Context, bail};
use lote_core::scheduling::job_log_replay::LoggedJob;
use lote_types::model::Resources;

/// The names by which jobs can be selected, and the indexes of these fields.
const COLUMNS: [(&str, usize); 5] =
    [("user", 11), ("group", 12), ("executable", 13), ("queue", 14), ("partition", 15)];

pub fn find_column(name: &str) -> Option<usize> {
    COLUMNS.iter().find_map(|(known, index)| known.eq_ignore_ascii_case(name).then_some(*index))
}

/// The cores of the whole cluster, if a comment names them.
pub fn cluster_cores(text: &str) -> Option<u32> {
    let find = |wanted: &str| {
        let comments =
            text.lines().filter_map(|line| line.trim().strip_prefix(';')?.split_once(':'));
        let mut values = comments.filter(|(name, _)| name.trim() == wanted);
        values.find_map(|(_, value)| value.trim().parse().ok())
    };
    find("MaxProcs").or_else(|| find("MaxNodes"))
}

/// Reads 18 numbers, of which −1 means "unknown". Returns `None` for a comment.
pub fn parse_job(fields: &[&str]) -> anyhow::Result<Option<LoggedJob>> {
    if fields.first().is_some_and(|field| field.starts_with(';')) {
        return Ok(None);
    }

    let [_, submit, _, run, allocated, _, _, requested, limit, kib_per_core, _, user, ..] =
        fields[..]
    else {
        bail!(
            "a job in the Standard Workload Format has 18 fields, and this line has {}; if \
                 this is the output of `sacct -P`, include its header line",
            fields.len()
        );
    };

    let parse_number = |field: &str| {
        let value = field.parse::<f64>().ok().filter(|value| *value < TIME_MAX_S);
        value
            .map(|value| value.max(0.0))
            .with_context(|| format!("`{field}` is not a valid number for a job log"))
    };
    let parse_ms = |field: &str| parse_number(field).map(|seconds| (seconds * 1_000.0) as u64);

    let cores = if parse_number(requested)? > 0.0 {
        parse_number(requested)?
    } else {
        parse_number(allocated)?
    };
    let resources = Resources {
        cores: cores as u32,
        memory_mib: (parse_number(kib_per_core)? * cores / 1_024.0) as u64,
        gpus: 0,
    };
    let limit_ms = Some(parse_ms(limit)?).filter(|ms| *ms > 0);

    let is_instant = run.parse::<f64>() == Ok(0.0) && parse_number(allocated)? > 0.0;
    let run_ms = if is_instant { SHORTEST_RUN_MS } else { parse_ms(run)? };

    Ok(Some(LoggedJob {
        user: user.to_owned(),
        submit_ms: parse_ms(submit)?,
        run_ms,
        limit_ms,
        resources,
        ..LoggedJob::default()
    }))
}
