//! The system calls that wait for the observer, and the seccomp filter that selects them.

use crate::sys::{PTRACE_ATTACH, PTRACE_SEIZE, PTRACE_TRACEME};
use libc::c_long;
use lote_keeper::observers::messages::{FilterInstruction, UNOBSERVED_MARK};
use std::collections::BTreeMap;

/// `AUDIT_ARCH_X86_64` and `AUDIT_ARCH_AARCH64`.
pub const ARCHITECTURE: u32 = if cfg!(target_arch = "x86_64") { 0xC000_003E } else { 0xC000_00B7 };
/// The calls of the x32 interface have this bit.
const FOREIGN_NUMBER_MIN: u32 = 0x4000_0000;
/// `set_thread_area`, `exit` and `exit_group` of i386. Every 32-bit program makes one of them, and
/// no signal makes these fail in practice, although the guard does not restart them.
const FOREIGN_CALLS: [u32; 3] = [243, 1, 252];

pub type Arguments = [u64; 6];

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
    /// `access`. The rights follow the path.
    TestRights(PathArgument),
    /// The flags follow the path.
    Open(PathArgument),
    /// A pointer to the flags follows the path.
    OpenHow(PathArgument),
    Execute(PathArgument),
    /// `creat`, which is `open` with fixed flags.
    Create(PathArgument),
    /// Creates a link or a special file.
    MakeName(PathArgument),
    MakeFolder(PathArgument),
    Remove(PathArgument),
    /// The length follows the path.
    Truncate(PathArgument),
    /// The filter lets the call pass unless its length may be 0.
    TruncateDescriptor,
    SetMode(PathArgument),
    Rename(PathArgument, PathArgument),
    Link(PathArgument, PathArgument),
    List,
    Enter(PathArgument),
    EnterDescriptor,
    /// Paths no longer mean the same for the task as for the observer.
    Mount,
    /// Starts tracing a thread, which can have only one tracer.
    Debug,
    /// Installs a seccomp filter with a listener, of which a thread can have only one.
    Listen,
    Exit,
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
    (libc::SYS_faccessat, Call::TestRights(at(0))),
    (libc::SYS_faccessat2, Call::TestRights(at(0))),
    (libc::SYS_readlinkat, Call::LookAtLink(at(0))),
    (libc::SYS_chdir, Call::Enter(plain(0))),
    (libc::SYS_fchdir, Call::EnterDescriptor),
    (libc::SYS_execve, Call::Execute(plain(0))),
    (libc::SYS_execveat, Call::Execute(at(0))),
    (libc::SYS_getdents64, Call::List),
    (libc::SYS_mkdirat, Call::MakeFolder(at(0))),
    (libc::SYS_mknodat, Call::MakeName(at(0))),
    (libc::SYS_unlinkat, Call::Remove(at(0))),
    (libc::SYS_symlinkat, Call::MakeName(at(1))),
    (libc::SYS_truncate, Call::Truncate(plain(0))),
    (libc::SYS_ftruncate, Call::TruncateDescriptor),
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
    (libc::SYS_seccomp, Call::Listen),
    (libc::SYS_exit_group, Call::Exit),
];

#[cfg(target_arch = "x86_64")]
const OLDER_CALLS: &[(c_long, Call)] = &[
    (libc::SYS_open, Call::Open(plain(0))),
    (libc::SYS_stat, Call::Look(plain(0))),
    (libc::SYS_lstat, Call::LookAtLink(plain(0))),
    (libc::SYS_access, Call::TestRights(plain(0))),
    (libc::SYS_readlink, Call::LookAtLink(plain(0))),
    (libc::SYS_getdents, Call::List),
    (libc::SYS_creat, Call::Create(plain(0))),
    (libc::SYS_mkdir, Call::MakeFolder(plain(0))),
    (libc::SYS_mknod, Call::MakeName(plain(0))),
    (libc::SYS_unlink, Call::Remove(plain(0))),
    (libc::SYS_rmdir, Call::Remove(plain(0))),
    (libc::SYS_symlink, Call::MakeName(plain(1))),
    (libc::SYS_chmod, Call::SetMode(plain(0))),
    (libc::SYS_rename, Call::Rename(plain(0), plain(1))),
    (libc::SYS_link, Call::Link(plain(0), plain(1))),
];
#[cfg(not(target_arch = "x86_64"))]
const OLDER_CALLS: &[(c_long, Call)] = &[];

/// Returns `None` for the call of a 32-bit program, and for one that the filter lets pass.
pub fn find(architecture: u32, number: c_long) -> Option<Call> {
    let mut calls = CALLS.iter().chain(OLDER_CALLS).filter(|_| architecture == ARCHITECTURE);
    calls.find(|(known, _)| *known == number).map(|(_, call)| *call)
}

