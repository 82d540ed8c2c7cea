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

use super::process::ProcessSpec;
use super::wire::GroupSupport;
use super::{cores, devices};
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
/// An attempt's limit on processes and threads is the machine's limit divided by this number.
const PROCESS_SHARE: u64 = 4;

#[derive(Debug)]
pub struct Groups {
    /// The directory of this keeper's groups.
    directory: PathBuf,
    /// The prefix of the path in `/proc/…/cgroup` for processes in these groups.
    prefix: String,
    uses: Mutex<Uses>,
    pub support: GroupSupport,
    /// The cores for a group without reserved cores.
    all_cores: Vec<u32>,
    processes_max: u64,
}

#[derive(Debug)]
struct Group {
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
struct Uses {
    last: u32,
    free: Vec<Group>,
    by_key: BTreeMap<String, Group>,
    by_number: BTreeMap<u32, String>,
}

impl Groups {
    /// Sets up this keeper's control groups, and kills the processes that an earlier keeper with
    /// this id left in its groups. The file `record` stores the groups' path. `None`: this machine
    /// has no control groups.
    pub fn open(id: &str, record: &Path) -> Option<Groups> {
        let own = group_of("self")?;
        let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let name = format!("lote-{id}");
        let above = place(&mounts, &own)?;
        let directory = above.join(&name);

        let earlier = fs::read_to_string(record).ok().and_then(|group| place(&mounts, &group));
        for folder in earlier.map(|above| above.join(&name)).iter().chain([&directory]) {
            let left =
                fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
            left.filter(|path| path.is_dir()).for_each(|group| clear(&group));
        }

        // Ignore a full disk: the next keeper can also identify the processes without their control
        // groups.
        let _ = fs::write(record, &own);

        let is_root = rustix::process::geteuid().is_root();
        let mut groups = Groups {
            directory,
            prefix: format!("{}/{name}/", own.trim_end_matches('/')),
            uses: Mutex::default(),
            support: GroupSupport {
                has_controllers: is_root && take_controllers(&above).is_ok(),
                filters_devices: false,
            },
            all_cores: cores::allowed(),
            processes_max: processes_max(),
        };

        if is_root {
            let probe = groups.make(0);
            groups.support.has_controllers &= probe.is_ok();
            groups.support.filters_devices =
                probe.is_ok_and(|group| devices::deny(group.directory.as_fd(), &[]).is_ok());
            let _ = fs::remove_dir(groups.path(0));
            groups.close();
        }
        Some(groups)
    }

    fn path(&self, number: u32) -> PathBuf {
        self.directory.join(number.to_string())
    }

    fn make(&self, number: u32) -> io::Result<Group> {
        let path = self.path(number);
        fs::create_dir_all(&path)?;
        if self.support.has_controllers {
            fs::write(self.directory.join("cgroup.subtree_control"), CONTROLLERS)?;
            fs::write(path.join("pids.max"), self.processes_max.to_string())?;
            fs::write(path.join("cpuset.cpus"), cores::list(&self.all_cores))?;
        }

        Ok(Group {
            number,
            directory: Arc::new(File::open(path)?),
            cores: Vec::new(),
            is_reusable: true,
        })
    }

    /// Returns the control group for an attempt's first process. `None` if creating the group
    /// failed but the attempt has no limits anyway.
    pub fn take(&self, spec: &ProcessSpec) -> io::Result<Option<Arc<File>>> {
        let ProcessSpec { key, denied_devices: denied, .. } = spec;
        let memory_mib = spec.memory_mib.filter(|_| self.support.has_controllers);
        let is_reusable = memory_mib.is_none() && denied.is_empty();

        let mut uses = self.uses.lock();
        // Reuse only a group that still exists: systemd removes empty groups when it restarts the
        // keeper's service.
        let is_there = |group: &Group| self.path(group.number).exists();
        let free = std::iter::from_fn(|| uses.free.pop_if(|_| is_reusable)).find(is_there);
        let group = free.map(Ok).unwrap_or_else(|| {
            uses.last = uses.last.wrapping_add(1);
            self.make(uses.last)
        });
        let group = match group {
            Err(_) if is_reusable && !self.support.has_controllers => return Ok(None),
            group => Group { is_reusable, ..group? },
        };

        let path = self.path(group.number);
        let directory = Arc::clone(&group.directory);
        uses.by_number.insert(group.number, key.to_owned());
        self.set_cores(uses.by_key.entry(key.to_owned()).or_insert(group), &spec.cores)?;
        drop(uses);

        if let Some(mib) = memory_mib {
            fs::write(path.join("memory.max"), format!("{mib}M"))?;
            // Forbid swap, or the attempt would swap instead of ending. The file needs swap
            // accounting in the kernel.
            if let Err(error) = fs::write(path.join("memory.swap.max"), "0") {
                static WARNED: std::sync::Once = std::sync::Once::new();
                WARNED.call_once(
                    || tracing::warn!(%error, "could not forbid swap; tasks above their memory may swap"),
                );
            }
        }

        if !denied.is_empty() {
            devices::deny(directory.as_fd(), denied)?;
        }
        Ok(Some(directory))
    }

