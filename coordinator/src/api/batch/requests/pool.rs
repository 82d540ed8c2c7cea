//! Parses pool requests: add, patch, update properties, resize (`pools-and-nodes.md` §4, §6).

use super::common::{display_name, metadata, packages, required_name, start_task};
use super::container::registry;
use super::{ValidatedObject, autoscale, certificate, missing_secrets, parse_body, protections};
use crate::api::batch::errors::{Code, Error};
use lote_core::state::pools::per_machine_pools;
use lote_core::state::pools::per_machine_pools::WHOLE_MACHINE;
use lote_types::model::{DeallocationOption, FillType, JobOrder, PoolId, Registry, Span};
use lote_types::spec::{PoolPatch, PoolProperties, PoolSpec};
use serde_json::Value;
use std::collections::BTreeSet;

/// Maximum number of dedicated nodes, and of low-priority nodes, in one pool
/// (`pools-and-nodes.md` §2.2).
pub const NODES_MAX: i64 = 10_000;
pub const SLOTS_MAX: i64 = per_machine_pools::SLOTS_MAX as i64;
const RESIZE_TIMEOUT_MIN: Span = Span::from_secs(5 * 60);
const USER_ACCOUNTS_MAX: usize = 100;
/// Maximum length of a user account's name, in characters.
const USER_NAME_MAX: usize = 20;
const NAT_POOLS_MAX: usize = 5;
const MOUNTS_MAX: usize = 10;

/// Pool properties stored as raw JSON (`ExtraProperties`) and returned by GET,
/// even if Lote does not use them (`batch-wire.md` §13).
const EXTRA_PROPERTIES: [&str; 12] = [
    "certificateReferences",
    "virtualMachineConfiguration",
    "cloudServiceConfiguration",
    "networkConfiguration",
    "userAccounts",
    "mountConfiguration",
    "targetNodeCommunicationMode",
    "upgradePolicy",
    "resourceTags",
    "applicationLicenses",
    "vmSkuProfile",
    "identity",
];

/// Maximum number of nodes in one `removenodes` request.
const REMOVED_NODES_MAX: usize = 100;

/// Parses the body of `POST /pools`.
pub fn add(bytes: &[u8]) -> Result<PoolSpec, Error> {
    let mut pool = parse_body(bytes, "BatchPoolCreateOptions")?;
    let id = required_name(&mut pool, "id", PoolId::new)?;
    let mut spec = spec(&mut pool, id)?;

    if spec.vm_size.eq_ignore_ascii_case(WHOLE_MACHINE) {
        let is_sized = spec.target_dedicated > 0 || spec.target_low_priority > 0;
        if is_sized || spec.auto_scale.is_some() {
            let reason = "this kind of pool has one node on each machine, so it cannot have a \
                target number of nodes or an autoscale formula";
            return Err(Error::property("vmSize", &spec.vm_size, reason));
        }
        spec.task_slots_per_node = per_machine_pools::SLOTS_MAX;
        spec.follows_machines = true;
    }

    Ok(spec)
}

