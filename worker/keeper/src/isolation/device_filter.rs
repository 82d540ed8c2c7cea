//! A filter that refuses some character devices to the processes of a control group. In cgroup v2
//! this takes a BPF program.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

// Constants from `linux/bpf.h`.
const PROG_LOAD: libc::c_long = 5;
const PROG_ATTACH: libc::c_long = 8;
const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: u32 = 6;
/// The attach flag that keeps the filters of parent and child control groups in effect too.
const ALLOW_MULTI: u32 = 2;
const CHARACTER_DEVICE: u32 = 2;
const LOAD_WORD: u8 = 0x61;
const AND: u8 = 0x57;
const SET: u8 = 0xb7;
const SKIP_UNLESS_EQUAL: u8 = 0x55;
const EXIT: u8 = 0x95;

#[repr(C)]
#[derive(Clone, Copy)]
struct BpfInstruction {
    code: u8,
    registers: u8,
    offset: i16,
    value: u32,
}

#[repr(C)]
struct ProgLoadAttributes {
    kind: u32,
    count: u32,
    instructions: u64,
    licence: u64,
}

#[repr(C)]
struct ProgAttachAttributes {
    cgroup: i32,
    program: i32,
    kind: u32,
    flags: u32,
}

/// Builds the BPF filter. Register 1 points to three words: device type and access, major number,
/// minor number. Returning 1 in register 0 allows the access.
fn build_filter(denied: &[(u32, u32)]) -> Vec<BpfInstruction> {
    let instruction = |code, (to, from): (u8, u8), offset, value| {
        let registers =
            if cfg!(target_endian = "little") { from << 4 | to } else { to << 4 | from };
        BpfInstruction { code, registers, offset, value }
    };
    let load = |to, offset| instruction(LOAD_WORD, (to, 1), offset, 0);
    let skip_unless =
        |register, value, skipped| instruction(SKIP_UNLESS_EQUAL, (register, 0), skipped, value);
    let exit_with = |value| [instruction(SET, (0, 0), 0, value), instruction(EXIT, (0, 0), 0, 0)];

    let mut instructions =
        vec![load(2, 0), instruction(AND, (2, 0), 0, 0xffff), load(3, 4), load(4, 8)];
    for (major, minor) in denied {
        instructions.extend([
            skip_unless(2, CHARACTER_DEVICE, 4),
            skip_unless(3, *major, 3),
            skip_unless(4, *minor, 2),
        ]);
        instructions.extend(exit_with(0));
    }
    instructions.extend(exit_with(1));
    instructions
}

/// Denies these devices to a control group. The filter stays until the group is removed.
pub fn deny(cgroup: BorrowedFd<'_>, denied: &[(u32, u32)]) -> io::Result<()> {
    let instructions = build_filter(denied);
    let load = ProgLoadAttributes {
        kind: PROG_TYPE_CGROUP_DEVICE,
        count: instructions.len().try_into().map_err(io::Error::other)?,
        instructions: instructions.as_ptr() as u64,
        licence: c"Apache-2.0".as_ptr() as u64,
    };

    // SAFETY: each structure is the start of `bpf_attr` for its command, and what it points to
    // outlives the call. The first call returns a new descriptor.
    unsafe {
        let program = OwnedFd::from_raw_fd(bpf(PROG_LOAD, &load)?);
        let cgroup = cgroup.as_raw_fd();
        let program = program.as_raw_fd();
        bpf(
            PROG_ATTACH,
            &ProgAttachAttributes {
                cgroup,
                program,
                kind: ATTACH_CGROUP_DEVICE,
                flags: ALLOW_MULTI,
            },
        )
        .map(drop)
    }
}

unsafe fn bpf<T>(command: libc::c_long, attributes: &T) -> io::Result<i32> {
    // SAFETY: the caller passes the structure of this command.
    match unsafe {
        libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attributes), size_of::<T>())
    } {
        -1 => Err(io::Error::last_os_error()),
        result => result.try_into().map_err(io::Error::other),
    }
}
