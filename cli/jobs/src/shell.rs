//! Connects the local terminal to the terminal of a task, for `lote shell`.

pub mod forward;
mod terminal;

pub use terminal::spawn_stdin_reader;

use crate::follow;
use crate::follow::task::task_exit_code;
use actix_http::ws::Message;
use anyhow::bail;
use futures::SinkExt;
use lote_api::errors::Code;
use lote_api::routes;
use lote_api::task_details::running_tasks::StreamStart;
use lote_client::connection::websocket::{
    WebSocketMessage, WebSocketReceiver, WebSocketSender, wait_with_keep_alive,
};
use lote_client::interrupts::Interrupts;
use lote_client::jobs::views;
use lote_client::{Client, has_code};
use lote_shared::tty::{LocalTerminal, RawMode};
use lote_terminal::{Output, note};
use lote_types::model::TaskState;
use serde_json::json;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;
use terminal::EscapeDetector;
use tokio::io::AsyncWriteExt;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

/// A shell is the only task of its job.
pub(crate) const SHELL_TASK_ID: &str = "1";
/// The interval between attempts to reconnect.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// How long to try to reconnect: as long as a task's terminal survives without a viewer.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const CTRL_C: u8 = 3;
/// Output is acknowledged after this many bytes. The cluster buffers several times as much.
const ACKNOWLEDGE_AFTER_BYTES: u64 = 32 * 1024;

/// Decides whether the job ends when the user's terminal closes. A lost connection to the cluster
/// never ends the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnHangup {
    KeepsJob,
    EndsJob,
}

/// How a connection ended.
enum ConnectionEnd {
    /// The command in the terminal has ended.
    CommandEnded,
    /// The user has detached.
    Detached,
    Lost,
}

/// The keystrokes and other events of the local terminal.
struct TerminalInput {
    keystrokes: mpsc::Receiver<Vec<u8>>,
    resizes: Signal,
    escape: EscapeDetector,
}

/// Attaches to a job's shell until it ends or the user detaches. With `is_new`, the output is shown
/// from its beginning.
pub(crate) async fn attach_terminal(
    client: &Client,
    job: &str,
    is_new: bool,
    on_hangup: OnHangup,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    let mut input = TerminalInput {
        keystrokes: spawn_stdin_reader(),
        resizes: signal(SignalKind::window_change())?,
        escape: EscapeDetector::default(),
    };

    let raw_mode = RawMode::enter()?;
    let outcome = tokio::select! {
        outcome = relay_with_reconnect(client, job, is_new, &mut input) => outcome,
        code = interrupts.next() => {
            drop(raw_mode);
            detach(client, job, on_hangup).await?;
            return Ok(ExitCode::from(code));
        }
    };

    drop(raw_mode);
    if outcome.as_ref().is_err_and(Output::is_closed_pipe) {
        detach(client, job, on_hangup).await?;
        return Ok(ExitCode::from(follow::task::CLOSED_PIPE_EXIT_CODE));
    }
    if outcome.is_err() && on_hangup == OnHangup::EndsJob {
        // End the job on an error too: a write to a closed terminal may fail before SIGHUP arrives.
        // Report only the original error.
        let _ = detach(client, job, on_hangup).await;
    }

    match outcome? {
        ConnectionEnd::CommandEnded => {
            // Handle Ctrl-C again, because some programs close their terminal and keep running.
            tokio::select! {
                task = follow::task::wait_until_ended(client, job, SHELL_TASK_ID) => {
                    lote_files::snapshot::pull::pull_and_report(client, job, false).await?;
                    task_exit_code(&task?)
                }
                code = interrupts.next() => Ok(ExitCode::from(code)),
            }
        }
        ConnectionEnd::Detached => {
            detach(client, job, on_hangup).await?;
            Ok(ExitCode::SUCCESS)
        }
        ConnectionEnd::Lost => {
            bail!(
                "the connection could not be restored; run `lote shell --attach {job}` to try again"
            )
        }
    }
}

async fn detach(client: &Client, job: &str, on_hangup: OnHangup) -> anyhow::Result<()> {
    match on_hangup {
        OnHangup::EndsJob => crate::follow::task::cancel_job(client, job).await?,
        OnHangup::KeepsJob => print_reattach_hint(job),
    }
    Ok(())
}

fn print_reattach_hint(job: &str) {
    note!(
        "the shell keeps running for {} minutes; `lote shell --attach {job}` reconnects to it, and \
         `lote job cancel {job}` stops it",
        RECONNECT_TIMEOUT.as_secs() / 60
    );
}

