//! Looks at the machine's users, and at how fast it finds them.

use super::run_tool;
use lote_types::model::Person;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;
use tokio::time::Instant;

const PASSWD_BYTES_MAX: u64 = 200_000;

#[derive(Debug, Serialize, Deserialize)]
pub struct PeopleProbeResult {
    /// Whether the machine has a name for the task's user.
    pub is_known: Result<bool, String>,
    pub lookup_time: Duration,
    /// The people in `/etc/passwd`, with their ids. Listing a directory service could take minutes.
    pub local_ids: Result<BTreeMap<String, u32>, String>,
}

pub async fn probe() -> PeopleProbeResult {
    let user = rustix::process::geteuid().as_raw().to_string();
    let started = Instant::now();
    let lookup = run_tool("getent", &["passwd", &user]).await;
    PeopleProbeResult {
        lookup_time: started.elapsed(),
        is_known: lookup
            .map(|output| output.status.success())
            .map_err(|error| format!("{error:#}")),
        local_ids: local_ids().map_err(|error| format!("/etc/passwd cannot be read: {error}")),
    }
}

fn local_ids() -> io::Result<BTreeMap<String, u32>> {
    let mut bytes = Vec::new();
    if File::open("/etc/passwd")?.take(PASSWD_BYTES_MAX).read_to_end(&mut bytes)? as u64
        == PASSWD_BYTES_MAX
    {
        return Err(io::ErrorKind::FileTooLarge.into());
    }

    let person = |line: &str| {
        let [name, _, id, _, _, _, shell] = line.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        let id: u32 = id.parse().ok()?;
        let can_log_in = !shell.ends_with("/nologin") && !shell.ends_with("/false");
        (id >= Person::FIRST_USER && can_log_in).then(|| (name.to_owned(), id))
    };
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(person).collect())
}
