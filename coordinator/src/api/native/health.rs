//! Cluster health: the current problems, the effect of losing one more coordinator, and whether the
//! next maintenance step is safe.
//!
//! The pure function [`judge`] finds the problems. `lote status`, `/metrics`, `/readyz` and the
//! console all rely on this module.

mod held_jobs;

use super::members::handle;
use super::status::{StatusSources, Viewer};
use crate::conditions::refuses_clients;
use crate::data::copies;
use crate::data::others::keepers;
use crate::replication::{CLOCK_OFF_MS, MemberId, MemberStatus};
use crate::versions::CoordinatorBuild;
use lote_api::status::Health;
use lote_core::state::blobs::COPIES_DEFAULT;
use lote_core::state::{Cluster, HostRecord, HostState, PoolRecord};
use lote_types::protocol::condition::{Condition, Copies};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Timeout for confirming with the leader that the local state is current.
const CURRENT_WITHIN: Duration = Duration::from_secs(2);
/// Report an unresponsive worker only after this time, because every change of leader causes a
/// short silence.
const SILENT_AFTER_MS: u64 = 10_000;
/// Do not report a cluster time that is ahead by less than this: it corrects itself within minutes.
const AHEAD_MAX_MS: u64 = 60_000;

/// Kinds of problems. `/metrics` uses them as labels, and `docs/monitoring.md` explains them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    SilentCoordinator,
    FullDisk,
    FewVoters,
    Behind,
    WrongClock,
    RefusedUploads,
    MissingCopies,
    SingleCopy,
    LostFiles,
    LostWorker,
    UnusableNodes,
    UnfitWorker,
    HeldJobs,
}

impl Kind {
    pub const ALL: [Kind; 13] = [
        Kind::SilentCoordinator,
        Kind::FullDisk,
        Kind::FewVoters,
        Kind::Behind,
        Kind::WrongClock,
        Kind::RefusedUploads,
        Kind::MissingCopies,
        Kind::SingleCopy,
        Kind::LostFiles,
        Kind::LostWorker,
        Kind::UnusableNodes,
        Kind::UnfitWorker,
        Kind::HeldJobs,
    ];

    pub fn label(self) -> &'static str {
        match self {
            Kind::SilentCoordinator => "silent_coordinator",
            Kind::FullDisk => "full_disk",
            Kind::FewVoters => "few_voters",
            Kind::Behind => "behind",
            Kind::WrongClock => "wrong_clock",
            Kind::RefusedUploads => "refused_uploads",
            Kind::MissingCopies => "missing_copies",
            Kind::SingleCopy => "single_copy",
            Kind::LostFiles => "lost_files",
            Kind::LostWorker => "lost_worker",
            Kind::UnusableNodes => "unusable_nodes",
            Kind::UnfitWorker => "unfit_worker",
            Kind::HeldJobs => "held_jobs",
        }
    }

    /// Whether the problem persists until an operator acts.
    pub fn needs_a_person(self) -> bool {
        !matches!(self, Kind::Behind | Kind::MissingCopies)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: Kind,
    /// The problem's description, as a sentence without the final full stop.
    pub text: String,
    /// Whether this problem must be resolved before maintenance takes down anything that the
    /// cluster needs.
    pub is_risky: bool,
}

/// The health-related facts about one coordinator.
#[derive(Debug, Clone, Default)]
struct Coordinator {
    name: String,
    votes: bool,
    /// Whether the coordinator remains in the cluster and keeps storing chunks.
    stays: bool,
    /// The coordinator's self-reported condition; `None` if it does not answer.
    condition: Option<Condition>,
}

impl Coordinator {
    /// Whether the coordinator answers and has disk space, and so can help to commit writes.
    fn works(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.full.is_none())
    }
}