async fn relay_with_reconnect(
    client: &Client,
    job: &str,
    is_new: bool,
    input: &mut TerminalInput,
) -> anyhow::Result<ConnectionEnd> {
    let mut offset = is_new.then_some(0);
    let mut lost_at: Option<Instant> = None;
    loop {
        let LocalTerminal { rows, columns, .. } = LocalTerminal::look()?;
        let request = routes::TASK_TERMINAL
            .at([job, SHELL_TASK_ID])
            .query("rows", &rows)
            .query("columns", &columns)
            .optional_query("after", offset);

        match client.socket(&request).await {
            Ok((sender, receiver)) => {
                if lost_at.take().is_some() {
                    Output::Stderr.print("lote: connected again\r\n");
                }

                let (ack_sender, ack_receiver) = watch::channel(0);
                let mut printing = pin!(print_output(receiver, &mut offset, &ack_sender));
                let is_over = tokio::select! {
                    is_over = &mut printing => is_over?,
                    has_detached = input.send(sender, ack_receiver) => match has_detached? {
                        true => return Ok(ConnectionEnd::Detached),
                        // The received output is shown and counted before the rest is requested.
                        false => printing.await?,
                    },
                };

                if is_over {
                    return Ok(ConnectionEnd::CommandEnded);
                }
            }
            // Do not retry a permanent error, such as a missing job or denied access.
            Err(error) if !is_retryable(&error) => return Err(error),
            Err(error) => {
                let task = client.ask(views::task_in_run(job, SHELL_TASK_ID)).await;
                if task.is_ok_and(|task| task.state == TaskState::Completed) {
                    return Ok(ConnectionEnd::CommandEnded);
                }
                tracing::debug!(%error, "could not connect to the task's terminal");
            }
        }

        let since = *lost_at.get_or_insert_with(|| {
            Output::Stderr.print(
                "\r\nlote: the connection was lost; trying again (press Ctrl-C to give up)\r\n",
            );
            Instant::now()
        });
        if since.elapsed() > RECONNECT_TIMEOUT {
            return Ok(ConnectionEnd::Lost);
        }

        tokio::select! {
            () = sleep(RECONNECT_INTERVAL) => {}
            () = input.wait_for_detach() => return Ok(ConnectionEnd::Detached),
        }
    }
}

fn is_retryable(error: &anyhow::Error) -> bool {
    lote_client::is_transient(error) || has_code(error, Code::OperationInvalidForCurrentState)
}

/// Prints and counts the output, and triggers acknowledgements. Returns `true` if the command
/// ended, `false` on a lost connection.
async fn print_output(
    mut receiver: WebSocketReceiver,
    offset: &mut Option<u64>,
    ack_sender: &watch::Sender<u64>,
) -> anyhow::Result<bool> {
    let mut screen = tokio::io::stdout();
    loop {
        match receiver.next_or_leave().await {
            Ok(WebSocketMessage::Bytes(bytes)) => {
                screen.write_all(&bytes).await.map_err(Output::record_failure)?;
                screen.flush().await.map_err(Output::record_failure)?;

                let new_offset = offset.unwrap_or(0) + bytes.len() as u64;
                *offset = Some(new_offset);
                if new_offset >= *ack_sender.borrow() + ACKNOWLEDGE_AFTER_BYTES {
                    ack_sender.send_replace(new_offset);
                }
            }
            Ok(WebSocketMessage::Text(text)) => {
                if let Ok(StreamStart { from }) = serde_json::from_slice(&text) {
                    *offset = Some(from);
                }
            }
            Ok(WebSocketMessage::End) => return Ok(true),
            Err(error) => {
                tracing::debug!(%error, "lost the connection to the task's terminal");
                return Ok(false);
            }
        }
    }
}

enum TerminalEvent {
    Typed(Vec<u8>),
    Resized,
    Acknowledged(u64),
    Closed,
}

impl TerminalInput {
    async fn next(&mut self) -> TerminalEvent {
        tokio::select! {
            bytes = self.keystrokes.recv() =>
                bytes.map_or(TerminalEvent::Closed, TerminalEvent::Typed),
            _ = self.resizes.recv() => TerminalEvent::Resized,
        }
    }

    /// Sends keystrokes and acknowledgements. Returns `true` if the user detached, `false` on a
    /// lost connection.
    async fn send(
        &mut self,
        mut sender: WebSocketSender,
        mut offset: watch::Receiver<u64>,
    ) -> anyhow::Result<bool> {
        loop {
            let next = async {
                tokio::select! {
                    event = self.next() => event,
                    Ok(()) = offset.changed() =>
                        TerminalEvent::Acknowledged(*offset.borrow_and_update()),
                }
            };
            let Ok(event) = wait_with_keep_alive(&mut sender, next).await else { return Ok(false) };

            let message = match event {
                TerminalEvent::Closed => return Ok(true),
                TerminalEvent::Typed(bytes) if self.escape.detect(&bytes) => return Ok(true),
                TerminalEvent::Typed(bytes) => Message::Binary(bytes.into()),
                TerminalEvent::Acknowledged(offset) => {
                    Message::Text(json!({ "seen": offset }).to_string().into())
                }
                TerminalEvent::Resized => {
                    let LocalTerminal { rows, columns, .. } = LocalTerminal::look()?;
                    Message::Text(json!({ "rows": rows, "columns": columns }).to_string().into())
                }
            };

            if sender.send(message).await.is_err() {
                return Ok(false);
            }
        }
    }

    /// Waits until the user gives up a lost connection.
    async fn wait_for_detach(&mut self) {
        loop {
            match self.next().await {
                TerminalEvent::Closed => return,
                TerminalEvent::Typed(bytes)
                    if bytes.contains(&CTRL_C) || self.escape.detect(&bytes) =>
                {
                    return;
                }
                TerminalEvent::Typed(_)
                | TerminalEvent::Resized
                | TerminalEvent::Acknowledged(_) => {}
            }
        }
    }
}
