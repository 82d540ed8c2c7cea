//! Gives a task of a stored job the very package that its stamp names.
//!
//! A node reuses an installed package by its name and version, although that version may have been
//! added again with other files. So each installation records the digest of its zip. If that is not
//! the digest in the stamp, the task gets a second folder. The first one stays as it is, for
//! running and ordinary tasks. A folder without a record is trusted.
//!
//! A start task may have built something in the first folder. Then the task keeps that folder, and
//! its stamp says that its results are not current.

use crate::attempt::assigned_attempt::AssignedAttempt;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{
    ApplicationId, PackageVersion, ResourceSource, StoreRules, package_directory,
};
use lote_types::spec::{StartTask, TaskSpec};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const RECORD_BYTES_MAX: u64 = 64;
const VARIABLE_PREFIX: &str = "AZ_BATCH_APP_PACKAGE_";

/// The record is next to the package, where tasks that may change the package cannot lose it.
fn record_path(package: &Path) -> PathBuf {
    let version = package.file_name().unwrap_or_default().to_string_lossy();
    package.with_file_name(format!(".{version}.digest"))
}

/// Call this before the package's folder appears. `zip` is `None` if its digest is unknown.
pub(super) fn record(package: &Path, zip: Option<Digest>) -> io::Result<()> {
    let path = record_path(package);
    // Writing to an existing path would follow a link.
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let Some(zip) = zip else { return Ok(()) };
    File::create_new(path)?.write_all(zip.to_string().as_bytes())
}

/// Whether a package is installed, and is known to come from another zip.
fn differs(package: &Path, zip: Digest) -> bool {
    let mut text = String::new();
    let read = File::open(record_path(package))
        .and_then(|file| file.take(RECORD_BYTES_MAX).read_to_string(&mut text));
    read.is_ok() && text.parse::<Digest>().is_ok_and(|found| found != zip) && package.exists()
}

/// A package of a task, with the digest that the task's stamp assumes.
struct StampedPackage {
    /// The position among the task's resource files.
    index: usize,
    /// The node's root, or the folder of the user's packages.
    base: PathBuf,
    application: ApplicationId,
    version: PackageVersion,
    zip: Digest,
}

impl StampedPackage {
    fn differs_under(&self, version: &PackageVersion) -> bool {
        differs(&self.base.join(package_directory(&self.application, version)), self.zip)
    }

    /// The name of the second folder. The zip may have been replaced once more while that folder
    /// was installed, so the first name is not always right.
    fn second_version(&self) -> Option<PackageVersion> {
        let names = (1..).map(|number: u32| format!("{}.{number}", self.zip));
        let mut versions = names.map_while(|name| PackageVersion::new(&name).ok());
        versions.find(|version| !self.differs_under(version))
    }
}

fn stamp_name(application: &ApplicationId, version: &PackageVersion) -> String {
    format!("{}:{}", application.folded(), version.folded())
}

/// The task's packages that the node has installed from other zips.
fn find_replaced(root: &Path, spec: &TaskSpec) -> Vec<StampedPackage> {
    let stamped = spec.assignment.as_ref().and_then(|own| own.stamped_inputs.as_ref());
    let Some(stamped) = stamped else { return Vec::new() };

    let packages = spec.resource_files.iter().enumerate().filter_map(|(index, file)| {
        let ResourceSource::Package { application, version, .. } = &file.source else {
            return None;
        };
        Some(StampedPackage {
            index,
            base: root.join(&file.file_path),
            zip: *stamped.packages.get(&stamp_name(application, version))?,
            application: application.clone(),
            version: version.clone(),
        })
    });
    packages.filter(|package| package.differs_under(&package.version)).collect()
}

/// Whether the task has got other files than its stamp names. That happens if a version is replaced
/// while it is being installed.
pub(crate) fn has_other_files(root: &Path, work: &AssignedAttempt) -> bool {
    !find_replaced(root, &work.launch.spec).is_empty()
}

/// Points a task to second folders for the packages that were replaced after their installation.
pub(crate) fn redirect(
    root: &Path,
    start_task: Option<&StartTask>,
    mut work: Arc<AssignedAttempt>,
) -> Arc<AssignedAttempt> {
    let replaced = find_replaced(root, &work.launch.spec);
    if replaced.is_empty() {
        return work;
    }

    let spec = &mut Arc::make_mut(&mut work).launch.spec;
    let (prepared, others): (Vec<_>, Vec<_>) = replaced
        .into_iter()
        .partition(|package| start_task.is_some_and(|start| may_prepare(start, package)));
    for package in &others {
        if let Some(second) = package.second_version() {
            use_version(spec, package, second);
        }
    }

    if !prepared.is_empty() {
        accept_old_files(spec, &prepared);
    }
    work
}

fn accept_old_files(spec: &mut TaskSpec, packages: &[StampedPackage]) {
    let Some(assignment) = &mut spec.assignment else { return };
    if let StoreRules::Stamped(stamp) = &mut assignment.store_rules {
        stamp.fingerprint = stamp.fingerprint.with_old_start();
    }

    let Some(stamped) = &mut assignment.stamped_inputs else { return };
    for package in packages {
        stamped.packages.remove(&stamp_name(&package.application, &package.version));
    }
}

fn use_version(spec: &mut TaskSpec, package: &StampedPackage, second: PackageVersion) {
    let [old_folder, new_folder] =
        [&package.version, &second].map(|version| package_directory(&package.application, version));
    for setting in &mut spec.environment {
        if setting.name.starts_with(VARIABLE_PREFIX)
            && let Some(base) = setting.value.strip_suffix(&old_folder)
        {
            setting.value = format!("{base}{new_folder}");
        }
    }

    if let Some(stamped) = spec.assignment.as_mut().and_then(|own| own.stamped_inputs.as_mut()) {
        stamped.packages.insert(stamp_name(&package.application, &second), package.zip);
    }
    if let ResourceSource::Package { version, .. } = &mut spec.resource_files[package.index].source
    {
        *version = second;
    }
}

/// Whether the start task got the old files, and may have installed something from them. A pool
/// that only mounts shares has the start task `true`.
fn may_prepare(start: &StartTask, package: &StampedPackage) -> bool {
    let name = stamp_name(&package.application, &package.version);
    start.command_line != "true"
        && start.resource_files.iter().any(|file| {
            matches!(&file.source, ResourceSource::Package { application, version, .. }
                if stamp_name(application, version) == name)
        })
}
