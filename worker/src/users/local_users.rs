//! Maps the cluster's people to users of this machine.
//!
//! Another machine has verified each person's identity against its own list of users and groups.
//! Here the same user id may belong to another person, and system groups such as `docker` differ,
//! so only this machine may grant those groups.

use lote_keeper::sys::boottime_ms;
use lote_types::model::{FailureInfo, Person};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::process::Output;
use std::time::Duration;
use tokio::process::Command;

/// How long a look-up is cached, since hundreds of tasks may start at once.
const CACHE_TTL_MS: u64 = 60_000;
const CACHE_ENTRIES_MAX: usize = 256;
/// The timeout of a look-up, which may go to a remote directory service.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// A cache of recent user look-ups, keyed by the person as the submitting machine identified them.
#[derive(Debug, Default)]
pub struct LocalPeople(Mutex<VecDeque<CachedLookup>>);

/// The person as the submitting machine identified them, the time of the look-up, and its result.
type CachedLookup = (Person, u64, Result<Person, String>);

/// A user of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LocalUser {
    name: String,
    user: u32,
    group: u32,
}

impl LocalPeople {
    /// Returns the person with the groups that apply on this machine. Fails if this machine gives
    /// the person's name or user id to another user, or if its list of users cannot be read.
    pub async fn resolve(&self, person: &Person) -> Result<Person, FailureInfo> {
        let now = boottime_ms();
        let cached = {
            let mut cache = self.0.lock();
            cache.retain(|(_, since_ms, _)| since_ms + CACHE_TTL_MS > now);
            cache
                .iter()
                .find(|(candidate, ..)| candidate == person)
                .map(|(.., resolved)| resolved.clone())
        };

        let resolved = match cached {
            Some(resolved) => resolved,
            None => {
                let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, look_up_person(person)).await;
                let lookup = lookup.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
                let resolved = lookup.map_err(|error| {
                    let reason = format!("the machine's list of users cannot be read: {error}");
                    FailureInfo::server("CommandLaunchFailed", reason)
                })?;

                let mut cache = self.0.lock();
                if cache.len() == CACHE_ENTRIES_MAX {
                    cache.pop_front();
                }
                cache.push_back((person.clone(), now, resolved.clone()));
                resolved
            }
        };

        resolved.map_err(|reason| FailureInfo::user("CommandLaunchFailed", reason))
    }
}

async fn look_up_person(person: &Person) -> io::Result<Result<Person, String>> {
    let by_id = look_up_user(&person.user.to_string()).await?;
    let by_name = look_up_user(&person.name).await?;
    let groups = match &by_id {
        // The first group is the user's primary group.
        Some(local) => checked_stdout("id", &run_program("id", &["-G", "--", &local.name]).await?)?,
        None => String::new(),
    };

    let groups: Vec<u32> =
        groups.split_whitespace().filter_map(|group| group.parse().ok()).collect();
    Ok(local_identity(person, by_id.as_ref(), by_name.as_ref(), &groups))
}

/// The name of the user with this id, from any directory service.
pub(crate) async fn user_name(id: u32) -> io::Result<Option<String>> {
    Ok(look_up_user(&id.to_string()).await?.map(|user| user.name))
}

/// Looks up a user by name or id.
async fn look_up_user(key: &str) -> io::Result<Option<LocalUser>> {
    let line = getent_entry(&run_program("getent", &["passwd", "--", key]).await?)?;
    Ok(line.and_then(|line| {
        let mut fields = line.trim_end().split(':');
        let name = fields.next()?.to_owned();
        Some(LocalUser {
            name,
            user: fields.nth(1)?.parse().ok()?,
            group: fields.next()?.parse().ok()?,
        })
    }))
}

async fn run_program(program: &str, arguments: &[&str]) -> io::Result<Output> {
    Command::new(program).args(arguments).kill_on_drop(true).output().await
}

/// Reads the answer of `getent`; `None` if the entry does not exist. Any other failure is an error,
/// since the entry may exist.
pub(crate) fn getent_entry(output: &Output) -> io::Result<Option<String>> {
    const NOT_FOUND: i32 = 2;
    if output.status.code() == Some(NOT_FOUND) {
        return Ok(None);
    }
    checked_stdout("getent", output).map(Some)
}

