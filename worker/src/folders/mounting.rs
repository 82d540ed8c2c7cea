//! Looks at the machine for a [`MountPlan`], and makes the folders in the stage that the keeper
//! then mounts. Blocking.

use super::layout::FILES;
use super::mount_plan::{ENTRIES_MAX, MachineEntry, MachineFiles, MountPlan, c_path, points_of};
use super::stage::{Stage, StageRecord, UPPER};
use super::{LAYOUTS, make_folder};
use crate::users::User;
use crate::users::namespace::is_real_root;
use crate::users::output_files::as_user;
use crate::users::rights::{self, Owner};
use lote_keeper::mounts::NamespacePlan;
use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::fs::{self, File, FileType};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

pub fn prepare(
    stage: &Stage,
    record: &StageRecord,
    user: Option<&User>,
    needed: &[PathBuf],
) -> io::Result<NamespacePlan> {
    let planned = as_user(user, || MountPlan::new(&ThisMachine, &record.snapshot, needed))?;
    for (point, entry) in &planned.points {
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
    for number in planned.overlays.iter().copied() {
        let key = layouts.get(number).ok_or(io::ErrorKind::NotFound)?;
        let mut lower = vec![format!("../../{LAYOUTS}/{key}/{FILES}")];
        if planned.points.contains_key(Path::new(&points_of(number))) {
            lower.push(points_of(number));
        }

        // The task's `fsync` has to work where its changes come back. An environment's changes are
        // discarded.
        let is_volatile = record.environments.contains(&number);
        overlays.push(overlay(stage, number, &lower.join(":"), is_volatile)?);
    }

    let uppers = planned.overlays.iter().map(|number| stage.upper(*number));
    for folder in uppers.chain(planned.writable.iter().map(|folder| stage.0.join(folder))) {
        match user {
            Some(user) => rights::give(&folder, Owner::of_process(user.credentials, None))?,
            None => make_folder(&folder, 0o700)?,
        }
    }

    Ok(NamespacePlan { stage: c_path(&stage.0)?, overlays, steps: planned.steps })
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
    let tried = plan.carry_out(None, None).map(drop);
    stage.remove();
    tried
}

/// Returns an overlay's mount options and target. Paths are relative, because mount options cannot
/// safely quote every path.
fn overlay(
    stage: &Stage,
    number: usize,
    lower: &str,
    is_volatile: bool,
) -> io::Result<(CString, CString)> {
    for name in [UPPER, "work", "tree"] {
        make_folder(&stage.0.join(format!("{name}{number}")), 0o700)?;
    }

    // Without `redirect_dir` a task cannot rename a folder of the snapshot, but user namespaces
    // refuse the option.
    let rights = if is_real_root() { "redirect_dir=on" } else { "userxattr" };
    let volatile = if is_volatile { ",volatile" } else { "" };
    let options = format!(
        "lowerdir={lower},upperdir={UPPER}{number},workdir=work{number},index=off,metacopy=off,\
         {rights}{volatile}"
    );
    Ok((c_path(options)?, c_path(format!("tree{number}"))?))
}

struct ThisMachine;

fn entry_of(path: &Path, kind: FileType) -> Option<MachineEntry> {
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
        entry_of(path, path.symlink_metadata().ok()?.file_type())
    }

    fn list(&self, folder: &Path) -> BTreeMap<OsString, MachineEntry> {
        let listed = fs::read_dir(folder).into_iter().flatten().flatten().take(ENTRIES_MAX + 1);
        listed
            .filter_map(|one| {
                Some((one.file_name(), entry_of(&one.path(), one.file_type().ok()?)?))
            })
            .collect()
    }
}
