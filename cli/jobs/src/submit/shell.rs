//! `lote shell`: submits a task that is attached to the local terminal.

use super::run::begin;
use super::{Submit, named};
use crate::follow;
use crate::shell::{Leaving, TASK, stay};
use anyhow::ensure;
use lote_client::Client;
use lote_client::interrupts::Interrupts;
use lote_client::jobs::reference;
use lote_client::options::client;
use lote_shared::tty::LocalTerminal;
use lote_types::model::{Terminal, TerminalSize};
use std::ops::ControlFlow;
use std::process::ExitCode;

/// Enters the user's current folder if the machine has it, and starts the shell of the task's user.
const START: &str = "cd -- \"$1\" 2>/dev/null; SHELL=$(getent passwd \"$(id -u)\" | cut -d: -f7); \
                     case \"$SHELL\" in */nologin|*/false|'') SHELL=$(command -v bash || echo \
                     /bin/sh);; esac; export SHELL; exec \"$SHELL\" -i";

#[derive(Debug, clap::Args)]
pub struct Shell {
    /// Go back to the shell of this job
    #[arg(long, value_name = "JOB")]
    attach: Option<String>,
    #[command(flatten)]
    submit: Submit,
}

pub async fn main(shell: Shell) -> anyhow::Result<ExitCode> {
    let Shell { attach, mut submit } = shell;
    ensure!(
        submit.image.is_none(),
        "a container has no terminal; `lote run --image` runs a command in one"
    );
    LocalTerminal::look()?;

    let client = client(&submit.common)?;
    if let Some(job) = attach {
        let job = reference::exact(&client, &job).await?;
        follow::task::started(&client, &job, TASK).await?;
        return stay(&client, &job, false, Leaving::KeepsJob, &mut Interrupts::listen()?).await;
    }

    ensure!(!submit.is_many(), "`lote shell` is for one task; `lote job submit` makes many");
    ensure!(!submit.dry_run, "--dry-run is an option of `lote job submit` and `lote run`");
    if submit.program().is_none() {
        let folder = if submit.place.is_shared() {
            ".".to_owned()
        } else {
            std::env::current_dir().unwrap_or_default().to_string_lossy().into_owned()
        };
        submit.command = ["/bin/sh", "-c", START, "lote", &folder].map(str::to_owned).into();
    }

    submit.take_input()?;
    submit.resolve_jobs(&client).await?;
    open(&client, &mut submit, |_| {}).await
}

/// Creates the job, and attaches to its terminal until it ends or the user detaches. `begins` is
/// called when the task has started.
pub async fn open(
    client: &Client,
    submit: &mut Submit,
    begins: impl FnOnce(&Submit),
) -> anyhow::Result<ExitCode> {
    let here = LocalTerminal::look()?;
    let size = TerminalSize { rows: here.rows, columns: here.columns };
    submit.terminal = Some(Terminal { size, term: here.term });
    let name = submit.batch.as_ref().map_or("shell", |batch| batch.order.name.as_str());
    submit.id.get_or_insert_with(|| named(name));

    let (job, mut ends) = match begin(client, submit).await? {
        ControlFlow::Continue(begun) => begun,
        ControlFlow::Break(code) => return Ok(code),
    };
    begins(submit);

    // As in Slurm, a job from Slurm's commands ends as soon as its terminal closes.
    let leaving = if submit.batch.is_some() { Leaving::EndsJob } else { Leaving::KeepsJob };
    stay(client, &job, true, leaving, &mut ends).await
}
