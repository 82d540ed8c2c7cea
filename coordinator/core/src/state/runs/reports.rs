//! Applies the reports of nodes on the starts and ends of attempts.

use super::ends::clamp;
use super::{Run, RunKind};
use crate::state::cluster::Cluster;
use crate::state::records::{Ending, RecentTask, TaskPlace};
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::step::Step;
use crate::state::tasks::task_events::TaskEventKind;
use lote_types::model::{AttemptOutcome, NodeKey, Producer, TaskKey, Timestamp};
use lote_types::protocol::host::AttemptReport;
use std::collections::BTreeMap;

/// Maximum number of recent tasks in a node's record.
const RECENT_MAX: usize = 10;

impl Cluster {
    /// Checks that a task's attempt may still write output: its result would still be accepted, and
    /// `peer` is the host of its node.
    pub(in crate::state) fn check_producer(
        &self,
        producer: &Producer,
        peer: &str,
    ) -> Result<(), Refusal> {
        let host = self.nodes.get(producer.node).and_then(|node| self.hosts.get(&node.record.host));
        let is_its_host = host.is_some_and(|host| host.record.peer == peer);
        let run = self.run_on(producer.node, producer.attempt).filter(Run::accepts_result);
        if is_its_host && run.is_some_and(|run| run.kind == RunKind::Task) {
            Ok(())
        } else {
            Err(RefusalCode::Fenced.into())
        }
    }

    pub(in crate::state) fn report(
        &mut self,
        step: &mut Step,
        node: NodeKey,
        reports: &[AttemptReport],
    ) -> Reply {
        step.spend_all(reports.len())?;
        if !self.nodes.contains_key(node) {
            return Err(RefusalCode::NodeNotFound.into());
        }

        // Apply ends first, so that a slot reused within one report is free before it is taken
        // again. If the report has separate entries for an attempt's start and end, the start time
        // is applied with the end.
        let has_ends = reports.iter().any(|report| report.end.is_some());
        let starts = || reports.iter().filter(|report| report.end.is_none());
        let started: BTreeMap<_, _> =
            starts().filter(|_| has_ends).map(|report| (report.attempt, report.started)).collect();
        for report in reports.iter().filter(|report| report.end.is_some()) {
            let began = report.started.or_else(|| started.get(&report.attempt).copied().flatten());
            self.report_one(step, node, report, began);
        }

        for report in starts() {
            self.report_one(step, node, report, report.started);
        }

        Ok(Outcome::Done)
    }

    fn report_one(
        &mut self,
        step: &mut Step,
        node: NodeKey,
        report: &AttemptReport,
        began: Option<Timestamp>,
    ) {
        let run =
            self.run_on(node, report.attempt).filter(|run| run.is_held || run.accepts_result());
        match run.map(|run| run.kind) {
            Some(RunKind::Task) => self.report_task(step, node, report, began),
            Some(RunKind::Chore) => self.report_chore(step, report),
            Some(RunKind::Subtask) => self.report_subtask(step, report),
            None => {}
        }
    }

    /// Applies a report on a task's current attempt. `began` is the attempt's start time, from this
    /// or another entry of the report.
    fn report_task(
        &mut self,
        step: &mut Step,
        node: NodeKey,
        report: &AttemptReport,
        began: Option<Timestamp>,
    ) {
        let Some(task) = self.tasks.get(report.attempt.task) else { return };
        let key = task.key;

        match (task.place, task.ending, &report.end) {
            (_, Some(Ending::Closed), Some(_)) => {
                // Record the start time of a Slurm job that was cancelled before its start was
                // reported, so that `sacct` shows the run.
                let started = report
                    .started
                    .min(task.ended)
                    .filter(|_| self.is_of_slurm(key))
                    .map(|at| at.max(task.created));
                self.change_task(step, key, |task| {
                    (task.ending, task.started) = (None, task.started.or(started))
                });
            }
            (_, Some(Ending::Closed), None) => {}
            // The node was already asked to return the attempt and will report its end.
            (
                TaskPlace::Assigned { .. } | TaskPlace::Preparing { .. },
                Some(Ending::Requeue | Ending::Recover | Ending::Again),
                None,
            ) => {}
            (
                TaskPlace::Assigned { at, .. } | TaskPlace::Preparing { at, launched: true, .. },
                _,
                None,
            ) => {
                self.attempt_started(step, key, node, at, began);
            }
            (
                TaskPlace::Assigned { at, .. } | TaskPlace::Preparing { at, launched: true, .. },
                _,
                Some(end),
            ) => {
                let from = clamp(began.unwrap_or(end.at), at, step.now);
                // An attempt that never started ends without passing through the running state.
                let began = report.started.is_some()
                    || matches!(end.outcome, AttemptOutcome::Exited { .. });
                self.attempt_ended(step, key, node, began.then_some(from), end);
            }
            (TaskPlace::Coordinating { launched: true, .. }, _, None) => {
                self.gang_started(step, key, node);
            }
            (TaskPlace::Coordinating { launched: true, .. }, _, Some(end)) => {
                let from = report.started.or(began).map(|at| at.min(step.now));
                self.command_ended(step, key, node, from, end);
            }
            (TaskPlace::Running { .. }, _, Some(end)) => {
                self.command_ended(step, key, node, None, end)
            }
            (TaskPlace::Ready | TaskPlace::Waiting { .. }, Some(Ending::Lost), Some(end))
                if !end.outcome.is_cut_short() =>
            {
                let from = task.started.filter(|_| began.is_none());
                let from = from.unwrap_or(began.unwrap_or(end.at).min(step.now)).max(task.created);
                self.take_back_past_time(step, key);
                self.take_back_restart(step, key);
                self.attempt_ended(step, key, node, Some(from), end);
            }
            _ => {}
        }
    }

    /// Records that a multi-node task's own command has started on the primary node.
    pub(super) fn gang_started(&mut self, step: &mut Step, key: TaskKey, node: NodeKey) {
        let now = step.now;
        self.note_start(step, node, key);
        self.change_task(step, key, |task| task.move_to(TaskPlace::Running { node }, now));
        self.tell_task(step, key, TaskEventKind::Start);
    }

    fn attempt_started(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        node_key: NodeKey,
        assigned: Timestamp,
        started: Option<Timestamp>,
    ) {
        let slots = self.tasks.get(key).map_or(0, |task| u32::from(task.slots));
        let Some(node) = self.nodes.get(node_key) else { return };
        if node.load.running_slots.saturating_add(slots) > u32::from(node.record.slots) {
            // Ignore a start that would exceed the node's slots; the attempt's end is still
            // accepted.
            return;
        }

        self.note_start(step, node_key, key);
        let now = step.now;
        let started = clamp(started.unwrap_or(now), assigned, now);
        self.change_task(step, key, |task| {
            task.move_to(TaskPlace::Running { node: node_key }, now);
            task.started = Some(started);
            if task.ending == Some(Ending::Recall) {
                task.ending = None;
            }
        });

        self.tell_task(step, key, TaskEventKind::Start);
    }

    /// Records that a task or subtask started on a node.
    pub(in crate::state) fn note_start(&mut self, step: &mut Step, node: NodeKey, task: TaskKey) {
        let Some(record) = self.nodes.get_mut(node).map(|node| &mut node.record) else { return };
        record.tasks_run = record.tasks_run.saturating_add(1);
        record.recent.push_front(RecentTask { task });
        record.recent.truncate(RECENT_MAX);
        step.node_rows.insert(node);
        self.note_passed_prolog(step, node, task);
    }
}
