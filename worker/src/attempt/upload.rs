//! Uploading output files (`files-and-storage.md` §5, codes §12): finds the matching files, names
//! their blobs, sends them, and records the results in the task's upload logs.

pub(super) mod cut_results;
pub(super) mod input_record;
pub(super) mod private_results;
pub(super) mod project_links;
pub(super) mod store_rules;
mod system_files;

use super::environment::expand;
use super::failure_line::truncate_middle;
use crate::disk::layout::TaskLayout;
use crate::disk::safe_open::open_without_magic;
use crate::node_files::open_below;
use crate::transfer::{Error, Retries, UploadSink, redact_url, retrying};
use crate::users::permissions::acting_with_groups;
use futures::stream::{self, StreamExt};
use input_record::InputRecord;
use lote_keeper::protocol::wire::UnixCredentials;
use lote_shared::file_pattern::{FileMatch, FilePattern, SearchProblem, is_within};
use lote_types::model::files::result_stamp::StampExtras;
use lote_types::model::{FailureInfo, OutputFile, Producer, StoreRules};
use rustix::fs::OFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of concurrent uploads per task.
const CONCURRENT_UPLOADS_MAX: usize = 8;
/// The maximum number of characters of a path in a message.
const SHOWN_PATH_LENGTH_MAX: usize = 400;

/// The context in which output patterns are resolved.
#[derive(Debug, Clone)]
pub struct UploadContext {
    pub node_root: PathBuf,
    pub directories: TaskLayout,
    pub environment: BTreeMap<String, String>,
    /// The attempt that produced the files.
    pub producer: Option<Producer>,
    pub reader: ReadPermissions,
    /// The supplementary groups of the task's user.
    pub groups: Vec<u32>,
    /// The folder in which the task ran, if that is not its working directory. Relative patterns
    /// begin there.
    pub folder: Option<PathBuf>,
}

/// The permissions with which files are searched and read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPermissions {
    /// The worker's permissions, because the task ran as the worker.
    Worker,
    /// The permissions of the task's user.
    Task(UnixCredentials),
    /// The worker's permissions. They exceed the container's, so reading is confined to directories
    /// that the task may write.
    Container,
    /// The worker's permissions, confined to the root of a node that has an operating system.
    System,
}

impl UploadContext {
    /// Returns the task-writable directory that contains `path`, to which reading is confined;
    /// `None` if there is no such directory.
    fn writable_root(&self, path: &Path) -> Option<PathBuf> {
        let writable = [self.directories.directory.clone(), self.node_root.join("shared")];
        writable.into_iter().find(|root| is_within(path, root))
    }

    /// The folder in which relative patterns begin.
    fn pattern_root(&self) -> PathBuf {
        self.folder.clone().unwrap_or_else(|| self.directories.working())
    }

    /// Runs `work` with the task's file permissions.
    fn as_task<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        match self.reader {
            ReadPermissions::Task(credentials) => {
                acting_with_groups(credentials, &self.groups, work)?
            }
            ReadPermissions::Worker | ReadPermissions::Container | ReadPermissions::System => {
                work()
            }
        }
    }
}

/// A file and the blob it becomes.
#[derive(Debug, PartialEq, Eq)]
struct PlannedUpload {
    file: PathBuf,
    blob: String,
}

/// Uploads everything these output files match; the first failure is returned, the others are still
/// tried. If several files map to one blob, the last wins; a file that ends up in no blob is a
/// failure.
pub async fn upload_all(
    sink: &dyn UploadSink,
    files: &[&OutputFile],
    context: &UploadContext,
    retries: Retries,
) -> Option<FailureInfo> {
    let owned_files: Vec<OutputFile> = files.iter().copied().cloned().collect();
    let owned_context = context.clone();
    let prepare = move || PreparedUploads::new(&owned_files, &owned_context, &StoreRules::Batch);
    let prepared = tokio::task::spawn_blocking(prepare).await.unwrap_or_else(|error| {
        let matches = files.iter().map(|file| failed_search(file, &error)).collect();
        PreparedUploads { matches, ..PreparedUploads::default() }
    });

    let extras = StampExtras::default();
    upload_by_rules(sink, prepared, files, context, &StoreRules::Batch, extras, retries).await
}

