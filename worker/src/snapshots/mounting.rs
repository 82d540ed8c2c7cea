//! Looks at the machine for a [`MountPlan`], and makes the folders in the stage that the keeper
//! then mounts. Blocking.

use super::lower_layer::FILES_FOLDER;
use super::mount_plan::{ENTRIES_MAX, MachineEntry, MachineFiles, MountPlan, c_path, points_layer};
use super::staging_folder::{Stage, StageRecord, UPPER_PREFIX};
use super::{EMPTY_FOLDER, LAYOUTS_FOLDER, make_folder};
use crate::users::TaskUser;
use crate::users::output_files::as_user;
use crate::users::permissions::{self, TreeOwnership};
use crate::users::user_namespace::is_real_root;
use lote_keeper::mounts::{MountStep, NamespacePlan};
use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::fs::{self, DirBuilder, File, FileType};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The paths in `needed` stay visible to the attempt. `hidden` has the worker's stages and layouts.
pub fn prepare(
    stage: &Stage,
    record: &StageRecord,
    user: Option<&TaskUser>,
    needed: &[PathBuf],
    hidden: &Path,
) -> io::Result<NamespacePlan> {
    let mut plan = as_user(user, || {
        create_user_cache(record);
        MountPlan::new(&ThisMachine, &record.snapshot, needed)
    })?;

    // A data folder may be in the home folder, where `find ~` would meet every file again.
    plan.steps.push(MountStep::Bind {
        source: c_path(format!("../../{EMPTY_FOLDER}"))?,
        target: c_path(hidden)?,
        is_optional: true,
    });

    for (point, entry) in &plan.points {
        let path = stage.0.join(point);
        match entry {
            MachineEntry::Folder => fs::create_dir(path)?,
            // The time distinguishes a mount point from the files that the task writes beside it.
            MachineEntry::File => File::create_new(path)?.set_modified(UNIX_EPOCH)?,
            MachineEntry::Link(target) => symlink(target, path)?,
        }
    }

    let layouts = stage.layouts()?;
    let mut overlays = Vec::new();
    for number in plan.overlays.iter().copied() {
        let key = layouts.get(number).ok_or(io::ErrorKind::NotFound)?;
        let mut lower = vec![format!("../../{LAYOUTS_FOLDER}/{key}/{FILES_FOLDER}")];
        if plan.points.contains_key(Path::new(&points_layer(number))) {
            lower.push(points_layer(number));
        }

        // The task's `fsync` has to work where its changes come back. An environment's changes are
        // discarded, or only saved as conflict copies.
        let is_volatile = record.environments.contains(&number);
        overlays.push(overlay(stage, number, &lower.join(":"), is_volatile)?);
    }

    let uppers = plan.overlays.iter().map(|number| stage.upper(*number));
    for folder in uppers.chain(plan.writable.iter().map(|folder| stage.0.join(folder))) {
        match user {
            Some(user) => {
                permissions::chown_tree(&folder, TreeOwnership::of_process(user.credentials, None))?
            }
            None => make_folder(&folder, 0o700)?,
        }
    }

    Ok(NamespacePlan { stage: c_path(&stage.0)?, overlays, steps: plan.steps })
}

/// Creates `~/.cache` if the user has a home folder on this machine. Created in a stand-in for that
/// folder, it would end with the task, and each task would download its models again.
fn create_user_cache(record: &StageRecord) {
    let Some(home) = record.snapshot.home.as_deref().map(Path::new) else { return };
    let user = record.owner.map_or_else(|| rustix::process::geteuid().as_raw(), |(user, _)| user);

    if home.metadata().is_ok_and(|metadata| metadata.uid() == user) {
        // Usually the folder exists. Without it, the task still gets a temporary one.
        let _ = DirBuilder::new().mode(0o700).create(home.join(".cache"));
    }
}

/// Tests whether this machine can mount an overlay.
pub fn try_mount(stage: &Stage) -> io::Result<()> {
    stage.remove();
    fs::create_dir_all(stage.0.join("lower"))?;

    let plan = NamespacePlan {
        stage: c_path(&stage.0)?,
        overlays: vec![overlay(stage, 0, "lower", true)?],
        steps: Vec::new(),
    };
    let result = plan.execute(None, None).map(drop);
    stage.remove();

    // The stage was just created, so the disk is not full. Linux gives this error for a namespace
    // beyond its limit, which is how administrators switch user namespaces off.
    result.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => io::Error::new(
            io::ErrorKind::Unsupported,
            "user namespaces are disabled, or their limit has been reached; see `sysctl \
             user.max_user_namespaces`",
        ),
        _ => error,
    })
}

/// Returns an overlay's mount options and target. Paths are relative, because mount options cannot
/// safely quote every path.
fn overlay(
    stage: &Stage,
    number: usize,
    lower: &str,
    is_volatile: bool,
) -> io::Result<(CString, CString)> {
    // The overlay is mounted over its own work directory, because creating and removing folders is
    // a large part of a short task's cost.
    for name in [UPPER_PREFIX, "tree"] {
        make_folder(&stage.0.join(format!("{name}{number}")), 0o700)?;
    }

    // Without `redirect_dir` a task cannot rename a folder of the snapshot, but user namespaces
    // refuse the option.
    let privilege_option = if is_real_root() { "redirect_dir=on" } else { "userxattr" };
    let volatile = if is_volatile { ",volatile" } else { "" };
    let options = format!(
        "lowerdir={lower},upperdir={UPPER_PREFIX}{number},workdir=tree{number},\
         index=off,metacopy=off,{privilege_option}{volatile}"
    );
    Ok((c_path(options)?, c_path(format!("tree{number}"))?))
}

struct ThisMachine;

fn machine_entry(path: &Path, kind: FileType) -> Option<MachineEntry> {
    if kind.is_symlink() {
        return fs::read_link(path).ok().map(MachineEntry::Link);
    }
    Some(if kind.is_dir() { MachineEntry::Folder } else { MachineEntry::File })
}

impl MachineFiles for ThisMachine {
    fn real_folder(&self, path: &Path) -> Option<PathBuf> {
        path.canonicalize().ok().filter(|real| real.is_dir())
    }

    fn entry(&self, path: &Path) -> Option<MachineEntry> {
        machine_entry(path, path.symlink_metadata().ok()?.file_type())
    }

    fn account_home(&self) -> Option<PathBuf> {
        std::env::var_os("HOME").map(PathBuf::from)
    }

    fn list(&self, folder: &Path) -> BTreeMap<OsString, MachineEntry> {
        let listed = fs::read_dir(folder).into_iter().flatten().flatten().take(ENTRIES_MAX + 1);
        listed
            .filter_map(|entry| {
                Some((entry.file_name(), machine_entry(&entry.path(), entry.file_type().ok()?)?))
            })
            .collect()
    }
}
