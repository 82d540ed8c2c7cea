//! The system calls of the observer that `rustix` lacks. `nix` cannot pass real-time signals on.

#![allow(unsafe_code)]

use crate::calls::Arguments;
use libc::{c_long, pid_t};
use lote_keeper::observers::attachment;
use lote_keeper::observers::messages::FilterInstruction;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::ptr;

pub const PTRACE_TRACEME: c_long = 0;
const PTRACE_CONT: c_long = 7;
pub const PTRACE_ATTACH: c_long = 16;
const PTRACE_DETACH: c_long = 17;
pub const PTRACE_SEIZE: c_long = 0x4206;
const PTRACE_INTERRUPT: c_long = 0x4207;
const PTRACE_LISTEN: c_long = 0x4208;
const PTRACE_EVENT_STOP: i32 = 128;
/// The kernel's own result for a call that starts again, even after a signal's handler.
const ERESTARTNOINTR: i32 = 513;
/// `SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP`.
const SYNC_WAKE_UP: u64 = 1;
/// No architecture has smaller pages.
const PAGE_BYTES: usize = 4_096;

/// Why a traced thread waits for the observer.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    Executed,
    Signal(i32),
    /// Its process was stopped by job control.
    Suspended,
    Exited,
    Other,
}

/// A call that waits for the observer.
#[derive(Debug)]
pub struct Notification {
    pub id: u64,
    pub thread: pid_t,
    pub architecture: u32,
    pub number: c_long,
    pub arguments: Arguments,
}

/// The listener of a task's filter. An answer fails only if the call no longer waits.
pub struct Listener(OwnedFd);

impl Listener {
    pub fn new(descriptor: OwnedFd) -> Listener {
        // Since Linux 6.6, task and observer can take turns on one CPU, which is much faster.
        // SAFETY: this request takes a number.
        unsafe {
            libc::ioctl(descriptor.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SET_FLAGS, SYNC_WAKE_UP)
        };
        Listener(descriptor)
    }

    /// Returns `None` if a signal has interrupted the call in the meantime.
    pub fn receive(&self) -> Option<Notification> {
        // SAFETY: the kernel fills the local structure, which it expects to be zeroed.
        let (result, call) = unsafe {
            let mut call: libc::seccomp_notif = std::mem::zeroed();
            (libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call), call)
        };
        (result == 0).then_some(Notification {
            id: call.id,
            thread: call.pid.cast_signed(),
            architecture: call.data.arch,
            number: call.data.nr.into(),
            arguments: call.data.args,
        })
    }

    pub fn is_waiting(&self, id: u64) -> bool {
        let request = libc::SECCOMP_IOCTL_NOTIF_ID_VALID;
        // SAFETY: the kernel only reads the id.
        unsafe { libc::ioctl(self.0.as_raw_fd(), request, &raw const id) == 0 }
    }

    pub fn let_continue(&self, id: u64) {
        let _ = self.answer(id, 0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32);
    }

    /// Lets the call return 0 without being made.
    pub fn answer_with_zero(&self, id: u64) {
        let _ = self.answer(id, 0, 0);
    }

    /// Makes a thread that has been [interrupted](interrupt) stop, and then repeat its call.
    pub fn let_repeat(&self, id: u64) {
        let _ = self.answer(id, -ERESTARTNOINTR, 0);
    }

    fn answer(&self, id: u64, error: i32, flags: u32) -> io::Result<()> {
        let answer = libc::seccomp_notif_resp { id, val: 0, error, flags };
        let request = libc::SECCOMP_IOCTL_NOTIF_SEND;
        // SAFETY: the kernel only reads the answer.
        check(unsafe { libc::ioctl(self.0.as_raw_fd(), request, &raw const answer) }.into())
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A child that installs a filter as a task does, and then waits to be killed.
pub struct TrialProcess {
    pub pid: pid_t,
    socket: UnixStream,
}

impl TrialProcess {
    pub fn start(filter: &[FilterInstruction]) -> io::Result<TrialProcess> {
        let (socket, child_end) = UnixStream::pair()?;
        // SAFETY: the child makes only plain system calls, and never returns.
        unsafe {
            let pid = libc::fork();
            check(pid.into())?;
            if pid != 0 {
                return Ok(TrialProcess { pid, socket });
            }

            // From here on, its user may trace this process, so it keeps none of the keeper's
            // sockets.
            drop(socket);
            libc::close(0);
            libc::close(1);
            let _ = set_dumpable_behavior(DumpableBehavior::Dumpable);

            let errno = try_filter(filter).err().and_then(|error| error.raw_os_error());
            let _ = rustix::io::write(&child_end, &errno.unwrap_or(0).to_le_bytes());
            let _ = rustix::io::read(&child_end, &mut [0_u8; 1]);
            libc::_exit(0)
        }
    }

    /// The inner error is the child's.
    pub fn filter_result(&self) -> io::Result<io::Result<()>> {
        let mut errno = [0; 4];
        (&self.socket).read_exact(&mut errno)?;
        let errno = i32::from_le_bytes(errno);
        Ok(if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) })
    }
}

