//! What a new process does just before its `exec` to be observed. It runs as the task's user and
//! in the task's namespaces, and must not allocate or lock.

#![allow(unsafe_code)]

use super::messages::{
    FilterInstruction, Greeting, Observation, TaskDescription, TaskHeader, UNOBSERVED_MARK,
};
use crate::process::ProcessSpec;
use libc::c_long;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{PTracer, Pid, geteuid, getpid, set_ptracer};
use std::ffi::CString;
use std::fs::File;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::sync::Arc;

#[derive(Debug)]
pub struct Attachment {
    observer: Option<Pid>,
    greeting: Arc<Greeting>,
    socket: Arc<File>,
    trace_path: CString,
    description: Vec<u8>,
}

/// The end of a seccomp filter at which its notifications arrive.
pub struct Listener {
    pub descriptor: OwnedFd,
    /// Whether `no_new_privs` had to be set for the filter.
    has_set_no_new_privs: bool,
}

impl Attachment {
    pub(super) fn new(
        observation: &Observation,
        spec: &ProcessSpec,
        observer: u32,
        greeting: Arc<Greeting>,
        socket: Arc<File>,
    ) -> io::Result<Attachment> {
        Ok(Attachment {
            observer: Pid::from_raw(observer.cast_signed()),
            greeting,
            socket,
            trace_path: CString::new(observation.trace_path.as_str())?,
            description: serde_json::to_vec(&TaskDescription::new(observation, spec))?,
        })
    }

    /// The process must not run its program after an error, because its filter has no observer. A
    /// process that gets no filter runs unobserved.
    ///
    /// # Safety
    /// Only once, in a new process. From then on, it must use [`unobserved_call`] for every call
    /// that names a path or exits.
    pub(crate) unsafe fn attach(&self) -> Result<(), Errno> {
        // SAFETY: the process has its own copy of the descriptor, and does not use it again.
        let socket = unsafe { OwnedFd::from_raw_fd(self.socket.as_raw_fd()) };

        // The file is overwritten in place, because ext4 syncs a file that is truncated.
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::CLOEXEC;
        let Ok(trace) = rustix::fs::open(&*self.trace_path, flags, Mode::RUSR | Mode::WUSR) else {
            return Ok(());
        };
        let filter = match &*self.greeting {
            Greeting::Ready { filter } => filter,
            Greeting::Unable { trace: bytes } => {
                if rustix::io::write(&trace, bytes) != Ok(bytes.len()) {
                    self.remove_trace();
                }
                return Ok(());
            }
        };

        // Yama lets only ancestors trace a process, unless it names its tracer. Without Yama, this
        // fails.
        let _ = set_ptracer(self.observer.map_or(PTracer::None, PTracer::ProcessID));
        let root = rustix::fs::open(c"/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let Ok(listener) = Listener::install(filter) else {
            self.remove_trace();
            return Ok(());
        };

        let header = TaskHeader {
            pid: getpid().as_raw_nonzero().get(),
            has_lost_privileges: listener.has_set_no_new_privs && !geteuid().is_root(),
        };
        let header = header.encode();
        let descriptors = [listener.descriptor.as_fd(), root.as_fd(), trace.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));

        // No answer is needed, because the task's first call waits for the observer.
        let parts = [IoSlice::new(&header), IoSlice::new(&self.description)];
        sendmsg(socket, &parts, &mut control, SendFlags::NOSIGNAL).map(drop)
    }

    /// The worker takes an empty trace for the death of the observer, and a missing one for a task
    /// that was not observed.
    pub(crate) fn remove_trace(&self) {
        let path = self.trace_path.as_ptr() as c_long;
        // SAFETY: the path is a C string.
        unsafe { unobserved_call(libc::SYS_unlinkat, [libc::AT_FDCWD.into(), path, 0, 0]) };
    }
}

impl Listener {
    /// Installs the filter in the calling thread. Does not allocate.
    pub fn install(filter: &[FilterInstruction]) -> io::Result<Listener> {
        // Only root may install a filter and still gain privileges.
        match install_filter(filter) {
            Err(error) if error.raw_os_error() == Some(libc::EACCES) => {
                rustix::thread::set_no_new_privs(true)?;
                Ok(Listener { descriptor: install_filter(filter)?, has_set_no_new_privs: true })
            }
            installed => Ok(Listener { descriptor: installed?, has_set_no_new_privs: false }),
        }
    }
}

fn install_filter(filter: &[FilterInstruction]) -> io::Result<OwnedFd> {
    let program =
        libc::sock_fprog { len: filter.len() as u16, filter: filter.as_ptr().cast_mut().cast() };
    let install = |flags: libc::c_ulong| {
        let mode = c_long::from(libc::SECCOMP_SET_MODE_FILTER);
        // SAFETY: the kernel only reads the program, which outlives the call. It returns a new
        // descriptor.
        match unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) } {
            -1 => Err(io::Error::last_os_error()),
            // SAFETY: as above.
            descriptor => Ok(unsafe { OwnedFd::from_raw_fd(descriptor as i32) }),
        }
    };

    // Without `SPEC_ALLOW`, older kernels slow the task down with a mitigation for sandboxes.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // Since Linux 5.19, a signal no longer interrupts a call that the observer has received.
    match install(flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => install(flags),
        installed => installed,
    }
}

/// Makes a system call that does not wait for an observer.
///
/// # Safety
/// The arguments must be valid for the call.
pub(crate) unsafe fn unobserved_call(number: c_long, arguments: [c_long; 4]) -> c_long {
    let [first, second, third, fourth] = arguments;
    // SAFETY: the caller vouches for the arguments, and the kernel ignores further ones.
    unsafe { libc::syscall(number, first, second, third, fourth, 0_u64, UNOBSERVED_MARK) }
}
