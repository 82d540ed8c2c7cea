//! `lote events`: prints task events as they happen.

use lote_api::job_status::events::{AuditEntries, AuditEntry, DiagnosticEvent, EventPage};
use lote_api::routes;
use lote_api::states::AgentKind;
use lote_client::common_options::{
    ClientOptions, client, plain_failure_with_cause, plain_sentence,
};
use lote_client::jobs::{labels, reference};
use lote_client::{Client, is_transient};
use lote_terminal::output::{OutputFormat, one_line, or_dash};
use lote_terminal::{Output, note, outln};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

/// The long-poll timeout for new events, in seconds.
const LONG_POLL_SECONDS: u64 = 20;
/// Maximum number of pages to fetch. This covers a coordinator's stored events, unless new events
/// arrive faster than they are read.
const PAGES_MAX: usize = 20;
/// Maximum number of audit log entries to show.
const AUDIT_ENTRIES_MAX: usize = 1_000;
/// How long to wait before a coordinator that does not answer is asked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct EventsArguments {
    /// Only events of this job
    #[arg(long)]
    job: Option<String>,
    /// Keep printing until Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Start after the event with this id
    #[arg(long)]
    after: Option<String>,
    /// Show only this many of the latest events
    #[arg(long, value_name = "COUNT")]
    tail: Option<usize>,
    /// Show the audit log instead: who changed jobs, pools, machines, tokens and storage containers
    /// in the last 90 days
    #[arg(long, conflicts_with_all = ["follow", "after"])]
    audit: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub fn main(mut arguments: EventsArguments) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        let client = client(&arguments.common)?;
        if let Some(job) = &mut arguments.job {
            *job = reference::resolve_lenient(&client, job).await.or_else(reference::keep_as_id)?;
        }

        if arguments.audit {
            return print_audit_log(&client, &arguments).await;
        }

        let mut after = arguments.after.clone();
        let mut backlog = Vec::new();
        for _ in 0..PAGES_MAX {
            match fetch_page(&client, &arguments, &mut after, 0).await {
                Ok(page) if page.is_empty() => break,
                Ok(mut page) => backlog.append(&mut page),
                // With a known position, resume from there once a coordinator answers again.
                Err(error) if arguments.follow && after.is_some() && is_transient(&error) => break,
                Err(error) => return Err(error),
            }
        }

        let first = arguments.tail.map_or(0, |tail| backlog.len().saturating_sub(tail));
        print_events(&client, arguments.common.output, &backlog[first..]).await?;
        if !arguments.follow {
            return Ok(ExitCode::SUCCESS);
        }

        loop {
            match fetch_page(&client, &arguments, &mut after, LONG_POLL_SECONDS).await {
                Ok(events) => print_events(&client, arguments.common.output, &events).await?,
                // The coordinator may be restarting, so retry transient errors only.
                Err(error) if is_transient(&error) => {
                    note!("{error:#}");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
    })?
}

/// Prints the audit log, oldest entry first.
async fn print_audit_log(client: &Client, arguments: &EventsArguments) -> anyhow::Result<ExitCode> {
    let request = routes::AUDIT_LOG
        .request()
        .query("most", &arguments.tail.unwrap_or(AUDIT_ENTRIES_MAX))
        .optional_query("job", arguments.job.as_deref());

    let AuditEntries { entries, unreadable } = client.ask(request).await?;
    for entry in entries.iter().rev() {
        match arguments.common.output {
            OutputFormat::Json => outln!("{}", serde_json::to_value(entry)?),
            OutputFormat::Text => outln!("{}", format_audit_entry(entry)),
        }
    }

    anyhow::ensure!(
        unreadable == 0,
        "the list may be incomplete, because the coordinator could not read {unreadable} of the \
         audit log's entries; its log has the reason"
    );
    Ok(ExitCode::SUCCESS)
}

