//! The kernel's mount table. Reading it never touches a share, so it cannot hang on a dead server.

use std::path::{Path, PathBuf};

pub(crate) const MOUNT_TABLE: &str = "/proc/self/mountinfo";

/// The machine's mounts of whole file systems, oldest first.
pub(super) struct MountTable(Vec<MountEntry>);

pub(super) struct MountEntry {
    /// The normalised name of what is mounted.
    source: String,
    pub mount_point: PathBuf,
    /// The type without its subtype: `fuse` for `fuse.rclone`.
    pub file_system: String,
    /// Whether a FUSE mount is open to other users than the one who made it.
    pub allows_others: bool,
}

impl MountTable {
    pub fn read() -> Result<MountTable, String> {
        let bytes =
            std::fs::read(MOUNT_TABLE).map_err(|error| format!("{MOUNT_TABLE}: {error}"))?;
        Ok(MountTable::parse(&String::from_utf8_lossy(&bytes)))
    }

    pub fn parse(text: &str) -> MountTable {
        MountTable(text.lines().filter_map(parse_line).collect())
    }

    /// Finds a share by any spelling of its name. The latest mount wins.
    pub fn find(&self, share: &str) -> Option<&MountEntry> {
        let source = normalize_share(share);
        self.0.iter().rfind(|entry| entry.source == source)
    }

    pub fn has_nfs(&self) -> bool {
        self.0.iter().any(|entry| matches!(entry.file_system.as_str(), "nfs" | "nfs4"))
    }

    /// Whether the share is mounted at `path`, or an automounter mounts that path on its next use.
    pub fn provides(&self, share: &str, path: &Path) -> bool {
        let source = normalize_share(share);
        self.0.iter().any(|entry| {
            (entry.source == source && entry.mount_point == path)
                || (entry.file_system == "autofs" && path.starts_with(&entry.mount_point))
        })
    }
}

fn parse_line(line: &str) -> Option<MountEntry> {
    let (mount, file_system) = line.split_once(" - ")?;

    let mut fields = mount.split(' ').skip(3);
    // A mount of only a subdirectory of the share does not match.
    if fields.next()? != "/" {
        return None;
    }
    let mount_point = PathBuf::from(unescape(fields.next()?));

    let mut fields = file_system.split(' ');
    let file_system = fields.next()?.split('.').next()?.to_owned();
    let source = normalize_share(&unescape(fields.next()?));
    let allows_others = fields.next()?.split(',').any(|option| option == "allow_other");
    Some(MountEntry { source, mount_point, file_system, allows_others })
}

/// Normalises a share's name, so that `\\server\share`, `//server/share/` and
/// `https://server/share` compare equal.
pub(super) fn normalize_share(share: &str) -> String {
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
pub(crate) fn unescape(text: &str) -> String {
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
        let table = MountTable::parse(table);
        let place = |share: &str| Some(table.find(share)?.mount_point.display().to_string());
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

    #[test]
    fn a_share_must_stay_in_its_place_unless_it_is_automounted() {
        for (line, is_provided) in [
            ("1 0 0:1 / /net/a rw - nfs4 nas:/a rw", true),
            ("1 0 0:1 / /net rw - autofs auto.net rw", true),
            ("1 0 0:1 / /net/b rw - nfs4 nas:/a rw", false),
            ("1 0 0:1 / /net/a rw - nfs4 nas:/b rw", false),
            ("1 0 0:1 / /home rw - autofs auto.home rw", false),
        ] {
            let table = MountTable::parse(line);
            assert_eq!(table.provides("nas:/a", Path::new("/net/a")), is_provided, "{line}");
        }
    }
}
