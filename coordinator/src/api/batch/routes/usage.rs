//! Reports the CPU core time of pools. Only nodes that still exist count, from the time of their
//! allocation.

use super::{collect_page, field, page_response, resource_response};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::json_writer::ObjectWriter;
use crate::api::batch::lookup;
use crate::api::batch::request_context::BatchCall;
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators};
use lote_core::scheduling::{Catalogue, cores_of};
use lote_core::state::{Cluster, NodeRecord, PoolRecord};
use lote_types::model::{PoolId, Span, Timestamp};
use std::ops::Range;

const FILTER_FIELDS: [FilterField; 1] =
    [field("poolId", FilterFieldKind::Text, FilterOperators::OrderedAndPrefix)];
/// Length of a usage interval in milliseconds. As on Azure, a request without times gets the last
/// complete interval.
const INTERVAL_MS: u64 = 30 * 60_000;
const HOUR_MS: f64 = 3_600_000.0;

/// The core-milliseconds of a pool's nodes between two times. `dedicated` selects one kind of node;
/// `None` counts both.
fn core_ms(
    cluster: &Cluster,
    pool: &PoolRecord,
    period: Range<Timestamp>,
    dedicated: Option<bool>,
) -> u64 {
    let sizes = Catalogue::default();
    let cores = |node: &NodeRecord| u64::from(cores_of(cluster, node, &sizes));
    let nodes = cluster.nodes_of(pool.key, None).filter(|node| !cluster.has_no_host(node.key));
    let nodes = nodes.filter(|node| dedicated.is_none_or(|dedicated| node.dedicated == dedicated));
    nodes
        .map(|node| period.end.0.saturating_sub(period.start.0.max(node.allocated.0)) * cores(node))
        .sum()
}

struct PoolCoreUsage {
    pool: PoolId,
    vm_size: String,
    core_ms: u64,
}

pub async fn list(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&FILTER_FIELDS)?;

    let time_parameter = |name: &str| {
        let parse = |text| {
            let error = Error::query(
                Code::InvalidQueryParameterValue,
                name,
                text,
                "it is not a valid time",
            );
            Timestamp::parse(text).ok_or(error)
        };
        call.query.get(name).map(parse).transpose()
    };

    let until = time_parameter("endtime")?
        .unwrap_or(Timestamp(call.now.0 - call.now.0 % INTERVAL_MS))
        .min(call.now);
    let from =
        time_parameter("starttime")?.unwrap_or(Timestamp(until.0.saturating_sub(INTERVAL_MS)));

    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        let usage = |pool: &PoolRecord| {
            let core_ms = core_ms(cluster, pool, from..until, None);
            let usage = PoolCoreUsage {
                pool: pool.id.clone(),
                vm_size: pool.spec.vm_size.clone(),
                core_ms,
            };
            (core_ms > 0).then_some(usage)
        };
        lookup::map_pools(cluster, call.account, cursor, limit, filter.as_ref(), usage)
    });

    Ok(page_response(call, "poolusagemetrics", page.await?, |object, usage| {
        object.text("poolId", usage.pool.as_str());
        object.time("startTime", from);
        object.time("endTime", until);
        object.text("vmSize", &usage.vm_size);
        object.fraction("totalCoreHours", usage.core_ms as f64 / HOUR_MS);
    }))
}

/// Lifetime statistics of all of the account's pools together.
pub async fn lifetime(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let sum = |cluster: &Cluster| {
        let pools = cluster.pools(call.account, None);
        let per_pool = pools.map(|pool| (pool.created, dedicated_core_ms(cluster, pool, call.now)));
        per_pool.fold((call.now, 0), |(first, sum), (created, core_ms)| {
            (first.min(created), sum + core_ms)
        })
    };
    let (since, core_ms) = call.read(sum).await?;

    let url = format!("{}/lifetimepoolstats", call.base);
    Ok(resource_response(call, "poolstats/@Element", |object| {
        write_stats(object, &url, since, call.now, core_ms)
    }))
}

/// Writes a pool's `stats` if the request asks for them.
pub fn expand_stats(object: &mut ObjectWriter, call: &BatchCall<'_>, pool: &PoolRecord) {
    if call.query.expands_stats().unwrap_or(false) {
        let core_ms = call.api.engine.read(|cluster| dedicated_core_ms(cluster, pool, call.now));
        let url = format!("{}/pools/{}/stats", call.base, pool.id);
        object.object("stats", |object| write_stats(object, &url, pool.created, call.now, core_ms));
    }
}

fn dedicated_core_ms(cluster: &Cluster, pool: &PoolRecord, now: Timestamp) -> u64 {
    core_ms(cluster, pool, Timestamp(0)..now, Some(true))
}

fn write_stats(
    object: &mut ObjectWriter,
    url: &str,
    since: Timestamp,
    now: Timestamp,
    core_ms: u64,
) {
    let write_times = |object: &mut ObjectWriter| {
        object.time("startTime", since);
        object.time("lastUpdateTime", now.max(since));
    };

    object.text("url", url);
    write_times(object);
    object.object("usageStats", |object| {
        write_times(object);
        object.span("dedicatedCoreTime", Span::from_ms(i64::try_from(core_ms).unwrap_or(i64::MAX)));
    });
}
