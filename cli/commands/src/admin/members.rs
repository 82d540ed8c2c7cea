//! `lote token` and `lote host`: join tokens, and listing, draining and removing members.

use crate::times;
use lote_api::actions::{self, outcomes};
use lote_api::cluster::members::{
    ANY_SIZE, JoinTokenList, JoinTokenRequest, LeaseStatus, LoadSummary, MachineSummary,
    MaintenanceRequest, MaintenanceResponse, MemberDetails, MemberListing, MemberRemoval, NewLease,
    TokenView, TrustRequest, WorkerOwnerName,
};
use lote_api::cluster::status::shared_mark;
use lote_api::file_storage::storage_room::excess_bytes_without;
use lote_api::routes;
use lote_api::states::MemberState;
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client, stdout_is_terminal};
use lote_client::find_members::{
    DRAIN_POLL_INTERVAL, find, members, prefer_workers, request_maintenance, role_and_state,
};
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line, or_dash};
use lote_terminal::{errln, note};
use lote_types::format::age;
use lote_types::model::{MemberRole, TokenId};
use lote_types::parse::duration::Seconds;
use serde_json::json;
use std::process::ExitCode;

/// How many polls in a row may fail.
const POLL_FAILURES_MAX: u32 = 20;

#[derive(Debug, clap::Subcommand)]
pub enum JoinTokenCommand {
    /// Create a token that lets machines join the cluster.
    Create {
        /// Role of the machines that join: worker or coordinator.
        #[arg(long, default_value = "worker")]
        role: MemberRole,
        /// Number of machines that may join with the token.
        #[arg(long, default_value_t = 1)]
        uses: u32,
        /// How long the token is valid, e.g. 90s, 10m, 1h, 2d.
        #[arg(long, default_value = "1h")]
        expires: Seconds,
        /// Trust the worker that joins with this single-use token, as `lote host trust` does.
        #[arg(long)]
        trust: bool,
        /// Let the workers run only the jobs of this user, or of `account/NAME`. Without an owner,
        /// a worker that is not root runs only the operator's jobs
        #[arg(long, value_name = "USER", conflicts_with = "trust")]
        owner: Option<WorkerOwnerName>,
        /// Note shown in `lote token list`.
        #[arg(long, default_value = "")]
        note: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the join tokens, without their secrets.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Revoke a join token.
    Revoke {
        /// Id of the token, from `lote token list`
        id: TokenId,
        #[command(flatten)]
        common: ClientOptions,
    },
}

#[derive(Debug, clap::Subcommand)]
pub enum HostCommand {
    /// List coordinators and workers with their state.
    ///
    /// ROOM FOR NODES is what the nodes of pools with a fixed size have not reserved; a new node
    /// must fit into it. FREE FOR TASKS is what tasks can still get with --cores, --memory or
    /// --gpus. LIMITS says how a task is kept within its memory: by the `kernel`, or by the worker,
    /// which measures it twice a second (`polled`, or `meter` in a pipe).
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Show a worker's machine, its jobs and its history.
    Show {
        /// Name or peer id of the host.
        host: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Stop assigning new tasks to a worker, e.g. before maintenance. Running tasks are allowed to
    /// finish.
    Drain {
        /// Name or peer id of the host.
        host: String,
        /// Start draining at this time, e.g. 2026-12-24T08:00Z, or 8h from now. Until then, a task
        /// starts on the host only if its time limit expires before that time
        #[arg(long, value_name = "TIME")]
        at: Option<crate::times::FutureTime>,
        /// Reason to show in `lote status`, `lote host list` and `sinfo -R`
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Wait until no tasks are running on the host.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Drain a worker, reboot its machine once the running tasks have finished, and then resume the
    /// worker.
    Reboot {
        /// Name or peer id of the host.
        host: String,
        /// Reason to show in `lote host show`, `lote status` and `sinfo -R`
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Wait until the machine is back online.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Assign tasks to a drained worker again.
    Resume {
        /// Name or peer id of the host.
        host: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Compare the cluster's time with the coordinator's clock.
    Clock {
        /// Confirm that the coordinator's clock is correct: set the cluster's time to it, and let
        /// old jobs and files expire by it
        #[arg(long)]
        set: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Show or change the lease: how long a worker may be out of contact with the coordinators
    /// before it stops the tasks that have `--if-cut-off stop`.
    Lease {
        /// New duration of the lease, from 2s to 1h
        time: Option<lote_types::parse::duration::Seconds>,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Trust a worker's machine, so that its Unix users can use the cluster under their own names,
    /// without a key.
    Trust {
        /// Name or peer id of the host.
        host: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Stop trusting a worker's machine, and revoke the logins that were created there.
    Distrust {
        /// Name or peer id of the host.
        host: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Remove a host from the cluster. A worker first stores its tasks' output, and its running
    /// tasks are requeued on other workers.
    Remove {
        /// Name or peer id of the host; use `worker/NAME` or `coordinator/NAME` if the machine runs
        /// both a worker and a coordinator.
        host: String,
        /// Disconnect a worker immediately, without storing its output. Its tasks are restarted on
        /// other workers once its lease has expired.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub fn token(command: JoinTokenCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            JoinTokenCommand::Create { role, uses, expires, trust, owner, note, common } => {
                let body = JoinTokenRequest {
                    role,
                    uses,
                    expires_seconds: expires.0,
                    note,
                    grants_trust: trust,
                    owner,
                };
                let created = client(&common)?.call(routes::CREATE_JOIN_TOKEN.body(&body)?).await?;

                // Print only the token, so that a script can capture it.
                output::print_result(common.output, &created.json()?, &created.read()?.token)?;
            }
            JoinTokenCommand::List { common } => {
                let listing = client(&common)?.call(routes::LIST_JOIN_TOKENS).await?;
                let JoinTokenList { tokens } = listing.read()?;

                let row = |token: TokenView| {
                    let uses_left = token.uses_left_text();
                    let expires = match token.remote {
                        Some(_) => "never".to_owned(),
                        None => times::when(Some(&token.expires)),
                    };
                    let [id, role, state, note] =
                        [token.id.clone(), token.admits(), token.state.to_string(), token.note]
                            .map(|text| one_line(&text));
                    vec![id, role, state, uses_left, expires, note]
                };

                let columns = [
                    TableColumn::Whole("TOKEN"),
                    TableColumn::Whole("ROLE"),
                    TableColumn::Whole("STATE"),
                    TableColumn::Number("USES LEFT"),
                    TableColumn::Number("EXPIRES"),
                    TableColumn::Words("NOTE"),
                ];

                let rows: Vec<_> = tokens.into_iter().map(row).collect();
                let text = if rows.is_empty() {
                    "no tokens".to_owned()
                } else {
                    output::table(&columns, &rows)
                };
                output::print_result(common.output, &listing.json()?, &text)?;
            }
            JoinTokenCommand::Revoke { id, common } => {
                client(&common)?.call(routes::REVOKE_JOIN_TOKEN.at([&id.to_string()])).await?;
                let answer = json!({ "revoked": id.to_string() });
                output::print_result(
                    common.output,
                    &answer,
                    &format!("token {id} has been revoked"),
                )?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

pub fn host(command: HostCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            HostCommand::List { common } => list_hosts(&common).await?,
            HostCommand::Drain { host, at, reason, wait, common } => {
                drain(&common, &host, at, reason, wait).await?
            }
            HostCommand::Show { host, common } => super::host::show(&common, &host).await?,
            HostCommand::Reboot { host, reason, wait, common } => {
                super::host::reboot(&common, &host, reason, wait).await?
            }
            HostCommand::Resume { host, common } => resume(&common, &host).await?,
            HostCommand::Clock { set, common } => show_or_set_clock(&common, set).await?,
            HostCommand::Lease { time, common } => {
                show_or_set_lease(&common, time.map(|time| time.0.saturating_mul(1_000))).await?
            }
            HostCommand::Trust { host, common } => set_trust(&common, &host, true).await?,
            HostCommand::Distrust { host, common } => set_trust(&common, &host, false).await?,
            HostCommand::Remove { host, force, common } => remove(&common, &host, force).await?,
        }

        Ok(ExitCode::SUCCESS)
    })?
}

async fn list_hosts(common: &ClientOptions) -> anyhow::Result<()> {
    let client = client(common)?;
    // Only operators see addresses and ids.
    let member_list = match client.call(routes::LIST_MEMBERS).await {
        Ok(member_list) => member_list.json()?,
        Err(error) if lote_client::is_transient(&error) => return Err(error),
        Err(error) => client.call(routes::LIST_MACHINES).await.map_err(|_| error)?.json()?,
    };

    let MemberListing { members, remotes } = routes::LIST_MEMBERS.decode(&member_list)?;
    let mut text = render_member_list(&members);
    if stdout_is_terminal() && !members.is_empty() {
        text += "\n\n`lote host list --help` explains the columns.";
    }
    if !remotes.is_empty() {
        text += &format!("\n\n{}", super::status::render_remotes(&remotes));
    }
    output::print_result(common.output, &member_list, &text)
}

async fn drain(
    common: &ClientOptions,
    host: &str,
    at: Option<times::FutureTime>,
    reason: Option<String>,
    wait: bool,
) -> anyhow::Result<()> {
    let body = MaintenanceRequest { begins: true, at: at.map(|at| at.0.0), reason };
    let (client, peer, response) = request_maintenance(common, host, &body).await?;
    if wait {
        let is_drained = |member: &MemberDetails| member.public.is_in(MemberState::Drained);
        wait_until(&client, &peer, host, |member| member.is_none_or(is_drained)).await?;
    }

    let MaintenanceResponse { in_maintenance, busy_nodes, .. } =
        routes::SET_MAINTENANCE.decode(&response)?;
    let resume_command = common.host_command("resume", host);
    let text = if let Some(at) = at
        && !in_maintenance
        && !wait
    {
        format!("{host} will be drained at {}; `{resume_command}` cancels this", at.0)
    } else {
        outcomes::host_drained(host, if wait { 0 } else { busy_nodes }, &resume_command)
    };
    output::print_result(common.output, &response, &text)
}

async fn resume(common: &ClientOptions, host: &str) -> anyhow::Result<()> {
    let (.., response) = request_maintenance(common, host, &MaintenanceRequest::default()).await?;
    output::print_result(common.output, &response, &outcomes::host_resumed(host))
}

async fn remove(common: &ClientOptions, host: &str, force: bool) -> anyhow::Result<()> {
    let client = client(common)?;
    let member_list = members(&client).await?;
    let peer = find(&member_list, host, |peer| common.host_command("remove", peer))?;
    if common.output == OutputFormat::Text
        && let Err(error) = warn_if_files_cannot_fit(&client, &member_list, &peer).await
    {
        note!("warning: could not check whether the other coordinators have room: {error:#}");
    }

    if !force {
        actions::store_host_output(&client, &peer).await?;
    }

    let request = routes::REMOVE_MEMBER.at([&peer]).optional_query("force", force.then_some(true));
    let mut response = client.call(request).await?.json()?;
    let removal = routes::REMOVE_MEMBER.decode(&response)?;

    if let (Some(token), OutputFormat::Text) = (&removal.revoked_token, common.output) {
        note!("{}", outcomes::join_token_revoked(token));
    }

    if removal.draining.is_some() {
        wait_until_gone(&client, &peer, host, removal.nodes, common.output).await?;
        let removed = Some(peer.clone());
        let revoked_token = removal.revoked_token.clone();
        response = json!(MemberRemoval { removed, revoked_token, ..MemberRemoval::default() });
    }

    output::print_result(common.output, &response, &outcomes::host_removed(host, &peer, &removal))
}

async fn warn_if_files_cannot_fit(
    client: &Client,
    members: &[MemberDetails],
    removed_peer: &str,
) -> anyhow::Result<()> {
    let leaving: Vec<&str> = members
        .iter()
        .filter(|member| member.public.role == MemberRole::Coordinator)
        .filter(|member| {
            member.peer == removed_peer || member.public.state == Some(MemberState::Leaving.into())
        })
        .map(|member| member.peer.as_str())
        .collect();
    if !leaving.contains(&removed_peer) {
        return Ok(());
    }

    let status = client.ask(routes::STORAGE_STATUS).await?;
    if let Some(excess_bytes @ 1..) = excess_bytes_without(&status, &leaving) {
        note!("warning: {}", outcomes::files_will_not_fit(excess_bytes));
    }
    Ok(())
}

async fn show_or_set_clock(common: &ClientOptions, should_set: bool) -> anyhow::Result<()> {
    let client = client(common)?;
    let response = if should_set {
        client.call(routes::SET_CLOCK).await?.json()?
    } else {
        client.call(routes::CLOCK).await?.json()?
    };

    let status = routes::CLOCK.decode(&response)?;
    let relation = match (status.ahead_ms, status.behind_ms) {
        (0..1_000, 0) => "not ahead of".to_owned(),
        (0..1_000, behind_ms) => format!("{} behind", age(behind_ms)),
        (ahead_ms, _) => format!("{} ahead of", age(ahead_ms)),
    };

    let clock = one_line(&status.clock);
    let mut text = format!("the cluster's time is {relation} the coordinator's clock, {clock}");
    if status.unconfirmed_ms > 0 {
        let step = age(status.unconfirmed_ms);
        text += &format!("; deletions by age ignore a jump of {step} until you add `--set`");
    }
    output::print_result(common.output, &response, &text)
}

async fn show_or_set_lease(common: &ClientOptions, lease_ms: Option<u64>) -> anyhow::Result<()> {
    let client = client(common)?;
    let response = match lease_ms {
        Some(lease_ms) => {
            client.call(routes::SET_LEASE.body(&NewLease { lease_ms })?).await?.json()?
        }
        None => client.call(routes::LEASE).await?.json()?,
    };

    let LeaseStatus { lease_ms, longest_ms } = routes::LEASE.decode(&response)?;
    let [lease, longest] = [lease_ms, longest_ms].map(lote_types::format::duration);
    let text = if lease == longest {
        format!("the lease is {lease}")
    } else {
        format!("the lease is {lease}; some workers may still hold an earlier lease of {longest}")
    };
    output::print_result(common.output, &response, &text)
}

async fn set_trust(common: &ClientOptions, host: &str, is_trusted: bool) -> anyhow::Result<()> {
    let client = client(common)?;
    let mut all_members = members(&client).await?;
    prefer_workers(&mut all_members, host);
    let verb = if is_trusted { "trust" } else { "distrust" };
    let peer = find(&all_members, host, |peer| common.host_command(verb, peer))?;

    let response =
        client.call(routes::SET_TRUST.at([&peer]).body(&TrustRequest { is_trusted })?).await?;

    let text = if is_trusted {
        format!(
            "users of {host} can use the cluster under their own names; the administrator of \
             {host} can act as any of them"
        )
    } else {
        format!("users of {host} can no longer use the cluster without a key or a token")
    };
    output::print_result(common.output, &response.json()?, &text)
}

/// Waits while the host gives up its nodes. The removal continues if the command is interrupted.
async fn wait_until_gone(
    client: &Client,
    peer: &str,
    host: &str,
    nodes: Option<usize>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let mut last_reported = None;
    let mut report = |nodes: Option<usize>, is_lost: bool| {
        let progress = if is_lost {
            outcomes::host_lost_during_removal(host)
        } else {
            outcomes::host_giving_up_nodes(host, nodes.unwrap_or(0))
        };
        if output == OutputFormat::Text && last_reported.as_ref() != Some(&progress) {
            errln!("{progress}");
            last_reported = Some(progress);
        }
    };

    report(nodes, false);
    wait_until(client, peer, host, |member| {
        member.is_none_or(|member| {
            report(member.public.nodes, member.public.state == Some(MemberState::Lost.into()));
            false
        })
    })
    .await
}

/// Polls a member until the condition holds. The member may leave the cluster during the wait.
async fn wait_until(
    client: &Client,
    peer: &str,
    host: &str,
    mut is_done: impl FnMut(Option<&MemberDetails>) -> bool,
) -> anyhow::Result<()> {
    let mut failures = 0;
    loop {
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        let members = match members(client).await {
            Ok(found) => found,
            // Retry, because a leader election may be under way.
            Err(_) if failures < POLL_FAILURES_MAX => {
                failures += 1;
                continue;
            }
            Err(error) => {
                return Err(error.context(format!(
                    "stopped waiting for {host}, which will continue to drain in the background"
                )));
            }
        };

        failures = 0;
        if is_done(members.iter().find(|member| member.peer == peer)) {
            return Ok(());
        }
    }
}

/// The text of `lote host list`.
fn render_member_list(members: &[MemberDetails]) -> String {
    if members.is_empty() {
        return "no members".to_owned();
    }

    let (columns, row) = member_table(members);
    let mut text = output::table(&columns, &members.iter().map(row).collect::<Vec<_>>());

    let mut capacities = members.iter().filter_map(|member| member.public.room_for_nodes.as_ref());
    if capacities.any(|capacity| capacity.starts_with(ANY_SIZE)) {
        text += "\n\n`lote up` offers more cores than the machine has, so that pools that ask for \
                 cloud VM sizes can be created.";
    }
    text
}

/// The columns of the member table, and a function that formats a row. People need peer ids only
/// for members that share a name.
fn member_table(
    members: &[MemberDetails],
) -> (Vec<TableColumn<'static>>, impl Fn(&MemberDetails) -> Vec<String>) {
    let machines = || members.iter().map(|member| &member.public);
    let mut names: Vec<_> = machines().map(|member| (member.role.as_str(), &member.name)).collect();
    names.sort_unstable();
    let has_duplicate_names = names.windows(2).any(|pair| pair[0] == pair[1]);

    let mut columns = vec![
        TableColumn::Name("NAME"),
        TableColumn::Whole("STATE"),
        TableColumn::Number("NODES"),
        TableColumn::Words("ROOM FOR NODES"),
        TableColumn::Words("FREE FOR TASKS"),
    ];

    // Only workers that are connected report their load.
    let has_loads = machines().any(|member| member.load.is_some());
    if has_loads {
        columns.extend(["CPU", "MEMORY", "DISK"].map(TableColumn::Number));
    }

    let notes = |member: &MachineSummary| {
        let gpu_type = member.gpu_type.as_ref().map(|name| format!("gpu={name}"));
        let labels = member.labels.iter().flatten().map(|label| one_line(label));
        let labels = labels.filter(|label| Some(label) != gpu_type.as_ref());
        let drain = member
            .drain
            .as_ref()
            .map(|drain| one_line(&format!("drain at {} {}", drain.at, drain.reason)));
        let mounts = member
            .no_snapshots
            .as_ref()
            .map(|reason| format!("cannot run tasks in folder snapshots: {reason}"));
        let remote = member.remote.as_ref().map(|name| format!("remote {}", one_line(name)));
        remote
            .into_iter()
            .chain(gpu_type.clone())
            .chain(member.tasks_per_gpu.map(super::host::describe_gpu_shares))
            .chain(labels)
            .chain(drain)
            .chain(mounts)
            .collect::<Vec<_>>()
            .join(", ")
    };

    // To save width, omit the size column if every machine's size equals its free capacity.
    let has_sizes =
        machines().any(|member| member.machine.is_some() && member.machine != member.free);
    let has_notes = machines().any(|member| !notes(member).is_empty());

    let limits = |member: &MachineSummary| {
        let memory = if member.kernel_limits? { "kernel" } else { "polled" };
        Some(if member.gpu_filter == Some(true) {
            format!("{memory}, GPU filter")
        } else {
            memory.to_owned()
        })
    };
    let has_limits = machines().any(|member| limits(member).is_some());

    columns.extend(has_limits.then_some(TableColumn::Words("LIMITS")));
    columns.extend(has_sizes.then_some(TableColumn::Words("MACHINE")));
    columns.extend(has_notes.then_some(TableColumn::Words("LABELS")));
    columns.extend(has_duplicate_names.then_some(TableColumn::Whole("PEER")));

    let row = move |MemberDetails { public: member, peer, .. }: &MemberDetails| {
        // Drop the explanatory words, because a terminal has room only for the numbers.
        let shorten = |text: &Option<String>| {
            or_dash(text.as_ref()).replace(ANY_SIZE, "").replace(" of memory", "")
        };
        let reserved = if member.is_reserved { " (reserved)" } else { "" };
        let mut row = vec![
            one_line(&member.name),
            role_and_state(member),
            or_dash(member.nodes),
            shorten(&member.room_for_nodes),
            shorten(&member.free) + shared_mark(member.shares_machine) + reserved,
        ];
        if has_loads {
            row.extend(format_load(member.load.as_ref()));
        }
        row.extend(has_limits.then(|| limits(member).unwrap_or_else(|| "-".to_owned())));
        row.extend(has_sizes.then(|| shorten(&member.machine)));
        row.extend(has_notes.then(|| output::plain(notes(member).trim_end())));
        row.extend(
            has_duplicate_names.then(|| or_dash(Some(peer).filter(|peer| !peer.is_empty()))),
        );
        row
    };

    (columns, row)
}

/// How much of a machine's processors, memory and disk is in use.
pub(super) fn format_load(load: Option<&LoadSummary>) -> [String; 3] {
    let percents = load.map(LoadSummary::percents).unwrap_or_default();
    percents.map(|part| part.map_or_else(|| "-".to_owned(), |percent| format!("{percent} %")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::Value;

    fn read(member: Value) -> MemberDetails {
        MemberDetails::deserialize(member).unwrap()
    }

    #[test]
    fn cores_that_are_shared_or_not_real_are_marked() {
        let real =
            render_member_list(&[read(json!({ "free": "2 cores", "roomForNodes": "2 cores" }))]);
        assert!(!real.contains("shared") && !real.contains("lote up"), "{real}");
        let worker = json!({
            "free": "2 cores",
            "sharesMachine": true,
            "roomForNodes": "any size, up to 32 cores",
        });
        let of_up = render_member_list(&[read(worker)]);
        assert!(
            of_up.contains("2 cores (shared)") && of_up.contains("more cores than the machine"),
            "{of_up}"
        );
    }

    #[test]
    fn machines_say_how_much_of_them_is_in_use() {
        let load = json!({
            "cpuPercent": 7,
            "memoryUsedMiB": 1,
            "memoryMiB": 4,
            "diskUsedMiB": 3,
            "diskMiB": 0,
        });
        let members = [json!({ "name": "a", "load": load }), json!({ "name": "b" })].map(read);
        assert_eq!(format_load(members[0].public.load.as_ref()), ["7 %", "25 %", "-"]);
        let (columns, row) = member_table(&members);
        assert_eq!(
            (columns.len(), &row(&members[1])[5..]),
            (8, &["-", "-", "-"].map(str::to_owned)[..])
        );
    }

    #[test]
    fn only_namesakes_have_their_ids_beside_them() {
        let member = |name: &str, role: &str, peer: &str| {
            read(json!({
                "name": name,
                "role": role,
                "peer": peer,
                "free": "2 cores, 4 GiB of memory",
            }))
        };
        let alone = [member("m", "coordinator", "p1"), member("m", "worker", "p2")];
        let (columns, row) = member_table(&alone);
        assert_eq!(
            (columns.len(), row(&alone[1])),
            (5, ["m", "worker", "-", "-", "2 cores, 4 GiB"].map(str::to_owned).to_vec())
        );
        let namesakes = [member("m", "worker", "p1"), member("m", "worker", "p2")];
        assert_eq!(member_table(&namesakes).1(&namesakes[1]).last().unwrap(), "p2");
    }

    #[test]
    fn a_member_is_found_by_name_or_id_if_it_is_one() {
        let found = json!({
            "members": [
                { "peer": "p1", "name": "a", "role": "worker", "state": "joined" },
                {
                    "peer": "p2",
                    "name": "b",
                    "role": "coordinator",
                    "state": null,
                    "admitted": "Monday",
                },
                {
                    "peer": "p3",
                    "name": "b",
                    "role": "worker",
                    "state": "lost",
                    "admitted": "Tuesday",
                },
            ],
        });
        let found: Vec<MemberDetails> = MemberListing::deserialize(found).unwrap().members;
        let find = |wanted| find(&found, wanted, |peer| format!("lote host remove {peer}"));
        assert_eq!(find("a").unwrap(), "p1");
        assert_eq!(find("p3").unwrap(), "p3");
        assert!(find("c").unwrap_err().to_string().contains("host list"));
        assert_eq!(
            find("b").unwrap_err().to_string(),
            "2 members are called `b`. Specify one of them:\n  \
             coordinator, a member since Monday:\n    \
             lote host remove coordinator/b\n  worker, lost, a member since Tuesday:\n    \
             lote host remove worker/b"
        );
        assert_eq!(find("coordinator/b").unwrap(), "p2");
        assert_eq!(find("worker/b").unwrap(), "p3");
        assert!(find("coordinator/a").is_err() && find("other/a").is_err());
    }

    #[test]
    fn only_workers_are_drained_and_the_one_that_lives_is_meant() {
        let member = |peer: &str, name: &str, role: &str, state: &str| {
            read(json!({ "peer": peer, "name": name, "role": role, "state": state }))
        };
        let all = [
            member("p1", "m", "coordinator", "-"),
            member("p2", "m", "worker", "lost"),
            member("p3", "m", "worker", "joined"),
            member("p4", "c", "coordinator", "-"),
            member("p5", "w", "worker", "lost"),
        ];
        for (name, expected) in [("m", "p3"), ("c", "p4"), ("w", "p5"), ("p1", "p1")] {
            let mut members = all.to_vec();
            prefer_workers(&mut members, name);
            assert_eq!(find(&members, name, str::to_owned).unwrap(), expected);
        }
    }
}
