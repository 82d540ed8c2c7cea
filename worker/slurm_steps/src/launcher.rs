//! Connects `srun` with the parts of its step (one per machine), and carries out the decisions of
//! the [`StepStateMachine`] state machine.

use super::mpi::{MpiExchange, MpiReply};
use super::state_machine::{SignalSender, StepEffect, StepInput, StepStateMachine};
use super::sys::BlockedSignals;
use super::wire::{
    self, BLOCK_BYTES, FromPart, MessageSender, PartSpec, RankEvent, StreamRoute, ToPart,
};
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

pub struct StepLauncher {
    pub course: StepStateMachine,
    pub signals: BlockedSignals,
    pub signal_pipe: Option<File>,
    /// The files that receive the parts' standard output and error.
    pub outputs: [File; 2],
}

enum LauncherEvent {
    Input(StepInput),
    Part(usize, FromPart),
    Resized,
}

impl StepLauncher {
    /// Runs the step until all parts are done or lost.
    pub fn run(self, connected: Vec<ConnectedPart>) -> io::Result<StepStateMachine> {
        let StepLauncher { course: mut state_machine, signals, signal_pipe, outputs } = self;
        let mut exchange =
            connected.first().and_then(|part| part.launch.world.as_ref()).map(MpiExchange::new);

        let has_terminal = connected
            .iter()
            .flat_map(|part| &part.launch.tasks)
            .any(|task| task.terminal.is_some());
        let raw_mode = has_terminal.then(RawMode::enter).transpose().map_err(io::Error::other)?;
        let line_end = if raw_mode.is_some() { "\r\n" } else { "\n" };

        let (events, inbox) = sync_channel(EVENTS_MAX);
        let parts = start_parts(connected, outputs, &events)?;
        listen_for_signals(signals, signal_pipe, &events)?;

        let started = Instant::now();
        let now_ms = || u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut open_parts = parts.len();
        while open_parts > 0 {
            let wait = state_machine.next_tick_ms().map_or(Duration::MAX, |due_ms| {
                Duration::from_millis(due_ms.saturating_sub(now_ms()))
            });
            let event = inbox.recv_timeout(wait).unwrap_or(LauncherEvent::Input(StepInput::Tick));
            if matches!(event, LauncherEvent::Part(_, FromPart::Done)) {
                open_parts -= 1;
            }

            let input = route(event, &parts, exchange.as_mut()).unwrap_or(StepInput::Tick);
            for effect in state_machine.on(now_ms(), input) {
                apply_effect(effect, &parts, line_end);
            }
        }
        Ok(state_machine)
    }
}

struct RunningPart {
    outbox: Arc<MessageSender<ToPart>>,
    is_local: bool,
}

/// Sends each part its tasks, and starts the threads that carry the parts' messages and input.
fn start_parts(
    connected: Vec<ConnectedPart>,
    outputs: [File; 2],
    events: &SyncSender<LauncherEvent>,
) -> io::Result<Vec<RunningPart>> {
    let outputs = Arc::new(outputs.map(Mutex::new));
    let mut parts = Vec::new();
    let mut readers = Vec::new();

    for (index, ConnectedPart { host, is_local, socket, launch }) in
        connected.into_iter().enumerate()
    {
        let (outbox, messages) = wire::split(socket)?;
        let (input_taken, input_acks) = sync_channel(1);
        if launch.tasks.iter().any(|task| task.input == StreamRoute::Launcher) {
            readers.push((Arc::clone(&outbox), input_acks));
        }

        let listener = PartListener {
            index,
            host,
            events: events.clone(),
            input_taken,
            outputs: Arc::clone(&outputs),
        };
        thread::Builder::new().spawn(move || listener.run(messages))?;
        outbox.send(ToPart::Launch(Box::new(launch)));
        parts.push(RunningPart { outbox, is_local });
    }

    thread::Builder::new().spawn(move || forward_stdin(readers))?;
    Ok(parts)
}

/// Passes an event on to the parts or to MPI. Returns the input for the step's state machine, if
/// the event has one.
fn route(
    event: LauncherEvent,
    parts: &[RunningPart],
    exchange: Option<&mut MpiExchange>,
) -> Option<StepInput> {
    match event {
        LauncherEvent::Input(input) => Some(input),
        LauncherEvent::Resized => {
            let size = terminal_size()?;
            parts.iter().for_each(|part| part.outbox.send(ToPart::Resize(size)));
            None
        }
        LauncherEvent::Part(_, FromPart::Done) => None,
        LauncherEvent::Part(from, FromPart::Task(rank, RankEvent::Ended(end)))
            if !parts[from].is_local =>
        {
            let elsewhere_ms = (end.user_ms + end.kernel_ms, end.kernel_ms);
            Some(StepInput::Task(rank, RankEvent::Ended(StepEnd { elsewhere_ms, ..end })))
        }
        // Ranks that use PMI join through the exchange.
        LauncherEvent::Part(_, FromPart::Task(rank, RankEvent::Joined)) => {
            Some(StepInput::JoinedByPmix(rank))
        }
        LauncherEvent::Part(_, FromPart::Task(rank, event)) => Some(StepInput::Task(rank, event)),
        LauncherEvent::Part(from, message) => {
            let mut input = None;
            for reply in exchange?.on(from, message) {
                match reply {
                    MpiReply::ToPart(part, message) => parts[part].outbox.send(message),
                    MpiReply::NoPmix(host, lack) => input = Some(StepInput::NoPmix(host, lack)),
                    MpiReply::Task(rank, event) => input = Some(StepInput::Task(rank, event)),
                }
            }
            input
        }
    }
}

