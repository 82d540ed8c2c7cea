//! The observer's loop for one task: it answers the calls, resumes the traced threads, and saves
//! the trace in time.
//!
//! The trace is saved when the first process exits. Background processes may add to it afterwards.
//! Saving each addition would take quadratic time, so the trace is withdrawn instead, and saved
//! again before each of them ends.

mod decode;

use self::decode::{CallDecoder, Obstacle};
use crate::TraceSettings;
use crate::calls::{self, Call};
use crate::guard::{ChildSignals, Guard};
use crate::journal_writer::JournalWriter;
use crate::operation::Witness;
use crate::recorder::Recorder;
use crate::resolve::TaskRoot;
use crate::sys::{self, Event, Listener, Notification};
use crate::trace_file::TraceFile;
use libc::pid_t;
use lote_keeper::launch::user_setup::program_paths;
use lote_keeper::observers::messages::{TaskDescription, TaskHeader};
use lote_reads::trace::Trace;
use rustix::event::{PollFd, PollFlags, poll};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;

/// What a starting task has sent.
pub struct ObservedTask {
    pub header: TaskHeader,
    pub description: TaskDescription,
    pub listener: OwnedFd,
    pub root: OwnedFd,
    pub trace: TraceFile,
}

pub struct Follower {
    task: pid_t,
    listener: Listener,
    guard: Guard,
    decoder: CallDecoder,
    trace_file: TraceFile,
    /// Where the task has looked for its program. It is recorded at the task's first call.
    program_paths: Option<Vec<String>>,
    /// The threads that may have executed a program without an event of the guard.
    executing: BTreeSet<pid_t>,
    /// Why the recorder has missed something.
    blindness: Option<&'static str>,
    /// Whether the task's first process has exited.
    has_ended: bool,
    /// Whether a process may end without warning: a debugger has it, or SIGKILL may be next.
    may_end_unseen: bool,
    /// The recorder's version and the blindness in the saved trace.
    saved: Option<(u64, Option<&'static str>)>,
}

impl Follower {
    pub fn new(task: ObservedTask) -> io::Result<Follower> {
        let ObservedTask { header, description, listener, root, trace } = task;
        let settings: TraceSettings = serde_json::from_str(&description.settings)?;
        let root = TaskRoot::enter(root)?;
        let witness: Box<dyn Witness> = if settings.journal.is_some() {
            Box::new(JournalWriter::open(&settings, &description, root))
        } else {
            Box::new(Recorder::new(&settings, &description, root))
        };

        Ok(Follower {
            task: header.pid,
            listener: Listener::new(listener),
            guard: Guard::default(),
            decoder: CallDecoder::new(witness, header.has_lost_privileges),
            trace_file: trace,
            program_paths: Some(program_paths(&description.program, &description.search_path)),
            executing: BTreeSet::from([header.pid]),
            blindness: None,
            has_ended: false,
            may_end_unseen: false,
            saved: None,
        })
    }

    /// Returns when the task's last process has ended. After an error, the observer has to exit,
    /// which kills the task.
    pub fn run(mut self, child_signals: &ChildSignals) -> io::Result<()> {
        loop {
            // With `epoll`, the kernel would not wake the observer on the task's own CPU.
            let mut sources = [
                PollFd::new(&self.listener, PollFlags::IN),
                PollFd::new(child_signals, PollFlags::IN),
            ];
            rustix::io::retry_on_intr(|| poll(&mut sources, None))?;
            let [calls, events] = sources.map(|source| source.revents());

            if !events.is_empty() {
                child_signals.clear();
                while let Some((thread, event)) = sys::pending_event() {
                    self.on_event(thread, event)?;
                }
            }
            if calls.contains(PollFlags::IN) {
                self.listener.receive().map_or(Ok(()), |call| self.on_notification(&call))?;
            } else if calls.contains(PollFlags::HUP) {
                break;
            }
        }

        // The listener hangs up as soon as the last process begins to exit.
        while let Some((thread, event)) = sys::next_event() {
            self.on_event(thread, event)?;
        }
        self.has_ended = true;
        self.save_changes()
    }

