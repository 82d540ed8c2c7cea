//! Connects `srun` with the parts of its step (one per machine), and carries out the decisions of
//! the [`StepCourse`] state machine.

use super::course::{Effect, Input, SignalSender, StepCourse};
use super::mpi::{MpiExchange, MpiReply};
use super::sys::Signals;
use super::wire::{self, BLOCK_BYTES, FromPart, Outbox, PartSpec, StreamRoute, TaskEvent, ToPart};
use lote_shared::tty::{LocalTerminal, RawMode};
use lote_types::model::TerminalSize;
use lote_types::spec::slurm::steps::StepEnd;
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

/// A part (the step's task runner on one machine) that is connected and waits for its `Launch`
/// message.
pub struct ConnectedPart {
    pub host: String,
    pub is_local: bool,
    pub socket: OwnedFd,
    pub launch: PartSpec,
}

pub struct Launcher {
    pub course: StepCourse,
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
    pub fn run(self, connected: Vec<ConnectedPart>) -> io::Result<StepCourse> {
        let Launcher { mut course, signals, signal_pipe, outputs } = self;
        let mut exchange =
            connected.first().and_then(|part| part.launch.world.as_ref()).map(MpiExchange::new);

        let has_terminal = connected
            .iter()
            .flat_map(|part| &part.launch.tasks)
            .any(|task| task.terminal.is_some());
        let raw = has_terminal.then(RawMode::enter).transpose().map_err(io::Error::other)?;
        let line_end = if raw.is_some() { "\r\n" } else { "\n" };

        let (events, arrived) = sync_channel(EVENTS_MAX);
        let parts = start_parts(connected, outputs, &events)?;
        listen_for_signals(signals, signal_pipe, &events)?;

        let begun = Instant::now();
        let now_ms = || u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut open = parts.len();
        while open > 0 {
            let wait = course
                .next_tick_ms()
                .map_or(Duration::MAX, |at| Duration::from_millis(at.saturating_sub(now_ms())));
            let event = arrived.recv_timeout(wait).unwrap_or(Event::Course(Input::Tick));
            if matches!(event, Event::Part(_, FromPart::Done)) {
                open -= 1;
            }

            let input = route(event, &parts, exchange.as_mut()).unwrap_or(Input::Tick);
            for effect in course.on(now_ms(), input) {
                carry_out(effect, &parts, line_end);
            }
        }
        Ok(course)
    }
}

struct RunningPart {
    outbox: Arc<Outbox<ToPart>>,
    is_local: bool,
}

/// Sends each part its tasks, and starts the threads that carry the parts' messages and input.
fn start_parts(
    connected: Vec<ConnectedPart>,
    outputs: [File; 2],
    events: &SyncSender<Event>,
) -> io::Result<Vec<RunningPart>> {
    let outputs = Arc::new(outputs.map(Mutex::new));
    let mut parts = Vec::new();
    let mut readers = Vec::new();

    for (index, ConnectedPart { host, is_local, socket, launch }) in
        connected.into_iter().enumerate()
    {
        let (outbox, messages) = wire::split(socket)?;
        let (taken, is_taken) = sync_channel(1);
        if launch.tasks.iter().any(|task| task.input == StreamRoute::Launcher) {
            readers.push((Arc::clone(&outbox), is_taken));
        }

        let listener =
            Listener { index, host, events: events.clone(), taken, outputs: Arc::clone(&outputs) };
        thread::Builder::new().spawn(move || listener.run(messages))?;
        outbox.send(ToPart::Launch(Box::new(launch)));
        parts.push(RunningPart { outbox, is_local });
    }

    thread::Builder::new().spawn(move || send_input(readers))?;
    Ok(parts)
}

