//! Converts a submission's `--input` and `--store` into the files of a task, and back.

use crate::api::batch::errors::Error;
use crate::api::batch::requests::checks;
use lote_api::submission::ResultUpload;
use lote_types::model::{
    ContainerDestination, OutputFile, ResourceFile, ResourceSource, UploadCondition,
};

#[doc(hidden)]
pub use crate::released_paths::api_native_submission_files::*;

/// Stands for each task's own number or input line.
pub(super) const PLACEHOLDER: &str = "{}";
/// Any input may be a program.
const INPUT_MODE: u32 = 0o755;

/// Builds a task's resource file from `CONTAINER` or `CONTAINER/PREFIX`. The files keep their
/// names.
pub fn input_file(location: &str) -> Result<ResourceFile, Error> {
    let (container, prefix) = split_location(location);
    checks::required_text("resourceFiles", "autoStorageContainerName", container)?;

    let source =
        ResourceSource::AutoStorage { container: container.to_owned(), prefix: prefix.to_owned() };
    Ok(ResourceFile { source, file_path: String::new(), file_mode: INPUT_MODE })
}

/// Splits an input into its container and its prefix, which may be empty.
pub(super) fn split_location(location: &str) -> (&str, &str) {
    location.split_once('/').unwrap_or((location, ""))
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

/// The container of a file that `--store` gave to this task; `None` if the file has another form.
pub fn store_container<'a>(file: &'a OutputFile, job: &str, task: &str) -> Option<&'a str> {
    if output_file(&file.destination.url, &file.pattern, job, task).ok()? != *file {
        return None;
    }

    let (address, _signature) = file.destination.url.split_once('?')?;
    address.rsplit('/').next()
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

        let file = output_file("http://h/a/frames?sig=x", "out/*.png", "job", "7").unwrap();
        assert_eq!(store_container(&file, "job", "7"), Some("frames"));
        assert_eq!(store_container(&file, "job", "8"), None);
    }
}