    fn on_notification(&mut self, notification: &Notification) -> io::Result<()> {
        let call = calls::find(notification.architecture, notification.number);
        if matches!(call, Some(Call::Debug)) {
            self.may_end_unseen = true;
            self.guard.yield_to_debugger(&self.listener, notification);
            return Ok(());
        }

        let thread = notification.thread;
        let is_adopted = self.guard.adopt(thread).is_ok();
        self.may_end_unseen |= !is_adopted;
        if let Some(paths) = self.program_paths.take() {
            // Attaching also fails for a thread that has just been killed.
            if !is_adopted && self.listener.is_waiting(notification.id) {
                self.heed(Err(Obstacle::Conflict))?;
            }
            let recorded = self.decoder.on_start(thread, &paths);
            self.heed(recorded)?;
        }
        let recorded = self.record_call(notification, call)?;
        if matches!(recorded, Err(Obstacle::ListsRecord)) {
            self.listener.answer_with_zero(notification.id);
            return Ok(());
        }
        self.heed(recorded)?;
        self.trace_file.reserve_for(self.decoder.witness.version());

        if matches!(call, Some(Call::Exit)) {
            self.has_ended |= thread == self.task;
            // The trace has the final state of the files that the process has written.
            self.saved = None;
            self.save_changes()?;
        } else if self.may_end_unseen {
            self.save_changes()?;
        } else if self.has_changes() {
            self.trace_file.withdraw()?;
        }
        self.listener.let_continue(notification.id);
        Ok(())
    }

    fn record_call(
        &mut self,
        notification: &Notification,
        call: Option<Call>,
    ) -> io::Result<Result<(), Obstacle>> {
        let thread = notification.thread;
        if self.executing.remove(&thread) {
            let recorded = self.decoder.on_executed(thread);
            self.heed(recorded)?;
        }

        let Some(call) = call else {
            return Ok(Err(Obstacle::Hidden("it runs a 32-bit program")));
        };
        if matches!(call, Call::Execute(_)) && !self.guard.traces(thread) {
            self.executing.insert(thread);
        }

        let may_conflict = matches!(call, Call::Execute(_) | Call::Listen);
        if self.blindness.is_some() && !may_conflict {
            return Ok(Ok(()));
        }
        Ok(self.decoder.on_call(thread, call, &notification.arguments))
    }

    fn on_event(&mut self, thread: pid_t, event: Event) -> io::Result<()> {
        match event {
            Event::Executed => {
                let recorded = self.decoder.on_executed(thread);
                self.heed(recorded)?;
            }
            Event::Exited => {
                self.decoder.forget_thread(thread);
                self.executing.remove(&thread);
                self.has_ended |= thread == self.task;
                self.save_changes()?;
            }
            Event::Signal(signal) => {
                self.restart_interrupted_call(thread);
                self.may_end_unseen |= self.has_ended && signal == libc::SIGTERM;
                self.save_changes()?;
            }
            Event::Suspended | Event::Other => {}
        }

        self.guard.resume(&self.listener, thread, event);
        Ok(())
    }

    /// Without the observer, a signal could have interrupted only the opening of a slow file.
    fn restart_interrupted_call(&mut self, thread: pid_t) {
        if let Some((number, arguments)) = sys::interrupted_call(thread)
            && let Some(call) = calls::find(calls::ARCHITECTURE, number)
            && !self.decoder.opens_slow_file(thread, call, &arguments)
        {
            sys::restart_call(thread);
        }
    }

    /// Fails if the task has to start again unobserved.
    fn heed(&mut self, recorded: Result<(), Obstacle>) -> io::Result<()> {
        match recorded {
            Err(Obstacle::Conflict) if !self.has_ended => {
                self.trace_file.write(&Trace::Conflict)?;
                return Err(io::ErrorKind::Unsupported.into());
            }
            Err(Obstacle::Conflict) => {
                self.blindness = Some("it starts a set-user-ID program or a sandbox");
            }
            Err(Obstacle::Hidden(reason)) => _ = self.blindness.get_or_insert(reason),
            Err(Obstacle::Harmless | Obstacle::ListsRecord) | Ok(()) => {}
        }
        Ok(())
    }

    fn has_changes(&self) -> bool {
        self.has_ended && self.saved != Some((self.decoder.witness.version(), self.blindness))
    }

    fn save_changes(&mut self) -> io::Result<()> {
        if !self.has_changes() {
            return Ok(());
        }

        let witness = &mut self.decoder.witness;
        self.saved = Some((witness.version(), self.blindness));
        self.trace_file.write(&witness.save(self.blindness))
    }
}
