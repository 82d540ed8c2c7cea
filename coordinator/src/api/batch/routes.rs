//! The handlers: one function per operation, a file per resource.

mod applications;
mod autoscale;
mod certificates;
mod files;
mod jobs;
mod node_access;
mod nodes;
mod pool_systems;
mod pools;
mod schedules;
mod tasks;
mod usage;

use super::errors::Error;
use super::http_response::{BatchResponse, row};
use super::json_writer::{ObjectWriter, Select};
use super::lookup::ListSlice;
use super::operations::Operation;
use super::record_copies::BatchStats;
use super::request_context::BatchCall;
use super::responses;
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators, pagination};
use crate::clock;
use lote_core::state::command::NodeChange;
use lote_core::state::{Cluster, CommandOutcome};
use std::time::Duration;

/// Maximum number of items in a page.
const PAGE_MAX: usize = 1_000;
/// Time after which a page is returned with the items found so far.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the caller's rights and runs the operation. `success_status` is its HTTP status from the
/// table of operations.
pub async fn run(
    operation: Operation,
    mut call: BatchCall<'_>,
    success_status: u16,
) -> Result<BatchResponse, Error> {
    call.authorize(operation).await?;
    let call = &call;

    let result = match operation {
        Operation::ApplicationList => applications::list(call).await,
        Operation::ApplicationGet => applications::get(call).await,
        Operation::PoolAdd => pools::add(call).await,
        Operation::PoolList => pools::list(call).await,
        Operation::PoolDelete => pools::delete(call).await,
        Operation::PoolExists => pools::exists(call).await,
        Operation::PoolGet => pools::get(call).await,
        Operation::PoolPatch => pools::patch(call).await,
        Operation::PoolResize => pools::resize(call).await,
        Operation::PoolStopResize => pools::stop_resize(call).await,
        Operation::PoolRemoveNodes => pools::remove_nodes(call).await,
        Operation::PoolUsage => usage::list(call).await,
        Operation::PoolLifetimeStatistics => usage::lifetime(call).await,
        Operation::PoolUpdateProperties => pools::update_properties(call).await,
        Operation::PoolEnableAutoScale => autoscale::enable(call).await,
        Operation::PoolDisableAutoScale => autoscale::disable(call).await,
        Operation::PoolEvaluateAutoScale => autoscale::evaluate(call).await,
        Operation::SupportedImages => pools::supported_images(call),
        Operation::NodeAgents => pools::node_agents(call),
        Operation::NodeCounts => nodes::counts(call).await,
        Operation::NodeGet => nodes::get(call).await,
        Operation::NodeList => nodes::list(call).await,
        Operation::NodeExtensionGet => nodes::extension(call).await,
        Operation::NodeExtensionList => nodes::extensions(call).await,
        Operation::NodeReboot => nodes::reboot(call).await,
        Operation::NodeReimage => nodes::reimage(call).await,
        Operation::NodeDeallocate => nodes::deallocate(call).await,
        Operation::NodeStart => nodes::change(call, NodeChange::Start).await,
        Operation::NodeUserAdd => node_access::add_user(call).await,
        Operation::NodeUserChange => node_access::change_user(call).await,
        Operation::NodeUserDelete => node_access::remove_user(call).await,
        Operation::NodeRemoteLogin => node_access::remote_login(call).await,
        Operation::NodeRemoteDesktop => node_access::remote_desktop(call).await,
        Operation::NodeLogs => node_access::upload_logs(call).await,
        Operation::NodeDisableScheduling => nodes::disable_scheduling(call).await,
        Operation::NodeEnableScheduling => nodes::change(call, NodeChange::EnableScheduling).await,
        Operation::CertificateAdd => certificates::add(call).await,
        Operation::CertificateList => certificates::list(call).await,
        Operation::CertificateGet => certificates::get(call).await,
        Operation::CertificateDelete => certificates::delete(call).await,
        Operation::CertificateKeep => certificates::cancel_deletion(call).await,
        Operation::JobAdd => jobs::add(call).await,
        Operation::JobList => jobs::list(call).await,
        Operation::JobDelete => jobs::delete(call).await,
        Operation::JobGet => jobs::get(call).await,
        Operation::JobPatch => jobs::patch(call).await,
        Operation::JobPut => jobs::put(call).await,
        Operation::JobDisable => jobs::disable(call).await,
        Operation::JobEnable => jobs::enable(call).await,
        Operation::JobTerminate => jobs::terminate(call).await,
        Operation::JobLifetimeStatistics => jobs::lifetime_statistics(call).await,
        Operation::JobTaskCounts => jobs::task_counts(call).await,
        Operation::JobPreparationStatus => jobs::preparation_status(call).await,
        Operation::ScheduleAdd => schedules::add(call).await,
        Operation::ScheduleList => schedules::list(call).await,
        Operation::ScheduleGet => schedules::get(call).await,
        Operation::ScheduleExists => schedules::exists(call).await,
        Operation::SchedulePatch => schedules::patch(call).await,
        Operation::SchedulePut => schedules::put(call).await,
        Operation::ScheduleDisable => schedules::disable(call).await,
        Operation::ScheduleEnable => schedules::enable(call).await,
        Operation::ScheduleTerminate => schedules::terminate(call).await,
        Operation::ScheduleDelete => schedules::delete(call).await,
        Operation::ScheduleJobs => schedules::jobs(call).await,
        Operation::TaskAdd => tasks::add(call).await,
        Operation::TaskList => tasks::list(call).await,
        Operation::TaskAddCollection => tasks::add_collection(call).await,
        Operation::TaskDelete => tasks::delete(call).await,
        Operation::TaskGet => tasks::get(call).await,
        Operation::TaskPut => tasks::put(call).await,
        Operation::TaskSubtasks => tasks::subtasks(call).await,
        Operation::TaskTerminate => tasks::terminate(call).await,
        Operation::TaskReactivate => tasks::reactivate(call).await,
        Operation::TaskRequeue => tasks::requeue(call).await,
        Operation::NodeFileDelete => {
            files::delete(call, &files::locate_for_node(call).await?).await
        }
        Operation::NodeFileGet => files::get(call, &files::locate_for_node(call).await?).await,
        Operation::NodeFileProperties => {
            files::properties(call, &files::locate_for_node(call).await?).await
        }
        Operation::NodeFileList => files::list(call, &files::locate_for_node(call).await?).await,
        Operation::TaskFileDelete => {
            files::delete(call, &files::locate_for_task(call).await?).await
        }
        Operation::TaskFileGet => files::get(call, &files::locate_for_task(call).await?).await,
        Operation::TaskFileProperties => {
            files::properties(call, &files::locate_for_task(call).await?).await
        }
        Operation::TaskFileList => files::list(call, &files::locate_for_task(call).await?).await,
    };

    let mut response = result?;
    response.status = success_status;
    Ok(response)
}

