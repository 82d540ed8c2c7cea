//! Time series of a run: the numbers behind the charts of a report.
//!
//! Samples are taken at equal steps of virtual time. When there are [`SAMPLES_MAX`] of them, every
//! second sample is dropped and the step doubles. Sampling changes nothing and is not part of the
//! trace.

use crate::dense_map::get_or_grow;
use lote_core::state::Cluster;
use lote_types::model::NodeState;
use serde::Serialize;

/// The maximum number of samples of a run.
pub const SAMPLES_MAX: usize = 1_024;
/// The maximum number of faults kept for the chart; all faults are still counted.
const MARKS_MAX: usize = 4_096;
/// The first step between two samples in virtual milliseconds.
const FIRST_STEP_MS: u64 = 100;

/// The cluster at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct ClusterSample {
    pub at_ms: u64,
    /// The total slots of nodes that accept tasks, according to the leader; 0 while there is no
    /// leader.
    pub slots: u64,
    /// Processes that really run, on all hosts.
    pub processes: u64,
    /// The number of queued tasks.
    pub queued: u64,
    pub completed: u64,
    /// Bytes that hosts and coordinator have sent each other since the beginning.
    pub bytes: u64,
    pub has_leader: bool,
}

/// A fault, marked on the time axis of the samples.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct FaultMark {
    pub at_ms: u64,
    pub kind: &'static str,
    pub host: u32,
    pub outage_ms: u64,
}

/// Percentiles of a set of durations, in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Percentiles {
    pub count: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub max: u64,
}

impl Percentiles {
    /// Computes the percentiles by the nearest-rank method.
    pub fn from_values(mut values: Vec<u64>) -> Percentiles {
        values.sort_unstable();
        let rank = |per_cent: usize| {
            let index = (values.len() * per_cent).div_ceil(100).saturating_sub(1);
            values.get(index).copied().unwrap_or(0)
        };
        let max = values.last().copied().unwrap_or(0);
        Percentiles { count: values.len() as u64, p50: rank(50), p90: rank(90), p99: rank(99), max }
    }
}

/// All data for the charts of a run's report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Series {
    pub step_ms: u64,
    pub samples: Vec<ClusterSample>,
    pub marks: Vec<FaultMark>,
    /// Bytes sent to and from each host, indexed by host number.
    pub link_bytes: Vec<[u64; 2]>,
    /// The time from adding a task to the start of its last attempt.
    pub waited: Percentiles,
    /// The time from adding a task to its end.
    pub took: Percentiles,
}

impl Default for Series {
    fn default() -> Self {
        Series {
            step_ms: FIRST_STEP_MS,
            samples: Vec::new(),
            marks: Vec::new(),
            link_bytes: Vec::new(),
            waited: Percentiles::default(),
            took: Percentiles::default(),
        }
    }
}

impl Series {
    /// Takes a sample; returns when the next one is due.
    pub fn sample(&mut self, at_ms: u64, cluster: Option<&Cluster>, processes: u64) -> u64 {
        let mut sample = ClusterSample {
            at_ms,
            processes,
            has_leader: cluster.is_some(),
            ..ClusterSample::default()
        };
        sample.bytes = self.link_bytes.iter().flatten().sum();

        if let Some(cluster) = cluster {
            for job in cluster.all_jobs() {
                sample.queued += job.counts.active;
                sample.completed += job.counts.completed();
            }

            for pool in cluster.all_pools() {
                if pool.spec.follows_machines {
                    // Tasks differ in size, so estimate the slots from the current mean task size.
                    let machines = cluster
                        .nodes_of(pool.key, None)
                        .filter_map(|node| cluster.machine_of(node.host));
                    let (cores, free) =
                        machines.fold((0, 0), |(cores, all_free), (capacity, free)| {
                            (cores + capacity.cores, all_free + free.cores)
                        });
                    sample.slots += (processes * u64::from(cores))
                        .checked_div((cores - free).into())
                        .unwrap_or(cores.into());
                    continue;
                }

                let counts = cluster.node_counts(pool.key);
                let ready = [
                    (true, NodeState::Idle),
                    (true, NodeState::Running),
                    (false, NodeState::Idle),
                    (false, NodeState::Running),
                ]
                .map(|(dedicated, state)| u64::from(counts.count(dedicated, state)));
                sample.slots +=
                    ready.iter().sum::<u64>() * u64::from(pool.spec.task_slots_per_node);
            }
        }

        if self.samples.len() == SAMPLES_MAX {
            let mut index = 0;
            self.samples.retain(|_| {
                index += 1;
                index % 2 == 1
            });
            self.step_ms *= 2;
        }

        self.samples.push(sample);
        at_ms + self.step_ms
    }

