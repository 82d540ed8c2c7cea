//! Reads the GPUs in a short-lived child process, again and again. Blocking.
//!
//! A process that keeps NVML open never notices an upgrade of the driver, blocks
//! `nvidia-smi --gpu-reset`, and hangs or crashes with the driver. So the worker itself never loads
//! that library.

use crate::{GpuLook, nvidia};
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
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: u64 = 1 << 20;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// A pause is this many times as long as the look before it, so that the GPUs are mostly left
/// alone.
const PAUSE_FACTOR: u32 = 10;
/// The pause on a machine without GPUs. A kernel module that appears ends it.
const PAUSE_WITHOUT_GPUS: Duration = Duration::from_secs(60);

/// `lote read-gpus [STATED]` prints a [`GpuLook`]. A worker gives the number of GPUs that its
/// operator has stated, and only then the command also prepares the GPUs for tasks.
pub fn serve() -> io::Result<()> {
    let stated =
        std::env::args().nth(2).map(|word| word.parse()).transpose().map_err(io::Error::other)?;

    let mut look = crate::look(stated.unwrap_or(0));
    let is_usable = !look.is_amd && !look.fault.as_ref().is_some_and(|fault| fault.is_fatal);
    if stated.is_some()
        && is_usable
        && let Err(fault) = nvidia::load_cuda_module()
    {
        look.fault = Some(fault);
    }

    Ok(serde_json::to_writer(io::stdout().lock(), &look)?)
}

/// Looks once, with the rights and variables of this process, and changes nothing.
pub fn read_gpus() -> GpuLook {
    GpuReader::default().read()
}

/// Passes each look to `note`, until that returns `false`.
pub fn watch(stated: u32, mut note: impl FnMut(GpuLook) -> bool) {
    let mut reader = GpuReader { stated: Some(stated), hanging: None };
    loop {
        let modules = crate::loaded_modules();
        let began = Instant::now();
        let look = reader.read();

        let pause = if look.cards.is_empty() && look.fault.is_none() {
            PAUSE_WITHOUT_GPUS
        } else {
            (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)
        };
        if !note(look) {
            return;
        }

        let next = Instant::now() + pause;
        while Instant::now() < next && crate::loaded_modules() == modules {
            std::thread::sleep(PAUSE_MIN);
        }
    }
}

/// The look that stands for a child's missing answer.
pub fn failed_look(error: &io::Error) -> GpuLook {
    let message = format!(
        "no GPU is handed out, because the driver cannot be read ({error}); see `dmesg` there"
    );
    GpuLook { fault: Some(MachineFault::fatal(FaultSubject::Gpus, &message)), ..GpuLook::default() }
}

#[derive(Default)]
struct GpuReader {
    stated: Option<u32>,
    /// A child that was killed. It may be stuck in the kernel, where further children would pile
    /// up.
    hanging: Option<Child>,
}

impl GpuReader {
    fn read(&mut self) -> GpuLook {
        let answer = match self.ask_child() {
            // A service that stops signals all its processes, which is no fault of the driver.
            Err(error) if error.kind() != io::ErrorKind::TimedOut => self.ask_child(),
            answer => answer,
        };
        answer.unwrap_or_else(|error| failed_look(&error))
    }

    fn ask_child(&mut self) -> io::Result<GpuLook> {
        self.hanging.take_if(|child| !matches!(child.try_wait(), Ok(None)));
        if self.hanging.is_some() {
            return Err(io::ErrorKind::TimedOut.into());
        }

        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(ANSWER_WITHIN))?;
        // This link names the running build even after an upgrade has replaced its file.
        let mut child = Command::new("/proc/self/exe")
            .arg0("lote")
            .arg(COMMAND)
            .args(self.stated.map(|count| count.to_string()))
            .stdin(Stdio::null())
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::null())
            .spawn()?;

        let mut answer = Vec::new();
        if ours.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).is_err() {
            self.hanging.insert(child).kill()?;
            return Err(io::ErrorKind::TimedOut.into());
        }

        let status = child.wait()?;
        if !status.success() {
            return Err(io::Error::other(format!("`lote {COMMAND}` ended with {status}")));
        }
        Ok(serde_json::from_slice(&answer)?)
    }
}
