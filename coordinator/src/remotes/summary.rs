//! Says in words what a remote is doing, and what its user has to do. Pure.

use lote_api::cluster::remotes::{
    Allocation, ConnectionState, REPORT_LIFETIME_MS, RemotePause, RemoteReport, RemoteStatus,
    RemoteWorker,
};
use lote_types::format::{age, printable};
use std::collections::BTreeSet;

/// Maximum number of characters that are shown of a text from the remote.
const TEXT_MAX: usize = 300;
/// Maximum number of entries that are shown of a list from the remote.
const ENTRIES_MAX: usize = 10;

/// Fills in the summary, the details and `needs_attention` from the other fields.
pub fn describe(status: RemoteStatus) -> RemoteStatus {
    let add_command = format!("`lote remote add {}`", status.name);
    let age_ms = status.report_age_ms.unwrap_or(0);
    let is_current = age_ms <= REPORT_LIFETIME_MS;

    let (summary, needs_attention) = match &status.report {
        None => (format!("not connected; run {add_command}"), true),
        Some(_) if !is_current => {
            let silence = age(age_ms);
            (format!("the connection has sent no status for {silence}; run {add_command}"), true)
        }
        Some(report) => describe_report(&status, report, &add_command),
    };

    let mut details = Vec::new();
    if let Some(report) = &status.report {
        if is_current {
            details.extend(last_failure_lines(report));
            details.extend(report.warnings.iter().take(ENTRIES_MAX).map(|text| shorten(text)));
        }
        details.extend(rescued_results(report));
    }

    RemoteStatus { summary, details, needs_attention, ..status }
}

/// Returns the summary of a current report, and whether the user has to act.
fn describe_report(
    status: &RemoteStatus,
    report: &RemoteReport,
    add_command: &str,
) -> (String, bool) {
    let error = report.connection_error.as_deref().map(|error| format!(" ({})", shorten(error)));

    match (report.connection, error) {
        (ConnectionState::NeedsLogin, error) => {
            let error = error.unwrap_or_default();
            (format!("the connection is down{error}; run {add_command} to sign in again"), true)
        }
        (ConnectionState::Connecting, Some(error)) => {
            (format!("the connection is down{error}, and Lote is reconnecting"), false)
        }
        (ConnectionState::Connecting, None) => ("connecting".to_owned(), false),
        (ConnectionState::Connected, _) => {
            let mut parts = vec![describe_workers(&status.workers)];
            parts.extend(describe_allocations(status, report));
            parts.extend(report.pause.map(|pause| describe_pause(pause, report, add_command)));

            let has_stopped = match report.pause {
                Some(RemotePause::Expired) => true,
                // The requests resume when a worker's allocation ends well.
                Some(RemotePause::Stopped) => {
                    !status.workers.iter().any(|worker| worker.is_connected)
                }
                Some(RemotePause::AfterFailure { .. }) | None => false,
            };
            (parts.join("; "), has_stopped)
        }
    }
}

fn describe_workers(workers: &[RemoteWorker]) -> String {
    if workers.is_empty() {
        return "connected, no workers".to_owned();
    }

    let tasks = workers.iter().map(|worker| worker.running_tasks as usize).sum();
    let text =
        format!("connected, {} with {}", count(workers.len(), "worker"), count(tasks, "task"));
    match workers.iter().filter(|worker| !worker.is_connected).count() {
        0 => text,
        silent => format!("{text} ({} not answering)", count(silent, "worker")),
    }
}

/// Describes the allocations that have no worker yet, and the limit if it keeps tasks waiting.
fn describe_allocations(status: &RemoteStatus, report: &RemoteReport) -> Vec<String> {
    let Some(slurm) = &report.slurm else { return Vec::new() };
    let (running, pending): (Vec<&Allocation>, Vec<&Allocation>) =
        slurm.allocations.iter().partition(|allocation| allocation.is_running);
    let mut parts = Vec::new();

    // `squeue` runs rarely, so an allocation can have a worker while it is still listed as pending.
    let lacks_worker = |allocation: &&Allocation| {
        !status.workers.iter().any(|worker| worker.allocation.as_ref() == Some(&allocation.id))
    };

    let starting = running.into_iter().filter(lacks_worker).count();
    if starting > 0 {
        parts.push(format!("{} running without a worker", count(starting, "allocation")));
    }

    let pending: Vec<&Allocation> = pending.into_iter().filter(lacks_worker).collect();
    if !pending.is_empty() {
        let reasons: BTreeSet<&str> =
            pending.iter().filter_map(|allocation| allocation.reason.as_deref()).collect();
        let reasons = Vec::from_iter(reasons).join(", ");
        let text = format!("{} pending in Slurm", count(pending.len(), "allocation"));
        parts.push(if reasons.is_empty() {
            text
        } else {
            format!("{text} ({})", shorten(&reasons))
        });
    }

    if status.demand.tasks() > 0 && slurm.allocations.len() >= slurm.max_workers as usize {
        parts.push(format!("the limit of --max-workers {} has been reached", slurm.max_workers));
    }
    parts
}

fn describe_pause(pause: RemotePause, report: &RemoteReport, add_command: &str) -> String {
    let failures = count(report.failures.len(), "failure");
    let last_line = report.failures.last().and_then(|failure| failure.last_lines.last());
    let last_line = last_line.map(|line| format!(" ({})", shorten(line))).unwrap_or_default();

    match pause {
        RemotePause::AfterFailure { seconds } => {
            let delay = age(seconds.saturating_mul(1_000));
            format!("trying again in {delay}, after {failures}{last_line}")
        }
        RemotePause::Stopped => {
            format!("stopped after {failures}{last_line}; fix the cause, and run {add_command}")
        }
        RemotePause::Expired => {
            format!(
                "the --for period has expired, so no more allocations are requested; run \
                 {add_command} to renew it"
            )
        }
    }
}

