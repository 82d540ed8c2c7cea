//! The terminals of this host's tasks, and their viewers: the connections that show them to people.
//!
//! The keeper holds the descriptors, so tasks do not notice a restart of the worker. Without a
//! viewer the program in a terminal keeps running, and its last output is kept ([`screen`]). With
//! viewers, the slowest viewer throttles the output.

mod screen;

use lote_keeper::sys;
use lote_keeper::terminals::{find, resize};
use lote_types::model::TerminalSize;
use lote_types::protocol::tunnel::BLOCK_MAX;
use parking_lot::Mutex;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use screen::Screen;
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
const ALONE: [(Step, Duration); 3] = [
    (Step::Release, Duration::from_secs(30)),
    (Step::Signal(libc::SIGHUP), Duration::from_secs(600)),
    (Step::Signal(libc::SIGKILL), Duration::from_secs(610)),
];
/// How long a program's last output stays available after it exits.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// How long to wait for a terminal to appear, since its process or the worker may still be
/// starting.
const FOUND_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Stop holding back the program's output for an absent viewer.
    Release,
    Signal(i32),
}

/// Sends a signal to all processes of an attempt.
type Signal = Box<dyn Fn(i32) + Send>;

/// The terminals of this host's tasks, shared by the attempts' actors and the tunnel handlers.
#[derive(Clone)]
pub struct Terminals {
    keeper: PathBuf,
    runtime: Handle,
    open: Arc<Mutex<BTreeMap<String, Arc<Terminal>>>>,
}

impl Terminals {
    /// Tracks the terminals of the keeper in this directory. Needs a tokio runtime to read them.
    pub fn new(keeper: PathBuf) -> Terminals {
        Terminals { keeper, runtime: Handle::current(), open: Arc::default() }
    }

    /// Reads the terminal of a new or adopted attempt until the attempt ends.
    pub fn look_after(&self, key: String, signal: impl Fn(i32) + Send + 'static) {
        let signal: Signal = Box::new(signal);

        let terminal = match self.open.lock().entry(key.clone()) {
            std::collections::btree_map::Entry::Occupied(known) => {
                // Replace the callback, because the worker has reconnected to the keeper.
                *known.get().signal.lock() = signal;
                return;
            }
            std::collections::btree_map::Entry::Vacant(place) => {
                Arc::clone(place.insert(Arc::new(Terminal::new(signal))))
            }
        };

        let all = self.clone();
        self.runtime.spawn(async move {
            match all.descriptor(&key).await {
                Some(descriptor) => terminal.run(descriptor).await,
                None => {
                    tracing::warn!(
                        attempt = key,
                        "could not get the terminal of an attempt from the keeper"
                    )
                }
            }

            sleep(KEPT_FOR).await;
            all.open.lock().remove(&key);
        });
    }

    /// How long ago somebody typed in an attempt's terminal; `None` if nobody has.
    pub fn since_typing_ms(&self, key: &str) -> Option<u64> {
        let typed = self.open.lock().get(key)?.state.lock().typed?;
        typed.elapsed().as_millis().try_into().ok()
    }

    /// Shows a line from Lote in an attempt's terminal, if it has one.
    pub fn notify(&self, key: &str, text: &str) {
        let Some(terminal) = self.open.lock().get(key).cloned() else { return };
        terminal.state.lock().screen.write(format!("\r\nlote: {text}\r\n").as_bytes());
        terminal.news.send_replace(());
    }

    async fn descriptor(&self, key: &str) -> Option<AsyncFd<OwnedFd>> {
        let began = Instant::now();
        let mut pause = Duration::from_millis(1);
        while began.elapsed() < FOUND_WITHIN {
            let keeper = self.keeper.clone();
            let key = key.to_owned();
            let found = tokio::task::spawn_blocking(move || {
                let found = find(&keeper, &key)?;
                if let Some(terminal) = &found {
                    fcntl_setfl(terminal, fcntl_getfl(terminal)? | OFlags::NONBLOCK)?;
                }
                io::Result::Ok(found)
            });

            if let Ok(Ok(Some(found))) = found.await {
                return sys::watch(found).ok();
            }

            sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(100));
        }
        None
    }

    /// Opens a view of an attempt's terminal from byte offset `after`; `None` shows the current
    /// screen.
    pub async fn look(
        &self,
        key: &str,
        size: TerminalSize,
        after: Option<u64>,
    ) -> Result<View, String> {
        let terminal = self.open.lock().get(key).cloned();
        let terminal = terminal.ok_or("the task has no terminal, or has ended")?;
        let found = timeout(FOUND_WITHIN, terminal.descriptor.wait()).await;
        let descriptor = found.map_err(|_| "the task's terminal is not open")?;

        if after.is_none() {
            // Change the size briefly, to make a full-screen program redraw.
            let _ = resize(descriptor.get_ref(), size.rows, size.columns.saturating_add(1));
        }
        let _ = resize(descriptor.get_ref(), size.rows, size.columns);

        let news = terminal.news.subscribe();
        let (viewer, from) = terminal.state.lock().join(after);
        terminal.moved.notify_one();
        Ok(View { terminal, viewer, from, news })
    }
}

