//! Shows, verifies, repairs and frees the chunks of all coordinators.

use anyhow::ensure;
use indicatif::{ProgressBar, ProgressStyle};
use lote_api::file_storage::storage::{
    ChunkStoreStatus, CoordinatorStorage, MaintenancePass, StorageStatus,
};
use lote_api::routes::{self, Route};
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client};
use lote_terminal::note;
use lote_terminal::output::{one_line, or_dash, print_result, table};
use lote_types::format;
use serde_json::Value;
use std::process::ExitCode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const POLL_FAILURES_MAX: u32 = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageOperation {
    Verify,
    Repair,
    Free,
}

impl StorageOperation {
    fn route(self) -> Route<(), StorageStatus, 0> {
        match self {
            StorageOperation::Verify => routes::VERIFY_STORAGE,
            StorageOperation::Repair => routes::REPAIR_STORAGE,
            StorageOperation::Free => routes::FREE_STORAGE,
        }
    }

    /// `None` if the coordinator does not answer.
    fn progress_at(self, coordinator: &CoordinatorStorage) -> Option<&MaintenancePass> {
        let storage = coordinator.storage.as_ref()?;
        Some(match self {
            StorageOperation::Verify => &storage.verification,
            StorageOperation::Repair => &storage.repair,
            StorageOperation::Free => &storage.collection,
        })
    }

    /// Whether the coordinator's last pass has failed, and it still cannot read its disk. A pass
    /// that hangs on that disk keeps the next one from starting.
    fn is_blocked(self, coordinator: &CoordinatorStorage, status: &StorageStatus) -> bool {
        let has_failed = |pass: &MaintenancePass| !pass.running && pass.trouble.is_some();
        self.progress_at(coordinator).is_some_and(has_failed)
            && has_unreadable_disk(coordinator, status)
    }

    /// Whether the command need not wait for this coordinator any more. `before` is the answer to
    /// the request.
    fn is_finished(self, coordinator: &CoordinatorStorage, before: &StorageStatus) -> bool {
        let Some(pass) = self.progress_at(coordinator) else { return true };
        let earlier = before.coordinators.iter().find(|earlier| earlier.peer == coordinator.peer);
        // A coordinator that did not get the request never starts the operation.
        if earlier.is_some_and(|earlier| earlier.begun == Some(false)) {
            return true;
        }

        // If a pass was already in progress, the requested pass starts after it.
        let earlier_pass = earlier.and_then(|earlier| self.progress_at(earlier));
        !pass.running && earlier_pass.is_none_or(|earlier| earlier.started != pass.started)
    }
}

pub async fn show_status(options: &ClientOptions) -> anyhow::Result<()> {
    let response = client(options)?.call(routes::STORAGE_STATUS).await?;
    print_result(options.output, &response.json()?, &render_status(&response.read()?))
}