/// The input of [`judge`].
#[derive(Debug, Clone, Default)]
struct Facts {
    coordinators: Vec<Coordinator>,
    /// Whether this coordinator has the newest state.
    is_current: bool,
    /// How far the cluster's time is ahead of this coordinator's clock, if that clock agrees with
    /// the others.
    ahead_ms: u64,
    /// Replication status of files, combined from all coordinators.
    copies: Copies,
    /// Number of coordinators that should store each file: the highest among the accounts that the
    /// viewer may see.
    copies_wanted: u8,
    /// The accounts visible to the viewer that have containers and keep only one copy of each file.
    with_one_copy: Vec<String>,
    /// Names of the member workers whose lease has expired.
    lost: Vec<String>,
    /// The name or peer id that identifies the first lost worker in a CLI command.
    first_lost: Option<String>,
    /// The viewer's pools with unusable nodes, and the node counts. Nodes of other accounts are
    /// only summed, in `unusable_elsewhere`.
    unusable: Vec<(String, usize)>,
    unusable_elsewhere: usize,
    /// Names of the workers whose nodes take no tasks for lack of disk space.
    full: Vec<String>,
    /// Names of the workers that do not answer, and are not lost yet.
    awaited: Vec<String>,
    /// Names of the workers that have not returned from a reboot in time.
    not_rebooted: Vec<String>,
    /// Names of the workers that were drained because they failed, with the reasons.
    failed: Vec<(String, String)>,
    /// The fatal faults that workers have found on their machines, each after its worker's name.
    machine_faults: Vec<(String, String)>,
    /// Names of the workers that fail to start tasks which other workers can start, each with one
    /// such job and, for operators, the reason.
    unfit: BTreeMap<String, (u32, Option<String>)>,
    /// A sentence for each reason for which the cluster holds jobs.
    held: Vec<String>,
    /// Whether the viewer is an operator and so may see file system paths.
    is_operator: bool,
}

/// How many more voters can fail before the quorum is lost; `None` if it is lost already.
fn spare(coordinators: &[Coordinator]) -> Option<usize> {
    let voters = || coordinators.iter().filter(|coordinator| coordinator.votes);
    voters().filter(|voter| voter.works()).count().checked_sub(voters().count() / 2 + 1)
}

