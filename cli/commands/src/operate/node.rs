//! `lote node`: operator actions on single nodes.

use crate::operate::inspect;
use lote_api::nodes::PoolDetails;
use lote_api::wording;
use lote_client::options::{ClientOptions, client, plain_sentence};
use lote_client::{Client, code_of, part};
use lote_terminal::output::{self, Column, Output, cell, one_line, or_dash, say};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;

/// The ways to treat the tasks that run on the node.
#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
pub enum Tasks {
    /// End the tasks and run them elsewhere.
    #[default]
    Requeue,
    /// End the tasks without running them again.
    Terminate,
    /// Wait for the tasks to finish.
    Taskcompletion,
}

impl Tasks {
    pub fn as_str(self) -> &'static str {
        match self {
            Tasks::Requeue => "requeue",
            Tasks::Terminate => "terminate",
            Tasks::Taskcompletion => "taskcompletion",
        }
    }
}

/// The arguments that name a node.
#[derive(Debug, clap::Args)]
pub struct One {
    /// Id of the pool
    pool: String,
    /// Id of the node, from `lote node list`
    node: String,
    #[command(flatten)]
    common: ClientOptions,
}

/// The arguments of an action that affects a node's running tasks.
#[derive(Debug, clap::Args)]
pub struct Ending {
    #[command(flatten)]
    one: One,
    /// How to treat the tasks that run on the node.
    #[arg(long, value_enum, default_value_t)]
    tasks: Tasks,
}

#[derive(Debug, clap::Subcommand)]
pub enum Node {
    /// List the nodes of a pool.
    List {
        /// Id of the pool
        pool: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Print a file from a node.
    Cat {
        #[command(flatten)]
        one: One,
        /// File below the node's folder
        #[arg(default_value = "startup/stderr.txt")]
        file: String,
    },
    /// Assign no more tasks to a node, until `enable`.
    Disable(Ending),
    /// Assign tasks to a node again.
    Enable(One),
    /// Restart a node: it keeps its files and runs the pool's current start task.
    Reboot(Ending),
    /// Delete a node's files and restart it, under the same name.
    Reimage(Ending),
    /// Stop a node and release its cores and memory; it stays in the pool and loses its files.
    Deallocate(Ending),
    /// Start a deallocated node, on any machine with room for it.
    Start(One),
    /// Allow programs to reimage nodes through the Azure Batch API; off in a new cluster, as in
    /// Azure.
    AllowReimage {
        /// Whether to allow reimaging
        #[arg(action = clap::ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new(), value_name = "yes|no", hide_possible_values = true)]
        allow: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub fn main(command: Node) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(async move {
        match command {
            Node::List { pool, common } => list(&common, &pool).await?,
            Node::Cat { one, file } => {
                let client = client(&one.common)?;
                let node = id_of(&client, &one.pool, &one.node).await?;
                let path = format!(
                    "/pools/{}/nodes/{}/files/{}",
                    part(&one.pool),
                    part(&node),
                    part(&file)
                );
                client.get_after(&path, &mut 0, &mut std::io::stdout()).await?;
            }
            Node::Disable(ending) => end(&ending, "disable", "gets no tasks").await?,
            Node::Enable(one) => {
                change(&one, &json!({ "change": "enable" }), "gets tasks again").await?
            }
            Node::Reboot(ending) => end(&ending, "reboot", "starts anew").await?,
            Node::Reimage(ending) => end(&ending, "reimage", "is wiped and starts anew").await?,
            Node::Deallocate(ending) => end(&ending, "deallocate", "is deallocated").await?,
            Node::Start(one) => change(&one, &json!({ "change": "start" }), "starts again").await?,
            Node::AllowReimage { allow, common } => {
                let body = json!({ "isAllowed": allow });
                client(&common)?.post("/lote/nodes/reimage", &body).await?;
                let text =
                    if allow { "users may reimage nodes" } else { "users may not reimage nodes" };
                say(common.output, &body, text)?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

async fn end(ending: &Ending, what: &str, text: &str) -> anyhow::Result<()> {
    change(&ending.one, &json!({ "change": what, "tasks": ending.tasks.as_str() }), text).await
}

async fn change(one: &One, body: &Value, text: &str) -> anyhow::Result<()> {
    let client = client(&one.common)?;
    let node = id_of(&client, &one.pool, &one.node).await?;
    let path = format!("/lote/nodes/{}/{}", part(&one.pool), part(&node));

    match client.post(&path, body).await {
        // The node is already in the requested state.
        Err(error) if code_of(&error) == "NodeAlreadyInTargetSchedulingState" => {}
        changed => drop(changed?),
    }

    say(one.common.output, body, &format!("{} {text}", one.node))
}

/// Returns the id of a node, given that id or the short name that a terminal shows.
pub async fn id_of(client: &Client, pool: &str, name: &str) -> anyhow::Result<String> {
    if !name.starts_with("node-") {
        return Ok(name.to_owned());
    }

    let nodes = client.list(&format!("/pools/{}/nodes?$select=id", part(pool)), usize::MAX).await?;
    let found = nodes.iter().map(|node| cell(&node["id"])).find(|id| wording::node(id) == name);
    Ok(found.unwrap_or_else(|| name.to_owned()))
}

/// Maps the nodes of a pool to their machines; empty if the lookup fails.
pub async fn machines(client: &Client, pool: &str) -> BTreeMap<String, String> {
    machines_in(&inspected(client, pool).await)
}

async fn inspected(client: &Client, pool: &str) -> PoolDetails {
    client.fetch(&format!("/lote/inspect/pools/{}", part(pool))).await.unwrap_or_default()
}

fn machines_in(inspected: &PoolDetails) -> BTreeMap<String, String> {
    inspected.nodes.iter().map(|node| (one_line(&node.node), or_dash(node.host.as_ref()))).collect()
}

async fn list(common: &ClientOptions, pool: &str) -> anyhow::Result<()> {
    let client = client(common)?;
    let nodes = client.list(&format!("/pools/{}/nodes", part(pool)), usize::MAX).await?;
    let inspected = match common.output {
        Output::Text => inspected(&client, pool).await,
        Output::Json => PoolDetails::default(),
    };

    let machines = machines_in(&inspected);
    let row = |node: &Value| {
        let kind = if node["isDedicated"] == false { "low priority" } else { "dedicated" };
        let id = cell(&node["id"]);
        let machine = machines.get(&id).cloned().unwrap_or_else(|| cell(&node["ipAddress"]));
        let [state, running, run] =
            ["state", "runningTasksCount", "totalTasksRun"].map(|name| cell(&node[name]));
        vec![plain_sentence(&id), state, machine, running, run, kind.to_owned()]
    };

    let columns = [
        Column::Name("NODE"),
        Column::Whole("STATE"),
        Column::Words("MACHINE"),
        Column::Number("RUNNING"),
        Column::Number("TASKS"),
        Column::Words("KIND"),
    ];
    output::list(common.output, "nodes", &nodes, &columns, row)?;
    inspect::failures(&inspected).iter().for_each(|failure| println!("{failure}"));
    Ok(())
}
