//! Applies the reports of nodes on the starts and ends of attempts.

use super::attempt_ends::clamp;
use super::{LatestRun, RunRecordKind};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::events::TaskEventKind;
use crate::state::records::{AwaitedEnd, TaskPlace};
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use lote_types::model::{AttemptOutcome, NodeKey, Producer, TaskKey, Timestamp};
use lote_types::protocol::host::AttemptReport;
use std::collections::BTreeMap;

impl Cluster {
    /// Checks that a task's attempt may still write output: its result would still be accepted, and
    /// `peer` is the host of its node.
    pub(in crate::state) fn check_producer(
        &self,
        producer: &Producer,
        peer: &str,
    ) -> Result<(), Refusal> {
        let host =
            self.pools.node(producer.node).and_then(|node| self.hosts.get(&node.record.host));
        let is_node_host = host.is_some_and(|host| host.record.peer == peer);
        let run = self.run_on(producer.node, producer.attempt).filter(LatestRun::accepts_result);
        if is_node_host && run.is_some_and(|run| run.kind == RunRecordKind::Task) {
            Ok(())
        } else {
            Err(RefusalCode::Fenced.into())
        }
    }

    pub(in crate::state) fn apply_reports(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        reports: &[AttemptReport],
    ) -> Reply {
        context.spend_all(reports.len())?;
        if !self.pools.has_node(node) {
            return Err(RefusalCode::NodeNotFound.into());
        }

        // Apply ends first, so that a slot reused within one report is free before it is taken
        // again. If the report has separate entries for an attempt's start and end, the start time
        // is applied with the end.
        let has_ends = reports.iter().any(|report| report.end.is_some());
        let starts = || reports.iter().filter(|report| report.end.is_none());
        let start_times: BTreeMap<_, _> =
            starts().filter(|_| has_ends).map(|report| (report.attempt, report.started)).collect();
        for report in reports.iter().filter(|report| report.end.is_some()) {
            let started_at =
                report.started.or_else(|| start_times.get(&report.attempt).copied().flatten());
            self.apply_report(context, node, report, started_at);
        }

        for report in starts() {
            self.apply_report(context, node, report, report.started);
        }

        Ok(CommandOutcome::Done)
    }

    fn apply_report(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        report: &AttemptReport,
        started_at: Option<Timestamp>,
    ) {
        let run =
            self.run_on(node, report.attempt).filter(|run| run.is_held || run.accepts_result());
        match run.map(|run| run.kind) {
            Some(RunRecordKind::Task) => self.report_task(context, node, report, started_at),
            Some(RunRecordKind::Chore) => self.report_chore(context, report),
            Some(RunRecordKind::Subtask) => self.report_subtask(context, report),
            None => {}
        }
    }

    /// Applies a report on a task's current attempt. `began` is the attempt's start time, from this
    /// or another entry of the report.
    fn report_task(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        report: &AttemptReport,
        began: Option<Timestamp>,
    ) {
        let Some(task) = self.tasks.get(report.attempt.task) else { return };
        let key = task.key;

        match (task.place, task.ending, &report.end) {
            (_, Some(AwaitedEnd::Closed), Some(_)) => {
                // Record the start time of a Slurm job that was cancelled before its start was
                // reported, so that `sacct` shows the run.
                let started = report
                    .started
                    .min(task.ended)
                    .filter(|_| self.is_slurm_task(key))
                    .map(|at| at.max(task.created));
                self.change_task(context, key, |task| {
                    (task.ending, task.started) = (None, task.started.or(started))
                });
            }
            (_, Some(AwaitedEnd::Closed), None) => {}
            // The node was already asked to return the attempt and will report its end.
            (
                TaskPlace::Assigned { .. } | TaskPlace::Preparing { .. },
                Some(AwaitedEnd::Requeue | AwaitedEnd::Recover | AwaitedEnd::Again),
                None,
            ) => {}
            // Ignore a start that would exceed the node's slots; the attempt's end is still
            // accepted.
            (
                TaskPlace::Assigned { at, .. } | TaskPlace::Preparing { at, launched: true, .. },
                _,
                None,
            ) if self.has_slots_to_start(node, task.slots) => {
                self.attempt_started(context, key, node, at, began);
            }
            (
                TaskPlace::Assigned { at, .. } | TaskPlace::Preparing { at, launched: true, .. },
                _,
                Some(end),
            ) => {
                let started_at = clamp(began.unwrap_or(end.at), at, context.now);
                // An attempt that never started ends without passing through the running state.
                let began = report.started.is_some()
                    || matches!(end.outcome, AttemptOutcome::Exited { .. });
                self.attempt_ended(context, key, node, began.then_some(started_at), end);
            }
            (TaskPlace::Coordinating { launched: true, .. }, _, None) => {
                self.gang_started(context, key, node);
            }
            (TaskPlace::Coordinating { launched: true, .. }, _, Some(end)) => {
                let started_at = report.started.or(began).map(|at| at.min(context.now));
                self.command_ended(context, key, node, started_at, end);
            }
            (TaskPlace::Running { .. }, _, Some(end)) => {
                self.command_ended(context, key, node, None, end)
            }
            (TaskPlace::Ready | TaskPlace::Waiting { .. }, Some(AwaitedEnd::Lost), Some(end))
                if !end.outcome.is_cut_short() =>
            {
                let started_at = task.started.filter(|_| began.is_none());
                let started_at = started_at
                    .unwrap_or(began.unwrap_or(end.at).min(context.now))
                    .max(task.created);
                self.undo_past_time(context, key);
                self.tasks.undo_restart(context, key);
                self.attempt_ended(context, key, node, Some(started_at), end);
            }
            _ => {}
        }
    }

    /// Records that a multi-node task's own command has started on the primary node.
    pub(super) fn gang_started(&mut self, context: &mut ApplyContext, key: TaskKey, node: NodeKey) {
        let now = context.now;
        self.record_start(context, node, key);
        self.change_task(context, key, |task| task.move_to(TaskPlace::Running { node }, now));
        self.emit_task_event(context, key, TaskEventKind::Start);
    }

    fn has_slots_to_start(&self, node: NodeKey, slots: u16) -> bool {
        self.pools.node(node).is_some_and(|node| {
            node.load.running_slots.saturating_add(slots.into()) <= u32::from(node.record.slots)
        })
    }

    pub(super) fn attempt_started(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        node_key: NodeKey,
        assigned_at: Timestamp,
        started: Option<Timestamp>,
    ) {
        self.record_start(context, node_key, key);
        let now = context.now;
        let started = clamp(started.unwrap_or(now), assigned_at, now);
        self.change_task(context, key, |task| {
            task.move_to(TaskPlace::Running { node: node_key }, now);
            task.started = Some(started);
            if task.ending == Some(AwaitedEnd::Recall) {
                task.ending = None;
            }
        });

        self.emit_task_event(context, key, TaskEventKind::Start);
    }

    /// Records that a task or subtask started on a node.
    pub(in crate::state) fn record_start(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        task: TaskKey,
    ) {
        let Some(record) = self.pools.record_task_start(context, node, task) else { return };
        if record.tasks_run == 1 {
            let host = record.host;
            self.record_allocation_use(context, host);
        }
        self.on_prolog_passed(context, node, task);
    }
}
