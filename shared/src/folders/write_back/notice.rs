//! Tells the user of a Slurm job about conflicts in the job's error file, and finds the sent files
//! that the user has changed meanwhile.

use super::disk::growing_version;
use super::root::Root;
use crate::folders::index::{Content, Entry, Index, modified_ns};
use crate::folders::ledger::{DeliveryRecord, Ledger};
use crate::folders::plan::is_guarded;
use crate::folders::rule::{Access, Found};
use crate::folders::writers::Writers;
use lote_types::protocol::delivery::Delivery;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

/// Lists the files of the snapshot that now have a content which Lote did not write. A product of
/// their older content has a newer time than they have, so `make` would take it for current.
pub fn edited_files(root: &Root, snapshot: &Index, ledger: &Ledger) -> Vec<Vec<u8>> {
    let writers = Writers::default();
    let may_differ = |sent: &&Entry| {
        matches!(sent.content, Some(Content::File { .. }))
            && root.glance(&sent.path).is_ok_and(|now| {
                (now.len(), modified_ns(&now)) != (sent.length(), sent.modified_ns)
            })
    };

    let is_edited = |sent: &&Entry| {
        let Ok((Found::Present(here), _)) = root.look(&sent.path, &writers) else { return false };
        // A file that is being written, such as the log of the submitting script, is no source.
        here.access != Access::Blocked
            && Some(&here.content) != sent.content.as_ref()
            && !ledger.get(&sent.path).is_some_and(|record| record.describes(&here))
    };

    snapshot
        .entries
        .iter()
        .filter(may_differ)
        .filter(is_edited)
        .map(|sent| sent.path.clone())
        .collect()
}

/// The line for the error file. `shelf` is a folder with versions of this task, which may be from
/// an earlier attempt.
pub fn line(report: &Delivery, shelf: Option<String>) -> Option<String> {
    let text = if report.has_conflict() {
        report.differences().join(". ")
    } else {
        format!("conflict: versions from an earlier run of this job are in {}", shelf?)
    };
    Some(format!("lote: {}\n", text.replace(char::is_control, "?")))
}

/// Appends the line once, also if the delivery is repeated.
pub fn append(root: &Root, ledger: &mut Ledger, path: &[u8], line: &str) -> io::Result<()> {
    // The task's worker names the path, so only a file that a task wrote takes the line.
    let Some(record) = ledger.get(path).cloned() else { return Ok(()) };
    let (Found::Present(here), _) = root.look(path, &Writers::default())? else { return Ok(()) };
    if is_guarded(path) {
        return Ok(());
    }

    let mut file = root.open_to_append(path)?;
    let length = here.content.length();
    let mut end = vec![0; length.min(line.len() as u64) as usize];
    let start = length - end.len() as u64;
    file.read_exact_at(&mut end, start)?;
    if end == line.as_bytes() {
        return Ok(());
    }

    let separator = if end.last().is_none_or(|last| *last == b'\n') { "" } else { "\n" };
    file.write_all(format!("{separator}{line}").as_bytes())?;
    if record.describes(&here) {
        ledger.set(path, Some(DeliveryRecord { version: growing_version(&file)?, ..record }));
    }
    Ok(())
}
