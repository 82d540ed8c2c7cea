//! Writes all that a command prints.
//!
//! | use | for |
//! | --- | --- |
//! | [`outln!`](crate::outln), [`errln!`](crate::errln) | a line exactly as it is: data, tables |
//! | [`say!`](crate::say) | a message on standard output that may mention jobs or commands |
//! | [`note!`](crate::note) | a message on standard error, after `lote: ` |
//! | [`Output`] as a [`Write`] | a log or a file, whose copying stops at an error |
//!
//! Printing a line never fails, so a command finishes its work even if its reader has gone, as
//! `head` does. [`Output::finish`] reports any other failure, such as a full disk, at the end.

use crate::output::plain;
use lote_api::job_status::job_mentions;
use lote_types::model::JobLabel;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// Prints a line to standard output.
#[macro_export]
macro_rules! outln {
    ($($text:tt)+) => { $crate::Output::Stdout.print(&(format!($($text)+) + "\n")) };
}

/// Prints a line to standard error.
#[macro_export]
macro_rules! errln {
    ($($text:tt)+) => { $crate::Output::Stderr.print(&(format!($($text)+) + "\n")) };
}

/// Prints a message to standard output; see [`Output::label_jobs`].
#[macro_export]
macro_rules! say {
    ($($text:tt)+) => { $crate::Output::Stdout.print_message("", &format!($($text)+)) };
}

/// Prints `lote: ` and a message to standard error; see [`Output::label_jobs`].
#[macro_export]
macro_rules! note {
    ($($text:tt)+) => { $crate::Output::Stderr.print_message("lote: ", &format!($($text)+)) };
}

/// The first write that failed for another reason than a closed pipe.
static FIRST_FAILURE: OnceLock<String> = OnceLock::new();
/// The labels of the jobs that the command has looked up, by lower-case id.
static LABELS: Mutex<BTreeMap<String, JobLabel>> = Mutex::new(BTreeMap::new());

/// One of the two streams that a command prints to.
#[derive(Debug, Clone, Copy)]
pub enum Output {
    Stdout,
    Stderr,
}

/// Tells an error of the command's own output from that of a socket or a file.
#[derive(Debug, thiserror::Error)]
#[error("could not write the output: {0}")]
struct OutputError(io::Error);

impl Output {
    pub fn is_terminal(self) -> bool {
        match self {
            Output::Stdout => io::stdout().is_terminal(),
            Output::Stderr => io::stderr().is_terminal(),
        }
    }

    /// Prints `text` as it is, without adding a line break.
    pub fn print(mut self, text: &str) {
        // A failure that matters has been recorded for `finish`.
        let _ = self.write_all(text.as_bytes());
    }

    /// Prints a line, and escapes the control characters of any user's text that it quotes.
    pub fn print_message(self, prefix: &str, message: &str) {
        self.print(&format!("{prefix}{}\n", plain(&Output::label_jobs(message))));
    }

    /// In a terminal, gives a message the known labels of jobs and the short forms of commands.
    /// Printing a message does this, so only the cells of tables need it beforehand.
    pub fn label_jobs(message: &str) -> String {
        if Output::Stdout.is_terminal() {
            job_mentions::label_jobs(message, Output::known_label)
        } else {
            message.to_owned()
        }
    }

    pub fn known_label(job: &str) -> Option<JobLabel> {
        labels().get(&job.to_lowercase()).cloned()
    }

    pub fn remember_label(job: &str, label: JobLabel) {
        labels().insert(job.to_lowercase(), label);
    }

    /// Marks an error as one of the output. Asynchronous writers have to call this themselves.
    pub fn record_failure(error: io::Error) -> io::Error {
        let error = io::Error::new(error.kind(), OutputError(error));
        if error.kind() != ErrorKind::BrokenPipe {
            FIRST_FAILURE.get_or_init(|| error.to_string());
        }
        error
    }

    /// Whether `error` only says that the reader of the output has gone.
    pub fn is_closed_pipe(error: &anyhow::Error) -> bool {
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let own = inner.and_then(|inner| inner.downcast_ref::<OutputError>());
        own.is_some_and(|OutputError(cause)| cause.kind() == ErrorKind::BrokenPipe)
    }

    /// Turns a command's success into a failure if output was lost while it still had a reader.
    pub fn finish(code: ExitCode) -> ExitCode {
        match FIRST_FAILURE.get() {
            Some(failure) if code == ExitCode::SUCCESS => {
                note!("{failure}");
                ExitCode::FAILURE
            }
            _ => code,
        }
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = match self {
            Output::Stdout => io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
            Output::Stderr => io::stderr().write_all(bytes),
        };
        written.map(|()| bytes.len()).map_err(Output::record_failure)
    }

    /// Each write has been flushed already.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn labels() -> MutexGuard<'static, BTreeMap<String, JobLabel>> {
    LABELS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_socket_is_not_a_closed_output() {
        let of_socket = io::Error::from(ErrorKind::BrokenPipe);
        assert!(!Output::is_closed_pipe(&of_socket.into()));

        let of_output = Output::record_failure(ErrorKind::BrokenPipe.into());
        assert!(Output::is_closed_pipe(&anyhow::Error::new(of_output).context("while copying")));
    }
}