/// Passes an event on to the parts or to MPI. Returns the input for the step's course, if the event
/// has one.
fn route(event: Event, parts: &[RunningPart], exchange: Option<&mut MpiExchange>) -> Option<Input> {
    match event {
        Event::Course(input) => Some(input),
        Event::Resized => {
            let size = terminal_size()?;
            parts.iter().for_each(|part| part.outbox.send(ToPart::Resize(size)));
            None
        }
        Event::Part(_, FromPart::Done) => None,
        Event::Part(from, FromPart::Task(rank, TaskEvent::Ended(end))) if !parts[from].is_local => {
            let elsewhere_ms = (end.user_ms + end.kernel_ms, end.kernel_ms);
            Some(Input::Task(rank, TaskEvent::Ended(StepEnd { elsewhere_ms, ..end })))
        }
        // Ranks that use PMI join through the exchange.
        Event::Part(_, FromPart::Task(rank, TaskEvent::Joined)) => Some(Input::JoinedByPmix(rank)),
        Event::Part(_, FromPart::Task(rank, event)) => Some(Input::Task(rank, event)),
        Event::Part(from, message) => {
            let mut input = None;
            for reply in exchange?.on(from, message) {
                match reply {
                    MpiReply::ToPart(part, message) => parts[part].outbox.send(message),
                    MpiReply::NoPmix(host, lack) => input = Some(Input::NoPmix(host, lack)),
                    MpiReply::Task(rank, event) => input = Some(Input::Task(rank, event)),
                }
            }
            input
        }
    }
}

fn carry_out(effect: Effect, parts: &[RunningPart], line_end: &str) {
    match effect {
        Effect::Signal(signal) => {
            parts.iter().for_each(|part| part.outbox.send(ToPart::Signal(signal)))
        }
        Effect::SignalOthers(signal) => {
            let others = parts.iter().filter(|part| !part.is_local);
            others.for_each(|part| part.outbox.send(ToPart::Signal(signal)));
        }
        // Write the line in one call, because tasks write to the same file.
        Effect::Say(text) => {
            _ = io::stderr().write_all(format!("srun: {text}{line_end}").as_bytes())
        }
    }
}

/// The size of the terminal that is our standard input.
pub fn terminal_size() -> Option<TerminalSize> {
    LocalTerminal::look()
        .ok()
        .map(|LocalTerminal { rows, columns, .. }| TerminalSize { rows, columns })
}

/// Reads the messages from one machine of the step. The listener writes the tasks' output itself,
/// so that a slow reader of that output delays no signal.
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
                    break tell(Input::Fault(format!(
                        "{}: the connection to its tasks is lost",
                        self.host
                    )));
                }
                Some(FromPart::Done) => break,
                Some(FromPart::InputTaken) => drop(self.taken.try_send(())),
                Some(FromPart::Output { is_error, bytes }) => {
                    let written = self.outputs[usize::from(is_error)].lock().write_all(&bytes);
                    match written {
                        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                            tell(Input::Signal(libc::SIGTERM, SignalSender::Process))
                        }
                        Err(error) => {
                            tell(Input::Fault(format!("the output cannot be written: {error}")))
                        }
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

fn listen_for_signals(
    signals: Signals,
    pipe: Option<File>,
    events: &SyncSender<Event>,
) -> io::Result<()> {
    let of_processes = events.clone();
    let keeper = keeper();
    thread::Builder::new().spawn(move || {
        let event = || match signals.next() {
            received if received.signal == libc::SIGWINCH => Event::Resized,
            received if Some(received.sender) == keeper => {
                Event::Course(Input::Signal(received.signal, SignalSender::Keeper))
            }
            received => Event::Course(Input::Signal(received.signal, SignalSender::Process)),
        };
        while of_processes.send(event()).is_ok() {}
    })?;

    let of_cluster = events.clone();
    thread::Builder::new().spawn(move || {
        for signal in
            pipe.into_iter().flat_map(|pipe| io::BufReader::new(pipe).bytes()).map_while(Result::ok)
        {
            let _ =
                of_cluster.send(Event::Course(Input::Signal(signal.into(), SignalSender::Cluster)));
        }
    })?;
    Ok(())
}

/// The nearest ancestor process that runs `lote keeper`. It may be invisible from inside a
/// container.
fn keeper() -> Option<i32> {
    let parent = |process: &i32| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
    };
    let is_keeper = |process: &i32| {
        let words = std::fs::read(format!("/proc/{process}/cmdline"));
        // With `hidepid` the `lote keeper` process is the first ancestor that belongs to another
        // user.
        words.map_or(true, |words| words.split(|byte| *byte == 0).nth(1) == Some(b"keeper"))
    };
    std::iter::successors(Some(std::process::id().cast_signed()), parent)
        .skip(1)
        .take_while(|process| *process > 0)
        .find(is_keeper)
}
