//! `lote sim replay FILE`: runs the scheduler on a job log, on machines that the user names.

use super::html_report;
use super::job_log::{JobLog, JobSelectors};
use super::replay_figures::{ReplayOutcome, ReplaySummary, SkippedJobs};
use anyhow::{Context, ensure};
use lote_client::text_encoding;
use lote_core::scheduling::job_log_replay::{ReplayPolicy, replay};
use lote_terminal::sim_arguments::{LogReplayArguments, WhatIf};
use lote_terminal::{note, output};
use lote_types::model::Resources;
use lote_types::parse::MemorySize;
use lote_types::parse::duration::Seconds;
use lote_types::spec::PoolRulesPatch;
use std::io::Read;
use std::path::Path;
use std::process::ExitCode;

const FILE_BYTES_MAX: u64 = 1 << 30;
const MACHINES_MAX: usize = 10_000;

/// Parses `8,32,2x64:512G:8`. If a machine's memory is omitted, it is 0 and the replay ignores the
/// memory requests of jobs.
fn parse_machines(text: &str) -> anyhow::Result<Vec<Resources>> {
    let mut machines = Vec::new();
    for part in text.split(',').map(str::trim) {
        let parse_part = || {
            let (count, size) = part.split_once('x').unwrap_or(("1", part));
            let mut amounts = size.split(':');
            let cores = amounts.next()?.parse().ok().filter(|cores| *cores > 0)?;
            let memory = amounts
                .next()
                .filter(|memory| !memory.is_empty())
                .map(str::parse::<MemorySize>)
                .transpose()
                .ok()?;
            let gpus = amounts.next().map_or(Some(0), |gpus| gpus.parse().ok())?;
            let count = count
                .parse::<usize>()
                .ok()
                .filter(|count| *count > 0 && amounts.next().is_none())?;
            Some((count, Resources { cores, memory_mib: memory.map_or(0, MemorySize::mib), gpus }))
        };

        let (count, machine) = parse_part().with_context(|| {
            format!(
                "--machines: `{part}` is not a valid machine size; write it like 32, 4x32 or \
                 2x64:512G:8"
            )
        })?;
        ensure!(
            count <= MACHINES_MAX - machines.len(),
            "--machines: a replay can simulate at most {MACHINES_MAX} machines"
        );
        machines.extend(std::iter::repeat_n(machine, count));
    }

    let with_memory = machines.iter().filter(|machine| machine.memory_mib > 0).count();
    ensure!(
        with_memory == 0 || with_memory == machines.len(),
        "--machines: give the memory of all machines, or of none"
    );
    Ok(machines)
}

fn read_log(path: &Path, selectors: JobSelectors) -> anyhow::Result<JobLog> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path)
        .context("the file cannot be opened (to run a scenario instead, add --seed)")?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "the file is larger than 1 GiB; split it, and replay one part"
    );
    ensure!(!bytes.starts_with(&[0x1f, 0x8b]), "the file is compressed; unpack it with `gunzip`");

    // Tolerate invalid UTF-8, because the headers of old logs have names in Latin-1.
    JobLog::parse(&text_encoding::decode_lossy(&bytes), selectors)
}

fn build_policy(what_if: &WhatIf) -> ReplayPolicy {
    let seconds_patch = |rule: Option<Seconds>| {
        rule.map(|Seconds(seconds)| Some(u32::try_from(seconds).unwrap_or(u32::MAX)))
    };
    let rules = PoolRulesPatch {
        default_time_s: seconds_patch(what_if.default_time),
        max_time_s: seconds_patch(what_if.max_time),
        overdue_s: seconds_patch(what_if.overdue),
        memory_per_core_mib: what_if.memory_per_core.map(|memory| Some(memory.mib())),
        keep_cores_per_gpu: what_if.keep_cores_per_gpu.map(Some),
        lends: Some(what_if.lend),
        reclaim_idle_s: seconds_patch(what_if.reclaim_idle),
        ..PoolRulesPatch::default()
    };
    ReplayPolicy { rules, limits: what_if.each.clone() }
}

pub fn main(
    path: &Path,
    options: &LogReplayArguments,
    what_if: &WhatIf,
) -> anyhow::Result<ExitCode> {
    let selectors =
        JobSelectors { preemptible: &what_if.preemptible, interactive: &what_if.interactive };
    let mut log = read_log(path, selectors)
        .with_context(|| format!("cannot replay the job log {}", path.display()))?;
    if !log.ignored.is_empty() {
        note!("the replay ignores these columns: {}", output::one_line(&log.ignored.join(", ")));
    }

    ensure!(
        what_if.reclaim_idle.is_none() || log.jobs.iter().any(|job| job.busy_ms.is_some()),
        "--reclaim-idle needs a column `GpuBusy`, which says for how long each job used its GPUs"
    );

    if what_if.no_time_limits {
        log.jobs.iter_mut().for_each(|job| job.limit_ms = None);
    }

    let machines = match (&options.machines, log.cores) {
        (Some(text), _) => parse_machines(text)?,
        (None, Some(cores @ 1..)) => vec![Resources { cores, ..Resources::default() }],
        (None, _) => anyhow::bail!(
            "the log does not say how large its cluster was; name the machines, for example with \
             --machines 4x32:256G:2"
        ),
    };

    let has_memory = machines.iter().any(|machine| machine.memory_mib > 0);
    let needs_memory =
        what_if.memory_per_core.is_some() || what_if.each.iter().any(|(name, _)| name == "memory");
    ensure!(
        has_memory || !needs_memory,
        "the memory options need the machines' memory size; specify it, for example with \
         --machines 4x32:256G"
    );
    if !has_memory && log.jobs.iter().any(|job| job.resources.memory_mib > 0) {
        note!(
            "the memory that jobs asked for is ignored, because --machines gives no memory sizes"
        );
        log.jobs.iter_mut().for_each(|job| job.resources.memory_mib = 0);
    }

    let policy = build_policy(what_if);
    let results = replay(&machines, &policy, &log.jobs)?;
    let skipped = SkippedJobs::from_results(log.never_ran, &results);
    let outcomes: Vec<ReplayOutcome> = log
        .jobs
        .iter()
        .zip(results)
        .filter_map(|(logged, replayed)| Some(ReplayOutcome { logged, replayed: replayed.ok()? }))
        .collect();

    ensure!(
        !outcomes.is_empty(),
        "none of the log's {} jobs can run. {}",
        log.jobs.len(),
        skipped.sentences().join(" ")
    );

    let summary = ReplaySummary::new(&machines, &policy, &outcomes, skipped);
    if let Some(file) = &options.html {
        fs_err::write(file, html_report::render(&summary, &outcomes))?;
    }
    output::print_result(options.output, &serde_json::to_value(&summary)?, &summary.render_text())?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_have_cores_and_may_have_memory_and_gpus() {
        let large = Resources { cores: 64, memory_mib: 512 << 10, gpus: 8 };
        assert_eq!(
            parse_machines("8:1G, 2x64:512G:8").unwrap(),
            [Resources { cores: 8, memory_mib: 1_024, gpus: 0 }, large, large]
        );
        assert_eq!(
            parse_machines("4::1").unwrap(),
            [Resources { cores: 4, memory_mib: 0, gpus: 1 }]
        );
        for wrong in ["", "0", "0x4", "x", "4:much", "4:1G:2:3", "8,8:1G", "10001x1"] {
            assert!(parse_machines(wrong).is_err(), "{wrong}");
        }
    }
}
