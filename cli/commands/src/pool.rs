//! `lote pool`: the nodes that jobs run on.

mod node_setup;
pub mod rules;
mod systems;

use crate::admin::inspect::render_node_failures;
use crate::admin::node::RunningTaskPolicy;
use anyhow::{Context, bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use lote_api::actions::{self, DEFAULT_NODE_SIZE, check_cores, outcomes};
use lote_api::capacity::azure_pool;
use lote_api::capacity::azure_pool::{MACHINE_SYSTEM, NAMED_SYSTEM, vm_configuration};
use lote_api::capacity::inspect_pool_and_node::{PoolDetails, PoolShortfall};
use lote_api::{routes, wording};
use lote_client::batch_types::{self, BatchFailure, BatchNode, BatchPool, WithJson, add_members};
use lote_client::common_options::{ClientOptions, choose_wording, client};
use lote_client::local_cluster::{data_dir, personal_queue};
use lote_client::reporting::hints;
use lote_client::{Client, azure_routes, error_status};
use lote_jobs::local_pool::{HERE_METADATA_KEY, local_cores, pool_definition};
use lote_terminal::output::{self, OutputFormat, one_line, or_dash, print_result};
use lote_terminal::{note, outln};
use lote_types::model::pools::pool::{CONTAINERS_METADATA, GIVES_WAY_METADATA, WHOLE_MACHINE};
use lote_types::model::pools::size_catalogue::Catalogue;
use lote_types::model::{AllocationState, NodeState, PoolState};
use node_setup::NodeSetupOptions;
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// After this many polls without a new node, the command prints the reason.
const EXPLAIN_AFTER_POLLS: u32 = 10;

#[derive(Debug, clap::Subcommand)]
pub enum PoolCommand {
    /// Create a pool of nodes. A node is the part of a machine that belongs to the pool. With
    /// `lote up`, the default is one node with a slot for each core.
    Create(PoolCreateArguments),
    /// List the pools and how many nodes each has.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Change a pool's settings, such as its applications, start task and time limits. Without
    /// options, show its scheduling settings.
    Set(rules::PoolSetArguments),
    /// Change the number of nodes in a pool. This replaces any resize that is still in progress.
    Resize {
        /// Id of the pool
        pool: String,
        #[command(flatten)]
        nodes: NodeCountOptions,
        /// What to do with the tasks that are running on the removed nodes.
        #[arg(long, value_enum, default_value_t)]
        tasks: RunningTaskPolicy,
        /// Wait until the pool has the new number of nodes.
        #[arg(long)]
        wait: bool,
        /// Remove nodes even if their output cannot be stored.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Delete a pool, after storing the output on its nodes. The pool's jobs are kept, and wait
    /// until a new pool with the same name is created.
    Delete {
        /// Id of the pool
        pool: String,
        /// Delete the pool even if tasks are running, or if their output cannot be stored.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct NodeCountOptions {
    /// Number of dedicated nodes.
    #[arg(
        long,
        allow_negative_numbers = true,
        value_parser = clap::value_parser!(u32).range(0..=i32::MAX as i64)
    )]
    nodes: Option<u32>,
    /// Number of low-priority nodes, which are preempted when dedicated nodes need the room.
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=i32::MAX as i64))]
    low_priority: Option<u32>,
}

impl NodeCountOptions {
    fn is_empty(self) -> bool {
        self.nodes.is_none() && self.low_priority.is_none()
    }

    fn total(self) -> u64 {
        u64::from(self.nodes.unwrap_or(0)) + u64::from(self.low_priority.unwrap_or(0))
    }

    /// Adds the node counts to a request. An omitted count stays unchanged, or is 0 in a new pool.
    fn add_to_request(self, body: &mut Value) {
        let targets = json!({ "targetDedicatedNodes": self.nodes, "targetLowPriorityNodes": self.low_priority });
        add_members(body, targets);
    }
}

