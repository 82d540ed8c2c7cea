//! Gets the keeper a control group of its own from systemd.
//!
//! A control group can limit its subgroups only while no process is in the group itself. The keeper cannot use the group of the worker's
//! service: before version 254, systemd starts the next worker in that group, and fails if the keeper has enabled the controllers.

use super::cores;
use crate::machine::allowed_mib;
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

const SYSTEMD_RUN: &str = "/usr/bin/systemd-run";

/// The command that runs `program` in a delegated scope, with the worker's own limits; `None` without systemd on cgroup v2.
pub fn command(program: &OsStr) -> Option<Command> {
    let needed = [SYSTEMD_RUN, "/run/systemd/system", "/sys/fs/cgroup/cgroup.controllers"];
    if !needed.iter().all(|path| Path::new(path).exists()) {
        return None;
    }
    let (cores, usable) = (cores::allowed(), std::thread::available_parallelism().ok()?.get());
    let mut properties = vec![
        "Delegate=yes".to_owned(),
        "TasksMax=infinity".to_owned(),
        format!("AllowedCPUs={}", cores::list(&cores)),
    ];
    properties
        .extend(Some(allowed_mib()).filter(|mib| *mib < u64::MAX).map(|mib| format!("MemoryMax={mib}M")));
    properties.extend((usable < cores.len()).then(|| format!("CPUQuota={}%", usable * 100)));
    let mut command = Command::new(SYSTEMD_RUN);
    command.args(["--scope", "--quiet", "--collect", "--description=Tasks of a Lote worker"]);
    command.arg(format!("--unit=lote-tasks-{:08x}", rand::random::<u32>()));
    command.args(properties.iter().map(|property| format!("--property={property}"))).arg("--").arg(program);
    Some(command)
}
