//! The keeper's system calls that neither `std` nor rustix offers: spawning into a new session,
//! spawning as another user, waiting for signals, and reading the clock that keeps counting during
//! suspend.
//!
//! Why not `std::process::Command`: a new session needs `pre_exec`, which makes `std` fork
//! (measured in `docs/development/dependencies.md`: 26 launches a second from a large parent), and
//! `process_group(0)`, which stays on the fast path, leaves every task in the keeper's session. The
//! session is one of the signs by which processes of an attempt are found again, so it is worth
//! these lines. glibc carries `posix_spawn` out as `clone(CLONE_VM | CLONE_VFORK)`: the cost does
//! not grow with the keeper, and a failure of `exec` comes back as the return value.

#![allow(unsafe_code)]

use super::isolation::mounts::Namespaces;
use super::launch::descriptor_limit;
use super::launch::user_setup::PreparedSetup;
use super::launch::users::UnixCredentials;
use super::monitoring::process_tree;
use super::process::ProcessSpec;
use super::protocol::wire::ProcessUsage;
use rustix::process::{getegid, geteuid};
use std::ffi::{CStr, CString};
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use tokio::io::unix::AsyncFd;

/// Reads `CLOCK_BOOTTIME` in milliseconds. That clock is monotonic, is the same in all processes,
/// and keeps counting during suspend.
pub fn boottime_ms() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is a valid timespec for the call to fill in.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut now) };
    assert_eq!(result, 0, "CLOCK_BOOTTIME exists since Linux 2.6.39");
    now.tv_sec.unsigned_abs() * 1000 + now.tv_nsec.unsigned_abs() / 1_000_000
}

/// The processor time that the calling thread has used.
pub(crate) fn thread_cpu_ms() -> u64 {
    let mut used = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `used` is a valid timespec for the call to fill in.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut used) };
    assert_eq!(result, 0, "CLOCK_THREAD_CPUTIME_ID exists since Linux 2.6.12");
    used.tv_sec.unsigned_abs() * 1000 + used.tv_nsec.unsigned_abs() / 1_000_000
}

/// A child that has ended.
#[derive(Debug, Clone, Copy)]
pub struct ReapedChild {
    pub process: u32,
    /// The raw status from `wait`.
    pub status: i32,
    pub usage: ProcessUsage,
    /// The peak memory of the child or its largest reaped descendant. 0 if below the keeper's own
    /// peak, which a child inherits.
    pub peak_mib: u32,
}

/// Waits for a child of any thread to exit, and leaves it a zombie, which `/proc` still describes.
/// `None`: a signal interrupted the wait. The error is `ECHILD` if there is no child.
pub(crate) fn wait_for_exit() -> io::Result<Option<u32>> {
    let mut info = MaybeUninit::<libc::siginfo_t>::zeroed();
    // SAFETY: `info` is a valid output buffer, even when zeroed; `si_pid` is set if the call
    // succeeded.
    let pid = unsafe {
        match libc::waitid(libc::P_ALL, 0, info.as_mut_ptr(), libc::WEXITED | libc::WNOWAIT) {
            0 => info.assume_init().si_pid(),
            _ => match io::Error::last_os_error() {
                error if error.kind() == io::ErrorKind::Interrupted => return Ok(None),
                error => return Err(error),
            },
        }
    };
    Ok(u32::try_from(pid).ok())
}

/// Reaps a child that has exited; `None` if another thread has reaped it.
pub(crate) fn reap(id: u32) -> Option<ReapedChild> {
    // The child's I/O counters disappear with the zombie.
    let mut usage = read_io_counters(id);

    let pid = id.cast_signed();
    let mut status = 0;
    let mut rusage = MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: both pointers are valid for writing; zeroes are a valid `rusage`.
    let (reaped, rusage) = unsafe {
        let reaped = libc::wait4(pid, &raw mut status, 0, rusage.as_mut_ptr());
        (reaped, rusage.assume_init())
    };
    if reaped != pid {
        return None;
    }

    let to_ms = |time: libc::timeval| {
        time.tv_sec.unsigned_abs() * 1000 + time.tv_usec.unsigned_abs() / 1000
    };
    usage.user_ms = to_ms(rusage.ru_utime);
    usage.kernel_ms = to_ms(rusage.ru_stime);

    let peak_kib = Some(rusage.ru_maxrss)
        .filter(|peak| *peak > KNOWN_PEAK_KIB.load(Ordering::Relaxed) && *peak > own_peak_kib())
        .unwrap_or(0);
    let peak_mib = u32::try_from(peak_kib.unsigned_abs().div_ceil(1024)).unwrap_or(u32::MAX);
    Some(ReapedChild { process: id, status, usage, peak_mib })
}

