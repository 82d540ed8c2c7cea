//! The options that `lote pool create` and `lote pool set` share: what a pool's nodes install and
//! run first, and the formula for their number.

use super::fetch_details;
use anyhow::{Context, bail, ensure};
use lote_api::applications::parse_reference;
use lote_api::{azure_pool, wording};
use lote_client::{Client, encode_segment, error_code};
use lote_terminal::note;
use lote_types::model::NodeState;
use lote_types::model::pool::WHOLE_MACHINE;
use serde_json::{Value, json};

/// The value that turns a setting off.
const NONE: &str = "none";
/// The shortest interval that the API allows. A request that names an interval also makes the
/// formula run within seconds.
const FORMULA_INTERVAL: &str = "PT5M";

#[derive(Debug, clap::Args)]
pub(super) struct NodeSetupOptions {
    /// Application package (`lote app`) for all tasks; repeat the option to list all packages, or
    /// give `none`. Its folder is in the variable AZ_BATCH_APP_PACKAGE_NAME, or
    /// AZ_BATCH_APP_PACKAGE_NAME_1_0 for NAME:1.0
    #[arg(long = "app", value_name = "NAME[:VERSION]")]
    packages: Vec<String>,
    /// Start task: a shell command that each node runs before it accepts tasks
    #[arg(long, value_name = "COMMAND")]
    start: Option<String>,
    /// Set the number of nodes with this Azure autoscale formula, which runs after five seconds and
    /// then every five minutes; `none` turns this off
    #[arg(long, value_name = "FORMULA")]
    autoscale: Option<String>,
}

impl NodeSetupOptions {
    pub fn is_empty(&self) -> bool {
        self.packages.is_empty() && self.start.is_none() && self.autoscale.is_none()
    }

    pub fn formula(&self) -> Option<&str> {
        self.autoscale.as_deref().filter(|formula| *formula != NONE)
    }

    pub fn add_to_new_pool(&self, pool: &mut Value) -> anyhow::Result<()> {
        self.add_packages(pool)?;
        if let Some(command) = &self.start {
            pool["startTask"] = azure_pool::start_task_with_command(pool, command);
        }
        if let Some(formula) = self.formula() {
            pool["enableAutoScale"] = json!(true);
            add_formula(pool, formula);
        }
        Ok(())
    }

    /// Changes an existing pool.
    pub async fn apply(&self, client: &Client, pool: &str) -> anyhow::Result<()> {
        let path = format!("/pools/{}", encode_segment(pool));
        let current = client.get(&path).await?;
        ensure!(
            self.formula().is_none() || current["vmSize"] != WHOLE_MACHINE,
            "the pool `{pool}` has one node on each machine, so a formula cannot set its size; \
             create another pool with --autoscale"
        );

        let mut patch = Value::Null;
        self.add_packages(&mut patch)?;
        if let Some(command) = &self.start {
            patch["startTask"] = azure_pool::start_task_with_command(&current, command);
        }
        if !patch.is_null() {
            client.patch(&path, &patch).await?;
        }
        if self.start.is_some() {
            reboot_failed_nodes(client, pool).await.context("the start task has been changed")?;
        }

        if let Some(formula) = self.formula() {
            set_formula(client, pool, formula).await?;
        } else if self.autoscale.is_some() {
            client.post(&format!("{path}/disableautoscale"), &json!({})).await?;
        }
        Ok(())
    }

    fn add_packages(&self, request: &mut Value) -> anyhow::Result<()> {
        let names: &[String] = match &self.packages[..] {
            [] => return Ok(()),
            [only] if only == NONE => &[],
            names => names,
        };

        let packages: Result<Vec<_>, _> = names.iter().map(|name| parse_reference(name)).collect();
        let packages = packages.map_err(anyhow::Error::msg).context("--app")?;
        request["applicationPackageReferences"] = azure_pool::package_references(&packages);
        Ok(())
    }
}

fn add_formula(request: &mut Value, formula: &str) {
    request["autoScaleFormula"] = json!(formula);
    request["autoScaleEvaluationInterval"] = json!(FORMULA_INTERVAL);
}

async fn set_formula(client: &Client, pool: &str, formula: &str) -> anyhow::Result<()> {
    let mut request = json!({});
    add_formula(&mut request, formula);

    let path = format!("/pools/{}/enableautoscale", encode_segment(pool));
    let Err(error) = client.post(&path, &request).await else { return Ok(()) };
    match error_code(&error) {
        "PoolBeingResized" => bail!(
            "--autoscale: the pool `{pool}` is still being resized; wait for that, or end it with \
             `lote pool resize {pool} --nodes N --wait` and the current number of nodes"
        ),
        "TooManyEnableAutoScaleRequests" => {
            bail!("--autoscale: a formula can change only once in 30 seconds; try again shortly")
        }
        _ => Err(error.context("--autoscale")),
    }
}

/// A node runs a new start task only when it boots. Reboots the nodes that lose nothing by it, and
/// says how to reboot the others.
async fn reboot_failed_nodes(client: &Client, pool: &str) -> anyhow::Result<()> {
    let nodes = fetch_details(client, pool).await?.nodes;
    let (failed, others): (Vec<_>, Vec<_>) = nodes
        .iter()
        .partition(|node| node.state == NodeState::StartTaskFailed && node.running == 0);

    for node in failed {
        let name = wording::node(&node.node);
        let path = format!("/pools/{}/nodes/{}/reboot", encode_segment(pool), node.node);
        client.post(&path, &json!({})).await.with_context(|| format!("could not reboot {name}"))?;
        note!("{name} is rebooting to run the new start task");
    }

    if let Some(first) = others.first() {
        note!(
            "nodes that have not failed ({}) run the new start task only after a reboot, e.g. \
             `lote node reboot {pool} {}`",
            others.len(),
            wording::node(&first.node)
        );
    }
    Ok(())
}