/// Lists the problems, each with one sentence. Empty if the cluster is healthy.
fn judge(facts: &Facts) -> Vec<Problem> {
    let mut wrong = Vec::new();
    let mut tell = |kind, is_risky, text: String| wrong.push(Problem { kind, text, is_risky });

    let spare = spare(&facts.coordinators);
    let staying = facts.coordinators.iter().filter(|coordinator| coordinator.stays).count();
    let cost = match spare {
        None if facts.coordinators.len() == 1 => "nothing can be written".to_owned(),
        None => "no majority is left".to_owned(),
        Some(0) => "one more loss stops the cluster".to_owned(),
        Some(spare) => format!("{spare} more can be lost"),
    };

    // Do not name a sole coordinator: users of `lote up` do not know its name.
    let called = |coordinator: &Coordinator| match facts.coordinators.len() {
        1 => "the coordinator".to_owned(),
        _ => format!("coordinator {}", coordinator.name),
    };
    let conditions = || {
        facts
            .coordinators
            .iter()
            .filter_map(|coordinator| Some((coordinator, coordinator.condition.as_ref()?)))
    };

    let silent = facts.coordinators.iter().filter(|coordinator| coordinator.condition.is_none());
    let silent: Vec<&str> = silent.map(|coordinator| coordinator.name.as_str()).collect();
    if !silent.is_empty() {
        let names = silent.join(", ");
        let verb = if silent.len() == 1 { "does" } else { "do" };
        let text = format!("coordinator {names} {verb} not answer, and {cost}");
        tell(Kind::SilentCoordinator, true, text);
    }

    for (coordinator, full) in
        conditions().filter_map(|(one, told)| Some((one, told.full.as_ref()?)))
    {
        let details =
            if facts.is_operator { format!(" ({})", full.details()) } else { String::new() };
        let text = format!("the disk of {} is full, and {cost}{details}", called(coordinator));
        tell(Kind::FullDisk, true, text);
    }

    let voters = facts.coordinators.iter().filter(|coordinator| coordinator.votes);
    if spare == Some(0) && staying > 1 && voters.clone().all(Coordinator::works) {
        let text = format!(
            "only {} of {staying} coordinators can vote, and {cost}; of three any one can be lost",
            voters.count()
        );
        tell(Kind::FewVoters, true, text);
    }

    if !facts.is_current && spare.is_some() {
        let text = "this coordinator does not know the newest state: it has to catch up, or no \
                    leader is found";
        tell(Kind::Behind, true, text.to_owned());
    }

    for (coordinator, told) in conditions() {
        let off_ms = told.clock_off_ms;
        if off_ms.unsigned_abs() > CLOCK_OFF_MS {
            let refuses = refuses_clients(off_ms);
            let seconds = off_ms.unsigned_abs() / 1_000;
            let side = if off_ms > 0 { "ahead" } else { "behind" };
            let cost = if refuses { ", and it refuses clients" } else { "" };
            let text = format!("the clock of {} is {seconds} s {side}{cost}", called(coordinator));
            tell(Kind::WrongClock, refuses, text);
        }
    }

    if facts.ahead_ms > AHEAD_MAX_MS {
        let text = format!(
            "the cluster's time is {} ahead of the clock; if the clock is right, `lote host clock \
             --set` sets it back",
            lote_types::words::age(facts.ahead_ms)
        );
        tell(Kind::WrongClock, false, text);
    }

    // Without a majority all writes fail, so refused uploads are not a separate problem.
    if spare.is_some() {
        let takes = |one: &&Coordinator| {
            one.stays
                && one.works()
                && one.condition.as_ref().is_some_and(|told| !told.refuses_content)
        };
        let taking = facts.coordinators.iter().filter(takes).count();
        let wanted = staying.min(usize::from(facts.copies_wanted));

        let without_room =
            conditions().filter(|(_, told)| told.refuses_content && told.full.is_none());
        let names: Vec<String> = without_room.map(|(coordinator, _)| called(coordinator)).collect();
        if taking < wanted && staying > 1 {
            let text = format!(
                "uploads are refused: a file is to lie on {wanted} coordinators, and {taking} of \
                 {staying} answer and have room"
            );
            tell(Kind::RefusedUploads, true, text);
        } else if !names.is_empty() {
            let text = format!(
                "uploads to {} are refused: too little is free on the disk",
                names.join(", ")
            );
            tell(Kind::RefusedUploads, true, text);
        }
    }

    let Copies { are_whole, missing, lost, .. } = facts.copies;
    if lost > 0 {
        let text = format!("{lost} chunks of files lie on no coordinator (`lote storage status`)");
        tell(Kind::LostFiles, true, text);
    }
    if missing > 0 {
        let text = format!(
            "{missing} chunks of files have too few copies, and one more loss may cost files; \
             copies are being made"
        );
        tell(Kind::MissingCopies, true, text);
    } else if !are_whole && lost == 0 && staying > 1 {
        let text = "the copies of files are not checked yet since their number or the \
                    coordinators changed, or since an upgrade; this is being done";
        tell(Kind::MissingCopies, true, text.to_owned());
    }

    for account in facts.with_one_copy.iter().filter(|_| staying > 1) {
        let text = format!(
            "account {account} keeps one copy of each file, and the loss of any coordinator costs \
             files (`lote storage copies 2`)"
        );
        tell(Kind::SingleCopy, true, text);
    }

    if let Some(first) = &facts.first_lost {
        let (verb, which) = if facts.lost.len() == 1 { ("is", "it") } else { ("are", "the first") };
        let names = facts.lost.join(", ");
        let text = format!(
            "worker {names} {verb} lost (`lote host remove {first}` forgets {which} for good)"
        );
        tell(Kind::LostWorker, false, text);
    }
    if !facts.awaited.is_empty() {
        let names = facts.awaited.join(", ");
        let verb = if facts.awaited.len() == 1 { "does" } else { "do" };
        tell(
            Kind::LostWorker,
            false,
            format!("worker {names} {verb} not answer; tasks may still run there"),
        );
    }

    for name in &facts.not_rebooted {
        let text =
            format!("worker {name} has not finished its reboot in time (`lote host show {name}`)");
        tell(Kind::LostWorker, false, text);
    }

    for (name, reason) in &facts.failed {
        let text = format!(
            "worker {name} is drained, as {reason} (`lote host resume {name}` after the repair)"
        );
        tell(Kind::UnfitWorker, false, text);
    }
    for (name, message) in &facts.machine_faults {
        tell(Kind::UnfitWorker, false, format!("worker {name}: {message}"));
    }
    for (name, (job, reason)) in &facts.unfit {
        let reason = reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        let text = format!(
            "tasks of job {job} start elsewhere, but not on worker {name}{reason} (`lote host \
             resume {name}` after the repair)"
        );
        tell(Kind::UnfitWorker, false, text);
    }

    for text in &facts.held {
        tell(Kind::HeldJobs, false, text.clone());
    }

    for name in &facts.full {
        let text = format!(
            "worker {name} takes no tasks, as its disk is full (`lote disk show` on that machine)"
        );
        tell(Kind::UnusableNodes, false, text);
    }

    for (pool, nodes) in &facts.unusable {
        let text =
            format!("{nodes} node(s) of pool {pool} cannot be used (`lote node list {pool}`)");
        tell(Kind::UnusableNodes, false, text);
    }
    if facts.unusable_elsewhere > 0 {
        let text =
            format!("{} node(s) of other accounts' pools cannot be used", facts.unusable_elsewhere);
        tell(Kind::UnusableNodes, false, text);
    }

    wrong
}

