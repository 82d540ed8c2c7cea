//! The options that `lote pool create` and `lote pool set` share: what a pool's nodes install and
//! run first, and the formula for their number.

use super::{fetch_details, fetch_pool};
use anyhow::{Context, bail, ensure};
use lote_api::capacity::azure_pool;
use lote_api::errors::Code;
use lote_api::file_storage::applications::parse_reference;
use lote_api::wording;
use lote_client::batch_types::add_members;
use lote_client::reporting::applied_changes::AppliedChanges;
use lote_client::{Client, azure_routes, known_code, text_encoding};
use lote_terminal::note;
use lote_types::model::pools::pool::WHOLE_MACHINE;
use lote_types::model::{AllocationState, NodeState};
use serde_json::{Value, json};
use std::convert::Infallible;

/// The value that turns a setting off.
const NONE: &str = "none";
/// The shortest interval that the API allows. A request that names an interval also makes the
/// formula run within seconds.
const FORMULA_INTERVAL: &str = "PT5M";
/// The variables by which a formula sets the number of nodes, in lower case.
const TARGET_VARIABLES: [&str; 4] =
    ["targetdedicatednodes", "targetdedicated", "targetlowprioritynodes", "targetlowpriority"];

#[derive(Debug, clap::Args)]
pub(super) struct NodeSetupOptions {
    /// Application package (`lote app`) for all tasks; repeat the option to list all packages, or
    /// give `none`. Its folder is in the variable AZ_BATCH_APP_PACKAGE_NAME, or
    /// AZ_BATCH_APP_PACKAGE_NAME_1_0 for NAME:1.0
    #[arg(long = "app", value_name = "NAME[:VERSION]")]
    packages: Vec<String>,
    /// Start task: a shell command that each node runs before it accepts tasks; `none` removes it
    #[arg(long, value_name = "COMMAND", value_parser = parse_start_command)]
    start: Option<String>,
    /// Set the number of nodes with this Azure autoscale formula, which runs after five seconds and
    /// then every five minutes; `none` turns this off
    #[arg(long, value_name = "FORMULA", value_parser = parse_formula)]
    autoscale: Option<String>,
}

impl NodeSetupOptions {
    pub fn is_empty(&self) -> bool {
        self.packages.is_empty() && self.start.is_none() && self.autoscale.is_none()
    }

    pub fn formula(&self) -> Option<&str> {
        self.autoscale.as_deref().filter(|formula| *formula != NONE)
    }

    fn start_command(&self) -> Option<&str> {
        self.start.as_deref().filter(|command| *command != NONE)
    }

    pub fn warn_about_formula(&self) {
        if self.formula().is_some_and(|formula| !sets_a_target(formula)) {
            note!(
                "warning: the formula sets neither $TargetDedicatedNodes nor \
                 $TargetLowPriorityNodes, so it will never change the number of nodes"
            );
        }
    }

    pub fn add_to_new_pool(&self, pool: &mut Value) -> anyhow::Result<()> {
        let patch = self.patch_for(pool)?;
        add_members(pool, patch);
        if let Some(formula) = self.formula() {
            add_members(pool, json!({ "enableAutoScale": true }));
            add_members(pool, formula_request(formula));
        }
        Ok(())
    }

    /// Changes an existing pool.
    pub async fn apply(
        &self,
        client: &Client,
        pool: &str,
        applied: &mut AppliedChanges,
    ) -> anyhow::Result<()> {
        let current = fetch_pool(client, pool).await?;
        if self.formula().is_some() {
            ensure!(
                current.vm_size != WHOLE_MACHINE,
                "the pool `{pool}` has one node on each machine, so a formula cannot set its \
                 size; create another pool with --autoscale"
            );
            ensure!(
                current.enable_auto_scale || current.allocation_state == AllocationState::Steady,
                "--autoscale: the pool `{pool}` is still being resized; wait for that, or end it \
                 with `lote pool resize {pool} --nodes N --wait` and the current number of nodes"
            );
        }

        let patch = self.patch_for(&current.json)?;
        let options = match (&self.packages[..], &self.start) {
            (_, None) => "--app",
            ([], _) => "--start",
            _ => "--app, --start",
        };
        if self.start.as_deref() == Some(NONE) {
            // Only this request can remove a start task. It replaces these two lists as well.
            let mut properties = json!({
                "applicationPackageReferences": current.application_package_references,
                "metadata": current.metadata,
            });
            add_members(&mut properties, patch);
            let request = azure_routes::REPLACE_POOL_PROPERTIES.at([pool]).body(&properties)?;
            applied.record(options, client.call(request).await)?;
        } else if !patch.is_null() {
            let request = azure_routes::PATCH_POOL.at([pool]).body(&patch)?;
            applied.record(options, client.call(request).await)?;
        }
        if self.start.is_some() {
            let has_start_task = self.start_command().is_some();
            applied.explain(reboot_failed_nodes(client, pool, has_start_task).await)?;
        }

        if let Some(formula) = self.formula() {
            applied.record("--autoscale", set_formula(client, pool, formula).await)?;
        } else if self.autoscale.is_some() {
            let request = azure_routes::DISABLE_AUTOSCALE.at([pool]);
            applied.record("--autoscale", client.call(request).await)?;
        }
        Ok(())
    }

