//! `lote pool`: the nodes that jobs run on.

pub mod rules;

use crate::operate::node::Tasks;
use anyhow::{Context, bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use lote_api::azure_pool::{self, machine};
use lote_api::wording;
use lote_client::options::{ClientOptions, client};
use lote_client::{Client, code_of, data_dir, hints, part};
use lote_jobs::local_pool::{HERE, cores_here, of_machine};
use lote_terminal::output::{self, Output, cell, say};
use lote_types::model::catalogue::{Catalogue, named_cores};
use lote_types::model::pool::{CONTAINERS, GIVES_WAY, WHOLE_MACHINE};
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(300);
/// Maximum number of tries for a resize while an earlier resize is being stopped.
const TRIES: u32 = 100;
/// After this many polls without a new node, the command prints the reason.
const SAY_WHY_AFTER: u32 = 10;
/// The size of nodes if the user names none.
const SIZE: &str = "standard_a1_v2";

#[derive(Debug, clap::Subcommand)]
pub enum Pool {
    /// Create a pool of nodes. A node is a part of a worker's machine. With `lote up`, the default
    /// is one node with a slot for each core.
    Create(Create),
    /// List the pools with their numbers of nodes.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Change a pool's rules: whether it is the default, time limits, default memory. Without
    /// options it shows them.
    Set(rules::Set),
    /// Change the number of nodes of a pool; replaces a resize that is under way.
    Resize {
        /// Id of the pool
        pool: String,
        #[command(flatten)]
        nodes: Nodes,
        /// How to treat the tasks of removed nodes.
        #[arg(long, value_enum, default_value_t)]
        tasks: Tasks,
        /// Wait until the pool has the new number of nodes.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Delete a pool, its nodes and their task files. Its jobs stay and wait for a new pool with
    /// the same name.
    Delete {
        /// Id of the pool
        pool: String,
        #[command(flatten)]
        common: ClientOptions,
    },
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Nodes {
    /// Number of dedicated nodes.
    #[arg(long, allow_negative_numbers = true, value_parser = clap::value_parser!(u32).range(0..=i32::MAX as i64))]
    nodes: Option<u32>,
    /// Number of low-priority nodes, which give way to dedicated ones.
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=i32::MAX as i64))]
    low_priority: Option<u32>,
}

impl Nodes {
    fn is_nothing(self) -> bool {
        self.nodes.is_none() && self.low_priority.is_none()
    }

    fn sum(self) -> u64 {
        u64::from(self.nodes.unwrap_or(0)) + u64::from(self.low_priority.unwrap_or(0))
    }