/// Like [`upload_all`], for a task whose files may come from `--store`. `extras` go into
/// the stamps of a stored job.
pub(crate) async fn upload_by_rules(
    sink: &dyn UploadSink,
    PreparedUploads { mut logs, mut matches, mut open_files }: PreparedUploads,
    files: &[&OutputFile],
    context: &UploadContext,
    rules: &StoreRules,
    extras: StampExtras,
    retries: Retries,
) -> Option<FailureInfo> {
    let stamp = match rules {
        StoreRules::Stamped(task) => match store_rules::stamp(task, extras, files, &mut matches) {
            Ok(header) => Some(header),
            Err(failure) => {
                logs.log_error(&failure.message);
                return Some(failure);
            }
        },
        _ => None,
    };

    let mut first_failure = None;
    let mut uploaded = UploadedBlobs::default();
    for (file, OutputMatches { items, obstacles, skipped }) in files.iter().zip(matches) {
        let pattern = &file.pattern;
        let container = &file.destination.url;
        let headers = &[&file.destination.headers, stamp.as_slice()].concat();

        if items.is_empty() && obstacles.is_empty() {
            logs.log_output(&format!("no file matches `{pattern}`"));
        }
        for path in skipped {
            logs.log_output(&format!(
                "skipped `{}`, which is not a regular file",
                shortened(&path)
            ));
        }
        for obstacle in obstacles {
            let message =
                format!("`{}` was not uploaded: {}", shortened(&obstacle.path), obstacle.why);
            logs.log_error(&message);
            first_failure.get_or_insert_with(|| {
                missing_file_failure(&obstacle.path, &message).with("FilePattern", pattern.as_str())
            });
        }

        let items = uploaded.keep_last_per_blob(items).into_iter();
        let items: Vec<_> = items.map(|item| (open_files.remove(&item.file), item)).collect();
        let uploads = items.into_iter().map(|(open_file, item)| async move {
            let opened = match open_file {
                Some(opened) => opened,
                None => open_on_thread(&item.file, context).await,
            };
            let result = match opened {
                Err(error) => Err(Error::Read(error)),
                Ok(opened) => {
                    let mode = store_rules::mode_header(rules, &opened);
                    let headers = &[headers, mode.as_slice()].concat();
                    let opened = Arc::new(opened);
                    retrying(retries, || {
                        let opened = Arc::clone(&opened);
                        sink.upload(container, &item.blob, opened, headers, context.producer)
                    })
                    .await
                }
            };
            (item, result)
        });

        let mut uploads = stream::iter(uploads).buffered(CONCURRENT_UPLOADS_MAX);
        while let Some((item, result)) = uploads.next().await {
            let message =
                format!("`{}` to `{}/{}`", item.file.display(), redact_url(container), item.blob);
            match result {
                Ok(length) => {
                    logs.log_output(&format!("uploaded {message}, {length} bytes"));
                    if let Some(overwritten) = uploaded.add(container, &item) {
                        logs.log_error(&format!(
                            "the upload of {message} has replaced the earlier upload of `{}`",
                            overwritten.display()
                        ));
                    }
                }
                Err(error) => {
                    logs.log_error(&format!("could not upload {message}: {error}"));
                    first_failure.get_or_insert_with(|| {
                        store_rules::explain_conflict(rules, &error, &item.blob)
                            .unwrap_or_else(|| upload_failure(&error, container, &item.file))
                    });
                }
            }
        }
    }

    for PlannedUpload { file, blob } in uploaded.lost() {
        let message = format!(
            "another file has replaced `{}` as the blob `{blob}`, because both were uploaded under \
             that name; give each output file a different `path`",
            shortened(&file)
        );
        logs.log_error(&message);
        first_failure.get_or_insert_with(|| missing_file_failure(&file, &message));
    }

    first_failure
}

