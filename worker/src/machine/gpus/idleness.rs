//! Follows how much each task uses its GPUs, and how long it has left them idle.

use super::{Gpu, GpuHold, OfferedGpus};
use crate::machine::ReservationHolder;
use lote_gpus::GpuReading;
use lote_types::model::GpuUsage;

const IDLE_AFTER_MS: u64 = 3_600_000;
/// An older reading says nothing about the load now.
const READING_VALID_MS: u64 = 30_000;

/// The use of a GPU by any process.
#[derive(Debug, Default)]
pub(super) struct CardActivity {
    /// When the GPU was last reserved or seen busy.
    busy_ms: u64,
    /// When the GPU was last sampled.
    read_ms: u64,
}

impl CardActivity {
    pub fn note_use(&mut self, now_ms: u64) {
        self.busy_ms = now_ms;
    }

    pub fn idle_ms(&self) -> Option<u64> {
        Some(self.read_ms.saturating_sub(self.busy_ms)).filter(|ms| *ms >= IDLE_AFTER_MS)
    }
}

/// The use of a GPU since one task reserved it.
#[derive(Debug, Default)]
pub(super) struct HoldActivity {
    /// When the task last received bytes through a tunnel; 0 if it has not.
    tunnel_input_ms: u64,
    load_sum: u64,
    sample_count: u64,
}

impl Gpu {
    pub(super) fn record_reading(&mut self, reading: GpuReading, now_ms: u64) {
        self.activity.read_ms = self.activity.read_ms.max(now_ms);

        // Treat an unknown load as busy. A change of the used memory shows work that was too short
        // for the samples of the load.
        if reading.load_percent != Some(0) || reading.used_mib != self.reading.used_mib {
            self.activity.busy_ms = self.activity.read_ms;
        }

        if let Some(load) = reading.load_percent {
            for hold in &mut self.holds {
                hold.activity.load_sum += u64::from(load);
                hold.activity.sample_count += 1;
            }
        }
        self.reading = reading;
    }
}

impl OfferedGpus {
    fn held_by(&self, holder: ReservationHolder) -> impl Iterator<Item = (&Gpu, &GpuHold)> {
        self.offered.iter().filter_map(move |gpu| {
            Some((gpu, gpu.holds.iter().find(|hold| hold.holder == holder)?))
        })
    }

    pub fn usage(&self, holder: ReservationHolder) -> Vec<GpuUsage> {
        let used = |(gpu, _): (&Gpu, &GpuHold)| {
            let GpuReading { load_percent, used_mib, all_mib, .. } = gpu.reading;
            GpuUsage {
                name: gpu.name.clone(),
                load_percent,
                used_mib,
                all_mib,
                idle_ms: gpu.activity.idle_ms(),
            }
        };
        self.held_by(holder).map(used).collect()
    }

    pub(in crate::machine) fn note_tunnel_input(&mut self, holder: ReservationHolder, now_ms: u64) {
        let holds = self.offered.iter_mut().flat_map(|gpu| &mut gpu.holds);
        for hold in holds.filter(|hold| hold.holder == holder) {
            hold.activity.tunnel_input_ms = now_ms;
        }
    }

    /// How long a task has used none of its GPUs, and received nothing through a tunnel; 0 if the
    /// load of a GPU is unknown.
    pub(in crate::machine) fn unused_ms(&self, holder: ReservationHolder, now_ms: u64) -> u64 {
        let unused_ms = |(gpu, hold): (&Gpu, &GpuHold)| {
            let is_idle = gpu.reading.load_percent == Some(0)
                && now_ms.saturating_sub(gpu.activity.read_ms) < READING_VALID_MS;
            let used_at_ms = gpu.activity.busy_ms.max(hold.activity.tunnel_input_ms);
            if is_idle { now_ms.saturating_sub(used_at_ms) } else { 0 }
        };
        self.held_by(holder).map(unused_ms).min().unwrap_or(0)
    }

    pub fn mean_load(&self, holder: ReservationHolder) -> Option<u64> {
        let activities = || self.held_by(holder).map(|(_, hold)| &hold.activity);
        let load_sum: u64 = activities().map(|activity| activity.load_sum).sum();
        load_sum.checked_div(activities().map(|activity| activity.sample_count).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::gpus::testing::{HOLDER, three};
    use lote_types::model::GpuProblem;

    #[test]
    fn a_change_of_used_memory_and_input_through_a_tunnel_are_use() {
        let mut gpus = three(false, None);
        gpus.reserve(&["0".to_owned()], HOLDER, 0);

        for (second, used_mib, has_input, unused_s) in [
            (10, 500, false, 0),
            (20, 500, false, 10),
            (30, 400, false, 0),
            (40, 400, true, 0),
            (50, 400, false, 10),
        ] {
            let now_ms = second * 1_000;
            let reading = GpuReading {
                load_percent: Some(0),
                used_mib: Some(used_mib),
                ..GpuReading::default()
            };
            gpus.offered[0].record_reading(reading, now_ms);
            if has_input {
                gpus.note_tunnel_input(HOLDER, now_ms);
            }

            assert_eq!(gpus.unused_ms(HOLDER, now_ms), unused_s * 1_000, "{second}");
        }
    }

    #[test]
    fn a_gpu_is_idle_an_hour_after_its_last_work() {
        let mut gpus = three(false, None);
        gpus.reserve(&["0".to_owned()], HOLDER, 0);
        for (minute, load, is_idle) in
            [(59, 0, false), (60, 0, true), (61, 100, false), (120, 0, false), (121, 0, true)]
        {
            gpus.offered[0].record_reading(
                GpuReading { load_percent: Some(load), ..GpuReading::default() },
                minute * 60_000,
            );
            let expected =
                Vec::from_iter(is_idle.then(|| ("0".to_owned(), GpuProblem::Idle(HOLDER.1))));
            assert_eq!(gpus.problems(|_| true), expected, "{minute}");
        }
        assert_eq!(gpus.mean_load(HOLDER), Some(20));
    }
}
