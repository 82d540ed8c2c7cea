//! The processor, memory and GPU usage of one attempt over time.
//!
//! A worker adds samples while the attempt runs, and stores the series as JSON. A full series is
//! thinned by merging neighbouring points, which changes neither a peak nor a mean.

use super::usage::GpuUsage;
use crate::model::resources::Resources;
use crate::spec::is_default;
use serde::{Deserialize, Serialize};

/// The samples of one attempt on one machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UsageSeries {
    /// What the attempt has reserved on the machine.
    pub reserved: Resources,
    /// The memory of the attempt's smallest GPU.
    #[serde(rename = "gpuMemoryMiB")]
    pub gpu_memory_mib: Option<u64>,
    /// Each point begins where the previous one ends, and the first at the attempt's start.
    pub points: Vec<UsagePoint>,
    /// The time that a point must cover before the next one begins.
    step_ms: u64,
    /// The processor time at the latest sample.
    cpu_ms: u64,
    /// [`UsageSample::high_water_mib`] of the latest sample.
    #[serde(rename = "highWaterMiB")]
    high_water_mib: u64,
}

/// The usage during a period of an attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UsagePoint {
    pub length_ms: u64,
    /// 100 means one fully busy core.
    pub cpu_percent: UsageLevel,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: UsageLevel,
    /// The mean load of the attempt's GPUs.
    #[serde(skip_serializing_if = "is_default")]
    pub gpu_percent: UsageLevel,
    /// The memory in use on the attempt's fullest GPU.
    #[serde(rename = "gpuMemoryMiB", skip_serializing_if = "is_default")]
    pub gpu_memory_mib: UsageLevel,
}

/// The peak and the mean of one quantity during a period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UsageLevel {
    pub peak: u64,
    /// The sum of each sample's value times its length.
    weighted_sum: u64,
    measured_ms: u64,
}

/// One measurement of a running attempt.
#[derive(Debug, Clone, Copy, Default)]
pub struct UsageSample<'a> {
    /// The time since the attempt's start.
    pub at_ms: u64,
    /// The processor time so far.
    pub cpu_ms: u64,
    pub memory_mib: u64,
    /// The highest resident size that one of the processes has had. It includes files that were
    /// mapped at the time, so the points do not use it.
    pub high_water_mib: u64,
    /// The mapped files in that process's present resident size. They do not count as its memory.
    pub mapped_mib: u64,
    pub gpus: &'a [GpuUsage],
}

impl UsageSeries {
    /// The maximum number of points in a series.
    pub const POINTS_MAX: usize = 200;
    /// A series is stored only once it covers this time, so that short tasks cost no disk space.
    pub const STORED_AFTER_MS: u64 = 10_000;

    pub fn new(reserved: Resources) -> UsageSeries {
        UsageSeries { reserved, ..UsageSeries::default() }
    }

    /// Adds a sample, which stands for the whole time since the previous one. Returns whether it
    /// began a new point.
    pub fn add(&mut self, sample: UsageSample<'_>) -> bool {
        let length_ms = sample.at_ms.saturating_sub(self.length_ms());
        if length_ms == 0 {
            return false;
        }

        // The sum falls when a process ends whose parent is not in the attempt.
        let cpu_ms = sample.cpu_ms.saturating_sub(self.cpu_ms);
        self.cpu_ms = sample.cpu_ms;
        self.gpu_memory_mib =
            sample.gpus.iter().filter_map(|gpu| gpu.all_mib).min().or(self.gpu_memory_mib);

        self.high_water_mib = sample.high_water_mib;

        let loads = sample.gpus.iter().filter_map(|gpu| gpu.load_percent).map(u64::from);
        let gpu_percent = loads.clone().sum::<u64>().checked_div(loads.count() as u64);
        let gpu_memory_mib = sample.gpus.iter().filter_map(|gpu| gpu.used_mib).max();
        let level = |value: u64| UsageLevel::constant(value, length_ms);
        let point = UsagePoint {
            length_ms,
            cpu_percent: level(cpu_ms.saturating_mul(100) / length_ms),
            memory_mib: level(sample.memory_mib),
            gpu_percent: gpu_percent.map(level).unwrap_or_default(),
            gpu_memory_mib: gpu_memory_mib.map(level).unwrap_or_default(),
        };

        if let Some(last) = self.points.last_mut().filter(|last| last.length_ms < self.step_ms) {
            *last = last.merged(&point);
            return false;
        }
        if self.points.len() >= UsageSeries::POINTS_MAX {
            self.thin();
        }
        self.points.push(point);
        true
    }

    /// Halves the number of points, and makes later points as long as the merged ones.
    fn thin(&mut self) {
        self.points = self.points.chunks(2).map(UsagePoint::sum).collect();
        self.step_ms = self.length_ms() / self.points.len() as u64;
    }

