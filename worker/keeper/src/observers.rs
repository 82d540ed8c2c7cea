//! The pool of observers: the helpers that record what the tasks of stored jobs read.
//!
//! An observer is the keeper's own program (the crate `lote-tracer`). It runs as one user, and
//! follows one task at a time. It is started when no idle one has the task's user, and is ended
//! once it has been idle for a while.
//!
//! ```text
//!   keeper ─┬─► observer ── Greeting, once ──► keeper
//!           │      ▲ one datagram, and then a notification for each call that names a path
//!           └─► the task, before its exec (`attachment`)
//! ```
//!
//! The observer only peeks at the datagram until its task has ended, and the keeper holds both ends
//! of the socket. So the task's listener stays open if the observer dies, and the task's calls wait
//! until the keeper has killed it, instead of failing with `ENOSYS`.

pub mod attachment;
pub mod messages;

use self::attachment::Attachment;
use self::messages::{COMMAND, Greeting, OWN_PROGRAM, Observation, ObserverUser};
use crate::launch::spawn::ProcessHandles;
use crate::process::ProcessSpec;
use crate::protocol::wire::ExitCause;
use crate::{Keeper, KeeperState, deadlines, log_line};
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

const IDLE_MAX_MS: u64 = 10_000;
const GREETING_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Observers(Mutex<ObserverPool>);

#[derive(Default)]
struct ObserverPool {
    /// Each with the time when its last attempt ended. The latest is last.
    idle: Vec<(Observer, u64)>,
    /// By the keys of their attempts.
    busy: BTreeMap<String, Observer>,
}

struct Observer {
    pid: u32,
    user: ObserverUser,
    greeting: Arc<Greeting>,
    task_end: Arc<File>,
    observer_end: File,
}

impl Observer {
    /// Whether it has finished with its last task.
    fn is_ready(&self) -> bool {
        rustix::io::ioctl_fionread(&self.observer_end) == Ok(0)
    }

    /// Also true if the reaper has not noticed that yet.
    fn has_exited(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let pid = Pid::from_raw(self.pid.cast_signed());
        !pid.is_some_and(|pid| matches!(waitid(WaitId::Pid(pid), options), Ok(None)))
    }
}

impl Keeper {
    /// Gives an attempt an observer, if its command asks for one. Without an observer, the task
    /// runs all the same, and its worker finds no trace. Blocks while a new observer starts.
    pub(crate) fn assign_observer(&self, spec: &mut ProcessSpec, handles: &mut ProcessHandles) {
        let Some(observation) = Observation::take_from(spec) else { return };
        if let Err(error) = self.try_to_assign_observer(&observation, spec, handles) {
            log_line(&format!("task `{}` cannot be observed: {error}", spec.key));
        }
    }

    fn try_to_assign_observer(
        &self,
        observation: &Observation,
        spec: &ProcessSpec,
        handles: &mut ProcessHandles,
    ) -> io::Result<()> {
        let user = ObserverUser::of(spec);
        let observer = match self.take_idle_observer(&user) {
            Some(observer) => observer,
            None => self.start_observer(user)?,
        };

        // The reaper forgets a helper before it takes this lock, so no death goes unnoticed.
        let mut pool = self.observers.0.lock();
        if !self.helpers.contains(observer.pid) {
            return Err(io::Error::other("its observer was killed"));
        }

        let observer = pool.busy.entry(spec.key.clone()).or_insert(observer);
        let socket = Arc::clone(&observer.task_end);
        let greeting = Arc::clone(&observer.greeting);
        let pid = observer.pid;
        drop(pool);

        let attachment = Attachment::new(observation, spec, pid, greeting, Arc::clone(&socket))?;
        handles.attachment = Some(attachment);
        handles.inherited.push(socket);
        Ok(())
    }

    fn take_idle_observer(&self, user: &ObserverUser) -> Option<Observer> {
        let idle = &mut self.observers.0.lock().idle;
        let index = idle.iter().rposition(|(it, _)| it.user == *user && it.is_ready())?;
        Some(idle.remove(index).0)
    }

    /// The observer switches to its user by itself. That user can therefore never trace it, and
    /// need not be allowed to execute the keeper's program.
    fn start_observer(&self, user: ObserverUser) -> io::Result<Observer> {
        let (task_end, observer_end) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let observer_end = File::from(observer_end);
        let (answers, output) = UnixStream::pair()?;
        answers.set_read_timeout(Some(GREETING_TIMEOUT))?;

        let spec = ProcessSpec {
            arguments: vec![OWN_PROGRAM.into(), COMMAND.into(), serde_json::to_string(&user)?],
            directory: "/".to_owned(),
            ..ProcessSpec::default()
        };
        let stdout = Some(Arc::new(File::from(OwnedFd::from(output))));
        let handles = ProcessHandles { stdout, ..ProcessHandles::default() };
        let pid = self.helpers.start(&spec, &handles, &observer_end)?;
        drop(handles);

        let mut answers = serde_json::Deserializer::from_reader(BufReader::new(answers));
        let greeting =
            Greeting::deserialize(&mut answers).inspect_err(|_| self.helpers.kill(pid))?;
        let task_end = Arc::new(File::from(task_end));
        Ok(Observer { pid, user, greeting: Arc::new(greeting), task_end, observer_end })
    }

    /// Takes back the observer of an attempt that has ended. If the observer has died, it has taken
    /// the attempt's processes with it, so the attempt must not count as a success.
    pub(crate) fn release_observer(&self, state: &mut KeeperState, key: &str, now_ms: u64) {
        let mut pool = self.observers.0.lock();
        let Some(observer) = pool.busy.remove(key) else { return };
        if observer.has_exited() {
            state.table.note_interruption(key);
        } else {
            pool.idle.push((observer, now_ms));
        }
    }

    /// Kills the attempt of a helper that has exited, if it was an observer. Call this without the
    /// lock.
    pub(crate) fn on_helper_exit(&self, pid: u32) {
        let mut state = self.lock();
        let mut pool = self.observers.0.lock();
        pool.idle.retain(|(observer, _)| observer.pid != pid);
        let Some((key, _)) = pool.busy.iter().find(|(_, observer)| observer.pid == pid) else {
            return;
        };

        self.signal_tree(&deadlines::process_owners(&state.table), key, None, libc::SIGKILL);
        state.table.end(key, ExitCause::Itself, 0);
        self.wake_warden.notify_one();
    }

    /// A process that has died cannot be reaped while its observer hangs.
    pub(crate) fn kill_observer_of(&self, key: &str) {
        if let Some(observer) = self.observers.0.lock().busy.get(key) {
            self.helpers.kill(observer.pid);
        }
    }

    pub(crate) fn end_idle_observers(&self, now_ms: u64) {
        let idle = &mut self.observers.0.lock().idle;
        let is_due = |(_, since_ms): &mut (Observer, u64)| now_ms >= *since_ms + IDLE_MAX_MS;
        for (observer, _) in idle.extract_if(.., is_due) {
            self.helpers.kill(observer.pid);
        }
    }
}
