//! Replaces the coordinator's polls of its peers, and the code that gathers the facts for a status.

use super::log::Membership;
use super::machine::ProcessId;
use super::planted_bugs;
use super::simulation::{Event, Simulation};
use crate::world::peer;
use lote_coordinator::api::native::cluster::health::{CoordinatorHealth, HealthInputs};
use lote_coordinator::chunks::census::{Evidence, Holder, StoreEpoch, VoterProgress};
use lote_coordinator::replication::MemberId;
use lote_types::protocol::coordinator_health::{CoordinatorCondition, CopiesHealth};

const POLL_INTERVAL_MS: u64 = 1_000;

/// What a coordinator has said about itself.
#[derive(Debug, Clone, Copy)]
pub struct Poll {
    pub epoch: StoreEpoch,
    report: CopiesHealth,
    /// `None` for the coordinator that asks.
    progress: Option<VoterProgress>,
}

impl Simulation {
    pub fn poll_periodically(&mut self, id: ProcessId) {
        if !self.is_running(id) {
            return;
        }

        self.poll_peers(id.member, true);
        self.schedule(POLL_INTERVAL_MS, Event::PollPeers(id));
        if self.now_ms() < self.settings.calm_until_ms {
            self.check_no_false_alarm(id.member);
        }
    }

    /// A request for the status does not wait for the peers that are known to be silent.
    pub fn poll_peers(&mut self, member: MemberId, includes_silent: bool) {
        let earlier_polls = &self.processes[&member].polls;
        let poll = |other: MemberId| {
            let earlier = earlier_polls.get(&other);
            let is_asked = includes_silent || !matches!(earlier, Some(None));
            if !is_asked || !self.can_reach(member, other) {
                return None;
            }

            let progress = VoterProgress::after_report(
                earlier.and_then(|earlier| earlier.as_ref()?.progress),
                planted_bugs::applied(self.bug, self.applied(other)),
                self.applied(member),
                self.now_ms(),
            );
            Some(Poll { progress: Some(progress), ..self.own_report(other) })
        };

        let membership = self.known_membership(member);
        let others = membership.holders().filter(|other| *other != member);
        let polls = others.map(|other| (other, poll(other))).collect();
        self.processes.get_mut(&member).expect("a running process").polls = polls;
    }

    fn own_report(&self, member: MemberId) -> Poll {
        let process = &self.processes[&member];
        let epoch = planted_bugs::epoch(self.bug, process.epoch);
        Poll { epoch, report: process.report, progress: None }
    }

    /// What `member` has last heard of `other`, which may be itself.
    fn last_report(&self, member: MemberId, other: MemberId) -> Option<Poll> {
        if other == member {
            return Some(self.own_report(member));
        }
        *self.processes[&member].polls.get(&other)?
    }

    pub fn health_inputs(&self, member: MemberId, is_current: bool) -> HealthInputs {
        let membership = self.known_membership(member);
        let describe = |other: MemberId| {
            let poll = self.last_report(member, other);
            let condition =
                |poll: Poll| CoordinatorCondition { copies: poll.report, ..Default::default() };
            CoordinatorHealth {
                name: other.to_string(),
                is_voter: membership.voters.contains(&other),
                is_staying: membership.staying.contains(&other),
                condition: poll.map(condition),
                progress: poll.and_then(|poll| poll.progress),
                ..CoordinatorHealth::default()
            }
        };

        let coordinators = membership.holders().map(describe);
        let coordinators = coordinators.filter(|health| health.is_voter || health.is_staying);
        HealthInputs::new(coordinators.collect(), self.evidence(member, &membership), is_current)
    }

    fn evidence(&self, member: MemberId, membership: &Membership) -> Evidence {
        let holder = |other: MemberId| {
            let poll = self.last_report(member, other);
            Holder {
                peer: peer(other),
                name: other.to_string(),
                is_staying: membership.staying.contains(&other),
                epoch: poll.map(|poll| poll.epoch),
                report: poll.map(|poll| poll.report),
            }
        };

        Evidence {
            holders_hash: membership.holders_hash(),
            holders: membership.holders().map(holder).collect(),
            copies_per_upload: usize::from(self.known_peers(member).default_copies()),
            count: self.processes[&member].census.last_count().cloned(),
        }
    }
}
