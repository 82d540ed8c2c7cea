//! Converts a submission's `--input` and `--store` into the files of a task, and back.

use crate::api::batch::requests::checks;
use crate::api::error::Error;
use lote_api::job_control::submission::{ResultUpload, Submission};
use lote_core::state::blobs::BlobContainer;
use lote_types::model::{
    ContainerDestination, OutputFile, ResourceFile, ResourceSource, UploadCondition,
};
use lote_types::parse::file_templates::EntryFiles;
use lote_types::spec::TaskSpec;
use lote_types::spec::stored_job::{InputPath, StoredFolder, is_folder};

/// Stands for each task's own number or input line.
pub(super) const PLACEHOLDER: &str = "{}";
/// Any input may be a program.
const INPUT_MODE: u32 = 0o755;

/// Builds a task's resource file from the text of an [`InputPath`]. The files keep their names.
pub(crate) fn input_file(location: &str) -> Result<ResourceFile, Error> {
    let container = InputPath::parse(location).container;
    checks::required_text("resourceFiles", "autoStorageContainerName", container)?;
    Ok(to_file(location))
}

fn to_file(location: &str) -> ResourceFile {
    let InputPath { folder, container, name: prefix } = InputPath::parse(location);
    let source =
        ResourceSource::AutoStorage { container: container.to_owned(), prefix: prefix.to_owned() };
    ResourceFile { source, file_path: folder.to_owned(), file_mode: INPUT_MODE }
}

/// Whether the tasks need [`TaskSpec::has_whole_inputs`]. A stored job has its own rules.
pub(super) fn has_whole_inputs(submission: &Submission) -> bool {
    submission.stored.is_none()
        && submission.inputs.iter().any(|input| Some(input) != submission.sent.as_ref())
}

/// The prefix of the files that an input with a whole path names: a folder, or what precedes a
/// final `*`. Returns `None` if a file has exactly this name.
pub(crate) fn prefix_of_input(container: &BlobContainer, name: &str) -> Option<String> {
    if is_folder(name) {
        return Some(name.to_owned());
    }

    // Many tools mark a folder with an empty file of its name.
    let first_with = |prefix: String| container.blobs_from(prefix, "").next();
    let folder = format!("{name}/");
    let is_file = first_with(name.to_owned()).is_some_and(|(first, _)| first == name);
    if first_with(folder.clone()).is_some() {
        Some(folder)
    } else if is_file {
        None
    } else {
        Some(name.strip_suffix('*').map_or(folder, str::to_owned))
    }
}

/// The inverse of [`input_file`]; `None` if the file has another form.
pub fn input_location(file: &ResourceFile) -> Option<String> {
    let ResourceSource::AutoStorage { container, prefix } = &file.source else { return None };
    let location =
        if prefix.is_empty() { container.clone() } else { format!("{container}/{prefix}") };
    (input_file(&location).ok()? == *file).then_some(location)
}

/// Builds the files that each task stores when it ends, below the ids of the job and the task.
pub(super) fn output_files(store: &ResultUpload, job: &str) -> Result<Vec<OutputFile>, Error> {
    store
        .patterns
        .iter()
        .map(|pattern| output_file(&store.url, pattern, job, PLACEHOLDER))
        .collect()
}

/// Builds the results of a stored job's tasks, which share one folder.
pub(super) fn named_results(
    store: &ResultUpload,
    folder: &StoredFolder,
) -> Result<Vec<OutputFile>, Error> {
    let mut files = output_files(store, "")?;
    for file in &mut files {
        file.destination.path.clone_from(&folder.prefix);
        file.condition = UploadCondition::TaskSuccess;
    }
    Ok(files)
}

/// Replaces the job's inputs and patterns by those of one entry. The task keeps the files that were
/// `sent` with the job.
pub(super) fn use_entry_files(spec: &mut TaskSpec, files: &EntryFiles, sent: Option<&String>) {
    let sent = sent.filter(|sent| !files.inputs.contains(sent));
    spec.resource_files =
        sent.into_iter().chain(&files.inputs).map(|input| to_file(input)).collect();

    for (file, pattern) in spec.output_files.iter_mut().zip(&files.patterns) {
        file.pattern.clone_from(pattern);
    }
}

fn output_file(url: &str, pattern: &str, job: &str, task: &str) -> Result<OutputFile, Error> {
    checks::required_text("outputFiles", "filePattern", pattern)?;
    checks::required_text("outputFiles", "containerUrl", url)?;

    let destination = ContainerDestination {
        url: url.to_owned(),
        path: format!("{job}/{task}/"),
        headers: Vec::new(),
    };
    Ok(OutputFile {
        pattern: pattern.to_owned(),
        destination,
        condition: UploadCondition::TaskCompletion,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_back_as_they_were_submitted() {
        for from in ["scenes", "scenes/shot-12/", "scenes/{}"] {
            assert_eq!(input_location(&input_file(from).unwrap()).as_deref(), Some(from));
        }
        assert_eq!(
            input_location(&ResourceFile {
                file_path: "x".to_owned(),
                ..input_file("scenes").unwrap()
            }),
            None
        );
    }
}
