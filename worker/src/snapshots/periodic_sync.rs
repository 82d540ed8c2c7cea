//! Stores the files that `--sync` names while their attempt runs.
//!
//! Each *round* is a tree with all of these files at one moment, open or not, so the last round
//! alone lets another machine resume. A round is stored whole or not at all.
//!
//! * [`named_files`] looks at the files, and [`activity`] decides whether a round has to wait.
//! * [`moment`] captures the files, and [`live_file`] reads one that the task may still write.
//! * [`rounds`] combines these steps. This module keeps the time, uploads and reports.

mod activity;
pub(super) mod live_file;
mod moment;
mod named_files;
mod rounds;
#[cfg(test)]
mod tests;

use super::changes::BaseFiles;
use super::staging_folder::{Stage, StageRecord};
use super::{SnapshotStore, blocking};
use crate::transfer::Error;
use activity::{DueRound, RoundDelay, SAVE_TIME_MAX};
use live_file::Spoiled;
use lote_shared::clock;
use lote_shared::snapshots::index::as_path;
use lote_types::protocol::snapshot_results::ResultKind;
use named_files::NamedFiles;
use parking_lot::Mutex;
use rounds::{PreparedRound, RoundStep, Rounds};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// The pauses double from this one, so that the user soon sees that `--sync` works.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// A pause is this many times as long as the work before it, so that rounds take at most a tenth of
/// the time.
const PAUSE_PER_WORK: u32 = 9;
/// The time between two looks at the files while a round waits, and between two tries.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const OPEN_FILES_POLL_INTERVAL: Duration = Duration::from_secs(1);

const TRIES_MIN: u32 = 3;
/// A round gets this many tries if they take less than [`QUICK_TRIES_TIME`] together.
const TRIES_MAX: u32 = 12;
const QUICK_TRIES_TIME: Duration = Duration::from_secs(5);
/// A rewrite that delays a round for this long is named in the job's state.
const REWRITE_REPORT_DELAY: Duration = Duration::from_secs(5);

/// The rounds of one attempt.
struct RoundLoop {
    store: Arc<SnapshotStore>,
    stage: Stage,
    record: Arc<StageRecord>,
    /// `None` until the round of an earlier worker has been read.
    rounds: Option<Arc<Mutex<Rounds>>>,
    /// The time that the current round has spent reading and uploading.
    work_time: Duration,
}

impl SnapshotStore {
    /// Runs until it is dropped.
    pub async fn store_rounds(self: Arc<Self>, stage: Stage, record: StageRecord) {
        let record = Arc::new(record);
        let work_time = Duration::ZERO;
        RoundLoop { store: self, stage, record, rounds: None, work_time }.run().await
    }
}

impl RoundLoop {
    async fn run(mut self) {
        let mut pause = FIRST_PAUSE;
        let mut due = clock::monotonic() + pause;

        loop {
            self.pause_until(due).await;
            let round = DueRound { since: clock::monotonic(), pause };
            self.work_time = Duration::ZERO;
            if let Err(error) = self.store_round(round).await {
                self.report(&error).await;
            }

            // The time that a round has waited counts towards the next pause.
            pause = ROUND_INTERVAL.min(pause * 2);
            due = (round.since + pause).max(clock::monotonic() + self.work_time * PAUSE_PER_WORK);
        }
    }

    async fn pause_until(&self, due: Duration) {
        while let Some(rounds) = self.rounds.clone().filter(|rounds| rounds.lock().has_open_files())
            && clock::monotonic() + OPEN_FILES_POLL_INTERVAL < due
        {
            sleep(OPEN_FILES_POLL_INTERVAL).await;

            let stage = self.stage.clone();
            let record = Arc::clone(&self.record);
            // The next round meets the same error, and reports it.
            let _ = blocking(move || {
                let files = NamedFiles::open(&stage, &record, BaseFiles::default())?;
                rounds.lock().check_open_files(&files);
                Ok(())
            })
            .await;
        }
        sleep(due.saturating_sub(clock::monotonic())).await;
    }

    async fn store_round(&mut self, round: DueRound) -> Result<(), Error> {
        let (rounds, files) = self.open().await.map_err(Error::Read)?;
        self.work_time += clock::monotonic() - round.since;
        rounds.lock().on_due();

        let mut tries = 0;
        loop {
            let error = match self.try_round(&rounds, &files, round).await {
                Err(Error::Read(error)) => error,
                outcome => return outcome,
            };

            tries += 1;
            let is_last_try =
                tries >= TRIES_MAX || (tries >= TRIES_MIN && self.work_time > QUICK_TRIES_TIME);
            if let Some(Spoiled(paths)) = Spoiled::inside(&error) {
                let mut rounds = rounds.lock();
                rounds.on_spoiled_try(paths);
                if is_last_try {
                    rounds.on_spoiled_round(paths);
                }
            }

            if is_last_try {
                return Err(Error::Read(error));
            }
            // The random part keeps the tries out of step with a task that writes at fixed times.
            sleep(POLL_INTERVAL.mul_f64(rand::random_range(0.5..1.5))).await;
        }
    }