    /// The time from the attempt's start to the latest sample.
    pub fn length_ms(&self) -> u64 {
        self.points.iter().map(|point| point.length_ms).fold(0, u64::saturating_add)
    }

    /// The peaks and means of the whole series.
    pub fn total(&self) -> UsagePoint {
        UsagePoint::sum(&self.points)
    }
}

impl UsagePoint {
    /// The peaks and means over all these periods.
    pub fn sum(points: &[UsagePoint]) -> UsagePoint {
        points.iter().fold(UsagePoint::default(), |sum, point| sum.merged(point))
    }

    fn merged(&self, other: &UsagePoint) -> UsagePoint {
        UsagePoint {
            length_ms: self.length_ms.saturating_add(other.length_ms),
            cpu_percent: self.cpu_percent.merged(other.cpu_percent),
            memory_mib: self.memory_mib.merged(other.memory_mib),
            gpu_percent: self.gpu_percent.merged(other.gpu_percent),
            gpu_memory_mib: self.gpu_memory_mib.merged(other.gpu_memory_mib),
        }
    }
}

impl UsageLevel {
    fn constant(value: u64, measured_ms: u64) -> UsageLevel {
        UsageLevel { peak: value, weighted_sum: value.saturating_mul(measured_ms), measured_ms }
    }

    fn merged(self, other: UsageLevel) -> UsageLevel {
        UsageLevel {
            peak: self.peak.max(other.peak),
            weighted_sum: self.weighted_sum.saturating_add(other.weighted_sum),
            measured_ms: self.measured_ms.saturating_add(other.measured_ms),
        }
    }

    /// The mean over time; `None` if the quantity was not measured.
    pub fn mean(self) -> Option<u64> {
        self.weighted_sum.checked_div(self.measured_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at_ms: u64, cpu_ms: u64, memory_mib: u64) -> UsageSample<'static> {
        UsageSample { at_ms, cpu_ms, memory_mib, ..UsageSample::default() }
    }

    #[test]
    fn a_long_series_stays_bounded_and_keeps_its_peaks_and_means() {
        let mut series = UsageSeries::default();
        let mut cpu_ms = 0;
        for number in 1..=50_000 {
            let is_spike = number == 777;
            cpu_ms += if is_spike { 16_000 } else { 2_000 };
            series.add(sample(number * 2_000, cpu_ms, if is_spike { 9_000 } else { 100 }));
            assert!(series.points.len() <= UsageSeries::POINTS_MAX);
        }

        let total = series.total();
        assert_eq!(total.length_ms, 100_000_000);
        assert_eq!((total.cpu_percent.peak, total.cpu_percent.mean()), (800, Some(100)));
        assert_eq!((total.memory_mib.peak, total.memory_mib.mean()), (9_000, Some(100)));
        assert_eq!(total.gpu_percent.mean(), None);

        let longest_ms = series.points.iter().map(|point| point.length_ms).max().unwrap();
        assert!(longest_ms < total.length_ms / 50, "old points are as detailed as new ones");
    }

    #[test]
    fn a_file_that_was_mapped_between_two_samples_is_no_peak() {
        let mut series = UsageSeries::default();
        for (at_ms, high_water_mib) in [(2_000, 130), (4_000, 930), (6_000, 930)] {
            series.add(UsageSample { high_water_mib, mapped_mib: 30, ..sample(at_ms, 0, 100) });
        }

        let peaks: Vec<u64> = series.points.iter().map(|point| point.memory_mib.peak).collect();
        assert_eq!((peaks, series.total().memory_mib.mean()), (vec![100, 100, 100], Some(100)));
    }

    #[test]
    fn a_stored_series_continues_after_a_gap() {
        let mut series = UsageSeries::default();
        series.add(sample(2_000, 4_000, 1));
        let stored = serde_json::to_string(&series).unwrap();

        let mut series: UsageSeries = serde_json::from_str(&stored).unwrap();
        series.add(sample(62_000, 34_000, 1));
        series.add(sample(64_000, 1_000, 1));
        let peaks: Vec<u64> = series.points.iter().map(|point| point.cpu_percent.peak).collect();
        assert_eq!(peaks, [200, 50, 0]);
    }

    #[test]
    fn several_gpus_give_their_mean_load_and_the_memory_of_the_fullest() {
        let gpu = |load_percent, used_mib| GpuUsage {
            load_percent,
            used_mib,
            all_mib: Some(800),
            ..GpuUsage::default()
        };
        let gpus = [gpu(Some(100), Some(10)), gpu(Some(20), Some(700)), gpu(None, None)];
        let mut series = UsageSeries::default();
        series.add(UsageSample { gpus: &gpus, ..sample(1_000, 0, 1) });
        series.add(sample(9_000, 0, 1));

        let total = series.total();
        assert_eq!((total.gpu_percent.mean(), total.gpu_memory_mib.peak), (Some(60), 700));
        assert_eq!(series.gpu_memory_mib, Some(800));
    }
}
