//! Whether people have the same ids on all machines, and whether the machines find them quickly.

use super::{CheckTarget, format_within, probe_all};
use crate::probe_jobs::ProbeIdentity;
use crate::probe_programs::Probe;
use crate::probe_programs::user_ids::PeopleProbeResult;
use crate::report::{CheckOutcome, DoctorCheck};
use std::collections::BTreeMap;
use std::time::Duration;

/// A worker makes several look-ups before it starts a person's task.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
const DIFFERENCES_SHOWN_MAX: usize = 3;

type UserIds = BTreeMap<String, u32>;

pub async fn check(targets: &[CheckTarget<'_>]) {
    let checks = [DoctorCheck::UserIds, DoctorCheck::Directory];
    let answers: Vec<(_, PeopleProbeResult)> =
        probe_all(targets, &checks, |target| target.job(&Probe::People)).await;
    let all_ids: Vec<(&str, &UserIds)> = answers
        .iter()
        .filter(|(target, _)| target.machine.serves_people)
        .filter_map(|(target, result)| {
            Some((target.machine.name.as_str(), result.local_ids.as_ref().ok()?))
        })
        .collect();

    for (target, result) in &answers {
        target.record(DoctorCheck::Directory, judge_lookup(result));

        let outcome = match &result.local_ids {
            _ if !target.machine.serves_people && !all_ids.is_empty() => CheckOutcome::warning(
                "unlike the other workers, this one does not run tasks as the users who submit \
                 them, so `--here` and `sbatch` do not work here",
                "start the worker as root, with `--task-users people`",
            ),
            _ if !target.machine.serves_people => {
                CheckOutcome::skipped("the worker does not run tasks as the users who submit them")
            }
            _ if target.identity() == ProbeIdentity::Person && result.is_known == Ok(false) => {
                CheckOutcome::failed(
                    "your user id has no name on this machine, so ssh and other programs will fail",
                    "create your user on this machine, with the same name and id",
                )
            }
            Ok(ids) => judge_ids(ids, &all_ids),
            Err(reason) => CheckOutcome::skipped(reason),
        };
        target.record(DoctorCheck::UserIds, outcome);
    }
}

fn judge_lookup(result: &PeopleProbeResult) -> CheckOutcome {
    const CACHE: &str = "repair the directory service in /etc/nsswitch.conf, or cache it with sssd";

    let is_slow = result.lookup_time > LOOKUP_TIME_MAX;
    match &result.is_known {
        Err(reason) if is_slow => CheckOutcome::failed(reason, CACHE),
        Err(reason) => {
            CheckOutcome::failed(reason, "install `getent`, which Lote uses to look up users")
        }
        Ok(_) if is_slow => CheckOutcome::failed(
            format!("`getent` took {:.1} s to look up a user", result.lookup_time.as_secs_f32()),
            CACHE,
        ),
        Ok(_) => {
            CheckOutcome::passed(format!("`getent` answers {}", format_within(result.lookup_time)))
        }
    }
}

/// Blames a machine for an id unless more machines have that id than any other.
fn judge_ids(own: &UserIds, all: &[(&str, &UserIds)]) -> CheckOutcome {
    if all.len() < 2 {
        return CheckOutcome::skipped("there is no second machine to compare with");
    }

    let difference = |(name, id): (&String, &u32)| {
        let votes = |id: &u32| all.iter().filter(|(_, ids)| ids.get(name) == Some(id)).count();
        let mut known = all.iter().filter_map(|(host, ids)| Some((host, ids.get(name)?)));
        let (host, other) = known.find(|(_, other)| *other != id && votes(other) >= votes(id))?;
        Some(format!("{name} has the id {id} here, and {other} on {host}"))
    };
    let differences: Vec<String> =
        own.iter().filter_map(difference).take(DIFFERENCES_SHOWN_MAX).collect();

    if differences.is_empty() {
        return CheckOutcome::passed(
            "the users in /etc/passwd have the same ids as on the other machines",
        );
    }
    CheckOutcome::failed(
        differences.join("; "),
        "give each user the same id on all machines, with `usermod -u ID NAME`",
    )
}
