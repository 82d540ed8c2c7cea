//! `lote storage`: manages files and folders on the cluster, and verifies and repairs the chunks of all coordinators.

mod copy;
mod files;
mod place;

use anyhow::{Context, ensure};
use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use lote_client::Client;
use lote_client::options::{ClientOptions, client, show};
use lote_shared::model::file::COPIES_MAX;
use lote_terminal::duration::Seconds;
use lote_terminal::output::{Output, table};
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

/// Poll interval for running maintenance.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// How many polls in a row may fail.
const FAILS_MAX: u32 = 20;

#[derive(Debug, clap::Subcommand)]
pub enum Storage {
    /// List containers, or the files and folders in one.
    Ls {
        #[command(flatten)]
        common: ClientOptions,
        /// Path on the cluster, e.g. `box/results`
        #[arg(value_name = "CONTAINER[/PATH]")]
        place: Option<String>,
    },
    /// Copy files and folders to, from or within the cluster. Unchanged files are skipped, and an interrupted copy resumes.
    ///
    /// Paths on the cluster begin with a container: `lote storage cp results box/run-1`, `lote storage cp box/run-1 ./results`.
    Cp {
        #[command(flatten)]
        common: ClientOptions,
        /// Source. Write `./NAME` to force a local path, or `lote:NAME` for a path on the cluster
        from: String,
        /// Destination, in the same form. It receives the content of a source folder
        to: String,
    },
    /// Delete a file, a folder or a container.
    Rm {
        #[command(flatten)]
        common: ClientOptions,
        /// Path on the cluster, e.g. `box/results`
        #[arg(value_name = "CONTAINER[/PATH]")]
        place: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Print a link that opens one file for everybody who has it.
    #[command(alias = "url")]
    Link {
        #[command(flatten)]
        common: ClientOptions,
        /// File on the cluster, e.g. `box/picture.png`
        #[arg(value_name = "CONTAINER/FILE")]
        place: String,
        /// How long the link is valid, e.g. 12h or 7d
        #[arg(long, default_value = "7d")]
        expires: Seconds,
        /// End all links to files of the container instead
        #[arg(long)]
        revoke: bool,
    },
    /// Show stored content, its number of copies, content awaiting deletion, and running maintenance.
    Status {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Read all content on every coordinator and replace damaged parts from another copy.
    Verify {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Set the number of coordinators that store each file. Writes wait until they have it; missing copies are made at
    /// once.
    Copies {
        #[command(flatten)]
        common: ClientOptions,
        /// 1 to 9. Where there are fewer coordinators, each stores every file; a cluster has at most 5
        #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(COPIES_MAX)))]
        copies: u8,
    },
    /// Find content with too few copies and make the missing ones.
    Repair {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Free the space of deleted files now, which takes about half a minute; by itself it takes one to three hours.
    Free {
        #[command(flatten)]
        common: ClientOptions,
    },
}

/// Runs a command that works on files; returns `false` for any other command.
async fn of_files(command: &Storage) -> anyhow::Result<bool> {
    let done = |common: &ClientOptions, told: Value, text: String| {
        lote_terminal::output::say(common.output, &told, &text)
    };
    match command {
        Storage::Ls { common, place } => {
            files::list(&client(common)?, place.as_deref(), common.output).await?
        }
        Storage::Cp { common, from, to } => {
            let copied = copy::copy(&client(common)?, from, to).await?;
            let told = json!({ "files": copied.files, "bytes": copied.bytes, "same": copied.same });
            done(common, told, copied.to_string())?;
        }
        Storage::Rm { common, place, yes } => {
            let text = files::remove(&client(common)?, place, *yes).await?;
            done(common, json!({ "deleted": place }), text)?;
        }
        Storage::Link { common, place, revoke: true, .. } => {
            let text = files::revoke(&client(common)?, place).await?;
            done(common, json!({ "revoked": place }), text)?;
        }
        Storage::Link { common, place, expires, .. } => {
            let link = files::link(&client(common)?, place, *expires).await?;
            done(common, json!({ "link": link }), link.clone())?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

pub fn main(command: Storage) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(async move {
        if of_files(&command).await? {
            return Ok(ExitCode::SUCCESS);
        }
        let (common, work) = match &command {
            Storage::Status { common } => (common, None),
            Storage::Verify { common } => (common, Some(("verify", "verification"))),
            Storage::Repair { common } => (common, Some(("repair", "repair"))),
            Storage::Free { common } => (common, Some(("free", "collection"))),
            Storage::Copies { common, .. }
            | Storage::Ls { common, .. }
            | Storage::Cp { common, .. }
            | Storage::Rm { common, .. }
            | Storage::Link { common, .. } => (common, None),
        };
        let client = client(common)?;
        if let Storage::Copies { copies, .. } = &command {
            client.post("/lote/storage/copies", &json!({ "copies": copies })).await?;
        }
        let (before, status) = match work {
            None => (Value::Null, client.get("/lote/storage").await?),
            Some((path, member)) => follow(&client, path, member).await?,
        };
        match common.output {
            Output::Json => show(&status)?,
            Output::Text => {
                if matches!(command, Storage::Free { .. }) {
                    let freed = collected(&status).saturating_sub(collected(&before));
                    println!("freed    {}", BinaryBytes(freed));
                }
                println!("{}", text(&status));
            }
        }
        let whole = status["lost"].as_u64().unwrap_or(0) == 0;
        Ok(if work.is_none() || whole { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })?
}

/// The bytes that garbage collection has freed since the coordinators started.
fn collected(status: &Value) -> u64 {
    let all = status["coordinators"].as_array().into_iter().flatten();
    all.filter_map(|one| one["storage"]["collectedBytes"].as_u64()).sum()
}

/// Starts maintenance on all coordinators, and waits until every reachable one has finished. Returns the status before and after.
async fn follow(client: &Client, path: &str, member: &str) -> anyhow::Result<(Value, Value)> {
    let before = client.post(&format!("/lote/storage/{path}"), &json!({})).await?;
    let before: Value = serde_json::from_slice(&before).context("reading the answer")?;
    let finished = |status: &Value| -> Vec<(String, Value, bool, u64, u64)> {
        let all = status["coordinators"].as_array().into_iter().flatten();
        all.filter(|one| !one["storage"].is_null())
            .map(|one| {
                let pass = &one["storage"][member];
                let count = |name: &str| pass[name].as_u64().unwrap_or(0);
                let peer = one["peer"].as_str().unwrap_or_default().to_owned();
                let running = pass["running"].as_bool() == Some(true);
                (peer, pass["started"].clone(), running, count("done"), count("total"))
            })
            .collect()
    };
    let was = finished(&before);
    let all = before["coordinators"].as_array().into_iter().flatten();
    // Do not wait for older coordinators, which do not know this operation and never start it.
    let idle: Vec<&Value> = all.filter(|one| one["begun"] == false).map(|one| &one["peer"]).collect();
    // The bar is hidden without a terminal.
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} chunks")?);
    let mut fails = 0;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let status = match client.get("/lote/storage").await {
            Ok(status) => status,
            Err(error) => {
                fails += 1;
                ensure!(fails < FAILS_MAX, error.context("looking how far it is"));
                continue;
            }
        };
        fails = 0;
        let now = finished(&status);
        let (done, total) = now.iter().fold((0, 0), |sum, one| (sum.0 + one.3, sum.1 + one.4.max(one.3)));
        // If a maintenance run was already in progress, the requested run starts after it.
        let is_through = now.iter().all(|(peer, started, running, _, _)| {
            let earlier = was.iter().find(|one| one.0 == *peer);
            idle.iter().any(|idle| **idle == *peer)
                || (!running && earlier.is_none_or(|earlier| earlier.1 != *started))
        });
        bar.set_length(total);
        bar.set_position(done);
        if is_through {
            bar.finish_and_clear();
            return Ok((before, status));
        }
    }
}

fn text(status: &Value) -> String {
    let number = |value: &Value| value.as_u64().map_or("-".to_owned(), |number| number.to_string());
    let size = |value: &Value| value.as_u64().map_or("-".to_owned(), |bytes| BinaryBytes(bytes).to_string());
    let ratio = status["deduplicationRatio"].as_f64().map_or("-".to_owned(), |ratio| format!("{ratio:.2}"));
    let found = |name: &str| status[name].as_u64().unwrap_or(0) > 0;
    let is_unknown = status["areWhole"] == false && !found("underReplicated") && !found("lost");
    let mut lines = vec![
        format!("files    {}, {}", number(&status["files"]), size(&status["fileBytes"])),
        format!(
            "chunks   {}, {}, on {} coordinator(s) each ({} wanted); deduplication {ratio}",
            number(&status["chunks"]),
            size(&status["bytes"]),
            number(&status["copies"]),
            number(&status["copiesWanted"])
        ),
        format!(
            "unused   {}, {}, removed after the grace period",
            number(&status["unreferencedChunks"]),
            size(&status["unreferencedBytes"])
        ),
        format!(
            "trouble  {} with too few copies, {} lost, {} damaged and set aside{}",
            number(&status["underReplicated"]),
            number(&status["lost"]),
            number(&status["damaged"]),
            // The figure is known only after a full scan of the chunks since the last change of coordinators.
            if is_unknown { "; not everything has been looked at yet" } else { "" }
        ),
    ];
    let rows: Vec<Vec<String>> = status["coordinators"].as_array().into_iter().flatten().map(row).collect();
    lines.push(String::new());
    lines.push(table(&["COORDINATOR", "CHUNKS", "BYTES", "COLLECTION", "REPAIR", "VERIFICATION"], &rows));
    for one in status["coordinators"].as_array().into_iter().flatten() {
        for member in ["collection", "repair", "verification"] {
            if let Some(trouble) = one["storage"][member]["trouble"].as_str() {
                lines.push(format!("{} {member}: {trouble}", name(one)));
            }
        }
    }
    lines.join("\n")
}

fn name(one: &Value) -> String {
    one["name"].as_str().or(one["peer"].as_str()).unwrap_or("-").to_owned()
}

fn row(one: &Value) -> Vec<String> {
    let storage = &one["storage"];
    if storage.is_null() {
        return vec![name(one), "silent".to_owned()];
    }
    let pass = |pass: &Value| {
        if pass["running"].as_bool() == Some(true) {
            return format!("{} of {}", pass["done"], pass["total"]);
        }
        pass["finished"].as_str().unwrap_or("never").to_owned()
    };
    vec![
        name(one),
        storage["chunks"].to_string(),
        storage["bytes"].as_u64().map_or("-".to_owned(), |bytes| BinaryBytes(bytes).to_string()),
        pass(&storage["collection"]),
        pass(&storage["repair"]),
        pass(&storage["verification"]),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_things_in_words() {
        let idle = json!({ "running": false, "finished": "noon", "done": 3, "total": 3, "trouble": null });
        let busy =
            json!({ "running": true, "finished": null, "done": 1, "total": 3, "trouble": "c3 is silent" });
        let storage =
            json!({ "chunks": 3, "bytes": 2048, "collection": idle, "repair": busy, "verification": idle });
        let status = json!({
            "files": 2, "fileBytes": 4096, "copies": 2, "copiesWanted": 3, "chunks": 3, "bytes": 1_572_864,
            "unreferencedChunks": 0, "unreferencedBytes": 0, "underReplicated": 1, "lost": 0, "damaged": 0,
            "deduplicationRatio": 1.5,
            "coordinators": [{ "name": "c1", "storage": storage }, { "name": "c2", "storage": null }],
        });
        let text = text(&status);
        for expected in [
            "files    2, 4.00 KiB",
            "chunks   3, 1.50 MiB, on 2 coordinator(s) each (3 wanted); deduplication 1.50",
            "trouble  1 with too few copies, 0 lost",
            "c1           3       2.00 KiB  noon        1 of 3  noon",
            "c2           silent",
            "c1 repair: c3 is silent",
        ] {
            assert!(text.contains(expected), "{expected}\n{text}");
        }
    }
}