struct State {
    screen: Screen,
    /// Since when the terminal has had no viewer.
    alone_since: Option<Instant>,
    typed: Option<Instant>,
}

impl State {
    fn join(&mut self, after: Option<u64>) -> (u64, u64) {
        self.alone_since = None;
        self.screen.join(after)
    }

    fn leave(&mut self, viewer: u64) {
        self.screen.leave(viewer);
        if self.screen.is_alone() {
            self.alone_since = Some(Instant::now());
        }
    }
}

struct Terminal {
    descriptor: SetOnce<AsyncFd<OwnedFd>>,
    state: Mutex<State>,
    /// Notifies the terminal's viewers of a change, such as new output.
    news: watch::Sender<()>,
    /// Notified when a viewer joins, acknowledges output, or leaves.
    moved: Notify,
    signal: Mutex<Signal>,
}

impl Terminal {
    fn new(signal: Signal) -> Terminal {
        Terminal {
            descriptor: SetOnce::new(),
            state: Mutex::new(State {
                screen: Screen::new(),
                alone_since: Some(Instant::now()),
                typed: None,
            }),
            news: watch::Sender::new(()),
            moved: Notify::new(),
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
        // Since when the terminal has had no viewer, and how many steps of `ALONE` were taken.
        let mut since = None;
        let mut taken = 0;

        loop {
            let (room, alone_since) = {
                let state = self.state.lock();
                (state.screen.room().min(block.len()), state.alone_since)
            };
            if alone_since != since {
                (since, taken) = (alone_since, 0);
            }

            let next = ALONE.get(taken).zip(alone_since);
            let next = next.map(|((step, after), since)| (*step, since + *after));
            tokio::select! {
                read = descriptor.async_io(Interest::READABLE, |terminal| {
                    Ok(rustix::io::read(terminal, &mut block[..room])?)
                }), if room > 0 => match read {
                    Ok(length) if length > 0 => {
                        self.state.lock().screen.write(&block[..length]);
                        self.news.send_replace(());
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    // Stop reading: the kernel returns an error once the last program has closed
                    // the terminal.
                    _ => break,
                },
                () = self.moved.notified() => {}
                step = due(next) => {
                    taken += 1;
                    match step {
                        Step::Release => self.state.lock().screen.release(),
                        Step::Signal(signal) => (self.signal.lock())(signal),
                    }
                }
            }
        }

        self.state.lock().screen.end();
        self.news.send_replace(());
    }
}

async fn due(next: Option<(Step, Instant)>) -> Step {
    match next {
        Some((step, at)) => {
            sleep_until(at).await;
            step
        }
        None => std::future::pending().await,
    }
}

/// One connection that displays a terminal. A terminal may have several.
pub struct View {
    terminal: Arc<Terminal>,
    viewer: u64,
    /// The byte offset in the terminal's output at which this view starts.
    pub from: u64,
    news: watch::Receiver<()>,
}

impl View {
    /// Returns the terminal's next output; `None` at its end.
    pub async fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            self.news.mark_unchanged();
            {
                let mut state = self.terminal.state.lock();
                let bytes = state.screen.take(self.viewer, BLOCK_MAX);
                if !bytes.is_empty() {
                    return Some(bytes);
                }
                if state.screen.is_over() {
                    return None;
                }
            }
            self.news.changed().await.ok()?;
        }
    }

    /// Returns the handle for the viewer's input.
    pub fn keyboard(&self) -> Keyboard {
        Keyboard { terminal: Arc::clone(&self.terminal), viewer: self.viewer }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.terminal.state.lock().leave(self.viewer);
        self.terminal.moved.notify_one();
    }
}

/// Sends a viewer's input to a terminal.
pub struct Keyboard {
    terminal: Arc<Terminal>,
    viewer: u64,
}

impl Keyboard {
    pub async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        self.terminal.state.lock().typed = Some(Instant::now());
        let descriptor = self.terminal.descriptor.wait().await;
        while !bytes.is_empty() {
            let write = descriptor
                .async_io(Interest::WRITABLE, |terminal| Ok(rustix::io::write(terminal, bytes)?))
                .await?;
            bytes = bytes.get(write..).filter(|_| write > 0).ok_or(io::ErrorKind::WriteZero)?;
        }
        Ok(())
    }

    /// Records that the viewer has displayed `seen` bytes of output.
    pub fn see(&self, seen: u64) {
        self.terminal.state.lock().screen.see(self.viewer, seen);
        self.terminal.moved.notify_one();
    }

    pub async fn resize(&self, size: TerminalSize) {
        let _ = resize(self.terminal.descriptor.wait().await.get_ref(), size.rows, size.columns);
    }
}
