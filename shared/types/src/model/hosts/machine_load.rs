//! The load of a worker's machine, including processes outside Lote.

use serde::{Deserialize, Serialize};

/// The smallest change, in percent, that a worker reports.
const REPORT_THRESHOLD_PERCENT: u32 = 5;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceUsage {
    pub used_mib: u64,
    pub all_mib: u64,
}

impl SpaceUsage {
    pub fn percent(self) -> u32 {
        let percent = self.used_mib.saturating_mul(100).checked_div(self.all_mib).unwrap_or(0);
        u32::try_from(percent.min(100)).unwrap_or(100)
    }

    fn differs(self, reported: SpaceUsage) -> bool {
        self.all_mib != reported.all_mib
            || self.percent().abs_diff(reported.percent()) >= REPORT_THRESHOLD_PERCENT
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineLoad {
    /// CPU usage, averaged over about a minute.
    pub cpu_percent: u32,
    pub memory: SpaceUsage,
    /// The usage of the disk that tasks write to.
    pub disk: SpaceUsage,
}

impl MachineLoad {
    /// Whether the load differs enough from `reported` to be reported.
    pub fn differs(&self, reported: &MachineLoad) -> bool {
        self.cpu_percent.abs_diff(reported.cpu_percent) >= REPORT_THRESHOLD_PERCENT
            || self.memory.differs(reported.memory)
            || self.disk.differs(reported.disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_changes_are_no_news() {
        let part = |used_mib| SpaceUsage { used_mib, all_mib: 1_000 };
        let reported = MachineLoad { cpu_percent: 50, memory: part(500), disk: part(900) };
        let with = |change: fn(&mut MachineLoad)| {
            let mut load = reported;
            change(&mut load);
            load.differs(&reported)
        };
        assert!(!with(|load| load.cpu_percent = 54) && with(|load| load.cpu_percent = 45));
        assert!(
            !with(|load| load.memory.used_mib = 549) && with(|load| load.memory.used_mib = 550)
        );
        assert!(!with(|load| load.disk.used_mib = 940) && with(|load| load.disk.all_mib = 2_000));
        assert_eq!(SpaceUsage::default().percent(), 0);
        assert_eq!(SpaceUsage { used_mib: u64::MAX, all_mib: 1 }.percent(), 100);
    }
}
