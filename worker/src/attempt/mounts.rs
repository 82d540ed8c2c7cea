//! Mounts of pools: shares that the machine has mounted already appear below
//! `AZ_BATCH_NODE_MOUNTS_DIR`.
//!
//! The worker mounts nothing: that needs root and credentials, and deleting a node's files must
//! never descend into a share. It creates a symlink instead. If the share is missing, the node
//! reports an error and does not give tasks an empty directory.

use lote_types::model::FailureInfo;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// The start task's failure code if its node lacks a share.
pub const FAILURE_CODE: &str = "MountConfigurationError";
const MOUNT_TABLE: &str = "/proc/self/mountinfo";

/// Creates a symlink to the share at `path` below the node's root.
pub fn link_share(root: &Path, share: &str, path: &Path) -> Result<(), FailureInfo> {
    let failed = |message: String| {
        FailureInfo::user(FAILURE_CODE, message)
            .with("Source", share)
            .with("Path", path.display().to_string())
    };

    if let Some(container) = share.strip_prefix("blobfuse:") {
        return Err(failed(format!(
            "the storage container `{container}` cannot be mounted; use it in resource files and \
             output files instead, or give tasks access to it with `lote pool create --containers`"
        )));
    }

    let table = fs::read_to_string(MOUNT_TABLE)
        .map_err(|error| failed(format!("{MOUNT_TABLE}: {error}")))?;
    let mount_point = find_mount_point(&table, share).ok_or_else(|| {
        failed(format!(
            "this machine has not mounted `{share}`; mount it there, then reboot the node"
        ))
    })?;

    let link = root.join("fsmounts").join(path);
    let create_link = || {
        fs::create_dir_all(link.parent().unwrap_or(root))?;
        match fs::remove_file(&link) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        symlink(&mount_point, &link)
    };
    create_link().map_err(|error| failed(format!("{}: {error}", link.display())))
}

/// Finds a share's mount point in the kernel's mount table. The latest mount wins.
fn find_mount_point(table: &str, share: &str) -> Option<PathBuf> {
    let share_name = normalize_share(share);

    let parse_line = |line: &str| {
        let (mount, file_system) = line.split_once(" - ")?;
        let source = file_system.split(' ').nth(1)?;
        let mut fields = mount.split(' ').skip(3);
        // A mount of only a subdirectory of the share does not match.
        let mount_root = fields.next()?;
        let mount_point = fields.next()?;
        (mount_root == "/" && normalize_share(&unescape(source)) == share_name)
            .then(|| PathBuf::from(unescape(mount_point)))
    };

    table.lines().rev().find_map(parse_line)
}

/// Normalises a share's name, so that `\\server\share`, `//server/share/` and
/// `https://server/share` compare equal.
fn normalize_share(share: &str) -> String {
    let text = share.replace('\\', "/");
    let text = text.strip_prefix("https:").or(text.strip_prefix("http:")).unwrap_or(&text);
    let (text, is_windows) = match text.strip_prefix("//") {
        Some(rest) => (rest, true),
        None => (text, false),
    };

    let trimmed =
        if text.len() > 1 && !text.ends_with(":/") { text.trim_end_matches('/') } else { text };
    // Host names and Windows share names are case-insensitive.
    match (is_windows, trimmed.split_once(':')) {
        (true, _) => format!("//{}", trimmed.to_lowercase()),
        (false, Some((server, export))) => format!("{}:{export}", server.to_lowercase()),
        (false, None) => trimmed.to_owned(),
    }
}

/// Decodes the octal escapes in the kernel's mount table, such as `\040` for a space.
fn unescape(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let octal = after
            .get(..3)
            .filter(|_| *first == b'\\')
            .and_then(|digits| std::str::from_utf8(digits).ok());
        match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[3..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }

    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_found_by_any_spelling() {
        let table = "36 25 0:32 / /mnt/old rw - nfs4 nas:/scene rw\n37 25 0:33 / \
                     /mnt/the\\040scene rw shared:7 - nfs4 nas:/scene rw\n38 25 0:33 /part \
                     /mnt/part rw - nfs4 nas:/other rw\n39 25 0:34 / /mnt/win rw - cifs \
                     //Server/Share rw\n";
        let place =
            |share: &str| find_mount_point(table, share).map(|path| path.display().to_string());
        for share in ["nas:/scene", "NAS:/scene/"] {
            assert_eq!(place(share).as_deref(), Some("/mnt/the scene"), "{share}");
        }
        for share in [r"\\server\share", "//server/share", "https://server/share/"] {
            assert_eq!(place(share).as_deref(), Some("/mnt/win"), "{share}");
        }
        for share in ["nas:/Scene", "nas:/other", "nas:/", ""] {
            assert_eq!(place(share), None, "{share}");
        }
    }
}
