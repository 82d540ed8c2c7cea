//! Looks at the machine's users, and at how fast it finds them.

use super::TOOL_TIMEOUT;
use lote_shared::user_database::{UserDatabase, UserEntry, local_users};
use lote_types::model::Person;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::time::Instant;

/// Bounds the size of the probe's answer.
const LOCAL_USERS_MAX: usize = 4_000;

#[derive(Debug, Serialize, Deserialize)]
pub struct PeopleProbeResult {
    /// Whether the machine has a name for the task's user.
    pub is_known: Result<bool, String>,
    pub lookup_time: Duration,
    /// The people in `/etc/passwd`, with their ids. Listing a directory service could take minutes.
    pub local_ids: Result<BTreeMap<String, u32>, String>,
}

pub fn probe() -> PeopleProbeResult {
    let uid = rustix::process::geteuid().as_raw().to_string();
    let started = Instant::now();
    let user = UserDatabase::with_timeout(TOOL_TIMEOUT).user(&uid);

    PeopleProbeResult {
        lookup_time: started.elapsed(),
        is_known: user.map(|user| user.is_some()).map_err(|error| error.to_string()),
        local_ids: local_ids().map_err(|error| format!("/etc/passwd cannot be read: {error}")),
    }
}

fn local_ids() -> io::Result<BTreeMap<String, u32>> {
    let users = local_users()?;
    if users.len() > LOCAL_USERS_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }

    let is_person = |user: &UserEntry| {
        let can_log_in = !user.shell.ends_with("/nologin") && !user.shell.ends_with("/false");
        user.uid >= Person::FIRST_USER && can_log_in
    };
    Ok(users.into_iter().filter(is_person).map(|user| (user.name, user.uid)).collect())
}
