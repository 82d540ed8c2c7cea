//! Drains that can end by themselves: those for a failed health check or prolog.
//!
//! A failed prolog may be the fault of the machine or of the job's owner, who is over a quota, say.
//! What happens next tells which:
//!
//! - The host is in service. If a prolog fails, the host is drained on suspicion.
//! - The host is under suspicion.
//!   - If that task starts elsewhere, or another user's prolog fails here, the drain lasts.
//!   - If the same user's prolog fails on another host, that job is held, and both hosts return
//!     *on trial*.
//! - The host is on trial.
//!   - If a prolog passes, the trial of that user's hosts ends.
//!   - If another user's prolog fails, the hosts get lasting drains, and the held jobs are
//!     released.
//!
//! Failures count by user, as several jobs of one user would otherwise drain one host each. Only an
//! operator ends a *lasting* drain, and a host with one has no record here.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::reply::{CommandOutcome, RefusalCode, Reply};
use crate::state::subjects::hosts::drains::{HookFaults, PlannedDrain, PrologFailure};
use lote_types::model::{
    DeallocationOption, HookReport, HostKey, NodeKey, SchedulingState, TaskKey,
};
use lote_types::spec::ClusterHold;

impl Cluster {
    /// Whether the host takes no tasks until an operator acts.
    pub fn has_lasting_drain(&self, host: HostKey) -> bool {
        self.is_draining(host)
            && self.hosts.hook_faults(host).and_then(HookFaults::drain_reason).is_none()
    }

    /// The failed prolog for which the host is under suspicion or on trial.
    pub fn prolog_failure(&self, host: HostKey) -> Option<&PrologFailure> {
        self.hosts.hook_faults(host)?.prolog.as_ref()
    }

    pub(super) fn displaced_plan(&self, host: HostKey) -> Option<&PlannedDrain> {
        self.hosts.hook_faults(host)?.displaced_plan.as_ref()
    }

    /// Whether a hook's report would change anything.
    pub fn is_new_hook_report(&self, host: HostKey, report: &HookReport) -> bool {
        let is_unhealthy =
            self.hosts.hook_faults(host).is_some_and(|faults| faults.health.is_some());
        match report {
            _ if self.host(host).is_none() || self.has_lasting_drain(host) => false,
            HookReport::Healthy => is_unhealthy,
            HookReport::Unhealthy { .. } => !is_unhealthy,
            HookReport::PrologFailed { .. } => true,
        }
    }

    pub(in crate::state) fn apply_hook_report(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        report: &HookReport,
    ) -> Reply {
        if !self.is_new_hook_report(host, report) {
            return Err(RefusalCode::Fenced.into());
        }

        match report {
            HookReport::Healthy | HookReport::Unhealthy { .. } => {
                self.change_hook_faults(context, host, |faults| {
                    faults.health = report.failure().map(str::to_owned)
                });
            }
            HookReport::PrologFailed { task, reason } => {
                let job = self.task(*task).ok_or(RefusalCode::Fenced)?.job;
                let owner = self.owner(job).map(str::to_owned);
                let failure = PrologFailure {
                    job,
                    task: *task,
                    owner,
                    reason: reason.clone(),
                    is_on_trial: false,
                };
                self.handle_prolog_failure(context, host, failure);
            }
        }

        Ok(CommandOutcome::Done)
    }

    fn handle_prolog_failure(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        mut failure: PrologFailure,
    ) {
        if let Some(earlier) =
            self.prolog_failure(host).filter(|earlier| earlier.owner != failure.owner)
        {
            let faulty_hosts = self.hosts_with_prolog_failure(|other| {
                other.owner == earlier.owner || other.owner == failure.owner
            });
            return self.drain_faulty_hosts(context, &faulty_hosts);
        }

        let earlier_hosts = self.hosts_with_prolog_failure(|other| other.owner == failure.owner);
        let hold = self.job(failure.job).and_then(|job| job.cluster_hold());
        // The tasks of an array may still fail after their job was held.
        failure.is_on_trial = hold.is_some() || earlier_hosts.iter().any(|other| *other != host);

        if failure.is_on_trial {
            self.set_cluster_hold(
                context,
                failure.job,
                hold.or(Some(ClusterHold::PrologFailed(host))),
            );
            for other in earlier_hosts.into_iter().filter(|other| *other != host) {
                self.change_hook_faults(context, other, |faults| {
                    faults.prolog.iter_mut().for_each(|earlier| earlier.is_on_trial = true);
                });
            }
        }

        self.change_hook_faults(context, host, |faults| faults.prolog = Some(failure));
    }