    fn set_cores(&self, group: &mut Group, cores: &[u32]) -> io::Result<()> {
        if self.support.has_controllers && group.cores != cores {
            let list = cores::list(if cores.is_empty() { &self.all_cores } else { cores });
            fs::write(self.path(group.number).join("cpuset.cpus"), list)?;
            group.cores = cores.to_vec();
        }
        Ok(())
    }

    /// Moves a running attempt to other cores. Returns false if no control group restricts its
    /// cores.
    pub fn move_to(&self, key: &str, cores: &[u32]) -> bool {
        self.support.has_controllers
            && self
                .uses
                .lock()
                .by_key
                .get_mut(key)
                .is_some_and(|group| self.set_cores(group, cores).is_ok())
    }

    /// Reads a file of the attempt's control group, unless the group is reused across attempts.
    fn read(&self, key: &str, file: &str) -> Option<String> {
        let is_own = |group: &&Group| self.support.has_controllers && !group.is_reusable;
        let number = self.uses.lock().by_key.get(key).filter(is_own)?.number;
        fs::read_to_string(self.path(number).join(file)).ok()
    }

    /// Whether the kernel has killed a process for the attempt's own limit, and not because the
    /// machine ran out of memory.
    pub fn is_over_memory(&self, key: &str) -> Option<bool> {
        let events = self.read(key, "memory.events")?;
        Some(counter(&events, "oom")? > 0 && counter(&events, "oom_kill")? > 0)
    }

    /// The attempt's memory that the kernel cannot reclaim.
    pub fn memory_mib(&self, key: &str) -> Option<u64> {
        let all = self.read(key, "memory.stat")?;
        Some((counter(&all, "anon")? + counter(&all, "shmem")?).div_ceil(1 << 20))
    }

    /// Releases the group of an attempt that has ended. `is_empty`: no process of the attempt is
    /// left.
    pub fn give_back(&self, key: &str, is_empty: bool) {
        let mut uses = self.uses.lock();
        let Some(group) = uses.by_key.remove(key) else { return };
        uses.by_number.remove(&group.number);
        if is_empty && group.is_reusable && uses.free.len() < FREE_MAX {
            uses.free.push(group);
        } else {
            let _ = fs::remove_dir(self.path(group.number));
        }
    }

    /// Returns the key of the attempt whose group contains the process.
    pub fn key_of(&self, process: u32) -> Option<String> {
        let group = group_of(&process.to_string())?;
        let number = group.strip_prefix(&self.prefix)?.split('/').next()?.parse().ok()?;
        self.uses.lock().by_number.get(&number).cloned()
    }

    /// Cleans up the groups when the keeper exits.
    pub fn close(&self) {
        for Group { number, .. } in self.uses.lock().free.drain(..) {
            let _ = fs::remove_dir(self.path(number));
        }
        let _ = fs::remove_dir(&self.directory);
    }
}

/// Lets the subgroups of `own` have controllers. The kernel refuses that while a process is in
/// `own` itself, unless `own` is the root group.
fn take_controllers(own: &Path) -> io::Result<()> {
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
    ["pid_max", "threads-max"].into_iter().filter_map(read).min().unwrap_or(32_768) / PROCESS_SHARE
}

/// A value from a file that has a name and a number on each line.
fn counter(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Kills all processes in a control group, and removes the group.
fn clear(group: &Path) {
    let all_at_once = fs::write(group.join("cgroup.kill"), "1").is_ok();
    for _ in 0..50 {
        // Kernels before 5.14 lack `cgroup.kill`, so kill the processes one by one.
        if !all_at_once {
            let members = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            let members = members.lines().filter_map(|id| Pid::from_raw(id.parse().ok()?));
            members.for_each(|process| _ = kill_process(process, Signal::KILL));
        }

        if fs::remove_dir(group).is_ok() {
            return;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// The control group of a process in the cgroup v2 hierarchy.
pub fn group_of(process: &str) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?;
    groups.lines().find_map(|line| line.strip_prefix("0::")).map(str::to_owned)
}

/// Where a control group lies in the file system.
fn place(mounts: &str, group: &str) -> Option<PathBuf> {
    mounts.lines().find_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3);
        let root = fields.next()?;
        let point = fields.next()?;
        let below = Path::new(group).strip_prefix(root).ok()?;
        file_system.starts_with("cgroup2 ").then(|| Path::new(point).join(below))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_found_where_they_are_mounted() {
        let mounts = "30 23 0:26 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n31 23 0:27 \
                      / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n";
        let found = |mounts: &str, group| {
            place(mounts, group).map(|path| path.to_string_lossy().into_owned())
        };
        assert_eq!(found(mounts, "/").as_deref(), Some("/sys/fs/cgroup/unified/"));
        assert_eq!(found(mounts, "/a/b").as_deref(), Some("/sys/fs/cgroup/unified/a/b"));
        let part = mounts.replace("0:27 /", "0:27 /a");
        assert_eq!(found(&part, "/a/b").as_deref(), Some("/sys/fs/cgroup/unified/b"));
        assert_eq!(found(&part, "/c"), None);
        assert_eq!(found("garbage\n", "/"), None);
    }
}