/// The results of the blocking work before the first upload. It is done in one call, because a
/// switch of threads takes longer than any of its steps.
#[derive(Default)]
pub(crate) struct PreparedUploads {
    logs: UploadLogFiles,
    /// The matches of each output file.
    matches: Vec<OutputMatches>,
    /// The first few matches. The others are opened when their turn comes.
    open_files: BTreeMap<PathBuf, io::Result<File>>,
}

impl PreparedUploads {
    /// Blocks.
    pub fn new(files: &[OutputFile], context: &UploadContext, rules: &StoreRules) -> Self {
        let logs = UploadLogFiles::open(context);
        let matches = find_all(files, context, rules)
            .unwrap_or_else(|error| files.iter().map(|file| failed_search(file, &error)).collect());

        let first = matches.iter().flat_map(|found| &found.items).take(CONCURRENT_UPLOADS_MAX);
        let open_files = first.map(|item| (item.file.clone(), open(&item.file, context))).collect();
        PreparedUploads { logs, matches, open_files }
    }
}

/// Finds the matches of each output file. Blocks.
fn find_all(
    files: &[OutputFile],
    context: &UploadContext,
    rules: &StoreRules,
) -> io::Result<Vec<OutputMatches>> {
    let inputs = if store_rules::needs_input_record(rules, files) {
        InputRecord::read(&context.directories)?
    } else {
        InputRecord::default()
    };

    let find = |file| store_rules::find(file, context, rules, &inputs);
    context.as_task(|| {
        let mut matches: Vec<OutputMatches> = files.iter().map(find).collect();
        store_rules::refuse_skipped_links(&mut matches, &context.pattern_root());
        Ok(matches)
    })
}

/// A search that fails is an obstacle of the pattern.
fn failed_search(file: &OutputFile, error: &dyn std::error::Error) -> OutputMatches {
    let why = format!("the search for matching files failed: {error}");
    let obstacle = SearchProblem { path: PathBuf::from(&file.pattern), why };
    OutputMatches { obstacles: vec![obstacle], ..OutputMatches::default() }
}

fn missing_file_failure(file: &Path, message: &str) -> FailureInfo {
    let failure =
        FailureInfo::user("FileUploadMiscError", format!("an output file is missing: {message}"));
    failure.with("FilePath", shortened(file))
}

fn shortened(path: &Path) -> String {
    truncate_middle(&path.to_string_lossy(), SHOWN_PATH_LENGTH_MAX)
}

/// Opens a file with the task's permissions. Later changes to the path do not affect the open file.
fn open(path: &Path, context: &UploadContext) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
    match context.reader {
        ReadPermissions::Container => match context.writable_root(path) {
            Some(root) => open_below(&root, path),
            None => Err(io::ErrorKind::PermissionDenied.into()),
        },
        ReadPermissions::System => {
            regular_file(system_files::open(&context.node_root, path, flags)?)
        }
        // Refuse the magic links in /proc, which would expose the worker's open files whatever the
        // thread's user is.
        ReadPermissions::Worker | ReadPermissions::Task(_) => {
            regular_file(context.as_task(|| Ok(open_without_magic(path, flags)?))?)
        }
    }
}

async fn open_on_thread(path: &Path, context: &UploadContext) -> io::Result<File> {
    let path = path.to_owned();
    let context = context.clone();
    let opened = tokio::task::spawn_blocking(move || open(&path, &context)).await;
    opened.unwrap_or_else(|join_error| Err(io::Error::other(join_error)))
}

/// Refuses all else, because the task may have replaced its file with a pipe, which would block.
fn regular_file(descriptor: OwnedFd) -> io::Result<File> {
    let file = File::from(descriptor);
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("it is no longer a regular file"))
    }
}

