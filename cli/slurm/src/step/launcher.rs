//! Connects `srun` with the parts of its step (one per machine), and carries out the decisions of the [`Course`] state machine.

use super::course::{Course, Effect, Input, Sender};
use super::mpi::{Exchange, Reply};
use super::sys::Signals;
use super::wire::{self, BLOCK_BYTES, FromPart, Launch, Outbox, Route, TaskEvent, ToPart};
use crate::order::steps::StepEnd;
use lote_jobs::shell::{Here, Raw};
use lote_shared::model::TerminalSize;
use parking_lot::Mutex;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;
use tokio::time::Instant;

const EVENTS_MAX: usize = 1_024;

/// A part (the step's task runner on one machine) that is connected and waits for its `Launch` message.
pub struct Connected {
    pub host: String,
    pub is_local: bool,
    pub socket: OwnedFd,
    pub launch: Launch,
}

pub struct Launcher {
    pub course: Course,
    pub signals: Signals,
    pub signal_pipe: Option<File>,
    /// The files that receive the parts' standard output and error.
    pub outputs: [File; 2],
}

enum Event {
    Course(Input),
    Part(usize, FromPart),
    Resized,
}

impl Launcher {
    /// Runs the step until all parts are done or lost.
    pub fn run(self, connected: Vec<Connected>) -> io::Result<Course> {
        let Launcher { mut course, signals, signal_pipe, outputs } = self;
        let mut exchange = connected.first().and_then(|part| part.launch.world.as_ref()).map(Exchange::new);
        let has_terminal =
            connected.iter().flat_map(|part| &part.launch.tasks).any(|task| task.terminal.is_some());
        let raw = has_terminal.then(Raw::enter).transpose().map_err(io::Error::other)?;
        let (events, arrived) = sync_channel(EVENTS_MAX);
        let (outputs, mut parts, mut readers) = (Arc::new(outputs.map(Mutex::new)), Vec::new(), Vec::new());
        for (index, Connected { host, is_local, socket, launch }) in connected.into_iter().enumerate() {
            let ((outbox, messages), (taken, is_taken)) = (wire::split(socket)?, sync_channel(1));
            if launch.tasks.iter().any(|task| task.input == Route::Launcher) {
                readers.push((Arc::clone(&outbox), is_taken));
            }
            let listener =
                Listener { index, host, events: events.clone(), taken, outputs: Arc::clone(&outputs) };
            thread::Builder::new().spawn(move || listener.run(messages))?;
            outbox.send(ToPart::Launch(Box::new(launch)));
            parts.push((outbox, is_local));
        }
        thread::Builder::new().spawn(move || send_input(readers))?;
        listen_for_signals(signals, signal_pipe, &events)?;

        let (begun, mut open) = (Instant::now(), parts.len());
        let now_ms = || u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        while open > 0 {
            let wait = course
                .next_tick_ms()
                .map_or(Duration::MAX, |at| Duration::from_millis(at.saturating_sub(now_ms())));
            let mut input = Input::Tick;
            match arrived.recv_timeout(wait) {
                Err(_) => {}
                Ok(Event::Course(found)) => input = found,
                Ok(Event::Resized) => terminal_size()
                    .into_iter()
                    .for_each(|size| parts.iter().for_each(|(part, _)| part.send(ToPart::Resize(size)))),
                Ok(Event::Part(_, FromPart::Done)) => open -= 1,
                Ok(Event::Part(from, FromPart::Task(rank, TaskEvent::Ended(end)))) if !parts[from].1 => {
                    let elsewhere_ms = (end.user_ms + end.kernel_ms, end.kernel_ms);
                    input = Input::Task(rank, TaskEvent::Ended(StepEnd { elsewhere_ms, ..end }));
                }
                Ok(Event::Part(_, FromPart::Task(rank, event))) => input = Input::Task(rank, event),
                Ok(Event::Part(from, message)) => {
                    for reply in
                        exchange.as_mut().map(|exchange| exchange.on(from, message)).unwrap_or_default()
                    {
                        match reply {
                            Reply::ToPart(part, message) => parts[part].0.send(message),
                            Reply::Task(rank, event) => input = Input::Task(rank, event),
                        }
                    }
                }
            }
            for effect in course.on(now_ms(), input) {
                let (signal, with_local) = match effect {
                    Effect::Signal(signal) => (signal, true),
                    Effect::SignalOthers(signal) => (signal, false),
                    Effect::Say(text) => {
                        // Write the line in one call, because tasks write to the same file.
                        let line = format!("srun: {text}{}\n", if raw.is_some() { "\r" } else { "" });
                        let _ = io::stderr().write_all(line.as_bytes());
                        continue;
                    }
                };
                let meant = parts.iter().filter(|(_, is_local)| with_local || !is_local);
                meant.for_each(|(part, _)| part.send(ToPart::Signal(signal)));
            }
        }
        Ok(course)
    }
}