    /// The new packages and start task of `pool`; `null` if both stay.
    fn patch_for(&self, pool: &Value) -> anyhow::Result<Value> {
        let names = if self.packages == [NONE] { &[] } else { &self.packages[..] };
        let packages: Result<Vec<_>, _> = names.iter().map(|name| parse_reference(name)).collect();
        let packages = packages.map_err(anyhow::Error::msg).context("--app")?;
        let packages =
            (!self.packages.is_empty()).then(|| azure_pool::package_references(&packages));

        let command = self.start_command();
        let start_task = command.map(|command| azure_pool::start_task_with_command(pool, command));

        let mut patch = Value::Null;
        add_members(
            &mut patch,
            json!({ "applicationPackageReferences": packages, "startTask": start_task }),
        );
        Ok(patch)
    }
}

/// Converts the line ends of a script, as for a job's script.
fn parse_start_command(text: &str) -> anyhow::Result<String> {
    // `"$(cat FILE)"` removes the last line feed, but not the carriage return before it.
    let script = text.strip_suffix('\r').unwrap_or(text);
    let is_one_line = script == text && !text.contains('\n') && !text.starts_with('#');
    if is_one_line {
        return Ok(text.to_owned());
    }
    Ok(String::from_utf8(text_encoding::normalize_script(script.into()))?)
}

/// Converts the line ends, because only a line feed ends a comment in a formula.
fn parse_formula(text: &str) -> Result<String, Infallible> {
    Ok(text_encoding::convert_cr_line_ends(text))
}

/// A misspelled target is a variable like any other, so the cluster accepts such a formula.
fn sets_a_target(formula: &str) -> bool {
    let code = formula.lines().map(|line| line.split_once("//").map_or(line, |(code, _)| code));
    let code = code.collect::<Vec<_>>().join(" ").to_lowercase();

    code.split(';')
        .filter_map(|statement| statement.split_once('='))
        .any(|(variable, _)| TARGET_VARIABLES.contains(&variable.trim().trim_start_matches('$')))
}

fn formula_request(formula: &str) -> Value {
    json!({ "autoScaleFormula": formula, "autoScaleEvaluationInterval": FORMULA_INTERVAL })
}

async fn set_formula(client: &Client, pool: &str, formula: &str) -> anyhow::Result<()> {
    let request = azure_routes::ENABLE_AUTOSCALE.at([pool]).body(&formula_request(formula))?;
    let Err(error) = client.call(request).await else { return Ok(()) };
    match known_code(&error) {
        Some(Code::TooManyEnableAutoScaleRequests) => {
            bail!("--autoscale: a formula can change only once in 30 seconds; try again shortly")
        }
        _ => Err(error.context("--autoscale")),
    }
}

/// A node runs a new start task only when it boots. Reboots the nodes that lose nothing by it, and
/// says how to reboot the others.
async fn reboot_failed_nodes(
    client: &Client,
    pool: &str,
    has_start_task: bool,
) -> anyhow::Result<()> {
    let nodes = fetch_details(client, pool).await?.nodes;
    let (failed, others): (Vec<_>, Vec<_>) = nodes
        .iter()
        .partition(|node| node.state == NodeState::StartTaskFailed && node.running == 0);

    for node in failed {
        let name = wording::node(&node.node);
        let request = azure_routes::REBOOT_NODE.at([pool, &node.node]);
        client.call(request).await.with_context(|| format!("could not reboot {name}"))?;
        let purpose = if has_start_task { "to run the new" } else { "without a" };
        note!("{name} is rebooting {purpose} start task");
    }

    if let Some(first) = others.first()
        && has_start_task
    {
        note!(
            "nodes that have not failed ({}) run the new start task only after a reboot, e.g. \
             `lote node reboot {pool} {}`",
            others.len(),
            wording::node(&first.node)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_script_gets_unix_line_ends() {
        for (given, expected) in [
            ("\u{feff}cd a\r\nmkdir b\r", "cd a\nmkdir b"),
            ("cd a\rmkdir b\r", "cd a\nmkdir b"),
            ("mkdir b\r", "mkdir b"),
            ("tr -d '\r' <a >b", "tr -d '\r' <a >b"),
        ] {
            assert_eq!(parse_start_command(given).unwrap(), expected, "{given:?}");
        }
    }

    #[test]
    fn only_an_assignment_to_a_target_sets_it() {
        for (formula, expected) in [
            ("$TargetDedicatedNodes = 2", true),
            ("n = 2; // one; or two\n  $targetLowPriority=n == 2 ? 1 : 0;", true),
            ("$TargetDedicatedNode = 2", false),
            ("n = $TargetDedicatedNodes // ; $TargetDedicatedNodes = n", false),
        ] {
            assert_eq!(sets_a_target(formula), expected, "{formula}");
        }
    }
}
