//! Plans the mounts that show an attempt's snapshot at the submitter's paths. Pure.
//!
//! Tree `N` is an overlay: `upperN` holds the task's writes, and `pointsN` adds mount points. If
//! the machine lacks a tree's path, a substitute folder (stand-in) is mounted over the nearest
//! existing ancestor, whose entries are then bind-mounted into the stand-in. The mounts change
//! none of the machine's own folders. Relative paths are below the attempt's stage.

use super::staging_folder::HOME_FOLDER;
use lote_keeper::isolation::mounts::MountStep;
use lote_types::spec::folder_snapshot::{Snapshot, is_sendable_folder};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CString, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A stand-in over one of these folders is writable, and is deleted with the attempt.
const TEMPORARY_FOLDERS: [&str; 2] = ["/tmp", "/var/tmp"];
/// The maximum number of a folder's entries to bind-mount into its stand-in.
pub const ENTRIES_MAX: usize = 5_000;

/// The machine's files, as the attempt's user sees them.
pub trait MachineFiles {
    /// The folder at `path` with its symlinks resolved; `None` if there is no folder.
    fn real_folder(&self, path: &Path) -> Option<PathBuf>;
    /// What lies at `path`, without following a symlink there.
    fn entry(&self, path: &Path) -> Option<MachineEntry>;
    /// The folder's entries, at most one more than [`ENTRIES_MAX`]. Empty if the user cannot list
    /// the folder.
    fn list(&self, folder: &Path) -> BTreeMap<OsString, MachineEntry>;
    /// The home folder of the account that runs the worker. On a remote it is not the submitter's.
    fn account_home(&self) -> Option<PathBuf>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MachineEntry {
    Folder,
    File,
    Link(PathBuf),
}

#[derive(Debug, Default)]
pub struct MountPlan {
    /// The mount points and links to create in the stage, each after its parent.
    pub points: BTreeMap<PathBuf, MachineEntry>,
    /// The stand-ins in which the user may write.
    pub writable: Vec<PathBuf>,
    /// The numbers of the trees to mount.
    pub overlays: Vec<usize>,
    pub steps: Vec<MountStep>,
}

/// The kind of mount that the task sees at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MountKind {
    Tree(usize),
    /// A substitute for a folder that is missing on this machine or lacks a needed entry.
    StandIn {
        number: usize,
        exists: bool,
    },
    /// A host path that stays visible inside a snapshot, such as a local cluster's data folder
    /// inside the project.
    HostPath,
}

/// The mounts that a snapshot needs on this machine, by their paths.
#[derive(Default)]
struct NeededMounts {
    by_path: BTreeMap<PathBuf, MountKind>,
    home: Option<PathBuf>,
}

pub fn c_path(path: impl AsRef<Path>) -> io::Result<CString> {
    Ok(CString::new(path.as_ref().as_os_str().as_bytes())?)
}

/// The overlay's lower layer that holds the mount points inside a tree.
pub fn points_layer(tree: usize) -> String {
    format!("points{tree}")
}

/// The folder of the stage on which a tree's overlay is mounted.
pub fn overlay_folder(tree: usize) -> String {
    format!("tree{tree}")
}

impl MountPlan {
    /// The paths in `needed` stay visible to the attempt.
    pub fn new(
        machine: &impl MachineFiles,
        snapshot: &Snapshot,
        needed: &[PathBuf],
    ) -> io::Result<MountPlan> {
        let mounts = NeededMounts::find(machine, snapshot, needed)?;
        let mut plan = MountPlan::default();

        let mut always_visible = needed.to_vec();
        always_visible.extend(mounts.by_path.keys().chain(&mounts.home).cloned());
        always_visible.extend(machine.account_home());

        // Mount the innermost paths first; the recursive bind mounts of the outer paths then
        // include them.
        for (path, mount) in mounts.by_path.iter().rev() {
            let source = mounts.source_of(path, *mount);
            match *mount {
                MountKind::HostPath => {}
                MountKind::Tree(number) => plan.overlays.push(number),
                MountKind::StandIn { exists, .. } => {
                    let entries = if exists {
                        stand_in_entries(machine, path, &always_visible)
                    } else {
                        BTreeMap::new()
                    };
                    plan.add_stand_in(path, &source, entries)?;
                }
            }

            let target =
                plan.add_target(&mounts, path, *mount, machine.real_folder(path).is_some())?;
            plan.bind(&source, &target, false)?;
        }
        Ok(plan)
    }

