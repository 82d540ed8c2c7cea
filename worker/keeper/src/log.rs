//! Writes `keeper.log` on a thread of its own, because the file's disk may hang.

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

/// Further lines are dropped while this many wait for the disk.
const QUEUED_LINES_MAX: usize = 1_024;

static QUEUE: OnceLock<SyncSender<String>> = OnceLock::new();

pub(super) fn start_thread() -> io::Result<()> {
    let (queue, lines) = sync_channel::<String>(QUEUED_LINES_MAX);
    let write_lines = move || lines.iter().for_each(|line| write_line(&line));
    thread::Builder::new().name("logger".into()).spawn(write_lines)?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Logs a line. Once the thread has started, this never blocks.
pub(super) fn log_line(line: &str) {
    match QUEUE.get() {
        Some(queue) => _ = queue.try_send(line.to_owned()),
        None => write_line(line),
    }
}

/// Avoids `eprintln!`, which panics on a full disk.
fn write_line(line: &str) {
    let _ = writeln!(io::stderr(), "lote keeper: {line}");
}
