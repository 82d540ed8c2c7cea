//! Decides from the hosts' answers whether a job runs in place or in a snapshot. Pure.
//!
//! The choice holds for all tasks of the job. Otherwise one sweep could run two versions of the
//! code.

use lote_api::file_storage::submitter_folder::{FolderProbeResults, HostProbeResult};
use lote_api::job_control::submission::Submission;
use lote_types::model::{TaskResources, is_gpu_type};
use lote_types::protocol::folder::FolderVisibility;
use std::str::FromStr;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SnapshotPolicy {
    #[default]
    Auto,
    Always,
    Never,
}

impl SnapshotPolicy {
    pub const NAMES: [(&str, SnapshotPolicy); 3] = [
        ("auto", SnapshotPolicy::Auto),
        ("always", SnapshotPolicy::Always),
        ("never", SnapshotPolicy::Never),
    ];
}

impl FromStr for SnapshotPolicy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SnapshotPolicy, &'static str> {
        let found = SnapshotPolicy::NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
        found.map(|(_, policy)| *policy).ok_or("the value must be auto, always or never")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FolderPlacement {
    InPlace,
    /// The job runs in place, although on some hosts the path is a different folder. Earlier
    /// releases did the same.
    InCopies,
    /// The job runs in place, only on the hosts that have the folder.
    WhereShared,
    Snapshot,
}

pub fn has_folder(host: &HostProbeResult) -> bool {
    matches!(host.sight, FolderVisibility::Same { .. })
}

pub fn lacks_folder(host: &HostProbeResult) -> bool {
    matches!(host.sight, FolderVisibility::Missing | FolderVisibility::Other)
}

/// Whether another machine was asked and did not answer.
pub fn is_silent(host: &HostProbeResult) -> bool {
    host.is_silent && !host.is_own
}

/// The properties of a job that the choice depends on.
#[derive(Debug)]
pub struct JobRequirements {
    policy: SnapshotPolicy,
    request: TaskResources,
    slots: u16,
    machines: usize,
    has_remotes: bool,
    /// Whether the job's folder is on a disk that no machine which joins later can mount.
    pub is_on_local_disk: bool,
}

impl JobRequirements {
    pub fn new(submission: &Submission, policy: SnapshotPolicy) -> JobRequirements {
        JobRequirements {
            policy,
            request: submission.request.clone().unwrap_or_default(),
            slots: submission.slots.unwrap_or(1),
            machines: submission.nodes() as usize,
            has_remotes: submission.remotes.is_some(),
            is_on_local_disk: false,
        }
    }

    /// Whether the host is large enough for a task or one of its ranks, as far as its size is
    /// known.
    pub fn fits(&self, host: &HostProbeResult) -> bool {
        let size = &host.size;
        let gpu_types = size.gpu_type.as_ref().zip(self.request.gpu_type.as_ref());
        let total = self.request.resources;
        let minimum = self.request.ranks.map_or(total, |ranks| ranks.part(&total, 1));

        size.resources.is_none_or(|available| minimum.fit_in(&available))
            && size.slots.is_none_or(|slots| self.slots <= slots)
            && gpu_types.is_none_or(|(name, requested)| is_gpu_type(name, requested))
    }