    /// Shows the first tree at `target` too. This comes before the stand-ins around the tree,
    /// because paths do not lead into a stand-in for `/` until the namespace is entered.
    pub fn also_show_first_tree(&mut self, target: &Path) -> io::Result<()> {
        let tree = c_path(overlay_folder(0))?;
        let binds_tree =
            |step: &MountStep| matches!(step, MountStep::Bind { source, .. } if *source == tree);
        let position = self.steps.iter().position(binds_tree).ok_or(io::ErrorKind::NotFound)?;

        let step = MountStep::Bind { source: tree, target: c_path(target)?, is_optional: false };
        self.steps.insert(position + 1, step);
        Ok(())
    }

    fn add_stand_in(
        &mut self,
        path: &Path,
        source: &Path,
        entries: BTreeMap<OsString, MachineEntry>,
    ) -> io::Result<()> {
        self.add_point(source, MachineEntry::Folder);
        for (name, entry) in entries {
            let point = source.join(&name);
            if self.points.contains_key(&point) {
                continue;
            }
            if !matches!(entry, MachineEntry::Link(_)) {
                self.bind(&path.join(&name), &point, true)?;
            }
            self.add_point(&point, entry);
        }

        if source == Path::new(HOME_FOLDER)
            || TEMPORARY_FOLDERS.iter().any(|folder| path == Path::new(folder))
        {
            self.writable.push(source.to_owned());
        } else {
            // A file written here would be lost.
            self.steps.push(MountStep::ReadOnly(c_path(source)?));
        }
        Ok(())
    }

    /// Returns where a mount goes: to its own path, or to a new point inside the mount around it.
    fn add_target(
        &mut self,
        mounts: &NeededMounts,
        path: &Path,
        mount: MountKind,
        exists: bool,
    ) -> io::Result<PathBuf> {
        let (ancestor, outer) = match path
            .ancestors()
            .skip(1)
            .find_map(|ancestor| mounts.by_path.get_key_value(ancestor))
        {
            None | Some((_, MountKind::HostPath)) => return Ok(path.to_owned()),
            Some((_, MountKind::StandIn { .. })) if exists => return Ok(path.to_owned()),
            Some((ancestor, outer)) => (ancestor, *outer),
        };

        let relative = path.strip_prefix(ancestor).map_err(io::Error::other)?;
        let outer_source = mounts.source_of(ancestor, outer);
        let points = if let MountKind::Tree(number) = outer {
            points_layer(number).into()
        } else {
            outer_source.clone()
        };
        let kind = if exists || mount != MountKind::HostPath {
            MachineEntry::Folder
        } else {
            MachineEntry::File
        };
        self.add_point(&points.join(relative), kind);
        Ok(outer_source.join(relative))
    }

    fn add_point(&mut self, path: &Path, entry: MachineEntry) {
        let parents = path.ancestors().skip(1).filter(|ancestor| !ancestor.as_os_str().is_empty());
        self.points.extend(parents.map(|ancestor| (ancestor.to_owned(), MachineEntry::Folder)));
        self.points.insert(path.to_owned(), entry);
    }

    fn bind(&mut self, source: &Path, target: &Path, is_optional: bool) -> io::Result<()> {
        self.steps.push(MountStep::Bind {
            source: c_path(source)?,
            target: c_path(target)?,
            is_optional,
        });
        Ok(())
    }
}

