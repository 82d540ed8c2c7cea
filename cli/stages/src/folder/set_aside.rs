//! Moves results to `.lote-make/old/TIME/PATH`. Lote never deletes them there, and never brings
//! them back. Blocking.
//!
//! The record is changed after the files. If the command is killed in between, a result is missing,
//! so its task runs again.

use super::disk::to_path;
use super::files::FolderFiles;
use super::paths::{FilePath, display};
use super::pipeline::Pipeline;
use super::record::{Content, Run, WriteKind};
use super::workspace::Workspace;
use anyhow::{Context, ensure};
use lote_reads::journal::RECORD_FOLDER;
use lote_shared::clock;
use lote_terminal::note;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

pub const OLD_FOLDER: &str = ".lote-make/old";

/// What setting the results of some runs aside would take.
#[derive(Debug, Default)]
pub struct Moves {
    /// Each with whether the user has edited it.
    files: BTreeMap<FilePath, bool>,
    /// These are removed if they become empty.
    folders: BTreeSet<FilePath>,
    stages: BTreeSet<String>,
}

impl Moves {
    /// `runs` has the serials of the runs. An edited result is taken only with `takes_edits`.
    pub fn find(pipeline: &Pipeline<'_>, runs: &BTreeSet<u64>, takes_edits: bool) -> Moves {
        let mut moves = Moves::default();
        for name in pipeline.record.stages.keys() {
            let view = pipeline.other(name);
            let all_runs = view.stage.tasks.values().flat_map(|task| &task.runs);
            let written =
                all_runs.filter(|run| runs.contains(&run.serial)).flat_map(|it| &it.written);
            let paths: BTreeMap<&FilePath, WriteKind> =
                written.map(|(path, written)| (path, written.kind)).collect();

            for (path, kind) in paths.into_iter().filter(|(path, _)| !view.stage.is_ignored(path)) {
                moves.stages.insert(name.clone());
                let content = pipeline.files.content(path);
                if kind == WriteKind::Folder && content == Content::Folder {
                    moves.folders.insert(path.clone());
                }

                let owner = pipeline.owner(path);
                let may_move = owner.map_or(takes_edits, |owner| owner.stage == name);
                if content.is_file() && view.has_made(path) && may_move {
                    moves.files.insert(path.clone(), owner.is_none());
                }
            }
        }
        moves
    }

    pub fn print_preview(&self) {
        for path in self.files.keys() {
            note!("would set aside `{}`", display(path));
        }
    }

    /// Returns the paths that are gone. The runs that had written them are no longer complete.
    pub fn perform(self, workspace: &mut Workspace) -> anyhow::Result<BTreeSet<FilePath>> {
        let mut gone = BTreeSet::new();
        if let Some(first) = self.files.keys().next() {
            let destination = create_destination().context(OLD_FOLDER)?;
            for (path, is_edited) in &self.files {
                let target = move_file(path, &destination)?;
                if *is_edited {
                    note!("your edited `{}` is now {}", display(path), target.display());
                }
            }

            let others = match self.files.len() - 1 {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            note!("set `{}`{others} aside in {}", display(first), destination.display());
            gone.extend(self.files.into_keys());
        }

        // This fails for a folder that still has files.
        let emptied =
            self.folders.into_iter().rev().filter(|it| fs::remove_dir(to_path(it)).is_ok());
        gone.extend(emptied);

        gone.iter().for_each(|path| workspace.files.forget(path));
        let stages = workspace.record.stages.iter_mut().filter(|(it, _)| self.stages.contains(*it));
        let runs =
            stages.flat_map(|(_, stage)| stage.tasks.values_mut()).flat_map(|it| &mut it.runs);
        for run in runs {
            let lost = Vec::from_iter(run.written.keys().filter(|it| gone.contains(*it)).cloned());
            lost.iter().for_each(|path| run.lose_result(path));
        }
        Ok(gone)
    }
}

/// Sets the results of these runs aside, and forgets the runs. The tasks that `--each` has made for
/// those results follow.
pub fn prune(workspace: &mut Workspace, mut runs: BTreeSet<u64>) -> anyhow::Result<()> {
    while !runs.is_empty() {
        let gone = Moves::find(&workspace.pipeline(), &runs, false).perform(workspace)?;

        let mut followers = BTreeSet::new();
        for stage in workspace.record.stages.values_mut() {
            for task in stage.tasks.values_mut() {
                task.runs.retain(|run| !runs.contains(&run.serial));

                let has_consumed = |run: &Run| run.has_consumed_input;
                if task.input.as_ref().is_some_and(|input| gone.contains(input))
                    && !task.runs.iter().any(has_consumed)
                {
                    task.command = None;
                    followers.extend(task.runs.iter().map(|run| run.serial));
                }
            }
            stage.drop_unneeded();
        }

        workspace.save()?;
        runs = followers;
    }
    Ok(())
}

fn create_destination() -> io::Result<PathBuf> {
    fs::create_dir_all(OLD_FOLDER)?;
    // Some file systems allow no colon in a name.
    let mut name = clock::wall().to_string().replace(':', ".");
    loop {
        let folder = Path::new(OLD_FOLDER).join(&name);
        match fs::create_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => name.push('+'),
            created => return created.map(|()| folder),
        }
    }
}

fn move_file(path: &[u8], destination: &Path) -> anyhow::Result<PathBuf> {
    let target = destination.join(to_path(path.strip_prefix(b"/").unwrap_or(path)));
    let perform = || {
        ensure!(target.symlink_metadata().is_err(), "{} exists already", target.display());
        fs::create_dir_all(target.parent().unwrap_or(destination))?;
        match fs::rename(to_path(path), &target) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                move_by_copying(to_path(path), &target)
            }
            renamed => Ok(renamed?),
        }
    };

    let failure =
        || format!("move `{}` away yourself, because Lote could not move it", display(path));
    perform().with_context(failure)?;
    Ok(target)
}

/// The original is removed only once its copy is durable.
fn move_by_copying(source: &Path, target: &Path) -> anyhow::Result<()> {
    let copy = || {
        let metadata = source.symlink_metadata()?;
        if metadata.is_symlink() {
            symlink(source.read_link()?, target)?;
        } else {
            fs::copy(source, target)?;
            File::open(target)?.set_modified(metadata.modified()?)?;
            File::open(target)?.sync_all()?;
        }

        let mut folders = target.ancestors().skip(1).take_while(|it| it.starts_with(RECORD_FOLDER));
        folders.try_for_each(|folder| File::open(folder)?.sync_all())
    };

    if let Err(error) = copy() {
        // The copy may not exist, and the first error says more.
        let _ = fs::remove_file(target);
        return Err(error.into());
    }
    Ok(fs::remove_file(source)?)
}

/// The number of the files that are set aside, and their size in bytes.
pub fn measure() -> (u64, u64) {
    let entries = walkdir::WalkDir::new(OLD_FOLDER).into_iter().flatten();
    let files = entries.filter(|entry| !entry.file_type().is_dir());
    let sizes = files.map(|entry| entry.metadata().map_or(0, |metadata| metadata.len()));
    sizes.fold((0, 0), |(count, total), bytes| (count + 1, total + bytes))
}
