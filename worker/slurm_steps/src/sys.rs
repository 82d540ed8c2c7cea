//! The system calls that steps need and `std` lacks: signals with their sender, the set-up of a
//! task's process, and its usage.

#![allow(unsafe_code)]

use anyhow::Context;
use lote_types::model::signal_number;
use lote_types::spec::slurm::steps::{StepEnd, StepExit};
use rustix::process::Signal;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

/// Makes this process and its children ignore a signal.
pub fn ignore(name: &str) -> anyhow::Result<()> {
    let signal = signal_number(name).with_context(|| format!("there is no signal `{name}`"))?;
    // SAFETY: a plain system call; no handler is set.
    match unsafe { libc::signal(signal, libc::SIG_IGN) } {
        libc::SIG_ERR => {
            Err(io::Error::last_os_error()).with_context(|| format!("could not ignore {name}"))
        }
        _ => Ok(()),
    }
}

/// A received signal and its sender's process id, which is 0 for the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceivedSignal {
    pub signal: i32,
    pub sender: i32,
}

/// Lets a task lead its own process group, inherit the descriptor `inherited_fd`, and die with the
/// thread that starts it.
pub fn prepare(command: &mut Command, has_terminal: bool, inherited_fd: Option<RawFd>) {
    // SAFETY: only system calls that are safe after a fork, on the child's own signal set and
    // descriptors.
    unsafe {
        command.pre_exec(move || {
            if has_terminal {
                rustix::process::setsid()?;
                rustix::process::ioctl_tiocsctty(std::os::fd::BorrowedFd::borrow_raw(0))?;
            } else {
                rustix::process::setpgid(None, None)?;
            }

            if let Some(inherited_fd) = inherited_fd {
                libc::fcntl(inherited_fd, libc::F_SETFD, 0);
            }

            let mut empty_set = MaybeUninit::uninit();
            libc::sigemptyset(empty_set.as_mut_ptr());
            libc::pthread_sigmask(libc::SIG_SETMASK, empty_set.as_ptr(), std::ptr::null_mut());
            Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
        });
    }
}

/// Waits for a task, and returns its exit and its usage.
pub fn wait(child: &Child) -> StepEnd {
    let mut status = 0;
    let mut usage = MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: both output pointers are valid, and all zeroes are a valid `rusage`.
    let usage = unsafe {
        while libc::wait4(child.id().cast_signed(), &raw mut status, 0, usage.as_mut_ptr()) < 0 {
            if io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
                return StepEnd { exit: StepExit::of_code(1), ..StepEnd::default() };
            }
        }
        usage.assume_init()
    };

    let byte = |number: i32| number.to_le_bytes()[0];
    let ms = |time: libc::timeval| {
        time.tv_sec.unsigned_abs() * 1_000 + time.tv_usec.unsigned_abs() / 1_000
    };
    StepEnd {
        exit: StepExit {
            code: byte(libc::WEXITSTATUS(status)),
            signal: byte(libc::WTERMSIG(status)),
        },
        user_ms: ms(usage.ru_utime),
        kernel_ms: ms(usage.ru_stime),
        peak_kib: usage.ru_maxrss.unsigned_abs(),
        ..StepEnd::default()
    }
}

/// The signals that `srun` forwards or handles. Blocking `TTIN` makes a background `srun` get no
/// input instead of being stopped.
const BLOCKED_SIGNALS: &str =
    "HUP INT QUIT USR1 USR2 ALRM TERM CHLD URG XCPU VTALRM PROF IO PWR WINCH TTIN";

/// Blocked signals, which stay pending until they are read.
#[derive(Debug)]
pub struct BlockedSignals(libc::sigset_t);

impl BlockedSignals {
    /// Blocks the signals. Call this before other threads are started.
    pub fn hold() -> BlockedSignals {
        let mut set = MaybeUninit::uninit();
        let signals = BLOCKED_SIGNALS.split(' ').filter_map(signal_number);
        // SAFETY: `sigemptyset` initialises the set; the other calls are on valid numbers and that
        // set.
        unsafe {
            libc::sigemptyset(set.as_mut_ptr());
            for signal in signals.clone() {
                libc::sigaddset(set.as_mut_ptr(), signal);
            }
            libc::pthread_sigmask(libc::SIG_BLOCK, set.as_ptr(), std::ptr::null_mut());

            // Reset the signals, because tasks would inherit an ignored disposition.
            for signal in signals {
                libc::signal(signal, libc::SIG_DFL);
            }
            BlockedSignals(set.assume_init())
        }
    }

    pub fn next(&self) -> ReceivedSignal {
        loop {
            let mut info = MaybeUninit::<libc::siginfo_t>::zeroed();
            // SAFETY: the set and the output pointer are valid, and all zeroes are a valid
            // `siginfo_t`.
            unsafe {
                let signal = libc::sigwaitinfo(&raw const self.0, info.as_mut_ptr());
                if signal > 0 && signal != libc::SIGCHLD {
                    return ReceivedSignal { signal, sender: info.assume_init().si_pid() };
                }
            }
        }
    }
}
