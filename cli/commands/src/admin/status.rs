//! `lote status`: what a running cluster consists of and is doing.

use crate::job;
use anyhow::{Context, bail};
use lote_api::cluster::remotes::RemoteStatus;
use lote_api::cluster::status::{
    ClusterStatus, CoordinatorReport, FRESH_TICKET, HostStatusReport, MemberReport, NEW_TICKET,
    PoolReport, TICKET_PARAMETER,
};
use lote_api::job_status::job_views::JobView;
use lote_api::routes;
use lote_api::states::MemberState;
use lote_client::Client;
use lote_client::jobs::labels;
use lote_shared::clock;
use lote_terminal::output::{OutputFormat, TableColumn, one_line, or_dash, table};
use lote_terminal::{note, outln, say};
use lote_types::format;
use lote_types::model::PoolState;
use lote_types::model::hosts::member::CLOCK_OFF_MS;
use lote_types::parse::duration::Seconds;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// `--wait` doubles its pause between these limits, because a small cluster is counted at once.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long `--wait` says nothing about a coordinator that cannot be asked. One that was just
/// started may not even have its data folder yet.
const START_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub struct StatusArguments {
    /// Data folder of the cluster
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = ".lote",
        value_parser = lote_client::local_cluster::data_dir::parser()
    )]
    data_dir: PathBuf,
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
    /// Print one line; exit with 0 if all is well, 1 if something is wrong, 2 if no coordinator
    /// answers
    #[arg(long)]
    check: bool,
    /// Wait until it is safe to stop or replace the next coordinator: all coordinators can vote,
    /// and all files are fully replicated. An operator's --wait counts the copies again, which
    /// plain `lote status` does not
    #[arg(long, conflicts_with = "check")]
    wait: bool,
    /// Wait no longer than this, e.g. 90s, 10m, 1h [default: no limit]
    #[arg(long, requires = "wait")]
    time_limit: Option<Seconds>,
}