    pub fn mark(&mut self, mark: FaultMark) {
        if self.marks.len() < MARKS_MAX {
            self.marks.push(mark);
        }
    }

    pub fn carried(&mut self, host: u32, from_host: bool, bytes: usize) {
        get_or_grow(&mut self.link_bytes, host as usize)[usize::from(from_host)] += bytes as u64;
    }

    /// Computes `waited` and `took` from the task records at the end of the run.
    pub fn conclude(&mut self, cluster: &Cluster) {
        let since_created = |task: &lote_core::state::TaskRecord,
                             at: Option<lote_types::model::Timestamp>| {
            at.map(|at| at.0.saturating_sub(task.created.0))
        };

        self.waited = Percentiles::from_values(
            cluster.all_tasks().filter_map(|task| since_created(task, task.started)).collect(),
        );
        self.took = Percentiles::from_values(
            cluster.all_tasks().filter_map(|task| since_created(task, task.ended)).collect(),
        );
    }

    /// Counts how often the number of slots rose from below a quarter to above half of its maximum.
    pub fn waves(&self) -> u32 {
        let peak = self.samples.iter().map(|sample| sample.slots).max().unwrap_or(0);
        let mut waves = 0;
        let mut is_high = false;
        for slots in self.samples.iter().map(|sample| sample.slots) {
            if !is_high && 2 * slots > peak {
                (waves, is_high) = (waves + 1, true);
            } else if is_high && 4 * slots < peak {
                is_high = false;
            }
        }
        waves
    }

    /// Returns slot utilisation up to `until_ms`, in per mille; `None` if there were no slots.
    pub fn utilisation(&self, until_ms: u64) -> Option<u64> {
        let samples = self.samples.iter().filter(|sample| sample.at_ms <= until_ms);
        let (used, available) = samples.fold((0, 0), |(used, available), sample| {
            (used + sample.processes.min(sample.slots), available + sample.slots)
        });
        (available > 0).then(|| used * 1_000 / available)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_the_nearest_rank() {
        assert_eq!(Percentiles::from_values(Vec::new()), Percentiles::default());
        let of = Percentiles::from_values((1..=200).rev().collect());
        assert_eq!((of.count, of.p50, of.p90, of.p99, of.max), (200, 100, 180, 198, 200));
        assert_eq!(Percentiles::from_values(vec![7]).p99, 7);
    }

    #[test]
    fn a_long_run_keeps_the_whole_axis_in_few_samples() {
        let mut series = Series::default();
        let mut at_ms = 0;
        while at_ms < 10_000_000 {
            at_ms = series.sample(at_ms, None, 0);
        }
        assert!(
            (SAMPLES_MAX / 2..=SAMPLES_MAX).contains(&series.samples.len()),
            "{}",
            series.samples.len()
        );
        assert_eq!(series.samples[0].at_ms, 0);
        assert!(series.samples.windows(2).all(|pair| pair[0].at_ms < pair[1].at_ms));
        assert!(series.samples.last().is_some_and(|last| last.at_ms > 9_900_000));
    }
}