    async fn open(&mut self) -> io::Result<(Arc<Mutex<Rounds>>, Arc<NamedFiles>)> {
        let store = Arc::clone(&self.store);
        let stage = self.stage.clone();
        let record = Arc::clone(&self.record);
        let known = self.rounds.clone();

        let opening = blocking(move || {
            let open_round = |content| store.store.remote_reader(content);
            let rounds = match known {
                Some(rounds) => rounds,
                None => Arc::new(Mutex::new(Rounds::resume(&stage, open_round)?)),
            };
            let files = NamedFiles::open(&stage, &record, store.read_base(&stage)?)?;
            Ok((rounds, Arc::new(files)))
        });
        let (rounds, files) = opening.await?;

        self.rounds = Some(Arc::clone(&rounds));
        Ok((rounds, files))
    }

    /// Waits until the task is not saving, and then captures and uploads the files once.
    async fn try_round(
        &mut self,
        rounds: &Arc<Mutex<Rounds>>,
        files: &Arc<NamedFiles>,
        round: DueRound,
    ) -> Result<(), Error> {
        let mut reported = None;
        loop {
            let started = clock::monotonic();
            let step = self.step(rounds, files, round).await;
            let step_time = clock::monotonic() - started;
            if !matches!(step, Ok(RoundStep::Wait(_))) {
                self.work_time += step_time;
            }

            let delay = match step.map_err(Error::Read)? {
                RoundStep::Skip => return Ok(()),
                RoundStep::Store(prepared) => return self.upload(rounds, prepared).await,
                RoundStep::Wait(delay) => delay,
            };

            // Each report is a write to the cluster's log, and a save moves from file to file.
            let kind = Some(std::mem::discriminant(&delay));
            if reported != kind
                && let Some(reason) = delay_reason(&delay, clock::monotonic() - round.since)
            {
                self.report(&Error::Read(io::Error::other(reason))).await;
                reported = kind;
            }
            sleep(POLL_INTERVAL.max(step_time * PAUSE_PER_WORK)).await;
        }
    }

    async fn step(
        &self,
        rounds: &Arc<Mutex<Rounds>>,
        files: &Arc<NamedFiles>,
        round: DueRound,
    ) -> io::Result<RoundStep> {
        let store = Arc::clone(&self.store);
        let rounds = Arc::clone(rounds);
        let files = Arc::clone(files);

        blocking(move || {
            let open_round = |content| store.store.remote_reader(content);
            rounds.lock().step(&files, round, clock::monotonic, open_round)
        })
        .await
    }

    async fn upload(
        &mut self,
        rounds: &Arc<Mutex<Rounds>>,
        prepared: PreparedRound,
    ) -> Result<(), Error> {
        let started = clock::monotonic();
        let changes = Arc::clone(&prepared.changes);
        let outcome = self.store.upload_changes(&self.record, ResultKind::Round, changes).await;
        // Waiting for a coordinator is no work, and must not delay the next round.
        if !outcome.as_ref().is_err_and(Error::is_transient) {
            self.work_time += clock::monotonic() - started;
        }

        let (content, index) = match outcome {
            Err(Error::Read(error)) if Spoiled::inside(&error).is_some() => {
                return Err(Error::Read(with_all_spoiled_files(error, prepared).await));
            }
            outcome => outcome?,
        };

        let rounds = Arc::clone(rounds);
        let stage = self.stage.clone();
        blocking(move || rounds.lock().on_stored(&stage, prepared, content, index))
            .await
            .map_err(Error::Write)
    }

    /// Lets the job's state say why no round is stored.
    async fn report(&self, error: &Error) {
        if let Some(rounds) = &self.rounds {
            rounds.lock().on_reported_delay();
        }
        self.store.report_unsent(&self.record, ResultKind::Round, error).await;
    }
}

/// An upload stops at the first spoiled file. This adds the others to its error.
async fn with_all_spoiled_files(error: io::Error, prepared: PreparedRound) -> io::Error {
    let mut paths = blocking(move || Ok(prepared.spoiled_files())).await.unwrap_or_default();
    paths.extend(Spoiled::inside(&error).into_iter().flat_map(|Spoiled(first)| first.clone()));
    Spoiled(paths).into()
}

/// The reason for the job's owner, once a round has waited for unusually long.
fn delay_reason(delay: &RoundDelay, waited: Duration) -> Option<String> {
    let minutes_max = SAVE_TIME_MAX.as_secs() / 60;
    match delay {
        RoundDelay::Rewriting(path) if waited > REWRITE_REPORT_DELAY => Some(format!(
            "the task is rewriting {}; the next sync waits up to {minutes_max} minutes for the \
             file to be closed",
            as_path(path).display()
        )),
        RoundDelay::Saving(path) if waited > ROUND_INTERVAL => Some(format!(
            "the task is saving {}; the next sync waits up to {minutes_max} minutes for the save \
             to finish",
            as_path(path).display()
        )),
        _ => None,
    }
}
