//! `lote token` and `lote host`: join tokens, and listing, draining and removing members.

use crate::client::Client;
use crate::common::{Common, client, show};
use crate::duration::Seconds;
use crate::output::{self, Column, Output, cell};
use crate::times;
use anyhow::{Context, bail};
use lote_shared::model::{MemberRole, TokenId};
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

impl Common {
    /// Builds a `lote host` command line for this member, to suggest to the user.
    fn command(&self, verb: &str, host: &str) -> String {
        let mut words = vec!["lote", "host", verb, host];
        let folder = self.data_dir.to_string_lossy();
        let is_usual = match std::env::var_os("LOTE_DATA_DIR") {
            Some(usual) => usual == self.data_dir.as_os_str(),
            None => folder == ".lote",
        };
        if !is_usual {
            words.extend(["--data-dir", &folder]);
        }
        shell_words::join(words)
    }
}

/// Poll interval while a host drains.
const DRAIN_LOOK: Duration = Duration::from_millis(300);
/// How many polls in a row may fail.
const DRAIN_FAILS_MAX: u32 = 20;
/// How many times to poll for a worker that has just started and not yet reported its capacity.
const JOIN_LOOKS: u32 = 30;

#[derive(Debug, clap::Subcommand)]
pub enum Token {
    /// Create a token that lets machines join the cluster.
    Create {
        /// Role of the machines that join: worker or coordinator.
        #[arg(long, default_value = "worker")]
        role: MemberRole,
        /// Number of machines that may join with it.
        #[arg(long, default_value_t = 1)]
        uses: u32,
        /// How long the token is valid, e.g. 90s, 10m, 1h, 2d.
        #[arg(long, default_value = "1h")]
        expires: Seconds,
        /// Note shown in `lote token list`.
        #[arg(long, default_value = "")]
        note: String,
        #[command(flatten)]
        common: Common,
    },
    /// List the join tokens, without their secrets.
    List {
        #[command(flatten)]
        common: Common,
    },
    /// Revoke a join token.
    Revoke {
        /// Id of the token, from `lote token list`
        id: TokenId,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, clap::Subcommand)]
