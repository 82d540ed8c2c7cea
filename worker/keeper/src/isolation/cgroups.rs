//! A control group for each attempt that runs as a user of its own.
//!
//! An attempt's processes start in its group and cannot leave it, whatever they do to their
//! environment or session. So the group is the most reliable way to find a process's attempt.
//! Attempts that run as the keeper's user get no group, because they could leave it; `tree`
//! identifies their processes by other means.
//!
//! If the cgroup controllers are available, a group also limits its attempt's memory, cores and
//! number of processes. A device filter needs no controller.
//!
//! ```text
//! <control group of the keeper>/lote-<keeper's id>/<number>
//! ```

use crate::isolation::{core_pinning, device_filter};
use crate::process::ProcessSpec;
use crate::protocol::wire::CgroupSupport;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The number of idle groups kept for reuse, because creating a group takes longer than starting a
/// process.
const FREE_MAX: usize = 64;
/// The controllers that enforce limits, as `cgroup.subtree_control` takes them.
pub const CONTROLLERS: &str = "+cpuset +memory +pids";
/// The file in the keeper's directory that names the keeper's own control group.
const RECORD_FILE: &str = "groups";
/// An attempt's limit on processes and threads is the machine's limit divided by this number.
const PROCESS_LIMIT_DIVISOR: u64 = 4;

#[derive(Debug)]
pub struct Cgroups {
    /// The directory of this keeper's groups.
    directory: PathBuf,
    /// The prefix of the path in `/proc/…/cgroup` for processes in these groups.
    prefix: String,
    allocations: Mutex<CgroupAllocations>,
    pub support: CgroupSupport,
    /// The cores for a group without reserved cores.
    all_cores: Vec<u32>,
    processes_max: u64,
}

#[derive(Debug)]
struct Cgroup {
    /// The group's name.
    number: u32,
    directory: Arc<File>,
    /// The cores that the group may use; empty means all cores.
    cores: Vec<u32>,
    /// Whether a later attempt may reuse the group. False for a group with a memory limit or a
    /// device filter: files that an attempt leaves in memory would count against the next attempt.
    is_reusable: bool,
}

#[derive(Debug, Default)]
struct CgroupAllocations {
    last_number: u32,
    free: Vec<Cgroup>,
    by_key: BTreeMap<String, Cgroup>,
    by_number: BTreeMap<u32, String>,
}

impl Cgroups {
    /// Sets up this keeper's control groups, and kills the processes that an earlier keeper with
    /// this id left in its groups. `None`: this machine has no control groups.
    pub fn open(id: &str, keeper_directory: &Path) -> Option<Cgroups> {
        let own_cgroup = process_cgroup("self")?;
        let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let name = group_name(id);
        let parent = cgroup_directory(&mounts, &own_cgroup)?;
        let directory = parent.join(&name);

        kill_earlier(id, keeper_directory);
        kill_subgroups(&directory);

        // Ignore a full disk: the next keeper can also identify the processes without their control
        // groups.
        let _ = fs::write(keeper_directory.join(RECORD_FILE), &own_cgroup);

        let is_root = rustix::process::geteuid().is_root();
        let mut cgroups = Cgroups {
            directory,
            prefix: format!("{}/{name}/", own_cgroup.trim_end_matches('/')),
            allocations: Mutex::default(),
            support: CgroupSupport {
                has_controllers: is_root && enable_controllers(&parent).is_ok(),
                filters_devices: false,
            },
            all_cores: core_pinning::allowed(),
            processes_max: processes_max(),
        };

        if is_root {
            let probe = cgroups.create(0);
            cgroups.support.has_controllers &= probe.is_ok();
            cgroups.support.filters_devices = probe
                .is_ok_and(|cgroup| device_filter::deny(cgroup.directory.as_fd(), &[]).is_ok());
            let _ = fs::remove_dir(cgroups.path(0));
            cgroups.close();
        }
        Some(cgroups)
    }

    fn path(&self, number: u32) -> PathBuf {
        self.directory.join(number.to_string())
    }

    fn create(&self, number: u32) -> io::Result<Cgroup> {
        let path = self.path(number);
        fs::create_dir_all(&path)?;
        if self.support.has_controllers {
            fs::write(self.directory.join("cgroup.subtree_control"), CONTROLLERS)?;
            fs::write(path.join("pids.max"), self.processes_max.to_string())?;
            fs::write(path.join("cpuset.cpus"), core_pinning::format_list(&self.all_cores))?;
        }

        Ok(Cgroup {
            number,
            directory: Arc::new(File::open(path)?),
            cores: Vec::new(),
            is_reusable: true,
        })
    }

