//! A task that exceeds its memory, and the reason why a machine has only the meter.

use lote_keeper::CONTROLLERS;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::io::ErrorKind;
use std::time::Duration;

pub const LIMIT_MIB: u64 = 48;
pub const USED_MIB: usize = 96;
/// The meter needs half a second on an idle machine.
pub const HOLD_DURATION: Duration = Duration::from_secs(8);

pub async fn exceed_memory() -> anyhow::Result<()> {
    let memory = std::hint::black_box(vec![1_u8; USED_MIB << 20]);
    tokio::time::sleep(HOLD_DURATION).await;
    drop(memory);
    super::print_answer(&())
}

pub fn cgroup_obstacle() -> Option<String> {
    const FILE: &str = "/sys/fs/cgroup/cgroup.controllers";

    let present = match std::fs::read_to_string(FILE) {
        Ok(present) => present,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Some("/sys/fs/cgroup does not use cgroup v2".to_owned());
        }
        Err(error) => return Some(format!("{FILE} cannot be read: {error}")),
    };

    let mut needed = CONTROLLERS.split(' ').map(|name| name.trim_start_matches('+'));
    if let Some(missing) =
        needed.find(|name| !present.split_whitespace().any(|found| found == *name))
    {
        return Some(format!("cgroup v2 lacks the controller `{missing}`"));
    }

    #[expect(clippy::disallowed_methods, reason = "the cgroup file system cannot hang")]
    let is_read_only =
        statvfs(FILE).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
    is_read_only.then(|| "/sys/fs/cgroup is read-only".to_owned())
}
