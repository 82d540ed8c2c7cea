//! Finds a cluster's members by their names, and drains and reboots workers.

use crate::Client;
use crate::common_options::{ClientOptions, client};
use anyhow::bail;
use lote_api::cluster::hosts::{HostDetails, RebootRequest};
use lote_api::cluster::members::{MachineSummary, MaintenanceRequest, MemberDetails};
use lote_api::cluster::status::HostStatusReport;
use lote_api::routes;
use lote_api::states::MemberState;
use lote_terminal::output::one_line;
use lote_types::model::{MemberName, MemberRole};
use serde_json::Value;
use std::time::Duration;

/// Poll interval while a host drains.
pub const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How many times to poll for a worker that has just started and not yet reported its capacity.
const JOIN_POLLS_MAX: u32 = 30;

pub async fn members(client: &Client) -> anyhow::Result<Vec<MemberDetails>> {
    Ok(client.ask(routes::LIST_MEMBERS).await?.members)
}

/// Drains a host of the default cluster for this reason; `None` resumes it.
pub async fn set_drain(host: &str, reason: Option<&str>) -> anyhow::Result<()> {
    let body = MaintenanceRequest {
        begins: reason.is_some(),
        at: None,
        reason: reason.map(str::to_owned),
    };
    request_maintenance(&ClientOptions::from_environment(), host, &body).await.map(drop)
}

pub async fn request_maintenance(
    common: &ClientOptions,
    host: &str,
    body: &MaintenanceRequest,
) -> anyhow::Result<(Client, String, Value)> {
    let client = client(common)?;
    let verb = if body.begins { "drain" } else { "resume" };
    let peer = find_worker(&client, common, verb, host).await?;

    let response = client.call(routes::SET_MAINTENANCE.at([&peer]).body(body)?).await?;
    Ok((client, peer, response.json()?))
}

/// Asks for the reboot of a worker's machine. Returns the worker's peer id, and its details from
/// before the request.
pub async fn reboot(
    client: &Client,
    common: &ClientOptions,
    host: &str,
    reason: Option<String>,
) -> anyhow::Result<(String, HostDetails)> {
    let peer = find_worker(client, common, "reboot", host).await?;
    let details =
        client.ask(routes::REBOOT_MEMBER.at([&peer]).body(&RebootRequest { reason })?).await?;
    Ok((peer, details))
}

/// The peer id of a worker. Waits a moment for one that has just joined and not yet connected.
async fn find_worker(
    client: &Client,
    common: &ClientOptions,
    verb: &str,
    host: &str,
) -> anyhow::Result<String> {
    let mut all_members = members(client).await?;
    prefer_workers(&mut all_members, host);
    let peer = find(&all_members, host, |peer| common.host_command(verb, peer))?;

    for _ in 0..JOIN_POLLS_MAX {
        let is_new =
            |member: &MemberDetails| member.public.is_worker() && member.public.state.is_none();
        if !all_members.iter().filter(|member| member.peer == peer).any(is_new) {
            break;
        }
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        all_members = members(client).await?;
    }
    Ok(peer)
}

/// Narrows down an ambiguous name for commands that apply only to workers. A machine's coordinator
/// and worker usually have the same name, and so do a lost worker and its replacement.
pub fn prefer_workers(members: &mut Vec<MemberDetails>, name: &str) {
    let wanted = MemberName::parse(name);
    let is_worker = |member: &MemberDetails| is_named(member, wanted) && member.public.is_worker();
    let is_live_worker =
        |member: &MemberDetails| is_worker(member) && !member.public.is_in(MemberState::Lost);
    for is_preferred in [&is_worker as &dyn Fn(&MemberDetails) -> bool, &is_live_worker] {
        if members.iter().any(is_preferred) {
            members.retain(|member| !is_named(member, wanted) || is_preferred(member));
        }
    }
}

/// The peer id of the member with this name or id. If the name is ambiguous, `suggest_command`
/// builds the suggested command for an unambiguous name.
pub fn find(
    members: &[MemberDetails],
    name_or_id: &str,
    suggest_command: impl Fn(&str) -> String,
) -> anyhow::Result<String> {
    let wanted = MemberName::parse(name_or_id);
    let matching =
        members.iter().filter(|member| member.peer == name_or_id || is_named(member, wanted));
    let matching: Vec<&MemberDetails> = matching.collect();

    match matching.as_slice() {
        [member] => Ok(member.peer.clone()),
        [] => bail!("no member is called `{name_or_id}`; `lote host list` shows the members"),
        _ => {
            let line = |member: &&MemberDetails| {
                let description = format!(
                    "{}, a member since {}",
                    role_and_state(&member.public),
                    one_line(&member.admitted)
                );
                format!(
                    "\n  {description}:\n    {}",
                    suggest_command(&unique_name(member, members))
                )
            };
            let lines: String = matching.iter().map(line).collect();
            bail!(
                "{} members are called `{name_or_id}`. Specify one of them:{lines}",
                matching.len()
            )
        }
    }
}

fn is_named(member: &MemberDetails, wanted: MemberName) -> bool {
    wanted.matches(role_of(member), &member.public.name)
}

fn role_of(member: &MemberDetails) -> MemberRole {
    if member.public.is_worker() { MemberRole::Worker } else { MemberRole::Coordinator }
}

fn unique_name(member: &MemberDetails, members: &[MemberDetails]) -> String {
    let names = members.iter().map(|other| (role_of(other), other.public.name.as_str()));
    MemberName::unique(role_of(member), &member.public.name, names)
        .map_or_else(|| member.peer.clone(), |name| name.to_string())
}

pub fn role_and_state(member: &MachineSummary) -> String {
    match &member.state {
        Some(state) => one_line(&format!("{}, {state}", member.role)),
        None => one_line(member.role.as_str()),
    }
}

impl ClientOptions {
    /// Builds a `lote host` command line for this member, to suggest to the user.
    pub fn host_command(&self, verb: &str, host: &str) -> String {
        let mut arguments = vec!["lote", "host", verb, host];
        let folder = self.data_dir.to_string_lossy();
        if self.data_dir != crate::local_cluster::data_dir::from_env_or_default() {
            arguments.extend(["--data-dir", &folder]);
        }
        shell_words::join(arguments)
    }
}

/// Fetches the workers of a cluster.
pub async fn hosts(client: &Client) -> anyhow::Result<Vec<HostStatusReport>> {
    Ok(client.ask(routes::STATUS).await?.hosts)
}

/// Fetches the workers on the cluster's own machines, without those of remotes.
pub async fn local_hosts(client: &Client) -> anyhow::Result<Vec<HostStatusReport>> {
    let mut hosts = hosts(client).await?;
    hosts.retain(|host| host.remote.is_none());
    Ok(hosts)
}