/// The output of the last failure, unless the summary has all of it.
fn last_failure_lines(report: &RemoteReport) -> Vec<String> {
    let Some(failure) = report.failures.last() else { return Vec::new() };
    let lines = &failure.last_lines;
    let is_in_summary = report.connection == ConnectionState::Connected
        && matches!(report.pause, Some(RemotePause::AfterFailure { .. } | RemotePause::Stopped));
    if lines.is_empty() || (lines.len() == 1 && is_in_summary) {
        return Vec::new();
    }

    let heading = match &failure.allocation {
        Some(id) => format!("allocation {} failed with:", shorten(id)),
        None => "the last attempt failed with:".to_owned(),
    };
    let shown = lines.iter().skip(lines.len().saturating_sub(ENTRIES_MAX));
    std::iter::once(heading).chain(shown.map(|line| format!("  {}", shorten(line)))).collect()
}

fn rescued_results(report: &RemoteReport) -> Vec<String> {
    let destination = shorten(&report.destination);
    let describe = |path: &String| {
        format!("results that could not be sent back are saved in {destination}:{}", shorten(path))
    };
    let mut lines: Vec<String> =
        report.rescued_results.iter().take(ENTRIES_MAX).map(describe).collect();

    let omitted = report.rescued_results.len() - lines.len();
    if omitted > 0 {
        lines.push(format!(
            "other results are saved in {} at that location",
            count(omitted, "more folder")
        ));
    }
    lines
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn shorten(text: &str) -> String {
    printable(text, TEXT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use serde_json::{Value, json};

    /// `status` is a remote's status as JSON. The text starts with `!` if the user has to act.
    fn check(mut status: Value, expected: Expect) {
        status["name"] = json!("uni");
        let status = describe(serde_json::from_value(status).unwrap());

        let mark = if status.needs_attention { "! " } else { "" };
        let lines = [vec![format!("{mark}{}", status.summary)], status.details].concat();
        expected.assert_eq(&lines.join("\n"));
    }

    #[test]
    fn a_connection_that_is_down_names_the_command() {
        check(json!({}), expect!["! not connected; run `lote remote add uni`"]);
        check(
            json!({ "report": { "connection": "needsLogin", "connectionError": "denied\u{1b}" } }),
            expect![
                "! the connection is down (denied); run `lote remote add uni` to sign in again"
            ],
        );
        check(
            json!({ "report": { "connection": "connecting", "connectionError": "timeout" } }),
            expect!["the connection is down (timeout), and Lote is reconnecting"],
        );
    }

    #[test]
    fn of_an_old_report_only_the_rescued_results_are_shown() {
        let report = json!({
            "destination": "login",
            "connection": "connected",
            "warnings": ["the chunk folder is full"],
            "rescuedResults": ["/home/ada/rescued/train-1"],
        });
        check(
            json!({ "report": report, "reportAgeMs": 180_000 }),
            expect![[r"
                ! the connection has sent no status for 3 min; run `lote remote add uni`
                results that could not be sent back are saved in login:/home/ada/rescued/train-1"]],
        );
    }

    #[test]
    fn pending_allocations_have_slurms_reasons() {
        let allocations = json!([
            { "id": "1", "reason": "None" },
            { "id": "2", "reason": "Resources" },
            { "id": "3", "reason": "Priority" },
            { "id": "4", "reason": "Priority" },
        ]);
        let slurm = json!({ "allocations": allocations, "maxWorkers": 4 });
        check(
            json!({
                "report": { "connection": "connected", "slurm": slurm },
                "workers": [{ "allocation": "1", "isConnected": true, "runningTasks": 2 }],
                "demand": { "groups": [{ "count": 9 }] },
            }),
            expect![
                "connected, 1 worker with 2 tasks; 3 allocations pending in Slurm (Priority, \
                 Resources); the limit of --max-workers 4 has been reached"
            ],
        );
    }

    #[test]
    fn a_stop_needs_attention_only_without_a_connected_worker() {
        for is_connected in [true, false] {
            let status = json!({
                "report": { "connection": "connected", "pause": { "kind": "stopped" } },
                "workers": [{ "isConnected": is_connected }],
            });
            let status = describe(serde_json::from_value(status).unwrap());
            assert_eq!(status.needs_attention, !is_connected);
        }
    }

    #[test]
    fn a_remote_that_requests_nothing_says_why() {
        let failure = json!({ "allocation": "7", "lastLines": ["starting", "cannot mount"] });
        let paused = |pause: Value, failures: usize| {
            let failures = vec![failure.clone(); failures];
            json!({ "report": { "connection": "connected", "pause": pause, "failures": failures } })
        };

        check(
            paused(json!({ "kind": "stopped" }), 3),
            expect![
                "! connected, no workers; stopped after 3 failures (cannot mount); fix the cause, \
                 and run `lote remote add uni`\n\
                 allocation 7 failed with:\n  starting\n  cannot mount"
            ],
        );
        check(
            paused(json!({ "kind": "afterFailure", "seconds": 300 }), 2),
            expect![
                "connected, no workers; trying again in 5 min, after 2 failures (cannot \
                 mount)\nallocation 7 failed with:\n  starting\n  cannot mount"
            ],
        );
        check(
            paused(json!({ "kind": "expired" }), 0),
            expect![
                "! connected, no workers; the --for period has expired, so no more allocations \
                 are requested; run `lote remote add uni` to renew it"
            ],
        );
    }
}
