//! Pools (`pools-and-nodes.md` §4–§6).

use super::{
    certificates, changed_response, collect_page, created_response, field, list_response,
    partial_page_response, partial_resource_response,
};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::{BatchResponse, row};
use crate::api::batch::json_writer::{ObjectWriter, Select};
use crate::api::batch::record_copies::BatchPoolView;
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::pool as requests;
use crate::api::batch::{lookup, responses};
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators, FilterValue, ODataFilter};
use crate::auth::rights::Right;
use lote_core::state::{Action, CommandOutcome};
use lote_types::model::PoolId;
use lote_types::spec::PoolPatch;
use std::collections::BTreeMap;
use std::sync::Arc;

const FILTER_FIELDS: [FilterField; 10] = [
    field("id", FilterFieldKind::Text, FilterOperators::OrderedAndPrefix),
    field("state", FilterFieldKind::Text, FilterOperators::Equality),
    field("stateTransitionTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("allocationState", FilterFieldKind::Text, FilterOperators::Equality),
    field("allocationStateTransitionTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("creationTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("lastModified", FilterFieldKind::Time, FilterOperators::Ordered),
    field("enableAutoScale", FilterFieldKind::Boolean, FilterOperators::Equality),
    field("vmSize", FilterFieldKind::Text, FilterOperators::Equality),
    field("enableInterNodeCommunication", FilterFieldKind::Boolean, FilterOperators::Equality),
];

/// The pool properties shown to users who may not change pools. Start tasks and mounts are omitted:
/// they can contain keys.
const PUBLIC_PROPERTIES: [&str; 29] = [
    "id",
    "displayName",
    "url",
    "eTag",
    "lastModified",
    "creationTime",
    "state",
    "stateTransitionTime",
    "allocationState",
    "allocationStateTransitionTime",
    "vmSize",
    "resizeTimeout",
    "resizeErrors",
    "currentDedicatedNodes",
    "currentLowPriorityNodes",
    "targetDedicatedNodes",
    "targetLowPriorityNodes",
    "enableAutoScale",
    "autoScaleFormula",
    "autoScaleEvaluationInterval",
    "autoScaleRun",
    "enableInterNodeCommunication",
    "taskSlotsPerNode",
    "maxTasksPerNode",
    "taskSchedulingPolicy",
    "applicationPackageReferences",
    "metadata",
    "virtualMachineConfiguration",
    "stats",
];

fn visible_properties(call: &BatchCall) -> Option<Select> {
    match call.needs(Right::Operate) {
        Ok(()) => call.query.select(),
        Err(_) => Some(Select::among(call.query.select().as_ref(), &PUBLIC_PROPERTIES)),
    }
}

/// Writes a pool. Users with personal tokens see only Lote's own metadata and the image of the VM
/// configuration, because the rest can contain keys.
fn write(object: &mut ObjectWriter, call: &BatchCall, pool: &BatchPoolView) {
    let redacted = call.needs(Right::Operate).is_err().then(|| {
        let mut pool = pool.clone();
        let spec = Arc::make_mut(&mut pool.record.spec);
        spec.metadata.retain(|item| item.name.starts_with("lote-"));
        spec.others.redact_machine();
        pool
    });

    responses::pool::write(object, &call.base, call.version, redacted.as_ref().unwrap_or(pool));
    super::usage::expand_stats(object, call, &pool.record);
}

/// The pool id in the path; an invalid id is reported as not found.
pub(super) fn pool_id_in_path(call: &BatchCall) -> Result<PoolId, Error> {
    Ok(PoolId::new(call.parameter(0)).map_err(|_| Code::PoolNotFound)?)
}

fn url(call: &BatchCall, id: &str) -> String {
    format!("{}/pools/{id}", call.base)
}

pub async fn add(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let mut spec = requests::add(&call.body)?;
    spec.uses_azure_names = call.uses_azure_names();
    spec.system = super::pool_systems::choose(call)?;
    certificates::check_references(call, spec.others.text()).await?;
    let pool_url = url(call, spec.id.as_str());
    let outcome = call.propose(Action::PoolAdd { spec: Box::new(spec) }).await?;
    Ok(created_response(&outcome, pool_url))
}

pub async fn list(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&FILTER_FIELDS)?;
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        lookup::pools(cluster, call.account, cursor, limit, filter.as_ref())
    });
    Ok(partial_page_response(
        call,
        "pools",
        page.await?,
        |_| visible_properties(call),
        |object, pool| write(object, call, pool),
    ))
}

