//! A step: a program that `srun` runs as several tasks, on the cores and GPUs of its job. No
//! coordinator takes part.
//!
//! ```text
//! layout ─► ledger ─► plan ─► launcher ◄─ wire ─► part on each machine ─► tasks
//! (where)   (waits)   (what)  state_machine, mpi
//! ```

pub mod enclosing_job;
pub mod hosts;
pub mod inherited_environment;
mod launch_messages;
pub mod launcher;
pub mod local_ranks;
pub mod mpi;
pub mod placement;
mod programs;
pub mod request;
mod shared_files;
pub mod state_machine;
pub mod sys;
pub mod task_stdio;
pub mod wire;

use anyhow::{Context, anyhow};
use enclosing_job::EnclosingJob;
use launch_messages::StepPlan;
use launcher::{ConnectedPart, StepLauncher, terminal_size};
use lote_shared::clock;
use lote_types::spec::slurm::steps::{OverMemory, StepEnd, StepRecord};
use request::StepRequest;
use shared_files::LedgerEntry;
use state_machine::StepStateMachine;
use std::os::unix::net::UnixStream;
use sys::BlockedSignals;

/// Runs a step from the job's first machine, and returns its exit code. `multi_prog` is the text of
/// the file of `--multi-prog`.
pub fn run(
    request: &StepRequest,
    multi_prog: Option<&str>,
    job: &EnclosingJob,
) -> anyhow::Result<u8> {
    let refused = |reason: &str| anyhow!("Unable to create step for job {}: {reason}", job.id);
    let shape = request.demand.shape(&job.nodes).map_err(|reason| refused(&reason))?;
    if shape.lacks_cores {
        eprintln!(
            "srun: warning: the step asks for more cores than job {} has, so its tasks share \
             them; add --overcommit if you intend this",
            job.id
        );
    }

    let mut folder = std::env::current_dir().context("getcwd failed")?;
    folder.extend(&request.folder);
    let commands = programs::rank_commands(request, multi_prog, shape.parts.len(), &folder)?;

    let ledger_context =
        || format!("could not record the job's steps in {}", job.directory.display());
    let entry = LedgerEntry::acquire(
        &job.directory,
        &shape,
        &job.nodes,
        request.demand.overlaps,
        request.patience,
    );
    let entry = entry
        .with_context(ledger_context)?
        .ok_or_else(|| refused("Requested nodes are busy; use --overlap to share them"))?;

    let signals = BlockedSignals::hold();
    let plan = StepPlan {
        request,
        job,
        number: entry.number,
        parts: &shape.parts,
        claims: &entry.claims,
        commands,
        template: inherited_environment::capture(
            inherited_environment::exported(&request.exports),
            folder,
        ),
        terminal: terminal_size(),
        now: clock::wall().0,
    };

    let output = |is_error: bool| match plan.common_file(&request.outputs[usize::from(is_error)]) {
        Some(path) => task_stdio::create(&path, !request.appends),
        None => task_stdio::duplicate_std_stream(is_error),
    };
    let launcher = StepLauncher {
        course: StepStateMachine::new(
            plan.id(),
            request.rules,
            shape.parts.iter().map(|part| plan.host(*part).to_owned()),
        ),
        signals,
        signal_pipe: Some(entry.signal_pipe().with_context(ledger_context)?),
        outputs: [output(false)?, output(true)?],
    };

    let parts = (0..entry.claims.len() as u32)
        .map(|part| connect(&plan, part))
        .collect::<Result<_, _>>()?;
    let record = plan.record();
    entry.record(&record).with_context(ledger_context)?;
    let state_machine = launcher.run(parts).context("could not start the step")?;

    if let Some(excess) = state_machine.over_memory
        && let Ok(marker) = std::fs::File::create_new(job.directory.join(OverMemory::FILE))
    {
        serde_json::to_writer(marker, &excess).with_context(ledger_context)?;
    }

    let end = state_machine.result();
    if let Err(error) =
        entry.record(&StepRecord { end: Some(StepEnd { at: clock::wall().0, ..end }), ..record })
    {
        eprintln!(
            "srun: warning: could not record the end of step {} for sacct: {error}",
            plan.id()
        );
    }
    Ok(end.exit.shell_code())
}

fn connect(plan: &StepPlan<'_>, part: u32) -> anyhow::Result<ConnectedPart> {
    let launch = plan.launch(part);
    let host = plan.host(part).to_owned();
    let node = plan.claims[part as usize].node;

    let socket = if node == 0 {
        let (ours, theirs) = UnixStream::pair()?;
        // The launcher reports a part that fails.
        std::thread::Builder::new().spawn(move || local_ranks::serve(theirs.into()))?;
        ours.into()
    } else {
        hosts::connect(plan.job.agents[node], &launch)
            .with_context(|| format!("could not reach {host}"))?
    };
    Ok(ConnectedPart { host, is_local: node == 0, socket, launch })
}
