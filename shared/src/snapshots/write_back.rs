//! Writes a job's results into the user's folder, with the rights of the calling process. Blocking.
//!
//! [`super::deliver`] decides; this module acts. Every path is opened one component at a time from
//! the folder's descriptor, without following links.

mod conflict_folder;
mod conflict_notice;
mod destination;
mod draft;
mod folder_descriptor;
mod ledger_file;
mod permissions;
mod synced_files;

pub use draft::DRAFT_PREFIX;
pub use folder_descriptor::folder_identity;
pub use ledger_file::LedgerCache;
pub use permissions::has_acl;
pub use synced_files::SyncedFiles;

use super::archive;
use super::deliver::{ArrivingResult, deliver};
use super::index::TreeIndex;
use conflict_folder::ConflictFolder;
use destination::DiskFolder;
use folder_descriptor::RootFolder;
use ledger_file::LockedLedger;
use lote_types::protocol::results_delivery::{Delivery, Remark};
use lote_types::protocol::snapshot_results::{DeliveryTarget, ResultKind, ResultOrigin};
use std::io::{self, Read, Seek};
use std::path::Path;

/// A folder that is open for the results of one job. The user's other processes wait with their
/// results for the same folder.
pub struct WriteBack<'a> {
    root: RootFolder,
    target: &'a DeliveryTarget,
    snapshot: Option<&'a TreeIndex>,
    ledger: LockedLedger<'a>,
    /// The sent files that the user has changed since. They are looked for once.
    edited: Option<Vec<Vec<u8>>>,
}

impl<'a> WriteBack<'a> {
    /// `snapshot` lists the folder as the job got it.
    pub fn open(
        folder: &Path,
        target: &'a DeliveryTarget,
        snapshot: Option<&'a TreeIndex>,
        cache: &'a mut LedgerCache,
    ) -> io::Result<WriteBack<'a>> {
        let root = RootFolder::open(folder, target.identity)?;
        let ledger = cache.lock(target.home.as_deref().map(Path::new), folder);
        Ok(WriteBack { root, target, snapshot, ledger, edited: None })
    }

    /// Writes one result. Its files are durable after [`WriteBack::sync`].
    pub fn write(
        &mut self,
        mut tree: impl Read + Seek,
        origin: &ResultOrigin,
    ) -> io::Result<Delivery> {
        let (index, _) = archive::open(&mut tree)?;
        let mut origin = origin.clone();
        // A coordinator of version 11 does not name the kind.
        if index.is_interim && !origin.facts.kind.is_round() {
            origin.facts.kind = ResultKind::Output;
        }

        let arrival = ArrivingResult {
            index: &index,
            origin: &origin,
            snapshot: self.snapshot,
            now: self.target.now,
        };
        let conflict_folder = ConflictFolder::new(&self.target.job, &origin.author.task);
        let mut folder = DiskFolder::new(&self.root, tree, &conflict_folder);
        let report = deliver(&mut folder, self.ledger.ledger(), arrival);
        let report = folder.adjust_error.take().map_or(report, Err);
        let report = report.map(|report| self.add_notices(report, arrival, &conflict_folder));

        // A recorded file of a round that is missing counts as deleted by the user. So a power cut
        // must not take the file and leave its record.
        let synced = if arrival.kind() == ResultKind::Round { self.root.sync() } else { Ok(()) };

        // An interrupted delivery has changed files too.
        self.ledger.save();
        report.and_then(|report| synced.map(|()| report))
    }

    pub fn sync(&mut self) -> io::Result<()> {
        self.root.sync()
    }

    fn add_notices(
        &mut self,
        mut report: Delivery,
        arrival: ArrivingResult,
        conflict_folder: &ConflictFolder,
    ) -> Delivery {
        if arrival.kind().is_interim() {
            return report;
        }

        let has_products = arrival
            .index
            .entries
            .iter()
            .any(|entry| !entry.is_folder() && entry.log_from.is_none());

        if let Some(snapshot) = self.snapshot
            && has_products
            && self.ledger.is_stored()
        {
            let edited = self.edited.get_or_insert_with(|| {
                conflict_notice::edited_files(&self.root, snapshot, self.ledger.ledger())
            });
            for path in edited.iter() {
                if arrival.index.get(path).is_none_or(|entry| arrival.is_as_sent(entry)) {
                    report.note_remark(Remark::ChangedMeanwhile, path);
                }
            }
        }

        if report.conflicts.0 > 0 && self.target.home.is_some() && !self.ledger.is_stored() {
            report.remarks.note(Remark::NoRecord, b"");
        }

        if let Some(path) = &arrival.origin.facts.error_file
            && let Some(line) =
                conflict_notice::conflict_line(&report, conflict_folder.find_existing(&self.root))
        {
            // The job's state names the conflict too, so a file that takes no line does not hold
            // the results back.
            let _ =
                conflict_notice::append(&self.root, self.ledger.ledger(), path.as_bytes(), &line);
        }
        report
    }
}