/// The entries of a folder that its stand-in shows. If the user cannot list the folder, or it has
/// too many, these are only the ones that lead to the `needed` paths.
fn stand_in_entries(
    machine: &impl MachineFiles,
    folder: &Path,
    needed: &[PathBuf],
) -> BTreeMap<OsString, MachineEntry> {
    let mut entries = machine.list(folder);
    if entries.len() > ENTRIES_MAX {
        entries.clear();
    }

    for name in needed.iter().filter_map(|path| path.strip_prefix(folder).ok()?.iter().next()) {
        entries.extend(machine.entry(&folder.join(name)).map(|entry| (name.to_owned(), entry)));
    }
    entries
}

/// Returns the path's nearest existing folder and the whole path, both with symlinks resolved.
fn resolve(machine: &impl MachineFiles, path: &Path) -> (PathBuf, PathBuf) {
    let found = path.ancestors().find_map(|ancestor| {
        let real = machine.real_folder(ancestor)?;
        Some((
            real.clone(),
            real.components().chain(path.strip_prefix(ancestor).ok()?.components()).collect(),
        ))
    });
    found.unwrap_or_else(|| ("/".into(), path.to_owned()))
}

impl NeededMounts {
    fn find(
        machine: &impl MachineFiles,
        snapshot: &Snapshot,
        needed: &[PathBuf],
    ) -> io::Result<NeededMounts> {
        let mut mounts = NeededMounts::default();
        let mut incomplete = mounts.add_trees(machine, snapshot)?;
        let trees: Vec<PathBuf> = mounts.by_path.keys().cloned().collect();
        let is_covered = |path: &PathBuf| trees.iter().any(|tree| path.starts_with(tree));

        let home = snapshot.home.as_ref().map(|home| resolve(machine, Path::new(home)));
        if let Some((nearest, home)) =
            home.filter(|(_, home)| is_sendable_folder(home) && !is_covered(home))
        {
            if nearest != home {
                mounts
                    .by_path
                    .insert(home.clone(), MountKind::StandIn { number: 0, exists: false });
                incomplete.insert(nearest);
            }
            mounts.home = Some(home);
        }

        for (number, folder) in (1..).zip(incomplete).filter(|(_, folder)| !is_covered(folder)) {
            mounts.by_path.entry(folder).or_insert(MountKind::StandIn { number, exists: true });
        }
        for path in needed.iter().filter(|path| is_covered(path) && machine.entry(path).is_some()) {
            mounts.by_path.entry(path.clone()).or_insert(MountKind::HostPath);
        }
        Ok(mounts)
    }

    /// Returns the machine's folders that lack the next name on the way to a tree.
    fn add_trees(
        &mut self,
        machine: &impl MachineFiles,
        snapshot: &Snapshot,
    ) -> io::Result<BTreeSet<PathBuf>> {
        let mut trees: Vec<_> =
            snapshot.trees().map(|tree| Path::new(&tree.path)).zip(0..).collect();
        trees.sort();

        let mut incomplete = BTreeSet::new();
        let mut outer: Option<(&Path, PathBuf)> = None;
        for (tree_path, number) in trees {
            // Do not resolve the machine's symlinks for a path inside another tree, which hides
            // them.
            if let Some(path) = outer
                .as_ref()
                .and_then(|(outer, real)| Some(real.join(tree_path.strip_prefix(outer).ok()?)))
            {
                self.by_path.entry(path).or_insert(MountKind::Tree(number));
                continue;
            }

            let (nearest, path) = resolve(machine, tree_path);
            if !is_sendable_folder(&path) {
                return Err(io::Error::other(format!(
                    "{} resolves to a system folder on this machine",
                    tree_path.display()
                )));
            }

            if nearest != path {
                incomplete.insert(nearest);
            }
            if number == 0 || !self.by_path.contains_key(&path) {
                self.by_path.insert(path.clone(), MountKind::Tree(number));
            }
            outer = Some((tree_path, path));
        }
        Ok(incomplete)
    }