/// Reads all of a pool's spec except its id; an auto pool has the same properties.
pub fn spec(pool: &mut ValidatedObject, id: PoolId) -> Result<PoolSpec, Error> {
    let registries = registries(pool)?;
    certificate::normalise_references(pool)?;
    let vm_size = pool.required_text("vmSize")?;
    let auto_scale = autoscale::settings(pool)?;

    // If neither target node count is given, the pool has no nodes. Azure's reference requires one
    // of the two.
    let (dedicated, low_priority) = targets(pool)?;

    let image_servable =
        match (pool.has("virtualMachineConfiguration"), pool.has("cloudServiceConfiguration")) {
            (true, false) => check_image(pool)?,
            // Cloud service pools, the older kind, run Windows only.
            (false, true) => false,
            (false, false) => return Err(Error::missing("virtualMachineConfiguration")),
            (true, true) => {
                let reason = "only one of virtualMachineConfiguration and \
                              cloudServiceConfiguration can be given";
                return Err(Error::property("virtualMachineConfiguration", "", reason));
            }
        };

    check_extra_properties(pool)?;
    protections::check_pool(pool)?;
    let (fill_type, job_order) = scheduling_policy(pool);
    let packages = packages(pool)?;

    Ok(PoolSpec {
        id,
        uses_azure_names: false,
        vm_size,
        follows_machines: false,
        rules: Default::default(),
        target_dedicated: dedicated.unwrap_or(0),
        target_low_priority: low_priority.unwrap_or(0),
        auto_scale,
        resize_timeout: resize_timeout(pool)?,
        task_slots_per_node: slots(pool)?.unwrap_or(1),
        fill_type: fill_type.unwrap_or(FillType::Spread),
        job_order: job_order.unwrap_or(JobOrder::None),
        inter_node_communication: pool.boolean("enableInterNodeCommunication").unwrap_or(false),
        image_servable,
        system: Default::default(),
        display_name: display_name(pool)?,
        start_task: start_task(pool)?,
        packages,
        registries,
        identity_opens_containers: false,
        metadata: metadata(pool)?,
        others: PoolProperties::parse(pool.extra_properties(&EXTRA_PROPERTIES))?,
    })
}

/// Parses the body of `PATCH /pools/{id}`. Only the given properties change.
pub fn patch(bytes: &[u8]) -> Result<PoolPatch, Error> {
    let mut pool = parse_body(
        &missing_secrets::insert_placeholders(bytes, "", false),
        "BatchPoolUpdateOptions",
    )?;
    certificate::normalise_references(&mut pool)?;

    let has_packages = pool.has("applicationPackageReferences");
    let packages = packages(&mut pool)?;

    if !registries(&mut pool)?.is_empty() {
        return Err(Error::not_implemented(
            "virtualMachineConfiguration.containerConfiguration.containerRegistries",
        ));
    }
    if pool.has("virtualMachineConfiguration") && !check_image(&mut pool)? {
        return Err(Error::not_implemented("virtualMachineConfiguration.imageReference"));
    }

    check_extra_properties(&pool)?;
    protections::check_pool(&pool)?;
    let (fill_type, job_order) = scheduling_policy(&mut pool);
    let vm_size = if pool.has("vmSize") { Some(pool.required_text("vmSize")?) } else { None };
    let has_metadata = pool.has("metadata");
    let items = metadata(&mut pool)?;
    let extra_properties = pool.changed_extra_properties(&EXTRA_PROPERTIES);

    Ok(PoolPatch {
        packages: has_packages.then_some(packages),
        start_task: start_task(&mut pool)?.map(Some),
        metadata: has_metadata.then_some(items),
        display_name: display_name(&mut pool)?,
        vm_size,
        task_slots_per_node: slots(&mut pool)?,
        fill_type,
        job_order,
        inter_node_communication: pool.boolean("enableInterNodeCommunication"),
        others: extra_properties,
    })
}

/// Parses the body of `POST /pools/{id}/updateproperties`, which replaces the packages, metadata
/// and start task. An absent start task is removed.
pub(crate) fn update_properties(bytes: &[u8]) -> Result<PoolPatch, Error> {
    let mut pool = parse_body(bytes, "BatchPoolReplaceOptions")?;
    certificate::normalise_references(&mut pool)?;
    let packages = packages(&mut pool)?;
    Ok(PoolPatch {
        packages: Some(packages),
        start_task: Some(start_task(&mut pool)?),
        metadata: Some(metadata(&mut pool)?),
        others: pool
            .changed_extra_properties(&["targetNodeCommunicationMode", "certificateReferences"]),
        ..PoolPatch::default()
    })
}

/// The parameters of a resize request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resize {
    pub dedicated: Option<u32>,
    pub low_priority: Option<u32>,
    pub timeout: Span,
    pub option: DeallocationOption,
}

