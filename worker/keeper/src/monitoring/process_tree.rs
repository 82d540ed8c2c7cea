//! Finding the processes of an attempt in `/proc`.
//!
//! The keeper is a subreaper, so every process of an attempt stays its descendant: `setsid` and a
//! double fork only make the process the keeper's own child. The search therefore covers only the
//! keeper's descendants, and must decide which attempt owns a re-parented process. The evidence,
//! strongest first:
//!
//! 1. it descends from the attempt's main process;
//! 2. its control group (`groups`), if it has one, or else the marker variable in its environment
//!    (or that of a process below it);
//! 3. its session or process group is the main process's;
//! 4. none of these (environment cleared *and* own session): it is a *stray*, and may come from any
//!    attempt that runs and started before it. When only one such attempt is left, or none, it
//!    belongs to that one.
//!
//! Rule 4 is conservative: a stray never dies while another attempt could own it.

use super::process_stat::{ProcessStat, TICK_MS};
use crate::isolation::system;
use crate::launch::spawn::MARKER;
use crate::pid_records::MainProcessId;
use crate::sys;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::{fs, io};

/// One living process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessInfo {
    pub parent: u32,
    pub group: u32,
    pub session: u32,
    /// The start time in clock ticks (10 ms) since boot. Together with the id it identifies a
    /// process uniquely.
    pub start_ticks: u64,
}

/// An attempt whose processes are looked for.
#[derive(Debug, Clone)]
pub struct ProcessOwner {
    pub key: String,
    /// The main process, which may have exited. `None` during the spawn, when only the marker
    /// variable identifies the process, and only after `exec`.
    pub main_pid: Option<u32>,
    /// When the spawn was requested: a lower bound on the start time.
    pub started_ms: u64,
}

/// Every living process of the machine, zombies left out.
pub fn list_processes() -> BTreeMap<u32, ProcessInfo> {
    list_with_zombies().0
}

/// The living processes, and the zombies of each parent.
pub(crate) fn list_with_zombies() -> (BTreeMap<u32, ProcessInfo>, BTreeMap<u32, Vec<u32>>) {
    let mut processes = BTreeMap::new();
    let mut zombies: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    let entries = match fs::read_dir("/proc") {
        Ok(entries) => entries,
        Err(error) => {
            static WARNED: std::sync::Once = std::sync::Once::new();
            WARNED.call_once(|| {
                tracing::warn!(
                    %error,
                    "could not list /proc; processes of tasks may escape their limits"
                )
            });
            return (processes, zombies);
        }
    };

    for entry in entries.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        let Some(stat) = ProcessStat::read(pid) else { continue };
        match living_process(&stat) {
            Some(process) => _ = processes.insert(pid, process),
            None => zombies.entry(stat.parent).or_default().push(pid),
        }
    }
    (processes, zombies)
}

pub(crate) fn read_process(pid: u32) -> Option<ProcessInfo> {
    living_process(&ProcessStat::read(pid)?)
}

fn living_process(stat: &ProcessStat) -> Option<ProcessInfo> {
    let ProcessStat { has_exited, parent, group, session, start_ticks, .. } = *stat;
    (!has_exited).then_some(ProcessInfo { parent, group, session, start_ticks })
}

/// The processor time of a process, with that of the children that it has waited for.
pub fn cpu_ms(pid: u32) -> Option<u64> {
    ProcessStat::read(pid).map(|stat| stat.cpu_ms + stat.children_cpu_ms)
}

/// The bit of SIGTERM in the signal masks of `/proc`.
const SIGTERM_BIT: u64 = 1 << (libc::SIGTERM - 1);

/// Whether a process, which may be a zombie, has a handler for SIGTERM.
pub fn handles_sigterm(pid: u32) -> bool {
    ProcessStat::read(pid).is_some_and(|stat| stat.caught_signals & SIGTERM_BIT != 0)
}

/// Whether a process is suspended, and will receive a SIGTERM as soon as it continues.
pub fn is_suspended_with_sigterm(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field =
        |name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
    // A process that has a tracer is suspended in the state `t`.
    field("State:").starts_with(['T', 't'])
        && u64::from_str_radix(field("ShdPnd:"), 16).is_ok_and(|mask| mask & SIGTERM_BIT != 0)
}

