//! Pools (`pools-and-nodes.md` §4–§6).

use super::{certificates, collect, created, field, list_answer, page_of, selected, written};
use crate::api::batch::call::Call;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::json::{Object, Select};
use crate::api::batch::requests::pool as requests;
use crate::api::batch::response::{Answer, row};
use crate::api::batch::views::PoolView;
use crate::api::batch::{answers, lookup};
use crate::api::odata::{Field, Filter, Kind, Operators, Value};
use crate::auth::rights::Right;
use lote_core::state::{Action, Outcome};
use lote_types::model::PoolId;
use lote_types::spec::PoolPatch;
use std::collections::BTreeMap;
use std::sync::Arc;

const FIELDS: [Field; 10] = [
    field("id", Kind::Text, Operators::OrderedAndPrefix),
    field("state", Kind::Text, Operators::Equality),
    field("stateTransitionTime", Kind::Time, Operators::Ordered),
    field("allocationState", Kind::Text, Operators::Equality),
    field("allocationStateTransitionTime", Kind::Time, Operators::Ordered),
    field("creationTime", Kind::Time, Operators::Ordered),
    field("lastModified", Kind::Time, Operators::Ordered),
    field("enableAutoScale", Kind::Boolean, Operators::Equality),
    field("vmSize", Kind::Text, Operators::Equality),
    field("enableInterNodeCommunication", Kind::Boolean, Operators::Equality),
];