/// Parses the body of `POST /pools/{id}/resize`.
pub fn resize(bytes: &[u8]) -> Result<Resize, Error> {
    let mut resize = parse_body(bytes, "BatchPoolResizeOptions")?;
    let (dedicated, low_priority) = targets(&mut resize)?;
    if dedicated.is_none() && low_priority.is_none() {
        return Err(Error::missing("targetDedicatedNodes"));
    }

    let option = super::node::deallocation_option(&mut resize, "nodeDeallocationOption");
    Ok(Resize { dedicated, low_priority, timeout: resize_timeout(&mut resize)?, option })
}

/// The parameters of a request to remove specific nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveNodes {
    pub nodes: Vec<String>,
    pub timeout: Span,
    pub option: DeallocationOption,
}

/// Parses the body of `POST /pools/{id}/removenodes`.
pub fn remove_nodes(bytes: &[u8]) -> Result<RemoveNodes, Error> {
    let mut remove = parse_body(bytes, "BatchNodeRemoveOptions")?;
    let nodes = remove.texts("nodeList");
    if !(1..=REMOVED_NODES_MAX).contains(&nodes.len()) {
        let reason = format!("it must list 1 to {REMOVED_NODES_MAX} nodes");
        return Err(Error::property("nodeList", &nodes.len().to_string(), reason));
    }

    let option = super::node::deallocation_option(&mut remove, "nodeDeallocationOption");
    Ok(RemoveNodes { nodes, timeout: resize_timeout(&mut remove)?, option })
}

fn targets(object: &mut ValidatedObject) -> Result<(Option<u32>, Option<u32>), Error> {
    let mut target = |name| object.integer_in_range(name, 0, NODES_MAX);
    let dedicated = target("targetDedicatedNodes")?;
    let low_priority = target("targetLowPriorityNodes")?;
    let number = |target: Option<i64>| target.and_then(|target| u32::try_from(target).ok());
    Ok((number(dedicated), number(low_priority)))
}

fn slots(object: &mut ValidatedObject) -> Result<Option<u16>, Error> {
    let legacy_slots = object.integer_in_range("maxTasksPerNode", 1, SLOTS_MAX)?;
    let slots = object.integer_in_range("taskSlotsPerNode", 1, SLOTS_MAX)?;
    Ok(slots.or(legacy_slots).and_then(|slots| u16::try_from(slots).ok()))
}

fn resize_timeout(object: &mut ValidatedObject) -> Result<Span, Error> {
    let timeout = object.span("resizeTimeout").unwrap_or(PoolSpec::DEFAULT_RESIZE_TIMEOUT);
    if timeout < RESIZE_TIMEOUT_MIN {
        let reason = format!("it must be at least {RESIZE_TIMEOUT_MIN}");
        return Err(Error::property("resizeTimeout", &timeout.to_string(), reason));
    }
    Ok(timeout)
}

fn scheduling_policy(object: &mut ValidatedObject) -> (Option<FillType>, Option<JobOrder>) {
    let Some(mut policy) = object.object("taskSchedulingPolicy") else { return (None, None) };

    let fill_type = match policy.text("nodeFillType").as_deref() {
        Some("pack") => FillType::Pack,
        _ => FillType::Spread,
    };
    let job_order = match policy.text("jobDefaultOrder").as_deref() {
        Some("creationtime") => JobOrder::CreationTime,
        _ => JobOrder::None,
    };
    (Some(fill_type), Some(job_order))
}

/// Parses the registries from which nodes may pull images. The JSON property is kept, so that GET
/// can return it without passwords.
fn registries(pool: &mut ValidatedObject) -> Result<Vec<Registry>, Error> {
    const MACHINE: &str = "virtualMachineConfiguration";
    const CONTAINERS: &str = "containerConfiguration";

    let Some(mut machine) = pool.object(MACHINE) else { return Ok(Vec::new()) };
    let original = machine.peek(CONTAINERS).cloned();
    let containers = machine.object(CONTAINERS);
    let registries = containers.map(|mut containers| containers.objects("containerRegistries"));

    if let Some(original) = original {
        machine.set_default(CONTAINERS, original);
    }
    pool.put_back(MACHINE, machine);

    registries.unwrap_or_default().into_iter().map(registry).collect()
}

