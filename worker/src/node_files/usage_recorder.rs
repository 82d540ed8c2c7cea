//! Samples the usage of a host's running attempts, and stores each series in its task's history.
//!
//! One thread asks the keeper about all attempts at once, and exists only while there are any. It
//! pauses longer if a round is costly, so that sampling takes about 1 % of one core at most.

use super::task_history::TaskHistory;
use crate::machine::{MachineResources, ReservationHolder};
use lote_keeper::monitoring::sample_usage::request_samples;
use lote_types::model::{Attempt, Resources, UsageSample, UsageSeries};
use lote_types::protocol::files::AttemptRecord;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

const PAUSE_MIN_MS: u64 = 2_000;
const PAUSE_MAX_MS: u64 = 30_000;
/// The pause after a round is this many times the processor time that the round has cost.
const PAUSE_FACTOR: u64 = 100;
/// A series is stored for each new point, and at least this often.
const STORE_INTERVAL_MS: u64 = 60_000;

/// Records the usage of attempts. Cheap to clone.
#[derive(Debug, Clone)]
pub struct UsageRecorder {
    keeper_dir: PathBuf,
    machine: MachineResources,
    /// The attempts that the thread has not taken yet; `None` while there is no thread.
    added: Arc<Mutex<Option<Vec<Recording>>>>,
}

/// An attempt whose usage is to be recorded.
#[derive(Debug)]
pub struct RecordedAttempt {
    /// The attempt's key at the keeper.
    pub key: String,
    pub attempt: Attempt,
    pub history: TaskHistory,
    pub holder: ReservationHolder,
    pub reserved: Resources,
    /// The attempt's start on the boot clock.
    pub started_ms: u64,
}

/// An attempt is sampled until this value is dropped.
#[derive(Debug)]
pub struct RecordingGuard {
    _alive: Arc<()>,
}

#[derive(Debug)]
struct Recording {
    subject: RecordedAttempt,
    guard: Weak<()>,
    series: UsageSeries,
    /// How much of the series is on disk; 0 if nothing is.
    stored_ms: u64,
}

impl UsageRecorder {
    pub fn new(keeper_dir: PathBuf, machine: MachineResources) -> UsageRecorder {
        UsageRecorder { keeper_dir, machine, added: Arc::default() }
    }

    pub fn record(&self, subject: RecordedAttempt) -> RecordingGuard {
        let alive = Arc::new(());
        let series = UsageSeries::new(subject.reserved);
        let recording = Recording { subject, guard: Arc::downgrade(&alive), series, stored_ms: 0 };

        let mut added = self.added.lock();
        if let Some(added) = &mut *added {
            added.push(recording);
        } else {
            let recorder = self.clone();
            match std::thread::Builder::new().name("usage".into()).spawn(move || recorder.run()) {
                Ok(_) => *added = Some(vec![recording]),
                Err(error) => {
                    tracing::warn!(%error, "could not start recording a task's resource usage")
                }
            }
        }
        RecordingGuard { _alive: alive }
    }

    fn run(&self) {
        let mut recordings = BTreeMap::new();
        let mut pause_ms = PAUSE_MIN_MS;
        loop {
            std::thread::sleep(Duration::from_millis(pause_ms));

            recordings.retain(|_, recording: &mut Recording| {
                let is_running = recording.guard.strong_count() > 0;
                if !is_running {
                    recording.store(false);
                }
                is_running
            });

            let Some(added) = self.take_added(recordings.is_empty()) else { return };
            for mut recording in added {
                recording.resume();
                recordings.insert(recording.subject.key.clone(), recording);
            }

            let cost_ms = self.sample(&mut recordings);
            pause_ms = cost_ms.saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
        }
    }

    /// Takes the new attempts; `None` if the thread has no work left, and must end.
    fn take_added(&self, is_idle: bool) -> Option<Vec<Recording>> {
        let mut added = self.added.lock();
        added.take_if(|added| is_idle && added.is_empty());
        added.as_mut().map(std::mem::take)
    }

    /// Adds a sample to each recording. Returns the processor time that this has cost the keeper.
    fn sample(&self, recordings: &mut BTreeMap<String, Recording>) -> u64 {
        let keys: Vec<String> = recordings.keys().cloned().collect();
        let round = match request_samples(&self.keeper_dir, &keys) {
            Ok(round) => round,
            Err(error) => {
                tracing::debug!(%error, "the keeper does not answer");
                return 0;
            }
        };

        for sample in round.samples {
            let Some(recording) = recordings.get_mut(&sample.key) else { continue };
            let at_ms = sample.at_ms.saturating_sub(recording.subject.started_ms);
            let gpus = self.machine.gpus().usage(recording.subject.holder);

            let is_new_point = recording.series.add(UsageSample {
                at_ms,
                cpu_ms: sample.cpu_ms,
                memory_mib: sample.memory_mib,
                high_water_mib: sample.high_water_mib,
                mapped_mib: sample.mapped_mib,
                gpus: &gpus,
            });
            if is_new_point || at_ms >= recording.stored_ms + STORE_INTERVAL_MS {
                recording.store(recording.guard.strong_count() > 0);
            }
        }
        round.cost_ms
    }
}

impl Recording {
    /// Continues the series of an attempt that has survived a restart of the worker.
    fn resume(&mut self) {
        if let Some(series) = self.subject.history.load_usage(self.subject.attempt) {
            self.stored_ms = series.length_ms();
            self.series = series;
        }
    }

    fn store(&mut self, is_running: bool) {
        let length_ms = self.series.length_ms();
        if length_ms < UsageSeries::STORED_AFTER_MS || length_ms == self.stored_ms {
            return;
        }

        match self.write(is_running) {
            Ok(()) => self.stored_ms = length_ms,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                let attempt = &self.subject.key;
                tracing::debug!(attempt, %error, "could not store a task's usage");
            }
        }
    }

    fn write(&self, is_running: bool) -> io::Result<()> {
        let RecordedAttempt { history, attempt, .. } = &self.subject;
        // After the attempt's end its task may have been deleted, so the folder is not created.
        if is_running && self.stored_ms == 0 {
            history.mark(*attempt)?;
        }
        history.save(*attempt, AttemptRecord::Usage, &serde_json::to_vec(&self.series)?)
    }
}