pub async fn get(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    call.query.expands_stats()?;
    let pool =
        call.read(|cluster| lookup::pool(cluster, call.account, call.parameter(0))).await??;
    call.check_read(pool.record.version)?;

    let response =
        partial_resource_response(call, "pools/@Element", visible_properties(call), |object| {
            write(object, call, &pool)
        });
    Ok(response.version(pool.record.version))
}

pub async fn exists(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let read_version = |cluster: &lote_core::state::Cluster| {
        lookup::pool_record(cluster, call.account, call.parameter(0)).map(|record| record.version)
    };
    let version = call.read(read_version).await??;
    call.check_read(version)?;
    Ok(BatchResponse::empty(200).version(version))
}

pub async fn delete(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    call.propose(Action::PoolDelete { pool: pool_id_in_path(call)?, condition: call.condition()? })
        .await?;
    Ok(BatchResponse::empty(202))
}

pub async fn patch(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let outcome = propose_patch(call, requests::patch(&call.body)?).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

async fn propose_patch(call: &BatchCall<'_>, patch: PoolPatch) -> Result<CommandOutcome, Error> {
    if let Some(extra_properties) = &patch.others {
        certificates::check_references(call, extra_properties).await?;
    }

    let pool = pool_id_in_path(call)?;
    let condition = call.condition()?;
    let patch = Box::new(patch);
    call.propose(Action::PoolPatch { pool, condition, patch }).await
}

pub async fn update_properties(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let outcome = propose_patch(call, requests::update_properties(&call.body)?).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

pub async fn resize(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let resize = requests::resize(&call.body)?;
    let action = Action::PoolResize {
        pool: pool_id_in_path(call)?,
        condition: call.condition()?,
        dedicated: resize.dedicated,
        low_priority: resize.low_priority,
        timeout: resize.timeout,
        option: resize.option,
    };
    Ok(changed_response(&call.propose(action).await?, call.address.clone()))
}

pub async fn remove_nodes(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let requests::RemoveNodes { nodes, timeout, option } = requests::remove_nodes(&call.body)?;
    let pool = pool_id_in_path(call)?;
    let condition = call.condition()?;
    let action = Action::NodesRemove { pool, condition, nodes, timeout, option };
    Ok(changed_response(&call.propose(action).await?, call.address.clone()))
}

pub async fn stop_resize(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let action =
        Action::PoolStopResize { pool: pool_id_in_path(call)?, condition: call.condition()? };
    Ok(changed_response(&call.propose(action).await?, call.address.clone()))
}

/// A VM image that clients can name. Any Linux image is accepted; only the ones in `IMAGES` are
/// listed to clients.
#[derive(Debug, Clone, Copy)]
struct VmImage {
    publisher: &'static str,
    offer: &'static str,
    sku: &'static str,
    agent: &'static str,
    /// Whether the image has a container runtime on Azure. In Lote that depends on the host, not on
    /// the image.
    has_containers: bool,
}

const fn image(
    publisher: &'static str,
    offer: &'static str,
    sku: &'static str,
    agent: &'static str,
) -> VmImage {
    VmImage { publisher, offer, sku, agent, has_containers: false }
}

const fn with_containers(image: VmImage) -> VmImage {
    VmImage { has_containers: true, ..image }
}

const IMAGES: [VmImage; 13] = [
    image("canonical", "ubuntu-24_04-lts", "server", "batch.node.ubuntu 24.04"),
    image("canonical", "0001-com-ubuntu-server-jammy", "22_04-lts", "batch.node.ubuntu 22.04"),
    image("canonical", "0001-com-ubuntu-server-focal", "20_04-lts", "batch.node.ubuntu 20.04"),
    image("canonical", "ubuntuserver", "18.04-lts", "batch.node.ubuntu 18.04"),
    image("canonical", "ubuntuserver", "16.04-lts", "batch.node.ubuntu 16.04"),
    image("debian", "debian-12", "12", "batch.node.debian 12"),
    image("debian", "debian-11", "11", "batch.node.debian 11"),
    image("almalinux", "almalinux-x86_64", "9-gen2", "batch.node.el 9"),
    // Current and earlier versions of Nextflow look for these images.
    with_containers(image("microsoft-dsvm", "ubuntu-hpc", "2404", "batch.node.ubuntu 24.04")),
    with_containers(image("microsoft-dsvm", "ubuntu-hpc", "2204", "batch.node.ubuntu 22.04")),
    with_containers(image("microsoft-dsvm", "ubuntu-hpc", "2004", "batch.node.ubuntu 20.04")),
    with_containers(image(
        "microsoft-azure-batch",
        "ubuntu-server-container",
        "20-04-lts",
        "batch.node.ubuntu 20.04",
    )),
    with_containers(image(
        "microsoft-azure-batch",
        "ubuntu-server-container",
        "16-04-lts",
        "batch.node.ubuntu 16.04",
    )),
];

const IMAGE_FILTER_FIELDS: [FilterField; 3] = [
    field("osType", FilterFieldKind::Text, FilterOperators::Equality),
    field("verificationType", FilterFieldKind::Text, FilterOperators::Equality),
    field("nodeAgentSKUId", FilterFieldKind::Text, FilterOperators::Equality),
];

fn write_image(object: &mut ObjectWriter, image: &VmImage) {
    object.text("publisher", image.publisher);
    object.text("offer", image.offer);
    object.text("sku", image.sku);
    object.text("version", "latest");
}

pub fn supported_images(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let images = matching_images(call)?;
    image_page_response(call, "supportedimages", &images, |object, image| {
        object.text("nodeAgentSKUId", image.agent);
        object.object("imageReference", |object| write_image(object, image));
        object.text("osType", "linux");
        object.text("verificationType", "verified");
        if image.has_containers {
            object.echo(r#"{"capabilities":["DockerCompatible"]}"#);
        }
    })
}

/// Lists the supported images grouped by node agent, for API versions before 2019-06-01.9.0.
pub fn node_agents(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let mut agents: BTreeMap<&str, Vec<VmImage>> = BTreeMap::new();
    for image in matching_images(call)? {
        agents.entry(image.agent).or_default().push(*image);
    }
    let agents: Vec<_> = agents.into_iter().collect();

    image_page_response(call, "nodeagentskus", &agents, |object, (agent, images)| {
        object.text("id", agent);
        object.list("verifiedImageReferences", images, write_image);
        object.text("osType", "linux");
    })
}

/// The images that pass the request's filter.
fn matching_images(call: &BatchCall<'_>) -> Result<Vec<&'static VmImage>, Error> {
    let filter = call.query.filter(&IMAGE_FILTER_FIELDS)?;
    let matches = |filter: &ODataFilter, agent: &'static str| {
        filter.matches(&|path: &str| match path {
            "osType" => FilterValue::Text("linux"),
            "verificationType" => FilterValue::Text("verified"),
            "nodeAgentSKUId" => FilterValue::Text(agent),
            _ => FilterValue::Absent,
        })
    };
    Ok(IMAGES
        .iter()
        .filter(|image| filter.as_ref().is_none_or(|filter| matches(filter, image.agent)))
        .collect())
}

fn image_page_response<T>(
    call: &BatchCall<'_>,
    fragment: &str,
    items: &[T],
    write: impl Fn(&mut ObjectWriter, &T),
) -> Result<BatchResponse, Error> {
    let limit = call.query.max_results(super::PAGE_MAX)?;
    let offset = call.query.after()?.and_then(|text| text.parse().ok()).unwrap_or(0);
    let select = call.query.select();

    let page_items = items.iter().skip(offset).take(limit);
    let rows: Vec<Vec<u8>> =
        page_items.map(|item| row(select.as_ref(), |object| write(object, item))).collect();

    let end = offset + rows.len();
    let next = (end < items.len() && !rows.is_empty()).then(|| end.to_string());
    Ok(list_response(call, fragment, &rows, next))
}
