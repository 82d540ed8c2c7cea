//! Writes a pool as response JSON (`pools-and-nodes.md` §4).

use super::{write_metadata, write_packages, write_start_task};
use crate::api::batch::json_writer::{ObjectWriter, name_value};
use crate::api::batch::record_copies::BatchPoolView;
use lote_core::state::pools::autoscale::ScalingRun;
use lote_types::model::{AllocationState, FillType, JobOrder, Span};
use lote_types::spec::{AutoScale, PoolSpec};

/// API versions before this one call slots `maxTasksPerNode`.
const TASK_SLOTS_SINCE: &str = "2020-09-01";

fn slots_name(version: &str) -> &'static str {
    if version < TASK_SLOTS_SINCE { "maxTasksPerNode" } else { "taskSlotsPerNode" }
}

pub fn write(object: &mut ObjectWriter, base: &str, version: &str, pool: &BatchPoolView) {
    let record = &pool.record;
    object.text("id", record.id.as_str());
    object.text("url", &format!("{base}/pools/{}", record.id));
    object.text("eTag", &record.version.etag_text());
    object.time("lastModified", record.version.modified);
    object.time("creationTime", record.created);

    object.text("state", record.state.as_str());
    object.time("stateTransitionTime", record.state_changed);
    object.text("allocationState", record.allocation.as_str());
    object.time("allocationStateTransitionTime", record.allocation_changed);

    write_settings(object, version, &record.spec);
    // Resize errors are shown only while the pool is steady (§4.3).
    if record.allocation == AllocationState::Steady {
        object.list("resizeErrors", &record.resize_errors, |object, error| {
            object.text("code", &error.code);
            object.text("message", &error.message);
            object.list("values", &error.values, name_value);
        });
    }

    object.count("currentDedicatedNodes", pool.current_dedicated.into());
    object.count("currentLowPriorityNodes", pool.current_low_priority.into());
    write_targets(object, &record.spec);
    write_auto_scale(object, pool.scaling.settings.as_ref());
    if let Some(run) = &pool.scaling.last_run {
        object.object("autoScaleRun", |object| write_run(object, run));
    }
}

/// Writes the spec of an auto pool, which is created for jobs.
pub(crate) fn write_spec(object: &mut ObjectWriter, version: &str, spec: &PoolSpec) {
    write_settings(object, version, spec);
    if spec.auto_scale.is_none() {
        write_targets(object, spec);
    }
    write_auto_scale(object, spec.auto_scale.as_ref());
}

fn write_targets(object: &mut ObjectWriter, spec: &PoolSpec) {
    object.count("targetDedicatedNodes", spec.target_dedicated.into());
    object.count("targetLowPriorityNodes", spec.target_low_priority.into());
}

/// Writes the properties of a pool's spec, except its size.
fn write_settings(object: &mut ObjectWriter, version: &str, spec: &PoolSpec) {
    object.maybe_text("displayName", spec.display_name.as_deref());
    object.text("vmSize", &spec.vm_size);
    object.span("resizeTimeout", spec.resize_timeout);
    object.boolean("enableInterNodeCommunication", spec.inter_node_communication);
    if let Some(task) = &spec.start_task {
        write_start_task(object, task);
    }

    object.count(slots_name(version), spec.task_slots_per_node.into());
    object.object("taskSchedulingPolicy", |object| {
        object.text("nodeFillType", fill_type_text(spec.fill_type));
        object.text("jobDefaultOrder", job_order_text(spec.job_order));
    });

    write_packages(object, &spec.packages);
    write_metadata(object, &spec.metadata);
    object.echo(spec.others.text().as_str());
}

fn write_auto_scale(object: &mut ObjectWriter, settings: Option<&AutoScale>) {
    object.boolean("enableAutoScale", settings.is_some());
    if let Some(settings) = settings {
        object.text("autoScaleFormula", &settings.formula);
        let interval_ms = i64::try_from(settings.interval_ms).unwrap_or(i64::MAX);
        object.span("autoScaleEvaluationInterval", Span::from_ms(interval_ms));
    }
}

/// Writes the result of evaluating an autoscale formula.
pub(crate) fn write_run(object: &mut ObjectWriter, run: &ScalingRun) {
    object.time("timestamp", run.at);
    object.text("results", &run.results);
    if let Some(error) = &run.error {
        object.object("error", |object| {
            object.text("code", &error.code);
            object.text("message", &error.message);
            let values = [("Message".to_owned(), error.detail.clone())];
            object.list("values", &values, name_value);
        });
    }
}

fn fill_type_text(fill_type: FillType) -> &'static str {
    match fill_type {
        FillType::Spread => "spread",
        FillType::Pack => "pack",
    }
}

fn job_order_text(order: JobOrder) -> &'static str {
    match order {
        JobOrder::None => "none",
        JobOrder::CreationTime => "creationtime",
    }
}
