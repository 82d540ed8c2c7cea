//! The form for a new pool.

use super::{Field, Typed};
use crate::PageRequest;
use crate::address::link;
use lote_api::azure_pool;
use lote_coordinator::api::batch::errors::Error;
use lote_coordinator::api::batch::operations::Operation;
use lote_core::scheduling::GIVES_WAY;
use lote_types::typed::shell;
use maud::{Markup, html};
use serde_json::json;

const CORES: (i64, i64) = (1, 65_536);
const NODES: (i64, i64) = (0, i32::MAX as i64);

pub fn begin() -> Typed {
    let mut typed = Typed::default();
    typed.set("of", "machines");
    typed
}

pub fn fields(typed: &Typed) -> Markup {
    let field = |name, label, hint| Field { name, label, hint, ..Field::default() }.shown(typed);
    let choice = |value: &str, label: &str| {
        html! { label { input type="radio" name="of" value=(value) checked[typed.get("of") == value]; " " (label) } }
    };
    let start = Field {
        name: "start",
        label: "Start task",
        hint: "A command that each node runs before it accepts tasks; empty: none",
        rows: Some(3),
        ..Field::default()
    };

    html! {
        (field("id", "Name", ""))
        fieldset.choices {
            legend { "Nodes" }
            (choice("machines", "One on each machine, with all of its cores")) (choice("nodes", "So many, each with so many cores"))
        }
        div.row.of-nodes {
            (field("nodes", "Number of nodes", ""))
            (field("cores", "Cores of each", "It has as many task slots; 1 if empty"))
        }
        (start.shown(typed))
    }
}

pub fn command(typed: &mut Typed) -> String {
    let mut words = ["lote", "pool", "create"].map(str::to_owned).to_vec();
    words.push(typed.needed("id", "What is it called?"));

    if typed.get("of") == "nodes" {
        typed.needed("nodes", "How many?");
        let nodes = typed.number("nodes", NODES, 0);
        let cores = typed.number("cores", CORES, 1);
        words.extend([
            "--nodes".to_owned(),
            nodes.to_string(),
            "--cores".to_owned(),
            cores.to_string(),
        ]);
    } else {
        words.push("--machines".to_owned());
    }

    if !typed.get("start").is_empty() {
        words.extend(["--start".to_owned(), start(typed)]);
    }
    shell::pasted(&words)
}

fn start(typed: &Typed) -> String {
    typed.get("start").replace("\r\n", "\n")
}

pub async fn make(ask: &PageRequest, typed: &mut Typed) -> Result<Option<String>, Error> {
    // Build the command only to validate the input.
    command(typed);
    if !typed.is_good() {
        return Ok(None);
    }

    let id = typed.get("id").to_owned();
    let mut pool = azure_pool::pool_of_machines(&id);
    if typed.get("of") == "nodes" {
        azure_pool::set_cores(
            &mut pool,
            u32::try_from(typed.number("cores", CORES, 1)).unwrap_or(1),
        );
        pool["targetDedicatedNodes"] = json!(typed.number("nodes", NODES, 0));
        pool["metadata"] = json!([{ "name": GIVES_WAY, "value": "true" }]);
    }
    if !typed.get("start").is_empty() {
        pool["startTask"] = azure_pool::start_task(&start(typed));
    }

    ask.perform(Operation::PoolAdd, &[], &pool).await?;
    Ok(Some(link(&["pools", &id])))
}
