//! Handles coordinators' requests about a user's folder: checks whether this machine has it, and writes results into it as that user.

use super::{Folders, blocking};
use crate::attempt::output::as_user;
use crate::keeper::wire::Credentials;
use crate::users::here::People;
use crate::users::{TaskUsers, User};
use lote_shared::chunks::Manifest;
use lote_shared::chunks::read::Reader;
use lote_shared::folders::write_back::write_back;
use lote_shared::model::{JobId, Person, TaskId};
use lote_shared::protocol::folder::{Action, Delivery, Request, Response, Sight, marker_name};
use lote_shared::turns::Turns;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Limits concurrent folder checks, because each check blocks a thread while a file server is unreachable.
static LOOKS: Semaphore = Semaphore::const_new(64);
/// Serialises the writing of results, because a new leader may repeat a delivery that is still running.
static WRITING: Turns<String> = Turns::new();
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

/// Checks whether this machine sees the submitter's folder. `user` is the user id with which this worker would write there.
fn look(folder: &Path, marker: u64, user: Option<u32>) -> Sight {
    let sight =
        folder.metadata().and_then(|found| match folder.join(marker_name(marker)).symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Sight::Other),
            marker => Ok(Sight::Same { inode: found.ino(), is_owner: Some(marker?.uid()) == user }),
        });
    sight.unwrap_or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Sight::Missing,
        ErrorKind::PermissionDenied => Sight::Closed,
        _ => Sight::Unknown,
    })
}

impl FolderRequests {
    /// Returns the user to act as, by the same rules as for the job's tasks. `None` is the worker's own user.
    async fn user(&self, person: Option<Person>) -> Result<Option<User>, String> {
        match person {
            None if self.task_users == TaskUsers::Worker => Ok(None),
            Some(person) if person.is_root() && self.serves_root => Ok(None),
            Some(person) if !person.is_root() && self.task_users == TaskUsers::People => {
                let here = self.people.here(&person).await.map_err(|failure| failure.message)?;
                Ok(Some(user(here.user, here.group, here.groups)))
            }
            _ => Err("the worker of the submitting machine cannot act as the job's user".to_owned()),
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
                let reader =
                    found.unwrap_or_else(|_| own.is_root().then(|| user(NOBODY, NOBODY, Vec::new())));
                let sight = blocking(move || {
                    let _place = place;
                    as_user(reader.as_ref(), || Ok(look(Path::new(&folder), marker, writer)))
                });
                Response::Seen(sight.await.unwrap_or(Sight::Unknown))
            }
            (Action::Deliver { .. }, Err(why)) => Response::Delivered(vec![Err(why)]),
            (Action::Deliver { job, results }, Ok(user)) => {
                let (_turn, mut outcomes) = (WRITING.of(folder.clone()).lock_owned().await, Vec::new());
                for result in results {
                    let outcome = self.deliver((folder.clone(), user.clone()), job.clone(), result).await;
                    outcomes.push(outcome.map_err(|error| error.to_string()));
                    if outcomes.last().is_some_and(Result::is_err) {
                        break;
                    }
                }
                Response::Delivered(outcomes)
            }
        }
    }

    async fn deliver(
        &self,
        (folder, user): (String, Option<User>),
        job: JobId,
        (task, content): (TaskId, Manifest),
    ) -> io::Result<Delivery> {
        let (cache, root) = (self.folders.store.cache().clone(), self.folders.root.clone());
        let _hold = cache.hold();
        self.folders.store.fetch_content(content).await.map_err(io::Error::other)?;
        blocking(move || {
            // Copy the tree to a temporary file first, because the user cannot open the cache.
            let mut tree = tempfile::tempfile_in(root)?;
            io::copy(&mut Reader::new(&cache, content), &mut tree)?;
            as_user(user.as_ref(), || write_back(tree, Path::new(&folder), &job, &task))
        })
        .await
    }
}