/// Starts the work on all coordinators, and waits for its end. The exit code says whether chunks
/// are lost or unreachable, or could not be verified or repaired.
pub async fn run(options: &ClientOptions, operation: StorageOperation) -> anyhow::Result<ExitCode> {
    let client = client(options)?;
    let (before, mut response) = perform(&client, operation).await?;

    let mut after_verification = None;
    if operation == StorageOperation::Verify {
        after_verification = Some(routes::STORAGE_STATUS.decode(&response)?);
        // Only repair finds the chunks that are gone, and other copies of the bad ones.
        (_, response) = perform(&client, StorageOperation::Repair).await?;
    }
    if operation != StorageOperation::Free {
        response = repeat_repair(&client, response).await?;
    }

    let status = routes::STORAGE_STATUS.decode(&response)?;
    let mut text = render_status(&status);
    if operation == StorageOperation::Free {
        let freed = collected_bytes(&status).saturating_sub(collected_bytes(&before));
        text = format!("freed    {}\n{text}", format::size(freed));
    }
    print_result(options.output, &response, &text)?;

    let unverified = after_verification
        .map_or_else(Vec::new, |after| unverified_coordinators(&before, &after, &status));
    for name in &unverified {
        note!(
            "coordinator {name} could not verify all of its stored files; check the disk of its \
             folder `coordinator/chunks`, and verify again before you delete any lost file"
        );
    }
    let failure = match operation {
        StorageOperation::Verify | StorageOperation::Repair => repair_failure(&status),
        StorageOperation::Free => collection_failure(&status),
    };
    if let Some(failure) = failure {
        note!("{failure}");
    }

    let has_unreachable = status.unreachable > 0 && operation != StorageOperation::Free;
    let is_sound =
        status.lost == 0 && !has_unreachable && unverified.is_empty() && failure.is_none();
    Ok(if is_sound { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Repairs again for as long as that helps. Each coordinator counts while the others still copy, so
/// only the next pass sees their copies. Takes and returns the answer after a repair.
async fn repeat_repair(client: &Client, mut response: Value) -> anyhow::Result<Value> {
    let mut previous_short = None;
    loop {
        let status = routes::STORAGE_STATUS.decode(&response)?;
        let has_progressed = previous_short.is_none_or(|short| status.under_replicated < short);
        if repair_failure(&status).is_none() || !has_progressed {
            return Ok(response);
        }

        previous_short = Some(status.under_replicated);
        (_, response) = perform(client, StorageOperation::Repair).await?;
    }
}

/// What a repair has left undone. Copies that wait for a silent coordinator are no failure.
fn repair_failure(status: &StorageStatus) -> Option<&'static str> {
    let do_all_answer = status.silent_coordinators.is_empty()
        && status.coordinators.iter().all(|coordinator| coordinator.storage.is_some());

    if status.coordinators.iter().any(|coordinator| has_unreadable_disk(coordinator, status)) {
        Some("could not count the copies on a coordinator that answers; see `lote status`")
    } else if status.has_count_failed {
        Some("could not count all copies of the stored files; see `lote status`, and try again")
    } else if status.under_replicated > 0 && do_all_answer {
        Some(
            "could not make all missing copies, although every coordinator answers; see `lote \
             status` for full or faulty disks",
        )
    } else {
        None
    }
}

fn collection_failure(status: &StorageStatus) -> Option<&'static str> {
    let is_blocked = |coordinator| StorageOperation::Free.is_blocked(coordinator, status);
    status.coordinators.iter().any(is_blocked).then_some(
        "could not free space on a coordinator that cannot read its storage disk; see `lote status`",
    )
}

fn has_unreadable_disk(coordinator: &CoordinatorStorage, status: &StorageStatus) -> bool {
    coordinator.storage.is_some()
        && status.silent_coordinators.contains(&coordinator_name(coordinator))
}

/// The names of the coordinators whose verification has failed, and of those that answer at the end
/// but have missed it. `before` and `after` are the statuses around the verification.
fn unverified_coordinators(
    before: &StorageStatus,
    after: &StorageStatus,
    end: &StorageStatus,
) -> Vec<String> {
    let is_unverified = |coordinator: &&CoordinatorStorage| {
        let [earlier, later] = [before, after].map(|status| {
            let same = status.coordinators.iter().find(|other| other.peer == coordinator.peer);
            same.and_then(|same| StorageOperation::Verify.progress_at(same))
        });

        // A restart forgets the pass.
        let has_run = earlier.is_some() && later.is_some_and(|pass| pass.started.is_some());
        later.is_some_and(|pass| pass.trouble.is_some())
            || (coordinator.storage.is_some() && !has_run)
    };
    end.coordinators.iter().filter(is_unverified).map(coordinator_name).collect()
}

/// Returns the status before the work, and the answer after it.
async fn perform(
    client: &Client,
    operation: StorageOperation,
) -> anyhow::Result<(StorageStatus, Value)> {
    let before = client.ask(operation.route()).await?;
    let response = wait_until_finished(client, operation, &before).await?;
    Ok((before, response))
}

/// The bytes that garbage collection has freed since the coordinators started.
fn collected_bytes(status: &StorageStatus) -> u64 {
    status
        .coordinators
        .iter()
        .flat_map(|coordinator| &coordinator.storage)
        .map(|storage| storage.collected_bytes)
        .sum()
}

/// Waits until every coordinator that can work has finished, and returns the last answer.
async fn wait_until_finished(
    client: &Client,
    operation: StorageOperation,
    before: &StorageStatus,
) -> anyhow::Result<Value> {
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} chunks")?);
    let mut failures = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let response = match client.call(routes::STORAGE_STATUS).await {
            Ok(response) => response.json()?,
            Err(error) => {
                failures += 1;
                ensure!(
                    failures < POLL_FAILURES_MAX,
                    error.context("could not fetch the progress")
                );
                continue;
            }
        };
        failures = 0;

        let status = routes::STORAGE_STATUS.decode(&response)?;
        let coordinators = &status.coordinators;
        let has_ended = |coordinator| {
            operation.is_finished(coordinator, before) || operation.is_blocked(coordinator, &status)
        };
        if coordinators.iter().all(has_ended) {
            bar.finish_and_clear();
            return Ok(response);
        }

        let passes =
            || coordinators.iter().filter_map(|coordinator| operation.progress_at(coordinator));
        bar.set_length(passes().map(|pass| pass.total.max(pass.done)).sum());
        bar.set_position(passes().map(|pass| pass.done).sum());
    }
}

