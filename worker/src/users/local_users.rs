//! Maps the cluster's people to users of this machine.
//!
//! Another machine has verified each person's identity against its own list of users and groups.
//! Here the same user id may belong to another person, and system groups such as `docker` differ,
//! so only this machine may grant those groups.

use lote_keeper::sys::boottime_ms;
use lote_shared::user_database::{UserDatabase, UserEntry};
use lote_types::model::{FailureInfo, Person};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::time::Duration;

/// How long a look-up is cached, since hundreds of tasks may start at once.
const CACHE_TTL_MS: u64 = 60_000;
const CACHE_ENTRIES_MAX: usize = 256;
const DATABASE: UserDatabase = UserDatabase::with_timeout(Duration::from_secs(20));

/// A cache of recent user look-ups, keyed by the person as the submitting machine identified them.
#[derive(Debug, Default)]
pub struct LocalPeople(Mutex<VecDeque<CachedLookup>>);

/// The person as the submitting machine identified them, the time of the look-up, and its result.
type CachedLookup = (Person, u64, Result<Person, String>);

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
                let resolved = look_up_person(person.clone()).await.map_err(|error| {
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

async fn look_up_person(person: Person) -> io::Result<Result<Person, String>> {
    let look_up = move || {
        let by_id = DATABASE.user(&person.user.to_string())?;
        let by_name = DATABASE.user(&person.name)?;
        let groups = match &by_id {
            Some(local) => DATABASE.groups_of(&local.name)?,
            None => Vec::new(),
        };
        Ok(local_identity(&person, by_id.as_ref(), by_name.as_ref(), &groups))
    };
    tokio::task::spawn_blocking(look_up).await?
}

/// The name of the user with this id, from any directory service.
pub(crate) async fn user_name(id: u32) -> io::Result<Option<String>> {
    let user = tokio::task::spawn_blocking(move || DATABASE.user(&id.to_string())).await??;
    Ok(user.map(|user| user.name))
}

/// Decides a person's local identity. `by_id` and `by_name` are the local users with the person's
/// id and name; `groups` belong to `by_id`.
fn local_identity(
    person: &Person,
    by_id: Option<&UserEntry>,
    by_name: Option<&UserEntry>,
    groups: &[u32],
) -> Result<Person, String> {
    let Person { user, name, .. } = person;
    if let Some(local) = by_id.filter(|local| local.name != *name) {
        return Err(format!(
            "the task must run as `{name}` with user id {user}, but that id belongs to `{}` on the \
             node's machine; users need the same ids on all machines",
            local.name
        ));
    }

    if let Some(local) = by_name.filter(|local| local.uid != *user) {
        return Err(format!(
            "the task must run as `{name}` with user id {user}, but `{name}` has id {} on the \
             node's machine; users need the same ids on all machines",
            local.uid
        ));
    }

    let is_user_group = |group: &u32| *group >= Person::FIRST_USER;
    let user_groups = person.groups.iter().copied().filter(is_user_group);
    let system_groups = groups.iter().copied().filter(|group| !is_user_group(group));
    let group = match by_id {
        _ if is_user_group(&person.group) => person.group,
        Some(local) => local.gid,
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

    fn known(name: &str, user: u32) -> UserEntry {
        UserEntry::parse(&format!("{name}:x:{user}:50:::")).unwrap()
    }

    #[test]
    fn who_is_somebody_else_here_is_refused() {
        let person = ann(1_001, &[]);
        let own = known("ann", 1_001);
        let other = known("bob", 1_001);
        assert_eq!(local_identity(&person, Some(&own), Some(&own), &[]), Ok(person.clone()));
        let refused = local_identity(&person, Some(&other), None, &[]).unwrap_err();
        assert!(refused.contains("belongs to `bob`"), "{refused}");
        let refused = local_identity(&person, None, Some(&known("ann", 1_007)), &[]).unwrap_err();
        assert!(refused.contains("`ann` has id 1007"), "{refused}");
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
            assert!(refused.message.contains("belongs to `root`"), "{}", refused.message);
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