/// The current problems, limited to the details that `viewer` may see.
pub async fn problems(watch: &StatusSources, viewer: Viewer) -> Vec<Problem> {
    // Refresh first, so that a call right after a loss or a replacement does not report stale
    // health.
    let ((), is_current) = tokio::join!(watch.versions.refresh(), is_current(watch));
    // A coordinator with a full disk always falls behind; do not report that as a second problem.
    let is_current = is_current || watch.own.condition().full.is_some();
    judge(&Facts { is_current, ..look(watch, viewer) })
}

/// Like [`problems`], but from cached reports only, for console pages that are rendered repeatedly.
pub fn known(watch: &StatusSources, viewer: Viewer) -> Vec<Problem> {
    judge(&look(watch, viewer))
}

async fn is_current(watch: &StatusSources) -> bool {
    let leadership = watch.tree.leadership();
    let is_led = leadership.is_ours || leadership.leader.is_some();
    is_led
        && matches!(
            tokio::time::timeout(CURRENT_WITHIN, watch.engine.linearize()).await,
            Ok(Ok(()))
        )
}

/// The reason why this coordinator should get no client traffic, if any. Applies to both leaders
/// and followers.
pub fn obstacle(watch: &StatusSources) -> Option<String> {
    let heard = CoordinatorReports::now(watch);
    if let Some(full) = heard.own.full {
        return Some(full.to_string());
    }
    if refuses_clients(heard.own.clock_off_ms) {
        return Some("the clock of this coordinator is wrong, and it refuses clients".to_owned());
    }

    let coordinators = watch.engine.read(|cluster| heard.coordinators(cluster));
    let is_full =
        |one: &Coordinator| one.condition.as_ref().is_some_and(|told| told.full.is_some());
    // A coordinator with a full disk answers but cannot write. Raft itself detects a majority that
    // does not answer.
    let is_stuck = coordinators.iter().any(is_full) && spare(&coordinators).is_none();
    is_stuck.then(|| "no majority of the coordinators has room on its disk".to_owned())
}

