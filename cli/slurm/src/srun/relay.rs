//! Delegates a step to an `srun` on the job's first machine, and forwards our streams, terminal and
//! signals to it.

use crate::call::{self, Call};
use crate::selection::Selection;
use crate::state::State;
use anyhow::{Context, anyhow, bail};
use lote_api::filter::TaskDetail;
use lote_api::running::guest_path;
use lote_client::Client;
use lote_client::person::Person;
use lote_jobs::shell::forward::carry;
use lote_jobs::submit::place::PlaceOptions;
use lote_steps::course::{EndingRules, StepCourse};
use lote_steps::environment::{Variables, capture};
use lote_steps::launcher::{ConnectedPart, Launcher, terminal_size};
use lote_steps::sys::Signals;
use lote_steps::wire::{PartSpec, RankSpec, StreamRoute};
use lote_steps::{hosts, streams};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

/// Relays from another machine of the job, because the files that track the job's steps are on the
/// first machine.
pub fn to_first_machine(call: &Call, agent: &str) -> anyhow::Result<u8> {
    let launch = launch(call, std::env::vars_os().collect())?;
    let socket = hosts::connect(agent, &launch).context("reaching the job's first machine")?;
    follow(Signals::hold(), agent.to_owned(), socket, launch)
}

/// Relays from outside the job, through a coordinator.
pub fn into_job(call: &Call, id: &str) -> anyhow::Result<u8> {
    let (path, variables) = lote_client::runtime::block_on_one(async {
        let client = call::client()?;
        // As with `sbatch`, the cluster's keys are left out of the environment.
        let variables = PlaceOptions::of_batch(".".into(), ["ALL"].into_iter())
            .environment(&client.secret())?;
        anyhow::Ok((path_to(&client, id).await?, variables))
    })??;

    let variables =
        variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    let launch = PartSpec { is_from_outside: true, ..launch(call, variables)? };

    let signals = Signals::hold();
    let host = format!("job {id}");
    lote_client::runtime::block_on_one(async {
        let socket = call::client()?.socket(&path).await?;
        let (ours, theirs) = UnixStream::pair()?;
        theirs.set_nonblocking(true)?;
        let (read, write) = tokio::net::UnixStream::from_std(theirs)?.into_split();

        let mut step =
            tokio::task::spawn_blocking(move || follow(signals, host, ours.into(), launch));
        tokio::select! {
            code = &mut step => code?,
            // The launcher reports a connection that ends too early.
            _ = carry(socket, read, write) => step.await?,
        }
    })?
}

async fn path_to(client: &Client, id: &str) -> anyhow::Result<String> {
    let refused = |why: &str| anyhow!("Unable to confirm allocation for job {id}: {why}");
    let unknown = || refused("Invalid job id specified; check --jobid and SLURM_JOB_ID");

    let rows = Selection::of_ids([id])
        .map_err(|_| unknown())?
        .rows_once_started(client, TaskDetail::Open)
        .await?;
    let running: Vec<_> = rows.iter().filter(|row| row.state == State::Running).collect();

    let (job, task) = match (&running[..], rows.first()) {
        ([row], _) => row.path_ids(),
        ([one, ..], _) => {
            bail!(refused(&format!("several of its tasks run; name one, such as {}", one.id())))
        }
        (_, Some(row)) => bail!(refused(&format!("it is {}", row.state.long()))),
        (_, None) => bail!(unknown()),
    };

    let path = guest_path(&job, &task);
    // Send a local worker's proof of the user's identity if available, and let the coordinator
    // decide whether the job needs the proof.
    Ok(match Person::find(client).await.ok().flatten() {
        // The client encodes the query, except for `&`.
        Some(person) => {
            format!(
                "{path}?voucher={}",
                person.vouched(path.clone()).await?.to_string().replace('&', "%26")
            )
        }
        None => path,
    })
}

fn launch(call: &Call, variables: Variables) -> anyhow::Result<PartSpec> {
    let mut folder = std::env::current_dir().context("getcwd failed")?;
    folder.extend(call.get("chdir"));

    // Leave out ignored options, because this process has already warned about them.
    let words = super::COMMAND.words(
        &call
            .clone()
            .only(|name| !["jobid", "chdir"].contains(&name) && super::COMMAND.follows(name)),
    );

    let task = RankSpec {
        command: ["lote", "slurm", "srun"].map(str::to_owned).into_iter().chain(words).collect(),
        terminal: terminal_size().filter(|_| call.has("pty")),
        input: if call.get("input") == Some("none") {
            StreamRoute::Null
        } else {
            StreamRoute::Launcher
        },
        outputs: [StreamRoute::Launcher, StreamRoute::Launcher],
        ..RankSpec::default()
    };
    Ok(PartSpec { tasks: vec![task], ..capture(variables, folder) })
}

fn follow(signals: Signals, host: String, socket: OwnedFd, launch: PartSpec) -> anyhow::Result<u8> {
    let course = StepCourse::new(
        String::new(),
        EndingRules { is_relay: true, ..EndingRules::default() },
        [host.clone()].into_iter(),
    );
    let launcher = Launcher {
        course,
        signals,
        signal_pipe: None,
        outputs: [streams::own(false)?, streams::own(true)?],
    };

    Ok(launcher
        .run(vec![ConnectedPart { host, is_local: false, socket, launch }])?
        .result()
        .exit
        .shell_code())
}
