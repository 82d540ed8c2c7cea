//! Decides whether a process with setup steps starts in the keeper's memory. The alternative, a
//! fork, takes as long as a short task.
//!
//! The process leaves that memory only with its `exec`, and its user can delay the setup for ever.

use crate::process::ProcessSpec;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

/// Before this version of Linux, a signal that dumps a core could end all processes that share the
/// memory.
const SEPARATE_CORE_DUMPS_SINCE: (u32, u32) = (5, 16);

pub fn is_safe_for(spec: &ProcessSpec) -> bool {
    // Root in a node's system has power over the process, whichever user the keeper is.
    if spec.system.is_some() {
        return false;
    }

    let is_own_user =
        spec.credentials.is_none_or(|other| other.user == rustix::process::geteuid().as_raw());
    // Through a link to `/proc/self/maps`, an input would show the task the keeper's addresses.
    let opens_input = spec.setup.as_ref().is_some_and(|setup| setup.input.is_some());
    is_own_user || (!opens_input && may_share_with_others())
}

/// Whether a process that has changed its user can neither expose nor end the keeper whose memory
/// it shares.
fn may_share_with_others() -> bool {
    static IS_KERNEL_SAFE: LazyLock<bool> = LazyLock::new(|| {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease");
        release.is_ok_and(|release| has_separate_core_dumps(&release))
    });
    *IS_KERNEL_SAFE && change_of_user_forbids_tracing()
}

/// With `fs.suid_dumpable = 1`, the new user of a process could trace it. With 2, only root can
/// trace it or read its core dump.
pub fn change_of_user_forbids_tracing() -> bool {
    static SUID_DUMPABLE: LazyLock<Option<File>> =
        LazyLock::new(|| File::open("/proc/sys/fs/suid_dumpable").ok());

    // An administrator can change the setting at any time.
    let mut setting = [0];
    SUID_DUMPABLE.as_ref().is_some_and(|file| file.read_exact_at(&mut setting, 0).is_ok())
        && matches!(&setting, b"0" | b"2")
}

fn has_separate_core_dumps(release: &str) -> bool {
    let mut numbers =
        release.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| version >= SEPARATE_CORE_DUMPS_SINCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kernel_known_to_be_new_enough_counts() {
        for release in ["5.16-rc1", "6.1.0-18-amd64\n", "10.0.1"] {
            assert!(has_separate_core_dumps(release), "{release}");
        }
        for release in ["5.15.0-91-generic", "4.18.0-553.el8_10.x86_64", "6", "custom-7.7", ""] {
            assert!(!has_separate_core_dumps(release), "{release}");
        }
    }
}
