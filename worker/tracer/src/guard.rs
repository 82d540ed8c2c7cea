//! Traces the threads of a task, without stopping at their calls.
//!
//! A signal interrupts a call that waits for the observer, and `stat` or `open` would then fail
//! with `EINTR`, which programs take for a missing file. The guard sees each signal first, so such
//! a call can be made to start again. Tracing also shows the observer each exit before the parent,
//! kills the task with the observer, and gives access to the task's memory under Yama.
//!
//! A thread can have only one tracer. Notifications need none, so the guard yields to debuggers.

use crate::sys::{self, Event, Listener, Notification};
use libc::pid_t;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// On arm64, the kernel has decided how a call ends before a tracer sees the signal.
pub const IS_SUPPORTED: bool = cfg!(target_arch = "x86_64");

#[derive(Default)]
pub struct Guard {
    traced: BTreeSet<pid_t>,
    /// The threads that a debugger wants, each with the ids of the calls that wait for it.
    wanted: BTreeMap<pid_t, Vec<u64>>,
    /// The threads that a debugger is about to trace, each with that debugger.
    yielded: BTreeMap<pid_t, pid_t>,
}

impl Guard {
    pub fn traces(&self, thread: pid_t) -> bool {
        self.traced.contains(&thread)
    }

    /// Traces a thread that has made a call, unless a debugger has it or wants it.
    pub fn adopt(&mut self, thread: pid_t) -> io::Result<()> {
        // A debugger that makes another call has finished attaching.
        self.yielded.retain(|_, debugger| *debugger != thread);
        if !self.traces(thread) && !self.yielded.contains_key(&thread) {
            sys::seize(thread)?;
            self.traced.insert(thread);
        }
        Ok(())
    }

    /// Answers a call of `ptrace` that starts tracing, once the guard has left its thread.
    pub fn yield_to_debugger(&mut self, listener: &Listener, call: &Notification) {
        let is_for_caller = call.arguments[0] == sys::PTRACE_TRACEME.cast_unsigned();
        let thread = if is_for_caller { call.thread } else { call.arguments[1] as pid_t };
        self.yielded.insert(thread, call.thread);

        // Only a stopped thread can be left.
        if sys::interrupt(thread).is_err() {
            return listener.let_continue(call.id);
        }
        let waiting_calls = self.wanted.entry(thread).or_default();
        if is_for_caller {
            listener.let_repeat(call.id);
        } else {
            waiting_calls.push(call.id);
        }
    }

    /// Lets a thread go on after its event. Only now does a parent learn of an exit.
    pub fn resume(&mut self, listener: &Listener, thread: pid_t, event: Event) {
        let waiting_calls = self.wanted.remove(&thread);
        if matches!(event, Event::Exited) {
            sys::release_zombie(thread);
            self.traced.remove(&thread);
        } else if waiting_calls.is_some() {
            sys::detach(thread, event);
            self.traced.remove(&thread);
        } else {
            sys::resume(thread, event);
            self.traced.insert(thread);
        }

        for id in waiting_calls.into_iter().flatten() {
            listener.let_continue(id);
        }
    }
}

/// Becomes readable when a traced thread has an event.
pub struct ChildSignals(OwnedFd);

impl ChildSignals {
    /// The observer has to outlive its task, also when a shutdown signals all processes.
    pub fn block_all_others() -> io::Result<ChildSignals> {
        sys::block_signals_and_watch(libc::SIGCHLD).map(ChildSignals)
    }

    /// Call this before looking for events, so that none is missed.
    pub fn clear(&self) {
        let _ = rustix::io::read(&self.0, &mut [0; size_of::<libc::signalfd_siginfo>()]);
    }
}

impl AsFd for ChildSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
