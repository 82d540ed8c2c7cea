//! `lote events`: prints task events as they happen.

use lote_api::events::{AuditEntry, AuditLog, DiagnosticEvent, EventPage};
use lote_api::states::AgentKind;
use lote_client::jobs::reference;
use lote_client::options::{ClientOptions, client, plain_failure, plain_sentence};
use lote_client::{Client, is_passing};
use lote_terminal::output::{Output, one_line, or_dash};
use serde::Deserialize;
use serde_json::Value;
use std::process::ExitCode;
use std::time::Duration;

/// The long-poll timeout for new events, in seconds.
const WAIT: u64 = 20;
/// Maximum number of pages to fetch. This covers a coordinator's stored events, unless new events
/// arrive faster than they are read.
const PAGES_MAX: usize = 20;
/// Maximum number of audit log entries to show.
const AUDITED: usize = 1_000;
/// How long to wait before a coordinator that does not answer is asked again.
const AGAIN: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct Arguments {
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
    /// Show who changed what in the last 90 days instead: jobs, pools, machines, tokens, containers
    #[arg(long, conflicts_with_all = ["follow", "after"])]
    audit: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub fn main(mut arguments: Arguments) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(async move {
        let client = client(&arguments.common)?;
        if let Some(job) = &mut arguments.job {
            *job = reference::to_read(&client, job).await?;
        }

        if arguments.audit {
            return audit(&client, &arguments).await;
        }

        let mut after = arguments.after.clone();
        let mut kept = Vec::new();
        for _ in 0..PAGES_MAX {
            match ask(&client, &arguments, &mut after, 0).await {
                Ok(page) if page.is_empty() => break,
                Ok(mut page) => kept.append(&mut page),
                // With a known position, resume from there once a coordinator answers again.
                Err(error) if arguments.follow && after.is_some() && is_passing(&error) => break,
                Err(error) => return Err(error),
            }
        }

        let first = arguments.tail.map_or(0, |tail| kept.len().saturating_sub(tail));
        print(arguments.common.output, &kept[first..])?;
        if !arguments.follow {
            return Ok(ExitCode::SUCCESS);
        }

        loop {
            match ask(&client, &arguments, &mut after, WAIT).await {
                Ok(events) => print(arguments.common.output, &events)?,
                // The coordinator may be restarting, so retry transient errors only.
                Err(error) if is_passing(&error) => {
                    eprintln!("lote: {error:#}");
                    tokio::time::sleep(AGAIN).await;
                }
                Err(error) => return Err(error),
            }
        }
    })?
}

/// Prints the audit log, oldest entry first.
async fn audit(client: &Client, arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let mut path = format!("/lote/audit?most={}", arguments.tail.unwrap_or(AUDITED));
    if let Some(job) = &arguments.job {
        path.push_str(&format!("&job={job}"));
    }

    let AuditLog { entries } = client.fetch(&path).await?;
    for entry in entries.iter().rev() {
        match arguments.common.output {
            Output::Json => println!("{}", serde_json::to_value(entry)?),
            Output::Text => println!("{}", audit_line(entry)),
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn audit_line(entry: &AuditEntry) -> String {
    let name = or_dash(entry.by.as_ref());
    let by = match entry.kind.known() {
        Some(AgentKind::Person) => name,
        Some(AgentKind::Key) => "the account's key".to_owned(),
        _ => format!("{} {name}", entry.kind),
    };

    let mut line = format!("{} {by}: {}", entry.time, entry.action);
    if !entry.object.is_empty() {
        line.push_str(&format!(" {}", entry.machine.as_ref().unwrap_or(&entry.object)));
    }
    if entry.count > 1 {
        line.push_str(&format!(", {} times since {}", entry.count, entry.first));
    }
    one_line(&line)
}

/// The events are raw, so that `--output json` keeps the fields of other builds.
fn print(output: Output, events: &[Value]) -> anyhow::Result<()> {
    for event in events {
        match output {
            Output::Json => println!("{event}"),
            Output::Text => println!("{}", line(&DiagnosticEvent::deserialize(event)?)),
        }
    }
    Ok(())
}

/// Fetches the events that follow `after`, and advances `after` to the last of them.
async fn ask(
    client: &Client,
    arguments: &Arguments,
    after: &mut Option<String>,
    wait: u64,
) -> anyhow::Result<Vec<Value>> {
    let mut path = format!("/lote/events?wait={wait}");
    for (name, value) in [("after", after.as_deref()), ("job", arguments.job.as_deref())] {
        if let Some(value) = value {
            path.push_str(&format!("&{name}={value}"));
        }
    }

    let page: EventPage<Value> = client.fetch(&path).await?;
    if page.missed {
        eprintln!("lote: some events were missed");
    }
    *after = page.next.or(after.take());
    Ok(page.events)
}

fn line(event: &DiagnosticEvent) -> String {
    let task = &event.properties;
    let name = event.operation_name.trim_end_matches("Event");
    let mut line = format!(
        "{} {name:<18} {}/{} attempt {}",
        event.time, task.job_id, task.id, task.system_task_version
    );

    if let Some(node) = &task.node_info.node_id {
        line.push_str(&format!(" on {}", plain_sentence(node)));
    }
    if let Some(code) = task.execution_info.exit_code {
        line.push_str(&format!(", exit code {code}"));
    }
    if let Some(Some(failure)) = &task.execution_info.scheduling_error {
        line.push_str(&format!(", {}", plain_failure(&failure.code, &failure.message)));
    }
    one_line(&line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_event_is_a_line() {
        let event = json!({ "time": "noon", "operationName": "TaskFailEvent", "properties": {
            "jobId": "j", "id": "t", "systemTaskVersion": 2, "nodeInfo": { "nodeId": "tvm-1" },
            "executionInfo": { "exitCode": 3, "schedulingError": { "code": "FailureExitCode" } } } });
        let expected =
            "noon TaskFail           j/t attempt 2 on tvm-1, exit code 3, FailureExitCode";
        assert_eq!(line(&DiagnosticEvent::deserialize(&event).unwrap()), expected);
        let entry = json!({ "time": "noon", "first": "dawn", "count": 2, "kind": "person", "by": "anna",
            "action": "retry tasks", "object": "fit" });
        assert_eq!(
            audit_line(&AuditEntry::deserialize(&entry).unwrap()),
            "noon anna: retry tasks fit, 2 times since dawn"
        );
    }
}
