//! Reads the processor time and the memory of many attempts at once, for their usage over time.
//!
//! Unlike [`measure_usage`](super::measure_usage), a request does not wait for a second reading,
//! and searches `/proc` once for all its attempts. It has its own socket, which keepers of earlier
//! releases lack.

use super::measure_usage::{RESPONSE_TIMEOUT, find_processes_by_key};
use crate::isolation::priorities;
use crate::monitoring::{memory_watch, process_tree};
use crate::protocol::sockets::socket_path;
use crate::protocol::wire;
use crate::{Keeper, sys};
use serde::{Deserialize, Serialize};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;

pub(crate) const SOCKET: &str = "sample.sock";

/// The keeper's reply. As with the messages in [`wire`], its format must never change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampleRound {
    /// Attempts without a process are left out.
    pub samples: Vec<AttemptSample>,
    /// The processor time that the keeper has spent on these samples.
    pub cost_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptSample {
    pub key: String,
    /// The time of the sample on the boot clock.
    pub at_ms: u64,
    pub cpu_ms: u64,
    pub memory_mib: u64,
    /// The highest resident size that one of the processes has had.
    pub high_water_mib: u64,
    /// The mapped files in that process's present resident size.
    pub mapped_mib: u64,
}

/// Asks the keeper in `directory` for a sample of each attempt. Blocking.
pub fn request_samples(directory: &Path, keys: &[String]) -> Result<SampleRound, wire::Error> {
    let (path, _directory) = socket_path(directory, SOCKET)?;
    let mut stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;

    wire::write_frame(&mut stream, keys)?;
    Ok(wire::read_frame(&mut stream)?.and_then(|mut rounds| rounds.pop()).unwrap_or_default())
}

pub(crate) fn serve(keeper: &Arc<Keeper>, listener: &UnixListener) {
    priorities::lower_thread_priority();
    for mut stream in listener.incoming().flatten() {
        let _ = stream.set_read_timeout(Some(RESPONSE_TIMEOUT));
        let _ = stream.set_write_timeout(Some(RESPONSE_TIMEOUT));
        if let Ok(Some(keys)) = wire::read_frame::<String>(&mut stream) {
            // Ignore a failed write: the worker may have stopped waiting.
            let _ = wire::write_frame(&mut stream, &[sample(keeper, &keys)]);
        }
    }
}

fn sample(keeper: &Keeper, keys: &[String]) -> SampleRound {
    let cpu_before_ms = sys::thread_cpu_ms();
    let mut samples = Vec::new();
    for (key, processes) in find_processes_by_key(keeper, keys) {
        let processes = Vec::from_iter(processes);
        let at_ms = sys::boottime_ms();
        let cpu_ms = processes.iter().filter_map(|process| process_tree::cpu_ms(*process)).sum();

        let cgroup_mib = keeper.cgroups.as_ref().and_then(|cgroups| cgroups.memory_mib(&key));
        let memory_mib = cgroup_mib.unwrap_or_else(|| match processes[..] {
            // A single process shares no memory within the attempt, so the cheap figure is exact.
            [process] => memory_watch::resident_and_swap_kib(process).div_ceil(1_024),
            _ => memory_watch::pss_mib(&processes),
        });

        let status_mib = |process: u32, field| memory_watch::status_kib(process, &[field]) / 1_024;
        let high_waters = processes.iter().map(|process| (status_mib(*process, "VmHWM"), *process));
        let Some((high_water_mib, largest)) = high_waters.max() else { continue };
        let mapped_mib = status_mib(largest, "RssFile");

        samples.push(AttemptSample { key, at_ms, cpu_ms, memory_mib, high_water_mib, mapped_mib });
    }
    SampleRound { samples, cost_ms: sys::thread_cpu_ms() - cpu_before_ms }
}
