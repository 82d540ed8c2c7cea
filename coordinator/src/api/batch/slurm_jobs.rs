//! Shows a Slurm job's options and variables in the Batch API, which has no members for them.

use crate::engine::Engine;
use lote_core::state::JobRecord;
use lote_types::spec::JobSpec;
use lote_types::stored_formats::slurm::{METADATA, metadata_item};

/// The spec with the job's options in its metadata, and with the variables that its only task
/// holds. `None` if the stored spec already has this form.
pub fn with_options_as_metadata(engine: &Engine, job: &JobRecord) -> Option<JobSpec> {
    let options = job.spec.slurm.as_ref().and_then(|_| job.spec.slurm_options())?;
    let mut spec = JobSpec::clone(&job.spec);
    spec.metadata.retain(|item| item.name != METADATA);
    spec.metadata.push(metadata_item(&options));

    match engine.slurm_variables(job.key) {
        Ok(variables) => drop(spec.environment.splice(..0, variables)),
        Err(error) => {
            tracing::warn!(
                job = %job.id,
                %error,
                "could not read the environment variables of a job; the response omits them"
            )
        }
    }
    Some(spec)
}
