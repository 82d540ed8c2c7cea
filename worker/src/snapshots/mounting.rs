//! Looks at the machine for a [`MountPlan`], and makes the folders in the stage that the keeper
//! then mounts. Blocking.

use super::lower_layer::FILES_FOLDER;
use super::mount_plan::{
    ENTRIES_MAX, MachineEntry, MachineFiles, MountPlan, c_path, overlay_folder, points_layer,
};
use super::project::ScratchLayer;
use super::staging_folder::{Stage, StageRecord, UPPER_PREFIX};
use super::{EMPTY_FOLDER, LAYOUTS_FOLDER, make_folder};
use crate::users::TaskUser;
use crate::users::output_files::as_user;
use crate::users::permissions::{self, TreeOwnership};
use crate::users::user_namespace::is_real_root;
use lote_keeper::isolation::mounts::{MountStep, NamespacePlan};
use lote_keeper::remove_tree::remove_tree;
use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::fs::{self, DirBuilder, File, FileType};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Begins the names of a project's upper layers. Only layers with [`UPPER_PREFIX`] are ever stored
/// or rescued.
const DISCARDED_PREFIX: &str = "discarded";
/// The stage's links to the folders of a [`ScratchLayer`].
const SCRATCH_LINK: &str = "scratch";
const WORK_LINK: &str = "work";

/// What becomes of a task's writes to its trees.
#[derive(Clone, Copy)]
pub enum TreeWrites<'a> {
    /// They stay in the stage until they are stored.
    Saved,
    Discarded,
    /// Those to the first tree go to the scratch folder, and the others are discarded.
    ToScratch(&'a ScratchLayer),
}

/// What a task may see of its machine.
#[derive(Clone)]
pub struct TaskAccess {
    /// `None` for the worker's user.
    pub user: Option<TaskUser>,
    /// These paths stay visible to the task.
    pub needed_paths: Vec<PathBuf>,
}

/// `hidden` has the worker's stages and layouts.
pub fn prepare(
    stage: &Stage,
    record: &StageRecord,
    writes: TreeWrites<'_>,
    access: &TaskAccess,
    hidden: &Path,
) -> io::Result<NamespacePlan> {
    let user = access.user.as_ref();
    let mut plan = as_user(user, || {
        create_user_cache(record);
        MountPlan::new(&ThisMachine, &record.snapshot, &access.needed_paths)
    })?;
    if let TreeWrites::ToScratch(scratch) = writes {
        plan.also_show_first_tree(&scratch.folder)?;
    }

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

        let mut overlay = Overlay::new(number, lower.join(":"));
        match writes {
            // The task's `fsync` has to work where its changes come back. An environment's changes
            // are discarded, or only saved as conflict copies.
            TreeWrites::Saved => overlay.is_volatile = record.environments.contains(&number),
            TreeWrites::ToScratch(scratch) if number == 0 => overlay.scratch = Some(scratch),
            TreeWrites::ToScratch(_) | TreeWrites::Discarded => {
                overlay.upper_prefix = DISCARDED_PREFIX
            }
        }
        overlays.push(overlay.prepare(stage, user)?);
    }

    for folder in &plan.writable {
        make_users_folder(&stage.0.join(folder), user)?;
    }

    Ok(NamespacePlan { stage: c_path(&stage.0)?, overlays, steps: plan.steps })
}

fn make_users_folder(folder: &Path, user: Option<&TaskUser>) -> io::Result<()> {
    make_folder(folder, 0o700)?;
    let Some(user) = user else { return Ok(()) };
    permissions::chown_tree(folder, TreeOwnership::of_process(user.credentials, None))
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
        overlays: vec![Overlay::new(0, "lower".to_owned()).prepare(stage, None)?],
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

struct Overlay<'a> {
    tree: usize,
    lower: String,
    upper_prefix: &'static str,
    /// Replaces the upper layer in the stage.
    scratch: Option<&'a ScratchLayer>,
    is_volatile: bool,
}

impl Overlay<'_> {
    fn new(tree: usize, lower: String) -> Self {
        Overlay { tree, lower, upper_prefix: UPPER_PREFIX, scratch: None, is_volatile: true }
    }

    /// Makes the folders, and returns the mount's options and target. Paths are relative, because
    /// mount options cannot safely quote every path.
    fn prepare(self, stage: &Stage, user: Option<&TaskUser>) -> io::Result<(CString, CString)> {
        let Overlay { tree, lower, upper_prefix, scratch, is_volatile } = self;
        let target = overlay_folder(tree);
        make_folder(&stage.0.join(&target), 0o700)?;

        let folders = if let Some(scratch) = scratch {
            // A volatile mount refuses a work folder that has been used.
            remove_tree(&scratch.work)?;
            make_folder(&scratch.work, 0o700)?;
            symlink(&scratch.folder, stage.0.join(SCRATCH_LINK))?;
            symlink(&scratch.work, stage.0.join(WORK_LINK))?;
            format!("upperdir={SCRATCH_LINK},workdir={WORK_LINK}")
        } else {
            // The overlay is mounted over its own work folder, because creating and removing
            // folders is a large part of a short task's cost.
            let upper = format!("{upper_prefix}{tree}");
            make_users_folder(&stage.0.join(&upper), user)?;
            format!("upperdir={upper},workdir={target}")
        };

        // Without `redirect_dir` a task has to copy a folder of the snapshot to rename it. But user
        // namespaces refuse the option, and `--store` would find the renamed folder empty.
        let renames = match scratch {
            _ if !is_real_root() => "userxattr",
            Some(_) => "redirect_dir=off",
            None => "redirect_dir=on",
        };
        let volatile = if is_volatile { ",volatile" } else { "" };
        let options =
            format!("lowerdir={lower},{folders},index=off,metacopy=off,{renames}{volatile}");
        Ok((c_path(options)?, c_path(target)?))
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use lote_keeper::launch::users::UnixCredentials;

    #[test]
    #[ignore = "needs root"]
    fn a_scratch_folder_is_mounted_only_for_its_owner() {
        const USER: u32 = 60_001;

        for (owner, expected) in [(USER, None), (USER + 1, Some(io::ErrorKind::PermissionDenied))] {
            let base = tempfile::tempdir().unwrap();
            let stage = Stage(base.path().join("stage"));
            let scratch = ScratchLayer::new(base.path().join("wd"), base.path(), &stage);
            fs::create_dir_all(stage.0.join("lower")).unwrap();
            fs::create_dir(&scratch.folder).unwrap();
            std::os::unix::fs::chown(&scratch.folder, Some(owner), None).unwrap();

            let overlay =
                Overlay { scratch: Some(&scratch), ..Overlay::new(0, "lower".to_owned()) };
            let plan = NamespacePlan {
                stage: c_path(&stage.0).unwrap(),
                overlays: vec![overlay.prepare(&stage, None).unwrap()],
                steps: Vec::new(),
            };
            let user = UnixCredentials { user: USER, group: USER, also: USER };
            let mounted = plan.execute(None, Some((user, &[])));
            assert_eq!(mounted.err().map(|error| error.kind()), expected);
        }
    }
}
