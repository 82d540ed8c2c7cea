//! Shows, verifies, repairs and frees the chunks of all coordinators.

use anyhow::{Context, ensure};
use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use lote_api::storage::{ChunkStoreStatus, CoordinatorStorage, MaintenancePass, StorageStatus};
use lote_client::Client;
use lote_client::options::{ClientOptions, client};
use lote_terminal::output::{one_line, or_dash, say, table};
use serde::Deserialize;
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

const PATH: &str = "/lote/storage";
/// Poll interval for running maintenance.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// How many polls in a row may fail.
const FAILS_MAX: u32 = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Upkeep {
    Verify,
    Repair,
    Free,
}

impl Upkeep {
    fn route(self) -> &'static str {
        match self {
            Upkeep::Verify => "verify",
            Upkeep::Repair => "repair",
            Upkeep::Free => "free",
        }
    }

    /// `None` if the coordinator does not answer.
    fn pass_of(self, coordinator: &CoordinatorStorage) -> Option<&MaintenancePass> {
        let storage = coordinator.storage.as_ref()?;
        Some(match self {
            Upkeep::Verify => &storage.verification,
            Upkeep::Repair => &storage.repair,
            Upkeep::Free => &storage.collection,
        })
    }

    /// Whether the command need not wait for this coordinator any more. `before` is the answer to
    /// the request.
    fn is_finished(self, coordinator: &CoordinatorStorage, before: &StorageStatus) -> bool {
        let Some(pass) = self.pass_of(coordinator) else { return true };
        let earlier = before.coordinators.iter().find(|earlier| earlier.peer == coordinator.peer);
        // An older coordinator does not know this operation, and never starts it.
        if earlier.is_some_and(|earlier| earlier.begun == Some(false)) {
            return true;
        }

        // If a pass was already in progress, the requested pass starts after it.
        let earlier_pass = earlier.and_then(|earlier| self.pass_of(earlier));
        !pass.running && earlier_pass.is_none_or(|earlier| earlier.started != pass.started)
    }
}

pub async fn show_status(options: &ClientOptions) -> anyhow::Result<()> {
    let answer = client(options)?.get(PATH).await?;
    say(options.output, &answer, &text(&StorageStatus::deserialize(&answer)?))
}

/// Starts the work on all coordinators, and waits for its end. The exit code says whether chunks
/// are lost.
pub async fn run(options: &ClientOptions, work: Upkeep) -> anyhow::Result<ExitCode> {
    let client = client(options)?;
    let before = client.post(&format!("{PATH}/{}", work.route()), &json!({})).await?;
    let before = serde_json::from_slice(&before).context("reading the answer")?;
    let answer = follow(&client, work, &before).await?;

    let status = StorageStatus::deserialize(&answer)?;
    let mut text = text(&status);
    if work == Upkeep::Free {
        let freed = collected_bytes(&status).saturating_sub(collected_bytes(&before));
        text = format!("freed    {}\n{text}", BinaryBytes(freed));
    }
    say(options.output, &answer, &text)?;
    Ok(if status.lost == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The bytes that garbage collection has freed since the coordinators started.
fn collected_bytes(status: &StorageStatus) -> u64 {
    status
        .coordinators
        .iter()
        .flat_map(|one| &one.storage)
        .map(|storage| storage.collected_bytes)
        .sum()
}

/// Waits until every reachable coordinator has finished, and returns the last answer.
async fn follow(client: &Client, work: Upkeep, before: &StorageStatus) -> anyhow::Result<Value> {
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} chunks")?);
    let mut fails = 0;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let answer = match client.get(PATH).await {
            Ok(answer) => answer,
            Err(error) => {
                fails += 1;
                ensure!(fails < FAILS_MAX, error.context("asking for the progress"));
                continue;
            }
        };
        fails = 0;

        let StorageStatus { coordinators, .. } = StorageStatus::deserialize(&answer)?;
        if coordinators.iter().all(|coordinator| work.is_finished(coordinator, before)) {
            bar.finish_and_clear();
            return Ok(answer);
        }

        let passes = || coordinators.iter().filter_map(|coordinator| work.pass_of(coordinator));
        bar.set_length(passes().map(|pass| pass.total.max(pass.done)).sum());
        bar.set_position(passes().map(|pass| pass.done).sum());
    }
}

