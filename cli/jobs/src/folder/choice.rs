//! Decides from the hosts' answers whether a job runs in place or in a snapshot. Pure.
//!
//! The choice holds for all tasks of the job. Otherwise one sweep could run two versions of the
//! code.

use lote_api::folder::{HostSight, Sights};
use lote_api::submission::Submission;
use lote_types::model::{Demand, is_gpu_type};
use lote_types::protocol::folder::Sight;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Bring {
    #[default]
    Auto,
    Always,
    Never,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    InPlace,
    /// The job runs in place, although on some hosts the path is a different folder. Earlier
    /// releases did the same.
    InCopies,
    /// The job runs in place, only on the hosts that have the folder.
    WhereShared,
    Snapshot,
}

pub fn shares(host: &HostSight) -> bool {
    matches!(host.sight, Sight::Same { .. })
}

pub fn lacks(host: &HostSight) -> bool {
    matches!(host.sight, Sight::Missing | Sight::Other)
}

/// Whether another machine was asked and did not answer.
pub fn is_silent(host: &HostSight) -> bool {
    host.is_silent && !host.is_own
}

/// The properties of a job that the choice depends on.
#[derive(Debug)]
pub struct JobNeeds {
    bring: Bring,
    demand: Demand,
    slots: u16,
    machines: usize,
}

impl JobNeeds {
    pub fn of(submission: &Submission, bring: Bring) -> JobNeeds {
        JobNeeds {
            bring,
            demand: submission.request.clone().unwrap_or_default(),
            slots: submission.slots.unwrap_or(1),
            machines: submission.nodes() as usize,
        }
    }

    /// Whether the host is large enough for a task or one of its ranks, as far as its size is
    /// known.
    pub fn fits(&self, host: &HostSight) -> bool {
        let size = &host.size;
        let gpu_types = size.gpu_type.as_ref().zip(self.demand.gpu_type.as_ref());
        let whole = self.demand.resources;
        let least = self.demand.ranks.map_or(whole, |ranks| ranks.part(&whole, 1));

        size.resources.is_none_or(|has| least.fit_in(&has))
            && size.slots.is_none_or(|slots| self.slots <= slots)
            && gpu_types.is_none_or(|(name, wanted)| is_gpu_type(name, wanted))
    }

    /// Whether a task could run on these hosts alone.
    pub fn has_enough<'a>(&self, hosts: impl Iterator<Item = &'a HostSight>) -> bool {
        let fitting = hosts.filter(|host| self.fits(host));
        let Some(ranks) = self.demand.ranks else { return fitting.count() >= self.machines };
        ranks
            .machines_needed(&self.demand.resources, fitting.filter_map(|host| host.size.resources))
            .is_some()
    }

    /// Chooses where the job runs. A snapshot works whatever a silent host would have said.
    pub fn choose(&self, sights: &Sights) -> Choice {
        let may_miss = |host: &HostSight| is_missing(host) || (is_silent(host) && self.fits(host));
        if self.needs_snapshot(sights, may_miss) {
            Choice::Snapshot
        } else {
            without_snapshot(&sights.hosts)
        }
    }

    /// Whether a missing answer decides the choice, or who writes the results back.
    pub fn depends_on_silent_hosts(&self, sights: &Sights) -> bool {
        self.choose(sights) == Choice::Snapshot
            && (sights.is_courier_silent || !self.needs_snapshot(sights, is_missing))
    }

    fn needs_snapshot(&self, sights: &Sights, misses: impl Fn(&HostSight) -> bool) -> bool {
        if self.bring != Bring::Auto {
            return self.bring == Bring::Always;
        }

        // The results of a dependency in a snapshot may reach the folder only after this job has
        // started.
        if !sights.after.is_empty() {
            return true;
        }

        let hosts = || sights.hosts.iter();
        if !hosts().any(|host| shares(host) && !host.is_own) {
            return hosts().any(misses);
        }

        // The folder is shared, so the job stays on the hosts that have it, unless those are too
        // small.
        hosts().any(|host| misses(host) && self.fits(host))
            && !self.has_enough(hosts().filter(|host| shares(host)))
    }
}

fn is_missing(host: &HostSight) -> bool {
    host.sight == Sight::Missing
}

/// Chooses where a job runs that gets no snapshot.
pub fn without_snapshot(hosts: &[HostSight]) -> Choice {
    if hosts.iter().any(is_missing) {
        Choice::WhereShared
    } else if hosts.iter().any(lacks) {
        Choice::InCopies
    } else {
        Choice::InPlace
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Sight::{Closed, Missing, Other, Unknown};
    use lote_api::folder::HostSize;
    use lote_types::model::{HostKey, Resources};

    const SAME: Sight = Sight::Same { inode: 1, is_owner: true };

    /// The submitting machine, and others with these answers. The first of those has one GPU, the
    /// second has two, and so on.
    fn sights(others: &[Sight]) -> Sights {
        let host = |(sight, number): (&Sight, u8)| HostSight {
            key: HostKey(number.into()),
            name: String::new(),
            sight: *sight,
            is_own: number == 0,
            is_old: false,
            is_silent: *sight == Unknown,
            mount_obstacle: None,
            size: HostSize { resources: Some(gpus(number)), ..HostSize::default() },
        };
        Sights {
            hosts: [&SAME].into_iter().chain(others).zip(0..).map(host).collect(),
            ..Sights::default()
        }
    }

    fn gpus(count: u8) -> Resources {
        Resources { gpus: count.into(), ..Resources::default() }
    }

    fn needs(bring: Bring) -> JobNeeds {
        JobNeeds::of(&Submission::default(), bring)
    }

    #[test]
    fn the_folder_comes_along_if_no_other_machine_shares_it() {
        for (bring, others, expected) in [
            (Bring::Auto, &[SAME, Unknown, Closed][..], Choice::InPlace),
            (Bring::Auto, &[SAME, Other], Choice::InCopies),
            (Bring::Auto, &[SAME, Missing], Choice::WhereShared),
            (Bring::Auto, &[Missing, Other], Choice::Snapshot),
            (Bring::Auto, &[Unknown], Choice::Snapshot),
            (Bring::Never, &[Unknown], Choice::InPlace),
            (Bring::Never, &[Missing], Choice::WhereShared),
            (Bring::Always, &[SAME], Choice::Snapshot),
        ] {
            assert_eq!(needs(bring).choose(&sights(others)), expected, "{bring:?} {others:?}");
        }
    }

    #[test]
    fn the_folder_comes_along_if_the_machines_that_share_it_are_too_small() {
        for (count, machines, others, expected) in [
            (1, 1, [SAME, Missing], Choice::WhereShared),
            (2, 1, [SAME, Missing], Choice::Snapshot),
            (1, 2, [SAME, Missing], Choice::Snapshot),
            (2, 1, [SAME, Unknown], Choice::Snapshot),
            (3, 1, [SAME, Missing], Choice::WhereShared),
            (3, 1, [Missing, Missing], Choice::Snapshot),
        ] {
            let demand = Demand { resources: gpus(count), ..Demand::default() };
            let needs = JobNeeds { demand, machines, ..needs(Bring::Auto) };
            assert_eq!(needs.choose(&sights(&others)), expected, "{needs:?} {others:?}");
        }
    }

    #[test]
    fn a_submission_waits_only_for_an_answer_that_matters() {
        for (others, expected) in
            [(&[Unknown][..], true), (&[SAME, Unknown], false), (&[Missing, Unknown], false)]
        {
            assert_eq!(
                needs(Bring::Auto).depends_on_silent_hosts(&sights(others)),
                expected,
                "{others:?}"
            );
        }
    }
}