/// The size of the terminal that is our standard input.
pub fn terminal_size() -> Option<TerminalSize> {
    Here::look().ok().map(|Here { rows, columns, .. }| TerminalSize { rows, columns })
}

/// Reads the messages from one machine of the step. The listener writes the tasks' output itself, so that a slow reader of that output
/// delays no signal.
struct Listener {
    index: usize,
    host: String,
    events: SyncSender<Event>,
    taken: SyncSender<()>,
    outputs: Arc<[Mutex<File>; 2]>,
}

impl Listener {
    fn run(self, mut messages: impl Iterator<Item = FromPart>) {
        let tell = |input| drop(self.events.send(Event::Course(input)));
        loop {
            match messages.next() {
                None => {
                    break tell(Input::Fault(format!("{}: the connection to its tasks is lost", self.host)));
                }
                Some(FromPart::Done) => break,
                Some(FromPart::InputTaken) => drop(self.taken.try_send(())),
                Some(FromPart::Output { is_error, bytes }) => {
                    let written = self.outputs[usize::from(is_error)].lock().write_all(&bytes);
                    match written {
                        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                            tell(Input::Signal(libc::SIGTERM, Sender::Process))
                        }
                        Err(error) => tell(Input::Fault(format!("the output cannot be written: {error}"))),
                        Ok(()) => {}
                    }
                }
                Some(message) => drop(self.events.send(Event::Part(self.index, message))),
            }
        }
        let _ = self.events.send(Event::Part(self.index, FromPart::Done));
    }
}

fn send_input(mut readers: Vec<(Arc<Outbox<ToPart>>, Receiver<()>)>) {
    let mut block = vec![0; BLOCK_BYTES];
    while !readers.is_empty() {
        let length = io::stdin().read(&mut block).unwrap_or(0);
        readers.iter().for_each(|(part, _)| part.send(ToPart::Input(block[..length].to_vec())));
        readers.retain(|(_, is_taken)| length > 0 && is_taken.recv().is_ok());
    }
}

fn listen_for_signals(signals: Signals, pipe: Option<File>, events: &SyncSender<Event>) -> io::Result<()> {
    let (of_processes, of_cluster, keeper) = (events.clone(), events.clone(), keeper());
    thread::Builder::new().spawn(move || {
        let event = || match signals.next() {
            came if came.signal == libc::SIGWINCH => Event::Resized,
            came if Some(came.sender) == keeper => Event::Course(Input::Signal(came.signal, Sender::Keeper)),
            came => Event::Course(Input::Signal(came.signal, Sender::Process)),
        };
        while of_processes.send(event()).is_ok() {}
    })?;
    thread::Builder::new().spawn(move || {
        for signal in pipe.into_iter().flat_map(|pipe| io::BufReader::new(pipe).bytes()).map_while(Result::ok)
        {
            let _ = of_cluster.send(Event::Course(Input::Signal(signal.into(), Sender::Cluster)));
        }
    })?;
    Ok(())
}

/// The nearest ancestor process that runs `lote keeper`. It may be invisible from inside a container.
fn keeper() -> Option<i32> {
    let parent = |process: &i32| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
    };
    let is_keeper = |process: &i32| {
        let words = std::fs::read(format!("/proc/{process}/cmdline"));
        // With `hidepid` the `lote keeper` process is the first ancestor that belongs to another user.
        words.map_or(true, |words| words.split(|byte| *byte == 0).nth(1) == Some(b"keeper"))
    };
    std::iter::successors(Some(std::process::id().cast_signed()), parent)
        .skip(1)
        .take_while(|process| *process > 0)
        .find(is_keeper)
}
