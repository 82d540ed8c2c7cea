//! Tells users when a job will start and why it waits. The answers come from the current plan,
//! which any coordinator can compute.

use super::{PlanPurpose, ResourcePlanner, TaskReservation};
use crate::state::planner_view::PlannedNode;
use crate::state::query::WaitReason;
use crate::state::{Cluster, JobRecord, TaskRecord};
use lote_types::model::{AccountId, HostKey, JobKey, Resources, Timestamp};
use std::collections::BTreeSet;

/// Maximum number of host names listed in a message.
const LISTED_HOSTS_MAX: usize = 4;
/// Stands for a task in the way that belongs to the waiting job itself.
const OWN_TASK: &str = "an earlier task of the same job";

#[derive(Debug, Default)]
pub struct Forecast {
    reservations: Vec<TaskReservation>,
    /// The jobs that get a task started as soon as the dispatchers act.
    starting_jobs: BTreeSet<JobKey>,
}

impl Forecast {
    pub fn compute(cluster: &Cluster, now: Timestamp) -> Forecast {
        let planner = ResourcePlanner::new(now, cluster, None, PlanPurpose::Forecast).run();
        let starting = planner.plan.starts.iter().map(|start| start.job).collect();
        Forecast { reservations: planner.reservations.list, starting_jobs: starting }
    }

    /// The reservations of other jobs, with the starts that they would have if the tasks of `job`
    /// were not in their way.
    pub(crate) fn reservations_around(
        cluster: &Cluster,
        job: JobKey,
        now: Timestamp,
    ) -> Vec<TaskReservation> {
        let mut planner = ResourcePlanner::new(now, cluster, None, PlanPurpose::Forecast);
        planner.yielding_job = Some(job);

        let mut reservations = planner.run().reservations.list;
        reservations.retain(|reservation| reservation.job != job);
        reservations
    }

    pub fn reservations(&self) -> &[TaskReservation] {
        &self.reservations
    }

    pub fn reservation(&self, job: JobKey) -> Option<&TaskReservation> {
        self.reservations.iter().find(|reservation| reservation.job == job)
    }

    pub fn is_reserved(&self, host: HostKey) -> bool {
        self.reservations.iter().any(|reservation| reservation.hosts.contains(&host))
    }

    /// Whether this job has no reservation while another job of the same pool has reserved
    /// machines that it could use.
    pub fn is_behind(&self, cluster: &Cluster, job: &JobRecord) -> bool {
        let is_in_the_way = |reservation: &&TaskReservation| {
            reservation.hosts.iter().any(|host| cluster.is_place_of_job(*host, job.key))
        };
        let others = self.reservations.iter().filter(is_in_the_way);
        let mut others = others.filter_map(|reservation| cluster.job(reservation.job));

        self.reservation(job.key).is_none()
            && others
                .any(|other| (other.account, &other.spec.pool) == (job.account, &job.spec.pool))
    }

    /// Returns the expected end of a task that starts at `started`, and whether the end comes from
    /// an estimate instead of a time limit.
    pub fn end_of(
        cluster: &Cluster,
        task: &TaskRecord,
        started: Timestamp,
        now: Timestamp,
    ) -> (Timestamp, bool) {
        match task.time_limit_ms() {
            Some(ms) => (started.plus_ms(ms).max(now), false),
            None => (cluster.estimate(task.job, now).end(started, now), true),
        }
    }

    /// Whether [`Forecast::explain`] can add anything to `reason`. Other reasons are not worth the
    /// cost of a plan.
    pub fn explains(reason: &WaitReason) -> bool {
        matches!(
            reason,
            WaitReason::InLine
                | WaitReason::Dispatching
                | WaitReason::NoFreeSlots { .. }
                | WaitReason::MachineBusy { .. }
                | WaitReason::MachinesBusy { .. }
                | WaitReason::Ranks { .. }
        )
    }

