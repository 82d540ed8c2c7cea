//! Reads the GPUs in a short-lived child process, again and again. Blocking.
//!
//! A process that keeps NVML open never notices an upgrade of the driver, blocks
//! `nvidia-smi --gpu-reset`, and hangs or crashes with the driver. So the worker itself never loads
//! that library.

use crate::{GpuProbe, makers, nvidia};
use lote_types::model::{FaultSubject, MachineFault};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::time::Instant;

/// The hidden command of `lote` that calls [`serve`].
pub const COMMAND: &str = "read-gpus";
/// Without persistence mode the driver takes seconds to wake each idle GPU.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// A pause is this many times as long as the probe before it, so that the GPUs are mostly left
/// alone.
const PAUSE_FACTOR: u32 = 10;
/// The pause on a machine without GPUs. A kernel module that appears ends it.
const PAUSE_WITHOUT_GPUS: Duration = Duration::from_secs(60);

/// `lote read-gpus [STATED]` prints a [`GpuProbe`]. A worker gives the number of GPUs that its
/// operator has stated, and only then the command also prepares the GPUs for tasks.
pub fn serve() -> io::Result<()> {
    let configured_count = std::env::args()
        .nth(2)
        .map(|argument| argument.parse())
        .transpose()
        .map_err(io::Error::other)?;

    let mut probe = makers::probe(configured_count.unwrap_or(0));
    let is_usable = !probe.is_amd && !probe.fault.as_ref().is_some_and(|fault| fault.is_fatal);
    if configured_count.is_some()
        && is_usable
        && let Err(fault) = nvidia::load_cuda_module()
    {
        probe.fault = Some(fault);
    }

    Ok(serde_json::to_writer(io::stdout().lock(), &probe)?)
}

/// Probes once, with the rights and variables of this process, and changes nothing.
pub fn read_gpus() -> GpuProbe {
    GpuReader::default().read()
}

/// Passes the result of each probe to `on_probe`, until that returns `false`.
pub fn watch(configured_count: u32, mut on_probe: impl FnMut(GpuProbe) -> bool) {
    let mut reader = GpuReader { configured_count: Some(configured_count), stuck_child: None };
    loop {
        let modules = makers::loaded_modules();
        let started = Instant::now();
        let probe = reader.read();

        let pause = if probe.cards.is_empty() && probe.fault.is_none() {
            PAUSE_WITHOUT_GPUS
        } else {
            (started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)
        };
        if !on_probe(probe) {
            return;
        }

        let next_probe = Instant::now() + pause;
        while Instant::now() < next_probe && makers::loaded_modules() == modules {
            std::thread::sleep(PAUSE_MIN);
        }
    }
}

/// The result that stands for a child's missing answer.
pub fn failed_probe(error: &io::Error) -> GpuProbe {
    let message = format!(
        "no GPUs are offered, because the driver cannot be queried ({error}); check `dmesg` on \
         that machine"
    );
    GpuProbe {
        fault: Some(MachineFault::fatal(FaultSubject::Gpus, &message)),
        ..GpuProbe::default()
    }
}

#[derive(Default)]
struct GpuReader {
    configured_count: Option<u32>,
    /// A child that was killed. It may be stuck in the kernel, where further children would pile
    /// up.
    stuck_child: Option<Child>,
}

impl GpuReader {
    fn read(&mut self) -> GpuProbe {
        let result = match self.probe_in_child() {
            // A service that stops signals all its processes, which is no fault of the driver.
            Err(error) if error.kind() != io::ErrorKind::TimedOut => self.probe_in_child(),
            result => result,
        };
        result.unwrap_or_else(|error| failed_probe(&error))
    }

    fn probe_in_child(&mut self) -> io::Result<GpuProbe> {
        self.stuck_child.take_if(|child| !matches!(child.try_wait(), Ok(None)));
        if self.stuck_child.is_some() {
            return Err(io::ErrorKind::TimedOut.into());
        }

        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        // This link names the running build even after an upgrade has replaced its file.
        let mut child = Command::new("/proc/self/exe")
            .arg0("lote")
            .arg(COMMAND)
            .args(self.configured_count.map(|count| count.to_string()))
            .stdin(Stdio::null())
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::null())
            .spawn()?;

        let mut output = Vec::new();
        if ours.take(RESPONSE_BYTES_MAX).read_to_end(&mut output).is_err() {
            self.stuck_child.insert(child).kill()?;
            return Err(io::ErrorKind::TimedOut.into());
        }

        let status = child.wait()?;
        if !status.success() {
            return Err(io::Error::other(format!("`lote {COMMAND}` failed ({status})")));
        }
        Ok(serde_json::from_slice(&output)?)
    }
}