    /// Returns the control group for an attempt's first process. `None` if creating the group
    /// failed but the attempt has no limits anyway.
    pub fn acquire(&self, spec: &ProcessSpec) -> io::Result<Option<Arc<File>>> {
        let ProcessSpec { key, denied_devices: denied, .. } = spec;
        let memory_mib = spec.memory_mib.filter(|_| self.support.has_controllers);
        let is_reusable = memory_mib.is_none() && denied.is_empty();

        let mut allocations = self.allocations.lock();
        // Reuse only a group that still exists: systemd removes empty groups when it restarts the
        // keeper's service.
        let exists = |cgroup: &Cgroup| self.path(cgroup.number).exists();
        let free = std::iter::from_fn(|| allocations.free.pop_if(|_| is_reusable)).find(exists);
        let cgroup = free.map(Ok).unwrap_or_else(|| {
            allocations.last_number = allocations.last_number.wrapping_add(1);
            self.create(allocations.last_number)
        });
        let cgroup = match cgroup {
            Err(_) if is_reusable && !self.support.has_controllers => return Ok(None),
            cgroup => Cgroup { is_reusable, ..cgroup? },
        };

        let path = self.path(cgroup.number);
        let directory = Arc::clone(&cgroup.directory);
        allocations.by_number.insert(cgroup.number, key.to_owned());
        self.set_cores(allocations.by_key.entry(key.to_owned()).or_insert(cgroup), &spec.cores)?;
        drop(allocations);

        if let Some(mib) = memory_mib {
            fs::write(path.join("memory.max"), format!("{mib}M"))?;
            // Forbid swap, or the attempt would swap instead of ending. The file needs swap
            // accounting in the kernel.
            if let Err(error) = fs::write(path.join("memory.swap.max"), "0") {
                static WARNED: std::sync::Once = std::sync::Once::new();
                WARNED.call_once(|| {
                    tracing::warn!(
                        %error,
                        "could not disable swap for tasks; tasks that exceed their memory limit \
                         may swap"
                    )
                });
            }
        }

        if !denied.is_empty() {
            device_filter::deny(directory.as_fd(), denied)?;
        }
        Ok(Some(directory))
    }

    fn set_cores(&self, cgroup: &mut Cgroup, cores: &[u32]) -> io::Result<()> {
        if self.support.has_controllers && cgroup.cores != cores {
            let list =
                core_pinning::format_list(if cores.is_empty() { &self.all_cores } else { cores });
            fs::write(self.path(cgroup.number).join("cpuset.cpus"), list)?;
            cgroup.cores = cores.to_vec();
        }
        Ok(())
    }

    /// Moves a running attempt to other cores. Returns false if no control group restricts its
    /// cores.
    pub fn move_to_cores(&self, key: &str, cores: &[u32]) -> bool {
        self.support.has_controllers
            && self
                .allocations
                .lock()
                .by_key
                .get_mut(key)
                .is_some_and(|cgroup| self.set_cores(cgroup, cores).is_ok())
    }

    /// Reads a file of the attempt's control group, unless the group is reused across attempts.
    fn read_file(&self, key: &str, file: &str) -> Option<String> {
        let is_dedicated = |cgroup: &&Cgroup| self.support.has_controllers && !cgroup.is_reusable;
        let number = self.allocations.lock().by_key.get(key).filter(is_dedicated)?.number;
        fs::read_to_string(self.path(number).join(file)).ok()
    }

    /// Whether the kernel has killed a process for the attempt's own limit, and not because the
    /// machine ran out of memory.
    pub fn is_over_memory(&self, key: &str) -> Option<bool> {
        let events = self.read_file(key, "memory.events")?;
        Some(parse_counter(&events, "oom")? > 0 && parse_counter(&events, "oom_kill")? > 0)
    }

    /// The attempt's memory that the kernel cannot reclaim.
    pub fn memory_mib(&self, key: &str) -> Option<u64> {
        let stat = self.read_file(key, "memory.stat")?;
        Some((parse_counter(&stat, "anon")? + parse_counter(&stat, "shmem")?).div_ceil(1 << 20))
    }