// The offsets in `struct seccomp_data`. The lower half of an argument comes first.
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
const ARGUMENTS_OFFSET: u32 = 16;

/// A filter, which is written from its end because its jumps lead only forwards.
#[derive(Default)]
struct FilterBuilder(Vec<FilterInstruction>);

/// The position of an instruction, counted from the end of the filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Label(usize);

impl FilterBuilder {
    fn add(&mut self, code: u32, value: u32, targets: Option<[Label; 2]>) -> Label {
        let distance = |Label(position)| {
            u8::try_from(self.0.len() - position - 1).expect("the filter is short")
        };
        let [skip_if_true, skip_if_false] = targets.map_or([0; 2], |it| it.map(distance));
        self.0.push(FilterInstruction { code: code as u16, skip_if_true, skip_if_false, value });
        Label(self.0.len() - 1)
    }

    fn answer(&mut self, action: u32) -> Label {
        self.add(libc::BPF_RET, action, None)
    }

    fn jump(&mut self, test: u32, value: u32, if_true: Label, if_false: Label) -> Label {
        self.add(libc::BPF_JMP | test, value, Some([if_true, if_false]))
    }

    /// Loads a word for the instruction that was added last.
    fn load(&mut self, offset: u32) -> Label {
        self.add(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset, None)
    }

    fn load_argument(&mut self, position: usize) -> Label {
        self.load(ARGUMENTS_OFFSET + 8 * position as u32)
    }

    fn if_flag(&mut self, position: usize, flag: u32, if_set: Label, otherwise: Label) -> Label {
        self.jump(libc::BPF_JSET, flag, if_set, otherwise);
        self.load_argument(position)
    }

    fn if_any(&mut self, values: &[u32], if_equal: Label, otherwise: Label) -> Label {
        values.iter().fold(otherwise, |next, it| self.jump(libc::BPF_JEQ, *it, if_equal, next))
    }

    /// Leads each range of numbers, given by its first one, to its label. The kernel runs a new
    /// filter once for each number of a call, so a search tree makes each task start sooner.
    fn search(&mut self, ranges: &[(u32, Label)]) -> Label {
        if let [(_, only)] = ranges {
            return *only;
        }

        let (lower, upper) = ranges.split_at(ranges.len() / 2);
        let upper_tree = self.search(upper);
        let lower_tree = self.search(lower);
        self.jump(libc::BPF_JGE, upper[0].0, upper_tree, lower_tree)
    }
}

pub fn filter() -> Vec<FilterInstruction> {
    let mut filter = FilterBuilder::default();
    let allow = filter.answer(libc::SECCOMP_RET_ALLOW);
    let notify = filter.answer(libc::SECCOMP_RET_USER_NOTIF);
    let refuse = filter.answer(libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned());

    filter.jump(libc::BPF_JEQ, (UNOBSERVED_MARK >> 32) as u32, allow, notify);
    let check_upper_half = filter.load(ARGUMENTS_OFFSET + 8 * 5 + 4);
    filter.jump(libc::BPF_JEQ, UNOBSERVED_MARK as u32, check_upper_half, notify);
    let watch = filter.load_argument(5);

    // A ring opens files without system calls. Programs fall back, as on an older kernel.
    let mut targets = BTreeMap::from([(libc::SYS_io_uring_setup as u32, refuse)]);
    for (number, call) in CALLS.iter().chain(OLDER_CALLS) {
        let target = match call {
            // The C library implements `fstat` in this way.
            Call::LookWithFlags(_, flags) => {
                filter.if_flag(*flags, libc::AT_EMPTY_PATH.cast_unsigned(), allow, watch)
            }
            Call::TruncateDescriptor => filter.if_flag(1, u32::MAX, allow, watch),
            Call::Listen => {
                filter.if_flag(1, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER as u32, watch, allow)
            }
            Call::Debug => {
                let requests = [PTRACE_TRACEME, PTRACE_ATTACH, PTRACE_SEIZE].map(|it| it as u32);
                filter.if_any(&requests, watch, allow);
                filter.load_argument(0)
            }
            _ => watch,
        };
        targets.insert(*number as u32, target);
    }

    let mut ranges = BTreeMap::from([(0, allow), (FOREIGN_NUMBER_MIN, notify)]);
    for (number, target) in targets {
        ranges.extend([(number, target), (number + 1, allow)]);
    }
    let mut ranges = Vec::from_iter(ranges);
    ranges.dedup_by_key(|(_, target)| *target);
    filter.search(&ranges);
    let native = filter.load(NUMBER_OFFSET);

    filter.if_any(&FOREIGN_CALLS, notify, allow);
    let foreign = filter.load(NUMBER_OFFSET);
    filter.jump(libc::BPF_JEQ, ARCHITECTURE, native, foreign);
    filter.load(ARCHITECTURE_OFFSET);

    filter.0.into_iter().rev().collect()
}