/// Whether a process belongs to a task of any keeper of this machine; `None` if this process cannot
/// see it.
pub fn belongs_to_task(pid: u32) -> Option<bool> {
    const DEPTH_MAX: usize = 64;
    let is_keeper = |pid| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).skip(1).take(2).eq([&b"keeper"[..], b"--dir"])
    };
    let mut ancestors =
        std::iter::successors(Some(pid), |pid| Some(read_process(*pid)?.parent)).take(DEPTH_MAX);
    let is_task_process = ancestors.any(is_keeper) || read_marker(pid).is_some();
    read_process(pid).map(|_| is_task_process)
}

/// Reads a file in `/proc/ID` that only the process's user may read. Root needs `CAP_SYS_PTRACE`
/// for that, which root in a container lacks; the file is then read as the process's user.
pub fn read_private_file(pid: u32, name: &str) -> io::Result<Vec<u8>> {
    let directory = format!("/proc/{pid}");
    let path = format!("{directory}/{name}");
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let owner = fs::metadata(directory)?;
            sys::read_as(owner.uid(), owner.gid(), &path)
        }
        result => result,
    }
}

fn read_environment(pid: u32) -> io::Result<Vec<u8>> {
    match read_private_file(pid, "environ") {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let mut environment = Vec::new();
            system::open_environment(pid)?.read_to_end(&mut environment)?;
            Ok(environment)
        }
        result => result,
    }
}

/// Reads the marker variable, which names the process's attempt, from the process's environment.
pub fn read_marker(pid: u32) -> Option<String> {
    let environment = read_environment(pid).ok()?;
    let prefix = format!("{MARKER}=");
    let value =
        environment.split(|b| *b == 0).find_map(|entry| entry.strip_prefix(prefix.as_bytes()))?;
    String::from_utf8(value.to_vec()).ok()
}

/// The processes of each attempt in `owners`, and the stray processes that no attempt can own any
/// longer.
#[derive(Debug, Default)]
pub struct AttributedProcesses {
    pub by_key: BTreeMap<String, Vec<(u32, ProcessInfo)>>,
    pub ownerless: Vec<(u32, ProcessInfo)>,
}

/// Attributes every descendant of `keeper_pid` to an attempt. `owners` lists all unfinished
/// attempts, including starting ones. `owners` must be read *after* `processes`, so that it has the
/// owner of every process found. `find_key` reads the attempt key from a process's control group or
/// environment.
pub fn attribute(
    keeper_pid: u32,
    processes: &BTreeMap<u32, ProcessInfo>,
    owners: &[ProcessOwner],
    find_key: impl Fn(u32) -> Option<String>,
) -> AttributedProcesses {
    let children = children_by_parent(processes);
    let by_main: BTreeMap<u32, &ProcessOwner> =
        owners.iter().filter_map(|owner| Some((owner.main_pid?, owner))).collect();
    let keys: BTreeSet<&str> = owners.iter().map(|owner| owner.key.as_str()).collect();

    let mut members = AttributedProcesses::default();
    for root in children.get(&keeper_pid).into_iter().flatten() {
        let tree = subtree(*root, &children);
        let key = by_main
            .get(root)
            .map(|owner| owner.key.clone())
            .or_else(|| {
                tree.iter().find_map(|pid| find_key(*pid).filter(|key| keys.contains(key.as_str())))
            })
            .or_else(|| {
                tree.iter().filter_map(|pid| processes.get(pid)).find_map(|process| {
                    let owner =
                        by_main.get(&process.session).or_else(|| by_main.get(&process.group))?;
                    Some(owner.key.clone())
                })
            });

        let tree = tree.into_iter().filter_map(|pid| Some((pid, processes.get(&pid)?.clone())));
        let key = key.or_else(|| {
            let started_ms = processes.get(root)?.start_ticks * TICK_MS;
            let mut candidates =
                owners.iter().filter(|owner| owner.started_ms <= started_ms + 2 * TICK_MS);
            match (candidates.next(), candidates.next()) {
                (Some(only), None) => Some(only.key.clone()),
                (Some(_), Some(_)) => Some(String::new()),
                (None, _) => None,
            }
        });

        match key {
            // Several attempts could own the process, so it stays unassigned for now.
            Some(key) if key.is_empty() => {}
            Some(key) => members.by_key.entry(key).or_default().extend(tree),
            None => members.ownerless.extend(tree),
        }
    }
    members
}

