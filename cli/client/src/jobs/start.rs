//! Changes the start conditions of a job: its hold, its begin time and its dependencies.

use crate::{Client, code_of, part};
use anyhow::{Context, bail};
use lote_types::spec::{OtherJob, StartChange, StartConditions};
use serde_json::json;

/// Makes the change; returns the conditions that the job had before.
pub async fn change(
    client: &Client,
    job: &str,
    change: &StartChange,
) -> anyhow::Result<StartConditions> {
    match client.post(&format!("/lote/jobs/{}/start", part(job)), &json!(change)).await {
        Err(error) if ["InvalidUri", "UnsupportedHttpVerb"].contains(&code_of(&error)) => {
            bail!(
                "the coordinator is older than this `lote`; upgrade it, or use its own `lote` for \
                 the job {job}"
            )
        }
        answer => serde_json::from_slice(&answer?).context("reading the job's start conditions"),
    }
}

/// Describes the effect of `lote job release` on a job that had these start conditions.
pub fn released(before: &StartConditions) -> String {
    let other = before.unmet().next().map(|dependency| match &dependency.on {
        OtherJob::Id(id) => format!("the job {id}"),
        OtherJob::Number(_) | OtherJob::Singleton => "earlier jobs of its name".to_owned(),
    });
    match other.or(before.not_before.map(|at| format!("its begin time, {at}"))) {
        None => "continues".to_owned(),
        Some(what) if !before.has_hold() => format!("starts without waiting for {what}"),
        Some(what) => {
            format!("is released and still waits for {what}; a second release starts it now")
        }
    }
}
