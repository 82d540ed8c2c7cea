//! `lote status`: what a running cluster consists of and is doing.

use crate::client::Client;
use crate::duration::Seconds;
use crate::job;
use crate::output::{Column, Output, cell, table};
use anyhow::{Context, bail};
use lote_coordinator::replication::CLOCK_OFF_MS;
use lote_shared::words;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Data folder of the cluster
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = crate::member::folder::parser())]
    data_dir: PathBuf,
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    /// Print one line; exit with 0 if all is well, 1 if something is wrong, 2 if no coordinator answers
    #[arg(long)]
    check: bool,
    /// Wait until another coordinator can be stopped or replaced: all vote, and all files have their copies
    #[arg(long, conflicts_with = "check")]
    wait: bool,
    /// Wait no longer than this, e.g. 90s, 10m, 1h [default: no limit]
    #[arg(long, requires = "wait")]
    time_limit: Option<Seconds>,
}

pub fn main(arguments: Arguments) -> anyhow::Result<ExitCode> {
    let Arguments { data_dir, output, check, wait, time_limit } = arguments;
    let status = crate::block_on(async move {
        if wait { until_safe(&data_dir, time_limit).await } else { gather(&data_dir).await }
    })?;
    let status = match status {
        Err(error) if check => {
            println!("DOWN: {error:#}");
            return Ok(ExitCode::from(2));
        }
        status => status?,
    };
    match output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&status)?),
        Output::Text if check => println!("{}", health(&status)),
        Output::Text if wait => println!("the next coordinator can be stopped or replaced"),
        Output::Text => print(&status),
    }
    let is_wrong = check && status["health"]["isGood"] == false;
    Ok(if is_wrong { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Summarises the cluster's health in one line.
fn health(status: &Value) -> String {
    let problems = status["health"]["problems"].as_array().into_iter().flatten();
    let problems: Vec<&str> = problems.filter_map(Value::as_str).collect();
    if problems.is_empty() { "OK".to_owned() } else { format!("DEGRADED: {}", problems.join("; ")) }
}

/// Polls until maintenance is safe, and prints the reason for waiting whenever it changes.
async fn until_safe(data_dir: &Path, limit: Option<Seconds>) -> anyhow::Result<Value> {
    // Fail early only if there is no data folder. A starting coordinator has a folder but has not yet written its addresses.
    if !data_dir.exists() || crate::member::folder::is_none(data_dir) {
        Client::of_one(data_dir)?;
    }
    let mut said = String::new();
    let waiting = async {
        loop {
            let waits_for = match gather(data_dir).await {
                Ok(status) => match waits_for(&status)? {
                    None => return Ok(status),
                    Some(what) => what,
                },
                // Keep waiting after an error, because this coordinator may be the one that is being replaced.
                Err(error) => format!("{error:#}"),
            };
            if said != waits_for {
                eprintln!("lote: waiting: {waits_for}");
                said = waits_for;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let Some(Seconds(seconds)) = limit else { return waiting.await };
    match tokio::time::timeout(Duration::from_secs(seconds), waiting).await {
        Ok(status) => status,
        Err(_) => bail!("after {seconds} s it is not safe yet to stop or replace a coordinator: {said}"),
    }
}

/// Returns the reason why the next step of maintenance has to wait, if there is one.
fn waits_for(status: &Value) -> anyhow::Result<Option<String>> {
    let Some(waits_for) = status["health"]["waitsFor"].as_array() else {
        bail!(
            "the coordinator that answers is of an older build, which does not know whether files have their copies; \
             run this on a coordinator that is upgraded, or use `lote storage status`"
        );
    };
    let all: Vec<&str> = waits_for.iter().filter_map(Value::as_str).collect();
    Ok((!all.is_empty()).then(|| all.join("; ")))
}

/// Fetches the data for both the text and the JSON output.
async fn gather(data_dir: &Path) -> anyhow::Result<Value> {
    let client = Client::of_one(data_dir)?;
    let mut status = client.get("/lote/status").await.context("asking the coordinator")?;
    status["endpoints"] = json!({ "batch": client.batch_endpoint, "blob": client.blob_endpoint });
    status["account"] = json!(client.account);
    Ok(status)
}

fn items<'a>(status: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> {
    status[name].as_array().into_iter().flatten()
}

fn print(status: &Value) {
    println!("{}\n", health(status));
    println!("batch    {}", cell(&status["endpoints"]["batch"]));
    println!("blob     {}", cell(&status["endpoints"]["blob"]));
    println!("account  {}", cell(&status["account"]));
    let replica = &status["replica"];
    println!(
        "state    {}, {} of {} log entries applied",
        cell(&replica["role"]),
        cell(&replica["appliedIndex"]),
        cell(&replica["lastLogIndex"]),
    );
    println!("version  {}", crate::operate::upgrade::sentence(status));
    if !replica["snapshotTrouble"].is_null() {
        println!("         no new snapshot, tried again: {}", cell(&replica["snapshotTrouble"]));
    }
    if let Some(trouble) = replica["diskTrouble"].as_str() {
        println!("         it writes nothing: {trouble}");
    }
    println!("\n{}", coordinators(status));
    let clocks = status["clocks"]["offMs"].as_object().into_iter().flatten();
    for line in clocks.filter_map(|(member, off_ms)| wrong_clock(member, off_ms.as_i64()?)) {
        println!("\n{line}");
    }
    println!("\n{}", workers(status));
    for host in items(status, "hosts").filter(|host| host["drain"].is_object()) {
        let drain = &host["drain"];
        println!("drain of {} at {}: {}", cell(&host["name"]), cell(&drain["at"]), cell(&drain["reason"]));
    }
    println!("\n{}", pools(status));
    let jobs: Vec<Value> = items(status, "jobs").cloned().collect();
    println!("\n{}", if jobs.is_empty() { "no jobs".to_owned() } else { job::list::table(&jobs) });
    for line in items(status, "heldUp").chain(items(status, "notes")) {
        println!("\n{}", cell(line));
    }
}

fn coordinators(status: &Value) -> String {
    let row = |member: &Value| {
        let role = match (member["member"] == status["replica"]["leader"], member["voter"] == true) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let role = match (member["leaving"] == true, member["software"].is_null()) {
            (_, true) => format!("{role}, silent"),
            (true, false) => format!("{role}, leaving"),
            (false, false) => role.to_owned(),
        };
        vec![
            cell(&member["member"]),
            cell(&member["name"]),
            role,
            cell(&member["matchedIndex"]),
            cell(&member["software"]),
            crate::operate::upgrade::range(&member["supports"]),
            items(member, "addresses").map(cell).collect::<Vec<_>>().join(" "),
        ]
    };
    let members = items(status, "members").filter(|member| member["role"] == "coordinator");
    let columns = [
        Column::Whole("MEMBER"),
        Column::Name("COORDINATOR"),
        Column::Whole("ROLE"),
        Column::Number("LOG"),
        Column::Words("SOFTWARE"),
        Column::Number("SUPPORTS"),
        Column::Words("ADDRESSES"),
    ];
    table(&columns, &members.map(row).collect::<Vec<_>>())
}

fn workers(status: &Value) -> String {
    let row = |host: &Value| {
        let state = match [&host["silentMs"], &host["lostInMs"]].map(Value::as_u64) {
            [Some(silent), Some(0)] if host["state"] == "unknown" => {
                format!("silent for {}", words::age(silent))
            }
            [Some(silent), Some(left)] if host["state"] == "unknown" => {
                format!("silent for {}, lost in {}", words::age(silent), words::age(left))
            }
            _ => cell(&host["state"]),
        };
        let [name, cores, nodes, software] =
            ["name", "cores", "nodes", "software"].map(|member| cell(&host[member]));
        vec![name, state, cores, nodes, software]
    };
    let rows: Vec<Vec<String>> = items(status, "hosts").map(row).collect();
    let columns = [
        Column::Name("WORKER"),
        Column::Whole("STATE"),
        Column::Number("CORES"),
        Column::Number("NODES"),
        Column::Words("SOFTWARE"),
    ];
    if rows.is_empty() { "no workers".to_owned() } else { table(&columns, &rows) }
}

/// Formats the table of pools. A column for a problem appears only if some pool has that problem.
fn pools(status: &Value) -> String {
    let have = |member: &str| items(status, "pools").any(|pool| !pool[member].is_null() && pool[member] != 0);
    let (have_disabled, have_failed) = (have("disabled"), have("lastFailure"));
    let row = |pool: &Value| {
        let state = if pool["state"] == "active" { &pool["allocation"] } else { &pool["state"] };
        let mut row = vec![
            cell(&pool["pool"]),
            cell(state),
            format!("{} of {}", cell(&pool["nodes"]), cell(&pool["target"])),
        ];
        row.extend(have_disabled.then(|| cell(&pool["disabled"])));
        row.extend(have_failed.then(|| cell(&pool["lastFailure"])));
        row
    };
    let rows: Vec<Vec<String>> = items(status, "pools").map(row).collect();
    let mut columns = vec![Column::Name("POOL"), Column::Whole("STATE"), Column::Number("NODES")];
    columns.extend(have_disabled.then_some(Column::Number("DISABLED")));
    columns.extend(have_failed.then_some(Column::Words("LAST FAILURE")));
    if rows.is_empty() { "no pools".to_owned() } else { table(&columns, &rows) }
}

/// Returns a warning if a member's clock is too far from the median of all members.
fn wrong_clock(member: &str, off_ms: i64) -> Option<String> {
    let seconds = off_ms.unsigned_abs().div_ceil(1_000);
    let side = if off_ms > 0 { "ahead of" } else { "behind" };
    (off_ms.unsigned_abs() > CLOCK_OFF_MS).then(|| {
        format!(
            "The clock of member {member} is {seconds} s {side} the median of the members: it does not lead while \
             another can. Set it right."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_coordinator_has_said_to_be_safe_is_safe() {
        let said = |health: Value| waits_for(&json!({ "health": health })).unwrap();
        assert_eq!(said(json!({ "isGood": false, "problems": ["a worker is lost"], "waitsFor": [] })), None);
        assert_eq!(
            said(json!({ "waitsFor": ["c3 is silent", "a disk is full"] })).unwrap(),
            "c3 is silent; a disk is full"
        );
        let older = waits_for(&json!({ "health": { "isGood": true, "problems": [] } }));
        assert!(older.unwrap_err().to_string().contains("an older build"));
    }

    #[test]
    fn only_of_a_silent_worker_it_is_said_for_how_long() {
        let worker = |state| json!({ "name": "w", "state": state, "cores": 4, "nodes": 1, "software": "1", "silentMs": 40_000, "lostInMs": 14_000 });
        let shown = workers(&json!({ "hosts": [worker("joined"), worker("unknown")] }));
        let lines: Vec<String> =
            shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        let expected =
            ["WORKER STATE CORES NODES SOFTWARE", "w joined 4 1 1", "w silent for 40 s, lost in 14 s 4 1 1"];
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
            let said = wrong_clock("3", off_ms);
            assert_eq!(said.is_some(), expected.is_some(), "{off_ms}");
            assert!(said.unwrap_or_default().starts_with(expected.unwrap_or_default()), "{off_ms}");
        }
    }
}