fn look(watch: &StatusSources, viewer: Viewer) -> Facts {
    let heard = CoordinatorReports::now(watch);
    watch.engine.read(|cluster| {
        let coordinators = heard.coordinators(cluster);
        let known = coordinators.iter().filter_map(|one| Some(one.condition.as_ref()?.copies));
        let copies = copies::together(known, keepers(cluster));
        let now = crate::clock::wall();

        let members = || cluster.hosts().filter(|host| cluster.member(&host.peer).is_some());
        // Do not report drained machines as lost: they may have been switched off on purpose.
        let (off, lost): (Vec<&HostRecord>, Vec<&HostRecord>) = members()
            .filter(|host| host.state == HostState::Lost)
            .partition(|host| cluster.is_in_maintenance(host.key));
        let failed = |pool: &PoolRecord| {
            let nodes = off.iter().flat_map(|host| cluster.nodes_on_host(host.key));
            cluster
                .nodes_failed(pool.key)
                .saturating_sub(nodes.filter(|node| node.pool == pool.key).count())
        };

        let is_awaited = |host: &&HostRecord| {
            host.state == HostState::Unknown
                && now.since_ms(host.changed) >= SILENT_AFTER_MS
                && !cluster.is_in_maintenance(host.key)
        };

        let drained = members().filter(|host| host.state == HostState::Joined).filter_map(|host| {
            let drain = cluster.planned_drain(host.key).filter(|drain| drain.is_fault)?;
            let job = cluster
                .prolog_failure(host.key)
                .filter(|failure| !failure.is_on_trial)
                .map(|failure| format!(", for job {}", failure.job));
            Some((host.name.clone(), format!("{}{}", drain.reason, job.unwrap_or_default())))
        });

        let machine_faults = members().flat_map(|host| {
            let fatal = cluster.machine_faults(host.key).iter().filter(|fault| fault.is_fatal);
            fatal.map(|fault| (host.name.clone(), fault.message.clone()))
        });

        let unfit = cluster.proven_start_failures(now).filter_map(|(host, job, failure)| {
            let host = cluster
                .host(host)
                .filter(|host| host.state == HostState::Joined && !cluster.is_draining(host.key))?;
            Some((host.name.clone(), (job.0, viewer.is_operator.then(|| failure.reason.clone()))))
        });

        let (own, others): (Vec<_>, Vec<_>) = cluster
            .all_pools()
            .filter(|pool| failed(pool) > 0)
            .partition(|pool| Some(pool.account) == viewer.account);

        // `/metrics` has no account, and covers all accounts like the operator's status.
        let sees = |id| viewer.is_operator || viewer.account.is_none_or(|own| own == id);
        let blobs = cluster.blobs();
        let accounts = || cluster.accounts().filter(|(id, _)| sees(*id));
        let with_one_copy =
            accounts().filter(|(id, _)| blobs.copies(*id) == 1 && blobs.has_containers(*id));

        Facts {
            coordinators,
            is_current: true,
            ahead_ms: if heard.own.clock_off_ms.unsigned_abs() > CLOCK_OFF_MS {
                0
            } else {
                cluster.clock().since_ms(now)
            },
            copies,
            copies_wanted: accounts()
                .map(|(id, _)| blobs.copies(id))
                .max()
                .unwrap_or(COPIES_DEFAULT),
            with_one_copy: with_one_copy.map(|(_, account)| account.name.clone()).collect(),
            first_lost: lost.first().map(|host| handle(cluster, &host.peer).to_owned()),
            lost: lost.iter().map(|host| host.name.clone()).collect(),
            unusable: own.into_iter().map(|pool| (pool.id.to_string(), failed(pool))).collect(),
            unusable_elsewhere: others.into_iter().map(failed).sum(),
            awaited: members().filter(is_awaited).map(|host| host.name.clone()).collect(),
            full: members()
                .filter(|host| cluster.full_since(host).is_some())
                .map(|host| host.name.clone())
                .collect(),
            not_rebooted: cluster
                .pending_reboots()
                .filter(|(_, reboot)| reboot.is_overdue(now))
                .filter_map(|(host, _)| Some(cluster.host(host)?.name.clone()))
                .collect(),
            failed: drained.collect(),
            machine_faults: machine_faults.collect(),
            unfit: unfit.collect(),
            held: held_jobs::sentences(cluster, sees),
            is_operator: viewer.is_operator,
        }
    })
}

/// The information that this coordinator has about all coordinators, itself included.
struct CoordinatorReports {
    number: MemberId,
    own: Condition,
    told: BTreeMap<String, CoordinatorBuild>,
    raft: BTreeMap<MemberId, MemberStatus>,
}

impl CoordinatorReports {
    fn now(watch: &StatusSources) -> CoordinatorReports {
        CoordinatorReports {
            number: watch.replica.status().member,
            own: watch.own.condition(),
            told: watch.versions.told(),
            raft: watch.replica.members(),
        }
    }

