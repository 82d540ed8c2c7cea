//! The labels by which the console calls jobs, such as `@3 align`, for pages that know only an id.

use crate::PageRequest;
use lote_coordinator::api::native::job_status::job_names;
use lote_types::model::{JobId, JobLabel};

fn find(request: &PageRequest, id: &str) -> Option<JobLabel> {
    let caller = &request.visitor.caller;
    request.console.api.engine.read(|cluster| {
        let job = cluster.job_by_id(caller.account, &JobId::new(id).ok()?)?;
        Some(job_names::label(cluster, caller, job))
    })
}

/// The label of a job, or its id if the job is gone.
pub fn label(request: &PageRequest, id: &str) -> String {
    find(request, id).map_or_else(|| id.to_owned(), |label| label.to_string())
}

/// What a browser's narrow tab calls a job: its name, or else its number.
pub fn title(request: &PageRequest, id: &str) -> String {
    let Some(label) = find(request, id) else { return id.to_owned() };
    label.name.clone().unwrap_or_else(|| label.argument())
}

/// The argument that selects a job in a command.
pub fn argument(request: &PageRequest, id: &str) -> String {
    find(request, id).map_or_else(|| id.to_owned(), |label| label.argument())
}

/// Replaces the job ids in one of the cluster's messages with labels.
pub fn reword(request: &PageRequest, message: &str) -> String {
    let engine = &request.console.api.engine;
    engine.read(|cluster| job_names::label_jobs(cluster, &request.visitor.caller, message))
}
