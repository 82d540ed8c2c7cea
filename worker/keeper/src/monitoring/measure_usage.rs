//! Measures the resource usage of running attempts. The worker asks on a separate socket, one
//! request per connection.

use crate::isolation::priorities;
use crate::monitoring::{memory_watch, process_tree};
use crate::protocol::sockets::socket_path;
use crate::protocol::wire;
use crate::{Keeper, deadlines, sys};
use procfs::FromRead;
use procfs::process::Io;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

pub(crate) const SOCKET: &str = "measure.sock";
/// The sampling interval for CPU usage.
const CPU_SAMPLE_WINDOW: Duration = Duration::from_millis(300);
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of requests that are served concurrently.
pub(crate) const THREADS: usize = 2;

/// The keeper's reply with the measured usage. As with the messages in [`wire`], its format must
/// never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredUsage {
    pub cpu_percent: u32,
    pub memory_mib: u64,
    pub cpu_ms: u64,
    pub peak_kib: u64,
}

/// Asks the keeper in `directory` for the total resource usage of these attempts. Blocking; the
/// error is a message for the user.
pub fn request_usage(directory: &Path, keys: &[String]) -> Result<MeasuredUsage, String> {
    request_usage_and_io(directory, keys).map(|(usage, _)| usage)
}

/// Like [`request_usage`], and also returns how many bytes the processes have read and written.
/// That count follows in a second frame, and is 0 if an older keeper does not send it.
pub fn request_usage_and_io(
    directory: &Path,
    keys: &[String],
) -> Result<(MeasuredUsage, u64), String> {
    let exchange = || {
        let (path, _directory) = socket_path(directory, SOCKET)?;
        let mut stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        wire::write_frame(&mut stream, keys)?;

        let usage = wire::read_frame::<MeasuredUsage>(&mut stream)?.unwrap_or_default();
        let io_bytes = wire::read_frame::<u64>(&mut stream)?.unwrap_or_default();
        Ok::<_, wire::Error>(usage.first().map(|usage| (*usage, io_bytes.iter().sum())))
    };

    let response = exchange().map_err(|error| {
        format!(
            "the task supervisor (keeper) on the task's machine is not responding, or is too old \
             to measure usage: {error}"
        )
    })?;
    response.ok_or_else(|| "none of the task's processes is running".to_owned())
}

pub(crate) fn serve(keeper: &Arc<Keeper>, listener: &UnixListener) {
    priorities::lower_thread_priority();
    for mut stream in listener.incoming().flatten() {
        let _ = stream.set_read_timeout(Some(RESPONSE_TIMEOUT));
        if let Ok(Some(keys)) = wire::read_frame::<String>(&mut stream) {
            let (usage, io_bytes) = measure(keeper, &keys).unzip();

            // Ignore failed writes: the worker may have stopped waiting, and an older worker reads
            // only the first frame.
            let _ = wire::write_frame(&mut stream, usage.as_slice());
            let _ = wire::write_frame(&mut stream, io_bytes.as_slice());
        }
    }
}

/// Returns the attempts' usage, and the bytes that they have read and written.
fn measure(keeper: &Keeper, keys: &[String]) -> Option<(MeasuredUsage, u64)> {
    let sample = || {
        let processes =
            Some(find_processes(keeper, keys)).filter(|processes| !processes.is_empty())?;
        let cpu_ms: u64 =
            processes.iter().filter_map(|process| process_tree::cpu_ms(*process)).sum();
        Some((processes, cpu_ms, sys::boottime_ms()))
    };

    let (_, cpu_before_ms, before_ms) = sample()?;
    thread::sleep(CPU_SAMPLE_WINDOW);
    let (processes, cpu_ms, now_ms) = sample()?;
    let cpu_percent =
        (cpu_ms.saturating_sub(cpu_before_ms) * 100).checked_div(now_ms - before_ms)?;

    let cgroup_mib: Option<u64> =
        keys.iter().map(|key| keeper.cgroups.as_ref()?.memory_mib(key)).sum();
    let memory_mib = cgroup_mib.unwrap_or_else(|| memory_watch::pss_mib(&processes));
    let peak_kib =
        processes.iter().map(|process| memory_watch::status_kib(*process, &["VmHWM"])).max()?;
    let usage =
        MeasuredUsage { cpu_percent: cpu_percent.try_into().ok()?, memory_mib, cpu_ms, peak_kib };

    Some((usage, processes.iter().map(|process| io_bytes(*process)).sum()))
}

/// The bytes that a process and the children that it has waited for have read and written. Unlike
/// the kernel's counts for disks, this includes network file systems and the page cache.
fn io_bytes(pid: u32) -> u64 {
    Io::from_file(format!("/proc/{pid}/io")).map_or(0, |io| io.rchar + io.wchar)
}

fn find_processes(keeper: &Keeper, keys: &[String]) -> Vec<u32> {
    find_processes_by_key(keeper, keys).into_values().flatten().collect()
}

/// Finds the processes of each of these attempts that has any. They include zombies, whose
/// processor time would otherwise leave the sum, and count again when their parent waits for them.
pub(crate) fn find_processes_by_key(
    keeper: &Keeper,
    keys: &[String],
) -> BTreeMap<String, BTreeSet<u32>> {
    let (processes, mut zombies) = process_tree::list_with_zombies();
    let (owners, has_container) = {
        let table = &keeper.lock().table;
        (
            deadlines::process_owners(table),
            keys.iter()
                .any(|key| table.entries.get(key).is_some_and(|entry| entry.clean_up.is_some())),
        )
    };

    let members = keeper.attribute_processes(&processes, &owners).by_key;
    let mut found: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
    for key in keys {
        for (id, _) in members.get(key).into_iter().flatten() {
            found.entry(key.clone()).or_default().insert(*id);
        }
    }

    // Find a container's processes by their marker variable: under docker they descend from its
    // daemon, not from the keeper.
    if has_container {
        let keys_by_marker: BTreeMap<String, &String> =
            keys.iter().map(|key| (format!("{}/{key}", keeper.id), key)).collect();
        for id in processes.keys() {
            let marker = process_tree::read_marker(*id);
            if let Some(key) = marker.and_then(|marker| keys_by_marker.get(&marker).copied()) {
                found.entry(key.clone()).or_default().insert(*id);
            }
        }
    }

    for ids in found.values_mut() {
        let ended: Vec<u32> = ids.iter().filter_map(|id| zombies.remove(id)).flatten().collect();
        ids.extend(ended);
    }
    found
}
