//! Checks that the files of a task that runs as its submitter are the files that the submitter
//! sent.
//!
//! Every holder of the account's key can replace a blob. The submitter's voucher covers the hash of
//! a list, and the list has the hash of each file, in the format of `sha256sum`. The submitter
//! wrote that list, so the check must run with the submitter's rights.

use crate::disk::safe_open::open_beneath;
use lote_types::spec::process::{FileSums, SUMS_FILE};
use rustix::fs::{AtFlags, Mode, OFlags};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use tokio_util::sync::CancellationToken;
use walkdir::WalkDir;

/// More than a hash and the longest path need.
const LINE_BYTES_MAX: u64 = 8 * 1_024;
const READ_BYTES: usize = 64 * 1_024;

/// Checks that `working_dir` has the listed files, unchanged, and no others. Then removes the list,
/// so that the command sees only its own files. Blocking.
pub fn verify(working_dir: &Path, sums: &FileSums, cancel: &CancellationToken) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let folder = rustix::fs::open(working_dir, flags, Mode::empty())?;
    let open = |name: &str, hash: &str| {
        open_verified(&folder, name, hash, cancel)
            .map_err(|error| io::Error::other(format!("{name}: {error}")))
    };

    let mut list = BufReader::new(open(SUMS_FILE, &sums.hash)?);
    list.rewind()?;
    for _ in 0..sums.count {
        let mut line = String::new();
        list.by_ref().take(LINE_BYTES_MAX).read_line(&mut line)?;
        let Some((hash, name)) = line.strip_suffix('\n').and_then(|line| line.split_once("  "))
        else {
            return Err(io::Error::other(format!(
                "the checksum file {SUMS_FILE} is corrupt; it should list {} checksums",
                sums.count
            )));
        };
        open(name, hash)?;
    }

    rustix::fs::unlinkat(&folder, SUMS_FILE, AtFlags::empty())?;
    let count = count_files(working_dir)?;
    if count != u64::from(sums.count) {
        return Err(io::Error::other(format!("found {count} files, but expected {}", sums.count)));
    }
    Ok(())
}

fn open_verified(
    folder: &OwnedFd,
    name: &str,
    hash: &str,
    cancel: &CancellationToken,
) -> io::Result<File> {
    // Do not block on a pipe.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
    let mut file = File::from(open_beneath(folder.as_fd(), name.as_ref(), flags)?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }

    let mut hasher = Sha256::new();
    let mut buffer = [0; READ_BYTES];
    while let length @ 1.. = file.read(&mut buffer)? {
        if cancel.is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        hasher.update(&buffer[..length]);
    }

    if format!("{:x}", hasher.finalize()) != hash {
        return Err(io::Error::other("the file does not match its checksum"));
    }
    Ok(file)
}

fn count_files(folder: &Path) -> io::Result<u64> {
    let mut count = 0;
    for entry in WalkDir::new(folder).follow_root_links(false) {
        count += u64::from(entry?.file_type().is_file());
    }
    Ok(count)
}

/// The command that runs in place of a task whose files failed the check. So the task fails as
/// after any other step of its setup: with exit code 126, and the reason in its stderr or terminal.
pub fn failing_command(reason: &str) -> Vec<String> {
    let script =
        r#"printf 'lote: the submitted files were changed on their way: %s\n' "$0" >&2; exit 126"#;
    ["/bin/sh", "-c", script, reason].map(str::to_owned).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// Sends one file under `name`, lets `change` alter the working directory, and checks it.
    fn check(name: &str, change: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), String> {
        let root = tempfile::tempdir().unwrap();
        let working = root.path().join("wd");
        let list = format!("{:x}  {name}\n", Sha256::digest("mine"));
        fs::create_dir_all(working.join("sub")).unwrap();
        fs::write(working.join(name), "mine").unwrap();
        fs::write(working.join(SUMS_FILE), &list).unwrap();
        change(&working).unwrap();

        let sums = FileSums { hash: format!("{:x}", Sha256::digest(&list)), count: 1 };
        verify(&working, &sums, &CancellationToken::new()).map_err(|error| error.to_string())?;
        assert!(!working.join(SUMS_FILE).exists());
        Ok(())
    }

    #[test]
    fn unchanged_files_pass() {
        for name in ["a", "sub/two  blanks ", "-", " *ä"] {
            assert_eq!(check(name, |_| Ok(())), Ok(()), "{name}");
        }
    }

    #[test]
    fn a_changed_added_or_missing_file_is_found() {
        for (written, reason) in [
            ("a", "a: the file does not match its checksum"),
            (SUMS_FILE, "lote-sums: the file does not match its checksum"),
            ("sub/.extra", "found 2 files, but expected 1"),
        ] {
            assert_eq!(
                check("a", |working| fs::write(working.join(written), "theirs")).unwrap_err(),
                reason
            );
        }

        let renamed = check("a", |working| fs::rename(working.join("a"), working.join("b")));
        assert!(renamed.unwrap_err().starts_with("a: No such file"));
    }

    #[test]
    fn the_list_reaches_no_file_outside() {
        assert!(check("../a", |_| Ok(())).unwrap_err().starts_with("../a: "));
    }
}
