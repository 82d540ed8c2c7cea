//! Changes the start conditions of a job: its hold, its begin time and its dependencies.

use super::labels;
use crate::Client;
use lote_api::routes;
use lote_types::spec::{DependencyTarget, StartChange, StartConditions};

/// Makes the change; returns the conditions that the job had before.
pub async fn change(
    client: &Client,
    job: &str,
    change: &StartChange,
) -> anyhow::Result<StartConditions> {
    client.ask(routes::CHANGE_START.at([job]).body(change)?).await
}

/// Describes the effect of `lote job release` on a job that had these start conditions.
pub fn describe_release(before: &StartConditions) -> String {
    let awaited_job = before.unmet().next().map(|dependency| match &dependency.on {
        DependencyTarget::Id(id) => format!("the job {}", labels::label(id.as_str())),
        DependencyTarget::Number(_) | DependencyTarget::Singleton => {
            "earlier jobs with the same name".to_owned()
        }
    });
    match awaited_job.or(before.not_before.map(|at| format!("its begin time, {at}"))) {
        None => "continues".to_owned(),
        Some(condition) if !before.has_hold() => format!("starts without waiting for {condition}"),
        Some(condition) => format!(
            "has been released, but is still waiting for {condition}; release it again to start \
             it now"
        ),
    }
}