/// The current matches of one output pattern.
#[derive(Debug, Default, PartialEq, Eq)]
struct OutputMatches {
    items: Vec<PlannedUpload>,
    /// Paths that match, or may match, but cannot be uploaded.
    obstacles: Vec<SearchProblem>,
    /// The links, and in a stored job the folders, that a pattern of `--store`
    /// seems to name, but that are not among the items.
    skipped: Vec<PathBuf>,
}

/// The source file of each blob, by container and name, and the files whose blobs were overwritten.
#[derive(Debug, Default)]
struct UploadedBlobs {
    blobs: BTreeMap<(String, String), PathBuf>,
    replaced: Vec<PlannedUpload>,
}

impl UploadedBlobs {
    /// Keeps only the last file for each blob.
    fn keep_last_per_blob(&mut self, items: Vec<PlannedUpload>) -> Vec<PlannedUpload> {
        let mut last = BTreeMap::new();
        for PlannedUpload { file, blob } in items {
            if let Some(file) = last.insert(blob.clone(), file) {
                self.replaced.push(PlannedUpload { file, blob });
            }
        }
        last.into_iter().map(|(blob, file)| PlannedUpload { file, blob }).collect()
    }

    /// Records an upload, and returns the file whose blob it overwrote.
    fn add(
        &mut self,
        container: &str,
        PlannedUpload { file, blob }: &PlannedUpload,
    ) -> Option<PathBuf> {
        let key = (redact_url(container).to_string(), blob.clone());
        let overwritten =
            self.blobs.insert(key, file.clone()).filter(|overwritten| overwritten != file)?;
        self.replaced.push(PlannedUpload { file: overwritten.clone(), blob: blob.clone() });
        Some(overwritten)
    }

    /// Returns the files whose blobs were all overwritten by other files.
    fn lost(self) -> impl Iterator<Item = PlannedUpload> {
        let surviving: BTreeSet<PathBuf> = self.blobs.into_values().collect();
        self.replaced.into_iter().filter(move |item| !surviving.contains(&item.file))
    }
}

/// What the matches of a pattern are.
#[derive(Debug, Clone, Copy)]
enum SearchScope {
    Files,
    /// All files in the folders that match.
    Folders,
}

impl SearchScope {
    fn parse(self, text: &str, working_dir: &Path) -> FilePattern {
        let pattern = FilePattern::parse(text, working_dir);
        match self {
            SearchScope::Files => pattern,
            SearchScope::Folders => pattern.into_tree(),
        }
    }
}

fn find_in(file: &OutputFile, context: &UploadContext, scope: SearchScope) -> OutputMatches {
    let text = expand(&file.pattern, |name| context.environment.get(name).map(String::as_str));
    let pattern = scope.parse(&text, &context.pattern_root());

    // Any file that the task could read may match, even through symlinks. A container sees a
    // different file system from the worker's, so a container's matches are confined to the
    // directories shared with the node. Files elsewhere are not even named in errors.
    let shared_root = match context.reader {
        ReadPermissions::Container => match context.writable_root(&pattern.base) {
            Some(root) => Some(root.canonicalize().unwrap_or(root)),
            None => return OutputMatches::default(),
        },
        ReadPermissions::System => return system_files::find_matches(file, &text, context, scope),
        ReadPermissions::Worker | ReadPermissions::Task(_) => None,
    };

    let is_absolute_container_link = |path: &Path| {
        shared_root.is_some() && std::fs::read_link(path).is_ok_and(|target| target.is_absolute())
    };
    let found = pattern.find(&is_absolute_container_link);
    let mut matches = OutputMatches::default();

    for found in found.matches {
        let is_shared =
            |root: &PathBuf| found.path.canonicalize().is_ok_and(|real| real.starts_with(root));
        if shared_root.as_ref().is_none_or(is_shared) {
            let blob = blob_name(&file.destination.path, pattern.has_wildcard(), &found);
            matches.items.push(PlannedUpload { file: found.path, blob });
        } else {
            let why = "it is a symbolic link that points outside the directories that are mounted \
                       in the container"
                .to_owned();
            matches.obstacles.push(SearchProblem { path: found.path, why });
        }
    }

    // Report unreadable paths only inside these folders. Elsewhere they are common, and are not the
    // task's output.
    let is_task_path = |path: &Path| {
        context.folder.iter().chain([&context.node_root]).any(|folder| is_within(path, folder))
    };
    let is_pattern_base = |obstacle: &SearchProblem| obstacle.path == pattern.base;
    matches.obstacles.extend(
        found
            .obstacles
            .into_iter()
            .filter(|found| is_task_path(&found.path) || is_pattern_base(found)),
    );
    matches
}

