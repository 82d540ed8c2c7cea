//! Tells the inputs in a task's folder from its results. An input that the task has changed is a
//! result.

use super::{ResultFile, ResultLocation, list_stored_blobs, open, own_container};
use crate::PageRequest;
use futures::TryStreamExt;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How much of an input is compared with its blob.
const COMPARED_BYTES_MAX: u64 = 256 << 10;
/// A changed input is newer than the others. So the comparison begins with the newest file, and
/// ends after this many unchanged ones.
const UNCHANGED_FILES_MAX: usize = 4;

/// A task's inputs from the account's own storage, by their names in its working directory.
pub(super) struct InputFiles(BTreeMap<String, InputFile>);

struct InputFile {
    container: ResultLocation,
    blob: String,
    length: u64,
    mode: Option<u32>,
}

impl InputFiles {
    pub fn of(request: &PageRequest, resource_files: &Value) -> InputFiles {
        let mut inputs = BTreeMap::new();
        for file in resource_files.as_array().into_iter().flatten() {
            let text = |name: &str| file[name].as_str().unwrap_or_default();
            let target = text("filePath").trim_matches('/');
            let list = |container: String, prefix: &str| {
                let blobs = list_stored_blobs(request, &container, prefix, None).blobs;
                let container = ResultLocation::Container(container);
                let mode = u32::from_str_radix(text("fileMode"), 8).ok();
                blobs.into_iter().map(move |(blob, length)| InputFile {
                    container: container.clone(),
                    blob,
                    length,
                    mode,
                })
            };

            let container = match text("autoStorageContainerName") {
                "" => own_container(request, text("storageContainerUrl")),
                name => Some(name.to_owned()),
            };
            if let Some(container) = container {
                let folder = if target.is_empty() { String::new() } else { format!("{target}/") };
                let found = list(container, text("blobPrefix"));
                inputs.extend(found.map(|input| (format!("{folder}{}", input.blob), input)));
            } else if let Some((account, container, name)) =
                request.console.status.inputs.resolve_url(text("httpUrl"))
                && account == request.visitor.caller.account
            {
                let found = list(container, &name).find(|input| input.blob == name);
                inputs.extend(found.map(|input| (target.to_owned(), input)));
            }
        }
        InputFiles(inputs)
    }

    /// Returns the files that are no inputs, or that the task has changed.
    pub async fn remove_unchanged(
        &self,
        request: &PageRequest,
        mut files: Vec<ResultFile>,
    ) -> Vec<ResultFile> {
        let with_input = |file| Some((file, self.find_lookalike(file)?));
        let mut lookalikes: Vec<_> = files.iter().filter_map(with_input).collect();
        lookalikes.sort_by_key(|(file, _)| Reverse(file.on_disk));

        let mut unchanged = BTreeSet::new();
        for (file, input) in lookalikes {
            if unchanged.len() >= UNCHANGED_FILES_MAX || !input.differs_from(request, file).await {
                unchanged.insert(file.path.clone());
            }
        }
        files.retain(|file| !unchanged.contains(&file.path));
        files
    }

    /// Finds the input that has the file's name, length and mode.
    fn find_lookalike(&self, file: &ResultFile) -> Option<&InputFile> {
        let input = self.0.get(file.name())?;
        let modes = input.mode.zip(file.on_disk);
        let has_its_mode = modes.is_none_or(|(given, (_, mode))| given == mode & 0o777);
        (input.length == file.length && has_its_mode).then_some(input)
    }
}

impl InputFile {
    async fn differs_from(&self, request: &PageRequest, file: &ResultFile) -> bool {
        let (stored, present) = futures::join!(
            read_beginning(request, &self.container, &self.blob),
            read_beginning(request, &file.location, &file.path),
        );
        stored.zip(present).is_some_and(|(stored, present)| stored != present)
    }
}

async fn read_beginning(
    request: &PageRequest,
    location: &ResultLocation,
    path: &str,
) -> Option<Vec<u8>> {
    let (_, bytes) = open(request, location, path, Some(COMPARED_BYTES_MAX)).await.ok()?;
    bytes.map_ok(Vec::from).try_concat().await.ok()
}
