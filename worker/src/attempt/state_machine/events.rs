//! What the attempt's state machine is told, and what it wants done.

use super::{PreparationStep, ProcessEnd};
use crate::transfer::progress::TransferReport;
use lote_types::model::{AttemptOutcome, FailureInfo};
use lote_types::protocol::host::KillReason;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptEvent {
    /// The first event of a new or adopted attempt.
    Begin,
    /// The current [`PreparationStep`] has ended.
    Prepared(Result<(), FailureInfo>),
    /// This machine cannot run the attempt, which ends with this outcome.
    Refused(AttemptOutcome),
    /// The keeper has been asked to start the process.
    Launched,
    /// The coordination command returned 0. Its background processes keep running, and only the
    /// task's own time limit applies.
    Coordinated,
    /// The attempt's own files are about to fill the disk, so it is killed and fails.
    FillsDisk,
    Process(ProcessEnd),
    FilesReclaimed(ProcessEnd),
    /// The end, corrected by what was found.
    Examined(ProcessEnd),
    DirectoryFreed(ProcessEnd),
    /// An upload that finds only small results may send this before it is asked.
    OverlapChecked {
        is_safe: bool,
    },
    TransfersChecked {
        report: TransferReport,
        has_session: bool,
    },
    /// All uploads were tried; holds the first failure, if any.
    Uploaded(Option<FailureInfo>),
    Kill(KillReason),
    WallClock {
        wall_clock_ms: Option<u64>,
    },
    /// Updates whether a non-zero exit code is final.
    LastTry(bool),
    /// The worker is shutting down. The task runs again elsewhere without using up a retry, unless
    /// its command has succeeded already.
    HostStopping {
        grace_ms: u64,
    },
    StopDeadlineReached,
    /// The machine shuts down. A running process gets its own grace period, and a finished one may
    /// still upload its files.
    ShutDown,
    /// Time passed.
    Tick,
}

/// What the driver has to do. An effect that holds a [`ProcessEnd`] returns it in its answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptEffect {
    /// Answered by [`AttemptEvent::Prepared`] or [`AttemptEvent::Refused`].
    Prepare(PreparationStep),
    /// Note that the attempt's time counts from now, and that its epilog has to run.
    RecordAdmission,
    /// Send the start report that was deferred.
    ReportStart,
    /// Answered by [`AttemptEvent::Launched`], unless the process cannot be described.
    Launch,
    /// Begin to follow the output, the usage and the files of the process.
    WatchProcess,
    /// Report that the coordination command returned 0.
    Coordinated,
    /// Send the signal that warns the process that it will soon be ended.
    Warn,
    /// End the process tree; answered by [`AttemptEvent::Process`].
    EndProcess { grace_ms: u64 },
    /// Take over the files that the process has made under subordinate ids; answered by
    /// [`AttemptEvent::FilesReclaimed`].
    ReclaimFiles(ProcessEnd),
    /// Look for what has really ended the attempt; answered by [`AttemptEvent::Examined`].
    Examine(ProcessEnd),
    /// Delete the attempt's files; answered by [`AttemptEvent::DirectoryFreed`].
    FreeDirectory(ProcessEnd),
    /// Upload these output files (indices); answered by [`AttemptEvent::Uploaded`].
    Upload(Vec<usize>),
    /// Check that another task may run while this one uploads; answered by
    /// [`AttemptEvent::OverlapChecked`].
    CheckOverlap,
    /// Release the attempt's cores, memory and GPUs, and offer its slots to the node.
    FreeSlots,
    /// Answered by [`AttemptEvent::TransfersChecked`].
    CheckTransfers,
    /// Wait until the stopping worker has no time left for uploads; answered by
    /// [`AttemptEvent::StopDeadlineReached`].
    AwaitStopDeadline,
    /// Cancel the running step or upload, and discard its result.
    Cancel,
    /// Report the attempt's outcome. No effect follows.
    Finish { outcome: AttemptOutcome, survivors: u32 },
}
