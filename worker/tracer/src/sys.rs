//! The system calls of the tracer that `rustix` lacks. `nix` cannot pass real-time signals on.

#![allow(unsafe_code)]

use libc::{c_long, pid_t};
use std::io;
use std::os::fd::AsRawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

const PTRACE_CONT: c_long = 7;
const PTRACE_SEIZE: c_long = 0x4206;
const PTRACE_LISTEN: c_long = 0x4208;
const PTRACE_GET_SYSCALL_INFO: c_long = 0x420e;
const PTRACE_EVENT_STOP: i32 = 128;
/// No architecture has smaller pages.
const PAGE_BYTES: usize = 4_096;
/// How many descriptors are closed one by one where the kernel has no `close_range`.
const DESCRIPTORS_MAX: i32 = 1_024;
const TITLE: &[u8] = b"lote observe";

/// Why a traced thread waits for the tracer.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    Call,
    Executed,
    /// It has started a thread or a process.
    Cloned,
    Signal(i32),
    /// Its process was stopped by job control.
    Suspended,
    Exited,
    Other,
}

/// `struct ptrace_syscall_info` at a seccomp stop.
#[derive(Debug, Default)]
#[repr(C)]
pub struct CallInfo {
    _kind: [u8; 4],
    pub architecture: u32,
    _pointers: [u64; 2],
    pub number: u64,
    pub arguments: [u64; 6],
    _data: u32,
}

fn check(result: c_long) -> io::Result<c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Runs `work` in a copy of this process that has the same parent. The task would otherwise have a
/// child that it does not expect. This process must have a single thread.
pub fn start_sibling(work: impl FnOnce()) -> io::Result<pid_t> {
    let flags = c_long::from(libc::CLONE_PARENT | libc::SIGCHLD);
    // SAFETY: without a new stack, this call copies the process as `fork` does. No other thread
    // can hold a lock, and the copy never returns.
    unsafe {
        let pid = check(libc::syscall(libc::SYS_clone, flags, 0_usize, 0_usize, 0_usize, 0_usize))?;
        if pid == 0 {
            libc::_exit(catch_unwind(AssertUnwindSafe(work)).is_err().into());
        }
        Ok(pid as pid_t)
    }
}

/// Gives up all that would let the task notice this process, or wait for it: the process group,
/// signals, the working directory, the command line, and all descriptors but one.
pub fn leave_task(kept: &impl AsRawFd) {
    let kept = kept.as_raw_fd();
    // SAFETY: plain system calls on numbers and on a local set. This process never uses the closed
    // descriptors again.
    unsafe {
        let mut signals = std::mem::zeroed();
        libc::sigfillset(&raw mut signals);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const signals, ptr::null_mut());
        libc::setsid();
        libc::chdir(c"/".as_ptr());

        (0..kept).for_each(|descriptor| _ = libc::close(descriptor));
        if libc::syscall(libc::SYS_close_range, kept + 1, u32::MAX, 0_u32) < 0 {
            (kept + 1..DESCRIPTORS_MAX).for_each(|descriptor| _ = libc::close(descriptor));
        }
    }
    replace_command_line();
}

/// Otherwise `pgrep -f` would find the tracer by the words of the task's command.
fn replace_command_line() -> Option<()> {
    /// The position of `arg_start` among the fields that follow the process's name.
    const START_FIELD: usize = 45;
    let status = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = status.rsplit_once(") ")?.1.split(' ').skip(START_FIELD);
    let start: usize = fields.next()?.parse().ok()?;
    let length = fields.next()?.parse::<usize>().ok()?.checked_sub(start)?;

    if start != 0 && length > TITLE.len() {
        let line = ptr::with_exposed_provenance_mut::<u8>(start);
        // SAFETY: the kernel has put the arguments there, on this process's stack. They were copied
        // at its start, and are not read again.
        unsafe {
            line.write_bytes(0, length);
            line.copy_from_nonoverlapping(TITLE.as_ptr(), TITLE.len());
        }
    }
    Some(())
}

/// Yama lets only ancestors trace a process, unless it names its tracer. Without Yama, this fails.
pub fn allow_tracer(tracer: pid_t) {
    // SAFETY: a plain system call on numbers.
    unsafe { libc::prctl(libc::PR_SET_PTRACER, c_long::from(tracer), 0_usize, 0_usize, 0_usize) };
}