/// Returns a matched file's blob name. `path` is a directory if it ends in a slash or the pattern
/// has wildcards, else the name itself.
fn blob_name(path: &str, wildcard: bool, found: &FileMatch) -> String {
    let is_directory = wildcard || path.ends_with('/');
    let path = path.trim_matches('/');
    match (path.is_empty(), is_directory) {
        (true, _) => found.name.clone(),
        (false, false) => path.to_owned(),
        (false, true) => format!("{path}/{}", found.name),
    }
}

fn upload_failure(error: &Error, container: &str, file: &Path) -> FailureInfo {
    let message = format!("an output file could not be uploaded: {error}");
    let failure = match error {
        Error::NotFound => FailureInfo::user("FileUploadContainerNotFound", message),
        Error::Denied(..) => FailureInfo::user("FileUploadAccessDenied", message),
        Error::Conflict(_) => FailureInfo::user("FileUploadConflict", message),
        Error::TimedOut => FailureInfo::server("FileUploadTimedOut", message),
        _ => FailureInfo::server("FileUploadMiscError", message),
    };
    let failure = match error.http_status() {
        Some(status) => failure.with("HttpStatus", status.to_string()),
        None => failure,
    };
    failure.with("FilePath", file.to_string_lossy()).with("Url", redact_url(container))
}

/// The task's upload logs, `fileuploadout.txt` and `fileuploaderr.txt`. A failure to write them
/// does not fail the task.
#[derive(Default)]
struct UploadLogFiles {
    out: Option<File>,
    err: Option<File>,
}

impl UploadLogFiles {
    fn open(context: &UploadContext) -> UploadLogFiles {
        let directory = &context.directories.directory;
        // Always create a new file; the task may have left a symlink at this path.
        let create = |name: &str| {
            let path = directory.join(name);
            let replace = |_| std::fs::remove_file(&path).and_then(|()| File::create_new(&path));
            let create = || File::create_new(&path).or_else(replace);
            context.as_task(create).ok()
        };
        UploadLogFiles { out: create("fileuploadout.txt"), err: create("fileuploaderr.txt") }
    }

    fn log_output(&mut self, line: &str) {
        let _ = self.out.as_mut().map(|file| writeln!(file, "{line}"));
    }