fn children_by_parent(processes: &BTreeMap<u32, ProcessInfo>) -> BTreeMap<u32, Vec<u32>> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for (pid, process) in processes {
        children.entry(process.parent).or_default().push(*pid);
    }
    children
}

fn subtree(root: u32, children: &BTreeMap<u32, Vec<u32>>) -> Vec<u32> {
    let mut pids = vec![root];
    let mut next = 0;
    while let Some(pid) = pids.get(next) {
        pids.extend(children.get(pid).into_iter().flatten());
        next += 1;
    }
    pids
}

/// Signals a process, safe against id reuse: a pidfd pins the id, and the start time proves that
/// the process is the same. Returns whether the process existed.
pub fn signal(raw_pid: u32, process: &ProcessInfo, signal: Signal) -> bool {
    let Some(pid) = i32::try_from(raw_pid).ok().and_then(Pid::from_raw) else { return false };
    let descriptor = match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(descriptor) => Some(descriptor),
        Err(Errno::SRCH) => return false,
        // Linux before 5.3 has no pidfds, and some containers refuse them. The bare id is safe
        // unless it is reused between the next two lines.
        Err(_) => None,
    };

    let is_same =
        read_process(raw_pid).is_some_and(|current| current.start_ticks == process.start_ticks);
    is_same
        && match descriptor {
            Some(descriptor) => pidfd_send_signal(&descriptor, signal).is_ok(),
            None => kill_process(pid, signal).is_ok(),
        }
}

