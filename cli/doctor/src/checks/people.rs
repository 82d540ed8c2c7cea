//! Whether people have the same ids on all machines, and whether the machines find them quickly.

use super::{Target, ask_all, within};
use crate::probes::Probe;
use crate::probes::people::PeopleFacts;
use crate::report::{Check, Outcome};
use crate::runner::Identity;
use std::collections::BTreeMap;
use std::time::Duration;

/// A worker makes several look-ups before it starts a person's task.
const LOOKUP_MAX: Duration = Duration::from_secs(2);
const NAMED_MAX: usize = 3;

type Ids = BTreeMap<String, u32>;

pub async fn check(targets: &[Target<'_>]) {
    let checks = [Check::UserIds, Check::Directory];
    let answers: Vec<(_, PeopleFacts)> =
        ask_all(targets, &checks, |target| target.job(&Probe::People)).await;
    let all_ids: Vec<(&str, &Ids)> = answers
        .iter()
        .filter(|(target, _)| target.machine.serves_people)
        .filter_map(|(target, facts)| {
            Some((target.machine.name.as_str(), facts.local_ids.as_ref().ok()?))
        })
        .collect();

    for (target, facts) in &answers {
        target.record(Check::Directory, judge_lookup(facts));

        let outcome = match &facts.local_ids {
            _ if !target.machine.serves_people => {
                Outcome::not_made("the worker runs no tasks as people")
            }
            _ if target.identity() == Identity::Person && facts.is_known == Ok(false) => {
                Outcome::failed(
                    "your user id has no name here, so ssh and other programs fail",
                    "create your user on this machine, with the same name and id",
                )
            }
            Ok(ids) => judge_ids(ids, &all_ids),
            Err(why) => Outcome::not_made(why),
        };
        target.record(Check::UserIds, outcome);
    }
}

fn judge_lookup(facts: &PeopleFacts) -> Outcome {
    const CACHE: &str = "repair the directory service in /etc/nsswitch.conf, or cache it with sssd";

    let is_slow = facts.lookup_time > LOOKUP_MAX;
    match &facts.is_known {
        Err(why) if is_slow => Outcome::failed(why, CACHE),
        Err(why) => Outcome::failed(why, "install `getent`, with which Lote finds users"),
        Ok(_) if is_slow => Outcome::failed(
            format!("`getent` took {:.1} s to look up a user", facts.lookup_time.as_secs_f32()),
            CACHE,
        ),
        Ok(_) => Outcome::passed(format!("`getent` answers {}", within(facts.lookup_time))),
    }
}

/// Blames a machine for an id unless more machines have that id than any other.
fn judge_ids(own: &Ids, all: &[(&str, &Ids)]) -> Outcome {
    if all.len() < 2 {
        return Outcome::not_made("there is no second machine to compare with");
    }

    let difference = |(name, id): (&String, &u32)| {
        let votes = |id: &u32| all.iter().filter(|(_, ids)| ids.get(name) == Some(id)).count();
        let mut known = all.iter().filter_map(|(host, ids)| Some((host, ids.get(name)?)));
        let (host, other) = known.find(|(_, other)| *other != id && votes(other) >= votes(id))?;
        Some(format!("{name} has the id {id} here, and {other} on {host}"))
    };
    let differences: Vec<String> = own.iter().filter_map(difference).take(NAMED_MAX).collect();

    if differences.is_empty() {
        return Outcome::passed("the users in /etc/passwd have the usual ids");
    }
    Outcome::failed(
        differences.join("; "),
        "give each user one id on all machines, with `usermod -u ID NAME`",
    )
}