    fn source_of(&self, path: &Path, mount: MountKind) -> PathBuf {
        match mount {
            MountKind::Tree(number) => overlay_folder(number).into(),
            MountKind::StandIn { .. } if Some(path) == self.home.as_deref() => HOME_FOLDER.into(),
            MountKind::StandIn { number, .. } => format!("stand-in{number}").into(),
            MountKind::HostPath => path.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::spec::folder_snapshot::SentTree;

    /// A machine with these folders, and a link from `/link` to `/etc`.
    struct Folders(&'static [&'static str]);

    impl MachineFiles for Folders {
        fn real_folder(&self, path: &Path) -> Option<PathBuf> {
            if path == Path::new("/link") {
                Some("/etc".into())
            } else {
                self.entry(path).map(|_| path.to_owned())
            }
        }

        fn entry(&self, path: &Path) -> Option<MachineEntry> {
            self.0
                .iter()
                .any(|known| Path::new(known).starts_with(path))
                .then_some(MachineEntry::Folder)
        }

        fn list(&self, folder: &Path) -> BTreeMap<OsString, MachineEntry> {
            let names = self
                .0
                .iter()
                .filter_map(|known| Path::new(known).strip_prefix(folder).ok()?.iter().next());
            names.map(|name| (name.to_owned(), MachineEntry::Folder)).collect()
        }

        fn account_home(&self) -> Option<PathBuf> {
            Some("/home/u7".into())
        }
    }

    fn steps(machine: &'static [&'static str], trees: &[&str]) -> String {
        let mut others: Vec<_> = trees
            .iter()
            .map(|path| SentTree { path: (*path).to_owned(), id: String::new() })
            .collect();
        let snapshot = Snapshot {
            folder: others.remove(0),
            others,
            home: Some("/home/a".to_owned()),
            ..Snapshot::default()
        };
        let shown = |step: &MountStep| match step {
            MountStep::Bind { source, target, .. } => {
                format!("{} on {}", source.to_string_lossy(), target.to_string_lossy())
            }
            MountStep::ReadOnly(path) => format!("close {}", path.to_string_lossy()),
        };
        match MountPlan::new(&Folders(machine), &snapshot, &["/home/a/p/.lote".into()]) {
            Ok(plan) => plan.steps.iter().map(shown).collect::<Vec<_>>().join(", "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn of_very_many_homes_only_the_needed_ones_stay_visible() {
        let homes = (0..=ENTRIES_MAX).map(|number| &*format!("/home/u{number}").leak());
        assert_eq!(
            steps(Vec::from_iter(homes).leak(), &["/home/a/p", "/home/u9"]),
            "tree1 on /home/u9, tree0 on home/p, home on stand-in1/a, /home/u7 on stand-in1/u7, \
             /home/u9 on stand-in1/u9, close stand-in1, stand-in1 on /home"
        );
    }

    #[test]
    fn a_snapshot_appears_at_its_path_whatever_the_machine_has() {
        assert_eq!(steps(&["/home/a/p"], &["/home/a/p"]), "tree0 on /home/a/p");
        assert_eq!(
            steps(&["/home/a/x"], &["/home/a/p"]),
            "tree0 on home/p, /home/a/x on home/x, home on /home/a"
        );
        assert_eq!(
            steps(&["/home/b"], &["/home/a/p"]),
            "tree0 on home/p, home on stand-in1/a, /home/b on stand-in1/b, close stand-in1, \
             stand-in1 on /home"
        );
        assert_eq!(
            steps(&["/home/a/p/.lote"], &["/home/a/p", "/home/a/p/.venv"]),
            "tree1 on tree0/.venv, /home/a/p/.lote on tree0/.lote, tree0 on /home/a/p"
        );
        assert_eq!(
            steps(&["/etc"], &["/link/p"]),
            "/link/p resolves to a system folder on this machine"
        );
    }
}
