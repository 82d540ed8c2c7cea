//! The handlers: one function per operation, a file per resource.

mod applications;
mod autoscale;
mod certificates;
mod files;
mod jobs;
mod node_access;
mod nodes;
mod pools;
mod schedules;
mod tasks;
mod usage;

use super::answers;
use super::call::Call;
use super::errors::Error;
use super::json::{Object, Select};
use super::lookup::Slice;
use super::operations::Operation;
use super::response::{Answer, row};
use super::views::Stats;
use crate::api::odata::{Field, Kind, Operators, page};
use crate::clock;
use lote_core::state::command::NodeChange;
use lote_core::state::{Cluster, Outcome};
use std::time::Duration;

/// Maximum number of items in a page.
const PAGE_MAX: usize = 1_000;
/// Time after which a page is returned with the items found so far.
const PAGE_WAIT: Duration = Duration::from_secs(10);

/// Checks the caller's rights and runs the operation. `success` is its HTTP status from the table
/// of operations.
pub async fn run(operation: Operation, mut call: Call<'_>, success: u16) -> Result<Answer, Error> {
    call.judge(operation).await?;
    let call = &call;

    let done = match operation {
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
        Operation::CertificateKeep => certificates::keep(call).await,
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
        Operation::NodeFileDelete => files::delete(call, &files::of_node(call).await?).await,
        Operation::NodeFileGet => files::get(call, &files::of_node(call).await?).await,
        Operation::NodeFileProperties => {
            files::properties(call, &files::of_node(call).await?).await
        }
        Operation::NodeFileList => files::list(call, &files::of_node(call).await?).await,
        Operation::TaskFileDelete => files::delete(call, &files::of_task(call).await?).await,
        Operation::TaskFileGet => files::get(call, &files::of_task(call).await?).await,
        Operation::TaskFileProperties => {
            files::properties(call, &files::of_task(call).await?).await
        }
        Operation::TaskFileList => files::list(call, &files::of_task(call).await?).await,
    };

    let mut answer = done?;
    answer.status = success;
    Ok(answer)
}

/// Describes a property by which a list can be filtered.
const fn field(path: &'static str, kind: Kind, operators: Operators) -> Field {
    Field { path, kind, operators }
}

/// Builds the response to a write: the resource's URL, and its version if the outcome has one.
fn written(outcome: &Outcome, resource: String) -> Answer {
    let answer = Answer::empty(200).header("dataserviceid", resource);
    match outcome {
        Outcome::Record(version) => answer.version(*version),
        _ => answer,
    }
}

/// Builds the response to a request that created a resource.
fn created(outcome: &Outcome, resource: String) -> Answer {
    written(outcome, resource.clone()).header("location", resource)
}

/// Builds the JSON response for a single resource.
fn element(call: &Call, fragment: &str, fill: impl FnOnce(&mut Object)) -> Answer {
    selected(call, fragment, call.query.select(), fill)
}

/// As [`element`], but only with the properties in `select`.
fn selected(
    call: &Call,
    fragment: &str,
    select: Option<Select>,
    fill: impl FnOnce(&mut Object),
) -> Answer {
    Answer::json(
        200,
        row(select.as_ref(), |object| {
            object.text("odata.metadata", &format!("{}/$metadata#{fragment}", call.base));
            fill(object);
        }),
    )
}

/// Items of a list, and the position after them if more may follow.
type Page<T> = (Vec<T>, Option<String>);

/// Collects one page of a list in several batches, releasing the read lock between them.
async fn collect<T>(
    call: &Call<'_>,
    most: usize,
    take: impl Fn(&Cluster, Option<&str>, usize) -> Result<Slice<T>, Error>,
) -> Result<Page<T>, Error> {
    let wanted = call.query.max_results(most)?;
    let mut after = call.query.after()?;
    call.query.expands_stats()?;

    call.api.engine.linearize().await?;
    let began = clock::monotonic();
    let mut items = Vec::new();
    loop {
        let slice = call
            .api
            .engine
            .read(|cluster| take(cluster, after.as_deref(), wanted - items.len()))?;
        items.extend(slice.items);
        after = slice.next;

        if after.is_none()
            || items.len() >= wanted
            || clock::monotonic().saturating_sub(began) > PAGE_WAIT
        {
            return Ok((items, after));
        }

        // Let other async tasks on this thread run, and let the engine take the lock to apply
        // commands.
        tokio::task::yield_now().await;
    }
}

/// Writes `stats` if the request asks for statistics.
fn expand_stats(object: &mut Object, call: &Call, url: &str, stats: &Stats) {
    if call.query.expands_stats().unwrap_or(false) {
        answers::stats::write(object, url, stats, call.now);
    }
}

/// Builds the JSON response for one page of a list.
fn page_answer<T>(
    call: &Call,
    fragment: &str,
    (items, next): Page<T>,
    write: impl Fn(&mut Object, &T),
) -> Answer {
    let select = call.query.select();
    page_of(call, fragment, (items, next), |_| select.clone(), write)
}

/// As [`page_answer`], but `select` chooses the properties of each item that the caller may see.
fn page_of<T>(
    call: &Call,
    fragment: &str,
    (items, next): Page<T>,
    select: impl Fn(&T) -> Option<Select>,
    write: impl Fn(&mut Object, &T),
) -> Answer {
    let rows = items.iter().map(|item| row(select(item).as_ref(), |object| write(object, item)));
    list_answer(call, fragment, &rows.collect::<Vec<_>>(), next)
}

fn list_answer(call: &Call, fragment: &str, rows: &[Vec<u8>], next: Option<String>) -> Answer {
    Answer::json(
        200,
        super::json::object(None::<&Select>, |object| {
            object.text("odata.metadata", &format!("{}/$metadata#{fragment}", call.base));
            object.rows("value", rows);
            if let Some(position) = next {
                object.text(
                    "odata.nextLink",
                    &page::next_link(&call.address, &call.query.0, &position),
                );
            }
        }),
    )
}
