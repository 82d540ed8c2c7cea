//! Creates an attempt's staging folder (stage), and plans the mounts that show its snapshot at the submitter's paths. Blocking.
//!
//! Tree `N` is an overlay: `upperN` holds the task's writes, and `pointsN` adds mount points. If the machine lacks a tree's path, a
//! substitute folder (stand-in) is mounted over the nearest existing ancestor, whose entries are then bind-mounted into the stand-in. The
//! machine's own folders never change.

use super::layout::FILES;
use super::{LAYOUTS, make_folder, remove};
use crate::attempt::output::as_user;
use crate::keeper::mounts::{Plan, Step};
use crate::users::User;
use crate::users::rights::{self, Owner};
use lote_shared::spec::folder::{Snapshot, may_travel};
use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

const HOME: &str = "home";
/// A substitute folder (stand-in) mounted over one of these folders is writable, and is deleted with the attempt.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];
/// The maximum number of a folder's entries to bind-mount into the substitute folder that is mounted over it.
const ENTRIES_MAX: usize = 5_000;

#[derive(Debug, Clone)]
pub struct Stage(pub(super) PathBuf);

/// The kind of mount that the task sees at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mount {
    Tree(usize),
    /// A substitute for a folder that is missing on this machine or lacks a needed entry.
    StandIn {
        number: usize,
        exists: bool,
    },
    /// A host path that stays visible inside a snapshot, such as a local cluster's data folder inside the project.
    Kept,
}

fn text(path: impl AsRef<Path>) -> io::Result<CString> {
    Ok(CString::new(path.as_ref().as_os_str().as_bytes())?)
}

fn bind(source: &Path, target: &Path, is_optional: bool) -> io::Result<Step> {
    Ok(Step::Bind { source: text(source)?, target: text(target)?, is_optional })
}

/// Returns the path's nearest existing folder and the whole path, both with symlinks resolved.
fn resolve(path: &Path) -> (PathBuf, PathBuf) {
    let found = path.ancestors().find_map(|known| {
        let real = known.canonicalize().ok().filter(|real| real.is_dir())?;
        Some((real.clone(), real.components().chain(path.strip_prefix(known).ok()?.components()).collect()))
    });
    found.unwrap_or_else(|| ("/".into(), path.to_owned()))
}