fn format_audit_entry(entry: &AuditEntry) -> String {
    let name = or_dash(entry.by.as_ref());
    let agent = match entry.kind.known() {
        Some(AgentKind::Person) => name,
        Some(AgentKind::Key) => "the account's key".to_owned(),
        Some(AgentKind::Operator) => match &entry.account {
            Some(account) => format!("the operator, in account {account}"),
            None => "the operator, in a removed account".to_owned(),
        },
        _ => format!("{} {name}", entry.kind),
    };

    let mut line = format!("{} {agent}: {}", entry.time, entry.action);
    if !entry.object.is_empty() {
        line.push_str(&format!(" {}", entry.machine.as_ref().unwrap_or(&entry.object)));
    }
    if entry.count > 1 {
        line.push_str(&format!(", {} times since {}", entry.count, entry.first));
    }
    one_line(&line)
}

/// The events are raw, so that `--output json` keeps the fields of other builds.
async fn print_events(
    client: &Client,
    output: OutputFormat,
    events: &[Value],
) -> anyhow::Result<()> {
    // A deleted job has no label, and would be looked up again for each of its events.
    let mut seen_jobs = BTreeSet::new();
    for event in events {
        let line = match output {
            OutputFormat::Json => event.to_string(),
            OutputFormat::Text => {
                let event = DiagnosticEvent::deserialize(event)?;
                if seen_jobs.insert(event.properties.job_id.clone()) {
                    labels::look_up(client, &event.properties.job_id).await;
                }
                format_event(&event)
            }
        };
        // The error of a closed pipe is what ends `--follow`.
        Output::Stdout.write_all(format!("{line}\n").as_bytes())?;
    }
    Ok(())
}

/// Fetches the events that follow `after`, and advances `after` to the last of them.
async fn fetch_page(
    client: &Client,
    arguments: &EventsArguments,
    after: &mut Option<String>,
    wait_seconds: u64,
) -> anyhow::Result<Vec<Value>> {
    let request = routes::EVENTS
        .request()
        .query("wait", &wait_seconds)
        .optional_query("after", after.as_deref())
        .optional_query("job", arguments.job.as_deref());

    let page: EventPage<Value> = serde_json::from_value(client.call(request).await?.json()?)?;
    if page.missed {
        note!(
            "some events are missing from this output, because the coordinator no longer has them"
        );
    }
    *after = page.next.or(after.take());
    Ok(page.events)
}

fn format_event(event: &DiagnosticEvent) -> String {
    let task = &event.properties;
    let name = event.operation_name.trim_end_matches("Event");
    let mut line = format!(
        "{} {name:<18} {}/{} attempt {}",
        event.time,
        labels::label(&task.job_id),
        task.id,
        task.system_task_version
    );

    if let Some(node) = &task.node_info.node_id {
        line.push_str(&format!(" on {}", plain_sentence(node)));
    }
    if let Some(code) = task.execution_info.exit_code {
        line.push_str(&format!(", exit code {code}"));
    }
    if let Some(Some(failure)) = &task.execution_info.scheduling_error {
        let reason = plain_failure_with_cause(&failure.code, failure.end_cause, &failure.message);
        line.push_str(&format!(", {reason}"));
    }
    one_line(&line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_event_is_a_line() {
        let event = json!({
            "time": "noon",
            "operationName": "TaskFailEvent",
            "properties": {
                "jobId": "j",
                "id": "t",
                "systemTaskVersion": 2,
                "nodeInfo": { "nodeId": "tvm-1" },
                "executionInfo": {
                    "exitCode": 3,
                    "schedulingError": { "code": "FailureExitCode" },
                },
            },
        });
        let expected =
            "noon TaskFail           j/t attempt 2 on tvm-1, exit code 3, FailureExitCode";
        assert_eq!(format_event(&DiagnosticEvent::deserialize(&event).unwrap()), expected);
        let entry = json!({
            "time": "noon",
            "first": "dawn",
            "count": 2,
            "kind": "person",
            "by": "anna",
            "action": "retry tasks",
            "object": "fit",
        });
        assert_eq!(
            format_audit_entry(&AuditEntry::deserialize(&entry).unwrap()),
            "noon anna: retry tasks fit, 2 times since dawn"
        );
    }
}