    /// Whether a task could run on these hosts alone.
    pub fn can_run_on<'a>(&self, hosts: impl Iterator<Item = &'a HostProbeResult>) -> bool {
        let fitting = hosts.filter(|host| self.fits(host));
        let Some(ranks) = self.request.ranks else { return fitting.count() >= self.machines };
        ranks
            .machines_needed(
                &self.request.resources,
                fitting.filter_map(|host| host.size.resources),
            )
            .is_some()
    }

    /// Chooses where the job runs. A snapshot works whatever a silent host would have said.
    pub fn choose(&self, probe: &FolderProbeResults) -> FolderPlacement {
        let may_lack_folder = |host: &HostProbeResult| {
            is_folder_missing(host) || (is_silent(host) && self.fits(host))
        };
        if self.needs_snapshot(probe, may_lack_folder) {
            FolderPlacement::Snapshot
        } else {
            choose_without_snapshot(&probe.hosts)
        }
    }

    /// Whether a missing answer decides the choice, or who writes the results back.
    pub fn depends_on_silent_hosts(&self, probe: &FolderProbeResults) -> bool {
        self.choose(probe) == FolderPlacement::Snapshot
            && (probe.is_courier_silent || !self.needs_snapshot(probe, is_folder_missing))
    }

    /// Whether the job has to wait for a machine that has not joined yet. The worker of the
    /// submitting machine may be restarting, so it counts even while it is lost.
    pub fn needs_new_machine(&self, probe: &FolderProbeResults) -> bool {
        // A coordinator without a container is too old to list its hosts, and a remote starts its
        // workers when they are needed.
        if probe.container.is_none() || self.has_remotes {
            return false;
        }

        let mut hosts = probe.hosts.iter().chain(probe.lost.iter().filter(|host| host.is_own));
        if probe.has_node_per_machine {
            !self.can_run_on(hosts)
        } else {
            !hosts.any(|host| self.fits(host))
        }
    }

    /// Whether the job takes a snapshot only because of machines that are too small for it.
    pub fn fits_only_own_machine(&self, probe: &FolderProbeResults) -> bool {
        let fitting = || probe.hosts.iter().filter(|host| self.fits(host));
        self.policy == SnapshotPolicy::Auto
            && probe.after.is_empty()
            && self.can_run_on(fitting())
            && fitting().all(|host| host.is_own && has_folder(host))
    }

    fn needs_snapshot(
        &self,
        probe: &FolderProbeResults,
        is_lacking: impl Fn(&HostProbeResult) -> bool,
    ) -> bool {
        if self.policy != SnapshotPolicy::Auto {
            return self.policy == SnapshotPolicy::Always;
        }

        // The results of a dependency in a snapshot may reach the folder only after this job has
        // started.
        if !probe.after.is_empty() {
            return true;
        }

        let hosts = || probe.hosts.iter();
        if !hosts().any(|host| has_folder(host) && !host.is_own) {
            return hosts().any(is_lacking)
                || (self.is_on_local_disk && self.needs_new_machine(probe));
        }

        // The folder is shared, so the job stays on the hosts that have it, unless those are too
        // small.
        hosts().any(|host| is_lacking(host) && self.fits(host))
            && !self.can_run_on(hosts().filter(|host| has_folder(host)))
    }
}

fn is_folder_missing(host: &HostProbeResult) -> bool {
    host.sight == FolderVisibility::Missing
}