pub fn install_filter(filter: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_ptr().cast_mut() };
    // Without the flag, older kernels slow the task down with a mitigation that is for sandboxes.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the kernel only reads the program, which outlives the call.
    let install = || unsafe {
        check(libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &program))
    };

    // Only root may install a filter and still gain privileges.
    if install().is_err() {
        rustix::thread::set_no_new_privs(true)?;
        install()?;
    }
    Ok(())
}

fn request(request: c_long, thread: pid_t, value: i32) -> io::Result<()> {
    // SAFETY: the callers' requests take no pointers.
    let result = unsafe {
        libc::syscall(libc::SYS_ptrace, request, c_long::from(thread), 0_usize, c_long::from(value))
    };
    check(result).map(drop)
}

/// Traces a process and all that it starts. They are killed when this process ends.
pub fn attach(task: pid_t) -> io::Result<()> {
    let options = libc::PTRACE_O_TRACESECCOMP
        | libc::PTRACE_O_TRACEFORK
        | libc::PTRACE_O_TRACEVFORK
        | libc::PTRACE_O_TRACECLONE
        | libc::PTRACE_O_TRACEEXEC
        | libc::PTRACE_O_EXITKILL;
    request(PTRACE_SEIZE, task, options)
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
            result => return result.map(|_| info),
        }
    }
}

/// Waits for a traced thread, which stays as it is until [`resume`]. Returns `None` if none is
/// left.
pub fn next_event() -> Option<(pid_t, Event)> {
    let info = wait(libc::P_ALL, 0, libc::WEXITED | libc::WNOWAIT).ok()?;
    // SAFETY: `waitid` always sets these members.
    let (thread, status) = unsafe { (info.si_pid(), info.si_status()) };

    let event = match (status >> 8, status & 0xff) {
        _ if info.si_code != libc::CLD_TRAPPED => Event::Exited,
        (0, signal) => Event::Signal(signal),
        (libc::PTRACE_EVENT_SECCOMP, _) => Event::Call,
        (libc::PTRACE_EVENT_EXEC, _) => Event::Executed,
        (libc::PTRACE_EVENT_FORK | libc::PTRACE_EVENT_VFORK | libc::PTRACE_EVENT_CLONE, _) => {
            Event::Cloned
        }
        (PTRACE_EVENT_STOP, signal) if signal != libc::SIGTRAP => Event::Suspended,
        _ => Event::Other,
    };
    Some((thread, event))
}

/// Only now does the parent of a process learn of its exit.
pub fn resume(thread: pid_t, event: Event) {
    // A request fails only if the thread has been killed, which is then its next event.
    let _ = match event {
        Event::Exited => wait(libc::P_PID, thread, libc::WEXITED).map(drop),
        Event::Suspended => request(PTRACE_LISTEN, thread, 0),
        Event::Signal(signal) => request(PTRACE_CONT, thread, signal),
        // A thread that executes a program takes its process's id. The kernel refuses requests for
        // that id until the stop has been consumed.
        Event::Executed => wait(libc::P_PID, thread, libc::WSTOPPED | libc::WNOHANG)
            .and_then(|_| request(PTRACE_CONT, thread, 0)),
        Event::Call | Event::Cloned | Event::Other => request(PTRACE_CONT, thread, 0),
    };
}

pub fn read_call(thread: pid_t) -> io::Result<CallInfo> {
    let mut info = CallInfo::default();
    let bytes = size_of::<CallInfo>();
    let thread = c_long::from(thread);
    // SAFETY: the kernel writes at most that many bytes, and any bytes are a valid `CallInfo`.
    check(unsafe {
        libc::syscall(libc::SYS_ptrace, PTRACE_GET_SYSCALL_INFO, thread, bytes, &raw mut info)
    })?;
    Ok(info)
}

pub fn read_memory(thread: pid_t, address: usize, buffer: &mut [u8]) -> io::Result<()> {
    let local = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    let remote = libc::iovec { iov_base: ptr::without_provenance_mut(address), ..local };
    // SAFETY: the kernel writes only to the buffer, and checks the other process's address.
    let count = unsafe { libc::process_vm_readv(thread, &local, 1, &remote, 1, 0) };
    check(count as c_long).map(drop)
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
