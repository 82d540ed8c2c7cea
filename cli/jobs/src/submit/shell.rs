//! `lote shell`: submits a task that is attached to the local terminal.

use super::submitter::{self, Submitter};
use super::{DirectiveUse, LocalJob, SubmitArguments, SubmittingCommand, job_id_from_name, run};
use crate::follow;
use crate::shell::{OnHangup, SHELL_TASK_ID, attach_terminal};
use anyhow::ensure;
use futures::future::LocalBoxFuture;
use lote_client::Client;
use lote_client::common_options::client;
use lote_client::interrupts::Interrupts;
use lote_client::jobs::reference;
use lote_shared::tty::LocalTerminal;
use lote_types::model::{Terminal, TerminalSize};
use std::ops::ControlFlow;
use std::process::ExitCode;

/// Begins the id of a shell's job.
const DEFAULT_NAME: &str = "shell";
/// Enters the user's current folder if the machine has it, and starts the shell of the task's user.
const START_SCRIPT: &str = "\
    cd -- \"$1\" 2>/dev/null; \
    SHELL=$(getent passwd \"$(id -u)\" | cut -d: -f7); \
    case \"$SHELL\" in */nologin|*/false|'') SHELL=$(command -v bash || echo /bin/sh);; esac; \
    export SHELL; \
    exec \"$SHELL\" -i";

#[derive(Debug, clap::Args)]
pub struct ShellArguments {
    /// Reconnect to the shell of this job
    #[arg(long, value_name = "JOB")]
    attach: Option<String>,
    #[command(flatten)]
    submit: SubmitArguments,
}

pub async fn main(arguments: ShellArguments, stored: &dyn Submitter) -> anyhow::Result<ExitCode> {
    let ShellArguments { attach, mut submit } = arguments;
    SubmittingCommand::Shell.check(&submit.typed)?;
    LocalTerminal::look()?;

    let client = client(&submit.common)?;
    if let Some(job) = attach {
        let job = reference::resolve_exact_or_name(&client, &job).await?;
        follow::task::wait_until_started(&client, &job, SHELL_TASK_ID).await?;
        return attach_terminal(
            &client,
            &job,
            false,
            OnHangup::KeepsJob,
            &mut Interrupts::listen()?,
        )
        .await;
    }

    if submit.program().is_none() && submit.command.is_empty() {
        let folder = if submit.place.is_shared() {
            ".".to_owned()
        } else {
            std::env::current_dir().unwrap_or_default().to_string_lossy().into_owned()
        };
        submit.command = ["/bin/sh", "-c", START_SCRIPT, "lote", &folder].map(str::to_owned).into();
    }

    let mut job = submit.into_local_job()?;
    ensure!(
        !job.tasks.is_sweep(),
        "`lote shell` is for one task; use `lote submit` for several tasks"
    );
    ensure!(!job.settings.dry_run, "--dry-run works only with `lote submit` and `lote run`");

    job.read_sources(DirectiveUse::Unread)?;
    job.resolve_references(&client).await?;
    submit_and_attach(&client, submitter::choose(&job, stored), &mut job, &|_| {}).await
}

/// Creates the job, and attaches to its terminal until it ends or the user detaches. `on_start` is
/// called when the task has started.
pub fn submit_and_attach<'a>(
    client: &'a Client,
    submitter: &'a dyn Submitter,
    job: &'a mut LocalJob,
    on_start: &'a dyn Fn(&LocalJob),
) -> LocalBoxFuture<'a, anyhow::Result<ExitCode>> {
    Box::pin(async move {
        let name = job.slurm.as_ref().map_or(DEFAULT_NAME, |slurm| slurm.order.name.as_str());
        job.id.get_or_insert_with(|| job_id_from_name(name));

        let terminal = LocalTerminal::look()?;
        let size = TerminalSize { rows: terminal.rows, columns: terminal.columns };
        job.terminal = Some(Terminal { size, term: terminal.term });

        let (id, mut interrupts) = match run::submit_and_await_start(client, submitter, job).await?
        {
            ControlFlow::Continue(started) => started,
            ControlFlow::Break(code) => return Ok(code),
        };
        on_start(job);

        // As in Slurm, a job from Slurm's commands ends as soon as its terminal closes.
        let on_hangup = if job.slurm.is_some() { OnHangup::EndsJob } else { OnHangup::KeepsJob };
        attach_terminal(client, &id, true, on_hangup, &mut interrupts).await
    })
}