fn checked_stdout(program: &str, output: &Output) -> io::Result<String> {
    if !output.status.success() {
        return Err(io::Error::other(format!("`{program}` ended with {}", output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Decides a person's local identity. `by_id` and `by_name` are the local users with the person's
/// id and name; `groups` belong to `by_id`.
fn local_identity(
    person: &Person,
    by_id: Option<&LocalUser>,
    by_name: Option<&LocalUser>,
    groups: &[u32],
) -> Result<Person, String> {
    let Person { user, name, .. } = person;
    if let Some(local) = by_id.filter(|local| local.name != *name) {
        return Err(format!(
            "the task is to run as `{name}` with user id {user}, who is `{}` on the node's \
             machine; users need the same ids on all machines",
            local.name
        ));
    }

    if let Some(local) = by_name.filter(|local| local.user != *user) {
        return Err(format!(
            "the task is to run as `{name}` with user id {user}, and `{name}` has {} on the \
             node's machine; users need the same ids on all machines",
            local.user
        ));
    }

    let is_user_group = |group: &u32| *group >= Person::FIRST_USER;
    let user_groups = person.groups.iter().copied().filter(is_user_group);
    let system_groups = groups.iter().copied().filter(|group| !is_user_group(group));
    let group = match by_id {
        _ if is_user_group(&person.group) => person.group,
        Some(local) => local.group,
        // Fall back to the user id, which Linux distributions also use for a user's private group.
        None => *user,
    };
    Ok(Person { group, groups: user_groups.chain(system_groups).collect(), ..person.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ann(group: u32, groups: &[u32]) -> Person {
        Person { user: 1_001, group, groups: groups.to_vec(), name: "ann".to_owned() }
    }

    fn known(name: &str, user: u32) -> LocalUser {
        LocalUser { name: name.to_owned(), user, group: 50 }
    }

    #[test]
    fn who_is_somebody_else_here_is_refused() {
        let person = ann(1_001, &[]);
        let own = known("ann", 1_001);
        let other = known("bob", 1_001);
        assert_eq!(local_identity(&person, Some(&own), Some(&own), &[]), Ok(person.clone()));
        let refused = local_identity(&person, Some(&other), None, &[]).unwrap_err();
        assert!(refused.contains("who is `bob`"), "{refused}");
        let refused = local_identity(&person, None, Some(&known("ann", 1_007)), &[]).unwrap_err();
        assert!(refused.contains("`ann` has 1007"), "{refused}");
        assert_eq!(
            local_identity(&person, None, None, &[]),
            Ok(person),
            "machines may know their files by numbers alone"
        );
    }

    #[test]
    fn groups_of_the_system_are_those_of_this_machine() {
        let own = known("ann", 1_001);
        let here = |person: &Person, groups| {
            let person = local_identity(person, Some(&own), Some(&own), groups).unwrap();
            (person.group, person.groups)
        };
        assert_eq!(
            here(&ann(1_001, &[1_001, 998, 5_000]), &[50, 27, 6_000]),
            (1_001, vec![1_001, 5_000, 50, 27])
        );
        assert_eq!(here(&ann(100, &[100]), &[50]), (50, vec![50]));
        assert_eq!(
            local_identity(&ann(100, &[100]), None, None, &[]),
            Ok(ann(1_001, &[])),
            "nobody knows her here"
        );
    }

    #[tokio::test]
    async fn the_machine_is_asked() {
        let people = LocalPeople::default();
        let root = Person { user: 0, group: 0, groups: Vec::new(), name: "ann".to_owned() };
        for _ in 0..2 {
            let refused = people.resolve(&root).await.unwrap_err();
            assert!(refused.message.contains("who is `root`"), "{}", refused.message);
        }
        assert_eq!(people.0.lock().len(), 1);
        let stranger = Person {
            user: 0x6fff_fff0,
            name: "lote-nobody".to_owned(),
            ..ann(1_001, &[998, 1_002])
        };
        let here = people.resolve(&stranger).await.unwrap();
        assert_eq!((here.group, here.groups), (1_001, vec![1_002]));
    }
}