/// Chooses where a job runs that gets no snapshot.
pub fn choose_without_snapshot(hosts: &[HostProbeResult]) -> FolderPlacement {
    if hosts.iter().any(is_folder_missing) {
        FolderPlacement::WhereShared
    } else if hosts.iter().any(lacks_folder) {
        FolderPlacement::InCopies
    } else {
        FolderPlacement::InPlace
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use FolderVisibility::{Closed, Missing, Other, Unknown};
    use lote_api::file_storage::submitter_folder::HostSize;
    use lote_types::model::{HostKey, Resources};

    const SAME: FolderVisibility = FolderVisibility::Same { inode: 1, is_owner: true };

    /// The submitting machine, and others with these answers. The first of those has one GPU, the
    /// second has two, and so on.
    fn sights(others: &[FolderVisibility]) -> FolderProbeResults {
        let host = |(sight, number): (&FolderVisibility, u8)| HostProbeResult {
            key: HostKey(number.into()),
            name: String::new(),
            sight: *sight,
            is_own: number == 0,
            is_old: false,
            is_silent: *sight == Unknown,
            mount_obstacle: None,
            size: HostSize { resources: Some(gpus(number)), ..HostSize::default() },
        };
        FolderProbeResults {
            hosts: [&SAME].into_iter().chain(others).zip(0..).map(host).collect(),
            container: Some(String::new()),
            ..FolderProbeResults::default()
        }
    }

    fn gpus(count: u8) -> Resources {
        Resources { gpus: count.into(), ..Resources::default() }
    }

    fn needs(bring: SnapshotPolicy) -> JobRequirements {
        JobRequirements::new(&Submission::default(), bring)
    }

    #[test]
    fn the_folder_comes_along_if_no_other_machine_shares_it() {
        for (bring, others, expected) in [
            (SnapshotPolicy::Auto, &[SAME, Unknown, Closed][..], FolderPlacement::InPlace),
            (SnapshotPolicy::Auto, &[SAME, Other], FolderPlacement::InCopies),
            (SnapshotPolicy::Auto, &[SAME, Missing], FolderPlacement::WhereShared),
            (SnapshotPolicy::Auto, &[Missing, Other], FolderPlacement::Snapshot),
            (SnapshotPolicy::Auto, &[Unknown], FolderPlacement::Snapshot),
            (SnapshotPolicy::Never, &[Unknown], FolderPlacement::InPlace),
            (SnapshotPolicy::Never, &[Missing], FolderPlacement::WhereShared),
            (SnapshotPolicy::Always, &[SAME], FolderPlacement::Snapshot),
        ] {
            assert_eq!(needs(bring).choose(&sights(others)), expected, "{bring:?} {others:?}");
        }
    }

    #[test]
    fn the_folder_comes_along_if_the_machines_that_share_it_are_too_small() {
        for (count, machines, others, expected) in [
            (1, 1, [SAME, Missing], FolderPlacement::WhereShared),
            (2, 1, [SAME, Missing], FolderPlacement::Snapshot),
            (1, 2, [SAME, Missing], FolderPlacement::Snapshot),
            (2, 1, [SAME, Unknown], FolderPlacement::Snapshot),
            (3, 1, [SAME, Missing], FolderPlacement::WhereShared),
            (3, 1, [Missing, Missing], FolderPlacement::Snapshot),
        ] {
            let demand = TaskResources { resources: gpus(count), ..TaskResources::default() };
            let needs =
                JobRequirements { request: demand, machines, ..needs(SnapshotPolicy::Auto) };
            assert_eq!(needs.choose(&sights(&others)), expected, "{needs:?} {others:?}");
        }
    }

    #[test]
    fn a_job_that_waits_for_a_new_machine_takes_a_snapshot_of_a_local_folder() {
        for (count, is_on_local_disk, others, expected) in [
            (0, true, &[][..], FolderPlacement::InPlace),
            (1, true, &[], FolderPlacement::Snapshot),
            (1, false, &[], FolderPlacement::InPlace),
            (2, true, &[SAME], FolderPlacement::InPlace),
        ] {
            let request = TaskResources { resources: gpus(count), ..TaskResources::default() };
            let needs =
                JobRequirements { request, is_on_local_disk, ..needs(SnapshotPolicy::Auto) };
            assert_eq!(needs.choose(&sights(others)), expected, "{needs:?} {others:?}");
        }

        let needs = JobRequirements { is_on_local_disk: true, ..needs(SnapshotPolicy::Auto) };
        let mut probe = sights(&[]);
        let own_host = std::mem::take(&mut probe.hosts);
        assert_eq!(needs.choose(&probe), FolderPlacement::Snapshot, "no host has its label");

        probe.lost = own_host;
        assert_eq!(needs.choose(&probe), FolderPlacement::InPlace, "its own worker restarts");
    }

    #[test]
    fn a_task_of_two_nodes_needs_a_second_machine_only_if_each_machine_has_one_node() {
        let needs = JobRequirements { machines: 2, ..needs(SnapshotPolicy::Auto) };
        for has_node_per_machine in [false, true] {
            let probe = FolderProbeResults { has_node_per_machine, ..sights(&[]) };
            assert_eq!(needs.needs_new_machine(&probe), has_node_per_machine);
        }
    }

    #[test]
    fn a_job_that_only_its_own_machine_fits_keeps_its_snapshot() {
        let mut probe = sights(&[Missing]);
        probe.hosts[0].size.resources = Some(gpus(2));

        for (count, fits_only_own) in [(1, false), (2, true), (3, false)] {
            let request = TaskResources { resources: gpus(count), ..TaskResources::default() };
            let needs = JobRequirements { request, ..needs(SnapshotPolicy::Auto) };
            assert_eq!(needs.choose(&probe), FolderPlacement::Snapshot);
            assert_eq!(needs.fits_only_own_machine(&probe), fits_only_own, "{count} GPUs");
        }
    }

    #[test]
    fn a_submission_waits_only_for_an_answer_that_matters() {
        for (others, expected) in
            [(&[Unknown][..], true), (&[SAME, Unknown], false), (&[Missing, Unknown], false)]
        {
            assert_eq!(
                needs(SnapshotPolicy::Auto).depends_on_silent_hosts(&sights(others)),
                expected,
                "{others:?}"
            );
        }
    }
}
