//! Finds a cluster's members by their names, and drains and reboots workers.

use crate::options::{ClientOptions, client};
use crate::refused::NO_ROUTE;
use crate::{Client, code_of};
use anyhow::{Context, bail};
use lote_api::hosts::{HostDetails, RebootRequest, reboot_path};
use lote_api::members::{Machine, Maintenance, Member, Members};
use lote_api::states::MemberState;
use lote_api::status::{Host, PATH, Status};
use lote_terminal::output::one_line;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

/// Poll interval while a host drains.
pub const DRAIN_LOOK: Duration = Duration::from_millis(300);
/// How many times to poll for a worker that has just started and not yet reported its capacity.
const JOIN_LOOKS: u32 = 30;

pub async fn members(client: &Client) -> anyhow::Result<Vec<Member>> {
    let found = client.get("/lote/members").await?;
    Ok(Members::deserialize(&found).context("reading the coordinator's list of members")?.members)
}

/// Drains a host of the default cluster for this reason; `None` resumes it.
pub async fn set_drain(host: &str, reason: Option<&str>) -> anyhow::Result<()> {
    let body =
        Maintenance { begins: reason.is_some(), at: None, reason: reason.map(str::to_owned) };
    maintain(&ClientOptions::from_environment(), host, &body).await.map(drop)
}

pub async fn maintain(
    common: &ClientOptions,
    host: &str,
    body: &Maintenance,
) -> anyhow::Result<(Client, String, Value)> {
    let client = client(common)?;
    let verb = if body.begins { "drain" } else { "resume" };
    let peer = find_worker(&client, common, verb, host).await?;

    let answer = client.post(&format!("/lote/members/{peer}/maintenance"), &json!(body)).await?;
    Ok((client, peer, serde_json::from_slice(&answer)?))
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
    match client.post(&reboot_path(&peer), &json!(RebootRequest { reason })).await {
        Err(error) if NO_ROUTE.contains(&code_of(&error)) => {
            bail!(
                "the coordinator is older than this `lote` and cannot reboot machines; upgrade it"
            )
        }
        answer => Ok((peer, serde_json::from_slice(&answer?)?)),
    }
}

/// The peer id of a worker. Waits a moment for one that has just joined and not yet connected.
async fn find_worker(
    client: &Client,
    common: &ClientOptions,
    verb: &str,
    host: &str,
) -> anyhow::Result<String> {
    let mut found = members(client).await?;
    keep_workers(&mut found, host);
    let peer = find(&found, host, |peer| common.host_command(verb, peer))?;

    for _ in 0..JOIN_LOOKS {
        let is_new = |member: &Member| member.public.is_worker() && member.public.state.is_none();
        if !found.iter().filter(|member| member.peer == peer).any(is_new) {
            break;
        }
        tokio::time::sleep(DRAIN_LOOK).await;
        found = members(client).await?;
    }
    Ok(peer)
}

/// Narrows down an ambiguous name for commands that apply only to workers. A machine's coordinator
/// and worker usually have the same name, and so do a lost worker and its replacement.
pub fn keep_workers(members: &mut Vec<Member>, name: &str) {
    let is_worker = |member: &Member| member.public.name == name && member.public.is_worker();
    let lives = |member: &Member| is_worker(member) && !member.public.is_in(MemberState::Lost);
    for is_meant in [&is_worker as &dyn Fn(&Member) -> bool, &lives] {
        if members.iter().any(is_meant) {
            members.retain(|member| member.public.name != name || is_meant(member));
        }
    }
}

/// The peer id of the member with this name or id. If the name is ambiguous, `again` builds the
/// suggested command for a peer id.
pub fn find(
    members: &[Member],
    wanted: &str,
    again: impl Fn(&str) -> String,
) -> anyhow::Result<String> {
    let named =
        members.iter().filter(|member| member.peer == wanted || member.public.name == wanted);
    let named: Vec<&Member> = named.collect();

    match named.as_slice() {
        [member] => Ok(member.peer.clone()),
        [] => bail!("no member is called `{wanted}`; `lote host list` shows them"),
        _ => {
            let line = |member: &&Member| {
                let what = format!(
                    "{}, a member since {}",
                    role_and_state(&member.public),
                    one_line(&member.admitted)
                );
                format!("\n  {what}:\n    {}", again(&member.peer))
            };
            let lines: String = named.iter().map(line).collect();
            bail!("{} members are called `{wanted}`. Say which one:{lines}", named.len())
        }
    }
}

pub fn role_and_state(member: &Machine) -> String {
    match &member.state {
        Some(state) => one_line(&format!("{}, {state}", member.role)),
        None => one_line(member.role.as_str()),
    }
}

impl ClientOptions {
    /// Builds a `lote host` command line for this member, to suggest to the user.
    pub fn host_command(&self, verb: &str, host: &str) -> String {
        let mut words = vec!["lote", "host", verb, host];
        let folder = self.data_dir.to_string_lossy();
        if self.data_dir != crate::data_dir::usual() {
            words.extend(["--data-dir", &folder]);
        }
        shell_words::join(words)
    }
}

/// Fetches the workers of a cluster.
pub async fn hosts(client: &Client) -> anyhow::Result<Vec<Host>> {
    Ok(Status::deserialize(&client.get(PATH).await?)?.hosts)
}