impl ReapedChild {
    /// Returns the JSON properties for [`KeeperEvent::Result`](super::protocol::wire::KeeperEvent::Result).
    /// Add new measurements here: the cluster stores them, and `lote inspect task` shows them by
    /// name.
    pub(crate) fn result_properties(&self) -> String {
        let signal = libc::WIFSIGNALED(self.status).then(|| libc::WTERMSIG(self.status));
        let properties = signal
            .map(|signal| serde_json::json!({ lote_types::model::ENDING_SIGNAL_PROPERTY: signal }));
        properties.map(|properties| properties.to_string()).unwrap_or_default()
    }
}

/// Caches the keeper's own peak memory, to avoid reading it after each short task.
static KNOWN_PEAK_KIB: AtomicI64 = AtomicI64::new(0);

/// Returns the keeper's peak memory. Avoids `getrusage`, which would give the peak of the worker
/// that started this keeper.
fn own_peak_kib() -> i64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let peak = status
        .split_once("VmHWM:")
        .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    peak.inspect(|peak| KNOWN_PEAK_KIB.store(*peak, Ordering::Relaxed)).unwrap_or(i64::MAX)
}

/// The I/O counters of a process and its reaped descendants; zero if the kernel does not report
/// them.
fn read_io_counters(pid: u32) -> ProcessUsage {
    let text = process_tree::read_private_file(pid, "io").unwrap_or_default();
    let text = String::from_utf8_lossy(&text);

    let mut usage = ProcessUsage::default();
    for (name, value) in text.lines().filter_map(|line| line.split_once(": ")) {
        let value = value.parse().unwrap_or(0);
        match name {
            "syscr" => usage.reads = value,
            "syscw" => usage.writes = value,
            "read_bytes" => usage.read_bytes = value,
            "write_bytes" => usage.written_bytes = value,
            _ => {}
        }
    }
    usage
}

/// Reads a file with the file permissions of this user and group.
pub(crate) fn read_as(user: u32, group: u32, path: &str) -> io::Result<Vec<u8>> {
    as_reader(user, group, || std::fs::read(path))
}

/// Runs `read` with the file permissions of this user and group. Only the calling thread switches
/// ids; without the privilege to switch, it reads with its own ids.
pub(crate) fn as_reader<T>(user: u32, group: u32, read: impl FnOnce() -> T) -> T {
    let become_reader = |user: u32, group: u32| {
        // SAFETY: plain system calls on numbers, which glibc makes for the calling thread alone.
        // Signals and `ptrace` are checked against other ids.
        unsafe {
            libc::setfsgid(group);
            libc::setfsuid(user);
        }
    };

    become_reader(user, group);
    let contents = read();
    become_reader(geteuid().as_raw(), getegid().as_raw());
    contents
}

