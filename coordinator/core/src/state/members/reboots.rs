//! Reboots of workers' machines.
//!
//! | when | then |
//! | --- | --- |
//! | an operator requests a reboot | the host is drained |
//! | the machine is idle | the leader issues the order, and repeats it to the worker |
//! | the worker reports another boot | the host is resumed |
//! | the reboot command fails | the host stays drained, as a fault |
//! | an operator resumes or removes the host | the request ends |
//! | an operator or a failed epilog also drains the host | that drain applies after the reboot |

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::records::{HostRecord, HostState};
use crate::state::reply::{CommandOutcome, MembershipCode, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::protocols::REBOOT_PROTOCOL;
use crate::state::subjects::hosts::drains::PlannedDrain;
use crate::state::subjects::hosts::history::HostEvent;
use crate::state::subjects::hosts::reboots::BootRecord;
pub use crate::state::subjects::hosts::reboots::PendingReboot;
use crate::state::subjects::members::refuse;
use lote_types::model::{BootReport, HostKey, MachineBoot, RebootOrder};

impl Cluster {
    pub fn boot_of(&self, host: HostKey) -> Option<&BootRecord> {
        self.hosts.get(&host)?.boot.as_ref()
    }

    pub fn pending_reboot(&self, host: HostKey) -> Option<&PendingReboot> {
        self.hosts.pending_reboot(host)
    }

    pub fn pending_reboots(&self) -> impl Iterator<Item = (HostKey, &PendingReboot)> {
        self.hosts.pending_reboots()
    }

    /// Whether the worker is connected, and no task runs or can start on its machine.
    pub(crate) fn is_ready_to_reboot(&self, host: HostKey) -> bool {
        let is_idle = |host: HostKey| {
            self.is_draining(host)
                && self.nodes_on_host(host).all(|node| self.attempts_on(node.key).next().is_none())
        };

        self.host(host).is_some_and(|record| record.state == HostState::Joined)
            && self.host_speaks(host, REBOOT_PROTOCOL)
            && is_idle(host)
            && self.other_workers_of_machine(host).all(|other| is_idle(other.key))
    }

    fn other_workers_of_machine(&self, host: HostKey) -> impl Iterator<Item = &HostRecord> {
        let hosts = self.hosts.hosts_of_machine(host).filter_map(|other| self.host(other));
        hosts.filter(move |other| other.key != host && other.state != HostState::Lost)
    }

    pub(in crate::state) fn request_reboot(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        reason: Option<&str>,
    ) -> Reply {
        let name = &self.find_worker(peer)?.name;
        let not_joined =
            || refuse(MembershipCode::MemberNotFound, format!("`{name}` has not joined yet"));
        let record = self.host_by_peer(peer).ok_or_else(not_joined)?;
        let host = record.key;

        let pending = self.pending_reboot(host).cloned();
        if pending.as_ref().is_some_and(|reboot| !reboot.is_overdue(context.now)) {
            return Ok(CommandOutcome::Done);
        }
        if let Some(obstacle) = self.reboot_obstacle(record) {
            let message = format!("Lote cannot reboot {name}: {obstacle}.");
            return Err(Refusal::new(RefusalCode::OperationInvalidForCurrentState).because(message));
        }
        if let Some(overdue) = pending {
            self.hosts.store_reboot(context, host, PendingReboot { order: None, ..overdue });
            return Ok(CommandOutcome::Done);
        }

        let planned = self.planned_drain(host).filter(|drain| !drain.has_begun);
        let drain_afterwards = planned.or_else(|| self.displaced_plan(host)).cloned();
        let reason =
            reason.map_or_else(|| "reboot".to_owned(), |reason| format!("reboot: {reason}"));
        self.plan_drain(context, peer, context.now, &reason)?;
        self.hosts.store_reboot(context, host, PendingReboot { order: None, drain_afterwards });
        Ok(CommandOutcome::Done)
    }

    fn reboot_obstacle(&self, host: &HostRecord) -> Option<String> {
        let obstacle = match self.boot_of(host.key) {
            _ if host.state == HostState::Lost => "its worker does not answer",
            _ if !self.host_speaks(host.key, REBOOT_PROTOCOL) => {
                return Some(StoredMessage::WorkerTooOldToReboot.text(self.version()));
            }
            None => {
                "its worker has not reported the machine's boot; try again in a minute, or read \
                 the worker's log"
            }
            Some(record) if !record.boot.has_reboot_command => {
                "its worker has no reboot command; start the worker with --reboot-command \
                 'systemctl reboot'"
            }
            Some(_) => {
                let name = &self
                    .other_workers_of_machine(host.key)
                    .find(|other| !self.is_draining(other.key))?
                    .name;
                return Some(format!(
                    "the worker {name} takes tasks on the same machine; run `lote host drain \
                     {name}` first"
                ));
            }
        };

        Some(obstacle.to_owned())
    }

    pub(in crate::state) fn issue_reboot(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
    ) -> Reply {
        let mut reboot = self.pending_reboot(host).ok_or(RefusalCode::Fenced)?.clone();
        if reboot.order.is_some() || !self.is_ready_to_reboot(host) {
            return Err(RefusalCode::Fenced.into());
        }

        let boot = self.boot_of(host).ok_or(RefusalCode::Fenced)?.boot.id;
        reboot.order = Some(RebootOrder { boot, issued: context.now });
        self.hosts.store_reboot(context, host, reboot);
        self.hosts.record_event(context, host, HostEvent::RebootIssued);
        Ok(CommandOutcome::Done)
    }

    /// Whether the report would change anything. The time of a boot does not count, because it
    /// moves when the clock is set.
    pub(crate) fn is_new_boot_report(&self, host: HostKey, report: &BootReport) -> bool {
        match report {
            BootReport::Running(new) => self.boot_of(host).is_none_or(|stored| {
                stored.boot.id != new.id || stored.boot.has_reboot_command != new.has_reboot_command
            }),
            BootReport::RebootFailed { order, .. } => {
                self.pending_reboot(host).is_some_and(|reboot| reboot.order == Some(*order))
            }
        }
    }

    pub(in crate::state) fn apply_boot_report(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        report: &BootReport,
    ) -> Reply {
        if self.host(host).is_none() || !self.is_new_boot_report(host, report) {
            return Err(RefusalCode::Fenced.into());
        }

        match report {
            BootReport::Running(boot) => self.record_boot(context, host, boot),
            BootReport::RebootFailed { reason, .. } => self.fail_reboot(context, host, reason),
        }
        Ok(CommandOutcome::Done)
    }

    fn record_boot(&mut self, context: &mut ApplyContext, host: HostKey, boot: &MachineBoot) {
        let has_rebooted = self.hosts.record_boot(context, host, boot);
        if !has_rebooted {
            return;
        }

        let reboot = self.hosts.take_reboot(context, host);
        let was_requested = reboot.as_ref().is_some_and(|reboot| reboot.order.is_some());
        self.hosts.record_event(
            context,
            host,
            HostEvent::Rebooted { kernel: boot.kernel.clone(), was_requested },
        );
        if let Some(reboot) = reboot {
            let drain = reboot.drain_afterwards.map(|drain| drain.restored_at(context.now));
            self.replace_drain(context, host, drain);
        }
    }

    /// Called after a restore or recovery, because an operator may have taken a request back in the
    /// state that was lost.
    pub(super) fn cancel_reboots(&mut self, context: &mut ApplyContext) {
        let hosts: Vec<HostKey> = self.pending_reboots().map(|(host, _)| host).collect();
        for host in hosts {
            self.fail_reboot(context, host, "its reboot was cancelled by a restore of the cluster");
        }
    }

    fn fail_reboot(&mut self, context: &mut ApplyContext, host: HostKey, reason: &str) {
        self.hosts.take_reboot(context, host);
        self.replace_drain(context, host, Some(PlannedDrain::for_fault(context.now, reason)));
    }

    /// Sets a drain aside until the host has rebooted. Returns false if no reboot is pending.
    pub(super) fn drain_after_reboot(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        drain: &PlannedDrain,
    ) -> bool {
        let Some(reboot) = self.pending_reboot(host) else { return false };
        let reboot = PendingReboot { order: reboot.order, drain_afterwards: Some(drain.clone()) };
        self.hosts.store_reboot(context, host, reboot);
        true
    }

    /// Whether the host stays drained until an operator resumes it, even after a pending reboot.
    pub(crate) fn stays_drained(&self, host: HostKey) -> bool {
        match self.pending_reboot(host) {
            Some(reboot) => reboot.drain_afterwards.as_ref().is_some_and(|drain| drain.has_begun),
            None => self.has_lasting_drain(host),
        }
    }
}
