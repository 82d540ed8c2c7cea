//! `srun`: runs a step in the current job, in another job, or in a new job.

mod options;
mod outside;
mod relay;
pub mod request;

pub use options::COMMAND;
pub use outside::take_input;

use crate::call::{self, Call, End};
use lote_steps::environment::variable;
use lote_steps::job::{EnclosingJob, FIRST_AGENT};
use lote_steps::request::StepRequest;
use std::process::ExitCode;

pub fn main(words: &[String]) -> ExitCode {
    COMMAND.read(words, true).and_then(run).unwrap_or_else(|end| call::end(Err(end)))
}

fn failed(why: impl std::fmt::Display) -> End {
    End::Failed(format!("srun: error: {why}"))
}

fn run(call: Call) -> Result<ExitCode, End> {
    if call.get("mpi") == Some("list") {
        return Err(End::Printed("MPI plugin types are...\n\tnone\n\tpmi2\n\tpmix\n".to_owned()));
    }

    let request = request::read(call.clone(), variable).map_err(failed)?;
    let wanted = call.get("jobid").map(str::to_owned).or_else(|| variable("SLURM_JOB_ID"));
    let own = EnclosingJob::find(crate::user::own().1)
        .map_err(failed)?
        .filter(|job| wanted.as_ref().is_none_or(|id| job.has_id(id)));

    let code = match (own, variable(FIRST_AGENT), wanted) {
        (Some(job), None, _) => run_step(&request, &job),
        (Some(_), Some(agent), _) => relay::to_first_machine(&call, &agent),
        (None, _, Some(id)) => relay::into_job(&call, &id),
        (None, _, None) => return outside::run(call, &request),
    };
    code.map(ExitCode::from).map_err(|error| failed(call::said(&error)))
}

fn run_step(request: &StepRequest, job: &EnclosingJob) -> anyhow::Result<u8> {
    let multi_prog = request
        .is_multi_prog
        .then(|| lote_client::text::read(request.command[0].as_ref()))
        .transpose()?;
    lote_steps::run(request, multi_prog.as_deref(), job)
}
