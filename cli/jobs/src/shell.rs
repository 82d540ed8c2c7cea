//! Connects the local terminal to the terminal of a task, for `lote shell`.

pub mod forward;
mod terminal;

pub use terminal::typed;

use crate::follow;
use crate::follow::task::code_of_task;
use actix_http::ws::Message;
use anyhow::bail;
use futures::SinkExt;
use lote_api::running::StreamStart;
use lote_client::interrupts::Interrupts;
use lote_client::socket::{Received, Receiver, Sender, next_of};
use lote_client::{Client, code_of, part};
use lote_shared::tty::{LocalTerminal, RawMode};
use serde_json::json;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;
use terminal::Escape;
use tokio::io::AsyncWriteExt;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

/// A shell is the only task of its job.
pub const TASK: &str = "1";
/// The interval between attempts to reconnect.
const TRY_EVERY: Duration = Duration::from_secs(1);
/// How long to try to reconnect: as long as a task's terminal survives without a viewer.
const TRY_FOR: Duration = Duration::from_secs(10 * 60);
const CTRL_C: u8 = 3;
/// Output is acknowledged after this many bytes. The cluster buffers several times as much.
const TELL_AFTER: u64 = 32 * 1024;

/// Decides whether the job ends when the user's terminal closes. A lost connection to the cluster
/// never ends the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leaving {
    KeepsJob,
    EndsJob,
}

/// How a connection ended.
enum Ended {
    /// The command in the terminal has ended.
    Command,
    /// The user has detached.
    Left,
    Lost,
}

/// The keystrokes and other events of the local terminal.
struct Keyboard {
    typed: mpsc::Receiver<Vec<u8>>,
    sizes: Signal,
    escape: Escape,
}

/// Attaches to a job's shell until it ends or the user detaches. With `is_new`, the output is shown
/// from its beginning.
pub async fn stay(
    client: &Client,
    job: &str,
    is_new: bool,
    leaving: Leaving,
    ends: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    let mut keyboard = Keyboard {
        typed: typed(),
        sizes: signal(SignalKind::window_change())?,
        escape: Escape::default(),
    };

    let raw = RawMode::enter()?;
    let ended = tokio::select! {
        ended = follow(client, job, is_new, &mut keyboard) => ended,
        code = ends.next() => {
            drop(raw);
            leave(client, job, leaving).await?;
            return Ok(ExitCode::from(code));
        }
    };

    drop(raw);
    if ended.is_err() && leaving == Leaving::EndsJob {
        // End the job on an error too: a write to a closed terminal may fail before SIGHUP arrives.
        // Report only the original error.
        let _ = leave(client, job, leaving).await;
    }

    match ended? {
        Ended::Command => {
            // Handle Ctrl-C again, because some programs close their terminal and keep running.
            tokio::select! {
                task = follow::task::ended(client, job, TASK) => {
                    crate::folder::pull::finish(client, job, false).await?;
                    code_of_task(&task?)
                }
                code = ends.next() => Ok(ExitCode::from(code)),
            }
        }
        Ended::Left => {
            leave(client, job, leaving).await?;
            Ok(ExitCode::SUCCESS)
        }
        Ended::Lost => {
            bail!("the connection did not come back; `lote shell --attach {job}` tries again")
        }
    }
}

async fn leave(client: &Client, job: &str, leaving: Leaving) -> anyhow::Result<()> {
    match leaving {
        Leaving::EndsJob => crate::follow::task::end(client, job).await?,
        Leaving::KeepsJob => say_where(job),
    }
    Ok(())
}

fn say_where(job: &str) {
    eprintln!(
        "lote: the shell runs on for {} minutes; `lote shell --attach {job}` goes back to it, \
         `lote job cancel {job}` ends it",
        TRY_FOR.as_secs() / 60
    );
}