#[derive(Debug, clap::Args)]
pub struct PoolCreateArguments {
    /// Id of the pool.
    pool: String,
    #[command(flatten)]
    nodes: NodeCountOptions,
    /// Create a pool of whole machines: every current and future machine gets one node with all its
    /// cores, memory and GPUs. Such a pool reserves no capacity, so you can still create other
    /// pools on the same machines
    #[arg(long, conflicts_with_all = ["nodes", "low_priority", "size", "cores", "slots"])]
    machines: bool,
    /// Size of each node, as an Azure VM size: standard_a1_v2 has 1 core and 2 GiB, standard_d4s_v3
    /// has 4 cores and 16 GiB [default: standard_a1_v2]
    #[arg(long)]
    size: Option<String>,
    /// Cores of each node. With `lote up`, the machine must physically have this many cores; --size
    /// has no such requirement
    #[arg(
        long,
        value_name = "N",
        conflicts_with = "size",
        value_parser = clap::value_parser!(u32).range(1..=65_536)
    )]
    cores: Option<u32>,
    /// Task slots of each node, at most four per core [default: 1; with --cores, one per core;
    /// without --nodes or --autoscale, one per core of the machine]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    slots: Option<u16>,
    /// Create a pool of equally sized nodes for multi-node jobs. Each node has one slot, and
    /// several nodes share a machine if they fit. A pool created with --machines can also run
    /// multi-node jobs
    #[arg(long, conflicts_with_all = ["machines", "slots"])]
    multi_node: bool,
    /// Let the users of a shared cluster run container images in this pool (`lote run --image`)
    #[arg(long)]
    allow_images: bool,
    /// Give each node its own operating system, such as 'ubuntu 22.04', in which --start runs as
    /// root. Workers must offer the system with --node-image (see `lote docs node-systems`)
    /// [default: the machine's own system]
    #[arg(
        long,
        value_name = "SYSTEM",
        value_parser = systems::parse_name,
        conflicts_with_all = ["machines", "allow_images", "here"]
    )]
    os: Option<String>,
    #[command(flatten)]
    setup: NodeSetupOptions,
    /// Run this pool's jobs in the folder that they are submitted from, as with
    /// `lote submit --here`
    #[arg(long)]
    here: bool,
    /// Storage containers that tasks may use without a key or signed URL. Give NAME, or NAME:read
    /// for read-only access
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    containers: Vec<String>,
    /// Wait until the nodes are ready.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    common: ClientOptions,
}

impl PoolCreateArguments {
    /// The members of the request that these options set; `null` where they leave the default.
    fn settings(&self) -> Value {
        let mut machine =
            self.os.as_deref().map_or_else(vm_configuration, azure_pool::vm_configuration_for);
        let images = self.allow_images.then(|| json!({ "type": "dockerCompatible" }));
        add_members(&mut machine, json!({ "containerConfiguration": images }));

        let here = self.here.then(|| (HERE_METADATA_KEY, "true".to_owned()));
        let containers =
            (!self.containers.is_empty()).then(|| (CONTAINERS_METADATA, self.containers.join(",")));
        let gives_way = (!self.machines).then(|| (GIVES_WAY_METADATA, "true".to_owned()));
        let metadata = here.into_iter().chain(containers).chain(gives_way);
        let metadata: Value =
            metadata.map(|(name, value)| json!({ "name": name, "value": value })).collect();

        json!({
            "vmSize": self.size,
            "taskSlotsPerNode": self.slots.or(self.multi_node.then_some(1)),
            "enableInterNodeCommunication": self.multi_node.then_some(true),
            "virtualMachineConfiguration": machine,
            "metadata": metadata,
        })
    }
}