    fn log_error(&mut self, line: &str) {
        let _ = self.err.as_mut().map(|file| writeln!(file, "{line}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{ContainerDestination, UploadCondition};

    #[test]
    fn a_file_is_lost_if_others_replaced_it_everywhere() {
        let item = |file: &str, blob: &str| PlannedUpload { file: file.into(), blob: blob.into() };
        let lost = |rounds: &[(&str, &[(&str, &str)])]| {
            let mut uploaded = UploadedBlobs::default();
            for (container, items) in rounds {
                let items = items.iter().map(|(file, blob)| item(file, blob)).collect();
                for item in uploaded.keep_last_per_blob(items) {
                    uploaded.add(container, &item);
                }
            }
            uploaded.lost().map(|item| item.file.display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(
            lost(&[("http://h/c?sig=1", &[("/a", "x")]), ("http://h/c?sig=2", &[("/b", "x")])]),
            ["/a"]
        );
        assert_eq!(lost(&[("http://h/c", &[("/a", "x"), ("/b", "x")])]), ["/a"]);
        let none: [&str; 0] = [];
        assert_eq!(
            lost(&[("http://h/c", &[("/a", "x")]), ("http://h/other", &[("/b", "x")])]),
            none
        );
        assert_eq!(lost(&[("http://h/c", &[("/a", "x")]), ("http://h/c", &[("/a", "x")])]), none);
        let again: &[(&str, &str)] = &[("/a", "d/a"), ("/b", "d/b")];
        assert_eq!(
            lost(&[
                ("http://h/c", &[("/a", "x")]),
                ("http://h/c", &[("/b", "x")]),
                ("http://h/c", again)
            ]),
            none
        );
    }

    #[test]
    fn blobs_are_named_by_the_table() {
        let root = tempfile::tempdir().unwrap();
        let task = root.path().join("workitems/j/job-1/t");
        for path in ["stdout.txt", "stderr.txt", "wd/res/a/b.csv", "wd/out.txt", "wd/t-1.log"] {
            std::fs::create_dir_all(task.join(path).parent().unwrap()).unwrap();
            std::fs::write(task.join(path), "x").unwrap();
        }
        std::os::unix::fs::symlink("/etc/passwd", task.join("wd/escape.txt")).unwrap();
        std::os::unix::fs::symlink("../stdout.txt", task.join("wd/inner.lnk")).unwrap();
        std::os::unix::fs::symlink("/of/the/container", task.join("wd/dir")).unwrap();
        let context = UploadContext {
            node_root: root.path().to_owned(),
            directories: TaskLayout { directory: task.clone() },
            environment: [("AZ_BATCH_TASK_DIR".to_owned(), task.to_string_lossy().into_owned())]
                .into(),
            producer: None,
            reader: ReadPermissions::Worker,
            groups: Vec::new(),
            folder: None,
        };
        let check = |pattern: &str, path: &str, expected: &[&str]| {
            let file = OutputFile {
                pattern: pattern.into(),
                destination: ContainerDestination {
                    url: "http://h/c".into(),
                    path: path.into(),
                    headers: vec![],
                },
                condition: UploadCondition::TaskCompletion,
            };
            let found = find_in(&file, &context, SearchScope::Files);
            let blobs: Vec<_> = found.items.iter().map(|item| item.blob.as_str()).collect();
            assert_eq!(
                (blobs.as_slice(), found.obstacles.as_slice()),
                (expected, &[][..]),
                "{pattern} to `{path}`"
            );
        };
        check("../std*.txt", "t1", &["t1/stderr.txt", "t1/stdout.txt"]);
        check("../std*.txt", "", &["stderr.txt", "stdout.txt"]);
        check("res/**/*.csv", "x/", &["x/a/b.csv"]);
        check("out.txt", "named", &["named"]);
        check("out.txt", "", &["out.txt"]);
        check("res/a/b.csv", "", &["b.csv"]);
        check("$AZ_BATCH_TASK_DIR/wd/t-?.log", "", &["t-1.log"]);
        check("${AZ_BATCH_TASK_DIR}/stdout.txt", "", &["stdout.txt"]);
        check("*.lnk", "", &["inner.lnk"]);
        // Following the symlink is safe: the task could have copied the target itself.
        check("e*.txt", "", &["escape.txt"]);
        check("out.txt", "logs/", &["logs/out.txt"]);
        let of_container = UploadContext { reader: ReadPermissions::Container, ..context.clone() };
        for (pattern, obstacles) in
            [("e*.txt", 1), ("d*/x", 1), ("/etc/pass*", 0), ("../../other/*", 0)]
        {
            let file = OutputFile {
                pattern: pattern.into(),
                destination: ContainerDestination {
                    url: "http://h/c".into(),
                    path: String::new(),
                    headers: vec![],
                },
                condition: UploadCondition::TaskCompletion,
            };
            let found = find_in(&file, &of_container, SearchScope::Files);
            assert_eq!((found.items.len(), found.obstacles.len()), (0, obstacles), "{pattern}");
        }
    }
}