impl Drop for TrialProcess {
    fn drop(&mut self) {
        // SAFETY: a plain system call on the id of a child that has not been reaped.
        unsafe { libc::kill(self.pid, libc::SIGKILL) };
        let has_stopped = |info: libc::siginfo_t| info.si_code == libc::CLD_TRAPPED;
        while wait(libc::P_PID, self.pid, libc::WEXITED).is_ok_and(has_stopped) {}
    }
}

/// Before Linux 5.5, an answer that lets a call continue is invalid, whatever call it names.
fn try_filter(filter: &[FilterInstruction]) -> io::Result<()> {
    let listener = Listener(attachment::Listener::install(filter)?.descriptor);
    match listener.answer(0, 0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32) {
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
        answered => answered,
    }
}

fn check(result: c_long) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Blocks all signals, and returns a descriptor from which one of them can be read.
pub fn block_signals_and_watch(signal: i32) -> io::Result<OwnedFd> {
    // SAFETY: plain system calls on a local set. `signalfd` returns a new descriptor.
    unsafe {
        let mut signals = std::mem::zeroed();
        libc::sigfillset(&raw mut signals);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const signals, ptr::null_mut());

        libc::sigemptyset(&raw mut signals);
        libc::sigaddset(&raw mut signals, signal);
        let descriptor = libc::signalfd(-1, &raw const signals, libc::SFD_NONBLOCK);
        check(descriptor.into()).map(|()| OwnedFd::from_raw_fd(descriptor))
    }
}

fn request(request: c_long, thread: pid_t, value: i32) -> io::Result<()> {
    // SAFETY: the callers' requests take no pointers.
    check(unsafe {
        libc::syscall(libc::SYS_ptrace, request, c_long::from(thread), 0_usize, c_long::from(value))
    })
}

/// Traces a thread and all that it starts. They are killed when this process ends.
pub fn seize(thread: pid_t) -> io::Result<()> {
    let options = libc::PTRACE_O_TRACEFORK
        | libc::PTRACE_O_TRACEVFORK
        | libc::PTRACE_O_TRACECLONE
        | libc::PTRACE_O_TRACEEXEC
        | libc::PTRACE_O_EXITKILL;
    request(PTRACE_SEIZE, thread, options)
}

/// Makes a thread stop soon. Fails unless this process traces it.
pub fn interrupt(thread: pid_t) -> io::Result<()> {
    request(PTRACE_INTERRUPT, thread, 0)
}

fn wait(kind: libc::idtype_t, thread: pid_t, flags: i32) -> io::Result<libc::siginfo_t> {
    loop {
        // SAFETY: the kernel fills the local structure, for which zeros are valid.
        let (result, info) = unsafe {
            let mut info = std::mem::zeroed();
            (libc::waitid(kind, thread.cast_unsigned(), &raw mut info, flags | libc::__WALL), info)
        };
        match check(result.into()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result.map(|()| info),
        }
    }
}

/// Waits for a traced thread, which stays as it is. Returns `None` if none is left.
pub fn next_event() -> Option<(pid_t, Event)> {
    find_event(0)
}

/// Like [`next_event`], but does not wait.
pub fn pending_event() -> Option<(pid_t, Event)> {
    find_event(libc::WNOHANG)
}