fn apply_effect(effect: StepEffect, parts: &[RunningPart], line_end: &str) {
    match effect {
        StepEffect::Signal(signal) => {
            parts.iter().for_each(|part| part.outbox.send(ToPart::Signal(signal)))
        }
        StepEffect::SignalOthers(signal) => {
            let others = parts.iter().filter(|part| !part.is_local);
            others.for_each(|part| part.outbox.send(ToPart::Signal(signal)));
        }
        // Write the line in one call, because tasks write to the same file.
        StepEffect::Say(text) => {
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
struct PartListener {
    index: usize,
    host: String,
    events: SyncSender<LauncherEvent>,
    input_taken: SyncSender<()>,
    outputs: Arc<[Mutex<File>; 2]>,
}

impl PartListener {
    fn run(self, mut messages: impl Iterator<Item = FromPart>) {
        let send = |input| drop(self.events.send(LauncherEvent::Input(input)));
        loop {
            match messages.next() {
                None => {
                    break send(StepInput::Fault(format!(
                        "{}: lost the connection to the tasks on this node",
                        self.host
                    )));
                }
                Some(FromPart::Done) => break,
                Some(FromPart::InputTaken) => drop(self.input_taken.try_send(())),
                Some(FromPart::Output { is_error, bytes }) => {
                    let written = self.outputs[usize::from(is_error)].lock().write_all(&bytes);
                    match written {
                        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                            send(StepInput::Signal(libc::SIGTERM, SignalSender::Process))
                        }
                        Err(error) => send(StepInput::Fault(format!(
                            "could not write the step's output: {error}"
                        ))),
                        Ok(()) => {}
                    }
                }
                Some(message) => drop(self.events.send(LauncherEvent::Part(self.index, message))),
            }
        }
        let _ = self.events.send(LauncherEvent::Part(self.index, FromPart::Done));
    }
}

fn forward_stdin(mut readers: Vec<(Arc<MessageSender<ToPart>>, Receiver<()>)>) {
    let mut block = vec![0; BLOCK_BYTES];
    while !readers.is_empty() {
        let length = io::stdin().read(&mut block).unwrap_or(0);
        readers.iter().for_each(|(part, _)| part.send(ToPart::Input(block[..length].to_vec())));
        readers.retain(|(_, input_acks)| length > 0 && input_acks.recv().is_ok());
    }
}

fn listen_for_signals(
    signals: BlockedSignals,
    pipe: Option<File>,
    events: &SyncSender<LauncherEvent>,
) -> io::Result<()> {
    let process_events = events.clone();
    let keeper_pid = find_keeper();
    thread::Builder::new().spawn(move || {
        let event = || match signals.next() {
            received if received.signal == libc::SIGWINCH => LauncherEvent::Resized,
            received if Some(received.sender) == keeper_pid => {
                LauncherEvent::Input(StepInput::Signal(received.signal, SignalSender::Keeper))
            }
            received => {
                LauncherEvent::Input(StepInput::Signal(received.signal, SignalSender::Process))
            }
        };
        while process_events.send(event()).is_ok() {}
    })?;

    let cluster_events = events.clone();
    thread::Builder::new().spawn(move || {
        for signal in
            pipe.into_iter().flat_map(|pipe| io::BufReader::new(pipe).bytes()).map_while(Result::ok)
        {
            let _ = cluster_events.send(LauncherEvent::Input(StepInput::Signal(
                signal.into(),
                SignalSender::Cluster,
            )));
        }
    })?;
    Ok(())
}

/// The nearest ancestor process that runs `lote keeper`. It may be invisible from inside a
/// container.
fn find_keeper() -> Option<i32> {
    let parent =
        |process: &i32| Some(procfs::process::Process::new(*process).ok()?.stat().ok()?.ppid);
    let is_keeper = |process: &i32| {
        let command_line = std::fs::read(format!("/proc/{process}/cmdline"));
        // With `hidepid` the `lote keeper` process is the first ancestor that belongs to another
        // user.
        command_line.map_or(true, |command_line| {
            command_line.split(|byte| *byte == 0).nth(1) == Some(b"keeper")
        })
    };
    std::iter::successors(Some(std::process::id().cast_signed()), parent)
        .skip(1)
        .take_while(|process| *process > 0)
        .find(is_keeper)
}
