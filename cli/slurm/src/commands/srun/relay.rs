//! Delegates a step to an `srun` on the job's first machine, and forwards our streams, terminal and
//! signals to it.

use crate::formats::job_states::SlurmState;
use crate::invocation::{self, SlurmInvocation};
use crate::selection::JobSelection;
use anyhow::{Context, anyhow, bail};
use lote_api::job_status::job_filter::TaskDetail;
use lote_api::routes::{self, ByteStream, RouteRequest};
use lote_client::Client;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_jobs::shell::forward::relay;
use lote_jobs::submit::options::place_options::PlaceArguments;
use lote_steps::inherited_environment::{Variables, capture};
use lote_steps::launcher::{ConnectedPart, StepLauncher, terminal_size};
use lote_steps::state_machine::{EndingRules, StepStateMachine};
use lote_steps::sys::BlockedSignals;
use lote_steps::wire::{PartSpec, RankSpec, StreamRoute};
use lote_steps::{hosts, task_stdio};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

/// Relays from another machine of the job, because the files that track the job's steps are on the
/// first machine.
pub fn to_first_machine(invocation: &SlurmInvocation, agent: &str) -> anyhow::Result<u8> {
    let launch = build_part_spec(invocation, std::env::vars_os().collect())?;
    let socket =
        hosts::connect(agent, &launch).context("could not connect to the job's first machine")?;
    run_launcher(BlockedSignals::hold(), agent.to_owned(), socket, launch)
}

/// Relays from outside the job, through a coordinator.
pub fn into_job(invocation: &SlurmInvocation, id: &str) -> anyhow::Result<u8> {
    let (request, variables) = lote_client::async_runtime::block_on_current_thread(async {
        let client = invocation::client()?;
        // As with `sbatch`, the cluster's keys are left out of the environment.
        let variables = PlaceArguments::for_sbatch(".".into(), ["ALL"].into_iter())
            .environment(&client.secret())?;
        anyhow::Ok((build_socket_request(&client, id).await?, variables))
    })??;

    let variables =
        variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    let launch = PartSpec { is_from_outside: true, ..build_part_spec(invocation, variables)? };

    let signals = BlockedSignals::hold();
    let host = format!("job {id}");
    lote_client::async_runtime::block_on_current_thread(async {
        let socket = invocation::client()?.socket(&request).await?;
        let (ours, theirs) = UnixStream::pair()?;
        theirs.set_nonblocking(true)?;
        let (read, write) = tokio::net::UnixStream::from_std(theirs)?.into_split();

        let mut step =
            tokio::task::spawn_blocking(move || run_launcher(signals, host, ours.into(), launch));
        tokio::select! {
            code = &mut step => code?,
            // The launcher reports a connection that ends too early.
            _ = relay(socket, read, write) => step.await?,
        }
    })?
}

async fn build_socket_request(
    client: &Client,
    id: &str,
) -> anyhow::Result<RouteRequest<(), ByteStream>> {
    let confirm_error =
        |reason: &str| anyhow!("Unable to confirm allocation for job {id}: {reason}");
    let unknown = || confirm_error("Invalid job id specified; check --jobid and SLURM_JOB_ID");

    let rows = JobSelection::from_ids([id])
        .map_err(|_| unknown())?
        .fetch_rows_once_started(client, TaskDetail::Open)
        .await?;
    let running: Vec<_> = rows.iter().filter(|row| row.state == SlurmState::Running).collect();

    let ids = match (&running[..], rows.first()) {
        ([row], _) => row.ids(),
        ([first, ..], _) => {
            bail!(confirm_error(&format!(
                "several tasks of this job are running; specify one of them, such as {}",
                first.id()
            )))
        }
        (_, Some(row)) => bail!(confirm_error(&format!("the job is {}", row.state.long_name()))),
        (_, None) => bail!(unknown()),
    };

    let request = routes::TASK_GUEST.at(ids);
    let path = request.clone().path();
    // Send a local worker's proof of the user's identity if available, and let the coordinator
    // decide whether the job needs the proof.
    Ok(match VouchedSubmitter::find(client).await {
        Ok(Some(person)) => request.query("voucher", &person.vouched(path).await?),
        Err(error) if lote_client::is_transient(&error) => return Err(error),
        Ok(None) | Err(_) => request,
    })
}

fn build_part_spec(invocation: &SlurmInvocation, variables: Variables) -> anyhow::Result<PartSpec> {
    let mut folder = std::env::current_dir().context("getcwd failed")?;
    folder.extend(invocation.get("chdir"));

    // Leave out ignored options, because this process has already warned about them.
    let arguments = super::COMMAND.to_arguments(&invocation.clone().retain_options(|name| {
        !["jobid", "chdir"].contains(&name) && super::COMMAND.honours(name)
    }));

    let task = RankSpec {
        command: ["lote", "slurm", "srun"]
            .map(str::to_owned)
            .into_iter()
            .chain(arguments)
            .collect(),
        terminal: terminal_size().filter(|_| invocation.has("pty")),
        input: if invocation.get("input") == Some("none") {
            StreamRoute::Null
        } else {
            StreamRoute::Launcher
        },
        outputs: [StreamRoute::Launcher, StreamRoute::Launcher],
        ..RankSpec::default()
    };
    Ok(PartSpec { tasks: vec![task], ..capture(variables, folder) })
}

fn run_launcher(
    signals: BlockedSignals,
    host: String,
    socket: OwnedFd,
    launch: PartSpec,
) -> anyhow::Result<u8> {
    let course = StepStateMachine::new(
        String::new(),
        EndingRules { is_relay: true, ..EndingRules::default() },
        [host.clone()].into_iter(),
    );
    let launcher = StepLauncher {
        course,
        signals,
        signal_pipe: None,
        outputs: [
            task_stdio::duplicate_std_stream(false)?,
            task_stdio::duplicate_std_stream(true)?,
        ],
    };

    Ok(launcher
        .run(vec![ConnectedPart { host, is_local: false, socket, launch }])?
        .result()
        .exit
        .shell_code())
}