fn find_event(flags: i32) -> Option<(pid_t, Event)> {
    let info = wait(libc::P_ALL, 0, libc::WEXITED | libc::WNOWAIT | flags).ok()?;
    // SAFETY: `waitid` always sets these members.
    let (thread, status) = unsafe { (info.si_pid(), info.si_status()) };

    let event = match (status >> 8, status & 0xff) {
        _ if thread == 0 => return None,
        _ if info.si_code != libc::CLD_TRAPPED => Event::Exited,
        (0, signal) => Event::Signal(signal),
        (libc::PTRACE_EVENT_EXEC, _) => Event::Executed,
        (PTRACE_EVENT_STOP, signal) if signal != libc::SIGTRAP => Event::Suspended,
        _ => Event::Other,
    };
    Some((thread, event))
}

pub fn release_zombie(thread: pid_t) {
    let _ = wait(libc::P_PID, thread, libc::WEXITED);
}

pub fn resume(thread: pid_t, event: Event) {
    let is_suspended = matches!(event, Event::Suspended);
    end_stop(if is_suspended { PTRACE_LISTEN } else { PTRACE_CONT }, thread, event);
}

pub fn detach(thread: pid_t, event: Event) {
    end_stop(PTRACE_DETACH, thread, event);
}

fn end_stop(action: c_long, thread: pid_t, event: Event) {
    // A thread that executes a program takes its process's id. The kernel refuses requests for that
    // id until the stop has been consumed.
    if matches!(event, Event::Executed) {
        let _ = wait(libc::P_PID, thread, libc::WSTOPPED | libc::WNOHANG);
    }

    // A request fails only if the thread has been killed, which is then its next event.
    let signal = if let Event::Signal(signal) = event { signal } else { 0 };
    let _ = request(action, thread, signal);
}

/// The number and the arguments of the call that will fail with `EINTR`, if the signal at which the
/// thread has stopped has a handler.
#[cfg(target_arch = "x86_64")]
pub fn interrupted_call(thread: pid_t) -> Option<(c_long, Arguments)> {
    const ERESTARTSYS: i64 = 512;
    /// The code segment of a 64-bit program. The calls of others have other numbers.
    const NATIVE_SEGMENT: u64 = 0x33;

    // SAFETY: the kernel fills the local structure, for which zeros are valid.
    let registers = unsafe {
        let mut registers: libc::user_regs_struct = std::mem::zeroed();
        check(libc::ptrace(libc::PTRACE_GETREGS, thread, 0_usize, &raw mut registers)).ok()?;
        registers
    };
    let libc::user_regs_struct { rax, orig_rax, cs, rdi, rsi, rdx, r10, r8, r9, .. } = registers;
    (rax.cast_signed() == -ERESTARTSYS && cs == NATIVE_SEGMENT)
        .then_some((orig_rax.cast_signed(), [rdi, rsi, rdx, r10, r8, r9]))
}

/// Makes the call of [`interrupted_call`] start again after the handler.
#[cfg(target_arch = "x86_64")]
pub fn restart_call(thread: pid_t) {
    let offset = std::mem::offset_of!(libc::user_regs_struct, rax);
    // SAFETY: this request takes two numbers.
    unsafe { libc::ptrace(libc::PTRACE_POKEUSER, thread, offset, -c_long::from(ERESTARTNOINTR)) };
}

#[cfg(not(target_arch = "x86_64"))]
pub fn interrupted_call(_: pid_t) -> Option<(c_long, Arguments)> {
    None
}

#[cfg(not(target_arch = "x86_64"))]
pub fn restart_call(_: pid_t) {}

pub fn read_memory(thread: pid_t, address: usize, buffer: &mut [u8]) -> io::Result<()> {
    let local = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    let remote = libc::iovec { iov_base: ptr::without_provenance_mut(address), ..local };
    // SAFETY: the kernel writes only to the buffer, and checks the other process's address.
    let count = unsafe { libc::process_vm_readv(thread, &local, 1, &remote, 1, 0) };
    check(count as c_long)
}

/// Reads page by page, because the memory after the text may not be mapped. A path that is too long
/// for the kernel is returned as empty.
pub fn read_path(thread: pid_t, mut address: usize) -> io::Result<Vec<u8>> {
    let mut path = Vec::new();
    let mut page = [0; PAGE_BYTES];
    while path.len() < libc::PATH_MAX as usize {
        let piece = &mut page[address % PAGE_BYTES..];
        read_memory(thread, address, piece)?;

        let end = piece.iter().position(|byte| *byte == 0);
        path.extend_from_slice(&piece[..end.unwrap_or(piece.len())]);
        if end.is_some() {
            return Ok(path);
        }
        address = address.wrapping_add(piece.len());
    }
    Ok(Vec::new())
}