/// Registers a non-blocking descriptor with tokio for readiness events.
pub fn register_async(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` stays open and refers to the same file for as long as it is owned.
    Ok(unsafe { AsyncFd::register(descriptor) }?)
}

/// A [`ProcessSpec`] with the C strings and descriptors that system calls take for it.
pub struct ExecCall<'a> {
    pub spec: &'a ProcessSpec,
    pub program: &'a CStr,
    pub arguments: &'a [CString],
    /// The environment variables, each as `NAME=value`.
    pub environment: &'a [CString],
    pub directory: &'a CStr,
    pub stdin: BorrowedFd<'a>,
    pub stdout: BorrowedFd<'a>,
    pub stderr: BorrowedFd<'a>,
    /// The further descriptors that stay open, in ascending order.
    pub inherited: &'a [RawFd],
    /// The setup steps, which also look up the program. The process is forked, and the keeper does
    /// not wait for the steps.
    pub setup: Option<&'a PreparedSetup<'a>>,
    /// If set, a process with setup steps shares the keeper's memory instead of being forked. The
    /// process first writes its id here, and the spawn call blocks until the steps finish.
    pub pid_slot: Option<&'a AtomicU32>,
    /// The namespaces that the process enters.
    pub namespaces: Option<&'a Namespaces>,
    pub control_group: Option<BorrowedFd<'a>>,
}

fn check_errno(code: libc::c_int) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code)) }
}

struct SpawnFileActions(libc::posix_spawn_file_actions_t);

impl Drop for SpawnFileActions {
    fn drop(&mut self) {
        // SAFETY: initialised in `spawn`, destroyed once.
        unsafe { libc::posix_spawn_file_actions_destroy(&raw mut self.0) };
    }
}

struct SpawnAttributes(libc::posix_spawnattr_t);

impl Drop for SpawnAttributes {
    fn drop(&mut self) {
        // SAFETY: initialised in `spawn`, destroyed once.
        unsafe { libc::posix_spawnattr_destroy(&raw mut self.0) };
    }
}

/// Returns a null-terminated array of C strings.
fn pointers(strings: &[CString]) -> Vec<*mut libc::c_char> {
    strings.iter().map(|s| s.as_ptr().cast_mut()).chain([ptr::null_mut()]).collect()
}

/// Marks the open descriptors close-on-exec, because the keeper's parent may have leaked some.
/// Needs Linux 5.11.
pub fn set_close_on_exec() {
    const CLOSE_ON_EXEC: libc::c_uint = 4;
    let first: libc::c_uint = 3;
    let last: libc::c_uint = libc::c_uint::MAX;
    // SAFETY: a plain system call on numbers; nothing is closed here.
    unsafe { libc::syscall(libc::SYS_close_range, first, last, CLOSE_ON_EXEC) };
}

/// Starts a process as leader of a new session, with default signal handling, and returns its id.
/// All other file descriptors of ours are close-on-exec ([`set_close_on_exec`], and Rust's
/// default).
pub fn spawn(call: &ExecCall<'_>) -> io::Result<u32> {
    let fits_posix_spawn = call.spec.credentials.is_none()
        && call.spec.terminal.is_none()
        && call.setup.is_none()
        && call.namespaces.is_none()
        && call.control_group.is_none()
        && !descriptor_limit::is_raised();

    match find_addchdir() {
        Some(add_chdir) if fits_posix_spawn => by_posix_spawn(call, add_chdir),
        _ => without_posix_spawn(call),
    }
}

type AddChdirFn =
    unsafe extern "C" fn(*mut libc::posix_spawn_file_actions_t, *const libc::c_char) -> libc::c_int;

/// Looks up the `posix_spawn` action that changes directory. glibc has it since 2.29, but the
/// packages also run on 2.28.
fn find_addchdir() -> Option<AddChdirFn> {
    static FOUND: OnceLock<Option<AddChdirFn>> = OnceLock::new();
    *FOUND.get_or_init(|| {
        // SAFETY: the name is a C string, and the function of this name has this type wherever it
        // exists.
        unsafe {
            let symbol =
                libc::dlsym(libc::RTLD_DEFAULT, c"posix_spawn_file_actions_addchdir_np".as_ptr());
            (!symbol.is_null())
                .then(|| std::mem::transmute::<*mut libc::c_void, AddChdirFn>(symbol))
        }
    })
}

fn by_posix_spawn(call: &ExecCall<'_>, add_chdir: AddChdirFn) -> io::Result<u32> {
    let arguments = pointers(call.arguments);
    let environment = pointers(call.environment);
    let mut pid: libc::pid_t = 0;

    // SAFETY: attributes and actions are initialised before use and destroyed by their guards;
    // every pointer handed over (strings, argument vectors) outlives the call, which copies what it
    // keeps; the vectors end in null as the C interface asks.
    unsafe {
        let mut attributes = MaybeUninit::uninit();
        check_errno(libc::posix_spawnattr_init(attributes.as_mut_ptr()))?;
        let mut attributes = SpawnAttributes(attributes.assume_init());
        let mut actions = MaybeUninit::uninit();
        check_errno(libc::posix_spawn_file_actions_init(actions.as_mut_ptr()))?;
        let mut actions = SpawnFileActions(actions.assume_init());

        let mut signals = MaybeUninit::uninit();
        libc::sigemptyset(signals.as_mut_ptr());
        check_errno(libc::posix_spawnattr_setsigmask(&raw mut attributes.0, signals.as_ptr()))?;
        libc::sigfillset(signals.as_mut_ptr());
        check_errno(libc::posix_spawnattr_setsigdefault(&raw mut attributes.0, signals.as_ptr()))?;
        let flags = libc::POSIX_SPAWN_SETSIGMASK as libc::c_short
            | libc::POSIX_SPAWN_SETSIGDEF as libc::c_short
            | libc::POSIX_SPAWN_SETSID as libc::c_short;
        check_errno(libc::posix_spawnattr_setflags(&raw mut attributes.0, flags))?;

        for (from, to) in [(call.stdin, 0), (call.stdout, 1), (call.stderr, 2)] {
            let from = from.as_raw_fd();
            check_errno(libc::posix_spawn_file_actions_adddup2(&raw mut actions.0, from, to))?;
        }
        // Since glibc 2.29, which `add_chdir` needs too, this clears the flag close-on-exec.
        for &kept in call.inherited {
            check_errno(libc::posix_spawn_file_actions_adddup2(&raw mut actions.0, kept, kept))?;
        }
        check_errno(add_chdir(&raw mut actions.0, call.directory.as_ptr()))?;

        check_errno(libc::posix_spawn(
            &raw mut pid,
            call.program.as_ptr(),
            &raw const actions.0,
            &raw const attributes.0,
            arguments.as_ptr(),
            environment.as_ptr(),
        ))?;
    }
    u32::try_from(pid).map_err(io::Error::other)
}

/// The `libc` crate declares these flags with a type that is too narrow.
const CLONE_CLEAR_SIGHAND: u64 = 0x1_0000_0000;
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// The arguments of `clone3`.
#[repr(C)]
#[derive(Default)]
struct CloneArguments {
    flags: u64,
    /// `pidfd`, `child_tid` and `parent_tid`.
    unused_pointers: [u64; 3],
    exit_signal: u64,
    stack: u64,
    stack_size: u64,
    /// `tls`, `set_tid` and `set_tid_size`.
    unused_tls_and_tid: [u64; 3],
    cgroup: u64,
}

impl CloneArguments {
    fn new(cgroup: Option<BorrowedFd<'_>>) -> CloneArguments {
        CloneArguments {
            flags: if cgroup.is_some() { CLONE_INTO_CGROUP } else { 0 },
            exit_signal: libc::SIGCHLD.unsigned_abs().into(),
            cgroup: cgroup.map_or(0, |cgroup| cgroup.as_raw_fd().unsigned_abs().into()),
            ..CloneArguments::default()
        }
    }
}

/// The memory that a child uses before `exec`, when it must not allocate.
struct ChildContext<'a> {
    call: &'a ExecCall<'a>,
    /// The argument of `setgroups`.
    groups: &'a [u32],
    arguments: &'a [*mut libc::c_char],
    environment: &'a [*mut libc::c_char],
    changed_signals: &'a [libc::c_int],
    /// The `errno` of a failed start; 0 on success.
    failure: i32,
}

/// The signals that the keeper handles or ignores. It changes none after its start, and resetting
/// all would take 62 calls for each task.
fn changed_signals() -> &'static [libc::c_int] {
    static FOUND: OnceLock<Vec<libc::c_int>> = OnceLock::new();
    let is_changed = |signal: &libc::c_int| {
        let mut action = MaybeUninit::<libc::sigaction>::zeroed();
        // SAFETY: without a new action the call only fills in the buffer, and zeroes are a valid
        // `sigaction`.
        unsafe {
            libc::sigaction(*signal, ptr::null(), action.as_mut_ptr());
            action.assume_init().sa_sigaction != libc::SIG_DFL
        }
    };
    FOUND.get_or_init(|| (1..=libc::SIGRTMAX()).filter(is_changed).collect())
}

fn without_posix_spawn(call: &ExecCall<'_>) -> io::Result<u32> {
    let mut groups = Vec::from_iter(call.spec.credentials.map(|credentials| credentials.also));
    groups.extend(&call.spec.supplementary_groups);
    let arguments = pointers(call.arguments);
    let environment = pointers(call.environment);
    let mut context = ChildContext {
        call,
        groups: &groups,
        arguments: &arguments,
        environment: &environment,
        changed_signals: changed_signals(),
        failure: 0,
    };

    let cgroup = call.control_group;
    if call.setup.is_some() && call.pid_slot.is_none() {
        return by_fork(&context, cgroup);
    }
    match by_vfork(&mut context, cgroup) {
        None => by_fork(&context, cgroup),
        Some(_) if context.failure != 0 => Err(io::Error::from_raw_os_error(context.failure)),
        Some(child) => u32::try_from(child).map_err(io::Error::other),
    }
}

/// Starts the process as `posix_spawn` does: it shares the keeper's memory, and this thread blocks
/// until `exec` or a failure. Copying the memory would take longer than a short task. When the
/// process changes its user, the kernel closes that memory to all but root, so the user's other
/// processes cannot read it. `None`: the kernel or a security policy refuses the call.
#[cfg(target_arch = "x86_64")]
fn by_vfork(context: &mut ChildContext<'_>, cgroup: Option<BorrowedFd<'_>>) -> Option<libc::pid_t> {
    /// The size of the child's stack, in units of 16 bytes (the stack's alignment).
    const STACK: usize = 4_096;

    extern "C" fn begin(context: *mut ChildContext<'_>) -> ! {
        // SAFETY: the parent is suspended, and no other thread has this pointer. The child must not
        // return into the keeper's code.
        unsafe {
            let error = exec_in_child(&*context);
            (*context).failure = error.raw_os_error().unwrap_or(libc::EIO);
            libc::_exit(127)
        }
    }

    let mut stack: Vec<MaybeUninit<u128>> = Vec::with_capacity(STACK);
    let mut arguments = CloneArguments::new(cgroup);
    arguments.flags |=
        CLONE_CLEAR_SIGHAND | (libc::CLONE_VM | libc::CLONE_VFORK).unsigned_abs() as u64;
    arguments.stack = stack.as_mut_ptr() as u64;
    arguments.stack_size = (STACK * size_of::<u128>()) as u64;
    let mut all_signals = MaybeUninit::uninit();
    let mut previous_mask = MaybeUninit::uninit();
    let mut child = libc::SYS_clone3;

    // SAFETY: a valid structure of that size. The child calls `begin` on its own stack and never
    // returns. The child has no signal handlers, and signals are blocked until it has reset them,
    // so no handler of the keeper runs there. The child inherits registers 12 and 13. The parent's
    // call returns once the child no longer shares the keeper's memory.
    unsafe {
        libc::sigfillset(all_signals.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, all_signals.as_ptr(), previous_mask.as_mut_ptr());
        std::arch::asm!(
            "syscall",
            "test rax, rax",
            "jnz 2f",
            "xor ebp, ebp",
            "mov rdi, r12",
            "call r13",
            "ud2",
            "2:",
            inlateout("rax") child,
            in("rdi") &raw const arguments,
            in("rsi") size_of::<CloneArguments>(),
            in("r12") context,
            in("r13") begin as extern "C" fn(*mut ChildContext<'_>) -> !,
            lateout("rcx") _,
            lateout("r11") _,
        );
        libc::pthread_sigmask(libc::SIG_SETMASK, previous_mask.as_ptr(), ptr::null_mut());
    }
    libc::pid_t::try_from(child).ok().filter(|child| *child > 0)
}

#[cfg(not(target_arch = "x86_64"))]
fn by_vfork(_: &mut ChildContext<'_>, _: Option<BorrowedFd<'_>>) -> Option<libc::pid_t> {
    None
}

/// Forks into the control group `cgroup`; -1 if the kernel or a security policy refuses the call.
///
/// # Safety
/// As after `fork`, but glibc does not know of it: in the child only plain system calls are safe.
unsafe fn fork_into_cgroup(cgroup: BorrowedFd<'_>) -> libc::pid_t {
    let arguments = CloneArguments::new(Some(cgroup));
    // SAFETY: the structure is valid and has that size; without a new stack the child continues on
    // its copy of the parent's stack.
    let child = unsafe {
        libc::syscall(libc::SYS_clone3, &raw const arguments, size_of::<CloneArguments>())
    };
    libc::pid_t::try_from(child).unwrap_or(-1)
}

/// Moves the calling process into a control group, if it could not be forked into the group. Does
/// not allocate.
fn join_cgroup(cgroup: BorrowedFd<'_>) -> io::Result<()> {
    use rustix::fs::{Mode, OFlags, openat};
    let procs_file =
        openat(cgroup, c"cgroup.procs", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    Ok(rustix::io::write(procs_file, b"0").map(drop)?)
}

/// Starts the process by forking the keeper.
fn by_fork(context: &ChildContext<'_>, cgroup: Option<BorrowedFd<'_>>) -> io::Result<u32> {
    // A successful `exec` closes this pipe without writing to it.
    let (mut error_reader, error_writer) = io::pipe()?;
    // SAFETY: the child only makes calls that are safe after a fork of a process with threads, on
    // memory that was prepared before it, and never returns.
    let (child, to_join) = unsafe {
        match cgroup.map_or(-1, |cgroup| fork_into_cgroup(cgroup)) {
            -1 => (libc::fork(), cgroup),
            child => (child, None),
        }
    };

    match child {
        0 => {
            // SAFETY: as above.
            let error = to_join
                .and_then(|cgroup| join_cgroup(cgroup).err())
                .unwrap_or_else(|| unsafe { exec_in_child(context) });
            let code = error.raw_os_error().unwrap_or(libc::EIO).to_ne_bytes();
            // SAFETY: the buffer is valid. The child must not return into the keeper's code.
            unsafe {
                libc::write(error_writer.as_raw_fd(), code.as_ptr().cast(), code.len());
                libc::_exit(127)
            }
        }
        -1 => Err(io::Error::last_os_error()),
        child => {
            drop(error_writer);
            let mut code = [0; 4];
            match error_reader.read(&mut code)? {
                0 => u32::try_from(child).map_err(io::Error::other),
                // The reaper thread collects the failed child like any other.
                _ => Err(io::Error::from_raw_os_error(i32::from_ne_bytes(code))),
            }
        }
    }
}

/// Sets `no_new_privs`, because root in a container of the same pool could leave a set-user-ID root
/// program on the machine.
///
/// # Safety
/// Only in the child of a fork.
unsafe fn set_no_new_privs() -> bool {
    // The kernel checks all bits of these arguments, so they must have the full width.
    let on: libc::c_ulong = 1;
    let unused: libc::c_ulong = 0;
    let option = libc::c_long::from(libc::PR_SET_NO_NEW_PRIVS);
    // SAFETY: a plain system call on numbers.
    unsafe { libc::syscall(libc::SYS_prctl, option, on, unused, unused, unused) != -1 }
}

/// # Safety
/// Only in the child of a fork, which may be in its parent's memory. Both lists end in null.
unsafe fn exec_in_child(context: &ChildContext<'_>) -> io::Error {
    let ChildContext { call, groups, arguments, environment, .. } = context;
    let succeeded = |result: libc::c_int| result != -1;
    let become_user = |UnixCredentials { user, group, .. }| {
        // SAFETY: plain system calls on numbers and a list of them. glibc's wrappers would try to
        // change the parent's threads too, which the child lacks.
        unsafe {
            if crate::launch::users::is_pool_id(user) {
                libc::umask(crate::launch::users::POOL_UMASK);
            }
            libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()) != -1
                && libc::syscall(libc::SYS_setresgid, group, group, group) != -1
                && libc::syscall(libc::SYS_setresuid, user, user, user) != -1
                && (!call.spec.no_new_privs || set_no_new_privs())
        }
    };

    // SAFETY: plain system calls on valid descriptors, strings and pointers.
    unsafe {
        libc::setsid();
        for signal in context.changed_signals {
            libc::signal(*signal, libc::SIG_DFL);
        }
        let mut no_signals = MaybeUninit::uninit();
        libc::sigemptyset(no_signals.as_mut_ptr());
        libc::sigprocmask(libc::SIG_SETMASK, no_signals.as_ptr(), ptr::null_mut());

        let streams = [(call.stdin, 0), (call.stdout, 1), (call.stderr, 2)];
        let has_streams = streams
            .iter()
            .all(|(from, to)| succeeded(libc::dup2(from.as_raw_fd(), *to)))
            && call.inherited.iter().all(|kept| succeeded(libc::fcntl(*kept, libc::F_SETFD, 0)))
            && (call.spec.terminal.is_none() || succeeded(libc::ioctl(0, libc::TIOCSCTTY, 0)));
        if !has_streams {
            return io::Error::last_os_error();
        }
        descriptor_limit::restore();

        let is_confined = match call.spec.system.map(|system| system.enter(call.namespaces)) {
            Some(Ok(())) => true,
            Some(Err(error)) => return error,
            None => {
                call.namespaces.is_none_or(Namespaces::enter)
                    && call.spec.credentials.is_none_or(become_user)
            }
        };

        if is_confined && succeeded(libc::chdir(call.directory.as_ptr())) {
            if let Some(setup) = call.setup {
                if let Some(pid_slot) = call.pid_slot {
                    pid_slot.store(libc::syscall(libc::SYS_getpid) as u32, Ordering::Release);
                }
                setup.run(call.inherited);
            }
            libc::execve(
                call.program.as_ptr(),
                arguments.as_ptr().cast(),
                environment.as_ptr().cast(),
            );
        }
    }
    io::Error::last_os_error()
}

fn termination_signals() -> libc::sigset_t {
    let mut signals = MaybeUninit::uninit();
    // SAFETY: sigemptyset initialises the set that the others then change.
    unsafe {
        libc::sigemptyset(signals.as_mut_ptr());
        for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, super::shutdown::SCOPE_SIGNAL] {
            libc::sigaddset(signals.as_mut_ptr(), signal);
        }
        signals.assume_init()
    }
}

/// Blocks SIGHUP and the signals of a shutdown in this thread and those it starts later, for
/// [`wait_for_termination`].
pub(crate) fn block_termination() -> io::Result<()> {
    let signals = termination_signals();
    // SAFETY: the signal set is valid, and the pointer for the old set may be null.
    check_errno(unsafe {
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, ptr::null_mut())
    })
}

/// Waits for one of the signals that [`block_termination`] blocked.
pub(crate) fn wait_for_termination() -> io::Result<i32> {
    let signals = termination_signals();
    let mut signal = 0;
    // SAFETY: the signal set is valid, and `signal` is writable.
    check_errno(unsafe { libc::sigwait(&raw const signals, &raw mut signal) })?;
    Ok(signal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::os::fd::AsFd;

    #[test]
    fn processes_begin_in_their_directory_also_where_the_c_library_cannot_do_it() {
        let base = tempfile::tempdir().unwrap();
        let text = |text: &str| CString::new(text).unwrap();
        let null = File::open("/dev/null").unwrap();
        type Start = fn(&ExecCall<'_>) -> io::Result<u32>;
        for (name, spawn) in [("by hand", without_posix_spawn as Start), ("usual", spawn)] {
            let output = File::create(base.path().join(name)).unwrap();
            let call = ExecCall {
                program: c"/bin/sh",
                arguments: &[
                    "sh",
                    "-c",
                    "pwd; test $(cut -d' ' -f6 /proc/$$/stat) = $$ && echo leads",
                ]
                .map(text),
                environment: &[text("PATH=/usr/bin:/bin")],
                directory: &text(base.path().to_str().unwrap()),
                stdin: null.as_fd(),
                stdout: output.as_fd(),
                stderr: output.as_fd(),
                spec: &ProcessSpec::default(),
                inherited: &[],
                setup: None,
                pid_slot: None,
                namespaces: None,
                control_group: None,
            };
            let child = rustix::process::Pid::from_raw(spawn(&call).unwrap().cast_signed());
            rustix::process::waitpid(child, rustix::process::WaitOptions::empty()).unwrap();
            let said = std::fs::read_to_string(base.path().join(name)).unwrap();
            assert_eq!(said, format!("{}\nleads\n", base.path().display()), "{name}");
        }
    }
}
