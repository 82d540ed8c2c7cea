//! Removes users' packages from a node whose disk is low. The next task that needs one installs it
//! again.
//!
//! Only the users' folders are searched. The leader puts neither operators' packages there, nor
//! those of the pool, which are the only ones that start tasks and job preparations get.

use super::{is_hidden, user_folders, versions_in};
use lote_types::model::{AttemptRef, ResourceFile, ResourceSource, package_directory};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The packages that each attempt of a node names, relative to the node's root.
#[derive(Debug, Default)]
pub(crate) struct PackagesInUse(BTreeMap<AttemptRef, Vec<PathBuf>>);

impl PackagesInUse {
    pub fn add(&mut self, attempt: AttemptRef, files: &[ResourceFile]) {
        for file in files {
            if let ResourceSource::Package { application, version, .. } = &file.source {
                let path = Path::new(&file.file_path).join(package_directory(application, version));
                self.0.entry(attempt).or_default().push(path);
            }
        }
    }

    pub fn release(&mut self, attempt: AttemptRef) {
        self.0.remove(&attempt);
    }

    /// Renames the users' packages that no attempt names, so that a new attempt never finds half of
    /// one. Returns the paths left to delete.
    pub fn set_unused_aside(&self, root: &Path) -> Vec<PathBuf> {
        let mut to_delete = Vec::new();
        for package in user_folders(root).flat_map(|folder| versions_in(&folder)) {
            let is_used = self.0.values().flatten().any(|used| root.join(used) == package);
            if is_used || is_hidden(&package) {
                continue;
            }

            let aside = package.with_file_name(format!(".{:016x}.old", rand::random::<u64>()));
            let shown = package.display();
            match fs::rename(&package, &aside) {
                Ok(()) => {
                    tracing::info!(package = %shown, "the disk is low; removing an unused package");
                    to_delete.push(aside);
                }
                Err(error) => {
                    tracing::warn!(package = %shown, %error, "could not remove an unused package")
                }
            }
        }
        to_delete
    }
}
