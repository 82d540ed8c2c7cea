//! Tells the user of a Slurm job about conflicts in the job's error file, and finds the sent files
//! that the user has changed meanwhile.

use super::destination::growing_version;
use super::folder_descriptor::RootFolder;
use crate::snapshots::conflict_rule::{PathState, WriteAccess};
use crate::snapshots::delivery_ledger::{DeliveryLedger, DeliveryRecord};
use crate::snapshots::delivery_plan::is_protected;
use crate::snapshots::index::{EntryContent, TreeEntry, TreeIndex, modified_ns};
use crate::snapshots::open_writers::WriterDetector;
use lote_types::protocol::results_delivery::{Delivery, Remark};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

/// Lists the files of the snapshot that now have a content which Lote did not write. A product of
/// their older content has a newer time than they have, so `make` would take it for current.
pub fn edited_files(
    root: &RootFolder,
    snapshot: &TreeIndex,
    ledger: &DeliveryLedger,
) -> Vec<Vec<u8>> {
    let writers = WriterDetector::default();
    let may_differ = |sent: &&TreeEntry| {
        matches!(sent.content, Some(EntryContent::File { .. }))
            && root.quick_metadata(&sent.path).is_ok_and(|current| {
                (current.len(), modified_ns(&current)) != (sent.length(), sent.modified_ns)
            })
    };

    let is_edited = |sent: &&TreeEntry| {
        let Ok((PathState::Present(existing), _)) = root.inspect(&sent.path, &writers) else {
            return false;
        };
        // A file that is being written, such as the log of the submitting script, is no source.
        existing.access != WriteAccess::Blocked
            && Some(&existing.content) != sent.content.as_ref()
            && !ledger.get(&sent.path).is_some_and(|record| record.describes(&existing))
    };

    snapshot
        .entries
        .iter()
        .filter(may_differ)
        .filter(is_edited)
        .map(|sent| sent.path.clone())
        .collect()
}

/// The line for the error file. `conflict_folder` is a folder with versions of this task, which may
/// be from an earlier attempt.
pub fn conflict_line(report: &Delivery, conflict_folder: Option<String>) -> Option<String> {
    let has_stale_products = report.remarks.0.contains_key(&Remark::ChangedMeanwhile);
    let text = if report.has_conflict() || has_stale_products {
        report.differences().join(". ")
    } else {
        format!("files from an earlier run of this job are saved in {}", conflict_folder?)
    };
    Some(format!("lote: {}\n", text.replace(char::is_control, "?")))
}

/// Appends the line once, also if the delivery is repeated.
pub fn append(
    root: &RootFolder,
    ledger: &mut DeliveryLedger,
    path: &[u8],
    line: &str,
) -> io::Result<()> {
    // The task's worker names the path, so only a file that a task wrote takes the line.
    let Some(record) = ledger.get(path).cloned() else { return Ok(()) };
    let (PathState::Present(existing), _) = root.inspect(path, &WriterDetector::default())? else {
        return Ok(());
    };
    if is_protected(path) {
        return Ok(());
    }

    let mut file = root.open_to_append(path)?;
    let length = existing.content.length();
    let mut tail = vec![0; length.min(line.len() as u64) as usize];
    let start = length - tail.len() as u64;
    file.read_exact_at(&mut tail, start)?;
    if tail == line.as_bytes() {
        return Ok(());
    }

    let separator = if tail.last().is_none_or(|last| *last == b'\n') { "" } else { "\n" };
    file.write_all(format!("{separator}{line}").as_bytes())?;
    if record.describes(&existing) {
        ledger.set(path, Some(DeliveryRecord { version: growing_version(&file)?, ..record }));
    }
    Ok(())
}