fn text(status: &StorageStatus) -> String {
    let ratio = or_dash(status.deduplication_ratio.map(|ratio| format!("{ratio:.2}")));
    // The figures are known only after a full scan of the chunks since the last change of
    // coordinators.
    let is_unknown =
        status.are_whole == Some(false) && status.under_replicated == 0 && status.lost == 0;
    let caveat = if is_unknown { "; not everything has been looked at yet" } else { "" };

    let mut lines = vec![
        format!("files    {}, {}", status.files, BinaryBytes(status.file_bytes)),
        format!(
            "chunks   {}, {}, on {} coordinator(s) each ({} wanted); deduplication {ratio}",
            status.chunks,
            BinaryBytes(status.bytes),
            status.copies,
            or_dash(status.copies_wanted)
        ),
        format!(
            "unused   {}, {}, removed after the grace period",
            status.unreferenced_chunks,
            BinaryBytes(status.unreferenced_bytes)
        ),
        format!(
            "trouble  {} with too few copies, {} lost, {} damaged and set aside{caveat}",
            status.under_replicated, status.lost, status.damaged
        ),
    ];

    let rows: Vec<Vec<String>> = status.coordinators.iter().map(row).collect();
    lines.push(String::new());
    lines.push(table(
        &["COORDINATOR", "CHUNKS", "BYTES", "COLLECTION", "REPAIR", "VERIFICATION"],
        &rows,
    ));

    for coordinator in &status.coordinators {
        for (work, pass) in coordinator.storage.iter().flat_map(passes) {
            lines.extend(
                pass.trouble.iter().map(|why| format!("{} {work}: {why}", name(coordinator))),
            );
        }
    }
    lines.join("\n")
}

fn passes(storage: &ChunkStoreStatus) -> [(&str, &MaintenancePass); 3] {
    [
        ("collection", &storage.collection),
        ("repair", &storage.repair),
        ("verification", &storage.verification),
    ]
}

fn name(coordinator: &CoordinatorStorage) -> String {
    one_line(coordinator.name.as_ref().unwrap_or(&coordinator.peer))
}

fn row(coordinator: &CoordinatorStorage) -> Vec<String> {
    let Some(storage) = &coordinator.storage else {
        return vec![name(coordinator), "silent".to_owned()];
    };

    let mut cells =
        vec![name(coordinator), storage.chunks.to_string(), BinaryBytes(storage.bytes).to_string()];
    for (_, pass) in passes(storage) {
        if pass.running {
            cells.push(format!("{} of {}", pass.done, pass.total));
        } else {
            cells.push(pass.finished.as_deref().unwrap_or("never").to_owned());
        }
    }
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_things_in_words() {
        let idle =
            json!({ "running": false, "finished": "noon", "done": 3, "total": 3, "trouble": null });
        let busy = json!({ "running": true, "finished": null, "done": 1, "total": 3, "trouble": "c3 is silent" });
        let storage = json!({ "chunks": 3, "bytes": 2048, "collection": idle, "repair": busy, "verification": idle });
        let status = json!({
            "files": 2, "fileBytes": 4096, "copies": 2, "copiesWanted": 3, "chunks": 3, "bytes": 1_572_864,
            "unreferencedChunks": 0, "unreferencedBytes": 0, "underReplicated": 1, "lost": 0, "damaged": 0,
            "deduplicationRatio": 1.5,
            "coordinators": [{ "name": "c1", "storage": storage }, { "name": "c2", "storage": null }],
        });
        let text = text(&StorageStatus::deserialize(&status).unwrap());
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
