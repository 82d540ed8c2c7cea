//! The system calls at which a task stops, and the seccomp filter that selects them.

use libc::{c_long, sock_filter};

/// `AUDIT_ARCH_X86_64` and `AUDIT_ARCH_AARCH64`.
pub const ARCHITECTURE: u32 = if cfg!(target_arch = "x86_64") { 0xC000_003E } else { 0xC000_00B7 };
/// The calls of the x32 interface have this bit.
pub const FOREIGN_NUMBER_MIN: u32 = 0x4000_0000;

/// The positions of the arguments that name a path.
#[derive(Debug, Clone, Copy)]
pub struct PathArgument {
    /// The descriptor of the folder in which a relative path begins.
    pub folder: Option<usize>,
    pub text: usize,
}

#[derive(Debug, Clone, Copy)]
pub enum Call {
    Look(PathArgument),
    /// Does not follow a link at the end of the path.
    LookAtLink(PathArgument),
    /// The argument at this position has `AT_*` flags.
    LookWithFlags(PathArgument, usize),
    /// The flags follow the path.
    Open(PathArgument),
    /// A pointer to the flags follows the path.
    OpenHow(PathArgument),
    Execute(PathArgument),
    /// Creates or removes a name.
    Write(PathArgument),
    SetMode(PathArgument),
    Rename(PathArgument, PathArgument),
    Link(PathArgument, PathArgument),
    List,
    /// Paths no longer mean the same for the task as for the tracer.
    Mount,
    /// A process can have only one tracer.
    Debug,
}

const fn plain(text: usize) -> PathArgument {
    PathArgument { folder: None, text }
}

const fn at(folder: usize) -> PathArgument {
    PathArgument { folder: Some(folder), text: folder + 1 }
}

const CALLS: &[(c_long, Call)] = &[
    (libc::SYS_openat, Call::Open(at(0))),
    (libc::SYS_newfstatat, Call::LookWithFlags(at(0), 3)),
    (libc::SYS_statx, Call::LookWithFlags(at(0), 2)),
    (libc::SYS_openat2, Call::OpenHow(at(0))),
    (libc::SYS_faccessat, Call::Look(at(0))),
    (libc::SYS_faccessat2, Call::Look(at(0))),
    (libc::SYS_readlinkat, Call::LookAtLink(at(0))),
    (libc::SYS_chdir, Call::Look(plain(0))),
    (libc::SYS_execve, Call::Execute(plain(0))),
    (libc::SYS_execveat, Call::Execute(at(0))),
    (libc::SYS_getdents64, Call::List),
    (libc::SYS_mkdirat, Call::Write(at(0))),
    (libc::SYS_mknodat, Call::Write(at(0))),
    (libc::SYS_unlinkat, Call::Write(at(0))),
    (libc::SYS_symlinkat, Call::Write(at(1))),
    (libc::SYS_fchmodat, Call::SetMode(at(0))),
    (libc::SYS_renameat, Call::Rename(at(0), at(2))),
    (libc::SYS_renameat2, Call::Rename(at(0), at(2))),
    (libc::SYS_linkat, Call::Link(at(0), at(2))),
    (libc::SYS_chroot, Call::Mount),
    (libc::SYS_pivot_root, Call::Mount),
    (libc::SYS_mount, Call::Mount),
    (libc::SYS_move_mount, Call::Mount),
    (libc::SYS_setns, Call::Mount),
    (libc::SYS_open_by_handle_at, Call::Mount),
    (libc::SYS_ptrace, Call::Debug),
    // Only with `CLONE_UNTRACED`, which the sanitizers of C compilers use.
    (libc::SYS_clone, Call::Debug),
];

#[cfg(target_arch = "x86_64")]
const OLDER_CALLS: &[(c_long, Call)] = &[
    (libc::SYS_open, Call::Open(plain(0))),
    (libc::SYS_stat, Call::Look(plain(0))),
    (libc::SYS_lstat, Call::LookAtLink(plain(0))),
    (libc::SYS_access, Call::Look(plain(0))),
    (libc::SYS_readlink, Call::LookAtLink(plain(0))),
    (libc::SYS_getdents, Call::List),
    (libc::SYS_creat, Call::Write(plain(0))),
    (libc::SYS_mkdir, Call::Write(plain(0))),
    (libc::SYS_mknod, Call::Write(plain(0))),
    (libc::SYS_unlink, Call::Write(plain(0))),
    (libc::SYS_rmdir, Call::Write(plain(0))),
    (libc::SYS_symlink, Call::Write(plain(1))),
    (libc::SYS_chmod, Call::SetMode(plain(0))),
    (libc::SYS_rename, Call::Rename(plain(0), plain(1))),
    (libc::SYS_link, Call::Link(plain(0), plain(1))),
];
#[cfg(not(target_arch = "x86_64"))]
const OLDER_CALLS: &[(c_long, Call)] = &[];

pub fn find(number: u64) -> Option<Call> {
    let mut calls = CALLS.iter().chain(OLDER_CALLS);
    calls.find(|(known, _)| known.cast_unsigned() == number).map(|(_, call)| *call)
}

/// A program of another architecture stops at every call, so that the tracer learns of it.
pub fn filter() -> Vec<sock_filter> {
    // The offsets in `struct seccomp_data`. The lower half of an argument comes first.
    const NUMBER: u32 = 0;
    const ARCH: u32 = 4;
    const ARGUMENTS: u32 = 16;

    let instruction = |code: u32, k, jt, jf| sock_filter { code: code as u16, jt, jf, k };
    let load = |offset| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset, 0, 0);
    let skip_unless = |test, value, count| instruction(libc::BPF_JMP | test, value, 0, count);
    let answer = |action| instruction(libc::BPF_RET, action, 0, 0);
    let stop = answer(libc::SECCOMP_RET_TRACE);
    let allow = answer(libc::SECCOMP_RET_ALLOW);

    let mut program = vec![
        load(ARCH),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, ARCHITECTURE, 1, 0),
        stop,
        load(NUMBER),
        skip_unless(libc::BPF_JGE, FOREIGN_NUMBER_MIN, 1),
        stop,
        // A ring opens files without system calls. Programs fall back, as on an older kernel.
        skip_unless(libc::BPF_JEQ, libc::SYS_io_uring_setup as u32, 1),
        answer(libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned()),
    ];
    for (number, call) in CALLS.iter().chain(OLDER_CALLS) {
        let by_flag = |position: usize, flag: i32, if_set, otherwise| {
            let test = skip_unless(libc::BPF_JSET, flag.cast_unsigned(), 1);
            vec![load(ARGUMENTS + 8 * position as u32), test, if_set, otherwise]
        };
        let block = match call {
            // The C library implements `fstat` in this way.
            Call::LookWithFlags(_, flags) => by_flag(*flags, libc::AT_EMPTY_PATH, allow, stop),
            _ if *number == libc::SYS_clone => by_flag(0, libc::CLONE_UNTRACED, stop, allow),
            _ => vec![stop],
        };
        program.push(skip_unless(libc::BPF_JEQ, *number as u32, block.len() as u8));
        program.extend(block);
    }
    program.push(allow);
    program
}
