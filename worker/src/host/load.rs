//! Tells the leader how much of this machine is in use.

use crate::machine::{memory_mib, read_meminfo_mib};
use crate::session::outbox::HostOutbox;
use lote_shared::disk_monitor::DiskMonitor;
use lote_types::model::{MachineLoad, SpaceUsage};
use lote_types::protocol::host::HostMessage;
use procfs::{CpuTime, CurrentSI, KernelStats};
use std::time::Duration;

/// The interval between two load reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The polling interval: a new leader gets a load report within this time.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const MIB: u64 = 1024 * 1024;

/// Busy and total CPU time since the machine started, in kernel ticks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct CpuTicks {
    busy: u64,
    total: u64,
}

impl CpuTicks {
    fn now() -> std::io::Result<CpuTicks> {
        let CpuTime { user, nice, system, idle, iowait, irq, softirq, steal, .. } =
            KernelStats::current().map_err(std::io::Error::other)?.total;

        // The time of guests is part of the users' time.
        let busy = user + nice + system + [irq, softirq, steal].into_iter().flatten().sum::<u64>();
        Ok(CpuTicks { busy, total: busy + idle + iowait.unwrap_or(0) })
    }

    fn percent_since(self, before: CpuTicks) -> u32 {
        let busy = self.busy.saturating_sub(before.busy);
        let total = self.total.saturating_sub(before.total);
        u32::try_from((busy * 100).checked_div(total).unwrap_or(0).min(100)).unwrap_or(100)
    }
}

#[derive(Debug, Clone)]
pub struct LoadReporter {
    pub outgoing: HostOutbox,
    pub disk: DiskMonitor,
}

impl LoadReporter {
    fn measure(&self, cpu_percent: u32) -> std::io::Result<MachineLoad> {
        let all_mib = memory_mib();
        let available = read_meminfo_mib("MemAvailable")?;
        let memory = SpaceUsage { used_mib: all_mib.saturating_sub(available), all_mib };

        let space = self
            .disk
            .space()
            .ok_or_else(|| std::io::Error::other("the disk cannot be measured"))?;
        let disk = SpaceUsage {
            used_mib: space.total_bytes.saturating_sub(space.free_bytes) / MIB,
            all_mib: space.total_bytes / MIB,
        };

        Ok(MachineLoad { cpu_percent, memory, disk })
    }

    /// Sends a load report to the leader periodically, until the future is dropped.
    pub async fn run(self) {
        let mut last_ticks = CpuTicks::now().unwrap_or_default();
        let mut last_report = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let has_leader = self.outgoing.has_current_leader();
            if !has_leader
                || last_report
                    .is_some_and(|at: tokio::time::Instant| at.elapsed() < REPORT_INTERVAL)
            {
                // Without a leader, reset the interval, so that the next leader gets a report at
                // once.
                last_report = last_report.filter(|_| has_leader);
                continue;
            }

            let cpu_percent = CpuTicks::now()
                .map(|now| now.percent_since(std::mem::replace(&mut last_ticks, now)));
            match cpu_percent.and_then(|percent| self.measure(percent)) {
                Ok(load) => self.outgoing.push(HostMessage::Load(load)),
                Err(error) => tracing::warn!(%error, "could not measure this machine's load"),
            }
            last_report = Some(tokio::time::Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_the_busy_share_of_the_new_ticks() {
        let before = CpuTicks { busy: 200, total: 1_000 };
        let after = CpuTicks { busy: 275, total: 1_100 };
        assert_eq!((after.percent_since(before), before.percent_since(before)), (75, 0));
        assert!(CpuTicks::now().unwrap().busy > 0);
    }

    #[test]
    fn this_machine_has_a_load() {
        let folder = tempfile::tempdir().unwrap();
        let disk = DiskMonitor::start(folder.path()).unwrap();
        let watch = LoadReporter { outgoing: HostOutbox::new(), disk };
        let load = watch.measure(7).unwrap();
        assert!(
            load.memory.used_mib > 0 && load.memory.used_mib <= load.memory.all_mib,
            "{load:?}"
        );
        assert!(load.disk.used_mib <= load.disk.all_mib && load.disk.all_mib > 0, "{load:?}");
        assert_eq!(load.cpu_percent, 7);
    }
}
