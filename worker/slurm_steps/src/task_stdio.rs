//! Carries the input and output of the tasks on one machine.

use super::wire::{BLOCK_BYTES, FromPart, MessageSender};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

/// How long a partial line is held back, so that the lines of several tasks do not mix.
const PARTIAL_LINE_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
/// How many pieces of input one rank may read ahead of the other ranks. Often only rank 0 reads.
const PIECES_AHEAD_MAX: usize = 256;
/// Enough reads to empty a pipe. The limit exists because a daemon that a task left behind may
/// write forever.
const READS_AFTER_END_MAX: u32 = 256;

/// A copy of this process's standard output or error.
pub fn duplicate_std_stream(is_error: bool) -> io::Result<File> {
    Ok(if is_error {
        io::stderr().as_fd().try_clone_to_owned()?
    } else {
        io::stdout().as_fd().try_clone_to_owned()?
    }
    .into())
}

/// Opens an output file for appending, and makes its folder.
pub fn create(path: &Path, truncate: bool) -> io::Result<File> {
    let open = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let file = OpenOptions::new().append(true).create(true).open(path)?;
        if truncate && file.metadata()?.is_file() {
            file.set_len(0)?;
        }
        Ok(file)
    };
    open().map_err(|error| open_error(path, &error))
}

pub fn open_error(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("Could not open file {}: {error}", path.display()))
}

/// Writes to a stream of the launcher.
pub struct LauncherWriter {
    pub outbox: Arc<MessageSender<FromPart>>,
    pub is_error: bool,
}

impl Write for LauncherWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.outbox.send(FromPart::Output { is_error: self.is_error, bytes: bytes.to_vec() });
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// How a task's output is cut into pieces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Framing {
    AsItComes,
    Lines,
    /// Each line begins with this text.
    Labelled(String),
}

/// Copies a task's output until end-of-file, or until the stream is idle after all tasks have
/// ended.
pub fn copy(
    mut source: File,
    mut destination: impl Write,
    framing: &Framing,
    have_ended: &AtomicBool,
) -> io::Result<()> {
    let mut block = vec![0; BLOCK_BYTES];
    let mut pending = Vec::new();
    let mut late_reads = 0;

    loop {
        late_reads += u32::from(have_ended.load(Ordering::SeqCst));
        let is_ready = rustix::io::retry_on_intr(|| {
            poll(&mut [PollFd::new(&source, PollFlags::IN)], Some(&PARTIAL_LINE_TIMEOUT))
        })? > 0;
        // A terminal reports its end as a read error.
        let length = if is_ready { source.read(&mut block).unwrap_or(0) } else { 0 };
        pending.extend_from_slice(&block[..length]);

        let has_ended =
            (length == 0 && (is_ready || late_reads > 0)) || late_reads > READS_AFTER_END_MAX;
        let end = match (framing, pending.iter().rposition(|byte| *byte == b'\n')) {
            _ if has_ended => pending.len(),
            (Framing::AsItComes, _) => pending.len(),
            (Framing::Lines, _) if !is_ready => pending.len(),
            (_, Some(last)) => last + 1,
            (_, None) => {
                if pending.len() >= BLOCK_BYTES {
                    pending.len()
                } else {
                    0
                }
            }
        };

        match framing {
            Framing::Labelled(label) => destination.write_all(&labelled(label, &pending[..end]))?,
            _ => destination.write_all(&pending[..end])?,
        }
        pending.drain(..end);

        if has_ended {
            return Ok(());
        }
    }
}

fn labelled(label: &str, text: &[u8]) -> Vec<u8> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines
        .flat_map(|line| [label.as_bytes(), line.strip_suffix(b"\n").unwrap_or(line), b"\n"])
        .flatten()
        .copied()
        .collect()
}

/// Returns a queue whose data is copied to all `readers`. An empty piece closes their input.
pub(crate) fn fan_out_input(
    readers: Vec<File>,
    launcher: Arc<MessageSender<FromPart>>,
) -> io::Result<SyncSender<Vec<u8>>> {
    let mut queues = Vec::new();
    for mut reader in readers {
        let (queue, pieces) = sync_channel::<Arc<Vec<u8>>>(PIECES_AHEAD_MAX);
        thread::Builder::new()
            .spawn(move || pieces.iter().try_for_each(|piece| reader.write_all(&piece)))?;
        queues.push(queue);
    }

    let (queue, pieces) = sync_channel::<Vec<u8>>(1);
    thread::Builder::new().spawn(move || {
        for piece in pieces.iter().take_while(|piece| !piece.is_empty()).map(Arc::new) {
            queues.retain(|queue| queue.send(Arc::clone(&piece)).is_ok());
            launcher.send(FromPart::InputTaken);
        }
    })?;
    Ok(queue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_their_label_and_a_daemon_does_not_hold_the_step() {
        let (from, mut daemon) = io::pipe().unwrap();
        daemon.write_all(b"one\n\ntwo").unwrap();
        let from = std::os::fd::OwnedFd::from(from).into();
        let mut copied = Vec::new();
        copy(from, &mut copied, &Framing::Labelled(" 3: ".to_owned()), &AtomicBool::new(true))
            .unwrap();
        assert_eq!(copied, b" 3: one\n 3: \n 3: two\n");
    }
}
