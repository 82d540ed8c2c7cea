//! Installs application packages, once per node (`files-and-storage.md` §8).
//!
//! A package is unpacked in a temporary directory and then renamed, so it is never seen incomplete.
//! Attempts that need the same package at the same time wait for the first of them.

pub(crate) mod eviction;
pub(crate) mod replaced;
pub(crate) mod write_protection;

use crate::disk::space;
use crate::system::SystemContainer;
use crate::transfer::{DownloadSource, FileToFetch, Retries, retrying};
use crate::users::TaskUsers;
use lote_keeper::remove_tree::remove_tree;
use lote_shared::keyed_lock::KeyedLock;
use lote_shared::package_zip;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{
    ApplicationId, FailureInfo, PackageReference, PackageVersion, package_directory,
};
use rustix::fs::syncfs;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

pub use package_zip::{Error, check};

/// The folder of packages, in a node's root and in each user's folder of packages.
const APPLICATIONS_FOLDER: &str = "applications";

/// Process-wide locks, one per package directory.
static INSTALL_LOCKS: KeyedLock<PathBuf> = KeyedLock::new();

/// Who may change an installed package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PackageAccess {
    /// The zip's modes stay, because all tasks run as the worker's user.
    AsInZip,
    WorkerOnly,
    /// Root in the node's own system, which has this id on the machine. The folders above the
    /// package stay the worker's, so that no link can redirect a later installation.
    SystemRoot(u32),
}

impl PackageAccess {
    pub fn new(users: TaskUsers, system: Option<&SystemContainer>) -> PackageAccess {
        match system.and_then(|system| system.first_id) {
            Some(root_id) => PackageAccess::SystemRoot(root_id),
            None if users == TaskUsers::Worker => PackageAccess::AsInZip,
            None => PackageAccess::WorkerOnly,
        }
    }
}

/// The failure for a package that could not be installed.
pub fn failure(reference: &PackageReference, message: impl Into<String>) -> FailureInfo {
    FailureInfo::user("ApplicationPackageError", message)
        .with("ApplicationPackageReference", reference.to_string())
}

/// Installs a package below the node's root, if it is not there yet, for tasks that run as the
/// worker's user.
pub async fn install(
    source: &dyn DownloadSource,
    root: &Path,
    package: (&ApplicationId, &PackageVersion),
    url: &str,
    retries: Retries,
) -> Result<(), FailureInfo> {
    let (application, version) = package;
    install_for(PackageAccess::AsInZip, source, root, application, version, url, retries).await
}

/// Like [`install`], for any users.
pub(crate) async fn install_for(
    access: PackageAccess,
    source: &dyn DownloadSource,
    root: &Path,
    application: &ApplicationId,
    version: &PackageVersion,
    url: &str,
    retries: Retries,
) -> Result<(), FailureInfo> {
    let reference =
        PackageReference { application: application.clone(), version: Some(version.clone()) };
    let target = root.join(package_directory(application, version));

    let _lock = INSTALL_LOCKS.of(target.clone()).lock_owned().await;
    let failed =
        |error: String| failure(&reference, format!("the package could not be installed: {error}"));
    // Every task makes this check, which takes far less time than a switch to another thread.
    if target.try_exists().map_err(|error| failed(error.to_string()))? {
        return Ok(());
    }

    let parent = target.parent().unwrap_or(root).to_owned();
    let name = version.folded();
    let zip = parent.join(format!(".{name}.zip"));
    let unpacked = parent.join(format!(".{name}.new"));
    tokio::fs::create_dir_all(&parent).await.map_err(|error| failed(error.to_string()))?;

    let fetch = || async {
        let content = source.find_manifest(url).await?;
        source.fetch(&FileToFetch { url: url.to_owned(), content }, &zip, 0o600).await?;
        Ok(content.as_ref().map(Digest::of_file))
    };
    let recorded = match retrying(retries, fetch).await {
        Ok(digest) => replaced::record(&target, digest).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    let result = match recorded {
        Err(error) => Err(failed(error)),
        Ok(()) => {
            let mut installed = unpack_and_rename(&zip, &unpacked, &target, access).await;
            let is_full = matches!(
                &installed,
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::StorageFull
            );
            if is_full && source.free_disk().await {
                installed = unpack_and_rename(&zip, &unpacked, &target, access).await;
            }
            installed.map_err(|error| failed(error.to_string()))
        }
    };

    // Delete the zip even after a failure, because it may have filled the disk.
    let _ = tokio::fs::remove_file(&zip).await;
    if result.is_err() {
        let _ = tokio::task::spawn_blocking(move || remove_tree(&unpacked)).await;
    }
    result
}

async fn unpack_and_rename(
    zip: &Path,
    unpacked: &Path,
    target: &Path,
    access: PackageAccess,
) -> Result<(), Error> {
    let [zip, unpacked, target] = [zip, unpacked, target].map(Path::to_owned);
    let work = move || {
        unpack(&zip, &unpacked, access)?;
        // Sync before the rename, or a power loss could leave empty files. One `syncfs` is faster
        // than a sync per file.
        syncfs(File::open(&unpacked)?).map_err(io::Error::from)?;
        Ok(fs::rename(&unpacked, &target)?)
    };

    let installed = tokio::task::spawn_blocking(work).await;
    installed.unwrap_or_else(|error| Err(Error::Io(io::Error::other(error))))
}

/// Removes the leftovers of installations and evictions that a worker's exit interrupted.
pub fn clear_unfinished(root: &Path) {
    let folders = user_folders(root).chain([root.to_owned()]);
    for path in folders.flat_map(|folder| versions_in(&folder)) {
        let extension = path.extension().and_then(|extension| extension.to_str());
        if is_hidden(&path) && matches!(extension, Some("new" | "zip" | "old")) {
            let _ = remove_tree(&path);
        }
    }
}

/// The folders in which the node keeps users' packages, one for each user.
fn user_folders(root: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(&root.join(APPLICATIONS_FOLDER)).filter(|path| is_hidden(path))
}

/// The installed and unfinished packages in a node's root, or in a user's folder.
fn versions_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(&folder.join(APPLICATIONS_FOLDER)).flat_map(|application| entries(&application))
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| !path.is_symlink())
}

/// No application and no version has such a name.
fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

/// Creates the directory `destination` and unpacks the zip there.
fn unpack(zip: &Path, destination: &Path, access: PackageAccess) -> Result<(), Error> {
    remove_tree(destination)?;
    fs::create_dir_all(destination)?;

    // A task that opened a file before its mode is final could write to it later.
    let usual_permissions = fs::metadata(destination)?.permissions();
    fs::set_permissions(destination, Permissions::from_mode(0o700))?;

    package_zip::unpack(zip, destination, |file, bytes| space::ensure_free(file, bytes))?;
    if access != PackageAccess::AsInZip {
        write_protection::protect_tree(destination)?;
    }
    if let PackageAccess::SystemRoot(id) = access {
        // The top folder comes last, because it keeps the new owner out until then.
        for entry in WalkDir::new(destination).contents_first(true) {
            lchown(entry.map_err(io::Error::from)?.path(), Some(id), Some(id))?;
        }
    }
    Ok(fs::set_permissions(destination, usual_permissions)?)
}

#[cfg(test)]
mod tests;
