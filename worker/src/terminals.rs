//! The terminals of this host's tasks, and their viewers: the connections that show them to people.
//!
//! The keeper holds the descriptors, so tasks do not notice a restart of the worker. Without a
//! viewer the program in a terminal keeps running, and its last output is kept ([`output_buffer`]). With
//! viewers, the slowest viewer throttles the output.

mod output_buffer;

use backon::{BackoffBuilder, ExponentialBuilder};
use lote_keeper::launch::terminals::{request_terminal, resize};
use lote_keeper::sys;
use lote_types::model::TerminalSize;
use lote_types::protocol::tunnel::BLOCK_MAX;
use output_buffer::Screen;
use parking_lot::Mutex;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The steps taken for a terminal without a viewer, each with its delay. At first the program
/// waits, as a lost connection may come back. Processes that survive the hang-up are killed.
const UNATTENDED_STEPS: [(UnattendedStep, Duration); 3] = [
    (UnattendedStep::Release, Duration::from_secs(30)),
    (UnattendedStep::Signal(libc::SIGHUP), Duration::from_secs(600)),
    (UnattendedStep::Signal(libc::SIGKILL), Duration::from_secs(610)),
];
/// How long a program's last output stays available after it exits.
const OUTPUT_RETENTION: Duration = Duration::from_secs(60);
/// How long to wait for a terminal to appear, since its process or the worker may still be
/// starting.
const FIND_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
enum UnattendedStep {
    /// Stop holding back the program's output for an absent viewer.
    Release,
    Signal(i32),
}

/// Sends a signal to all processes of an attempt.
type SignalCallback = Box<dyn Fn(i32) + Send>;

/// The terminals of this host's tasks, shared by the attempts' actors and the tunnel handlers.
#[derive(Clone)]
pub struct Terminals {
    keeper: PathBuf,
    runtime: Handle,
    by_key: Arc<Mutex<BTreeMap<String, Arc<TaskTerminal>>>>,
}

impl Terminals {
    /// Tracks the terminals of the keeper in this directory. Needs a tokio runtime to read them.
    pub fn new(keeper: PathBuf) -> Terminals {
        Terminals { keeper, runtime: Handle::current(), by_key: Arc::default() }
    }

    /// Reads the terminal of a new or adopted attempt until the attempt ends.
    pub fn attach(&self, key: String, signal: impl Fn(i32) + Send + 'static) {
        let signal: SignalCallback = Box::new(signal);

        let terminal = match self.by_key.lock().entry(key.clone()) {
            std::collections::btree_map::Entry::Occupied(entry) => {
                // Replace the callback, because the worker has reconnected to the keeper.
                *entry.get().signal.lock() = signal;
                return;
            }
            std::collections::btree_map::Entry::Vacant(entry) => {
                Arc::clone(entry.insert(Arc::new(TaskTerminal::new(signal))))
            }
        };

        let terminals = self.clone();
        self.runtime.spawn(async move {
            match terminals.fetch_descriptor(&key).await {
                Some(descriptor) => terminal.run(descriptor).await,
                None => {
                    tracing::warn!(
                        attempt = key,
                        "could not get a task's terminal from the task supervisor (keeper)"
                    )
                }
            }

            sleep(OUTPUT_RETENTION).await;
            terminals.by_key.lock().remove(&key);
        });
    }

    /// How long ago a user typed in an attempt's terminal; `None` if no user has.
    pub(crate) fn since_typing_ms(&self, key: &str) -> Option<u64> {
        let last_input = self.by_key.lock().get(key)?.state.lock().last_input?;
        last_input.elapsed().as_millis().try_into().ok()
    }

    /// Shows a line from Lote in an attempt's terminal, if it has one.
    pub fn notify(&self, key: &str, text: &str) {
        let Some(terminal) = self.by_key.lock().get(key).cloned() else { return };
        terminal.state.lock().screen.write(format!("\r\nlote: {text}\r\n").as_bytes());
        terminal.changes.send_replace(());
    }

    async fn fetch_descriptor(&self, key: &str) -> Option<AsyncFd<OwnedFd>> {
        let started = Instant::now();
        let pauses = ExponentialBuilder::new()
            .with_min_delay(Duration::from_millis(1))
            .with_max_delay(Duration::from_millis(100))
            .without_max_times();

        for pause in pauses.build().take_while(|_| started.elapsed() < FIND_TIMEOUT) {
            let keeper = self.keeper.clone();
            let key = key.to_owned();
            let found = tokio::task::spawn_blocking(move || {
                let found = request_terminal(&keeper, &key)?;
                if let Some(terminal) = &found {
                    fcntl_setfl(terminal, fcntl_getfl(terminal)? | OFlags::NONBLOCK)?;
                }
                io::Result::Ok(found)
            });

            if let Ok(Ok(Some(found))) = found.await {
                return sys::register_async(found).ok();
            }

            sleep(pause).await;
        }
        None
    }

    /// Opens a view of an attempt's terminal from byte offset `after`; `None` shows the current
    /// screen.
    pub(crate) async fn open_view(
        &self,
        key: &str,
        size: TerminalSize,
        after: Option<u64>,
    ) -> Result<TerminalView, String> {
        let terminal = self.by_key.lock().get(key).cloned();
        let terminal = terminal.ok_or("the task has no terminal, or has ended")?;
        let found = timeout(FIND_TIMEOUT, terminal.descriptor.wait()).await;
        let descriptor = found.map_err(|_| "the task's terminal is not open")?;

        if after.is_none() {
            // Change the size briefly, to make a full-screen program redraw.
            let _ = resize(descriptor.get_ref(), size.rows, size.columns.saturating_add(1));
        }
        let _ = resize(descriptor.get_ref(), size.rows, size.columns);

        let changes = terminal.changes.subscribe();
        let (viewer, from) = terminal.state.lock().join(after);
        terminal.viewers_changed.notify_one();
        Ok(TerminalView { terminal, viewer, from, changes })
    }
}

