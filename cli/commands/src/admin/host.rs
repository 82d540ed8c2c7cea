//! `lote host show` and `lote host reboot`.

use super::members::format_load;
use crate::times;
use anyhow::{Context, bail, ensure};
use lote_api::cluster::hosts::{HostDetails, JobOnHost, RebootPhase};
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_client::{Client, find_members, is_transient};
use lote_shared::clock;
use lote_terminal::errln;
use lote_terminal::output::{self, TableColumn, one_line, or_dash};
use lote_types::format;
use lote_types::model::{MemberName, MemberRole, REBOOT_TIMEOUT_MS};
use serde_json::{Value, json};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn show(common: &ClientOptions, host: &str) -> anyhow::Result<()> {
    let host = MemberName::parse(host);
    ensure!(
        host.allows(MemberRole::Worker),
        "this command shows only workers; `lote status` shows the coordinators"
    );

    let response = fetch_details(&client(common)?, host.name).await?;
    let details = routes::SHOW_MACHINE
        .decode(&response)
        .context("could not read the coordinator's answer")?;

    let mut sections = vec![render_properties(&details)];
    if !details.jobs.is_empty() {
        sections.push(jobs(&details.jobs));
    }
    sections.push(render_history(&details));
    output::print_result(common.output, &response, &sections.join("\n\n"))
}

async fn fetch_details(client: &Client, host: &str) -> anyhow::Result<Value> {
    client.call(routes::SHOW_MACHINE.at([host])).await?.json()
}

fn render_properties(details: &HostDetails) -> String {
    let summary = &details.summary;
    let ago = |at: &str| times::ago(Some(at));
    let state =
        if details.is_removed { "removed".to_owned() } else { or_dash(summary.state.as_ref()) };
    let drain = summary
        .drain
        .as_ref()
        .map(|drain| format!("{} ({})", drain.reason, times::when(Some(&drain.at))));
    let load = summary.load.as_ref().map(|load| {
        let [cpu, memory, disk] = format_load(Some(load));
        format!("CPU {cpu}, memory {memory}, disk {disk}")
    });

    let properties = [
        ("worker", Some(summary.name.clone())),
        ("state", Some(state)),
        ("serves", summary.owner.as_ref().map(|owner| format!("only {owner}"))),
        ("drain", drain),
        ("reboot", details.reboot.map(describe_reboot_phase)),
        ("machine", summary.machine.clone()),
        ("GPU type", summary.gpu_type.clone()),
        ("GPUs", summary.tasks_per_gpu.map(describe_gpu_shares)),
        ("free", summary.free.clone()),
        ("in use", load),
        ("labels", summary.labels.as_ref().map(|labels| labels.join(", "))),
        ("pools", Some(details.pools.join(", "))),
        ("tasks", Some(details.tasks.to_string())),
        (
            "folders",
            summary
                .no_snapshots
                .as_ref()
                .map(|reason| format!("cannot run tasks in folder snapshots: {reason}")),
        ),
        ("booted", details.booted.as_deref().map(ago)),
        ("kernel", details.kernel.clone()),
        ("software", Some(details.software.clone())),
        ("peer", details.peer.clone()),
    ];
    let faults = summary.faults.iter().map(|fault| ("fault", Some(fault.message.clone())));
    let lines = properties.into_iter().chain(faults).filter_map(|(name, value)| {
        let value = value.filter(|value| !value.is_empty())?;
        Some(format!("{name:<9} {}", one_line(&value)))
    });
    lines.collect::<Vec<_>>().join("\n")
}

pub(super) fn describe_gpu_shares(tasks_per_gpu: u32) -> String {
    format!("each physical GPU is shared and counts as {tasks_per_gpu} GPUs")
}

fn describe_reboot_phase(phase: RebootPhase) -> String {
    match phase {
        RebootPhase::Requested => "waiting until the machine is idle".to_owned(),
        RebootPhase::Issued => "in progress".to_owned(),
        RebootPhase::Overdue => format!("not finished within {}", format::age(REBOOT_TIMEOUT_MS)),
    }
}

fn jobs(render_jobs: &[JobOnHost]) -> String {
    let row = |job: &JobOnHost| {
        vec![
            job.number.to_string(),
            one_line(&job.job),
            or_dash(job.owner.as_ref()),
            job.tasks.to_string(),
        ]
    };
    let columns = [
        TableColumn::Number("NUMBER"),
        TableColumn::Name("JOB"),
        TableColumn::Whole("OWNER"),
        TableColumn::Number("TASKS"),
    ];
    output::table(&columns, &render_jobs.iter().map(row).collect::<Vec<_>>())
}

fn render_history(details: &HostDetails) -> String {
    if details.history.is_empty() {
        return "no events yet".to_owned();
    }

    let entries = details.history.iter();
    let rows: Vec<_> =
        entries.map(|entry| vec![one_line(&entry.time), one_line(&entry.text)]).collect();
    output::table(&[TableColumn::Whole("TIME"), TableColumn::Whole("EVENT")], &rows)
}

pub async fn reboot(
    common: &ClientOptions,
    host: &str,
    reason: Option<String>,
    should_wait: bool,
) -> anyhow::Result<()> {
    let client = client(common)?;
    let (peer, before) = find_members::reboot(&client, common, host, reason).await?;
    let plan = match before.tasks {
        0 => format!("{host} is rebooting, and will accept tasks again when it is back"),
        tasks => format!(
            "{host} accepts no new tasks, and will reboot when its running tasks ({tasks} at \
             present) have finished; `{}` cancels the reboot",
            common.host_command("resume", host)
        ),
    };
    if !should_wait {
        return output::print_result(
            common.output,
            &json!({ "peer": peer, "hasRebooted": false }),
            &plan,
        );
    }

    errln!("{plan}");
    let after = wait_for_reboot(&client, &peer)
        .await
        .with_context(|| format!("could not confirm that {host} has rebooted"))?;

    let drain = after.summary.drain.map(|drain| one_line(&drain.reason));
    if after.reboots == before.reboots {
        bail!(
            "{host} has not rebooted: {}",
            drain.as_deref().unwrap_or("an operator has resumed or removed the host")
        );
    }

    let text = match drain {
        None => format!("{host} has rebooted and is accepting tasks again"),
        Some(reason) => format!("{host} has rebooted, but is drained for another reason: {reason}"),
    };
    output::print_result(common.output, &json!({ "peer": peer, "hasRebooted": true }), &text)
}

/// Polls until the reboot is no longer pending.
async fn wait_for_reboot(client: &Client, peer: &str) -> anyhow::Result<HostDetails> {
    let mut last_answered = clock::monotonic();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_in_time =
            clock::monotonic() < last_answered + Duration::from_millis(REBOOT_TIMEOUT_MS);
        let details = match fetch_details(client, peer).await {
            // The coordinator may run on the machine that reboots.
            Err(error) if is_transient(&error) && is_in_time => continue,
            response => routes::SHOW_MACHINE.decode(&response?)?,
        };
        last_answered = clock::monotonic();

        match details.reboot {
            None => return Ok(details),
            Some(RebootPhase::Overdue) => {
                bail!(
                    "the reboot has {}; if the machine comes back later, its worker is resumed \
                     automatically",
                    describe_reboot_phase(RebootPhase::Overdue)
                )
            }
            Some(RebootPhase::Requested | RebootPhase::Issued) => {}
        }
    }
}