    /// Adds the node counts to a request. An omitted count stays unchanged, or is 0 in a new pool.
    fn ask(self, body: &mut Value) {
        let targets =
            [("targetDedicatedNodes", self.nodes), ("targetLowPriorityNodes", self.low_priority)];
        for (name, nodes) in targets.into_iter().filter_map(|(name, nodes)| Some((name, nodes?))) {
            body[name] = nodes.into();
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct Create {
    /// Id of the pool.
    pool: String,
    #[command(flatten)]
    nodes: Nodes,
    /// One node on each machine, with all of its cores, memory and GPUs, as machines come and go.
    /// It takes no room from other pools
    #[arg(long, conflicts_with_all = ["nodes", "low_priority", "size", "cores", "slots"])]
    machines: bool,
    /// Size of a node by its Azure name: standard_a1_v2 has 1 core and 2 GiB, standard_d4s_v3 has 4
    /// and 16 [default: standard_a1_v2]
    #[arg(long)]
    size: Option<String>,
    /// Cores of each node. With `lote up` the machine must really have them, unlike the cores of a
    /// --size
    #[arg(long, value_name = "N", conflicts_with = "size", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    cores: Option<u32>,
    /// Task slots of each node, at most four for each core [default: 1; with --cores, one for each;
    /// without --nodes, one for each core of the machine]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    slots: Option<u16>,
    /// For multi-node jobs on nodes of one size; a pool of --machines takes such jobs too. Nodes
    /// have one slot, and share machines where they fit
    #[arg(long, visible_alias = "wide", conflicts_with_all = ["machines", "slots"])]
    multi_node: bool,
    /// Let the users of a shared cluster run container images here (`lote run --image`)
    #[arg(long)]
    allow_images: bool,
    /// Start task: a line of shell that each node runs before it accepts tasks
    #[arg(long, value_name = "COMMAND")]
    start: Option<String>,
    /// Run jobs of this pool in the folder they are submitted from, as `lote job submit --here`
    /// does
    #[arg(long)]
    here: bool,
    /// Storage containers that tasks may use without a key or signed URL: NAME, or NAME:read
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    containers: Vec<String>,
    /// Wait until the nodes are ready.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub fn main(command: Pool) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(async move {
        match command {
            Pool::Create(create) => self::create(&create).await?,
            Pool::Set(set) => rules::main(set).await?,
            Pool::List { common } => list(&common).await?,
            Pool::Resize { pool, nodes, tasks, wait, common } => {
                ensure!(!nodes.is_nothing(), "to how many? --nodes or --low-priority says it");
                let mut body = json!({ "nodeDeallocationOption": tasks.as_str() });
                nodes.ask(&mut body);

                let client = client(&common)?;
                if data_dir::is_up(&common.data_dir) {
                    let size = &client.get(&format!("/pools/{}", part(&pool))).await?["vmSize"];
                    have_cores(&cell(size), nodes.sum(), cores_here())?;
                }

                resize(&client, &pool, &body).await?;
                settle(&client, &pool, wait, common.output).await?;
            }
            Pool::Delete { pool, common } => {
                match client(&common)?.delete(&format!("/pools/{}", part(&pool))).await {
                    Err(error) if code_of(&error) == "PoolBeingDeleted" => {}
                    deleted => drop(deleted?),
                }

                let state = lote_client::options::reworded("being deleted", "given up");
                say(
                    common.output,
                    &json!({ "deleting": pool }),
                    &format!("pool {pool} is {state}"),
                )?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

/// Resizes a pool, and stops any resize that is under way.
async fn resize(client: &Client, pool: &str, body: &Value) -> anyhow::Result<()> {
    for _ in 0..TRIES {
        match client.post(&format!("/pools/{}/resize", part(pool)), body).await {
            Err(error) if code_of(&error) == "PoolBeingResized" => {}
            resized => return resized.map(drop),
        }
        // Ignore a failure, because the earlier resize may just have ended.
        let _ = client.post(&format!("/pools/{}/stopresize", part(pool)), &json!({})).await;
        tokio::time::sleep(LOOK_EVERY).await;
    }
    bail!(
        "the pool `{pool}` is still being resized; `lote inspect pool {pool}` shows what it waits \
         for"
    )
}

/// Checks `--cores` against this machine's real cores, because `lote up` offers more than exist so
/// that cloud sizes fit.
fn have_cores(size: &str, nodes: u64, cores_here: u64) -> anyhow::Result<()> {
    let Some(cores) = named_cores(size).map(u64::from) else { return Ok(()) };
    let fitting = match cores_here / cores {
        0 => format!("--cores {cores_here}"),
        fitting => format!("--nodes {fitting}"),
    };
    ensure!(
        cores * nodes <= cores_here,
        "{nodes} node(s) with {cores} core(s) each need {} cores, and this machine has \
         {cores_here}: try {fitting}, or a cloud's --size such as {SIZE}, whose cores need not \
         exist",
        cores * nodes
    );
    Ok(())
}

async fn create(create: &Create) -> anyhow::Result<()> {
    let sizes = Catalogue::default();
    let is_up = data_dir::is_up(&create.common.data_dir);
    let mut pool = if create.machines {
        azure_pool::pool_of_machines(&create.pool)
    } else if create.nodes.is_nothing() {
        ensure!(is_up, "how many nodes? --machines makes one on each machine, --nodes N makes N");
        of_machine(&create.pool)
    } else {
        json!({ "id": create.pool, "vmSize": SIZE, "virtualMachineConfiguration": machine(), "taskSlotsPerNode": 1 })
    };

    if let Some(name) = &create.size {
        let size = sizes.size(name);
        if !sizes.lists(name) {
            eprintln!(
                "lote: size `{name}` is none that is known: a node takes {} core and {} MiB",
                size.cores, size.memory_mib
            );
        }
        pool["vmSize"] = json!(name);
    }

    if let Some(cores) = create.cores {
        azure_pool::set_cores(&mut pool, cores);
    }
    if let Some(slots) = create.slots.or(create.multi_node.then_some(1)) {
        pool["taskSlotsPerNode"] = json!(slots);
    }

    let size = cell(&pool["vmSize"]);
    let slots = pool["taskSlotsPerNode"].as_u64().unwrap_or(1);
    ensure!(
        slots <= u64::from(sizes.slots_max(&size)),
        "a node of size {size} has at most {} slots, four for each core; got {slots}",
        sizes.slots_max(&size),
    );

    if create.multi_node {
        pool["enableInterNodeCommunication"] = json!(true);
    }
    if create.allow_images {
        pool["virtualMachineConfiguration"]["containerConfiguration"] =
            json!({ "type": "dockerCompatible" });
    }

    create.nodes.ask(&mut pool);
    let cores = cores_here();
    if is_up {
        let nodes = if create.nodes.is_nothing() { 1 } else { create.nodes.sum() };
        have_cores(&size, nodes, cores)?;
    }

    let all = slots * pool["targetDedicatedNodes"].as_u64().unwrap_or(0);
    if is_up && create.size.is_none() && all > 4 * cores {
        eprintln!(
            "lote: {all} tasks will share the {cores} cores of this machine; without --nodes it \
             is one for each core"
        );
    }

    if let Some(command) = &create.start {
        pool["startTask"] = azure_pool::start_task(command);
    }

    let here = create.here.then(|| (HERE, "true".to_owned()));
    let containers =
        (!create.containers.is_empty()).then(|| (CONTAINERS, create.containers.join(",")));
    let shares = (!create.machines).then(|| (GIVES_WAY, "true".to_owned()));
    let metadata = here.into_iter().chain(containers).chain(shares);
    pool["metadata"] =
        metadata.map(|(name, value)| json!({ "name": name, "value": value })).collect();

    let client = client(&create.common)?;
    client.post("/pools", &pool).await?;
    settle(&client, &create.pool, create.wait, create.common.output).await
}

/// Reports that the nodes are requested. With `waits`, waits for them and explains any delay.
async fn settle(client: &Client, pool: &str, waits: bool, output: Output) -> anyhow::Result<()> {
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} nodes")?);

    let mut still = 0;
    let wanted = loop {
        let found = client.get(&format!("/pools/{}", part(pool))).await?;
        let sum = |of: &str| {
            let count = |kind: &str| found[format!("{of}{kind}Nodes")].as_u64().unwrap_or(0);
            count("Dedicated") + count("LowPriority")
        };
        let has = sum("current");
        let wanted = sum("target");

        if !waits {
            let text = if found["vmSize"] == WHOLE_MACHINE {
                format!(
                    "pool {pool} gets a node on each machine; `lote pool list` shows how many it \
                     has"
                )
            } else {
                format!("pool {pool} gets {wanted} node(s); `lote pool list` shows how many it has")
            };
            return say(output, &json!({ "pool": pool, "nodes": wanted }), &text);
        }

        if let Some(error) = found["resizeErrors"].as_array().and_then(|errors| errors.first()) {
            bail!("pool {pool}: {}: {}", cell(&error["code"]), cell(&error["message"]));
        }

        // A pool of whole machines has no target size, and its first machine may be about to join.
        let awaits_machines = wanted == 0 && found["vmSize"] == WHOLE_MACHINE;
        if found["allocationState"] == "steady" && !awaits_machines {
            bar.finish_and_clear();
            break wanted;
        }

        still = if bar.position() == has { still + 1 } else { 0 };
        bar.set_length(wanted);
        bar.set_position(has);

        if still == SAY_WHY_AFTER && awaits_machines {
            bar.suspend(|| {
                eprintln!("lote: no worker has joined yet; `lote token create` lets one join")
            });
        }
        if still == SAY_WHY_AFTER && has < wanted {
            bar.suspend(|| {
                eprintln!(
                    "lote: {has} of {wanted} nodes; no worker has room for another one yet (`lote \
                     status` shows them)"
                );
            });
        }

        tokio::time::sleep(LOOK_EVERY).await;
    };

    be_ready(client, pool).await?;
    say(
        output,
        &json!({ "pool": pool, "nodes": wanted }),
        &format!("pool {pool} has {wanted} node(s)"),
    )
}

/// Waits until every node accepts tasks, or reports which node cannot and why.
async fn be_ready(client: &Client, pool: &str) -> anyhow::Result<()> {
    loop {
        let nodes = client.list(&format!("/pools/{}/nodes", part(pool)), usize::MAX).await?;
        let is = |node: &Value, states: &[&str]| states.iter().any(|state| node["state"] == *state);

        if let Some(node) = nodes.iter().find(|node| is(node, &["starttaskfailed", "unusable"])) {
            let id = cell(&node["id"]);
            let info = &node["startTaskInfo"];
            let error = &node["errors"][0]["code"];
            let why = if error.is_null() { &info["failureInfo"]["code"] } else { error };
            let next =
                format!("`lote node cat {pool} {id}` shows what its start task wrote to stderr");
            let next = hints::next_step(next, &format!("nodes/{id}"));
            bail!(
                "node {id} is {}: {}, exit code {}; {next}",
                cell(&node["state"]),
                cell(why),
                cell(&info["exitCode"])
            );
        }

        if !nodes.iter().any(|node| {
            is(node, &["creating", "starting", "waitingforstarttask", "rebooting", "reimaging"])
        }) {
            return Ok(());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn list(common: &ClientOptions) -> anyhow::Result<()> {
    let pools = client(common)?.list("/pools", usize::MAX).await.context("listing pools")?;
    let of = |pool: &Value, kind: &str| {
        format!("{} of {}", pool[format!("current{kind}Nodes")], pool[format!("target{kind}Nodes")])
    };

    let row = |pool: &Value| {
        let size = cell(&pool["vmSize"]);
        vec![
            cell(&pool["id"]),
            cell(&pool["state"]),
            of(pool, "Dedicated"),
            of(pool, "LowPriority"),
            lote_client::options::reworded(wording::size(&size), size),
            match pool["vmSize"] == WHOLE_MACHINE {
                true => "by cores".to_owned(),
                false => cell(&pool["taskSlotsPerNode"]),
            },
        ]
    };

    let headings = ["POOL", "STATE", "NODES", "LOW PRIORITY", "SIZE", "SLOTS"];
    output::list(common.output, "pools", &pools, &headings, row)?;

    if common.output == Output::Text {
        pools.iter().flat_map(lacks).for_each(|line| println!("{line}"));
    }
    Ok(())
}

/// The reasons why a pool has fewer nodes than its target.
fn lacks(pool: &Value) -> Vec<String> {
    let id = cell(&pool["id"]);
    let errors = pool["resizeErrors"].as_array().into_iter().flatten();
    let errors: Vec<String> = errors
        .map(|error| format!("{id}: {}: {}", cell(&error["code"]), cell(&error["message"])))
        .collect();

    let missing = |kind: &str| {
        let count = |which: &str| pool[format!("{which}{kind}Nodes")].as_u64().unwrap_or(0);
        count("target").saturating_sub(count("current"))
    };
    match missing("Dedicated") + missing("LowPriority") {
        missing if missing > 0 && errors.is_empty() && pool["allocationState"] == "resizing" => {
            vec![format!(
                "{id}: gets {missing} more node(s) as soon as workers have room for them, which \
                 `lote host list` shows"
            )]
        }
        _ => errors,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_that_are_counted_have_to_exist() {
        let refusal =
            |size: &str, nodes| have_cores(size, nodes, 2).err().map(|error| error.to_string());
        assert_eq!(refusal("standard_d4_v3", 62), None);
        assert_eq!((refusal("1cores", 2), refusal("3cores", 0)), (None, None));
        let many = refusal("1cores", 62).unwrap();
        assert!(many.contains("need 62 cores, and this machine has 2: try --nodes 2,"), "{many}");
        assert!(refusal("3cores", 1).unwrap().contains("try --cores 2,"));
    }

    #[test]
    fn a_pool_that_lacks_nodes_says_why() {
        let pool = |current: u32, state: &str, errors: Value| {
            lacks(
                &json!({ "id": "p", "currentDedicatedNodes": current, "targetDedicatedNodes": 4, "allocationState": state, "resizeErrors": errors }),
            )
        };
        assert!(
            pool(4, "steady", Value::Null).is_empty()
                && pool(1, "stopping", Value::Null).is_empty()
        );
        let error = json!([{ "code": "AllocationFailed", "message": "no host has the 4 cores" }]);
        assert_eq!(pool(0, "steady", error), ["p: AllocationFailed: no host has the 4 cores"]);
        assert!(pool(1, "resizing", Value::Null)[0].starts_with("p: gets 3 more node(s)"));
    }
}
