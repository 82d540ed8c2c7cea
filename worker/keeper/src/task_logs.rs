//! Copies the standard output and error of attempts from pipes to their log files.
//!
//! A task that held its log file itself could erase it with `>/dev/stdout`, and could fill the
//! disk. [`log_pipe`] has one such stream, and its limit.
//!
//! The copier threads wait for all pipes together, and each pipe wakes one of them. A copy may
//! block: the disk can hang, and a task holds its pipe's lock while it splices from a socket. So a
//! thread that takes work makes sure that another one waits, and only copiers read a pipe.
//!
//! The end of a pipe says nothing, because any process may have inherited it. Instead, the keeper
//! asks for a [`Completion`] when an attempt has ended, and holds the exit back until that is done.

mod log_pipe;
mod pipe_allowance;

use self::log_pipe::{CopyBuffer, LogFailure, LogPipe};
use self::pipe_allowance::{PipeAllowance, PipeShare};
use crate::launch::spawn::{ProcessHandles, SpawnFailure, launch_failure};
use crate::process::{DEV_NULL, ProcessSpec};
use crate::{Keeper, log_line};
use parking_lot::Mutex;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::{io, thread};

/// A copier thread exits if this many others are waiting.
const IDLE_COPIERS_MAX: usize = 16;
/// Standard output and standard error.
const STREAMS: u64 = 2;
const ONCE_READABLE: EventFlags = EventFlags::IN.union(EventFlags::ONESHOT);

/// Names the logs of one process. Unlike the key of an attempt, it is never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogsId(pub(crate) u64);

/// A request to copy all that an attempt has written so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Completion {
    /// The services of a start task keep their pipes.
    KeepOpen,
    Close,
}

/// The logs of all attempts. Only [`TaskLogs::open`] and the copier threads may block.
pub(crate) struct TaskLogs {
    epoll: OwnedFd,
    attempts: Mutex<BTreeMap<LogsId, Registration>>,
    next_id: AtomicU64,
    idle_copiers: AtomicUsize,
    allowance: PipeAllowance,
}

struct Registration {
    logs: Arc<AttemptLogs>,
    request: Option<Completion>,
}

struct AttemptLogs {
    id: LogsId,
    key: String,
    /// Never empty. Standard error comes last.
    pipes: Vec<LogPipe>,
    /// Set once the pipes are large.
    share: OnceLock<PipeShare>,
}

impl TaskLogs {
    pub fn new() -> io::Result<TaskLogs> {
        Ok(TaskLogs {
            epoll: epoll::create(CreateFlags::CLOEXEC)?,
            attempts: Mutex::default(),
            next_id: AtomicU64::new(0),
            idle_copiers: AtomicUsize::new(0),
            allowance: PipeAllowance::read(),
        })
    }

    /// Creates the log files of a process, and puts their pipes into `handles`. `None` if the
    /// process gets no pipe.
    pub fn open(
        &self,
        spec: &ProcessSpec,
        handles: &mut ProcessHandles,
    ) -> Result<Option<LogsId>, SpawnFailure> {
        let streams = [
            (&spec.stdout, &mut handles.stdout, "stdout.txt cannot be created"),
            (&spec.stderr, &mut handles.stderr, "stderr.txt cannot be created"),
        ];
        let mut pipes = Vec::new();
        for (path, handle, what) in streams.into_iter().filter(|(path, ..)| *path != DEV_NULL) {
            let file = log_pipe::create_file(spec, path).map_err(launch_failure(what))?;
            if spec.terminal.is_none() {
                let pipe = LogPipe::open(spec, file).map_err(launch_failure(what))?;
                *handle = Some(Arc::clone(&pipe.writer));
                handles.inherited.push(Arc::clone(&pipe.reader));
                pipes.push(pipe);
            }
        }
        if pipes.is_empty() {
            return Ok(None);
        }

        let id = LogsId(self.next_id.fetch_add(1, Ordering::Relaxed));
        self.watch(id, &pipes).map_err(launch_failure("the logs cannot be watched"))?;

        let key = spec.key.clone();
        let logs = Arc::new(AttemptLogs { id, key, pipes, share: OnceLock::new() });
        // A start task's services would keep their share for as long as the node lives.
        if !spec.leave_children {
            self.enlarge_pipes(&logs);
        }

        self.attempts.lock().insert(id, Registration { logs, request: None });
        Ok(Some(id))
    }

    /// Does nothing while other attempts have all shares of the allowance.
    fn enlarge_pipes(&self, logs: &AttemptLogs) {
        if logs.share.get().is_none()
            && let Some(share) = self.allowance.claim()
            && logs.share.set(share).is_ok()
        {
            logs.pipes.iter().for_each(LogPipe::enlarge);
        }
    }

    fn watch(&self, id: LogsId, pipes: &[LogPipe]) -> io::Result<()> {
        for (stream, pipe) in pipes.iter().enumerate() {
            epoll::add(&self.epoll, &pipe.reader, event_data(id, stream), ONCE_READABLE)?;
        }

        // This end is silent until `complete`, which must not fail.
        Ok(epoll::add(&self.epoll, &pipes[0].writer, event_data(id, 0), EventFlags::ONESHOT)?)
    }