/// Whether a Linux host can stand in for the VM image. For an image that is given by its id, only
/// the node agent tells.
fn check_image(pool: &mut ValidatedObject) -> Result<bool, Error> {
    const NAME: &str = "virtualMachineConfiguration";
    let mut machine = pool.object(NAME).ok_or_else(|| Error::missing(NAME))?;

    if let Some(mut placement) = machine.object("nodePlacementConfiguration") {
        placement.set_default("policy", "regional".into());
        machine.put_back("nodePlacementConfiguration", placement);
    }
    let sku = machine
        .peek("nodeAgentSKUId")
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_ascii_lowercase();

    let mut image =
        machine.object("imageReference").ok_or_else(|| Error::missing("imageReference"))?;
    let id_properties =
        ["virtualMachineImageId", "sharedGalleryImageId", "communityGalleryImageId"];
    if !id_properties.iter().any(|property| image.has(property)) {
        for property in ["publisher", "offer", "sku"] {
            if !image.has(property) {
                return Err(Error::missing(&image.path(property)));
            }
        }
        image.set_default("version", "latest".into());
    }

    let names = ["publisher", "offer"].map(|property| {
        image.peek(property).and_then(Value::as_str).unwrap_or_default().to_ascii_lowercase()
    });
    let is_windows = sku.contains("windows") || names.iter().any(|name| name.contains("windows"));

    machine.put_back("imageReference", image);
    pool.put_back(NAME, machine);
    Ok(!is_windows)
}

/// Validates a few properties that Lote does not use, because clients expect invalid values to be
/// refused.
fn check_extra_properties(pool: &ValidatedObject) -> Result<(), Error> {
    let value_at = |path: &str| {
        let mut parts = path.split('.');
        let first = parts.next().and_then(|name| pool.peek(name));
        parts.fold(first, |value, name| value.and_then(|value| value.get(name)))
    };
    let items = |path: &str| {
        value_at(path).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
    };
    let check_length = |path: &str, max: usize| match items(path).len() {
        count if count > max => {
            Err(Error::property(path, &count.to_string(), format!("at most {max} are allowed")))
        }
        _ => Ok(()),
    };

    check_length("networkConfiguration.endpointConfiguration.inboundNATPools", NAT_POOLS_MAX)?;
    check_length("userAccounts", USER_ACCOUNTS_MAX)?;
    check_length("mountConfiguration", MOUNTS_MAX)?;

    for disk in items("virtualMachineConfiguration.dataDisks") {
        let lun = disk.get("lun").and_then(Value::as_i64).unwrap_or(0);
        if !(0..=63).contains(&lun) {
            let path = "virtualMachineConfiguration.dataDisks.lun";
            return Err(Error::property(path, &lun.to_string(), "it must be from 0 to 63"));
        }
    }

    let mut users = BTreeSet::new();
    for account in items("userAccounts") {
        let name = account.get("name").and_then(Value::as_str).unwrap_or_default();
        let invalid = |reason: String| Err(Error::property("userAccounts.name", name, reason));
        if !(1..=USER_NAME_MAX).contains(&name.chars().count()) {
            return invalid(format!("it must have 1 to {USER_NAME_MAX} characters"));
        }
        if !users.insert(name) {
            return invalid("two user accounts have the same name".to_owned());
        }

        let linux = account.get("linuxUserConfiguration");
        let has = |property: &str| linux.is_some_and(|linux| linux.get(property).is_some());
        for property in ["uid", "gid"] {
            if let Some(id) =
                linux.and_then(|linux| linux.get(property)).filter(|id| id.as_u64().is_none())
            {
                let path = format!("userAccounts.linuxUserConfiguration.{property}");
                return Err(Error::property(&path, &id.to_string(), "it must not be negative"));
            }
        }

        if has("uid") != has("gid") {
            let reason = "uid and gid must be given together or not at all";
            return Err(Error::property_with_code(
                Code::InvalidPropertyValue,
                "userAccounts.linuxUserConfiguration",
                "",
                reason,
            ));
        }
    }

    Ok(())
}