/// The pool properties shown to users who may not change pools. Start tasks and mounts are omitted:
/// they can contain keys.
const OUTLINE: [&str; 29] = [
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

fn shown(call: &Call) -> Option<Select> {
    match call.needs(Right::Operate) {
        Ok(()) => call.query.select(),
        Err(_) => Some(Select::among(call.query.select().as_ref(), &OUTLINE)),
    }
}

/// Writes a pool. Users with personal tokens see only Lote's own metadata and the image of the VM
/// configuration, because the rest can contain keys.
fn write(object: &mut Object, call: &Call, pool: &PoolView) {
    const MACHINE: &str = "virtualMachineConfiguration";
    let closed = call.needs(Right::Operate).is_err().then(|| {
        let mut pool = pool.clone();
        let spec = Arc::make_mut(&mut pool.record.spec);
        spec.metadata.retain(|item| item.name.starts_with("lote-"));
        if let Some(mut machine) = spec.others.get::<serde_json::Map<_, _>>(MACHINE) {
            machine.retain(|name, _| ["imageReference", "nodeAgentSKUId"].contains(&name.as_str()));
            spec.others.set(MACHINE, machine.into());
        }
        pool
    });

    answers::pool::write(object, &call.base, call.version, closed.as_ref().unwrap_or(pool));
    super::usage::expand(object, call, &pool.record);
}

/// The pool id in the path; an invalid id is reported as not found.
pub(super) fn named(call: &Call) -> Result<PoolId, Error> {
    Ok(PoolId::new(call.parameter(0)).map_err(|_| Code::PoolNotFound)?)
}

fn url(call: &Call, id: &str) -> String {
    format!("{}/pools/{id}", call.base)
}

pub async fn add(call: &Call<'_>) -> Result<Answer, Error> {
    let spec = requests::add(&call.body)?;
    certificates::check(call, &spec.others).await?;
    let resource = url(call, spec.id.as_str());
    let outcome = call.propose(Action::PoolAdd { spec: Box::new(spec) }).await?;
    Ok(created(&outcome, resource))
}

pub async fn list(call: &Call<'_>) -> Result<Answer, Error> {
    let filter = call.query.filter(&FIELDS)?;
    let page = collect(call, super::PAGE_MAX, |cluster, after, most| {
        lookup::pools(cluster, call.account, after, most, filter.as_ref())
    });
    Ok(page_of(
        call,
        "pools",
        page.await?,
        |_| shown(call),
        |object, pool| write(object, call, pool),
    ))
}

pub async fn get(call: &Call<'_>) -> Result<Answer, Error> {
    call.query.expands_stats()?;
    let pool =
        call.read(|cluster| lookup::pool(cluster, call.account, call.parameter(0))).await??;
    call.check_read(pool.record.version)?;

    let answer = selected(call, "pools/@Element", shown(call), |object| write(object, call, &pool));
    Ok(answer.version(pool.record.version))
}

pub async fn exists(call: &Call<'_>) -> Result<Answer, Error> {
    let read = |cluster: &lote_core::state::Cluster| {
        lookup::pool_record(cluster, call.account, call.parameter(0)).map(|record| record.version)
    };
    let version = call.read(read).await??;
    call.check_read(version)?;
    Ok(Answer::empty(200).version(version))
}

pub async fn delete(call: &Call<'_>) -> Result<Answer, Error> {
    call.propose(Action::PoolDelete { pool: named(call)?, condition: call.condition()? }).await?;
    Ok(Answer::empty(202))
}

pub async fn patch(call: &Call<'_>) -> Result<Answer, Error> {
    let outcome = change(call, requests::patch(&call.body)?).await?;
    Ok(written(&outcome, call.address.clone()))
}

async fn change(call: &Call<'_>, patch: PoolPatch) -> Result<Outcome, Error> {
    if let Some(others) = &patch.others {
        certificates::check(call, others).await?;
    }

    let pool = named(call)?;
    let condition = call.condition()?;
    let patch = Box::new(patch);
    call.propose(Action::PoolPatch { pool, condition, patch }).await
}

pub async fn update_properties(call: &Call<'_>) -> Result<Answer, Error> {
    let outcome = change(call, requests::update_properties(&call.body)?).await?;
    Ok(written(&outcome, call.address.clone()))
}

pub async fn resize(call: &Call<'_>) -> Result<Answer, Error> {
    let resize = requests::resize(&call.body)?;
    let action = Action::PoolResize {
        pool: named(call)?,
        condition: call.condition()?,
        dedicated: resize.dedicated,
        low_priority: resize.low_priority,
        timeout: resize.timeout,
        option: resize.option,
    };
    Ok(written(&call.propose(action).await?, call.address.clone()))
}

pub async fn remove_nodes(call: &Call<'_>) -> Result<Answer, Error> {
    let requests::RemoveNodes { nodes, timeout, option } = requests::remove_nodes(&call.body)?;
    let pool = named(call)?;
    let condition = call.condition()?;
    let action = Action::NodesRemove { pool, condition, nodes, timeout, option };
    Ok(written(&call.propose(action).await?, call.address.clone()))
}

pub async fn stop_resize(call: &Call<'_>) -> Result<Answer, Error> {
    let action = Action::PoolStopResize { pool: named(call)?, condition: call.condition()? };
    Ok(written(&call.propose(action).await?, call.address.clone()))
}

/// A VM image that clients can name. Any Linux image is accepted; only the ones in `IMAGES` are
/// listed to clients.
#[derive(Debug, Clone, Copy)]
struct Image {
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
) -> Image {
    Image { publisher, offer, sku, agent, has_containers: false }
}

const fn of_containers(image: Image) -> Image {
    Image { has_containers: true, ..image }
}

const IMAGES: [Image; 11] = [
    image("canonical", "ubuntu-24_04-lts", "server", "batch.node.ubuntu 24.04"),
    image("canonical", "0001-com-ubuntu-server-jammy", "22_04-lts", "batch.node.ubuntu 22.04"),
    image("canonical", "0001-com-ubuntu-server-focal", "20_04-lts", "batch.node.ubuntu 20.04"),
    image("canonical", "ubuntuserver", "18.04-lts", "batch.node.ubuntu 18.04"),
    image("debian", "debian-12", "12", "batch.node.debian 12"),
    image("debian", "debian-11", "11", "batch.node.debian 11"),
    image("almalinux", "almalinux-x86_64", "9-gen2", "batch.node.el 9"),
    // Current and earlier versions of Nextflow look for these images.
    of_containers(image("microsoft-dsvm", "ubuntu-hpc", "2404", "batch.node.ubuntu 24.04")),
    of_containers(image("microsoft-dsvm", "ubuntu-hpc", "2204", "batch.node.ubuntu 22.04")),
    of_containers(image("microsoft-dsvm", "ubuntu-hpc", "2004", "batch.node.ubuntu 20.04")),
    of_containers(image(
        "microsoft-azure-batch",
        "ubuntu-server-container",
        "20-04-lts",
        "batch.node.ubuntu 20.04",
    )),
];

const IMAGE_FIELDS: [Field; 3] = [
    field("osType", Kind::Text, Operators::Equality),
    field("verificationType", Kind::Text, Operators::Equality),
    field("nodeAgentSKUId", Kind::Text, Operators::Equality),
];

fn write_image(object: &mut Object, image: &Image) {
    object.text("publisher", image.publisher);
    object.text("offer", image.offer);
    object.text("sku", image.sku);
    object.text("version", "latest");
}

pub fn supported_images(call: &Call<'_>) -> Result<Answer, Error> {
    let images = images(call)?;
    image_page(call, "supportedimages", &images, |object, image| {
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
pub fn node_agents(call: &Call<'_>) -> Result<Answer, Error> {
    let mut agents: BTreeMap<&str, Vec<Image>> = BTreeMap::new();
    for image in images(call)? {
        agents.entry(image.agent).or_default().push(*image);
    }
    let agents: Vec<_> = agents.into_iter().collect();

    image_page(call, "nodeagentskus", &agents, |object, (agent, images)| {
        object.text("id", agent);
        object.list("verifiedImageReferences", images, write_image);
        object.text("osType", "linux");
    })
}

/// The images that pass the request's filter.
fn images(call: &Call<'_>) -> Result<Vec<&'static Image>, Error> {
    let filter = call.query.filter(&IMAGE_FIELDS)?;
    let passes = |filter: &Filter, agent: &'static str| {
        filter.matches(&|path: &str| match path {
            "osType" => Value::Text("linux"),
            "verificationType" => Value::Text("verified"),
            "nodeAgentSKUId" => Value::Text(agent),
            _ => Value::Absent,
        })
    };
    Ok(IMAGES
        .iter()
        .filter(|image| filter.as_ref().is_none_or(|filter| passes(filter, image.agent)))
        .collect())
}

fn image_page<T>(
    call: &Call<'_>,
    list: &str,
    found: &[T],
    write: impl Fn(&mut Object, &T),
) -> Result<Answer, Error> {
    let wanted = call.query.max_results(super::PAGE_MAX)?;
    let after = call.query.after()?.and_then(|text| text.parse().ok()).unwrap_or(0);
    let select = call.query.select();

    let shown = found.iter().skip(after).take(wanted);
    let rows: Vec<Vec<u8>> =
        shown.map(|one| row(select.as_ref(), |object| write(object, one))).collect();

    let end = after + rows.len();
    let next = (end < found.len() && !rows.is_empty()).then(|| end.to_string());
    Ok(list_answer(call, list, &rows, next))
}
