//! Threads that start processes with setup steps in the keeper's address space, because a fork takes as long as a short task.
//!
//! Such a thread blocks until the process calls `exec`, and a setup can block for ever. So a spawner hands the start to one of these
//! threads, and waits only a moment for it. Only processes of the keeper's own user start this way: another user would share the keeper's
//! memory for as long as that user likes, and on older kernels a core dump of that process ends the keeper.

use super::process::ProcessSpec;
use super::spawn::{ProcessHandles, SpawnFailure};
use super::wire::SpawnError;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

/// How long a spawner thread waits for a new process to finish its setup steps.
const PATIENCE: Duration = Duration::from_millis(20);

type Work = Box<dyn FnOnce() + Send>;

/// The idle starter threads. A thread never exits, because its children would then look like orphans.
#[derive(Default)]
pub struct Starters(Arc<Mutex<Vec<SyncSender<Work>>>>);

impl Starters {
    /// Calls `spawn`, on another thread if the process has a setup. Returns the id of the process.
    pub fn start(
        &self,
        spec: Arc<ProcessSpec>,
        mut handles: ProcessHandles,
        spawn: impl FnOnce(&ProcessSpec, &ProcessHandles) -> Result<u32, SpawnFailure> + Send + 'static,
    ) -> Result<u32, SpawnFailure> {
        let is_own_user =
            spec.credentials.is_none_or(|other| other.user == rustix::process::geteuid().as_raw());
        let thread = if is_own_user && spec.setup.is_some() { self.idle_thread() } else { None };
        let Some(thread) = thread else { return spawn(&spec, &handles) };

        let pid_slot = Arc::clone(handles.pid_slot.insert(Arc::new(AtomicU32::new(0))));
        let (answer, answers) = sync_channel(1);
        let idle = Arc::clone(&self.0);
        let same_thread = thread.clone();
        let _ = thread.send(Box::new(move || {
            let started = spawn(&spec, &handles);
            drop(handles);
            idle.lock().push(same_thread);
            let _ = answer.send(started);
        }));

        loop {
            match (answers.recv_timeout(PATIENCE), pid_slot.load(Ordering::Acquire)) {
                (Ok(started), _) => return started,
                (Err(RecvTimeoutError::Timeout), 0) => {}
                (Err(RecvTimeoutError::Disconnected), 0) => {
                    return Err((
                        SpawnError::Launch,
                        "the keeper's thread that starts it has ended".to_owned(),
                    ));
                }
                (Err(_), process) => return Ok(process),
            }
        }
    }

    /// Takes an idle thread or starts a new thread, which inherits the calling spawner's niceness.
    fn idle_thread(&self) -> Option<SyncSender<Work>> {
        let idle = self.0.lock().pop();
        idle.or_else(|| {
            let (sender, works) = sync_channel::<Work>(1);
            let body = move || works.into_iter().for_each(|work| work());
            thread::Builder::new().name("starter".into()).spawn(body).ok().map(|_| sender)
        })
    }
}
