//! Handles coordinators' requests about a user's folder: checks whether this machine has it, and
//! writes results into it as that user.

use super::{Folders, blocking};
use crate::users::here::People;
use crate::users::output_files::as_user;
use crate::users::{TaskUsers, User, user_process};
use lote_keeper::wire::Credentials;
use lote_shared::turns::Turns;
use lote_types::model::Person;
use lote_types::protocol::folder::{Action, Delivery, Request, Response, Sight, marker_name};
use lote_types::protocol::results::DeliveryOrder;
use lote_types::versions::delivery as released;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Limits concurrent folder checks, because each check blocks a thread while a file server is
/// unreachable.
static LOOKS: Semaphore = Semaphore::const_new(64);
/// Serialises the writing of results, because a new leader may repeat a delivery that is still
/// running.
static WRITING: Turns<(String, Option<u32>)> = Turns::new();
const NOBODY: u32 = 65_534;

pub struct FolderRequests {
    pub folders: Arc<Folders>,
    pub task_users: TaskUsers,
    pub serves_root: bool,
    pub people: People,
}

fn user(user: u32, group: u32, groups: Vec<u32>) -> User {
    User {
        name: String::new(),
        credentials: Credentials { user, group, also: group },
        groups,
        is_person: true,
    }
}

/// Checks whether this machine sees the submitter's folder. `user` is the user id with which this
/// worker would write there.
fn look(folder: &Path, marker: u64, user: Option<u32>) -> Sight {
    let first = look_once(folder, marker, user);
    if !matches!(first, Sight::Other | Sight::Missing) {
        return first;
    }

    // NFS answers `stat` from its cache, but asks the server when a folder is opened.
    let lineage: Vec<&Path> = folder.ancestors().collect();
    lineage.iter().rev().for_each(|above| drop(File::open(above.join("."))));
    look_once(folder, marker, user)
}

fn look_once(folder: &Path, marker: u64, user: Option<u32>) -> Sight {
    let sight = folder.metadata().and_then(|found| {
        match folder.join(marker_name(marker)).symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Sight::Other),
            marker => Ok(Sight::Same { inode: found.ino(), is_owner: Some(marker?.uid()) == user }),
        }
    });
    sight.unwrap_or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Sight::Missing,
        ErrorKind::PermissionDenied => Sight::Closed,
        _ => Sight::Unknown,
    })
}

impl FolderRequests {
    /// Returns the user to act as, by the same rules as for the job's tasks. `None` is the worker's
    /// own user.
    async fn user(&self, person: Option<Person>) -> Result<Option<User>, String> {
        match person {
            None if self.task_users == TaskUsers::Worker => Ok(None),
            Some(person) if person.is_root() && self.serves_root => Ok(None),
            Some(person) if !person.is_root() && self.task_users == TaskUsers::People => {
                let here = self.people.here(&person).await.map_err(|failure| failure.message)?;
                Ok(Some(user(here.user, here.group, here.groups)))
            }
            _ => {
                Err("the worker of the submitting machine cannot act as the job's user".to_owned())
            }
        }
    }

    pub async fn answer(&self, Request { folder, person, action }: Request) -> Response {
        let found = self.user(person).await;
        match (action, found) {
            (Action::Look { marker }, found) => {
                let Ok(place) = LOOKS.try_acquire() else { return Response::Seen(Sight::Unknown) };

                let own = rustix::process::geteuid();
                let writer = found
                    .as_ref()
                    .ok()
                    .map(|user| user.as_ref().map_or(own.as_raw(), |user| user.credentials.user));
                let reader = found
                    .unwrap_or_else(|_| own.is_root().then(|| user(NOBODY, NOBODY, Vec::new())));

                let sight = blocking(move || {
                    let _place = place;
                    as_user(reader.as_ref(), || Ok(look(Path::new(&folder), marker, writer)))
                });
                Response::Seen(sight.await.unwrap_or(Sight::Unknown))
            }
            (Action::Write(order), user) => {
                Response::Written(self.deliver(folder, user, *order).await)
            }
            (Action::Deliver { job, results }, user) => {
                let outcomes = self.deliver(folder, user, released::order(job, results)).await;
                Response::Delivered(
                    outcomes.into_iter().map(|outcome| outcome.map(Into::into)).collect(),
                )
            }
        }
    }

    async fn deliver(
        &self,
        folder: String,
        user: Result<Option<User>, String>,
        order: DeliveryOrder,
    ) -> Vec<Result<Delivery, String>> {
        let user = match user {
            Ok(user) => user,
            Err(why) => return vec![Err(why)],
        };

        let turn = WRITING
            .of((folder.clone(), user.as_ref().map(|user| user.credentials.user)))
            .lock_owned()
            .await;
        let store = self.folders.store.clone();
        let writing = blocking(move || {
            let _turn = turn;
            user_process::deliver(user.as_ref(), folder, &order, |content| {
                store.remote_reader(content)
            })
        });
        writing.await.unwrap_or_else(|error| vec![Err(error.to_string())])
    }
}
