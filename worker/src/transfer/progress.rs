//! Tracks what the transfers of one attempt have achieved, and what keeps them waiting. Pure.
//!
//! Only Lote's own storage is tried without a limit on the count, so progress has to be finite. It
//! is a new highest offset for one file and destination, or the end of a file. The attempt's
//! stall clock (`attempt::stall`) reads the [`TransferReport`].

use std::collections::BTreeMap;

/// Whose fault the failure of a transfer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The task's files, names or rights are wrong, or storage outside the cluster has failed.
    User,
    /// The coordinators are full or busy. Running the task again would not help.
    Refused,
    /// A stream has broken or timed out, or a coordinator has had an error.
    Lote,
}

/// Why the latest try of a transfer has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    pub fault: Fault,
    pub is_timeout: bool,
    /// Names the file and the error.
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransferId(u64);

/// The state of an attempt's transfers at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransferReport {
    /// Changes with each progress.
    pub gains: u64,
    pub running: usize,
    /// How many of the running transfers are not expected to make progress now.
    pub excused: usize,
    /// The latest failure since the last progress.
    pub trouble: Option<Trouble>,
}

/// `D` names the destination of an upload.
#[derive(Debug)]
pub struct TransferProgress<D> {
    transfers: BTreeMap<TransferId, Transfer<D>>,
    begun_count: u64,
    gains: u64,
    trouble: Option<Trouble>,
}

#[derive(Debug)]
struct Transfer<D> {
    highest_offsets: BTreeMap<D, u64>,
    is_excused: bool,
}

impl<D> Default for TransferProgress<D> {
    fn default() -> Self {
        TransferProgress { transfers: BTreeMap::new(), begun_count: 0, gains: 0, trouble: None }
    }
}

impl<D: Ord> TransferProgress<D> {
    pub fn begin(&mut self) -> TransferId {
        let id = TransferId(self.begun_count);
        self.begun_count += 1;
        self.transfers.insert(id, Transfer { highest_offsets: BTreeMap::new(), is_excused: false });
        id
    }

    /// A transfer is excused while it waits for its turn, or cannot report its progress.
    pub(crate) fn set_excused(&mut self, id: TransferId, is_excused: bool) {
        if let Some(transfer) = self.transfers.get_mut(&id) {
            transfer.is_excused = is_excused;
        }
    }

    /// A try has reached this offset. It is excused until it has caught up with the earlier tries,
    /// because reading a large file again takes long.
    pub fn on_offset(&mut self, id: TransferId, destination: D, offset: u64) {
        let Some(transfer) = self.transfers.get_mut(&id) else { return };
        let highest = transfer.highest_offsets.entry(destination).or_default();

        transfer.is_excused = offset < *highest;
        if offset > *highest {
            *highest = offset;
            self.gain();
        }
    }

    /// Returns whether the transfer is to be tried again.
    pub fn on_failure(&mut self, id: TransferId, trouble: Trouble) -> bool {
        if trouble.fault == Fault::User {
            return false;
        }

        self.set_excused(id, false);
        self.trouble = Some(trouble);
        true
    }

    pub fn end(&mut self, id: TransferId) {
        self.transfers.remove(&id);
        self.gain();
    }

    pub fn report(&self) -> TransferReport {
        TransferReport {
            gains: self.gains,
            running: self.transfers.len(),
            excused: self.transfers.values().filter(|transfer| transfer.is_excused).count(),
            trouble: self.trouble.clone(),
        }
    }

    fn gain(&mut self) {
        self.gains += 1;
        self.trouble = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trouble(fault: Fault) -> Trouble {
        Trouble { fault, is_timeout: false, message: String::new() }
    }

    #[test]
    fn only_a_new_highest_offset_for_a_destination_is_progress() {
        let mut progress = TransferProgress::default();
        let id = progress.begin();

        for (destination, offset, gains, excused) in
            [('a', 5, 1, 0), ('a', 3, 1, 1), ('a', 5, 1, 0), ('a', 6, 2, 0), ('b', 1, 3, 0)]
        {
            progress.on_offset(id, destination, offset);
            let report = progress.report();
            assert_eq!((report.gains, report.excused), (gains, excused), "{destination} {offset}");
        }
    }

    #[test]
    fn only_a_users_fault_ends_the_tries() {
        let mut progress = TransferProgress::<()>::default();
        let id = progress.begin();
        assert!(!progress.on_failure(id, trouble(Fault::User)));

        for fault in [Fault::Refused, Fault::Lote].repeat(100) {
            progress.set_excused(id, true);
            assert!(progress.on_failure(id, trouble(fault)));

            let expected =
                TransferReport { gains: 0, running: 1, excused: 0, trouble: Some(trouble(fault)) };
            assert_eq!(progress.report(), expected);
        }

        progress.end(id);
        assert_eq!(progress.report(), TransferReport { gains: 1, ..TransferReport::default() });
    }
}
