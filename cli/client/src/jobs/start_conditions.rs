//! Changes the start conditions of a job: its hold, its begin time and its dependencies.

use crate::Client;
use lote_api::routes;
use lote_types::spec::{StartChange, StartConditions};

/// Makes the change; returns the conditions that the job had before.
pub async fn change(
    client: &Client,
    job: &str,
    change: &StartChange,
) -> anyhow::Result<StartConditions> {
    client.ask(routes::CHANGE_START.at([job]).body(change)?).await
}
