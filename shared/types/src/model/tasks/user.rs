//! The users that processes run as (`pools-and-nodes.md` §12).

use crate::model::HostCapacity;
use serde::{Deserialize, Serialize};

/// Name of the host label that shows support for [`UserAccount`]. Its value says which users the
/// host runs tasks as.
pub const USERS_LABEL: &str = "lote.users";

/// Name of the host label that is set if tasks run as the worker's own OS user. Its value is that
/// user's id and name.
pub const USER_LABEL: &str = "lote.user";

impl HostCapacity {
    /// Whether the worker runs tasks as the users who submit them (`--task-users people`).
    pub fn runs_people(&self) -> bool {
        self.labels.iter().any(|(name, users)| name == USERS_LABEL && users == "people")
    }

    /// Whether the worker runs all tasks as its own Unix user (`--task-users worker`).
    pub fn has_single_user(&self) -> bool {
        self.labels.iter().any(|(name, users)| name == USERS_LABEL && users == "worker")
    }

    /// Whether the worker keeps pools from the machine's users (`--task-users own` or `people`).
    pub fn isolates_pools(&self) -> bool {
        self.runs_people()
            || self.labels.iter().any(|(name, users)| name == USERS_LABEL && users == "own")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutoUserScope {
    Task,
    Pool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ElevationLevel {
    NonAdmin,
    Admin,
}

/// One of a pool's `userAccounts`, in the form sent to its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserAccount {
    pub name: String,
    pub elevation: ElevationLevel,
    /// User and group id on the machine, if the pool specifies them.
    pub ids: Option<(u32, u32)>,
}

/// Who a process runs as (`pools-and-nodes.md` §12.1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserIdentity {
    AutoUser {
        scope: AutoUserScope,
        elevation: ElevationLevel,
    },
    UserName(String),
    /// The pool account that a `UserName` resolves to. Only sent to nodes, never stored.
    Account(Box<UserAccount>),
    /// The pool has no account of this name. Like [`UserIdentity::Account`], only sent to nodes.
    NoAccount(String),
    /// The submitting user, as confirmed by a worker's signature (`lote_shared::voucher`). A
    /// request cannot simply name this user.
    Person(Box<Person>),
}

/// An operating-system user of a machine, as reported by the kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    pub user: u32,
    pub group: u32,
    /// The user's supplementary groups.
    pub groups: Vec<u32>,
    pub name: String,
}

impl Person {
    /// The lowest user id of a regular user; lower ids are system accounts.
    pub const FIRST_USER: u32 = 1_000;
    /// The id of unprivileged services, and of users whom a container or NFS cannot map.
    pub const NOBODY: u32 = 65_534;

    /// Refuses a system account, or a user whom the machine's user database cannot resolve now.
    pub fn check(id: u32, name: &str) -> Result<(), String> {
        if id < Person::FIRST_USER {
            return Err(format!(
                "user id {id} belongs to a system account; regular users start at {}",
                Person::FIRST_USER
            ));
        }
        if (61_184..=65_519).contains(&id) {
            return Err(format!(
                "user id {id} belongs to a system account; systemd reserves 61184 to 65519 for \
                 services"
            ));
        }
        if id == Person::NOBODY {
            return Err(format!("user id {id} is `nobody`, which many services share"));
        }
        if name.is_empty() || name == id.to_string() {
            return Err(format!(
                "user id {id} has no name on this machine; check with `getent passwd {id}`"
            ));
        }

        Ok(())
    }

    pub fn is_root(&self) -> bool {
        self.user == 0
    }
}

impl UserIdentity {
    /// Whether the task asks for an administrator's rights.
    pub fn is_admin(&self) -> bool {
        match self {
            UserIdentity::AutoUser { elevation, .. } => *elevation == ElevationLevel::Admin,
            UserIdentity::Account(account) => account.elevation == ElevationLevel::Admin,
            _ => false,
        }
    }
}

impl Default for UserIdentity {
    fn default() -> Self {
        UserIdentity::AutoUser { scope: AutoUserScope::Pool, elevation: ElevationLevel::NonAdmin }
    }
}