/// Kills the processes that an earlier keeper of this directory left: its recorded main processes,
/// and processes whose marker starts with `prefix`. They do not descend from this keeper.
pub fn kill_leftovers(prefix: &str, mains: &[MainProcessId]) -> usize {
    let mut killed = 0;
    let mut sessions = BTreeSet::new();
    // Repeat the search, because a process may fork during a round.
    for _ in 0..50 {
        let processes = list_processes();
        let is_main = |(pid, process): &(&u32, &ProcessInfo)| {
            mains.iter().any(|main| main.matches(**pid, process))
        };
        // Session ids stay valid across rounds: the kernel does not reuse an id while its session
        // has processes.
        sessions.extend(processes.iter().filter(is_main).map(|(pid, _)| *pid));

        let is_marked = |pid| read_marker(pid).is_some_and(|value| value.starts_with(prefix));
        let leftovers = find_leftovers(std::process::id(), &processes, &sessions, is_marked);
        if leftovers.is_empty() {
            break;
        }

        for pid in leftovers {
            killed += usize::from(
                processes.get(&pid).is_some_and(|process| signal(pid, process, Signal::KILL)),
            );
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    killed
}

/// Processes that are marked, or belong to one of these sessions or process groups, and their
/// descendants. Excludes `own_pid`.
fn find_leftovers(
    own_pid: u32,
    processes: &BTreeMap<u32, ProcessInfo>,
    sessions: &BTreeSet<u32>,
    is_marked: impl Fn(u32) -> bool,
) -> BTreeSet<u32> {
    let children = children_by_parent(processes);
    let is_leftover = |(pid, process): &(&u32, &ProcessInfo)| {
        sessions.contains(&process.session) || sessions.contains(&process.group) || is_marked(**pid)
    };
    let roots = processes.iter().filter(|(pid, _)| **pid != own_pid).filter(is_leftover);
    let mut leftovers: BTreeSet<u32> =
        roots.flat_map(|(pid, _)| subtree(*pid, &children)).collect();
    leftovers.remove(&own_pid);
    leftovers
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEPER: u32 = 100;
    /// Stands for the main process of an attempt that is being started.
    const STARTING: u32 = 0;

    /// Takes `(id, parent, session, start in ms, marker)` of each process, and checks which attempt
    /// owns it.
    fn check(
        rows: &[(u32, u32, u32, u64, &str)],
        owners: &[(&str, u32, u64)],
        expected: &[(&str, &[u32])],
        ownerless: &[u32],
    ) {
        let processes = rows
            .iter()
            .map(|(pid, parent, session, start_ms, _)| {
                let start_ticks = start_ms / TICK_MS;
                (
                    *pid,
                    ProcessInfo {
                        parent: *parent,
                        group: *session,
                        session: *session,
                        start_ticks,
                    },
                )
            })
            .collect();
        let owners: Vec<ProcessOwner> = owners
            .iter()
            .map(|(key, main, started_ms)| ProcessOwner {
                key: (*key).into(),
                main_pid: (*main != STARTING).then_some(*main),
                started_ms: *started_ms,
            })
            .collect();
        let marker = |pid| {
            let row = rows.iter().find(|row| row.0 == pid)?;
            (!row.4.is_empty()).then(|| row.4.to_owned())
        };
        let members = attribute(KEEPER, &processes, &owners, marker);
        let ids =
            |list: &[(u32, ProcessInfo)]| list.iter().map(|(pid, _)| *pid).collect::<Vec<_>>();
        let found: Vec<(&str, Vec<u32>)> =
            members.by_key.iter().map(|(k, v)| (k.as_str(), ids(v))).collect();
        let expected: Vec<(&str, Vec<u32>)> =
            expected.iter().map(|(k, v)| (*k, v.to_vec())).collect();
        assert_eq!(found, expected);
        assert_eq!(ids(&members.ownerless), ownerless);
    }

    #[test]
    fn a_tree_belongs_to_its_main_process_and_others_to_no_one() {
        check(
            &[
                (1, 0, 1, 0, "A"),
                (10, KEEPER, 10, 500, ""),
                (11, 10, 10, 600, ""),
                (12, 11, 12, 600, ""),
            ],
            &[("A", 10, 500)],
            &[("A", &[10, 11, 12])],
            &[],
        );
    }

    #[test]
    fn orphans_are_known_by_marker_then_by_session() {
        check(
            &[
                (10, KEEPER, 10, 500, "A"),
                (20, KEEPER, 20, 500, "B"),
                // This process has its own session, but still has the marker.
                (30, KEEPER, 30, 700, "B"),
                // This process has lost the marker, but is still in the session of C, whose main
                // process is gone.
                (31, KEEPER, 40, 700, ""),
                // Only a descendant has the marker.
                (32, KEEPER, 32, 700, ""),
                (33, 32, 32, 700, "A"),
            ],
            &[("A", 10, 500), ("B", 20, 500), ("C", 40, 600)],
            &[("A", &[10, 32, 33]), ("B", &[20, 30]), ("C", &[31])],
            &[],
        );
    }

    #[test]
    fn what_an_earlier_keeper_left_is_found_without_a_marker() {
        let process =
            |parent, session| ProcessInfo { parent, group: session, session, start_ticks: 5 };
        let processes = BTreeMap::from([
            (1, process(0, 1)),
            // A main process, its child in a separate session, and an orphan in the main process's
            // session.
            (10, process(1, 10)),
            (11, process(10, 11)),
            (12, process(1, 10)),
            (20, process(1, 20)),
            (21, process(20, 21)),
            (30, process(1, 30)),
            // The new keeper may descend from one of these processes.
            (40, process(20, 40)),
        ]);
        let leftovers =
            find_leftovers(40, &processes, &BTreeSet::from([10]), |pid| pid == 20 || pid == 40);
        assert_eq!(leftovers, BTreeSet::from([10, 11, 12, 20, 21]));
    }

    #[test]
    fn what_is_being_started_is_no_one_elses() {
        let owners = [("A", 10, 500), ("B", STARTING, 690)];
        // Before `exec` the process has no marker, so it could also be a stray of A.
        check(&[(20, KEEPER, 20, 700, "")], &owners, &[], &[]);
        check(&[(20, KEEPER, 20, 700, "B")], &owners, &[("B", &[20])], &[]);
        check(&[(20, KEEPER, 20, 700, "")], &owners[1..], &[("B", &[20])], &[]);
    }

    #[test]
    fn a_stray_waits_until_only_one_attempt_can_own_it() {
        let stray = (30, KEEPER, 30, 700, "");
        let two = [("A", 10, 500), ("B", 20, 500)];
        check(&[stray], &two, &[], &[]);
        check(&[stray], &two[..1], &[("A", &[30])], &[]);
        // B started after the stray process, so the process belongs to A.
        check(&[stray], &[("A", 10, 500), ("B", 20, 900)], &[("A", &[30])], &[]);
        check(&[stray], &[("B", 20, 900)], &[], &[30]);
        check(&[stray], &[], &[], &[30]);
        // The marker of a finished attempt gives a process no owner.
        check(&[(30, KEEPER, 30, 700, "Z")], &[], &[], &[30]);
    }
}
