//! `lote host show` and `lote host reboot`.

use super::members::in_use;
use crate::times;
use anyhow::{Context, bail};
use lote_api::hosts::{HostDetails, JobOnHost, RebootPhase, path};
use lote_client::options::{ClientOptions, client};
use lote_client::refused::NO_ROUTE;
use lote_client::{Client, code_of, is_passing, members, part};
use lote_shared::clock;
use lote_terminal::output::{self, Column, one_line, or_dash};
use lote_types::model::REBOOT_WITHIN_MS;
use lote_types::words;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);

pub async fn show(common: &ClientOptions, host: &str) -> anyhow::Result<()> {
    let answer = fetch(&client(common)?, host).await?;
    let details = HostDetails::deserialize(&answer).context("reading the coordinator's answer")?;

    let mut sections = vec![facts(&details)];
    if !details.jobs.is_empty() {
        sections.push(jobs(&details.jobs));
    }
    sections.push(history(&details));
    output::say(common.output, &answer, &sections.join("\n\n"))
}

async fn fetch(client: &Client, host: &str) -> anyhow::Result<Value> {
    match client.get(&path(&part(host))).await {
        Err(error) if NO_ROUTE.contains(&code_of(&error)) => {
            bail!("the coordinator is older than this `lote`; upgrade it, or use `lote host list`")
        }
        answer => answer,
    }
}

fn facts(details: &HostDetails) -> String {
    let summary = &details.summary;
    let ago = |at: &str| times::ago(&at.into());
    let state =
        if details.is_removed { "removed".to_owned() } else { or_dash(summary.state.as_ref()) };
    let drain = summary
        .drain
        .as_ref()
        .map(|drain| format!("{} ({})", drain.reason, times::when(&drain.at.as_str().into())));
    let load = summary.load.as_ref().map(|load| {
        let [cpu, memory, disk] = in_use(Some(load));
        format!("CPU {cpu}, memory {memory}, disk {disk}")
    });

    let facts = [
        ("worker", Some(summary.name.clone())),
        ("state", Some(state)),
        ("drain", drain),
        ("reboot", details.reboot.map(describe)),
        ("machine", summary.machine.clone()),
        ("GPU type", summary.gpu_type.clone()),
        ("free", summary.free.clone()),
        ("in use", load),
        ("labels", summary.labels.as_ref().map(|labels| labels.join(", "))),
        ("pools", Some(details.pools.join(", "))),
        ("tasks", Some(details.tasks.to_string())),
        ("folders", summary.no_snapshots.as_ref().map(|why| format!("no snapshots: {why}"))),
        ("booted", details.booted.as_deref().map(ago)),
        ("kernel", details.kernel.clone()),
        ("software", Some(details.software.clone())),
        ("peer", details.peer.clone()),
    ];
    let faults = summary.faults.iter().map(|fault| ("fault", Some(fault.message.clone())));
    let lines = facts.into_iter().chain(faults).filter_map(|(name, value)| {
        let value = value.filter(|value| !value.is_empty())?;
        Some(format!("{name:<9} {}", one_line(&value)))
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn describe(phase: RebootPhase) -> String {
    match phase {
        RebootPhase::Requested => "waits until the machine is idle".to_owned(),
        RebootPhase::Issued => "under way".to_owned(),
        RebootPhase::Overdue => format!("not finished within {}", words::age(REBOOT_WITHIN_MS)),
    }
}

fn jobs(jobs: &[JobOnHost]) -> String {
    let row = |job: &JobOnHost| {
        vec![
            job.number.to_string(),
            one_line(&job.job),
            or_dash(job.owner.as_ref()),
            job.tasks.to_string(),
        ]
    };
    let columns = [
        Column::Number("NUMBER"),
        Column::Name("JOB"),
        Column::Whole("OWNER"),
        Column::Number("TASKS"),
    ];
    output::table(&columns, &jobs.iter().map(row).collect::<Vec<_>>())
}

fn history(details: &HostDetails) -> String {
    let entries = match details.history.as_deref() {
        None => {
            return "the history begins at cluster version 12 (`lote upgrade status`)".to_owned();
        }
        Some([]) => return "no events yet".to_owned(),
        Some(entries) => entries,
    };

    let rows: Vec<_> =
        entries.iter().map(|entry| vec![one_line(&entry.time), one_line(&entry.text)]).collect();
    output::table(&[Column::Whole("TIME"), Column::Whole("EVENT")], &rows)
}

pub async fn reboot(
    common: &ClientOptions,
    host: &str,
    reason: Option<String>,
    waits: bool,
) -> anyhow::Result<()> {
    let client = client(common)?;
    let (peer, before) = members::reboot(&client, common, host, reason).await?;
    let plan = match before.tasks {
        0 => format!("{host} reboots now, and gets tasks again when it is back"),
        tasks => format!(
            "{host} gets no more tasks, and reboots when its {tasks} task(s) have ended; `{}` \
             takes that back",
            common.host_command("resume", host)
        ),
    };
    if !waits {
        return output::say(common.output, &json!({ "peer": peer, "hasRebooted": false }), &plan);
    }

    eprintln!("{plan}");
    let after = wait_for_end(&client, &peer)
        .await
        .with_context(|| format!("waiting for the reboot of {host}"))?;

    let drain = after.summary.drain.map(|drain| one_line(&drain.reason));
    if after.reboots == before.reboots {
        bail!(
            "{host} has not rebooted: {}",
            drain.as_deref().unwrap_or("an operator has resumed or removed it")
        );
    }

    let text = match drain {
        None => format!("{host} has rebooted, and gets tasks again"),
        Some(reason) => format!("{host} has rebooted, and has another drain: {reason}"),
    };
    output::say(common.output, &json!({ "peer": peer, "hasRebooted": true }), &text)
}

/// Polls until the reboot is no longer pending.
async fn wait_for_end(client: &Client, peer: &str) -> anyhow::Result<HostDetails> {
    let mut answered = clock::monotonic();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let is_in_time = clock::monotonic() < answered + Duration::from_millis(REBOOT_WITHIN_MS);
        let details = match fetch(client, peer).await {
            // The coordinator may run on the machine that reboots.
            Err(error) if is_passing(&error) && is_in_time => continue,
            answer => HostDetails::deserialize(answer?)?,
        };
        answered = clock::monotonic();

        match details.reboot {
            None => return Ok(details),
            Some(RebootPhase::Overdue) => {
                bail!(
                    "{}; the worker is resumed if it still returns",
                    describe(RebootPhase::Overdue)
                )
            }
            Some(RebootPhase::Requested | RebootPhase::Issued) => {}
        }
    }
}
