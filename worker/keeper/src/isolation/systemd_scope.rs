//! Gets the keeper a control group of its own from systemd.
//!
//! A control group can limit its subgroups only while no process is in the group itself. The keeper
//! cannot use the group of the worker's service: before version 254, systemd starts the next worker
//! in that group, and fails if the keeper has enabled the controllers.
//!
//! The scope also orders a shutdown: systemd stops it before the worker, the network and the
//! mounts, and leaves the tasks to the keeper.

use crate::isolation::{cgroups, core_pinning};
use crate::shutdown::SCOPE_SIGNAL;
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const SYSTEMD_RUN: &str = "/usr/bin/systemd-run";
/// This folder exists if systemd has booted the machine.
const SYSTEMD_RUNTIME_DIR: &str = "/run/systemd/system";
/// The units that tasks need until they have ended.
const NEEDED_UNITS: &str = "network.target network-online.target local-fs.target remote-fs.target \
                            nss-user-lookup.target autofs.service docker.service";
/// The time, after the grace period, in which the keeper kills the remaining processes and removes
/// containers.
const CLEAN_UP_TIME: Duration = Duration::from_secs(30);

/// Whether systemd is shutting the machine down. Blocking.
pub fn is_machine_stopping() -> bool {
    if !Path::new(SYSTEMD_RUNTIME_DIR).exists() {
        return false;
    }
    match Command::new("systemctl").arg("is-system-running").output() {
        Ok(output) => output.stdout.trim_ascii() == b"stopping",
        Err(error) => {
            tracing::warn!(
                %error,
                "could not ask systemd whether the machine is shutting down; tasks keep running"
            );
            false
        }
    }
}

/// The service or login session that this process belongs to.
fn own_unit() -> Option<String> {
    let cgroup = cgroups::process_cgroup("self")?;
    cgroup
        .split('/')
        .find(|name| name.ends_with(".service") || name.ends_with(".scope"))
        .map(str::to_owned)
}

/// The command that runs `program` in a delegated scope, with the worker's own limits; `None`
/// without systemd on cgroup v2.
pub(crate) fn scoped_command(program: &OsStr, longest_grace: Duration) -> Option<Command> {
    let required_paths = [SYSTEMD_RUN, SYSTEMD_RUNTIME_DIR, "/sys/fs/cgroup/cgroup.controllers"];
    if !required_paths.iter().all(|path| Path::new(path).exists()) {
        return None;
    }

    let cores = core_pinning::allowed();
    let parallelism = std::thread::available_parallelism().ok()?.get();
    let mut properties = vec![
        "Delegate=yes".to_owned(),
        "TasksMax=infinity".to_owned(),
        format!("AllowedCPUs={}", core_pinning::format_list(&cores)),
        format!("KillSignal={SCOPE_SIGNAL}"),
        format!("TimeoutStopSec={}", (longest_grace + CLEAN_UP_TIME).as_secs()),
        format!("After={NEEDED_UNITS}"),
    ];
    properties.extend(own_unit().map(|unit| format!("After={unit}")));
    properties.extend(
        Some(memory_limit_mib())
            .filter(|mib| *mib < u64::MAX)
            .map(|mib| format!("MemoryMax={mib}M")),
    );
    properties
        .extend((parallelism < cores.len()).then(|| format!("CPUQuota={}%", parallelism * 100)));

    let mut command = Command::new(SYSTEMD_RUN);
    command.args(["--scope", "--quiet", "--collect", "--description=Tasks of a Lote worker"]);
    command.arg(format!("--unit=lote-tasks-{:08x}", rand::random::<u32>()));
    command
        .args(properties.iter().map(|property| format!("--property={property}")))
        .arg("--")
        .arg(program);
    Some(command)
}

/// The memory limit of the worker's control groups, set by a container or by a service's
/// `MemoryMax=`.
pub fn memory_limit_mib() -> u64 {
    let own_cgroup = cgroups::process_cgroup("self").unwrap_or_default();
    let cgroups = Path::new(own_cgroup.trim_start_matches('/')).ancestors();
    let limits = cgroups.map(|group| Path::new("/sys/fs/cgroup").join(group).join("memory.max"));
    let limits = limits.chain(["/sys/fs/cgroup/memory/memory.limit_in_bytes".into()]);
    limits.filter_map(|path| read_limit_mib(&path)).min().unwrap_or(u64::MAX)
}

fn read_limit_mib(path: &Path) -> Option<u64> {
    let bytes: u64 = std::fs::read_to_string(path).ok()?.trim().parse().ok()?;
    Some(bytes >> 20)
}