pub fn main(command: PoolCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            PoolCommand::Create(arguments) => self::create(&arguments).await?,
            PoolCommand::Set(arguments) => rules::main(arguments).await?,
            PoolCommand::List { common } => list(&common).await?,
            PoolCommand::Resize { pool, nodes, tasks, wait, force, common } => {
                ensure!(
                    !nodes.is_empty(),
                    "specify the new size of the pool with --nodes or --low-priority"
                );
                let mut body = json!({ "nodeDeallocationOption": tasks.as_str() });
                nodes.add_to_request(&mut body);

                let client = client(&common)?;
                let current = fetch_pool(&client, &pool).await?;
                if data_dir::is_embedded_cluster(&common.data_dir) {
                    check_cores(&current.vm_size, nodes.total(), local_cores())
                        .map_err(anyhow::Error::msg)?;
                }

                let mut resized = actions::resize_pool(&client, &pool, &body, force).await;
                if current.enable_auto_scale {
                    resized = resized
                        .context(format!("run `lote pool set {pool} --autoscale none` first"));
                }
                ensure!(resized?, outcomes::pool_still_resizing(&pool));
                report_or_wait(&client, &pool, wait, &common).await?;
            }
            PoolCommand::Delete { pool, force, common } => {
                actions::delete_pool(&client(&common)?, &pool, force).await?;
                print_result(
                    common.output,
                    &json!({ "deleting": pool }),
                    &format!("pool {pool} is being deleted"),
                )?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

async fn create(arguments: &PoolCreateArguments) -> anyhow::Result<()> {
    let has_formula = arguments.setup.formula().is_some();
    ensure!(
        !has_formula || (arguments.nodes.is_empty() && !arguments.machines),
        "--autoscale sets the number of nodes, so leave out --nodes, --low-priority and --machines"
    );

    let sizes = Catalogue::default();
    let is_embedded = data_dir::is_embedded_cluster(&arguments.common.data_dir);
    let mut pool = if arguments.machines {
        azure_pool::pool_of_machines(&arguments.pool)
    } else if arguments.nodes.is_empty() && !has_formula {
        ensure!(
            is_embedded,
            "specify how many nodes the pool has: --machines for one on each machine, or --nodes N \
             for a fixed number"
        );
        pool_definition(&arguments.pool)
    } else {
        json!({
            "id": arguments.pool,
            "vmSize": DEFAULT_NODE_SIZE,
            "virtualMachineConfiguration": vm_configuration(),
            "taskSlotsPerNode": 1,
        })
    };

    if let Some(name) = &arguments.size {
        let size = sizes.size(name);
        if !sizes.lists(name) {
            note!(
                "size `{name}` is unknown, so each node gets {} core and {} MiB",
                size.cores,
                size.memory_mib
            );
        }
    }

    if let Some(cores) = arguments.cores {
        azure_pool::set_cores(&mut pool, cores);
    }
    add_members(&mut pool, arguments.settings());
    arguments.nodes.add_to_request(&mut pool);

    let planned = batch_types::read_pool(&pool)?;
    let size = one_line(&planned.vm_size);
    let slots = u64::from(planned.task_slots_per_node.unwrap_or(1));
    ensure!(
        slots <= u64::from(sizes.slots_max(&size)),
        "a node of size {size} has at most {} slots, four for each core, but you asked for {slots}",
        sizes.slots_max(&size),
    );

    let cores = local_cores();
    if is_embedded {
        let nodes = if arguments.nodes.is_empty() { 1 } else { arguments.nodes.total() };
        check_cores(&size, nodes, cores).map_err(anyhow::Error::msg)?;
    }

    let total_slots = slots * planned.target_dedicated_nodes;
    if is_embedded && arguments.size.is_none() && total_slots > 4 * cores {
        note!(
            "{total_slots} tasks will share the {cores} cores of this machine; omit --nodes to run \
             one task per core"
        );
    }

    arguments.setup.add_to_new_pool(&mut pool)?;

    let client = client(&arguments.common)?;
    if arguments.os.is_some() {
        client.call(azure_routes::create_pool(&pool, NAMED_SYSTEM)?).await?;
        let details = fetch_details(&client, &arguments.pool).await?;
        if let Some(PoolShortfall::NoImage(reason)) = details.shortfall() {
            ensure!(!arguments.wait, "the pool `{}` was created, but {reason}", arguments.pool);
            note!("{reason}");
        }
    } else {
        client.call(azure_routes::create_pool(&pool, MACHINE_SYSTEM)?).await?;
    }

    arguments.setup.warn_about_formula();
    report_or_wait(&client, &arguments.pool, arguments.wait, &arguments.common).await
}

/// Reports that the nodes are requested. With `should_wait`, waits for them and explains any delay.
async fn report_or_wait(
    client: &Client,
    pool: &str,
    should_wait: bool,
    common: &ClientOptions,
) -> anyhow::Result<()> {
    let output = common.output;
    let is_closed_queue = personal_queue::is_personal(&common.data_dir)
        && data_dir::is_embedded_cluster(&common.data_dir)
        && !common.data_dir.join(data_dir::JOINABLE_FILE).try_exists()?;

    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} nodes")?);

    let mut polls_without_progress = 0;
    let target = loop {
        let details = fetch_pool(client, pool).await?;
        let current = details.current_dedicated_nodes + details.current_low_priority_nodes;
        let target = details.target_dedicated_nodes + details.target_low_priority_nodes;
        let has_formula = details.enable_auto_scale;

        if !should_wait {
            let text = if details.vm_size == WHOLE_MACHINE {
                format!(
                    "pool {pool} will have one node on each machine; `lote pool list` shows the \
                     current number of nodes"
                )
            } else if has_formula {
                format!(
                    "pool {pool} will be sized by its formula; `lote pool list` shows the result"
                )
            } else {
                format!(
                    "pool {pool} has a target size of {target}; `lote pool list` shows the \
                     current number of nodes"
                )
            };
            return print_result(output, &json!({ "pool": pool, "nodes": target }), &text);
        }

        if let Some(error) = details.resize_errors.first() {
            bail!("pool {pool}: {}", describe_resize_error(error));
        }
        if let Some(failure) = formula_failure(&details) {
            bail!("pool {pool}: {failure}");
        }
        if is_closed_queue && current < target {
            check_room(client, pool).await?;
        }

        let awaits_formula = has_formula && details.auto_scale_run.is_none();
        // A pool of whole machines has no target size, and its first machine may be about to join.
        let awaits_machines = target == 0 && details.vm_size == WHOLE_MACHINE;
        if details.allocation_state == AllocationState::Steady
            && !awaits_machines
            && !awaits_formula
        {
            bar.finish_and_clear();
            break target;
        }

        polls_without_progress =
            if bar.position() == current { polls_without_progress + 1 } else { 0 };
        bar.set_length(target);
        bar.set_position(current);

        if polls_without_progress == EXPLAIN_AFTER_POLLS && awaits_machines {
            bar.suspend(|| {
                note!("no worker has joined yet; create a join token with `lote token create`")
            });
        }
        if polls_without_progress == EXPLAIN_AFTER_POLLS && current < target {
            bar.suspend(|| {
                note!(
                    "the pool has {current} of {target} nodes; no worker has room for another one \
                     yet (`lote status` shows the workers)"
                );
            });
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    };

    wait_until_ready(client, pool).await?;
    let text = if target == 0 {
        format!("pool {pool} is ready, and has no nodes at present")
    } else {
        format!("pool {pool} is ready (nodes: {target})")
    };
    print_result(output, &json!({ "pool": pool, "nodes": target }), &text)
}

async fn fetch_pool(client: &Client, pool: &str) -> anyhow::Result<WithJson<BatchPool>> {
    client.call(azure_routes::POOL.at([pool])).await?.read_with_json()
}

async fn fetch_details(client: &Client, pool: &str) -> anyhow::Result<PoolDetails> {
    client.ask(routes::INSPECT_POOL.at([pool])).await
}

/// Fails if a queue's only machine has no room for the pool's missing nodes, and no other pool is
/// going to release any.
async fn check_room(client: &Client, pool: &str) -> anyhow::Result<()> {
    let pools = client.ask_list(azure_routes::LIST_POOLS, usize::MAX).await?;
    let mut others = pools.iter().filter(|other| !other.id.eq_ignore_ascii_case(pool));
    if others.any(may_release_nodes) {
        return Ok(());
    }

    let details = fetch_details(client, pool).await?;
    if let Some(PoolShortfall::NoImage(reason)) = details.shortfall() {
        bail!("pool {pool}: {reason}");
    }

    // Deleting a pool that has nodes would delete the logs on them.
    let remedy = if details.nodes.is_empty() {
        format!("run `lote pool delete {pool}` and ask for fewer or smaller nodes")
    } else {
        format!("ask for fewer nodes with `lote pool resize {pool} --nodes N`")
    };
    ensure!(
        details.no_room.is_none(),
        "this machine has room for only {} of the {} nodes of the pool `{pool}`, and no other \
         machine can join your queue; delete another pool, restart the queue with a larger \
         --cores, or {remedy} (`lote host list` shows the room for nodes)",
        details.nodes.len(),
        details.target
    );
    Ok(())
}

fn may_release_nodes(pool: &BatchPool) -> bool {
    pool.state == PoolState::Deleting
        || pool.enable_auto_scale
        || pool.current_low_priority_nodes > 0
        || pool.current_dedicated_nodes > pool.target_dedicated_nodes
}

/// Says why the last run of the pool's formula failed, if it did.
fn formula_failure(pool: &BatchPool) -> Option<String> {
    let error = pool.auto_scale_run.as_ref()?.error.as_ref()?;
    let reason = error.values.first().map_or(&error.message, |detail| &detail.value);
    Some(format!(
        "its autoscale formula failed: {}; correct it with `lote pool set {} --autoscale FORMULA`",
        one_line(reason),
        one_line(&pool.id)
    ))
}

fn describe_resize_error(error: &BatchFailure) -> String {
    one_line(&format!("{}: {}", error.code, error.message))
}

fn describe_node_failure(node: &BatchNode) -> String {
    let start_task = &node.start_task_info;
    match node.errors.first().or(start_task.failure_info.as_ref()) {
        None => "its worker gave no reason".to_owned(),
        Some(failure) if failure.code == "FailureExitCode" => {
            format!("its start task failed with exit code {}", or_dash(start_task.exit_code))
        }
        Some(BatchFailure { code, message, .. }) => {
            one_line(&format!("{} ({code})", message.trim_end_matches('.')))
        }
    }
}

/// Waits until every node accepts tasks, or reports which node cannot and why.
async fn wait_until_ready(client: &Client, pool: &str) -> anyhow::Result<()> {
    use NodeState::{Creating, Rebooting, Reimaging, Starting, WaitingForStartTask};

    loop {
        let nodes = client.ask_list(azure_routes::LIST_NODES.at([pool]), usize::MAX).await?;
        let find_in = |states: &[NodeState]| {
            nodes.iter().find(|node| states.iter().any(|state| node.state == *state))
        };

        if let Some(node) = find_in(&[NodeState::StartTaskFailed, NodeState::Unusable]) {
            let id = one_line(&node.id);
            let name = choose_wording(wording::node(&id), id.clone());
            let hint = if node.state == NodeState::StartTaskFailed {
                format!("`lote node cat {pool} {name}` shows what its start task wrote to stderr")
            } else {
                format!("fix the cause, and then run `lote node reboot {pool} {name}`")
            };
            let hint = hints::next_step(hint, &format!("nodes/{id}"));
            bail!("{name} could not be set up: {}; {hint}", describe_node_failure(node));
        }

        if find_in(&[Creating, Starting, WaitingForStartTask, Rebooting, Reimaging]).is_none() {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn list(common: &ClientOptions) -> anyhow::Result<()> {
    let client = client(common)?;
    let pools = client
        .ask_list_with_json(azure_routes::LIST_POOLS)
        .await
        .context("could not list pools")?;

    let mut inspected = Vec::new();
    if common.output == OutputFormat::Text {
        for pool in &pools {
            inspected.push((pool, fetch_details(&client, &pool.id).await));
        }
    }
    let all_details = || inspected.iter().filter_map(|(_, details)| details.as_ref().ok());

    let shows_systems = all_details().any(systems::has_own);
    let mut headings = vec!["POOL", "STATE", "NODES", "LOW PRIORITY", "SIZE", "SLOTS"];
    headings.extend(shows_systems.then_some("SYSTEM"));
    let row = |pool: &WithJson<BatchPool>| {
        let mut cells = pool_cells(pool);
        if shows_systems {
            let details = all_details().find(|details| pool.id == details.pool);
            cells.push(or_dash(details.map(systems::describe)));
        }
        cells
    };
    output::print_list(common.output, "pools", &pools, &headings, row)?;

    all_details().for_each(print_shortfall);
    for (pool, details) in inspected {
        print_failures(pool, details);
    }
    Ok(())
}

fn pool_cells(pool: &BatchPool) -> Vec<String> {
    let size = one_line(&pool.vm_size);
    let slots = if size == WHOLE_MACHINE {
        "by cores".to_owned()
    } else {
        or_dash(pool.task_slots_per_node)
    };

    vec![
        one_line(&pool.id),
        one_line(pool.state.as_str()),
        format!("{} of {}", pool.current_dedicated_nodes, pool.target_dedicated_nodes),
        format!("{} of {}", pool.current_low_priority_nodes, pool.target_low_priority_nodes),
        choose_wording(wording::size(&size), size),
        slots,
    ]
}

/// Prints the failures of a pool's formula and nodes. These lines go to standard error, because
/// scripts read the table.
fn print_failures(pool: &BatchPool, details: anyhow::Result<PoolDetails>) {
    let id = one_line(&pool.id);
    let node_failures = match details {
        Ok(details) => {
            let mut lines = render_node_failures(&details);
            lines.extend(details.share_warning().map(str::to_owned));
            lines
        }
        // The pool has just been deleted.
        Err(error) if error_status(&error) == Some(404) => Vec::new(),
        Err(error) => vec![format!("could not check its nodes: {error:#}")],
    };

    for failure in formula_failure(pool).into_iter().chain(node_failures) {
        note!("pool {id}: {failure}");
    }
}

fn print_shortfall(details: &PoolDetails) {
    let id = &details.pool;
    let explanation = match details.shortfall() {
        None => None,
        Some(PoolShortfall::NoImage(reason)) => {
            outln!("pool {id}: {reason}");
            None
        }
        Some(PoolShortfall::ResizeFailed { errors, advice }) => {
            errors.iter().for_each(|error| outln!("{id}: {}", one_line(error)));
            advice
        }
        Some(PoolShortfall::Growing { missing, reason }) => {
            let noun = if missing == 1 { "node" } else { "nodes" };
            outln!(
                "pool {id} will get {missing} more {noun} as soon as workers have room; `lote host \
                 list` shows their capacity"
            );
            reason
        }
    };

    if let Some(explanation) = explanation {
        note!("pool {id}: {explanation}");
    }
}
