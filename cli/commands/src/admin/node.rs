//! `lote node`: operator actions on single nodes.

use crate::admin::inspect;
use lote_api::capacity::inspect_pool_and_node::PoolDetails;
use lote_api::capacity::pools::{AllowReimageRequest, NodeChangeRequest, NodeTaskHandling};
use lote_api::{actions, routes, wording};
use lote_client::batch_types::{BatchNode, WithJson};
use lote_client::common_options::{ClientOptions, client, plain_sentence};
use lote_client::{Client, azure_routes};
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line, or_dash, print_result};
use lote_terminal::{Output, outln};
use serde_json::json;
use std::collections::BTreeMap;
use std::process::ExitCode;

/// The ways to treat the tasks that run on the node.
#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
pub enum RunningTaskPolicy {
    /// End the tasks and run them elsewhere.
    #[default]
    Requeue,
    /// End the tasks without running them again.
    Terminate,
    /// Wait for the tasks to finish.
    Taskcompletion,
}

impl RunningTaskPolicy {
    pub fn as_str(self) -> &'static str {
        match self {
            RunningTaskPolicy::Requeue => "requeue",
            RunningTaskPolicy::Terminate => "terminate",
            RunningTaskPolicy::Taskcompletion => "taskcompletion",
        }
    }

    fn handling(self) -> NodeTaskHandling {
        match self {
            RunningTaskPolicy::Requeue => NodeTaskHandling::Requeue,
            RunningTaskPolicy::Terminate => NodeTaskHandling::Terminate,
            RunningTaskPolicy::Taskcompletion => NodeTaskHandling::TaskCompletion,
        }
    }
}

/// The arguments that name a node.
#[derive(Debug, clap::Args)]
pub struct NodeArguments {
    /// Id of the pool
    pool: String,
    /// Id of the node, from `lote node list`
    node: String,
    #[command(flatten)]
    common: ClientOptions,
}

/// The arguments of an action that affects a node's running tasks.
#[derive(Debug, clap::Args)]
pub struct NodeActionArguments {
    #[command(flatten)]
    target: NodeArguments,
    /// What to do with the tasks that are running on the node.
    #[arg(long, value_enum, default_value_t)]
    tasks: RunningTaskPolicy,
}