    /// Called when a task or subtask starts, which its worker reports only after the prolog has
    /// passed.
    pub(in crate::state) fn on_prolog_passed(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        task: TaskKey,
    ) {
        if !self.hosts.has_hook_faults() {
            return;
        }

        let host_failure = self.node(node).and_then(|node| self.prolog_failure(node.host));
        if let Some(trial) = host_failure.filter(|failure| failure.is_on_trial) {
            for host in self.hosts_with_prolog_failure(|other| other.owner == trial.owner) {
                self.change_hook_faults(context, host, |faults| faults.prolog = None);
            }
        }

        let faulty_hosts =
            self.hosts_with_prolog_failure(|failure| failure.task == task && !failure.is_on_trial);
        self.drain_faulty_hosts(context, &faulty_hosts);
    }

    fn hosts_with_prolog_failure(
        &self,
        predicate: impl Fn(&PrologFailure) -> bool,
    ) -> Vec<HostKey> {
        let matching = self
            .hosts
            .all_hook_faults()
            .filter(|(_, faults)| faults.prolog.as_ref().is_some_and(&predicate));
        matching.map(|(host, _)| host).collect()
    }

    /// Concludes that the failed prologs were the fault of these hosts.
    fn drain_faulty_hosts(&mut self, context: &mut ApplyContext, hosts: &[HostKey]) {
        for host in hosts {
            let Some(failure) = self.prolog_failure(*host).cloned() else { continue };
            // Ignore the result: the call fails only if the host is being removed.
            let _ = self.drain_failed_host(context, *host, &failure.reason);
            if failure.is_on_trial {
                self.release_jobs_held_at(context, *host);
            }
        }
    }

    /// Changes a host's faults, and begins or ends its drain to match.
    fn change_hook_faults(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        change: impl FnOnce(&mut HookFaults),
    ) {
        let mut faults = self.hosts.hook_faults(host).cloned().unwrap_or_default();
        let reason_before = faults.drain_reason().cloned();
        change(&mut faults);

        match faults.drain_reason().cloned() {
            reason if reason == reason_before => {}
            Some(reason) => {
                if reason_before.is_none() {
                    let disabled = self
                        .nodes_on_host(host)
                        .filter(|node| node.scheduling == SchedulingState::Disabled);
                    faults.disabled_nodes = disabled.map(|node| node.key).collect();
                    faults.displaced_plan = self.planned_drain(host).cloned();
                }
                self.replace_drain(
                    context,
                    host,
                    Some(PlannedDrain::for_fault(context.now, &reason)),
                );
            }
            None => {
                let plan = faults.displaced_plan.take().map(|plan| plan.restored_at(context.now));
                self.replace_drain(context, host, plan);
                for node in std::mem::take(&mut faults.disabled_nodes) {
                    // Ignore the refusal for a node that has left or is still disabled.
                    let _ =
                        self.disable_scheduling(context, node, DeallocationOption::TaskCompletion);
                }
            }
        }

        let has_lasting_drain = self.is_draining(host) && faults.drain_reason().is_none();
        if has_lasting_drain || faults == HookFaults::default() {
            self.clear_hook_faults(context, host);
        } else {
            self.hosts.set_hook_faults(context, host, Some(faults));
        }
    }

    pub(super) fn replace_drain(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        drain: Option<PlannedDrain>,
    ) {
        let Some(peer) = self.host(host).map(|host| host.peer.clone()) else { return };
        if self
            .set_maintenance(context, &peer, drain.as_ref().is_some_and(|drain| drain.has_begun))
            .is_ok()
        {
            self.set_drain(context, host, drain);
        }
    }

    /// Leaves the host as it is, drained or not: an operator or a lasting fault has decided about
    /// it.
    pub(in crate::state) fn clear_hook_faults(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
    ) {
        self.hosts.set_hook_faults(context, host, None);
    }
}