struct TerminalState {
    screen: Screen,
    /// Since when the terminal has had no viewer.
    unattended_since: Option<Instant>,
    last_input: Option<Instant>,
}

impl TerminalState {
    fn join(&mut self, after: Option<u64>) -> (u64, u64) {
        self.unattended_since = None;
        self.screen.join(after)
    }

    fn leave(&mut self, viewer: u64) {
        self.screen.leave(viewer);
        if self.screen.is_unattended() {
            self.unattended_since = Some(Instant::now());
        }
    }
}

struct TaskTerminal {
    descriptor: SetOnce<AsyncFd<OwnedFd>>,
    state: Mutex<TerminalState>,
    /// Notifies the terminal's viewers of a change, such as new output.
    changes: watch::Sender<()>,
    /// Notified when a viewer joins, acknowledges output, or leaves.
    viewers_changed: Notify,
    signal: Mutex<SignalCallback>,
}

impl TaskTerminal {
    fn new(signal: SignalCallback) -> TaskTerminal {
        TaskTerminal {
            descriptor: SetOnce::new(),
            state: Mutex::new(TerminalState {
                screen: Screen::new(),
                unattended_since: Some(Instant::now()),
                last_input: None,
            }),
            changes: watch::Sender::new(()),
            viewers_changed: Notify::new(),
            signal: Mutex::new(signal),
        }
    }

    /// Reads the terminal's output until the last program closes the terminal.
    async fn run(&self, descriptor: AsyncFd<OwnedFd>) {
        if self.descriptor.set(descriptor).is_err() {
            return;
        }

        let descriptor = self.descriptor.wait().await;
        let mut block = vec![0; BLOCK_MAX];
        // Since when the terminal has had no viewer, and how many steps of `UNATTENDED_STEPS` were
        // taken.
        let mut since = None;
        let mut steps_taken = 0;

        loop {
            let (capacity, unattended_since) = {
                let state = self.state.lock();
                (state.screen.free_capacity().min(block.len()), state.unattended_since)
            };
            if unattended_since != since {
                (since, steps_taken) = (unattended_since, 0);
            }

            let next_step = UNATTENDED_STEPS.get(steps_taken).zip(unattended_since);
            let next_step = next_step.map(|((step, after), since)| (*step, since + *after));
            tokio::select! {
                read = descriptor.async_io(Interest::READABLE, |terminal| {
                    Ok(rustix::io::read(terminal, &mut block[..capacity])?)
                }), if capacity > 0 => match read {
                    Ok(length) if length > 0 => {
                        self.state.lock().screen.write(&block[..length]);
                        self.changes.send_replace(());
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    // Stop reading: the kernel returns an error once the last program has closed
                    // the terminal.
                    _ => break,
                },
                () = self.viewers_changed.notified() => {}
                step = wait_for_step(next_step) => {
                    steps_taken += 1;
                    match step {
                        UnattendedStep::Release => self.state.lock().screen.release(),
                        UnattendedStep::Signal(signal) => (self.signal.lock())(signal),
                    }
                }
            }
        }

        self.state.lock().screen.end();
        self.changes.send_replace(());
    }
}

async fn wait_for_step(next: Option<(UnattendedStep, Instant)>) -> UnattendedStep {
    match next {
        Some((step, deadline)) => {
            sleep_until(deadline).await;
            step
        }
        None => std::future::pending().await,
    }
}

/// One connection that displays a terminal. A terminal may have several.
pub struct TerminalView {
    terminal: Arc<TaskTerminal>,
    viewer: u64,
    /// The byte offset in the terminal's output at which this view starts.
    pub from: u64,
    changes: watch::Receiver<()>,
}

impl TerminalView {
    /// Returns the terminal's next output; `None` at its end.
    pub async fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            self.changes.mark_unchanged();
            {
                let mut state = self.terminal.state.lock();
                let bytes = state.screen.take(self.viewer, BLOCK_MAX);
                if !bytes.is_empty() {
                    return Some(bytes);
                }
                if state.screen.has_ended() {
                    return None;
                }
            }
            self.changes.changed().await.ok()?;
        }
    }

    /// Returns the handle for the viewer's input.
    pub fn keyboard(&self) -> ViewerInput {
        ViewerInput { terminal: Arc::clone(&self.terminal), viewer: self.viewer }
    }
}

impl Drop for TerminalView {
    fn drop(&mut self) {
        self.terminal.state.lock().leave(self.viewer);
        self.terminal.viewers_changed.notify_one();
    }
}

/// Sends a viewer's input to a terminal.
pub struct ViewerInput {
    terminal: Arc<TaskTerminal>,
    viewer: u64,
}

impl ViewerInput {
    pub async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        self.terminal.state.lock().last_input = Some(Instant::now());
        let descriptor = self.terminal.descriptor.wait().await;
        while !bytes.is_empty() {
            let written = descriptor
                .async_io(Interest::WRITABLE, |terminal| Ok(rustix::io::write(terminal, bytes)?))
                .await?;
            bytes = bytes.get(written..).filter(|_| written > 0).ok_or(io::ErrorKind::WriteZero)?;
        }
        Ok(())
    }

    /// Records that the viewer has displayed `seen` bytes of output.
    pub fn see(&self, seen: u64) {
        self.terminal.state.lock().screen.acknowledge(self.viewer, seen);
        self.terminal.viewers_changed.notify_one();
    }

    pub async fn resize(&self, size: TerminalSize) {
        let _ = resize(self.terminal.descriptor.wait().await.get_ref(), size.rows, size.columns);
    }
}