    /// Says why a task of `job` waits, adding the plan's details to the state's `reason`.
    pub fn explain(&self, cluster: &Cluster, job: JobKey, reason: &WaitReason) -> String {
        match (reason, self.reservation(job)) {
            (WaitReason::InLine | WaitReason::Dispatching, _)
                if self.starting_jobs.contains(&job) =>
            {
                WaitReason::Dispatching.to_string()
            }
            (WaitReason::InLine, None) => explain_unusable_room(cluster, job)
                .or_else(|| self.explain_reserved_resources(cluster, job))
                .unwrap_or_else(|| reason.to_string()),
            (WaitReason::Dispatching, None)
                if cluster.job(job).is_some_and(|job| self.is_behind(cluster, job)) =>
            {
                self.explain_reserved_resources(cluster, job).unwrap_or_else(|| reason.to_string())
            }
            (WaitReason::InLine, Some(reservation)) => match explain_unusable_room(cluster, job) {
                Some(explanation) => {
                    format!("{explanation}. {}", reservation.describe(cluster))
                }
                None => reservation.describe(cluster),
            },
            (
                WaitReason::NoFreeSlots { .. }
                | WaitReason::MachineBusy { .. }
                | WaitReason::MachinesBusy { .. }
                | WaitReason::Ranks { .. },
                Some(reservation),
            ) => {
                format!("{reason}. {}", reservation.describe(cluster))
            }
            _ => reason.to_string(),
        }
    }

    /// Names each overdue job of the account that waits for a task without a time limit, and that
    /// task's job.
    pub fn overdue_warnings(cluster: &Cluster, account: AccountId, now: Timestamp) -> Vec<String> {
        let mut people = cluster
            .planned_pools()
            .filter(|view| view.pool.account == account)
            .flat_map(|view| view.people());

        // Skip the plan if no job is overdue, which is the usual case.
        if !people.any(|(person, _)| cluster.overdue_job(account, person, now).is_some()) {
            return Vec::new();
        }

        let describe = |reservation: &TaskReservation| {
            let job = cluster.job(reservation.job).filter(|job| job.account == account)?;
            let other = cluster.task(reservation.unlimited?)?.job;
            let unlimited = if other == job.key {
                OWN_TASK.to_owned()
            } else {
                format!("a task of {}", describe_job(job, cluster, other)?)
            };

            Some(format!(
                "{} is overdue, and waits for {unlimited}, which has no time limit",
                describe_job(job, cluster, job.key)?
            ))
        };

        let reservations = Forecast::compute(cluster, now).reservations;
        reservations
            .iter()
            .filter(|reservation| reservation.is_overdue)
            .filter_map(describe)
            .collect()
    }

    /// Explains why resources in the job's pool are reserved.
    fn explain_reserved_resources(&self, cluster: &Cluster, job: JobKey) -> Option<String> {
        let job = cluster.job(job)?;
        let pool = cluster.pool_by_id(job.account, &job.spec.pool)?.key;
        let hosts = cluster.nodes_of(pool, None).map(|node| node.host);
        let hosts: BTreeSet<HostKey> =
            hosts.filter(|host| cluster.is_place_of_job(*host, job.key)).collect();

        let reserved = self
            .reservations
            .iter()
            .filter(|reservation| reservation.hosts.iter().any(|host| hosts.contains(host)));
        let reserved = reserved.filter_map(|reservation| {
            let from = reservation
                .start
                .map(|start| format!(" from {}", format_minute(start)))
                .unwrap_or_default();
            Some(format!(
                "{} reserved for {}{from}",
                format_hosts_with_verb(cluster, &reservation.hosts),
                describe_job(job, cluster, reservation.job)?
            ))
        });

        let drained = hosts.iter().filter_map(|host| {
            let drain = cluster.planned_drain(*host).filter(|drain| !drain.has_begun)?;
            Some(format!(
                "{} drained at {}",
                format_hosts_with_verb(cluster, &[*host]),
                format_minute(drain.at)
            ))
        });

        let clauses: Vec<String> = reserved.chain(drained).take(LISTED_HOSTS_MAX).collect();
        (!clauses.is_empty()).then(|| {
            format!(
                "the free resources that it needs are reserved: {}. With a short time limit, the \
                 job may start earlier",
                clauses.join("; ")
            )
        })
    }
}

impl TaskReservation {
    /// Tells the reserving job's owner which machines are reserved, and until when.
    pub fn describe(&self, cluster: &Cluster) -> String {
        let message = format!("{} reserved for it", format_hosts_with_verb(cluster, &self.hosts));
        let after = if self.start.is_some() { self.after } else { self.unlimited };
        let after = after.and_then(|task| cluster.task(task)).zip(cluster.job(self.job));
        let after = after.and_then(|(task, own_job)| {
            if task.job == own_job.key {
                Some(OWN_TASK.to_owned())
            } else {
                describe_job(own_job, cluster, task.job)
            }
        });

        match (self.start, after) {
            (None, Some(after)) => {
                format!("{message}, but it has to wait for {after}, which has no time limit")
            }
            (Some(start), Some(after)) if self.is_estimate => {
                format!(
                    "{message} and may be free by {}, when {after} is estimated to end",
                    format_minute(start)
                )
            }
            (Some(start), Some(after)) => format!(
                "{message} and will be free by {}, when {after} has to end. Another job may still \
                 overtake this one",
                format_minute(start)
            ),
            (_, None) => message,
        }
    }
}

