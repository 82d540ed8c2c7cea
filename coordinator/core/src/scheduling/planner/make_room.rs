//! Chooses running tasks to preempt for a task that fits nowhere: on each machine the lowest priority first, then the
//! youngest. A victim must hold a resource that the waiting task lacks. Resources of tasks that are already ending
//! count as free, to avoid needless preemptions.

use super::Planner;
use super::machines::SiteIndex;
use super::order::Turn;
use crate::state::planning::WaitingTask;
use crate::state::preemption::Victim;
use lote_types::model::{AttemptRef, HostKey, JobKey, Resources, TaskKey};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of waiting tasks for which one plan seeks tasks to preempt. Each search reads all claims on the suitable machines.
const LOOKS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Victims {
    pub by_waiter: BTreeMap<JobKey, Vec<AttemptRef>>,
    chosen: BTreeSet<TaskKey>,
    /// The claims that this plan already counts as released.
    released: BTreeSet<(HostKey, TaskKey)>,
    looks: usize,
}

/// The preemptions that would make a task fit on one site (node).
struct Clearing {
    site: SiteIndex,
    victims: Vec<Victim>,
    /// The tasks that must end first (victims, and tasks that are already ending), and the sum of their claims.
    leaving: Vec<TaskKey>,
    freed: Resources,
}

impl<'a> Planner<'a> {
    /// Chooses victims on as many sites as the task needs, and returns these sites; `None` if too few tasks can be preempted.
    pub(super) fn clear_sites(&mut self, turn: Turn, task: &WaitingTask<'a>) -> Option<Vec<SiteIndex>> {
        self.victims.looks += 1;
        if self.victims.looks > LOOKS_MAX {
            return None;
        }
        let sites = self.machines.suitable(&self.pools[turn.pool], turn.pool, task);
        let sites = sites.filter(|site| !self.machines.is_restricted(*site));
        let mut clearings: Vec<Clearing> = sites.filter_map(|site| self.clearing(task, site)).collect();
        clearings.sort_by_key(|clearing| {
            let hardest = clearing.victims.last();
            (
                hardest.map(|victim| victim.priority),
                clearing.victims.len(),
                hardest.map(|victim| Reverse(victim.started)),
            )
        });
        let clearings = clearings.get(..task.machines.into())?;
        for Clearing { site, victims, leaving, freed } in clearings {
            let machine = self.machines.machine_mut(*site);
            machine.taken = machine.taken.minus(freed);
            self.victims.released.extend(leaving.iter().map(|task| (machine.host, *task)));
            for victim in victims.iter().filter(|victim| self.victims.chosen.insert(victim.attempt.task)) {
                self.victims.by_waiter.entry(turn.job).or_default().push(victim.attempt);
            }
        }
        Some(clearings.iter().map(|clearing| clearing.site).collect())
    }

    fn clearing(&self, task: &WaitingTask, site: SiteIndex) -> Option<Clearing> {
        let (node, machine) = (self.machines.node(site), self.machines.machine(site));
        let mut clearing =
            Clearing { site, victims: Vec::new(), leaving: Vec::new(), freed: Resources::default() };
        let mut candidates = Vec::new();
        for (holder, claim) in self.cluster.claims_on_machine(machine.host) {
            if self.victims.released.contains(&(machine.host, holder.key)) {
                continue;
            }
            if holder.is_leaving_node() || self.victims.chosen.contains(&holder.key) {
                clearing.add(holder.key, &claim);
            } else if let Some(victim) = self.cluster.victim_for(holder.attempt_ref(), task.record.job) {
                candidates.extend((self.now >= victim.earliest()).then_some((victim, claim)));
            }
        }
        candidates.sort_by_key(|(victim, _)| (victim.priority, Reverse(victim.started), victim.attempt));
        let missing =
            |freed: &Resources| task.claim(node).minus(&node.has.minus(&machine.taken.minus(freed)));
        for (victim, claim) in candidates {
            if missing(&clearing.freed.plus(&claim)) != missing(&clearing.freed) {
                clearing.add(victim.attempt.task, &claim);
                clearing.victims.push(victim);
            }
        }
        missing(&clearing.freed).is_nothing().then_some(clearing)
    }
}

impl Clearing {
    fn add(&mut self, task: TaskKey, claim: &Resources) {
        self.leaving.push(task);
        self.freed = self.freed.plus(claim);
    }
}
