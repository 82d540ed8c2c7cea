//! Decides a disk's state from the results of probes. It is pure.
//!
//! Time is counted in ticks, and never read from a clock. A suspended machine or a stopped process
//! does not tick, so a probe that spans such a pause does not look slow.

use lote_types::protocol::disk_health::DiskState;
use rustix::io::Errno;
use std::io;
use std::time::Duration;

pub(super) const TICK: Duration = Duration::from_secs(1);
const STALLED_AFTER_TICKS: u32 = 20;
const GOOD_PROBES_TO_HEAL: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct DiskVerdict {
    pub state: DiskState,
    /// Why the state is not good.
    pub cause: String,
    pub probes_finished: u64,
    /// How often the disk has become unreadable.
    pub outages: u64,
    /// For how long the pending probe has waited since the disk last completed a sync.
    pending_ticks: Option<u32>,
    consecutive_good_probes: u32,
}

impl DiskVerdict {
    pub fn probes_started(&self) -> u64 {
        self.probes_finished + u64::from(self.pending_ticks.is_some())
    }

    pub fn on_probe_started(&mut self) {
        self.pending_ticks = Some(0);
    }

    pub fn on_probe_finished(&mut self, result: &io::Result<()>) {
        self.pending_ticks = None;
        self.probes_finished += 1;

        if let Err(error) = result {
            if let Some(state) = state_after(error) {
                self.degrade(state, error.to_string());
            }
            return;
        }

        self.consecutive_good_probes = self.consecutive_good_probes.saturating_add(1);
        if self.consecutive_good_probes >= GOOD_PROBES_TO_HEAL {
            self.state = DiskState::Good;
            self.cause.clear();
        }
    }

    /// A disk that completes other syncs is busy, not stalled.
    pub fn on_sync_finished(&mut self) {
        if let Some(ticks) = &mut self.pending_ticks {
            *ticks = 0;
        }
    }

    pub fn on_tick(&mut self) {
        let Some(ticks) = &mut self.pending_ticks else { return };
        *ticks = ticks.saturating_add(1);

        if *ticks == STALLED_AFTER_TICKS {
            let seconds = (TICK * STALLED_AFTER_TICKS).as_secs();
            let cause = format!("a test write did not finish within {seconds} seconds");
            self.degrade(DiskState::Stalled, cause);
        }
    }

    fn degrade(&mut self, state: DiskState, cause: String) {
        self.outages += u64::from(self.state.is_readable() && !state.is_readable());
        self.state = state;
        self.cause = cause;
        self.consecutive_good_probes = 0;
    }
}

/// What a probe's error says about the disk; `None` if the process lacked another resource.
fn state_after(error: &io::Error) -> Option<DiskState> {
    match Errno::from_io_error(error) {
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => None,
        Some(Errno::NOSPC | Errno::DQUOT) => Some(DiskState::Full),
        Some(Errno::ROFS) => Some(DiskState::ReadOnly),
        _ => Some(DiskState::Failed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(verdict: &mut DiskVerdict, result: Result<(), Errno>) -> DiskState {
        verdict.on_probe_started();
        verdict.on_probe_finished(&result.map_err(io::Error::from));
        verdict.state
    }

    fn wait(verdict: &mut DiskVerdict, ticks: u32) -> DiskState {
        (0..ticks).for_each(|_| verdict.on_tick());
        verdict.state
    }

    #[test]
    fn one_error_decides_and_two_consecutive_good_probes_heal() {
        for (error, state) in [
            (Errno::IO, DiskState::Failed),
            (Errno::STALE, DiskState::Failed),
            (Errno::ROFS, DiskState::ReadOnly),
            (Errno::NOSPC, DiskState::Full),
            (Errno::DQUOT, DiskState::Full),
        ] {
            let mut verdict = DiskVerdict::default();
            for result in [Err(error), Ok(()), Err(error), Ok(())] {
                assert_eq!(probe(&mut verdict, result), state);
            }
            assert_eq!(probe(&mut verdict, Ok(())), DiskState::Good);
        }
    }

    #[test]
    fn a_lack_of_descriptors_or_memory_changes_no_verdict() {
        for error in [Errno::MFILE, Errno::NFILE, Errno::NOMEM] {
            let mut verdict = DiskVerdict::default();
            assert_eq!(probe(&mut verdict, Err(error)), DiskState::Good);
            for result in [Err(Errno::IO), Err(error), Err(error)] {
                assert_eq!(probe(&mut verdict, result), DiskState::Failed);
            }
        }
    }

    #[test]
    fn a_disk_stalls_only_while_a_probe_is_pending_and_no_sync_finishes() {
        let mut verdict = DiskVerdict::default();
        assert_eq!(wait(&mut verdict, 100), DiskState::Good);

        verdict.on_probe_started();
        assert_eq!(wait(&mut verdict, 19), DiskState::Good);
        verdict.on_sync_finished();
        assert_eq!(wait(&mut verdict, 19), DiskState::Good);
        assert_eq!(wait(&mut verdict, 1), DiskState::Stalled);

        verdict.on_probe_finished(&Ok(()));
        assert_eq!(verdict.state, DiskState::Stalled);
        assert_eq!(probe(&mut verdict, Ok(())), DiskState::Good);
    }
}
