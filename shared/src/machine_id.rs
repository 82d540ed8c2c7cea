//! Identifies this machine, to detect an identity that was moved or copied from the admitted
//! machine.
//!
//! The id of the operating system is meant to stay private, so only a keyed hash of it leaves the
//! machine.

use std::fs::File;
use std::io::Read as _;

const ID_FILE: &str = "/etc/machine-id";
const ID_BYTES_MAX: u64 = 256;
const HASH_CONTEXT: &str = "lote 2025 which machine a member was admitted on";

/// Returns the hashed machine id as 32 hexadecimal digits; empty (unknown) if the system has no id,
/// as in many containers.
pub fn hash() -> String {
    unhashed().map(|id| hash_id(&id)).unwrap_or_default()
}

/// The id of the operating system, for files that stay on this machine.
pub fn unhashed() -> Option<String> {
    let mut id = String::new();
    File::open(ID_FILE).ok()?.take(ID_BYTES_MAX).read_to_string(&mut id).ok()?;
    (!hash_id(&id).is_empty()).then(|| id.trim().to_owned())
}

fn hash_id(id: &str) -> String {
    match id.trim() {
        "" | "uninitialized" => String::new(),
        id => blake3::Hash::from(blake3::derive_key(HASH_CONTEXT, id.as_bytes())).to_hex()[..32]
            .to_owned(),
    }
}

/// Adds the machine's name to its [`hash`], since machines from one disk image have the same id.
pub fn with_name(hash: &str) -> String {
    hash_id(&format!("{hash} {}", host_name()))
}

/// The kernel's host name.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().trim().to_owned()
}

/// The default name of this machine, derived from its host name.
pub fn name() -> String {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let name: String = host_name().chars().filter(|c| is_allowed(*c)).take(64).collect();
    if name.is_empty() { "lote".to_owned() } else { name }
}

/// Identifies the running kernel, which all containers of a machine share. Shows whether workers
/// without a machine id share a machine.
pub fn kernel() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Whether set-user-ID programs in this folder have no effect.
#[expect(clippy::disallowed_methods, reason = "only the mount options are needed")]
pub fn is_nosuid(folder: &std::path::Path) -> bool {
    rustix::fs::statvfs(folder)
        .is_ok_and(|mount| mount.f_flag.contains(rustix::fs::StatVfsMountFlags::NOSUID))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_machine_one_hash_and_none_for_none() {
        assert_eq!(hash_id("0123abc\n"), hash_id("0123abc"));
        assert_ne!(hash_id("0123abc"), hash_id("0123abd"));
        assert_eq!(hash_id("0123abc").len(), 32);
        assert_eq!((hash_id("\n"), hash_id("uninitialized\n")), (String::new(), String::new()));
    }
}
