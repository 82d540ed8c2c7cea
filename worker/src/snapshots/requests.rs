//! Handles coordinators' requests about a user's folder: checks whether this machine has it, and
//! writes results into it as that user.

use super::{SnapshotStore, blocking};
use crate::users::local_users::LocalPeople;
use crate::users::output_files::as_user;
use crate::users::{TaskUser, TaskUsers, user_process};
use lote_keeper::protocol::wire::UnixCredentials;
use lote_shared::keyed_lock::KeyedLock;
use lote_types::model::Person;
use lote_types::protocol::folder::{
    Delivery, FolderAction, FolderRequest, FolderResponse, FolderVisibility, marker_name,
};
use lote_types::protocol::snapshot_results::DeliveryRequest;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Limits concurrent folder checks, because each check blocks a thread while a file server is
/// unreachable.
static PROBE_PERMITS: Semaphore = Semaphore::const_new(64);
/// Serialises the writing of results, because a new leader may repeat a delivery that is still
/// running.
static WRITE_LOCKS: KeyedLock<(String, Option<u32>)> = KeyedLock::new();
const NOBODY: u32 = 65_534;

pub struct FolderRequests {
    pub folders: Arc<SnapshotStore>,
    pub task_users: TaskUsers,
    pub serves_root: bool,
    pub people: LocalPeople,
}

fn user(person_with_ids: u32, group: u32, groups: Vec<u32>) -> TaskUser {
    TaskUser {
        name: String::new(),
        credentials: UnixCredentials { user: person_with_ids, group, also: group },
        groups,
        is_person: true,
    }
}

/// Checks whether this machine sees the submitter's folder. `user` is the user id with which this
/// worker would write there.
fn probe(folder: &Path, marker: u64, user: Option<u32>) -> FolderVisibility {
    let first = probe_once(folder, marker, user);
    if !matches!(first, FolderVisibility::Other | FolderVisibility::Missing) {
        return first;
    }

    // NFS answers `stat` from its cache, but asks the server when a folder is opened.
    let ancestors: Vec<&Path> = folder.ancestors().collect();
    ancestors.iter().rev().for_each(|ancestor| drop(File::open(ancestor.join("."))));
    probe_once(folder, marker, user)
}

fn probe_once(folder: &Path, marker: u64, user: Option<u32>) -> FolderVisibility {
    let visibility = folder.metadata().and_then(|metadata| {
        match folder.join(marker_name(marker)).symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(FolderVisibility::Other),
            marker => Ok(FolderVisibility::Same {
                inode: metadata.ino(),
                is_owner: Some(marker?.uid()) == user,
            }),
        }
    });
    visibility.unwrap_or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => FolderVisibility::Missing,
        ErrorKind::PermissionDenied => FolderVisibility::Closed,
        _ => FolderVisibility::Unknown,
    })
}

impl FolderRequests {
    /// Returns the user to act as, by the same rules as for the job's tasks. `None` is the worker's
    /// own user.
    async fn resolve_user(&self, person: Option<Person>) -> Result<Option<TaskUser>, String> {
        match person {
            None if self.task_users == TaskUsers::Worker => Ok(None),
            Some(person) if person.is_root() && self.serves_root => Ok(None),
            Some(person) if !person.is_root() && self.task_users == TaskUsers::People => {
                let local_user =
                    self.people.resolve(&person).await.map_err(|failure| failure.message)?;
                Ok(Some(user(local_user.user, local_user.group, local_user.groups)))
            }
            _ => {
                Err("the worker on the machine where the job was submitted cannot access files as \
                     the job's user"
                    .to_owned())
            }
        }
    }

    pub async fn answer(
        &self,
        FolderRequest { folder, person, action }: FolderRequest,
    ) -> FolderResponse {
        let resolved_user = self.resolve_user(person).await;
        match (action, resolved_user) {
            (FolderAction::Look { marker }, resolved_user) => {
                let Ok(permit) = PROBE_PERMITS.try_acquire() else {
                    return FolderResponse::Seen(FolderVisibility::Unknown);
                };

                let worker_uid = rustix::process::geteuid();
                let writer = resolved_user.as_ref().ok().map(|user| {
                    user.as_ref().map_or(worker_uid.as_raw(), |user| user.credentials.user)
                });
                let reader = resolved_user.unwrap_or_else(|_| {
                    worker_uid.is_root().then(|| user(NOBODY, NOBODY, Vec::new()))
                });

                let visibility = blocking(move || {
                    let _permit = permit;
                    as_user(reader.as_ref(), || Ok(probe(Path::new(&folder), marker, writer)))
                });
                FolderResponse::Seen(visibility.await.unwrap_or(FolderVisibility::Unknown))
            }
            (FolderAction::Write(order), user) => {
                FolderResponse::Written(self.deliver(folder, user, *order).await)
            }
            (FolderAction::Retired1 | FolderAction::Retired2, _) => {
                FolderResponse::Written(Vec::new())
            }
        }
    }

    async fn deliver(
        &self,
        folder: String,
        user: Result<Option<TaskUser>, String>,
        order: DeliveryRequest,
    ) -> Vec<Result<Delivery, String>> {
        let user = match user {
            Ok(user) => user,
            Err(reason) => return vec![Err(reason)],
        };

        let lock = WRITE_LOCKS
            .of((folder.clone(), user.as_ref().map(|user| user.credentials.user)))
            .lock_owned()
            .await;
        let store = self.folders.store.clone();
        let writing = blocking(move || {
            let _lock = lock;
            user_process::deliver(user.as_ref(), folder, &order, |content| {
                store.remote_reader(content)
            })
        });
        writing.await.unwrap_or_else(|error| vec![Err(error.to_string())])
    }
}