pub fn main(arguments: StatusArguments) -> anyhow::Result<ExitCode> {
    let StatusArguments { data_dir, output, check, wait, time_limit } = arguments;
    let status = lote_client::async_runtime::block_on(async move {
        if wait {
            wait_until_safe(&data_dir, time_limit).await
        } else {
            fetch_status(&data_dir, None).await
        }
    })?;
    let FetchedStatus { client, mut json, status } = match status {
        Err(error) if check => {
            outln!("DOWN: {error:#}");
            return Ok(ExitCode::from(2));
        }
        status => status?,
    };

    match output {
        OutputFormat::Json => {
            json["endpoints"] =
                json!({ "batch": client.batch_endpoint, "blob": client.blob_endpoint });
            json["account"] = json!(client.account);
            lote_client::common_options::print_json_value(&json)?;
        }
        OutputFormat::Text if check => outln!("{}", status.health.line()),
        OutputFormat::Text if wait => {
            warn_of_refused_uploads(&status);
            outln!("{}", describe_end_of_wait(&status));
        }
        OutputFormat::Text => print_status(&client, &status),
    }

    let is_unhealthy = check && status.health.is_good == Some(false);
    Ok(if is_unhealthy { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn describe_end_of_wait(status: &ClusterStatus) -> &'static str {
    if status.coordinators().count() == 1 {
        "this is the only coordinator, so no copies were counted; check its files with `lote \
         storage verify`"
    } else {
        "the next coordinator can be stopped or replaced"
    }
}

fn warn_of_refused_uploads(status: &ClusterStatus) {
    let problems = status.health.kinds.iter().zip(&status.health.problems);
    for (_, problem) in problems.filter(|(kind, _)| *kind == "refused_uploads") {
        note!("warning: {problem}; all uploads may be refused while another coordinator is down");
    }
}

/// Polls until maintenance is safe, and prints the reason for waiting whenever it changes.
async fn wait_until_safe(data_dir: &Path, limit: Option<Seconds>) -> anyhow::Result<FetchedStatus> {
    let started_at = clock::monotonic();
    let mut last_reason = String::new();
    let waiting = async {
        let mut printed_reason = String::new();
        // Only a time limit that is shorter than a count needs the result of an earlier command.
        let mut ticket = if limit.is_some() { NEW_TICKET } else { FRESH_TICKET }.to_owned();
        let mut pause = POLL_INTERVAL_MIN;
        loop {
            // A coordinator without tickets ignores the parameter.
            let fetched = fetch_status(data_dir, Some(&ticket)).await;
            let may_be_starting =
                fetched.is_err() && clock::monotonic() < started_at + START_TIMEOUT;
            last_reason = match fetched {
                Ok(fetched) => {
                    let Some(blocker) = maintenance_blocker(&fetched.status) else {
                        return Ok(fetched);
                    };
                    if let Some(wait) = fetched.status.health.wait {
                        ticket = wait.ticket;
                    }
                    blocker
                }
                // Keep waiting after an error, because this coordinator may be the one that is
                // being replaced.
                Err(error) => format!("{error:#}"),
            };

            if !may_be_starting && printed_reason != last_reason {
                require_cluster(data_dir)?;
                note!("waiting: {last_reason}");
                printed_reason.clone_from(&last_reason);
            }
            tokio::time::sleep(pause).await;
            pause = POLL_INTERVAL_MAX.min(2 * pause);
        }
    };

    let Some(Seconds(seconds)) = limit else { return waiting.await };
    match tokio::time::timeout(Duration::from_secs(seconds), waiting).await {
        Ok(status) => status,
        Err(_) => {
            require_cluster(data_dir)?;
            bail!(
                "after {seconds} s, it is still not safe to stop or replace a coordinator: \
                 {last_reason}"
            )
        }
    }
}

/// Fails only without a data folder or another way to a cluster. A starting coordinator has a
/// folder long before it writes its addresses.
fn require_cluster(data_dir: &Path) -> anyhow::Result<()> {
    if !data_dir.exists() || lote_client::local_cluster::data_dir::is_unavailable(data_dir) {
        Client::for_own_coordinator(data_dir)?;
    }
    Ok(())
}

/// Returns the reason why the next step of maintenance has to wait, if there is one.
fn maintenance_blocker(status: &ClusterStatus) -> Option<String> {
    let waits_for = &status.health.waits_for;
    (!waits_for.is_empty()).then(|| waits_for.join("; "))
}

struct FetchedStatus {
    client: Client,
    /// The raw response, so that `--output json` keeps the fields of other builds.
    json: Value,
    status: ClusterStatus,
}

async fn fetch_status(data_dir: &Path, ticket: Option<&str>) -> anyhow::Result<FetchedStatus> {
    let client = Client::for_own_coordinator(data_dir)?;
    let request = routes::STATUS.request().optional_query(TICKET_PARAMETER, ticket);
    let json = client.call(request).await.context("could not query the coordinator")?.json()?;
    let status = routes::STATUS.decode(&json).context("could not read the coordinator's answer")?;

    for message in status.health.problems.iter().chain(&status.held_up).chain(&status.notes) {
        labels::look_up_mentioned(&client, message).await;
    }
    Ok(FetchedStatus { client, json, status })
}

fn print_status(client: &Client, status: &ClusterStatus) {
    say!("{}\n", status.health.line());
    outln!("batch    {}", one_line(&client.batch_endpoint));
    outln!("blob     {}", one_line(&client.blob_endpoint));
    outln!("account  {}", one_line(&client.account));

    let replica = &status.replica;
    outln!(
        "state    {}, {} of {} log entries applied",
        one_line(&replica.role),
        or_dash(replica.applied_index),
        or_dash(replica.last_log_index)
    );
    let backup = status.last_backup.as_deref().map(|at| crate::times::ago(Some(at)));
    outln!("backup   {}", backup.as_deref().unwrap_or("none recorded"));
    outln!("version  {}", crate::admin::upgrade::describe_version(status));

    if let Some(error) = &replica.snapshot_trouble {
        outln!(
            "         this coordinator cannot save a snapshot of its state, and will retry: {}",
            one_line(error)
        );
    }
    if let Some(error) = &replica.disk_trouble {
        outln!("         this coordinator cannot write to its disk: {error}");
    }

    outln!("\n{}", render_coordinators(status));
    for line in
        status.clocks.off_ms.iter().filter_map(|(member, off_ms)| clock_warning(member, *off_ms))
    {
        outln!("\n{line}");
    }

    outln!("\n{}", render_workers(status));
    for host in &status.hosts {
        if let Some(drain) = &host.drain {
            outln!(
                "{}",
                one_line(&format!("drain of {} at {}: {}", host.name, drain.at, drain.reason))
            );
        }
    }

    if !status.remotes.is_empty() {
        outln!("\n{}", render_remotes(&status.remotes));
    }

    outln!("\n{}", render_pools(status));
    let runs: Vec<JobView> = status.jobs.iter().cloned().map(JobView::from).collect();
    let jobs = without_retries(&runs);
    outln!("\n{}", if jobs.is_empty() { "no jobs".to_owned() } else { job::list::table(&jobs) });
    for line in status.held_up.iter().chain(&status.notes) {
        say!("\n{}", one_line(line));
    }
}

/// Lists each job once, in the place of its newest run.
fn without_retries(runs: &[JobView]) -> Vec<JobView> {
    let mut listed = BTreeSet::new();
    let mut jobs = Vec::new();
    for run in runs {
        let number = run.label.number;
        let job = runs.iter().find(|job| run.is_retry && job.key() == number).unwrap_or(run);
        if listed.insert(&job.id) {
            jobs.push(job.clone());
        }
    }
    jobs
}

fn render_coordinators(status: &ClusterStatus) -> String {
    let row = |(member, raft): (&MemberReport, &CoordinatorReport)| {
        let role = match (Some(raft.member) == status.replica.leader, raft.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let role = match (raft.leaving, raft.software.is_none()) {
            (_, true) => format!("{role}, not responding"),
            (true, false) => format!("{role}, leaving"),
            (false, false) => role.to_owned(),
        };

        vec![
            raft.member.to_string(),
            one_line(&member.name),
            role,
            or_dash(raft.matched_index),
            or_dash(raft.software.as_ref()),
            or_dash(raft.supports.as_ref()),
            one_line(&member.addresses.join(" ")),
        ]
    };

    let columns = [
        TableColumn::Whole("MEMBER"),
        TableColumn::Name("COORDINATOR"),
        TableColumn::Whole("ROLE"),
        TableColumn::Number("LOG"),
        TableColumn::Words("SOFTWARE"),
        TableColumn::Number("SUPPORTS"),
        TableColumn::Words("ADDRESSES"),
    ];
    table(&columns, &status.coordinators().map(row).collect::<Vec<_>>())
}

fn render_workers(status: &ClusterStatus) -> String {
    let names_accounts = status.names_accounts();

    let row = |host: &HostStatusReport| {
        let state = match [host.silent_ms, host.lost_in_ms] {
            [Some(silent), Some(0)] if host.state == MemberState::Unknown => {
                format!("no response for {}", format::age(silent))
            }
            [Some(silent), Some(left)] if host.state == MemberState::Unknown => {
                format!(
                    "no response for {}, will be marked lost in {}",
                    format::age(silent),
                    format::age(left)
                )
            }
            _ => one_line(host.state.as_str()),
        };

        let mut cells =
            vec![one_line(&host.name), state, host.cores_text(), host.nodes.to_string()];
        cells.extend(names_accounts.then(|| one_line(&host.reserved_cores_text())));
        cells.push(one_line(&host.software));
        cells
    };

    let rows: Vec<Vec<String>> = status.hosts.iter().map(row).collect();
    let mut columns = vec![
        TableColumn::Name("WORKER"),
        TableColumn::Whole("STATE"),
        TableColumn::Number("CORES"),
        TableColumn::Number("NODES"),
    ];
    columns.extend(names_accounts.then_some(TableColumn::Words("RESERVED CORES")));
    columns.push(TableColumn::Words("SOFTWARE"));
    if rows.is_empty() { "no workers".to_owned() } else { table(&columns, &rows) }
}

/// Formats a line for each remote, and its details below it.
pub(super) fn render_remotes(remotes: &[RemoteStatus]) -> String {
    let mut lines = Vec::new();
    for remote in remotes {
        lines.push(one_line(&remote.line()));
        lines.extend(remote.details.iter().map(|detail| format!("  {}", one_line(detail))));
    }
    lines.join("\n")
}

/// Formats the table of pools. A column for a problem appears only if some pool has that problem.
fn render_pools(status: &ClusterStatus) -> String {
    let has_disabled = status.pools.iter().any(|pool| pool.disabled > 0);
    let has_failures = status.pools.iter().any(|pool| pool.last_failure.is_some());

    let row = |pool: &PoolReport| {
        let state = if pool.state == PoolState::Active {
            pool.allocation.as_str()
        } else {
            pool.state.as_str()
        };

        let mut row = vec![
            one_line(&pool.pool),
            one_line(state),
            format!("{} of {}", pool.nodes, pool.target),
        ];
        row.extend(has_disabled.then(|| pool.disabled.to_string()));
        row.extend(has_failures.then(|| or_dash(pool.last_failure.as_ref())));
        row
    };

    let rows: Vec<Vec<String>> = status.pools.iter().map(row).collect();
    let mut columns =
        vec![TableColumn::Name("POOL"), TableColumn::Whole("STATE"), TableColumn::Number("NODES")];
    columns.extend(has_disabled.then_some(TableColumn::Number("DISABLED")));
    columns.extend(has_failures.then_some(TableColumn::Words("LAST FAILURE")));
    if rows.is_empty() { "no pools".to_owned() } else { table(&columns, &rows) }
}

/// Returns a warning if a member's clock is too far from the median of all members.
fn clock_warning(member: &str, off_ms: i64) -> Option<String> {
    let seconds = off_ms.unsigned_abs().div_ceil(1_000);
    let side = if off_ms > 0 { "ahead of" } else { "behind" };
    (off_ms.unsigned_abs() > CLOCK_OFF_MS).then(|| {
        format!(
            "The clock of member {member} is {seconds} s {side} the median of the members' clocks. \
             Member {member} will only become the leader if no other coordinator can. Correct its \
             clock."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    fn read(answer: Value) -> ClusterStatus {
        ClusterStatus::deserialize(answer).unwrap()
    }

    #[test]
    fn workers_of_one_machine_show_its_cores_as_shared() {
        let host = json!({ "name": "w", "cores": 1, "machineCores": 2, "sharesMachine": true });
        assert!(render_workers(&read(json!({ "hosts": [host] }))).contains(" 2 (shared) "));
    }

    #[test]
    fn only_coordinators_have_the_fields_of_raft() {
        let worker = json!({ "name": "w", "role": "worker", "peer": "p", "addresses": [] });
        let status =
            read(json!({ "members": [worker, { "name": "c", "member": 3, "ofALaterBuild": 1 }] }));
        assert_eq!(status.coordinators().map(|(_, raft)| raft.member).collect::<Vec<_>>(), [3]);
        assert_eq!(json!(status.members[0]), worker);
    }

    #[test]
    fn only_what_a_coordinator_has_said_to_be_safe_is_safe() {
        let said = |health: Value| maintenance_blocker(&read(json!({ "health": health })));
        assert_eq!(
            said(json!({ "isGood": false, "problems": ["a worker is lost"], "waitsFor": [] })),
            None
        );
        assert_eq!(
            said(json!({ "waitsFor": ["c3 is silent", "a disk is full"] })).unwrap(),
            "c3 is silent; a disk is full"
        );
    }

    #[test]
    fn a_sole_coordinator_is_not_called_replaceable() {
        let members = [json!({ "name": "a", "member": 1 }), json!({ "name": "b", "member": 2 })];
        let end = |count| describe_end_of_wait(&read(json!({ "members": members[..count] })));
        assert!(end(1).starts_with("this is the only coordinator"));
        assert!(end(2).ends_with("can be stopped or replaced"));
    }

    #[test]
    fn only_of_a_silent_worker_it_is_said_for_how_long() {
        let worker = |state| {
            json!({
                "name": "w",
                "state": state,
                "cores": 4,
                "nodes": 1,
                "software": "1",
                "silentMs": 40_000,
                "lostInMs": 14_000,
            })
        };
        let shown =
            render_workers(&read(json!({ "hosts": [worker("joined"), worker("unknown")] })));
        let lines: Vec<String> = shown
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let expected = [
            "WORKER STATE CORES NODES SOFTWARE",
            "w joined 4 1 1",
            "w no response for 40 s, will be marked lost in 14 s 4 1 1",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn only_wrong_clocks_are_spoken_of() {
        for (off_ms, expected) in [
            (0, None),
            (5_000, None),
            (-5_000, None),
            (5_001, Some("The clock of member 3 is 6 s ahead of the median")),
            (-3_600_000, Some("The clock of member 3 is 3600 s behind the median")),
            (i64::MIN, Some("The clock of member 3 is")),
        ] {
            let said = clock_warning("3", off_ms);
            assert_eq!(said.is_some(), expected.is_some(), "{off_ms}");
            assert!(said.unwrap_or_default().starts_with(expected.unwrap_or_default()), "{off_ms}");
        }
    }
}