/// Describes a property by which a list can be filtered.
const fn field(
    path: &'static str,
    kind: FilterFieldKind,
    operators: FilterOperators,
) -> FilterField {
    FilterField { path, kind, operators }
}

/// Builds the response to a write: the resource's URL, and its version if the outcome has one.
fn changed_response(outcome: &CommandOutcome, url: String) -> BatchResponse {
    let response = BatchResponse::empty(200).header("dataserviceid", url);
    match outcome {
        CommandOutcome::Record(version) => response.version(*version),
        _ => response,
    }
}

/// Builds the response to a request that created a resource.
fn created_response(outcome: &CommandOutcome, url: String) -> BatchResponse {
    changed_response(outcome, url.clone()).header("location", url)
}

/// Builds the JSON response for a single resource.
fn resource_response(
    call: &BatchCall,
    fragment: &str,
    fill: impl FnOnce(&mut ObjectWriter),
) -> BatchResponse {
    partial_resource_response(call, fragment, call.query.select(), fill)
}

/// As [`resource_response`], but only with the properties in `select`.
fn partial_resource_response(
    call: &BatchCall,
    fragment: &str,
    select: Option<Select>,
    fill: impl FnOnce(&mut ObjectWriter),
) -> BatchResponse {
    BatchResponse::json(
        200,
        row(select.as_ref(), |object| {
            object.text("odata.metadata", &format!("{}/$metadata#{fragment}", call.base));
            fill(object);
        }),
    )
}

/// Items of a list, and the position after them if more may follow.
type ListPage<T> = (Vec<T>, Option<String>);

/// Collects one page of a list in several batches, releasing the read lock between them.
async fn collect_page<T>(
    call: &BatchCall<'_>,
    max_page_size: usize,
    read_slice: impl Fn(&Cluster, Option<&str>, usize) -> Result<ListSlice<T>, Error>,
) -> Result<ListPage<T>, Error> {
    let limit = call.query.max_results(max_page_size)?;
    let mut cursor = call.query.after()?;
    call.query.expands_stats()?;

    call.api.engine.linearize().await?;
    let started_at = clock::monotonic();
    let mut items = Vec::new();
    loop {
        let slice = call
            .api
            .engine
            .read(|cluster| read_slice(cluster, cursor.as_deref(), limit - items.len()))?;
        items.extend(slice.items);
        cursor = slice.next;

        if cursor.is_none()
            || items.len() >= limit
            || clock::monotonic().saturating_sub(started_at) > PAGE_TIMEOUT
        {
            return Ok((items, cursor));
        }

        // Let other async tasks on this thread run, and let the engine take the lock to apply
        // commands.
        tokio::task::yield_now().await;
    }
}

/// Writes `stats` if the request asks for statistics.
fn expand_stats(object: &mut ObjectWriter, call: &BatchCall, url: &str, stats: &BatchStats) {
    if call.query.expands_stats().unwrap_or(false) {
        responses::stats::write(object, url, stats, call.now);
    }
}

/// Builds the JSON response for one page of a list.
fn page_response<T>(
    call: &BatchCall,
    fragment: &str,
    (items, next): ListPage<T>,
    write: impl Fn(&mut ObjectWriter, &T),
) -> BatchResponse {
    let select = call.query.select();
    partial_page_response(call, fragment, (items, next), |_| select.clone(), write)
}

/// As [`page_response`], but `select` chooses the properties of each item that the caller may see.
fn partial_page_response<T>(
    call: &BatchCall,
    fragment: &str,
    (items, next): ListPage<T>,
    select: impl Fn(&T) -> Option<Select>,
    write: impl Fn(&mut ObjectWriter, &T),
) -> BatchResponse {
    let rows = items.iter().map(|item| row(select(item).as_ref(), |object| write(object, item)));
    list_response(call, fragment, &rows.collect::<Vec<_>>(), next)
}

fn list_response(
    call: &BatchCall,
    fragment: &str,
    rows: &[Vec<u8>],
    next: Option<String>,
) -> BatchResponse {
    BatchResponse::json(
        200,
        super::json_writer::object(None::<&Select>, |object| {
            object.text("odata.metadata", &format!("{}/$metadata#{fragment}", call.base));
            object.rows("value", rows);
            if let Some(position) = next {
                object.text(
                    "odata.nextLink",
                    &pagination::next_link(&call.address, &call.query.0, &position),
                );
            }
        }),
    )
}
