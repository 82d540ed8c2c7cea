//! Shows a stored job's project to a task. Its trees are unpacked and mounted like those of any
//! snapshot, but its stage holds nothing that has to be kept.

use super::copied_up::ProjectBeneath;
use super::lower_layer::read_index;
use super::mounting::{self, TaskAccess, TreeWrites};
use super::staging_folder::{Stage, StageRecord};
use super::upper_layer::{LayerEntry, UpperLayer};
use super::{LAYOUTS_FOLDER, SnapshotStore, blocking, remove};
use crate::disk::layout::TaskLayout;
use crate::transfer::Retries;
use crate::users::TaskUser;
use lote_keeper::isolation::mounts::NamespacePlan;
use lote_reads::project::ProjectFiles;
use lote_shared::snapshots::index::{EntryContent, TreeIndex, as_path, split};
use lote_types::spec::folder_snapshot::Snapshot;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The folder of a node that holds the work folders of its tasks' overlays.
const WORK_FOLDERS: &str = "overlay-work";

/// A task's scratch folder, as the upper layer of an overlay.
#[derive(Debug, Clone)]
pub struct ScratchLayer {
    pub folder: PathBuf,
    /// It has to be on the file system of `folder`, where the stage may not be.
    pub work: PathBuf,
}

impl ScratchLayer {
    pub fn new(folder: PathBuf, node_directory: &Path, stage: &Stage) -> ScratchLayer {
        let name = stage.0.file_name().unwrap_or_default();
        ScratchLayer { folder, work: node_directory.join(WORK_FOLDERS).join(name) }
    }

    fn task(&self) -> TaskLayout {
        TaskLayout { directory: self.folder.parent().unwrap_or(&self.folder).to_owned() }
    }

    /// The folder already belongs to the task's user, who could have replaced it by a link.
    fn open(&self, user: Option<&TaskUser>) -> io::Result<UpperLayer> {
        let layer = UpperLayer::at(&self.folder.join("."))?;
        if user.is_some_and(|user| user.credentials.user != layer.user) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(layer)
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the input `{}` differs from the project's file of that name; add that file to .loteignore, or \
     rename one of them",
    .0.display()
)]
pub struct InputCollision(PathBuf);

impl SnapshotStore {
    /// Like [`SnapshotStore::prepare`]. The error may contain an [`InputCollision`].
    pub(crate) async fn prepare_project(
        self: Arc<Self>,
        stage: Stage,
        record: StageRecord,
        scratch: Option<ScratchLayer>,
        access: TaskAccess,
        retries: Retries,
    ) -> io::Result<NamespacePlan> {
        let keys = self.claim_and_unpack(&stage, &record, retries).await?;

        blocking(move || {
            if let Some((scratch, key)) = scratch.as_ref().zip(keys.first()) {
                let inputs = scratch.open(access.user.as_ref())?;
                let project = self.unpacked_files(key);
                check_inputs(&inputs, &project, &record.snapshot)?;
                ProjectBeneath::record(&scratch.task(), &stage, &project)?;
            }

            let writes = scratch.as_ref().map_or(TreeWrites::Discarded, TreeWrites::ToScratch);
            mounting::prepare(&stage, &record, writes, &access, self.all_boots())
        })
        .await
    }

    /// Reads what an attempt's project has, from the indexes of its unpacked trees. Blocking.
    pub(crate) fn read_project(
        &self,
        stage: &Stage,
        snapshot: &Snapshot,
    ) -> io::Result<ProjectFiles> {
        let mut trees = Vec::new();
        for (tree, key) in snapshot.trees().zip(stage.layouts()?) {
            let index = read_index(&self.root.join(LAYOUTS_FOLDER).join(key))?;
            trees.push((PathBuf::from(&tree.path), index));
        }
        Ok(ProjectFiles { trees })
    }

    /// Blocking.
    pub(crate) fn remove_project_stage(&self, stage: &Stage, scratch: Option<&ScratchLayer>) {
        if let Some(scratch) = scratch {
            if let Err(error) = ProjectBeneath::list_copies(&scratch.task(), stage) {
                tracing::warn!(
                    %error,
                    "could not list a project's files in a task's folder, so the files there that \
                     are older than the task are served only to the job's owner"
                );
            }
            remove(&scratch.work);
        }
        self.remove_stored(stage);
    }
}

/// Fails if an input would hide a different file of the `project`, or if another tree would hide
/// an input. Blocking.
fn check_inputs(inputs: &UpperLayer, project: &Path, snapshot: &Snapshot) -> io::Result<()> {
    let is_mount_point = |name: &Path| {
        let path = Path::new(&snapshot.folder.path).join(name);
        snapshot.others.iter().any(|tree| path == Path::new(&tree.path))
    };

    // Looking only into the folders that both sides have follows none of the project's links.
    let mut common_folders = BTreeSet::from([Vec::new()]);
    for (name, entry) in inputs.list(&TreeIndex::default(), |_| false)? {
        let LayerEntry::Upper(input) = entry else { continue };
        let collision = || io::Error::other(InputCollision(as_path(&name).to_owned()));
        if is_mount_point(as_path(&name)) {
            return Err(collision());
        }
        if !common_folders.contains(split(&name).0) {
            continue;
        }

        let path = project.join(as_path(&name));
        let hidden = match path.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found?,
        };
        if input.is_dir() && hidden.is_dir() {
            common_folders.insert(name);
            continue;
        }

        let content = |file: File| EntryContent::of_file(file.take(hidden.len() + 1));
        let is_same = inputs.is_users_file(&input)
            && hidden.is_file()
            && content(inputs.file(&name)?)? == content(File::open(path)?)?;
        if !is_same {
            return Err(collision());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::fs;

    fn folder_with(name: &str, text: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        folder
    }

    #[test]
    fn an_input_may_hide_only_an_equal_file() {
        let project = folder_with("data/a", "one");
        let tree = |path| json!({ "path": path, "id": "" });
        let snapshot = json!({ "folder": tree("/p"), "others": [tree("/p/env")] });
        let snapshot = serde_json::from_value(snapshot).unwrap();

        for (name, text, is_accepted) in [
            ("data/a", "one", true),
            ("data/b", "two", true),
            ("data/a", "two", false),
            ("data/a", "one more", false),
            ("data/a/b", "one", false),
            ("data", "one", false),
            ("env/a", "one", false),
        ] {
            let scratch = folder_with(name, text);
            let inputs = UpperLayer::at(scratch.path()).unwrap();
            let checked = check_inputs(&inputs, project.path(), &snapshot);
            assert_eq!(checked.is_ok(), is_accepted, "{name}: {text}");
        }
    }
}