    /// The coordinators in the cluster state that are not leaving, plus all voters: a replaced
    /// coordinator may keep its vote for a moment.
    fn coordinators(&self, cluster: &Cluster) -> Vec<Coordinator> {
        let condition = |number: MemberId, peer: &str| {
            if number == self.number {
                Some(self.own.clone())
            } else {
                self.told.get(peer).map(|told| told.condition.clone())
            }
        };

        let mut voters: BTreeSet<MemberId> = self
            .raft
            .iter()
            .filter(|(_, known)| known.is_voter)
            .map(|(number, _)| *number)
            .collect();

        let mut all = Vec::new();
        for record in cluster.coordinators() {
            let number = record.member.unwrap_or_default();
            let votes = voters.remove(&number);
            let stays = !cluster.is_leaving(&record.peer);
            if votes || stays {
                let condition = condition(number, &record.peer);
                all.push(Coordinator { name: record.name.clone(), votes, stays, condition });
            }
        }

        // Add the voters that the cluster state does not list yet, or no longer lists.
        all.extend(voters.into_iter().map(|number| Coordinator {
            name: format!("{number}, which is no member,"),
            votes: true,
            stays: false,
            condition: condition(number, ""),
        }));
        all
    }
}

pub fn shown(problems: &[Problem]) -> Health {
    let texts = |only_risky: bool| -> Vec<String> {
        let shown = problems.iter().filter(|problem| problem.is_risky || !only_risky);
        shown.map(|problem| problem.text.clone()).collect()
    };

    Health {
        is_good: Some(problems.is_empty()),
        problems: texts(false),
        kinds: problems.iter().map(|problem| problem.kind.label().to_owned()).collect(),
        waits_for: Some(texts(true)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::protocol::condition::FullDisk;

    const WHOLE: Copies = Copies { keepers: 7, are_whole: true, missing: 0, lost: 0 };

    fn cluster(names: &str) -> Facts {
        let coordinators = names.chars().map(|name| Coordinator {
            name: name.to_string(),
            votes: true,
            stays: true,
            condition: Some(Condition::default()),
        });
        let coordinators = coordinators.collect();
        Facts {
            coordinators,
            is_current: true,
            copies: WHOLE,
            copies_wanted: 2,
            ..Facts::default()
        }
    }

    fn texts(facts: &Facts) -> String {
        judge(facts).into_iter().map(|problem| problem.text).collect::<Vec<_>>().join("; ")
    }

    fn condition(facts: &mut Facts, at: usize) -> &mut Condition {
        facts.coordinators[at].condition.as_mut().unwrap()
    }

    #[test]
    fn what_one_more_loss_would_cost_is_said() {
        let without = |names: &str, silent: &[usize]| {
            let mut facts = cluster(names);
            silent.iter().for_each(|at| facts.coordinators[*at].condition = None);
            texts(&facts)
        };
        assert_eq!(without("abc", &[]), "");
        assert_eq!(
            without("abc", &[1]),
            "coordinator b does not answer, and one more loss stops the cluster"
        );
        assert_eq!(without("abcde", &[1]), "coordinator b does not answer, and 1 more can be lost");
        assert_eq!(
            without("abc", &[1, 2]),
            "coordinator b, c do not answer, and no majority is left"
        );
        assert_eq!(without("a", &[]), "", "one that is alone is well");
    }

    #[test]
    fn one_voter_beside_others_is_no_safety() {
        let mut facts = cluster("ab");
        facts.coordinators[1].votes = false;
        let [problem] = &judge(&facts)[..] else { panic!("{:?}", judge(&facts)) };
        assert_eq!(
            problem.text,
            "only 1 of 2 coordinators can vote, and one more loss stops the cluster; of three any \
             one can be lost"
        );
        assert!(problem.is_risky);
        // A fourth coordinator is a learner, which is normal.
        let mut facts = cluster("abcd");
        facts.coordinators[3].votes = false;
        assert_eq!(texts(&facts), "");
        // A coordinator that is being replaced votes until its replacement becomes a voter.
        facts.coordinators[2] =
            Coordinator { name: "c".to_owned(), votes: true, ..Coordinator::default() };
        assert_eq!(
            texts(&facts),
            "coordinator c does not answer, and one more loss stops the cluster"
        );
    }

    #[test]
    fn a_full_disk_of_any_coordinator_counts_as_a_loss_and_only_the_operator_sees_its_path() {
        let mut facts = cluster("abc");
        let largest = Some("`/data/b/workers/0/out.bin` (9 MiB)".to_owned());
        condition(&mut facts, 1).full =
            Some(FullDisk { folder: "/data/b".to_owned(), free_mib: 3, largest });
        let said = "the disk of coordinator b is full, and one more loss stops the cluster";
        assert_eq!(texts(&facts), said);
        facts.is_operator = true;
        let told = texts(&facts);
        assert!(
            told.starts_with(said) && told.contains("out.bin") && told.contains("3 MiB are free"),
            "{told}"
        );
        facts.coordinators[2].condition = None;
        assert!(
            texts(&facts)
                .contains("c does not answer, and no majority is left; the disk of coordinator b")
        );

        let mut alone = cluster("a");
        condition(&mut alone, 0).full =
            Some(FullDisk { folder: String::new(), free_mib: 0, largest: None });
        assert_eq!(
            texts(&alone),
            "the disk of the coordinator is full, and nothing can be written"
        );
    }

    #[test]
    fn clocks_and_uploads_of_all_coordinators_are_judged() {
        let mut facts = cluster("abc");
        condition(&mut facts, 2).clock_off_ms = -60_000;
        let problems = judge(&facts);
        assert_eq!(problems[0].text, "the clock of coordinator c is 60 s behind");
        assert!(!problems[0].is_risky, "it serves clients, and the others lead");
        condition(&mut facts, 2).clock_off_ms = 20 * 60_000;
        let problems = judge(&facts);
        assert_eq!(
            problems[0].text,
            "the clock of coordinator c is 1200 s ahead, and it refuses clients"
        );
        assert!(problems[0].is_risky);

        let mut facts = cluster("abc");
        condition(&mut facts, 0).refuses_content = true;
        assert_eq!(
            texts(&facts),
            "uploads to coordinator a are refused: too little is free on the disk"
        );
        condition(&mut facts, 1).refuses_content = true;
        assert_eq!(
            texts(&facts),
            "uploads are refused: a file is to lie on 2 coordinators, and 1 of 3 answer and have \
             room"
        );
        facts.copies_wanted = 1;
        assert!(texts(&facts).starts_with("uploads to coordinator a, coordinator b are refused"));
    }

    #[test]
    fn files_without_their_copies_and_unchecked_files_are_no_safety() {
        let with = |copies: Copies| judge(&Facts { copies, ..cluster("abc") });
        let unknown = Copies { are_whole: false, ..WHOLE };
        for (copies, kind) in [
            (unknown, Kind::MissingCopies),
            (Copies { missing: 4, ..unknown }, Kind::MissingCopies),
            (Copies { lost: 4, ..unknown }, Kind::LostFiles),
        ] {
            let [problem] = &with(copies)[..] else { panic!("{copies:?}: {:?}", with(copies)) };
            assert_eq!((problem.kind, problem.is_risky), (kind, true), "{copies:?}");
        }
        assert_eq!(with(WHOLE), []);
        assert_eq!(texts(&Facts { copies: unknown, ..cluster("a") }), "", "there can be no copies");
    }

    #[test]
    fn one_copy_of_each_file_is_no_safety() {
        let with =
            |names: &str| judge(&Facts { with_one_copy: vec!["lab".to_owned()], ..cluster(names) });
        let [problem] = &with("abc")[..] else { panic!("{:?}", with("abc")) };
        assert_eq!((problem.kind, problem.is_risky), (Kind::SingleCopy, true));
        assert!(problem.text.starts_with("account lab keeps one copy"), "{}", problem.text);
        assert_eq!(with("a"), [], "there can be no copies");
    }

    #[test]
    fn what_is_wrong_with_workers_does_not_hold_up_maintenance() {
        let lost = vec!["w".to_owned()];
        let unusable = vec![("own".to_owned(), 1)];
        let first_lost = Some("w".to_owned());
        let facts = Facts { lost, first_lost, unusable, unusable_elsewhere: 2, ..cluster("abc") };
        let problems = judge(&facts);
        assert_eq!(problems.len(), 3);
        assert!(problems.iter().all(|problem| !problem.is_risky));
        assert_eq!(problems[2].text, "2 node(s) of other accounts' pools cannot be used");
        assert_eq!(shown(&problems).waits_for, Some(Vec::new()));
    }
}
