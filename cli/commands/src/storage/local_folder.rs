//! Lists a local folder for an upload.

use anyhow::Context;
use lote_client::identity::withhold_credentials;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

/// The content of a folder, by relative names.
#[derive(Debug, Default)]
pub(crate) struct LocalFolder {
    pub root: PathBuf,
    pub files: BTreeMap<String, PathBuf>,
    /// What is not copied: a cluster's keys, folders that the user may not enter, pipes and so on.
    pub skipped: BTreeSet<PathBuf>,
    /// The empty path stands for the folder itself.
    pub empty_folders: BTreeSet<PathBuf>,
}

impl LocalFolder {
    pub fn read(root: &Path) -> anyhow::Result<LocalFolder> {
        withhold_credentials::refuse_key_folder(root, "copy the files that you need one by one")?;
        let unreadable = |path: &Path| format!("could not read {}", path.display());

        let mut folder = LocalFolder { root: root.to_owned(), ..LocalFolder::default() };
        let mut entries = WalkDir::new(root).follow_links(true).into_iter();
        while let Some(entry) = entries.next() {
            let entry = entry.with_context(|| unreadable(root))?;
            let path = entry.path();
            let name = path.strip_prefix(root)?;
            let kind = entry.file_type();

            let is_withheld = entry.depth() > 0 && withhold_credentials::should_withhold(&entry);
            if is_withheld || !(kind.is_file() || kind.is_dir()) {
                folder.skipped.insert(name.to_owned());
                if kind.is_dir() {
                    entries.skip_current_dir();
                }
            } else if kind.is_file() {
                let name = name
                    .to_str()
                    .with_context(|| format!("the name of {} is not UTF-8", path.display()))?;
                folder.files.insert(name.to_owned(), path.to_owned());
            } else if fs::read_dir(path).with_context(|| unreadable(path))?.next().is_none() {
                folder.empty_folders.insert(name.to_owned());
            }
        }
        Ok(folder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_clusters_stay_here() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join(".lote")).unwrap();
        fs::write(folder.path().join(".lote/account.json"), r#"{"name": "lote", "key": "a2V5"}"#)
            .unwrap();
        fs::create_dir(folder.path().join("team1")).unwrap();
        for name in ["a", "lote.env", "team1/lote.env"] {
            fs::write(folder.path().join(name), "a").unwrap();
        }

        let listed = LocalFolder::read(folder.path()).unwrap();
        assert_eq!(Vec::from_iter(listed.files.into_keys()), ["a"]);
        assert_eq!(listed.skipped, [".lote", "lote.env", "team1"].map(PathBuf::from).into());
        assert!(LocalFolder::read(&folder.path().join(".lote")).is_err());
    }

    #[test]
    fn empty_folders_and_devices_are_recorded() {
        let folder = tempfile::tempdir().unwrap();
        let read = || LocalFolder::read(folder.path()).unwrap();
        assert_eq!(read().empty_folders, [PathBuf::new()].into());

        fs::create_dir_all(folder.path().join("disks/usb")).unwrap();
        std::os::unix::fs::symlink("/dev/null", folder.path().join("device")).unwrap();
        assert_eq!(read().empty_folders, [PathBuf::from("disks/usb")].into());
        assert_eq!(read().skipped, [PathBuf::from("device")].into());
    }
}
