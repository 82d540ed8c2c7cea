//! How commands give orders to a remote's connection process.
//!
//! An order is one line of JSON, and is answered by [`Event`]s, one on each line. A running process
//! takes orders on its socket. A new process takes its first order on standard input, and may then
//! ask the user to log in, because it still has the command's terminal.

use super::local_folder::LocalFolder;
use super::options::RemoteOptions;
use anyhow::{Context, bail};
use lote_terminal::errln;
use lote_terminal::output::one_line;
use serde::{Deserialize, Serialize};
use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

/// Size limit for an order, and for all events that answer it.
const MESSAGE_BYTES_MAX: u64 = 4 * 1024 * 1024;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Order {
    /// Make the remote work with these options, and save them.
    Add(Box<RemoteOptions>),
    /// Connect with the saved options, without asking the user.
    Resume,
    /// Stop the workers, and exit.
    Stop,
    /// Stop the workers, delete the remote's folder on its host, and exit.
    Remove,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    /// The order needs a new login. The process exits to make room for one that has a terminal.
    NotConnected,
}

#[derive(Debug, Serialize, Deserialize)]
enum Event {
    /// A line for the user.
    Message(String),
    Finished(Result<Outcome, String>),
}

/// The command that has given an order, as the connection process sees it.
#[derive(Clone)]
pub struct Requester {
    /// `None` once the order is finished.
    output: Arc<Mutex<Option<Box<dyn Write + Send>>>>,
}

impl Requester {
    pub fn new(output: impl Write + Send + 'static) -> Requester {
        Requester { output: Arc::new(Mutex::new(Some(Box::new(output)))) }
    }

    /// Shows a line to the user, unless the order is finished.
    pub fn tell(&self, line: impl Into<String>) {
        self.send(&Event::Message(line.into()));
    }

    pub fn finish(&self, result: Result<Outcome, &anyhow::Error>) {
        self.send(&Event::Finished(result.map_err(|error| format!("{error:#}"))));
    }

    fn send(&self, event: &Event) {
        let mut output = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(writer) = output.as_mut() {
            // The order is carried out even if its command has been interrupted.
            let _ = write_line(writer, event);
        }

        if matches!(event, Event::Finished(_)) {
            *output = None;
        }
    }
}

fn write_line(writer: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    writer.write_all(&line)?;
    writer.flush()
}

pub fn read_order(reader: impl Read) -> anyhow::Result<Order> {
    let mut line = String::new();
    BufReader::new(reader.take(MESSAGE_BYTES_MAX)).read_line(&mut line)?;
    serde_json::from_str(&line)
        .context("internal error: the remote's connection process received an invalid request")
}

/// Carries out an order over the existing connection, or else logs in for it.
pub fn send(folder: &LocalFolder, order: &Order) -> anyhow::Result<()> {
    if send_to_running(folder, order)? == Some(Outcome::Done) {
        return Ok(());
    }

    let result = send_to_new_process(folder, order);
    if result.is_err() {
        // The process that has made room would have kept trying to reconnect. If this fails too,
        // the remote's status asks for a login.
        let _ = resume(folder);
    }
    result
}

fn send_to_new_process(folder: &LocalFolder, order: &Order) -> anyhow::Result<()> {
    let mut process = start_process(folder, order, Stdio::piped())?;
    let events = process
        .stdout
        .take()
        .context("internal error: the remote's connection process has no standard output")?;

    if follow_events(events)? != Some(Outcome::Done) {
        bail!(
            "the background process that connects to the remote exited unexpectedly; see {}",
            folder.log_file().display()
        );
    }
    Ok(())
}

/// Returns `None` if no connection process is running.
pub fn send_to_running(folder: &LocalFolder, order: &Order) -> anyhow::Result<Option<Outcome>> {
    let socket = folder
        .connect()
        .context("could not contact the background process that connects to the remote")?;
    let Some(mut socket) = socket else { return Ok(None) };

    // A process that is exiting closes the socket without an answer.
    if write_line(&mut socket, order).is_err() {
        return Ok(Some(Outcome::NotConnected));
    }
    Ok(Some(follow_events(socket)?.unwrap_or(Outcome::NotConnected)))
}

/// Starts the connection process of a saved remote, unless it is running.
pub fn resume(folder: &LocalFolder) -> anyhow::Result<()> {
    if folder.read_options()?.is_none() || folder.has_process()? {
        return Ok(());
    }

    let mut process = start_process(folder, &Order::Resume, Stdio::null())?;
    std::thread::spawn(move || process.wait());
    Ok(())
}

fn start_process(folder: &LocalFolder, order: &Order, events: Stdio) -> anyhow::Result<Child> {
    folder.create()?;
    let log_file = folder.log_file();
    let log = OpenOptions::new().create(true).append(true).open(&log_file);
    let log = log.with_context(|| format!("could not open {}", log_file.display()))?;

    // An inherited pipe or lock would keep the caller waiting for as long as the connection lasts.
    lote_keeper::sys::set_close_on_exec();

    let mut command = Command::new(std::env::current_exe()?);
    command.args(["remote", "connection", folder.name().as_str()]).arg(folder.data_dir());
    command.current_dir("/").stdin(Stdio::piped()).stdout(events).stderr(log);
    let mut process = command
        .spawn()
        .context("could not start the background process that connects to the remote")?;

    let mut input = process
        .stdin
        .take()
        .context("internal error: the remote's connection process has no standard input")?;
    write_line(&mut input, order)
        .context("could not start the background process that connects to the remote")?;
    Ok(process)
}

/// Prints the messages until the order is finished. Returns `None` if the process ends first.
fn follow_events(events: impl Read) -> anyhow::Result<Option<Outcome>> {
    for line in BufReader::new(events.take(MESSAGE_BYTES_MAX)).lines().map_while(Result::ok) {
        match serde_json::from_str(&line).context(
            "the background process that connects to the remote belongs to a different build of \
             Lote",
        )? {
            Event::Message(message) => errln!("{}", one_line(&message)),
            Event::Finished(Ok(outcome)) => return Ok(Some(outcome)),
            Event::Finished(Err(message)) => bail!("{}", one_line(&message)),
        }
    }
    Ok(None)
}