/// Explains why the job's next task may not take free resources that would be enough for it.
fn explain_unusable_room(cluster: &Cluster, job: JobKey) -> Option<String> {
    explain_skipped_gpus(cluster, job).or_else(|| explain_cores_kept_for_gpus(cluster, job))
}

/// Explains the wait of a task that would fit if it did not skip some of a machine's cards.
fn explain_skipped_gpus(cluster: &Cluster, job: JobKey) -> Option<String> {
    let record = cluster.job(job)?;
    let view = cluster.pool_ready(cluster.pool_by_id(record.account, &record.spec.pool)?.key)?;
    let task = view.first_tasks(job).next()?.part(1);

    let free = |node: &PlannedNode| node.has.minus(&node.taken);
    let mut nodes: Vec<PlannedNode> = view.planned_nodes().collect();
    nodes.retain(|node| !view.is_barred(job, node.record.key));
    let fitting = nodes.iter().filter(|node| task.fits_in(node, &free(node)));
    if fitting.count() >= task.machines.into() {
        return None;
    }

    let skipping = nodes.iter().find(|node| {
        task.claim(node).fit_in(&free(node)) && task.needs_free(node, 0).gpus > free(node).gpus
    })?;
    let is_mixed = skipping.cards.of_other_types(task.gpu_type()) > 0;
    Some(match task.gpu_type() {
        Some(wanted) if !nodes.iter().any(|node| view.suits(&task, node)) => {
            format!("no machine of its pool has enough GPUs of type `{wanted}`")
        }
        Some(wanted) if is_mixed => {
            format!("it waits until enough GPUs of type `{wanted}` are certain to be free")
        }
        _ => "it waits for a GPU that is less used outside Lote".to_owned(),
    })
}

/// Explains the pool's rule, if the job's next task fits only into cores that are kept for free
/// GPUs.
fn explain_cores_kept_for_gpus(cluster: &Cluster, job: JobKey) -> Option<String> {
    let record = cluster.job(job)?;
    let view = cluster.pool_ready(cluster.pool_by_id(record.account, &record.spec.pool)?.key)?;
    let cores = view.pool.spec.rules.keep_cores_per_gpu?;
    let task = view.first_tasks(job).next()?.part(1);

    let suitable: Vec<_> = view.planned_nodes().filter(|node| view.suits(&task, node)).collect();
    let fitting = suitable.iter().filter(|node| task.fits_in(node, &node.has.minus(&node.taken)));
    if fitting.count() >= task.machines.into() {
        return None;
    }

    let rule = format!(
        "pool `{}` keeps {} for each free GPU",
        view.pool.id,
        Resources { cores, ..Resources::default() }
    );
    if suitable.len() < task.machines.into() {
        return Some(format!(
            "{rule}, so no machine will ever have enough cores for this job; ask for fewer cores"
        ));
    }
    Some(rule)
}

/// Formats host names with the matching verb: "gpu2 is", or "n1, n2 are".
fn format_hosts_with_verb(cluster: &Cluster, hosts: &[HostKey]) -> String {
    let names: Vec<&str> = hosts
        .iter()
        .take(LISTED_HOSTS_MAX)
        .filter_map(|host| Some(cluster.host(*host)?.name.as_str()))
        .collect();
    match hosts.len() {
        1 => format!("{} is", names.concat()),
        2..=LISTED_HOSTS_MAX => format!("{} are", names.join(", ")),
        count => {
            format!("{} and {} more are", names.join(", "), count.saturating_sub(LISTED_HOSTS_MAX))
        }
    }
}

/// Returns how a message for the owner of `reader` refers to `job`. Jobs of other accounts are not
/// identified.
fn describe_job(reader: &JobRecord, cluster: &Cluster, job: JobKey) -> Option<String> {
    let record = cluster.job(job)?;
    Some(match cluster.owner(job) {
        _ if record.account != reader.account => "a job of another account".to_owned(),
        Some(owner) => format!("{owner}'s job `{}`", record.id),
        None => format!("job `{}`", record.id),
    })
}

/// A time rounded up to the minute: `2026-03-01 14:20 UTC`.
fn format_minute(at: Timestamp) -> String {
    let text = Timestamp(at.0.next_multiple_of(60_000)).to_string();
    format!("{} UTC", text.get(..16).unwrap_or(&text).replace('T', " "))
}