    /// Releases the group of an attempt that has ended. `is_empty`: no process of the attempt is
    /// left.
    pub fn release(&self, key: &str, is_empty: bool) {
        let mut allocations = self.allocations.lock();
        let Some(cgroup) = allocations.by_key.remove(key) else { return };
        allocations.by_number.remove(&cgroup.number);
        if is_empty && cgroup.is_reusable && allocations.free.len() < FREE_MAX {
            allocations.free.push(cgroup);
        } else {
            let _ = fs::remove_dir(self.path(cgroup.number));
        }
    }

    /// Returns the key of the attempt whose group contains the process.
    pub fn find_key(&self, process: u32) -> Option<String> {
        let cgroup = process_cgroup(&process.to_string())?;
        let number = cgroup.strip_prefix(&self.prefix)?.split('/').next()?.parse().ok()?;
        self.allocations.lock().by_number.get(&number).cloned()
    }

    /// Cleans up the groups when the keeper exits.
    pub fn close(&self) {
        for Cgroup { number, .. } in self.allocations.lock().free.drain(..) {
            let _ = fs::remove_dir(self.path(number));
        }
        let _ = fs::remove_dir(&self.directory);
    }
}

fn group_name(keeper_id: &str) -> String {
    format!("lote-{keeper_id}")
}

/// Kills the processes in the groups of an earlier keeper of this directory, and removes the
/// groups.
pub fn kill_earlier(keeper_id: &str, keeper_directory: &Path) {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let recorded = fs::read_to_string(keeper_directory.join(RECORD_FILE));
    if let Some(parent) = recorded.ok().and_then(|cgroup| cgroup_directory(&mounts, &cgroup)) {
        kill_subgroups(&parent.join(group_name(keeper_id)));
    }
}

fn kill_subgroups(root: &Path) {
    let paths = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.is_dir()).for_each(|cgroup| kill_and_remove(&cgroup));
}

/// Lets the subgroups of `own` have controllers. The kernel refuses that while a process is in
/// `own` itself, unless `own` is the root group.
fn enable_controllers(own: &Path) -> io::Result<()> {
    if fs::read_to_string(own.join("cgroup.procs"))?.lines().count() == 1
        && own.extension().is_none_or(|kind| kind != "service")
    {
        fs::create_dir_all(own.join("keeper"))?;
        fs::write(own.join("keeper/cgroup.procs"), "0")?;
    }
    fs::write(own.join("cgroup.subtree_control"), CONTROLLERS)
}

fn processes_max() -> u64 {
    let read = |name| {
        fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?.trim().parse::<u64>().ok()
    };
    ["pid_max", "threads-max"].into_iter().filter_map(read).min().unwrap_or(32_768)
        / PROCESS_LIMIT_DIVISOR
}

/// A value from a file that has a name and a number on each line.
fn parse_counter(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Kills all processes in a control group, and removes the group.
fn kill_and_remove(cgroup: &Path) {
    let killed_all = fs::write(cgroup.join("cgroup.kill"), "1").is_ok();
    for _ in 0..50 {
        // Kernels before 5.14 lack `cgroup.kill`, so kill the processes one by one.
        if !killed_all {
            let members = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
            let members = members.lines().filter_map(|id| Pid::from_raw(id.parse().ok()?));
            members.for_each(|process| _ = kill_process(process, Signal::KILL));
        }

        if fs::remove_dir(cgroup).is_ok() {
            return;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// The control group of a process in the cgroup v2 hierarchy.
pub fn process_cgroup(process: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("0::")).map(str::to_owned)
}

/// Where a control group lies in the file system.
fn cgroup_directory(mounts: &str, cgroup: &str) -> Option<PathBuf> {
    mounts.lines().find_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3);
        let root = fields.next()?;
        let mount_point = fields.next()?;
        let relative = Path::new(cgroup).strip_prefix(root).ok()?;
        file_system.starts_with("cgroup2 ").then(|| Path::new(mount_point).join(relative))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_found_where_they_are_mounted() {
        let mounts = "30 23 0:26 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n31 23 0:27 \
                      / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n";
        let found = |mounts: &str, cgroup| {
            cgroup_directory(mounts, cgroup).map(|path| path.to_string_lossy().into_owned())
        };
        assert_eq!(found(mounts, "/").as_deref(), Some("/sys/fs/cgroup/unified/"));
        assert_eq!(found(mounts, "/a/b").as_deref(), Some("/sys/fs/cgroup/unified/a/b"));
        let part = mounts.replace("0:27 /", "0:27 /a");
        assert_eq!(found(&part, "/a/b").as_deref(), Some("/sys/fs/cgroup/unified/b"));
        assert_eq!(found(&part, "/c"), None);
        assert_eq!(found("garbage\n", "/"), None);
    }
}
