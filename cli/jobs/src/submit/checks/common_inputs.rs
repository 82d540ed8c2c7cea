//! Points out large inputs that all tasks have in common, because each task gets its own copy.

use lote_api::file_storage::job_files::count_files;
use lote_api::job_control::submission::Submission;
use lote_client::Client;
use lote_terminal::note;
use lote_types::format::size;
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::stored_job::{InputPath, is_folder};

/// Copies up to these totals get no note.
const COPIED_BYTES_MAX: u64 = 10 << 30;
const COPIED_FILES_MAX: u64 = 100_000;

/// `submission` has only the tasks that will run.
pub async fn note_large_copies(client: &Client, submission: &Submission) {
    let tasks = submission.tasks.count();
    if tasks < 2 {
        return;
    }

    let mut files = 0;
    let mut bytes = 0;
    for text in &submission.inputs {
        if placeholders(text).next().is_some() || submission.sent.as_ref() == Some(text) {
            continue;
        }

        // The cluster's check of the submission reports inputs that cannot be read.
        let input = InputPath::parse(text);
        let Ok(Some(blobs)) = client.blobs_from(input.container, input.name).await else {
            continue;
        };
        for (name, (length, _)) in blobs {
            let rest = name.strip_prefix(input.name).unwrap_or_default();
            if is_folder(input.name) || rest.is_empty() || rest.starts_with('/') {
                files += 1;
                bytes += length;
            }
        }
    }

    if let Some(text) = describe_large_copies(tasks, files, bytes) {
        note!("{text}");
    }
}

fn describe_large_copies(tasks: u64, files_per_task: u64, bytes_per_task: u64) -> Option<String> {
    let files = files_per_task.saturating_mul(tasks);
    let bytes = bytes_per_task.saturating_mul(tasks);
    (files > COPIED_FILES_MAX || bytes > COPIED_BYTES_MAX).then(|| {
        format!(
            "each of the {tasks} tasks gets its own copy of the same --input, which makes {} ({}) \
             in total; to keep one copy on each node, upload the files with `lote app package \
             add`, and use --app, or send a local folder with --with",
            count_files(files),
            size(bytes)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_copies_beyond_a_limit_get_a_note() {
        assert_eq!(describe_large_copies(10, 10_000, 1 << 30), None);
        assert!(describe_large_copies(11, 10_000, 0).is_some());
        assert!(describe_large_copies(11, 1, 1 << 30).is_some());
    }
}
