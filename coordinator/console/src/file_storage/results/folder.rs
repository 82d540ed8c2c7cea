//! The results of a job that runs in its user's folder: the files there that changed while it ran.
//!
//! Only a personal queue has them. Its coordinator runs on the machine with the folder, as the
//! folder's user, and a visitor who may submit jobs can read these files in any case.

use super::{FileStream, ResultFile, ResultLocation, RunSpan, TaskResults};
use crate::PageRequest;
use actix_web::web;
use bytes::Bytes;
use futures::StreamExt;
use lote_coordinator::api::error::{Code, Error};
use lote_core::state::accounts::access_tokens::Rights;
use lote_types::model::{JobId, Timestamp};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Maximum number of files and folders that are examined.
pub const EXAMINED_MAX: usize = 20_000;
/// The kernel dates files by a clock that lags by a few milliseconds.
const CLOCK_MARGIN_MS: u64 = 20;
const BLOCK_BYTES: u64 = 128 * 1024;

/// The folder in which a job runs instead of its tasks' working directories.
pub fn of_job(request: &PageRequest, job: &str) -> Option<String> {
    let engine = &request.console.api.engine;
    let account = request.visitor.caller.account;
    let task = engine.read(|cluster| {
        cluster.first_task(cluster.job_by_id(account, &JobId::new(job).ok()?)?.key)
    })?;
    engine.task_spec(account, task).ok()??.process?.folder
}

/// Whether the visitor may see the files in jobs' folders.
pub fn is_readable(request: &PageRequest) -> bool {
    let visitor = &request.visitor;
    request.console.api.is_personal_queue && visitor.may_act && visitor.caller.rights == Rights::All
}

/// Finds the files below `folder` that were last changed during `span`, the newest first.
pub async fn find_changed(job: &str, folder: &str, span: RunSpan) -> io::Result<TaskResults> {
    let folder = PathBuf::from(folder);
    let (files, is_cut) =
        web::block(move || search(&folder, span)).await.map_err(io::Error::other)??;

    let to_result = |(_, path, length)| {
        ResultFile::new(ResultLocation::Folder { job: job.to_owned() }, path, length)
    };
    let files = files.into_iter().map(to_result).collect();
    Ok(TaskResults { files, is_cut, ..TaskResults::default() })
}

/// A file's modification time, its path below the folder, and its length.
type ChangedFile = (Timestamp, String, u64);

/// Searches level by level, so that one large subfolder does not hide the files beside it. Skips
/// links, hidden names, Python's caches and subfolders that cannot be read. Blocking.
fn search(folder: &Path, span: RunSpan) -> io::Result<(Vec<ChangedFile>, bool)> {
    let mut files = Vec::new();
    let mut examined = 0;
    let mut pending = VecDeque::from([String::new()]);

    while let Some(prefix) = pending.pop_front().filter(|_| examined <= EXAMINED_MAX) {
        let entries = match fs::read_dir(folder.join(&prefix)) {
            Ok(entries) => entries,
            Err(error) if prefix.is_empty() => return Err(error),
            Err(_) => continue,
        };

        for entry in entries.flatten().take(EXAMINED_MAX + 1 - examined) {
            examined += 1;
            let name = entry.file_name().into_string().ok();
            let name = name.filter(|name| !name.starts_with('.') && name != "__pycache__");
            let Some((name, metadata)) = name.zip(entry.metadata().ok()) else { continue };

            let modified = modification_time(&metadata);
            if metadata.is_dir() {
                pending.push_back(format!("{prefix}{name}/"));
            } else if metadata.is_file()
                && span.from <= modified.plus_ms(CLOCK_MARGIN_MS)
                && modified <= span.until
            {
                files.push((modified, format!("{prefix}{name}"), metadata.len()));
            }
        }
    }

    files.sort_by(|one, other| other.cmp(one));
    Ok((files, examined > EXAMINED_MAX))
}

fn modification_time(metadata: &fs::Metadata) -> Timestamp {
    let since_epoch = metadata.modified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    Timestamp(since_epoch.map_or(0, |time| time.as_millis() as u64))
}

/// Opens a file in a job's folder, as [`super::open`] does.
pub async fn open(
    request: &PageRequest,
    job: &str,
    path: &str,
    limit: Option<u64>,
) -> Result<(u64, FileStream), Error> {
    let folder = of_job(request, job).filter(|_| is_readable(request)).ok_or(Code::FileNotFound)?;
    let path = path.to_owned();
    let opened = web::block(move || open_below(Path::new(&folder), &path)).await;
    let (file, length) = opened.map_err(|_| Code::InternalError)?.map_err(|error| {
        Error::new(Code::FileNotFound).because(format!("The file cannot be opened: {error}"))
    })?;

    let length = limit.map_or(length, |limit| limit.min(length));
    let blocks = futures::stream::try_unfold(file.take(length), |mut rest| async move {
        let read = tokio::task::spawn_blocking(move || {
            let mut block = Vec::new();
            let length = rest.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)?;
            Ok::<_, io::Error>((length > 0).then(|| (Bytes::from(block), rest)))
        });
        read.await.map_err(io::Error::other)?
    });
    Ok((length, blocks.boxed()))
}

/// Opens a regular file that is inside the folder, and returns it with its length. Blocking.
fn open_below(folder: &Path, path: &str) -> io::Result<(File, u64)> {
    let folder = folder.canonicalize()?;
    let path = folder.join(path).canonicalize()?;
    if !path.starts_with(&folder) || !path.is_file() {
        return Err(io::Error::other("the path does not refer to a file in the job's folder"));
    }

    let file = File::open(path)?;
    let length = file.metadata()?.len();
    Ok((file, length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_files_of_the_folder_that_changed_during_the_run_are_found() {
        let base = tempfile::tempdir().unwrap();
        let folder = base.path().join("project");
        fs::create_dir_all(folder.join("out")).unwrap();
        for (name, seconds) in
            [("old", 9), ("a", 11), ("out/b", 12), (".hidden", 12), ("new", 21), ("../outside", 12)]
        {
            let file = File::create(folder.join(name)).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
        }
        std::os::unix::fs::symlink(base.path(), folder.join("link")).unwrap();

        let span = RunSpan { from: Timestamp(10_000), until: Timestamp(20_000) };
        let (files, is_cut) = search(&folder, span).unwrap();
        let names: Vec<&str> = files.iter().map(|(_, name, _)| name.as_str()).collect();
        assert_eq!((names, is_cut), (vec!["out/b", "a"], false));

        assert!(open_below(&folder, "out/b").is_ok());
        for outside in ["../outside", "link/outside", "out"] {
            assert!(open_below(&folder, outside).is_err(), "{outside}");
        }
    }
}
