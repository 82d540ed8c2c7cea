//! `srun`: runs a step in the current job, in another job, or in a new job.

mod options;
mod outside_job;
mod relay;
pub mod request;

pub use options::COMMAND;
pub use outside_job::take_input;

use crate::invocation::{self, EarlyExit, SlurmInvocation};
use lote_api::cluster::remotes::REMOTE_VARIABLE;
use lote_steps::enclosing_job::{EnclosingJob, FIRST_AGENT_VARIABLE};
use lote_steps::inherited_environment::variable;
use lote_steps::request::StepRequest;
use std::process::ExitCode;

pub fn main(arguments: &[String]) -> ExitCode {
    COMMAND
        .parse(arguments, true)
        .and_then(run)
        .unwrap_or_else(|early_exit| invocation::finish(Err(early_exit)))
}

fn failure(reason: impl std::fmt::Display) -> EarlyExit {
    EarlyExit::Failed(format!("srun: error: {reason}"))
}

fn run(invocation: SlurmInvocation) -> Result<ExitCode, EarlyExit> {
    if invocation.get("mpi") == Some("list") {
        return Err(EarlyExit::Printed(
            "MPI plugin types are...\n\tnone\n\tpmi2\n\tpmix\n".to_owned(),
        ));
    }

    if let Some(remote) = variable(REMOTE_VARIABLE) {
        return Err(failure(format!(
            "this task runs on the remote {remote}, and tasks on a remote cannot start steps; run \
             the command without srun"
        )));
    }

    let request = request::parse_step_request(invocation.clone(), variable).map_err(failure)?;
    let job_id = invocation.get("jobid").map(str::to_owned).or_else(|| variable("SLURM_JOB_ID"));
    let enclosing_job = EnclosingJob::find(crate::formats::user_names::current().1)
        .map_err(failure)?
        .filter(|job| job_id.as_ref().is_none_or(|id| job.has_id(id)));

    let code = match (enclosing_job, variable(FIRST_AGENT_VARIABLE), job_id) {
        (Some(job), None, _) => run_step(&request, &job),
        (Some(_), Some(agent), _) => relay::to_first_machine(&invocation, &agent),
        (None, _, Some(id)) => relay::into_job(&invocation, &id),
        (None, _, None) => return outside_job::run(invocation, &request),
    };
    code.map(ExitCode::from).map_err(|error| failure(invocation::format_error(&error)))
}

fn run_step(request: &StepRequest, job: &EnclosingJob) -> anyhow::Result<u8> {
    let multi_prog = request
        .is_multi_prog
        .then(|| lote_client::text_encoding::read(request.command[0].as_ref()))
        .transpose()?;
    lote_steps::run(request, multi_prog.as_deref(), job)
}
