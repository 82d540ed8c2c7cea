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
const KEPT_MS: u64 = 60_000;
const KEPT_MAX: usize = 256;
/// The timeout of a look-up, which may go to a remote directory service.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// A cache of recent user look-ups, keyed by the person as the submitting machine identified them.
#[derive(Debug, Default)]
pub struct People(Mutex<VecDeque<Answer>>);

/// The person as the submitting machine identified them, the time of the look-up, and its result.
type Answer = (Person, u64, Result<Person, String>);

/// A user of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LocalUser {
    name: String,
    user: u32,
    group: u32,
}

impl People {
    /// Returns the person with the groups that apply on this machine. Fails if this machine gives
    /// the person's name or user id to another user, or if its list of users cannot be read.
    pub async fn here(&self, person: &Person) -> Result<Person, FailureInfo> {
        let now = boottime_ms();
        let kept = {
            let mut all = self.0.lock();
            all.retain(|(_, since_ms, _)| since_ms + KEPT_MS > now);
            all.iter().find(|(known, ..)| known == person).map(|(.., answer)| answer.clone())
        };

        let answer = match kept {
            Some(answer) => answer,
            None => {
                let asked = tokio::time::timeout(ANSWER_WITHIN, ask(person)).await;
                let asked = asked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
                let answer = asked.map_err(|error| {
                    let why = format!("the machine's list of users cannot be read: {error}");
                    FailureInfo::server("CommandLaunchFailed", why)
                })?;

                let mut all = self.0.lock();
                if all.len() == KEPT_MAX {
                    all.pop_front();
                }
                all.push_back((person.clone(), now, answer.clone()));
                answer
            }
        };

        answer.map_err(|why| FailureInfo::user("CommandLaunchFailed", why))
    }
}

async fn ask(person: &Person) -> io::Result<Result<Person, String>> {
    let by_id = user(&person.user.to_string()).await?;
    let by_name = user(&person.name).await?;
    let groups = match &by_id {
        // The first group is the user's primary group.
        Some(known) => text_of("id", &output_of("id", &["-G", "--", &known.name]).await?)?,
        None => String::new(),
    };

    let groups: Vec<u32> =
        groups.split_whitespace().filter_map(|group| group.parse().ok()).collect();
    Ok(meant(person, by_id.as_ref(), by_name.as_ref(), &groups))
}

/// The name of the user with this id, from any directory service.
pub(crate) async fn name_of(id: u32) -> io::Result<Option<String>> {
    Ok(user(&id.to_string()).await?.map(|user| user.name))
}

/// Looks up a user by name or id.
async fn user(key: &str) -> io::Result<Option<LocalUser>> {
    let line = entry_of(&output_of("getent", &["passwd", "--", key]).await?)?;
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

async fn output_of(program: &str, arguments: &[&str]) -> io::Result<Output> {
    Command::new(program).args(arguments).kill_on_drop(true).output().await
}

/// Reads the answer of `getent`; `None` if the entry does not exist. Any other failure is an error,
/// since the entry may exist.
pub(crate) fn entry_of(answer: &Output) -> io::Result<Option<String>> {
    const NOT_FOUND: i32 = 2;
    if answer.status.code() == Some(NOT_FOUND) {
        return Ok(None);
    }
    text_of("getent", answer).map(Some)
}

fn text_of(program: &str, answer: &Output) -> io::Result<String> {
    if !answer.status.success() {
        return Err(io::Error::other(format!("`{program}` ended with {}", answer.status)));
    }
    Ok(String::from_utf8_lossy(&answer.stdout).into_owned())
}

/// Decides a person's local identity. `by_id` and `by_name` are the local users with the person's
/// id and name; `groups` belong to `by_id`.
fn meant(
    person: &Person,
    by_id: Option<&LocalUser>,
    by_name: Option<&LocalUser>,
    groups: &[u32],
) -> Result<Person, String> {
    let Person { user, name, .. } = person;
    if let Some(known) = by_id.filter(|known| known.name != *name) {
        return Err(format!(
            "the task is to run as `{name}` with user id {user}, who is `{}` on the node's \
             machine; users need the same ids on all machines",
            known.name
        ));
    }

    if let Some(known) = by_name.filter(|known| known.user != *user) {
        return Err(format!(
            "the task is to run as `{name}` with user id {user}, and `{name}` has {} on the \
             node's machine; users need the same ids on all machines",
            known.user
        ));
    }

    let is_of_people = |group: &u32| *group >= Person::FIRST_USER;
    let of_people = person.groups.iter().copied().filter(is_of_people);
    let of_system = groups.iter().copied().filter(|group| !is_of_people(group));
    let group = match by_id {
        _ if is_of_people(&person.group) => person.group,
        Some(known) => known.group,
        // Fall back to the user id, which Linux distributions also use for a user's private group.
        None => *user,
    };
    Ok(Person { group, groups: of_people.chain(of_system).collect(), ..person.clone() })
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
        assert_eq!(meant(&person, Some(&own), Some(&own), &[]), Ok(person.clone()));
        let refused = meant(&person, Some(&other), None, &[]).unwrap_err();
        assert!(refused.contains("who is `bob`"), "{refused}");
        let refused = meant(&person, None, Some(&known("ann", 1_007)), &[]).unwrap_err();
        assert!(refused.contains("`ann` has 1007"), "{refused}");
        assert_eq!(
            meant(&person, None, None, &[]),
            Ok(person),
            "machines may know their files by numbers alone"
        );
    }

    #[test]
    fn groups_of_the_system_are_those_of_this_machine() {
        let own = known("ann", 1_001);
        let here = |person: &Person, groups| {
            let person = meant(person, Some(&own), Some(&own), groups).unwrap();
            (person.group, person.groups)
        };
        assert_eq!(
            here(&ann(1_001, &[1_001, 998, 5_000]), &[50, 27, 6_000]),
            (1_001, vec![1_001, 5_000, 50, 27])
        );
        assert_eq!(here(&ann(100, &[100]), &[50]), (50, vec![50]));
        assert_eq!(
            meant(&ann(100, &[100]), None, None, &[]),
            Ok(ann(1_001, &[])),
            "nobody knows her here"
        );
    }

    #[tokio::test]
    async fn the_machine_is_asked() {
        let people = People::default();
        let root = Person { user: 0, group: 0, groups: Vec::new(), name: "ann".to_owned() };
        for _ in 0..2 {
            let refused = people.here(&root).await.unwrap_err();
            assert!(refused.message.contains("who is `root`"), "{}", refused.message);
        }
        assert_eq!(people.0.lock().len(), 1);
        let stranger = Person {
            user: 0x6fff_fff0,
            name: "lote-nobody".to_owned(),
            ..ann(1_001, &[998, 1_002])
        };
        let here = people.here(&stranger).await.unwrap();
        assert_eq!((here.group, here.groups), (1_001, vec![1_002]));
    }
}
