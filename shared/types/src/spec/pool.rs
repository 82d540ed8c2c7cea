//! The specification of a pool, as the user submits it (`pools-and-nodes.md` §4, §9).

use super::{PoolProperties, is_default};
use crate::model::azure_names::AzureRoute;
use crate::model::pools::node_system::{NodeSystem, SystemChoice, SystemObstacle};
use crate::model::pools::pool::CONTAINERS_METADATA;
use crate::model::{
    Container, EnvironmentSetting, FillType, JobOrder, MetadataItem, PackageReference, PoolId,
    PoolRules, Registry, ResourceFile, Span, UserIdentity,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub struct PoolSpec {
    pub id: PoolId,
    #[serde(default, skip_serializing_if = "is_default")]
    pub display_name: Option<String>,
    /// The VM size as the user wrote it; looked up case-insensitively in the size catalogue.
    pub vm_size: String,
    /// Whether the pool automatically has one node on every machine, as machines join and leave.
    #[serde(default, skip_serializing_if = "is_default")]
    pub follows_machines: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_dedicated: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_low_priority: u32,
    /// The autoscale settings, used only to create the pool. Afterwards the pool's scaling record
    /// holds the formula and its results.
    #[serde(default, skip_serializing_if = "is_default")]
    pub auto_scale: Option<AutoScale>,
    pub resize_timeout: Span,
    pub task_slots_per_node: u16,
    pub fill_type: FillType,
    pub job_order: JobOrder,
    #[serde(default, skip_serializing_if = "is_default")]
    pub inter_node_communication: bool,
    /// Whether the pool was created through one of Azure's host names. Its start task and its jobs
    /// without an owner can then use those names too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uses_azure_names: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rules: PoolRules,
    /// Whether a Linux host can serve the image. If not, a resize fails at once.
    pub image_servable: bool,
    /// Whether nodes get the operating system that the pool names.
    #[serde(default, skip_serializing_if = "is_default")]
    pub system: SystemChoice,
    #[serde(default, skip_serializing_if = "is_default")]
    pub start_task: Option<StartTask>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub packages: Vec<PackageReference>,
    /// The registries from which the pool's nodes may pull images.
    #[serde(default, skip_serializing_if = "is_default")]
    pub registries: Vec<Registry>,
    /// Whether the pool's identity may use the account's blob containers. The cluster sets this
    /// from version 14 on, so that older pools with an identity gain no rights.
    #[serde(default, skip_serializing_if = "is_default")]
    pub identity_opens_containers: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Vec<MetadataItem>,
    /// Properties stored as raw JSON: `userAccounts`, `mountConfiguration`, and those that only
    /// apply in a cloud.
    #[serde(default, skip_serializing_if = "is_default")]
    pub others: PoolProperties,
}
stored_as_text!(PoolSpec);

impl PoolSpec {
    pub const DEFAULT_RESIZE_TIMEOUT: Span = Span::from_secs(15 * 60);

    /// Whether tasks that need several nodes can run in this pool.
    pub fn takes_multi_node_tasks(&self) -> bool {
        self.follows_machines || (self.inter_node_communication && self.task_slots_per_node == 1)
    }

    /// The operating system that the pool asks for; `None` if its nodes use the machine's own. The
    /// tasks of a pool for containers bring their systems with them.
    pub fn system_name(&self) -> Option<&str> {
        if self.system == SystemChoice::Machine
            || self.follows_machines
            || self.others.has_container_configuration()
        {
            return None;
        }

        self.others.agent_system()
    }

    /// The system for which a worker needs an image to get nodes of this pool.
    pub fn required_system(&self) -> Option<&str> {
        if self.system == SystemChoice::Required { self.system_name() } else { None }
    }

    /// Whether the pool's metadata lists the blob containers that its tasks may use.
    pub fn lists_containers(&self) -> bool {
        self.metadata.iter().any(|item| item.name == CONTAINERS_METADATA)
    }

    /// Returns the spec of a pool with no nodes and the API's default values.
    pub fn new(id: PoolId, vm_size: String) -> PoolSpec {
        PoolSpec {
            id,
            display_name: None,
            vm_size,
            follows_machines: false,
            target_dedicated: 0,
            target_low_priority: 0,
            auto_scale: None,
            resize_timeout: PoolSpec::DEFAULT_RESIZE_TIMEOUT,
            task_slots_per_node: 1,
            fill_type: FillType::Spread,
            job_order: JobOrder::None,
            inter_node_communication: false,
            uses_azure_names: false,
            rules: PoolRules::default(),
            image_servable: true,
            system: SystemChoice::Machine,
            start_task: None,
            packages: Vec::new(),
            registries: Vec::new(),
            identity_opens_containers: false,
            metadata: Vec::new(),
            others: PoolProperties::default(),
        }
    }
}

/// A formula that sets the number of a pool's nodes, and how often it is evaluated.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AutoScale {
    pub formula: String,
    pub interval_ms: u64,
}

/// The task that prepares each node of a pool (§9.2).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub struct StartTask {
    pub command_line: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub container: Option<Box<Container>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub resource_files: Vec<ResourceFile>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub environment: Vec<EnvironmentSetting>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub user_identity: UserIdentity,
    /// See [`Assignment::has_shared_on_path`](crate::model::Assignment::has_shared_on_path). Only
    /// sent to nodes, never stored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_shared_on_path: bool,
    /// The maximum number of retries; −1 means unlimited.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_retry_count: i32,
    pub wait_for_success: bool,
    /// Only in messages to workers: set if the task reaches the cluster by Azure's host names.
    #[serde(default, skip_serializing_if = "is_default")]
    pub azure_route: Option<Box<AzureRoute>>,
    /// Only in messages to workers: see [`crate::protocol::host::NodeGrant::system`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub system: Option<Box<NodeSystem>>,
    /// Only in messages to workers: why a task that asks for an administrator gets no `system`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub system_obstacle: Option<Box<SystemObstacle>>,
}
stored_as_text!(StartTask);