    /// Has a copier thread complete the logs, and then call [`Keeper::on_logs_complete`].
    pub fn complete(&self, id: LogsId, completion: Completion) {
        let mut attempts = self.attempts.lock();
        let Some(Registration { logs, request }) = attempts.get_mut(&id) else { return };
        *request = Some(completion);
        logs.pipes.iter().for_each(LogPipe::stop_waiting_for_room);

        // A pipe is always readable or writable, so one of its ends wakes a copier at once.
        let once_writable = EventFlags::OUT | EventFlags::ONESHOT;
        let _ = epoll::modify(&self.epoll, &logs.pipes[0].writer, event_data(id, 0), once_writable);
        self.watch_again(logs, 0);
    }

    /// Whether a writer may be waiting for the copier. Such a process looks idle.
    pub fn has_full_pipe(&self, id: LogsId) -> bool {
        let attempts = self.attempts.lock();
        attempts.get(&id).is_some_and(|it| it.logs.pipes.iter().any(LogPipe::is_full))
    }

    /// Lets a pipe wake a copier once more, when it has bytes.
    fn watch_again(&self, logs: &AttemptLogs, stream: usize) {
        let reader = &logs.pipes[stream].reader;
        // This cannot fail for a descriptor that has been added.
        let _ = epoll::modify(&self.epoll, reader, event_data(logs.id, stream), ONCE_READABLE);
    }

    /// Waits for a pipe that has bytes or a request, and returns the number of its stream.
    fn next_work(&self) -> (Arc<AttemptLogs>, usize, Option<Completion>) {
        loop {
            let mut events = [MaybeUninit::uninit()];
            let Ok(([event], _)) = epoll::wait(&self.epoll, &mut events, None) else { continue };
            let id = LogsId(event.data.u64() / STREAMS);
            let stream = (event.data.u64() % STREAMS) as usize;

            let mut attempts = self.attempts.lock();
            let Some(registration) = attempts.get_mut(&id) else { continue };
            let logs = Arc::clone(&registration.logs);
            let request = registration.request.take();
            if request == Some(Completion::Close) {
                attempts.remove(&id);
            }
            return (logs, stream, request);
        }
    }
}

fn event_data(id: LogsId, stream: usize) -> EventData {
    EventData::new_u64(id.0 * STREAMS + stream as u64)
}

impl Keeper {
    pub(crate) fn add_copier(self: &Arc<Self>) -> io::Result<()> {
        let buffer = CopyBuffer::new()?;
        let keeper = Arc::clone(self);
        let copier = thread::Builder::new().name("copier".into());

        self.logs.idle_copiers.fetch_add(1, Ordering::Relaxed);
        let started = copier.spawn(move || keeper.run_copier(buffer));
        if started.is_err() {
            self.logs.idle_copiers.fetch_sub(1, Ordering::Relaxed);
        }
        started.map(drop)
    }

    fn run_copier(self: &Arc<Self>, mut buffer: CopyBuffer) {
        let idle_copiers = &self.logs.idle_copiers;
        loop {
            let (logs, stream, request) = self.logs.next_work();
            if idle_copiers.fetch_sub(1, Ordering::Relaxed) == 1 {
                // Without another thread, the other pipes only wait longer.
                let _ = self.add_copier();
            }

            match request {
                None => self.copy_batch(&logs, stream, &mut buffer),
                Some(Completion::Close) => {
                    self.complete_logs(&logs, |pipe| pipe.finish(&mut buffer));
                }
                Some(Completion::KeepOpen) => {
                    self.complete_logs(&logs, |pipe| pipe.copy_rest(&mut buffer));
                    (0..logs.pipes.len()).for_each(|stream| self.logs.watch_again(&logs, stream));
                }
            }
            drop(logs);

            let join = |idle| (idle < IDLE_COPIERS_MAX).then_some(idle + 1);
            if idle_copiers.fetch_update(Ordering::Relaxed, Ordering::Relaxed, join).is_err() {
                return;
            }
        }
    }

    fn copy_batch(&self, logs: &AttemptLogs, stream: usize, buffer: &mut CopyBuffer) {
        let pipe = &logs.pipes[stream];
        if pipe.copy_batch(buffer, || self.logs.enlarge_pipes(logs)).is_err() {
            // The pipe blocks its writers until they are killed, and its rest is copied then.
            if self.lock().table.end_for_logs(&logs.key, logs.id) {
                self.wake_warden.notify_one();
                return;
            }

            // The node's tasks need the services of its start task more than their log.
            pipe.discard_batch(buffer);
        }
        self.logs.watch_again(logs, stream);
    }

    fn complete_logs(&self, logs: &AttemptLogs, drain: impl FnMut(&LogPipe) -> Option<LogFailure>) {
        let failures: Vec<_> = logs.pipes.iter().filter_map(drain).collect();
        if let (Some(failure), Some(stderr)) = (failures.first(), logs.pipes.last()) {
            log_line(&format!("task `{}`: {failure}", logs.key));
            stderr.append_line(&format!("lote: error: {failure}"));
        }

        self.on_logs_complete(&logs.key, logs.id, failures.first().map(LogFailure::exit_code));
    }
}