/// Creates a mount point. Its timestamp distinguishes it from the files that the task writes beside it.
fn make_point(path: &Path, is_folder: bool) -> io::Result<()> {
    if is_folder {
        return fs::create_dir_all(path);
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create_new(path)?.set_modified(UNIX_EPOCH)
}

/// Finds the mounts that a snapshot needs on this machine, by their paths, and the path of the home folder.
fn find_mounts(
    snapshot: &Snapshot,
    needed: &[PathBuf],
) -> io::Result<(BTreeMap<PathBuf, Mount>, Option<PathBuf>)> {
    let (mut all, mut missing) = (BTreeMap::new(), Vec::new());
    let mut trees: Vec<_> = snapshot.trees().map(|tree| Path::new(&tree.path)).zip(0..).collect();
    trees.sort();
    let mut outer: Option<(&Path, PathBuf)> = None;
    for (named, number) in trees {
        // Do not resolve the machine's symlinks for a path inside another tree, which hides them.
        if let Some(path) =
            outer.as_ref().and_then(|(outer, real)| Some(real.join(named.strip_prefix(outer).ok()?)))
        {
            all.entry(path).or_insert(Mount::Tree(number));
            continue;
        }
        let (nearest, path) = resolve(named);
        if !may_travel(&path) {
            return Err(io::Error::other(format!(
                "{} leads to a system folder on this machine",
                named.display()
            )));
        }
        missing.extend((nearest != path).then_some(nearest));
        if number == 0 || !all.contains_key(&path) {
            all.insert(path.clone(), Mount::Tree(number));
        }
        outer = Some((named, path));
    }
    let trees: Vec<PathBuf> = all.keys().cloned().collect();
    let is_covered = |path: &PathBuf| trees.iter().any(|tree| path.starts_with(tree));
    let home = snapshot
        .home
        .as_ref()
        .map(|home| resolve(Path::new(home)))
        .filter(|(_, home)| may_travel(home) && !is_covered(home));
    if let Some((nearest, home)) = home.as_ref().filter(|(nearest, home)| nearest != home) {
        all.insert(home.clone(), Mount::StandIn { number: 0, exists: false });
        missing.push(nearest.clone());
    }
    for (number, folder) in (1..).zip(missing).filter(|(_, folder)| !is_covered(folder)) {
        all.entry(folder).or_insert(Mount::StandIn { number, exists: true });
    }
    for path in needed.iter().filter(|path| is_covered(path) && path.exists()) {
        all.entry(path.clone()).or_insert(Mount::Kept);
    }
    Ok((all, home.map(|(_, home)| home)))
}

impl Stage {
    /// Creates the staging folder and records the unpacked snapshots that the attempt uses, which protects them from eviction.
    pub(super) fn create(&self, layouts: &[String]) -> io::Result<()> {
        make_folder(&self.0, 0o711)?;
        fs::write(self.0.join(LAYOUTS), layouts.join("\n"))
    }

    pub(super) fn layouts(&self) -> io::Result<Vec<String>> {
        Ok(io::read_to_string(File::open(self.0.join(LAYOUTS))?.take(1 << 16))?
            .lines()
            .map(str::to_owned)
            .collect())
    }

    /// Returns the path of the unpacked snapshot of the task's folder.
    pub(super) fn layout(&self) -> io::Result<PathBuf> {
        Ok(self.0.join("../..").join(LAYOUTS).join(self.layouts()?.first().ok_or(io::ErrorKind::NotFound)?))
    }

    /// The overlay's upper directory, which holds the task's writes to a tree. Tree 0 is the task's own folder.
    pub fn upper(&self, tree: usize) -> PathBuf {
        self.0.join(format!("upper{tree}"))
    }

    pub(super) fn home(&self) -> PathBuf {
        self.0.join(HOME)
    }

    pub fn remove(&self) {
        remove(&self.0);
    }

    /// Returns an overlay's mount options and target. Paths are relative, because mount options cannot safely quote every path.
    fn overlay(&self, number: usize, lower: &str) -> io::Result<(CString, CString)> {
        for name in ["upper", "work", "tree"] {
            make_folder(&self.0.join(format!("{name}{number}")), 0o700)?;
        }
        // Without `redirect_dir` a task cannot rename a folder of the snapshot, but user namespaces refuse the option.
        let rights = if rustix::process::geteuid().is_root() { "redirect_dir=on" } else { "userxattr" };
        // Without `volatile` the end of a task waits until all files of the disk are synced.
        let options = format!(
            "lowerdir={lower},upperdir=upper{number},workdir=work{number},volatile,index=off,metacopy=off,{rights}"
        );
        Ok((text(options)?, text(format!("tree{number}"))?))
    }

    pub(super) fn try_mount(&self) -> io::Result<()> {
        self.remove();
        fs::create_dir_all(self.0.join("lower"))?;
        let plan =
            Plan { stage: text(&self.0)?, overlays: vec![self.overlay(0, "lower")?], steps: Vec::new() };
        let tried = plan.carry_out(None, None).map(drop);
        self.remove();
        tried
    }

    pub(super) fn plan(
        &self,
        snapshot: &Snapshot,
        user: Option<&User>,
        needed: &[PathBuf],
    ) -> io::Result<Plan> {
        let ((mounts, home), layouts) = (as_user(user, || find_mounts(snapshot, needed))?, self.layouts()?);
        let source_of = |path: &PathBuf, mount: Mount| match mount {
            Mount::Tree(number) => PathBuf::from(format!("tree{number}")),
            Mount::StandIn { .. } if Some(path) == home.as_ref() => HOME.into(),
            Mount::StandIn { number, .. } => format!("stand-in{number}").into(),
            Mount::Kept => path.clone(),
        };
        let give = |folder: &Path| match user {
            Some(user) => rights::give(folder, Owner::of_process(user.credentials, None)),
            None => make_folder(folder, 0o700),
        };
        let mut plan = Plan { stage: text(&self.0)?, ..Plan::default() };
        // Mount the innermost paths first; the recursive bind mounts of the outer paths then include them.
        for (path, mount) in mounts.iter().rev() {
            let source = source_of(path, *mount);
            match *mount {
                Mount::Kept => {}
                Mount::Tree(number) => {
                    let key = layouts.get(number).ok_or(io::ErrorKind::NotFound)?;
                    let points =
                        Some(format!("points{number}")).filter(|points| self.0.join(points).exists());
                    let lower: Vec<String> =
                        [format!("../../{LAYOUTS}/{key}/{FILES}")].into_iter().chain(points).collect();
                    plan.overlays.push(self.overlay(number, &lower.join(":"))?);
                    give(&self.upper(number))?;
                }
                Mount::StandIn { exists, .. } => {
                    fs::create_dir_all(self.0.join(&source))?;
                    if exists {
                        plan.steps.extend(self.bind_entries(path, &source, user, needed)?);
                    }
                    match source == Path::new(HOME)
                        || TEMPORARY.iter().any(|folder| path == Path::new(folder))
                    {
                        true => give(&self.0.join(&source))?,
                        // Make the substitute folder read-only, because files written outside the snapshot's folder would be lost.
                        false => plan.steps.push(Step::ReadOnly(text(&source)?)),
                    }
                }
            }
            let is_here = as_user(user, || Ok(path.is_dir()))?;
            let target = match path.ancestors().skip(1).find_map(|above| mounts.get_key_value(above)) {
                None | Some((_, Mount::Kept)) => path.clone(),
                Some((_, Mount::StandIn { .. })) if is_here => path.clone(),
                Some((above, outer)) => {
                    let below = path.strip_prefix(above).map_err(io::Error::other)?;
                    let points = if let Mount::Tree(number) = outer {
                        format!("points{number}").into()
                    } else {
                        source_of(above, *outer)
                    };
                    make_point(&self.0.join(points).join(below), is_here || *mount != Mount::Kept)?;
                    source_of(above, *outer).join(below)
                }
            };
            plan.steps.push(bind(&source, &target, false)?);
        }
        Ok(plan)
    }

    /// Bind-mounts a folder's entries into its substitute folder. If the user cannot list the folder, only the needed entries are mounted.
    fn bind_entries(
        &self,
        folder: &Path,
        stand_in: &Path,
        user: Option<&User>,
        needed: &[PathBuf],
    ) -> io::Result<Vec<Step>> {
        let entries = as_user(user, || {
            let listed = fs::read_dir(folder).into_iter().flatten().flatten().take(ENTRIES_MAX + 1);
            let listed = listed.filter_map(|entry| Some((entry.file_name(), entry.file_type().ok()?)));
            let needed = needed.iter().filter_map(|path| path.strip_prefix(folder).ok()?.iter().next());
            let needed = needed.filter_map(|name| {
                Some((name.to_owned(), folder.join(name).symlink_metadata().ok()?.file_type()))
            });
            let all = listed.chain(needed).map(|(name, kind)| {
                let link = kind.is_symlink().then(|| fs::read_link(folder.join(&name)).ok()).flatten();
                (name, (kind.is_dir(), link))
            });
            Ok(all.collect::<BTreeMap<_, _>>())
        })?;
        if entries.len() > ENTRIES_MAX {
            let folder = folder.display();
            return Err(io::Error::other(format!(
                "{folder} has over {ENTRIES_MAX} entries here; create the task's folder on this machine"
            )));
        }
        let mut steps = Vec::new();
        for (name, (is_folder, link)) in entries {
            let point = self.0.join(stand_in).join(&name);
            match link {
                _ if point.exists() => {}
                Some(target) => symlink(target, point)?,
                None => {
                    make_point(&point, is_folder)?;
                    steps.push(bind(&folder.join(&name), &stand_in.join(&name), true)?);
                }
            }
        }
        Ok(steps)
    }
}