pub enum Host {
    /// List coordinators and workers with their state.
    List {
        #[command(flatten)]
        common: Common,
    },
    /// Assign no more tasks to a worker, e.g. before its machine is serviced; running tasks finish.
    Drain {
        /// Name or peer id of the host.
        host: String,
        /// Begin at this time, e.g. 2026-12-24T08:00Z or 8h from now. Until then a task starts there only if its time limit ends earlier
        #[arg(long, value_name = "TIME")]
        at: Option<crate::times::Coming>,
        /// Reason to show in `lote status`, `lote host list` and `sinfo -R`
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Wait until no task runs there.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Assign tasks to a drained worker again.
    Resume {
        /// Name or peer id of the host.
        host: String,
        #[command(flatten)]
        common: Common,
    },
    /// Compare the cluster's time with the coordinator's clock.
    Clock {
        /// Set the cluster's time back to that clock, after a start with a clock that was ahead
        #[arg(long)]
        set: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Show or change the lease: how long a worker may be cut off before it ends tasks that have `--if-cut-off stop`.
    Lease {
        /// The new lease, 2s to 1h
        time: Option<crate::duration::Seconds>,
        #[command(flatten)]
        common: Common,
    },
    /// Allow logins from a worker's machine: its Unix users use the cluster under their own names, without a key.
    #[command(visible_alias = "allow-logins")]
    Trust {
        /// Name or peer id of the host.
        host: String,
        #[command(flatten)]
        common: Common,
    },
    /// Refuse logins from a worker's machine, and end the logins that were made there.
    #[command(visible_alias = "refuse-logins")]
    Distrust {
        /// Name or peer id of the host.
        host: String,
        #[command(flatten)]
        common: Common,
    },
    /// Remove a host from the cluster; its tasks are requeued on other workers first.
    Remove {
        /// Name or peer id of the host.
        host: String,
        /// Disconnect a worker at once; its tasks start elsewhere when its lease ends.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        common: Common,
    },
}

pub fn token(command: Token) -> anyhow::Result<ExitCode> {
    crate::block_on(async move {
        match command {
            Token::Create { role, uses, expires, note, common } => {
                let body = json!({ "role": role, "uses": uses, "expiresSeconds": expires.0, "note": note });
                let made: Value =
                    serde_json::from_slice(&client(&common)?.post("/lote/tokens", &body).await?)?;
                match common.output {
                    Output::Json => show(&made)?,
                    // Print only the token, so that a script can capture it.
                    Output::Text => println!("{}", made["token"].as_str().unwrap_or_default()),
                }
            }
            Token::List { common } => {
                let found = client(&common)?.get("/lote/tokens").await?;
                let tokens = found["tokens"].as_array().cloned().unwrap_or_default();
                let row = |token: &Value| {
                    let [id, role, state, uses, note] =
                        ["id", "role", "state", "usesLeft", "note"].map(|name| cell(&token[name]));
                    vec![id, role, state, uses, times::when(&token["expires"]), note]
                };
                let columns = [
                    Column::Whole("TOKEN"),
                    Column::Whole("ROLE"),
                    Column::Whole("STATE"),
                    Column::Number("USES LEFT"),
                    Column::Number("EXPIRES"),
                    Column::Words("NOTE"),
                ];
                output::list(common.output, "tokens", &tokens, &columns, row)?;
            }
            Token::Revoke { id, common } => {
                client(&common)?.delete(&format!("/lote/tokens/{id}")).await?;
                match common.output {
                    Output::Json => show(&json!({ "revoked": id.to_string() }))?,
                    Output::Text => println!("token {id} is revoked"),
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    })?
}

pub fn host(command: Host) -> anyhow::Result<ExitCode> {
    crate::block_on(async move {
        match command {
            Host::List { common } => {
                let client = client(&common)?;
                // Only operators see addresses and ids.
                let found = match client.get("/lote/members").await {
                    Ok(found) => found,
                    Err(error) if crate::client::is_passing(&error) => return Err(error),
                    Err(error) => client.get("/lote/machines").await.map_err(|_| error)?,
                };
                let members = found["members"].as_array().cloned().unwrap_or_default();
                let (columns, row) = table(&members);
                output::list(common.output, "members", &members, &columns, row)?;
            }
            Host::Drain { host, at, reason, wait, common } => {
                let mut body = json!({ "begins": true, "at": at.map(|at| at.0.0), "reason": reason });
                // Drop null properties, because older coordinators refuse properties that they do not know.
                body.as_object_mut().into_iter().for_each(|body| body.retain(|_, value| !value.is_null()));
                let (client, peer, answer) = maintain(&common, &host, &body).await?;
                if wait {
                    let is_drained = |member: &Value| member["state"] == "drained";
                    wait_until(&client, &peer, &host, |member| member.is_none_or(is_drained)).await?;
                }
                let text = match answer["busyNodes"].as_u64() {
                    _ if let Some(at) = at.filter(|_| answer["inMaintenance"] == false && !wait) => {
                        format!(
                            "{host} is drained at {}; `{}` takes that back",
                            at.0,
                            common.command("resume", &host)
                        )
                    }
                    Some(busy) if busy > 0 && !wait => format!(
                        "{host} gets no more tasks; {busy} of its nodes still run some, and `lote host list` shows when it is drained"
                    ),
                    _ => format!(
                        "{host} is drained; `{}` gives it tasks again",
                        common.command("resume", &host)
                    ),
                };
                output::say(common.output, &answer, &text)?;
            }
            Host::Resume { host, common } => {
                let (.., answer) = maintain(&common, &host, &json!({ "begins": false })).await?;
                output::say(common.output, &answer, &format!("{host} gets tasks again"))?;
            }
            Host::Clock { set, common } => clock(&common, set).await?,
            Host::Lease { time, common } => {
                lease(&common, time.map(|time| time.0.saturating_mul(1_000))).await?
            }
            Host::Trust { host, common } => trust(&common, &host, true).await?,
            Host::Distrust { host, common } => trust(&common, &host, false).await?,
            Host::Remove { host, force, common } => {
                let client = client(&common)?;
                let found = client.get("/lote/members").await?;
                let peer = find(&found, &host, |peer| common.command("remove", peer))?;
                let query = if force { "?force=true" } else { "" };
                let answer = client.delete(&format!("/lote/members/{peer}{query}")).await?;
                let mut answer: Value = serde_json::from_slice(&answer)?;
                let revoked = answer.as_object_mut().and_then(|answer| answer.remove("revokedToken"));
                let revoked = revoked.unwrap_or_default();
                if let (Some(token), Output::Text) = (revoked.as_str(), common.output) {
                    eprintln!(
                        "lote: token {token}, with which it joined, was good for more machines and is revoked: it could have come \
                         back with it"
                    );
                }
                if answer["draining"].is_string() {
                    wait_until_gone(&client, &peer, &host, &answer, common.output).await?;
                    answer = json!({ "removed": peer });
                }
                if revoked.is_string() {
                    answer["revokedToken"] = revoked;
                }
                match common.output {
                    Output::Json => show(&answer)?,
                    Output::Text if answer["leaving"].is_string() => {
                        println!(
                            "{host} ({peer}) is leaving, and has to run until it is out, which `lote host list` of another \
                             coordinator shows: {} are copied to others first, and one that is to vote in its place has \
                             to have caught up",
                            match answer["neededForChunks"].as_u64() {
                                Some(chunks) => format!("{chunks} chunks that lie on too few others"),
                                None => "chunks that lie on too few others".to_owned(),
                            }
                        );
                    }
                    Output::Text if answer["nodesUntilLeaseEnds"].as_u64().unwrap_or(0) > 0 => {
                        println!(
                            "{host} ({peer}) is removed; what it ran starts elsewhere when its lease is over"
                        );
                    }
                    Output::Text => println!("{host} ({peer}) is removed"),
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    })?
}

async fn clock(common: &Common, sets: bool) -> anyhow::Result<()> {
    let client = client(common)?;
    let answer = match sets {
        true => serde_json::from_slice(&client.post("/lote/clock", &json!({})).await?)?,
        false => client.get("/lote/clock").await?,
    };
    let how = match answer["aheadMs"].as_u64().filter(|ms| *ms >= 1_000) {
        Some(ms) => format!("{} ahead of", lote_shared::words::age(ms)),
        None => "not ahead of".to_owned(),
    };
    output::say(
        common.output,
        &answer,
        &format!("the cluster's time is {how} the coordinator's clock, {}", cell(&answer["clock"])),
    )
}

async fn lease(common: &Common, lease_ms: Option<u64>) -> anyhow::Result<()> {
    let client = client(common)?;
    let answer = match lease_ms {
        Some(lease_ms) => {
            serde_json::from_slice(&client.post("/lote/lease", &json!({ "leaseMs": lease_ms })).await?)?
        }
        None => client.get("/lote/lease").await?,
    };
    let [lease, longest] =
        ["leaseMs", "longestMs"].map(|name| lote_shared::words::duration(answer[name].as_u64().unwrap_or(0)));
    let text = match lease == longest {
        true => format!("the lease is {lease}"),
        false => format!("the lease is {lease}; a worker may still hold one of {longest}"),
    };
    output::say(common.output, &answer, &text)
}

async fn trust(common: &Common, host: &str, is_trusted: bool) -> anyhow::Result<()> {
    let client = client(common)?;
    let mut found = client.get("/lote/members").await?;
    if let Some(members) = found["members"].as_array_mut() {
        keep_workers(members, host);
    }
    let verb = if is_trusted { "trust" } else { "distrust" };
    let peer = find(&found, host, |peer| common.command(verb, peer))?;
    let answer =
        client.post(&format!("/lote/members/{peer}/trust"), &json!({ "isTrusted": is_trusted })).await?;
    let text = match is_trusted {
        true => format!(
            "users of {host} can use the cluster under their own names; its administrator can use it under each of them"
        ),
        false => format!("users of {host} can no longer use the cluster without a key or a token"),
    };
    output::say(common.output, &serde_json::from_slice::<Value>(&answer)?, &text)?;
    let status = client.get("/lote/status").await?;
    let of_root = status["hosts"].as_array().into_iter().flatten();
    let of_root = of_root.filter(|host| host["taskUser"].as_str().is_some_and(|user| user.starts_with("0 ")));
    let of_root: Vec<String> = of_root.map(|host| cell(&host["name"])).collect();
    if is_trusted && !of_root.is_empty() {
        eprintln!(
            "lote: tasks on {} run as root, so everyone who may use the cluster can do anything there; `lote worker --task-users people` \
             changes that",
            of_root.join(", ")
        );
    }
    Ok(())
}

/// Drains a host of the default cluster for this reason; `None` resumes it.
pub async fn set_drain(host: &str, reason: Option<&str>) -> anyhow::Result<()> {
    let body =
        reason.map_or(json!({ "begins": false }), |reason| json!({ "begins": true, "reason": reason }));
    maintain(&crate::submit::batch::usual(), host, &body).await.map(drop)
}

async fn maintain(common: &Common, host: &str, body: &Value) -> anyhow::Result<(Client, String, Value)> {
    let client = client(common)?;
    let mut found = client.get("/lote/members").await?;
    if let Some(members) = found["members"].as_array_mut() {
        keep_workers(members, host);
    }
    let verb = if body["begins"] == true { "drain" } else { "resume" };
    let peer = find(&found, host, |peer| common.command(verb, peer))?;
    for _ in 0..JOIN_LOOKS {
        let members = found["members"].as_array().into_iter().flatten();
        let is_new = |member: &Value| member["role"] == "worker" && member["state"].is_null();
        if !members.filter(|member| member["peer"] == peer).any(is_new) {
            break;
        }
        tokio::time::sleep(DRAIN_LOOK).await;
        found = client.get("/lote/members").await?;
    }
    let answer = client.post(&format!("/lote/members/{peer}/maintenance"), body).await?;
    Ok((client, peer, serde_json::from_slice(&answer)?))
}

/// Waits while the host gives up its nodes, at most until its lease expires. The removal continues if the command is interrupted.
async fn wait_until_gone(
    client: &Client,
    peer: &str,
    host: &str,
    begun: &Value,
    output: Output,
) -> anyhow::Result<()> {
    let mut shown = None;
    let mut say = |nodes: &Value| {
        if output == Output::Text && shown.as_ref() != Some(nodes) {
            eprintln!("{host} is draining: {nodes} nodes to give up");
            shown = Some(nodes.clone());
        }
    };
    say(&begun["nodes"]);
    wait_until(client, peer, host, |member| {
        member.is_none_or(|member| {
            say(&member["nodes"]);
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
    mut is_done: impl FnMut(Option<&Value>) -> bool,
) -> anyhow::Result<()> {
    let mut failed = 0;
    loop {
        tokio::time::sleep(DRAIN_LOOK).await;
        let found = match client.get("/lote/members").await {
            Ok(found) => found,
            // Retry, because a leader election may be under way.
            Err(_) if failed < DRAIN_FAILS_MAX => {
                failed += 1;
                continue;
            }
            Err(error) => return Err(error.context(format!("{host} goes on draining"))),
        };
        failed = 0;
        let members = found["members"].as_array().context("the coordinator's answer has no members")?;
        if is_done(members.iter().find(|member| member["peer"] == peer)) {
            return Ok(());
        }
    }
}

/// Narrows down an ambiguous name for commands that apply only to workers. A machine's coordinator and worker usually share its name, and
/// so do a lost worker and its replacement.
fn keep_workers(members: &mut Vec<Value>, name: &str) {
    let is_worker = |member: &Value| member["name"] == name && member["role"] == "worker";
    let lives = |member: &Value| is_worker(member) && member["state"] != "lost";
    for is_meant in [&is_worker as &dyn Fn(&Value) -> bool, &lives] {
        if members.iter().any(is_meant) {
            members.retain(|member| member["name"] != name || is_meant(member));
        }
    }
}

/// The peer id of the member with this name or id. If the name is ambiguous, `again` builds the suggested command for a peer id.
fn find(found: &Value, wanted: &str, again: impl Fn(&str) -> String) -> anyhow::Result<String> {
    let members = found["members"].as_array().context("the coordinator's answer has no members")?;
    let named = members.iter().filter(|member| member["peer"] == wanted || member["name"] == wanted);
    let named: Vec<(&str, &Value)> =
        named.filter_map(|member| Some((member["peer"].as_str()?, member))).collect();
    match named.as_slice() {
        [(peer, _)] => Ok((*peer).to_owned()),
        [] => bail!("no member is called `{wanted}`; `lote host list` shows them"),
        _ => {
            let line = |(peer, member): &(&str, &Value)| {
                let state = member["state"].as_str().map_or(String::new(), |state| format!(", {state}"));
                let what =
                    format!("{}{state}, a member since {}", cell(&member["role"]), cell(&member["admitted"]));
                format!("\n  {what}:\n    {}", again(peer))
            };
            let lines: String = named.iter().map(line).collect();
            bail!("{} members are called `{wanted}`. Say which one:{lines}", named.len())
        }
    }
}

/// The columns of the member table, and a function that formats a row. People need peer ids only for members that share a name.
fn table(members: &[Value]) -> (Vec<Column<'static>>, impl Fn(&Value) -> Vec<String>) {
    let mut names: Vec<String> =
        members.iter().map(|member| format!("{} {}", member["role"], member["name"])).collect();
    names.sort_unstable();
    let have_namesakes = names.windows(2).any(|pair| pair[0] == pair[1]);
    let mut columns = vec![
        Column::Name("NAME"),
        Column::Whole("STATE"),
        Column::Number("NODES"),
        Column::Words("ROOM FOR NODES"),
        Column::Words("FREE FOR TASKS"),
    ];
    // Members of earlier builds do not report their load.
    let have_loads = members.iter().any(|member| member["load"].is_object());
    if have_loads {
        columns.extend(["CPU", "MEMORY", "DISK"].map(Column::Number));
    }
    let notes = |member: &Value| {
        let gpu_type = member["gpuType"].as_str().map(|name| format!("gpu={name}"));
        let labels = member["labels"]
            .as_array()
            .into_iter()
            .flatten()
            .map(cell)
            .filter(|label| Some(label) != gpu_type.as_ref());
        let drain = member["drain"].is_object().then(|| {
            format!("drain at {} {}", cell(&member["drain"]["at"]), cell(&member["drain"]["reason"]))
        });
        let mounts = member["noSnapshots"].as_str().map(|why| format!("no snapshots: {why}"));
        gpu_type.clone().into_iter().chain(labels).chain(drain).chain(mounts).collect::<Vec<_>>().join(", ")
    };
    // To save width, omit the size column if every machine's size equals its free capacity.
    let have_sizes =
        members.iter().any(|member| member["machine"].is_string() && member["machine"] != member["free"]);
    let have_notes = members.iter().any(|member| !notes(member).is_empty());
    let limits = |member: &Value| {
        let memory = if member["kernelLimits"].as_bool()? { "kernel" } else { "meter" };
        Some(if member["gpuFilter"] == true { format!("{memory}, GPU filter") } else { memory.to_owned() })
    };
    let have_limits = members.iter().any(|member| limits(member).is_some());
    columns.extend(have_limits.then_some(Column::Words("LIMITS")));
    columns.extend(have_sizes.then_some(Column::Words("MACHINE")));
    columns.extend(have_notes.then_some(Column::Words("LABELS")));
    columns.extend(have_namesakes.then_some(Column::Whole("PEER")));
    let row = move |member: &Value| {
        let state = match member["state"].as_str() {
            Some(state) => format!("{}, {state}", cell(&member["role"])),
            None => cell(&member["role"]),
        };
        // A terminal has room only for the numbers.
        let short = |name: &str| cell(&member[name]).replace("any size, ", "").replace(" of memory", "");
        let mut row =
            vec![cell(&member["name"]), state, cell(&member["nodes"]), short("roomForNodes"), short("free")];
        if have_loads {
            row.extend(in_use(&member["load"]));
        }
        row.extend(have_limits.then(|| limits(member).unwrap_or_else(|| "-".to_owned())));
        row.extend(have_sizes.then(|| short("machine")));
        row.extend(have_notes.then(|| output::plain(notes(member).trim_end())));
        row.extend(have_namesakes.then(|| cell(&member["peer"])));
        row
    };
    (columns, row)
}

/// How much of a machine's processors, memory and disk is in use.
fn in_use(load: &Value) -> [String; 3] {
    let number = |name: &str| load[name].as_u64();
    let percent = |used: &str, all: &str| number(used)?.saturating_mul(100).checked_div(number(all)?);
    let parts =
        [number("cpuPercent"), percent("memoryUsedMiB", "memoryMiB"), percent("diskUsedMiB", "diskMiB")];
    parts.map(|part| part.map_or_else(|| "-".to_owned(), |percent| format!("{percent} %")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_say_how_much_of_them_is_in_use() {
        let load =
            json!({ "cpuPercent": 7, "memoryUsedMiB": 1, "memoryMiB": 4, "diskUsedMiB": 3, "diskMiB": 0 });
        assert_eq!(in_use(&load), ["7 %", "25 %", "-"]);
        let members = [json!({ "name": "a", "load": load }), json!({ "name": "b" })];
        let (columns, row) = table(&members);
        assert_eq!((columns.len(), &row(&members[1])[5..]), (8, &["-", "-", "-"].map(str::to_owned)[..]));
    }

    #[test]
    fn only_namesakes_have_their_ids_beside_them() {
        let member = |name: &str, role: &str, peer: &str| json!({ "name": name, "role": role, "peer": peer, "free": "2 cores, 4 GiB of memory" });
        let alone = [member("m", "coordinator", "p1"), member("m", "worker", "p2")];
        let (columns, row) = table(&alone);
        assert_eq!(
            (columns.len(), row(&alone[1])),
            (5, ["m", "worker", "-", "-", "2 cores, 4 GiB"].map(str::to_owned).to_vec())
        );
        let namesakes = [member("m", "worker", "p1"), member("m", "worker", "p2")];
        assert_eq!(table(&namesakes).1(&namesakes[1]).last().unwrap(), "p2");
    }

    #[test]
    fn a_member_is_found_by_name_or_id_if_it_is_one() {
        let found = json!({ "members": [
            { "peer": "p1", "name": "a", "role": "worker", "state": "joined" },
            { "peer": "p2", "name": "b", "role": "coordinator", "state": null, "admitted": "Monday" },
            { "peer": "p3", "name": "b", "role": "worker", "state": "lost", "admitted": "Tuesday" },
        ] });
        let find = |wanted| find(&found, wanted, |peer| format!("lote host remove {peer}"));
        assert_eq!(find("a").unwrap(), "p1");
        assert_eq!(find("p3").unwrap(), "p3");
        assert!(find("c").unwrap_err().to_string().contains("host list"));
        assert_eq!(
            find("b").unwrap_err().to_string(),
            "2 members are called `b`. Say which one:\n  coordinator, a member since Monday:\n    lote host remove p2\n  \
             worker, lost, a member since Tuesday:\n    lote host remove p3"
        );
    }

    #[test]
    fn only_workers_are_drained_and_the_one_that_lives_is_meant() {
        let member = |peer: &str, name: &str, role: &str, state: &str| json!({ "peer": peer, "name": name, "role": role, "state": state });
        let all = [
            member("p1", "m", "coordinator", "-"),
            member("p2", "m", "worker", "lost"),
            member("p3", "m", "worker", "joined"),
            member("p4", "c", "coordinator", "-"),
            member("p5", "w", "worker", "lost"),
        ];
        for (name, expected) in [("m", "p3"), ("c", "p4"), ("w", "p5"), ("p1", "p1")] {
            let mut members = all.to_vec();
            keep_workers(&mut members, name);
            assert_eq!(find(&json!({ "members": members }), name, str::to_owned).unwrap(), expected);
        }
    }
}
