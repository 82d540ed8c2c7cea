//! Saves the results that a temporary worker could not send, before its data folder is deleted.
//! Blocking.
//!
//! A copy is made under a name that starts with a dot, and is renamed once it is whole and synced.

use super::staging_folder::{Stage, StageEnding};
use super::upper_layer::{LayerEntry, UpperLayer};
use super::{STAGES_FOLDER, SnapshotStore, paths_in, remove};
use lote_shared::snapshots::index::{TreeIndex, as_path};
use lote_types::protocol::snapshot_results::ResultKind;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

/// Where unsent results are copied.
#[derive(Debug, Clone)]
pub struct RescueTarget {
    /// Is created if it is missing. Other workers may use it too.
    pub folder: PathBuf,
    /// Ends the name of each copy.
    pub worker_name: String,
}

/// The files that one attempt has written, and that the cluster does not have.
#[derive(Debug)]
pub enum UnsentResult {
    /// They were copied to this folder.
    Rescued(PathBuf),
    /// Their only copy is at `path`, in the data folder. `error` says why a rescue failed.
    Left { path: PathBuf, error: Option<io::Error> },
}

impl SnapshotStore {
    /// Whether a result of an ended attempt waits for another try of its upload.
    pub(crate) fn has_results_to_send(&self) -> bool {
        self.results_to_send().next().is_some()
    }

    pub(crate) fn results_to_send(&self) -> impl Iterator<Item = (Stage, ResultKind)> {
        paths_in(&self.unsent).map(Stage).filter_map(|stage| match stage.ending() {
            StageEnding::Unsent(kind) => Some((stage, kind)),
            StageEnding::StoredInPart => None,
        })
    }

    /// Lists the results that are still on this machine, and copies them to `target`. No attempt
    /// may run.
    pub(crate) fn rescue_results(&self, target: Option<&RescueTarget>) -> Vec<UnsentResult> {
        let mut results = Vec::new();
        for folder in [self.root.join(STAGES_FOLDER), self.unsent.clone()] {
            match written_stages(&folder) {
                Ok(stages) => results.extend(stages.iter().map(|stage| rescue(stage, target))),
                Err(error) => results.push(UnsentResult::Left { path: folder, error: Some(error) }),
            }
        }
        results
    }
}

/// The stages in `folder` whose task may have written to its own folder.
fn written_stages(folder: &Path) -> io::Result<Vec<Stage>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut stages = Vec::new();
    for entry in entries {
        let stage = Stage(entry?.path());
        let is_written = match fs::read_dir(stage.upper(0)) {
            Ok(mut files) => files.next().is_some(),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        if is_written {
            stages.push(stage);
        }
    }
    Ok(stages)
}

fn rescue(stage: &Stage, target: Option<&RescueTarget>) -> UnsentResult {
    let path = stage.upper(0);
    let Some(target) = target else { return UnsentResult::Left { path, error: None } };

    let name = result_name(stage, &target.worker_name);
    match copy_durably(&path, &target.folder, &name) {
        Ok(()) => UnsentResult::Rescued(target.folder.join(name)),
        Err(error) => UnsentResult::Left { path, error: Some(error) },
    }
}

/// The name of the folder with a copy of the stage's files.
pub(crate) fn result_name(stage: &Stage, worker_name: &str) -> String {
    format!("{}-{worker_name}", attempt_name(stage))
}

/// Names the job by its number, as commands do.
fn attempt_name(stage: &Stage) -> String {
    match stage.record().ok().and_then(|record| record.ticket) {
        Some(ticket) => {
            let author = ticket.author;
            format!("job{}-{}-attempt{}", author.job.0, author.task, author.attempt)
        }
        None => stage.0.file_name().unwrap_or_default().display().to_string(),
    }
}

/// Copies an upper layer to `parent/name`.
fn copy_durably(layer: &Path, parent: &Path, name: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    let unfinished = parent.join(format!(".{name}"));
    fs::create_dir(&unfinished)?;

    // A partial copy would only use up the quota that the next result needs.
    copy_files(layer, &unfinished)
        .and_then(|()| fs::rename(&unfinished, parent.join(name)))
        .inspect_err(|_| remove(&unfinished))?;
    File::open(parent)?.sync_all()
}

/// Copies the files, folders and links of an upper layer, without its records of deleted files.
fn copy_files(layer: &Path, destination: &Path) -> io::Result<()> {
    let upper = UpperLayer::at(layer)?;
    let mut folders = vec![destination.to_owned()];

    for (path, entry) in upper.list(&TreeIndex::default(), |_| false)? {
        let relative = as_path(&path);
        let copy = destination.join(relative);
        match entry {
            LayerEntry::Upper(metadata) if metadata.is_dir() => {
                fs::create_dir(&copy)?;
                folders.push(copy);
            }
            LayerEntry::Upper(metadata) if metadata.is_symlink() => {
                symlink(fs::read_link(layer.join(relative))?, copy)?;
            }
            LayerEntry::Upper(metadata) => {
                let mode = metadata.mode() & 0o777;
                let mut file =
                    File::options().write(true).create_new(true).mode(mode).open(copy)?;
                io::copy(&mut upper.file(&path)?, &mut file)?;
                file.sync_all()?;
            }
            LayerEntry::Unreadable => {
                let message = format!("{} cannot be read", relative.display());
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
            }
            LayerEntry::Moved(_)
            | LayerEntry::Deleted
            | LayerEntry::Special
            | LayerEntry::Vanished => {}
        }
    }

    folders.iter().try_for_each(|folder| File::open(folder)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage_with_checkpoint(stages: &Path) -> Stage {
        let stage = Stage(stages.join("written"));
        fs::create_dir_all(stage.upper(0).join("out")).unwrap();
        fs::write(stage.upper(0).join("out/step-7"), "weights").unwrap();
        symlink("out/step-7", stage.upper(0).join("latest")).unwrap();
        stage
    }

    fn target(folder: PathBuf) -> RescueTarget {
        RescueTarget { folder, worker_name: "node".to_owned() }
    }

    #[test]
    fn only_stages_with_files_count() {
        let stages = tempfile::tempdir().unwrap();
        let written = stage_with_checkpoint(stages.path());
        fs::create_dir_all(Stage(stages.path().join("untouched")).upper(0)).unwrap();
        fs::create_dir(stages.path().join("fetching")).unwrap();

        let found = written_stages(stages.path()).unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|stage| &stage.0)), [&written.0]);
    }

    #[test]
    fn a_result_is_rescued_as_plain_files() {
        let base = tempfile::tempdir().unwrap();
        let stage = stage_with_checkpoint(base.path());
        let target = target(base.path().join("rescued"));

        let UnsentResult::Rescued(copy) = rescue(&stage, Some(&target)) else { panic!("left") };
        assert_eq!(Vec::from_iter(paths_in(&target.folder)), [copy.as_path()]);
        assert_eq!(fs::read_link(copy.join("latest")).unwrap(), Path::new("out/step-7"));
        assert_eq!(fs::read_to_string(copy.join("latest")).unwrap(), "weights");
    }

    #[test]
    fn a_result_that_cannot_be_copied_stays() {
        let base = tempfile::tempdir().unwrap();
        let stage = stage_with_checkpoint(base.path());
        fs::write(base.path().join("file"), "").unwrap();

        let result = rescue(&stage, Some(&target(base.path().join("file/rescued"))));
        let UnsentResult::Left { path, error: Some(_) } = result else { panic!("{result:?}") };
        assert_eq!(fs::read_to_string(path.join("out/step-7")).unwrap(), "weights");
    }
}