fn render_status(status: &StorageStatus) -> String {
    let ratio = or_dash(status.deduplication_ratio.map(|ratio| format!("{ratio:.2}")));
    // The figures are known only after a count since the last restart, fault or change.
    let is_unknown =
        status.are_whole == Some(false) && status.under_replicated == 0 && status.lost == 0;
    let caveat = if is_unknown { "; not all chunks have been checked yet" } else { "" };

    let noun = if status.copies == 1 { "coordinator" } else { "coordinators" };

    let mut lines = vec![
        format!("files    {}, {}", status.files, format::size(status.file_bytes)),
        format!(
            "chunks   {}, {}, each stored on {} {noun} (target: {}); deduplication ratio {ratio}",
            status.chunks,
            format::size(status.bytes),
            status.copies,
            or_dash(status.copies_wanted)
        ),
        format!(
            "unused   {} chunks, {}, which will be deleted after a grace period",
            status.unreferenced_chunks,
            format::size(status.unreferenced_bytes)
        ),
        format!(
            "problems {} chunks with too few copies, {} lost, {} corrupt and quarantined{caveat}",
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
        for (operation, pass) in coordinator.storage.iter().flat_map(passes) {
            lines.extend(
                pass.trouble.iter().map(|reason| {
                    format!("{} {operation}: {reason}", coordinator_name(coordinator))
                }),
            );
        }
    }
    lines.extend(describe_space(status));
    lines.extend(describe_unreachable_chunks(status));
    lines.extend(describe_lost_files(status));
    lines.join("\n")
}

fn describe_space(status: &StorageStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(room_bytes) = status.room_bytes {
        lines.push(format!(
            "\nthere is room for {} more, with all copies",
            format::size(room_bytes)
        ));
    }

    for coordinator in &status.coordinators {
        let Some(storage) = &coordinator.storage else { continue };
        let Some(spare_bytes) = storage.spare_bytes else { continue };
        let refusal =
            storage.last_refusal.as_ref().map(|at| format!(", and last refused an upload at {at}"));
        lines.push(format!(
            "  {} accepts {} more{}",
            coordinator_name(coordinator),
            format::size(spare_bytes),
            refusal.unwrap_or_default()
        ));
    }

    lines.extend(status.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines
}

fn describe_unreachable_chunks(status: &StorageStatus) -> Option<String> {
    (status.unreachable > 0).then(|| {
        format!(
            "\n{} chunks are unreachable without coordinator {}; start what is down, and repair \
             faulty disks",
            status.unreachable,
            one_line(&status.silent_coordinators.join(", "))
        )
    })
}

fn describe_lost_files(status: &StorageStatus) -> Vec<String> {
    if status.lost_files.is_empty() {
        return Vec::new();
    }

    let mut lines = vec!["\nthese files are lost; upload them again, or delete them:".to_owned()];
    for file in &status.lost_files {
        let remark = if file.blocks_collection { ", which blocks garbage collection" } else { "" };
        lines.push(format!("  {file}{remark}"));
    }

    let unnamed = status.lost_file_count.saturating_sub(status.lost_files.len());
    if unnamed > 0 {
        lines.push(format!("  and {unnamed} more"));
    }
    lines
}

fn passes(storage: &ChunkStoreStatus) -> [(&str, &MaintenancePass); 3] {
    [
        ("collection", &storage.collection),
        ("repair", &storage.repair),
        ("verification", &storage.verification),
    ]
}

fn coordinator_name(coordinator: &CoordinatorStorage) -> String {
    one_line(coordinator.name.as_ref().unwrap_or(&coordinator.peer))
}

fn row(coordinator: &CoordinatorStorage) -> Vec<String> {
    let Some(storage) = &coordinator.storage else {
        return vec![coordinator_name(coordinator), "not responding".to_owned()];
    };

    let mut cells = vec![
        coordinator_name(coordinator),
        storage.chunks.to_string(),
        format::size(storage.bytes),
    ];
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
    use serde::Deserialize;
    use serde_json::json;

    #[test]
    fn a_coordinator_that_answers_at_the_end_must_have_verified_its_files() {
        let [silent, restarted, done] =
            [Value::Null, json!({}), json!({ "verification": { "started": "noon" } })].map(|own| {
                let status = json!({ "coordinators": [{ "peer": "b", "storage": own }] });
                StorageStatus::deserialize(status).unwrap()
            });

        assert!(unverified_coordinators(&restarted, &done, &done).is_empty());
        assert!(unverified_coordinators(&done, &silent, &silent).is_empty());
        assert_eq!(unverified_coordinators(&done, &restarted, &restarted), ["b"]);
        assert_eq!(unverified_coordinators(&done, &silent, &done), ["b"]);
        assert_eq!(unverified_coordinators(&silent, &done, &done), ["b"]);
    }

    #[test]
    fn only_a_failed_pass_on_a_disk_that_is_still_unreadable_is_blocked() {
        let failure = |is_running: bool, silent: &[&str]| {
            let collection = json!({ "running": is_running, "trouble": "the disk hangs" });
            let coordinator = json!({ "peer": "b", "storage": { "collection": collection } });
            let status = json!({ "coordinators": [coordinator], "silentCoordinators": silent });
            collection_failure(&StorageStatus::deserialize(status).unwrap())
        };

        assert!(failure(false, &["b"]).is_some());
        assert!(failure(false, &[]).is_none());
        assert!(failure(true, &["b"]).is_none());
    }

    #[test]
    fn the_state_of_things_in_words() {
        let idle =
            json!({ "running": false, "finished": "noon", "done": 3, "total": 3, "trouble": null });
        let busy = json!({
            "running": true,
            "finished": null,
            "done": 1,
            "total": 3,
            "trouble": "c3 is silent",
        });
        let storage = json!({
            "chunks": 3,
            "bytes": 2048,
            "collection": idle,
            "repair": busy,
            "verification": idle,
        });
        let status = json!({
            "files": 2,
            "fileBytes": 4096,
            "copies": 2,
            "copiesWanted": 3,
            "chunks": 3,
            "bytes": 1_572_864,
            "unreferencedChunks": 0,
            "unreferencedBytes": 0,
            "underReplicated": 1,
            "lost": 0,
            "damaged": 0,
            "deduplicationRatio": 1.5,
            "coordinators": [
                { "name": "c1", "storage": storage },
                { "name": "c2", "storage": null },
            ],
        });
        let text = render_status(&StorageStatus::deserialize(&status).unwrap());
        for expected in [
            "files    2, 4.0 KiB",
            "chunks   3, 1.5 MiB, each stored on 2 coordinators (target: 3)",
            "deduplication ratio 1.50",
            "problems 1 chunks with too few copies, 0 lost",
            "2.0 KiB  noon        1 of 3  noon",
            "c2           not responding",
            "c1 repair: c3 is silent",
        ] {
            assert!(text.contains(expected), "{expected}\n{text}");
        }
    }
}
