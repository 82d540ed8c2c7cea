//! The form for a new pool.

use super::{FormValues, TextField, packages};
use crate::PageRequest;
use crate::capacity::pool_actions;
use crate::page_url::link;
use actix_web::http::header::HeaderMap;
use lote_api::capacity::azure_pool;
use lote_api::capacity::azure_pool::{MACHINE_SYSTEM, SYSTEM_PARAMETER};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::request_context::Query;
use lote_coordinator::api::error::Error;
use lote_core::scheduling::GIVES_WAY_METADATA;
use lote_types::parse::shell;
use maud::{Markup, html};
use serde_json::json;
use std::ops::RangeInclusive;

const CORES_RANGE: RangeInclusive<i64> = 1..=65_536;
const NODES_RANGE: RangeInclusive<i64> = 0..=i32::MAX as i64;

pub fn initial_values() -> FormValues {
    let mut values = FormValues::default();
    values.set("of", "machines");
    values
}

pub fn fields(request: &PageRequest, values: &FormValues) -> Markup {
    let field =
        |name, label, hint| TextField { name, label, hint, ..TextField::default() }.render(values);
    let choice = |value: &str, label: &str| {
        html! {
            label {
                input type="radio" name="of" value=(value) checked[values.get("of") == value];
                " " (label)
            }
        }
    };
    let start = TextField {
        name: "start",
        label: "Start task",
        hint: "A command that each node runs before it accepts tasks; optional",
        rows: Some(3),
        ..TextField::default()
    };

    html! {
        (field("id", "Name", ""))
        fieldset.choices {
            legend { "Nodes" }
            (choice("machines", "One on each machine, with all of its cores"))
            (choice("nodes", "A fixed number, all of the same size"))
        }
        div.row.of-nodes {
            (field("nodes", "Number of nodes", ""))
            (field("cores", "Cores per node", "A node has one task slot per core; 1 if empty"))
        }
        (packages::field(request, values))
        (start.render(values))
    }
}

pub fn command(values: &mut FormValues) -> String {
    let mut words = ["lote", "pool", "create"].map(str::to_owned).to_vec();
    words.push(values.require("id", "Enter a name"));

    if values.get("of") == "nodes" {
        values.require("nodes", "Enter the number of nodes");
        let nodes = values.number("nodes", NODES_RANGE, 0);
        let cores = values.number("cores", CORES_RANGE, 1);
        words.extend([
            "--nodes".to_owned(),
            nodes.to_string(),
            "--cores".to_owned(),
            cores.to_string(),
        ]);
    } else {
        words.push("--machines".to_owned());
    }

    for package in packages::parse(values) {
        words.extend(["--app".to_owned(), package.to_string()]);
    }
    if !values.get("start").is_empty() {
        words.extend(["--start".to_owned(), start_command(values)]);
    }
    shell::quote_for_terminal(&words)
}

fn start_command(values: &FormValues) -> String {
    values.get("start").replace("\r\n", "\n")
}

pub async fn create(
    request: &PageRequest,
    values: &mut FormValues,
) -> Result<Option<String>, Error> {
    // Build the command only to validate the input.
    command(values);
    if !values.is_valid() {
        return Ok(None);
    }

    let id = values.get("id").to_owned();
    let mut pool = azure_pool::pool_of_machines(&id);
    if values.get("of") == "nodes" {
        let cores = u32::try_from(values.number("cores", CORES_RANGE, 1)).unwrap_or(1);
        let nodes = values.number("nodes", NODES_RANGE, 0).unsigned_abs();
        azure_pool::set_cores(&mut pool, cores);
        pool_actions::check_cores(request, pool["vmSize"].as_str().unwrap_or_default(), nodes)?;

        pool["targetDedicatedNodes"] = json!(nodes);
        pool["metadata"] = json!([{ "name": GIVES_WAY_METADATA, "value": "true" }]);
    }
    if !values.get("start").is_empty() {
        pool["startTask"] = azure_pool::start_task(&start_command(values));
    }
    pool["applicationPackageReferences"] = azure_pool::package_references(&packages::parse(values));

    let query = Query::parse(&format!("{SYSTEM_PARAMETER}={MACHINE_SYSTEM}"));
    request.perform_with(Operation::PoolAdd, &[], &pool, (query, &HeaderMap::new())).await?;
    Ok(Some(link(&["pools", &id])))
}