#[derive(Debug, clap::Subcommand)]
pub enum NodeCommand {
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
        one: NodeArguments,
        /// Path of the file, relative to the node's folder
        #[arg(default_value = "startup/stderr.txt")]
        file: String,
    },
    /// Stop assigning new tasks to a node until you run `lote node enable`.
    Disable(NodeActionArguments),
    /// Assign tasks to a node again.
    Enable(NodeArguments),
    /// Restart a node. The node keeps its files, and runs the pool's current start task (its set-up
    /// command).
    Reboot(NodeActionArguments),
    /// Delete a node's files, and restart the node under the same name.
    Reimage(NodeActionArguments),
    /// Stop a node and release its cores and memory. The node stays in the pool, but its files are
    /// deleted.
    Deallocate(NodeActionArguments),
    /// Start a deallocated node, on any machine with room for it.
    Start(NodeArguments),
    /// Allow programs to reimage nodes through the Azure Batch API. As in Azure, this is off by
    /// default.
    AllowReimage {
        /// Whether to allow reimaging
        #[arg(
            action = clap::ArgAction::Set,
            value_parser = clap::builder::BoolishValueParser::new(),
            value_name = "yes|no",
            hide_possible_values = true
        )]
        allow: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub fn main(command: NodeCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            NodeCommand::List { pool, common } => list(&common, &pool).await?,
            NodeCommand::Cat { one: target, file } => {
                let client = client(&target.common)?;
                let node = resolve_node_id(&client, &target.pool, &target.node).await?;
                let file = azure_routes::NODE_FILE.at([&target.pool, &node, &file]);
                client.get_after(&file, &mut 0, &mut Output::Stdout).await?;
            }
            NodeCommand::Disable(NodeActionArguments { target, tasks }) => {
                let change = NodeChangeRequest::Disable { tasks: tasks.handling() };
                change_node(&target, change).await?
            }
            NodeCommand::Enable(target) => change_node(&target, NodeChangeRequest::Enable).await?,
            NodeCommand::Reboot(NodeActionArguments { target, tasks }) => {
                let change = NodeChangeRequest::Reboot { tasks: tasks.handling() };
                change_node(&target, change).await?
            }
            NodeCommand::Reimage(NodeActionArguments { target, tasks }) => {
                let change = NodeChangeRequest::Reimage { tasks: tasks.handling() };
                change_node(&target, change).await?
            }
            NodeCommand::Deallocate(NodeActionArguments { target, tasks }) => {
                let change = NodeChangeRequest::Deallocate { tasks: tasks.handling() };
                change_node(&target, change).await?
            }
            NodeCommand::Start(target) => change_node(&target, NodeChangeRequest::Start).await?,
            NodeCommand::AllowReimage { allow, common } => {
                let body = AllowReimageRequest { is_allowed: allow };
                client(&common)?.call(routes::ALLOW_REIMAGE.body(&body)?).await?;
                let text =
                    if allow { "users may reimage nodes" } else { "users may not reimage nodes" };
                print_result(common.output, &json!(body), text)?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

async fn change_node(target: &NodeArguments, change: NodeChangeRequest) -> anyhow::Result<()> {
    let client = client(&target.common)?;
    let node = resolve_node_id(&client, &target.pool, &target.node).await?;
    let outcome = actions::change_node(&client, &target.pool, &node, &change).await?;
    print_result(target.common.output, &json!(change), &format!("{} {outcome}", target.node))
}

/// Returns the id of a node, given that id or the short name that a terminal shows.
pub(crate) async fn resolve_node_id(
    client: &Client,
    pool: &str,
    name: &str,
) -> anyhow::Result<String> {
    if !name.starts_with("node-") {
        return Ok(name.to_owned());
    }

    let nodes = client.ask_list(azure_routes::LIST_NODE_IDS.at([pool]), usize::MAX).await?;
    let found = nodes.into_iter().map(|node| node.id).find(|id| wording::node(id) == name);
    Ok(found.unwrap_or_else(|| name.to_owned()))
}

/// Maps the nodes of a pool to their machines; empty if the lookup fails.
pub(crate) async fn fetch_machines(client: &Client, pool: &str) -> BTreeMap<String, String> {
    machines_by_node(&fetch_pool_details(client, pool).await)
}

async fn fetch_pool_details(client: &Client, pool: &str) -> PoolDetails {
    client.ask(routes::INSPECT_POOL.at([pool])).await.unwrap_or_default()
}

fn machines_by_node(details: &PoolDetails) -> BTreeMap<String, String> {
    details.nodes.iter().map(|node| (one_line(&node.node), or_dash(node.host.as_ref()))).collect()
}

async fn list(common: &ClientOptions, pool: &str) -> anyhow::Result<()> {
    let client = client(common)?;
    let nodes = client.ask_list_with_json(azure_routes::LIST_NODES.at([pool])).await?;
    let details = match common.output {
        OutputFormat::Text => fetch_pool_details(&client, pool).await,
        OutputFormat::Json => PoolDetails::default(),
    };

    let machines = machines_by_node(&details);
    let row = |node: &WithJson<BatchNode>| {
        vec![
            plain_sentence(&node.id),
            one_line(node.state.as_str()),
            or_dash(machines.get(&node.id).or(node.ip_address.as_ref())),
            or_dash(node.running_tasks_count),
            or_dash(node.total_tasks_run),
            if node.is_dedicated == Some(false) { "low priority" } else { "dedicated" }.to_owned(),
        ]
    };

    let columns = [
        TableColumn::Name("NODE"),
        TableColumn::Whole("STATE"),
        TableColumn::Words("MACHINE"),
        TableColumn::Number("RUNNING"),
        TableColumn::Number("TASKS"),
        TableColumn::Words("KIND"),
    ];
    output::print_list(common.output, "nodes", &nodes, &columns, row)?;
    inspect::render_node_failures(&details).iter().for_each(|failure| outln!("{failure}"));
    Ok(())
}