async fn follow(
    client: &Client,
    job: &str,
    is_new: bool,
    keyboard: &mut Keyboard,
) -> anyhow::Result<Ended> {
    let mut seen = is_new.then_some(0);
    let mut lost: Option<Instant> = None;
    loop {
        let LocalTerminal { rows, columns, .. } = LocalTerminal::look()?;
        let after = seen.map(|seen| format!("&after={seen}")).unwrap_or_default();
        let path = format!(
            "/lote/jobs/{}/tasks/{TASK}/terminal?rows={rows}&columns={columns}{after}",
            part(job)
        );

        match client.socket(&path).await {
            Ok((sender, receiver)) => {
                if lost.take().is_some() {
                    eprint!("lote: connected again\r\n");
                }

                let (told, telling) = watch::channel(0);
                let mut shown = pin!(show(receiver, &mut seen, &told));
                let is_over = tokio::select! {
                    is_over = &mut shown => is_over?,
                    left = keyboard.send(sender, telling) => match left? {
                        true => return Ok(Ended::Left),
                        // The received output is shown and counted before the rest is requested.
                        false => shown.await?,
                    },
                };

                if is_over {
                    return Ok(Ended::Command);
                }
            }
            // Do not retry a permanent error, such as a missing job or denied access.
            Err(error) if !is_passing(&error) => return Err(error),
            Err(error) => {
                let task = client.get(&format!("/jobs/{}/tasks/{TASK}", part(job))).await;
                if task.is_ok_and(|task| task["state"] == "completed") {
                    return Ok(Ended::Command);
                }
                tracing::debug!(%error, "could not connect to the task's terminal");
            }
        }

        let since = *lost.get_or_insert_with(|| {
            eprint!("\r\nlote: the connection was lost; trying again, Ctrl-C leaves\r\n");
            Instant::now()
        });
        if since.elapsed() > TRY_FOR {
            return Ok(Ended::Lost);
        }

        tokio::select! {
            () = sleep(TRY_EVERY) => {}
            () = keyboard.leaves() => return Ok(Ended::Left),
        }
    }
}

fn is_passing(error: &anyhow::Error) -> bool {
    lote_client::is_passing(error) || code_of(error) == "OperationInvalidForCurrentState"
}

/// Prints and counts the output, and triggers acknowledgements. Returns `true` if the command
/// ended, `false` on a lost connection.
async fn show(
    mut receiver: Receiver,
    seen: &mut Option<u64>,
    told: &watch::Sender<u64>,
) -> anyhow::Result<bool> {
    let mut screen = tokio::io::stdout();
    loop {
        match receiver.next_or_leave().await {
            Ok(Received::Bytes(bytes)) => {
                screen.write_all(&bytes).await?;
                screen.flush().await?;

                let all = seen.unwrap_or(0) + bytes.len() as u64;
                *seen = Some(all);
                if all >= *told.borrow() + TELL_AFTER {
                    told.send_replace(all);
                }
            }
            Ok(Received::Text(text)) => {
                if let Ok(StreamStart { from }) = serde_json::from_slice(&text) {
                    *seen = Some(from);
                }
            }
            Ok(Received::End) => return Ok(true),
            Err(error) => {
                tracing::debug!(%error, "lost the connection to the task's terminal");
                return Ok(false);
            }
        }
    }
}

enum Happened {
    Typed(Vec<u8>),
    Resized,
    Seen(u64),
    Closed,
}

impl Keyboard {
    async fn next(&mut self) -> Happened {
        tokio::select! {
            bytes = self.typed.recv() => bytes.map_or(Happened::Closed, Happened::Typed),
            _ = self.sizes.recv() => Happened::Resized,
        }
    }

    /// Sends keystrokes and acknowledgements. Returns `true` if the user detached, `false` on a
    /// lost connection.
    async fn send(
        &mut self,
        mut sender: Sender,
        mut seen: watch::Receiver<u64>,
    ) -> anyhow::Result<bool> {
        loop {
            let next = async {
                tokio::select! {
                    happened = self.next() => happened,
                    Ok(()) = seen.changed() => Happened::Seen(*seen.borrow_and_update()),
                }
            };
            let Ok(happened) = next_of(&mut sender, next).await else { return Ok(false) };

            let message = match happened {
                Happened::Closed => return Ok(true),
                Happened::Typed(bytes) if self.escape.is_in(&bytes) => return Ok(true),
                Happened::Typed(bytes) => Message::Binary(bytes.into()),
                Happened::Seen(seen) => Message::Text(json!({ "seen": seen }).to_string().into()),
                Happened::Resized => {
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
    async fn leaves(&mut self) {
        loop {
            match self.next().await {
                Happened::Closed => return,
                Happened::Typed(bytes) if bytes.contains(&CTRL_C) || self.escape.is_in(&bytes) => {
                    return;
                }
                Happened::Typed(_) | Happened::Resized | Happened::Seen(_) => {}
            }
        }
    }
}
