//! Shows a job's results, up to a hundred tasks per page: a gallery of pictures with placeholders
//! for missing pictures, and a list of the other files. Each task is shown in its latest run.

use super::preview::is_picture;
use super::{
    BLOBS_MAX, ResultFile, ResultFinder, ResultLocation, RunSpan, SharedFolders, TaskResults,
    folder, list_stored_blobs, stored_folder_zip, stored_job_folder,
};
use crate::PageRequest;
use crate::file_storage::storage;
use crate::format::{DisplayState, count, error_text, state};
use crate::job_status::jobs::pagination_links;
use crate::job_status::shown_job::ShownJob;
use crate::page_url::{PageUrl, encode, link};
use crate::task_details::{retried_tasks, task_inputs};
use futures::{StreamExt, stream};
use lote_coordinator::auth::rights::Right;
use lote_coordinator::clock::monotonic;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::format::size;
use lote_types::model::{Attempt, JobKey, TaskKey, Timestamp};
use lote_types::spec::stored_job::StoredFolder;
use maud::{Markup, html};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

const PAGE_SIZE: usize = 100;
/// Maximum number of files listed per task, including its input files.
const LISTED_FILES_MAX: usize = 1_000;
/// Maximum number of files shown per task.
const FILES_PER_TASK_MAX: usize = 6;
/// Maximum number of files shown on one page.
const FILES_PER_PAGE_MAX: usize = 200;
/// Maximum number of files shown for a container in which several tasks store their results.
const SHARED_FILES_MAX: usize = 100;
/// Maximum number of concurrent requests to nodes.
const CONCURRENT_REQUESTS_MAX: usize = 64;
const CACHE_ENTRIES_MAX: usize = 5_000;
const CACHE_LIFETIME: Duration = Duration::from_secs(60);
/// Delay before retrying a node that did not answer.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A file that a page shows.
struct GalleryItem {
    file: ResultFile,
    is_picture: bool,
}

/// The result files of one task, or of a container that several tasks share.
struct Gallery {
    files: Vec<GalleryItem>,
    has_more: bool,
    is_cut: bool,
    shared: SharedFolders,
}

impl Gallery {
    async fn from_results(
        request: &PageRequest,
        mut results: TaskResults,
        limit: usize,
    ) -> Gallery {
        let has_more = results.has_more || results.files.len() > limit;
        if has_more {
            // A gallery is for pictures, so they are the last to be left out.
            results.files.sort_by_key(|file| !is_named_like_picture(&file.path));
        }
        results.files.truncate(limit);

        let files = stream::iter(results.files).map(|file| async move {
            let is_picture = is_picture(request, &file).await;
            GalleryItem { file, is_picture }
        });
        Gallery {
            files: files.buffered(CONCURRENT_REQUESTS_MAX).collect().await,
            has_more,
            is_cut: results.is_cut,
            shared: results.shared,
        }
    }

    fn filter_files(&self, are_pictures: bool) -> impl Iterator<Item = &ResultFile> {
        self.files.iter().filter(move |item| item.is_picture == are_pictures).map(|item| &item.file)
    }
}

fn is_named_like_picture(path: &str) -> bool {
    let extension = path.rsplit('.').next().unwrap_or_default().to_lowercase();
    ["png", "jpg", "jpeg", "gif", "webp"].contains(&extension.as_str())
}

/// The result files, or the reason why they cannot be listed.
type GalleryResult = Result<Gallery, String>;

struct CachedResults {
    expires_at: Duration,
    outcome: Arc<GalleryResult>,
}

/// Caches the results of ended tasks, because open pages need them twice a second. Each entry
/// records when to refresh it.
#[derive(Default)]
pub struct ResultsCache(Mutex<BTreeMap<(TaskKey, Attempt), CachedResults>>);

/// Caches the changed files of each job's folder.
#[derive(Default)]
pub struct FolderCache(Mutex<BTreeMap<JobKey, CachedResults>>);

/// The fields of a task that are copied while the state is locked.
struct GalleryTask {
    /// The key of the task's first run, which decides its place on the pages.
    position: TaskKey,
    key: (TaskKey, Attempt),
    run: JobKey,
    id: String,
    kind: DisplayState,
    run_span: Option<RunSpan>,
}

impl GalleryTask {
    fn name(&self, request: &PageRequest) -> String {
        task_inputs::name(request, self.key.0, &self.id)
    }

    fn from_first_run(cluster: &Cluster, job: JobKey, first_run: &TaskRecord) -> GalleryTask {
        let task = cluster.latest_of(job, first_run);
        let run_span = RunSpan::from_task(task);
        GalleryTask {
            position: first_run.key,
            key: (task.key, task.attempt),
            run: task.job,
            id: task.id.to_string(),
            kind: DisplayState::from_task(task),
            run_span,
        }
    }
}

/// The start of a page: the task at or after which the page begins, and the number of preceding
/// tasks.
#[derive(Clone, Copy)]
struct GalleryCursor {
    task: TaskKey,
    before: usize,
}

impl GalleryCursor {
    fn parse(text: &str) -> Option<GalleryCursor> {
        let (task, before) = text.split_once('.')?;
        Some(GalleryCursor { task: TaskKey(task.parse().ok()?), before: before.parse().ok()? })
    }

    fn encode(self) -> String {
        format!("{}.{}", self.task, self.before)
    }
}

/// Returns a page of tasks in creation order, and the start of the next page.
async fn list_tasks(
    request: &PageRequest,
    job: JobKey,
    start: GalleryCursor,
) -> (Vec<GalleryTask>, Option<GalleryCursor>) {
    let mut from = start.task;
    let mut found = Vec::new();

    let scan = request.console.api.engine.read_in_batches(|cluster, budget| {
        let remaining = retried_tasks::task_count(cluster, job).saturating_sub(start.before);
        for task in cluster.tasks_from(from) {
            if found.len() == remaining.min(PAGE_SIZE) {
                return ControlFlow::Break(found.len() < remaining);
            }

            from = TaskKey(task.key.0 + 1);
            if retried_tasks::is_first_run(cluster, job, task) {
                found.push(GalleryTask::from_first_run(cluster, job, task));
            }
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(false)
    });

    let has_more = scan.await;
    let next = GalleryCursor { task: from, before: start.before + found.len() };
    (found, has_more.then_some(next))
}

/// Returns a task's results; `None` if the task has not ended.
async fn fetch_results(
    request: &PageRequest,
    finder: &ResultFinder<'_>,
    task: &GalleryTask,
) -> Option<Arc<GalleryResult>> {
    let now = monotonic();
    let run_span = task.run_span?;
    // All visitors share the cache, so their rights are checked first.
    if let Err(refusal) = finder.run_id(task.run) {
        return Some(Arc::new(Err(error_text(&refusal))));
    }

    let cached =
        |cached: &CachedResults| (now < cached.expires_at).then(|| Arc::clone(&cached.outcome));
    if let Some(outcome) = request.console.results.0.lock().get(&task.key).and_then(cached) {
        return Some(outcome);
    }

    let outcome = match finder.find(task.run, &task.id, run_span, LISTED_FILES_MAX).await {
        Ok(found) => Ok(Gallery::from_results(request, found, FILES_PER_TASK_MAX).await),
        Err(error) => Err(error_text(&error)),
    };

    let expires_at = now + if outcome.is_ok() { CACHE_LIFETIME } else { RETRY_DELAY };
    let outcome = Arc::new(outcome);
    let mut cached = request.console.results.0.lock();
    if cached.len() >= CACHE_ENTRIES_MAX {
        cached.clear();
    }
    cached.insert(task.key, CachedResults { expires_at, outcome: Arc::clone(&outcome) });
    Some(outcome)
}

/// Returns the URL of the page that shows a result file.
fn file_page_url(file: &ResultFile) -> String {
    match &file.location {
        ResultLocation::Task { job, task } => {
            format!("{}?file={}#file", link(&["jobs", job, task]), encode(&file.path))
        }
        ResultLocation::Container(container) => {
            format!(
                "{}?container={}&blob={}",
                link(&["storage"]),
                encode(container),
                encode(&file.path)
            )
        }
        ResultLocation::Folder { .. } => format!("{}?show=yes", file.url()),
    }
}

/// The folder that has all these files, with its last slash.
fn common_folder<'a>(names: &[&'a str]) -> &'a str {
    let first = names.first().copied().unwrap_or_default();
    let mut folders = first.rmatch_indices('/').map(|(slash, _)| &first[..=slash]);
    folders.find(|folder| names.iter().all(|name| name.starts_with(folder))).unwrap_or_default()
}

fn render_picture(file: &ResultFile, caption: &str, source_name: &str, is_input: bool) -> Markup {
    html! {
        figure {
            a href=(file_page_url(file)) {
                img src=(format!("{}?show=yes", file.url()))
                    alt=(format!("{} of {source_name}", file.name()))
                    loading="lazy";
            }
            figcaption { @if is_input { (source_name) br; } (caption) }
        }
    }
}

/// Renders a placeholder for a task without a picture.
fn render_placeholder(
    request: &PageRequest,
    job: &ShownJob,
    run_id: &str,
    task: &GalleryTask,
    is_missing: bool,
) -> Markup {
    let text = match task.kind {
        _ if is_missing => "files missing",
        DisplayState::Done => "no picture",
        kind => kind.label(job.view.is_over()),
    };
    html! {
        figure {
            a.gap href=(link(&["jobs", run_id, &task.id])) {
                (state(task.kind.name(), text))
            }
            figcaption { (task.name(request)) }
        }
    }
}

fn render_other_file(file: &ResultFile, source_name: Option<&str>) -> Markup {
    html! {
        li {
            @if let Some(source_name) = source_name { (source_name) " › " }
            a href=(file_page_url(file)) { (file.name()) } " " span.note { (size(file.length)) }
        }
    }
}

/// Finds the files of a job's folder that changed between its first start and its end.
async fn fetch_folder_results(
    request: &PageRequest,
    job: &ShownJob,
    path: &str,
) -> Option<Arc<GalleryResult>> {
    let now = monotonic();
    let cache = &request.console.folder_results.0;
    if let Some(cached) = cache.lock().get(&job.key).filter(|cached| now < cached.expires_at) {
        return Some(Arc::clone(&cached.outcome));
    }

    let span = request.console.api.engine.read(|cluster| {
        let tasks = cluster.tasks_of(job.key, None).take(PAGE_SIZE);
        let from = tasks.filter_map(|task| task.started).min()?;
        let until =
            job.view.ended.map(Timestamp).unwrap_or_else(request.console.api.clock.as_ref());
        Some(RunSpan { from, until })
    })?;
    let outcome = Arc::new(match folder::find_changed(job.id(), path, span).await {
        Ok(found) => Ok(Gallery::from_results(request, found, SHARED_FILES_MAX).await),
        Err(error) => Err(error.to_string()),
    });

    let mut cache = cache.lock();
    cache.retain(|_, cached| now < cached.expires_at);
    cache.insert(
        job.key,
        CachedResults { expires_at: now + RETRY_DELAY, outcome: Arc::clone(&outcome) },
    );
    Some(outcome)
}

/// Renders the results of a job that runs in its user's folder.
async fn render_folder(request: &PageRequest, job: &ShownJob, path: &str) -> Markup {
    if !folder::is_readable(request) {
        return html! {
            p { "This job runs in " code { (path) } ". The console does not list files there." }
        };
    }

    let outcome = fetch_folder_results(request, job, path).await;
    html! {
        @match outcome.as_deref() {
            None => p { "This job runs in " code { (path) } ". The job has not started yet." },
            Some(Err(reason)) => p.warning { code { (path) } " cannot be listed: " (reason) },
            Some(Ok(gallery)) => {
                @if gallery.files.is_empty() {
                    p { "No file in " code { (path) } " was last changed while this job ran." }
                } @else {
                    p {
                        "These files in " code { (path) } " were last changed while this job ran. "
                        "Other programs may have written some of them."
                    }
                    (render_files(gallery, path))
                }
                @if gallery.has_more {
                    p.note { "Only the newest " (SHARED_FILES_MAX) " are shown." }
                }
                @if gallery.is_cut {
                    p.note {
                        "Only the first " (count(folder::EXAMINED_MAX as u64))
                        " files of the folder were searched."
                    }
                }
            }
        }
    }
}

/// Renders the first files in the folder that has a stored job's results.
async fn render_stored_folder(request: &PageRequest, folder: &StoredFolder) -> Markup {
    let StoredFolder { container, prefix } = folder;
    let path = folder.to_string();
    if !request.has_container_right(Right::Read, container) {
        return html! { p.warning { "You may not read " code { (path) } ", which has the results." } };
    }

    // The container does not exist if it has been deleted, and then has no results.
    let (blobs, next) = storage::list_batch(request, container, prefix, "").unwrap_or_default();
    let to_result = |(name, length)| {
        ResultFile::new(ResultLocation::Container(container.clone()), name, length)
    };
    let files = blobs.into_iter().map(to_result).collect();
    let found = TaskResults { files, has_more: next.is_some(), ..TaskResults::default() };
    let gallery = Gallery::from_results(request, found, SHARED_FILES_MAX).await;

    let storage_page =
        format!("{}?container={}&below={}", link(&["storage"]), encode(container), encode(prefix));
    html! {
        div.head {
            h2 { "Result files" }
            @if !gallery.files.is_empty() {
                a.button href=(stored_folder_zip::url(container, prefix)) {
                    "Download all as a zip"
                }
            }
        }
        @if gallery.files.is_empty() {
            p { code { (path) } " has no files. A task's results appear here when it has ended." }
        } @else {
            p {
                "The results are in " a href=(storage_page) { code { (path) } } "."
                @if gallery.has_more { " Only the first " (SHARED_FILES_MAX) " are shown here." }
            }
            (render_files(&gallery, &path))
        }
    }
}

/// Renders the pictures and the other files that are in one place.
fn render_files(gallery: &Gallery, place: &str) -> Markup {
    let names: Vec<&str> = gallery.filter_files(true).map(ResultFile::name).collect();
    let folder = common_folder(&names);
    html! {
        div.sheet {
            @for listed in gallery.filter_files(true) {
                (render_picture(listed, &listed.name()[folder.len()..], place, false))
            }
        }
        ul.files {
            @for listed in gallery.filter_files(false) { (render_other_file(listed, None)) }
        }
    }
}

/// The index of the first task that does not fit on the page.
fn find_overflow(outcomes: &[Option<Arc<GalleryResult>>]) -> Option<usize> {
    let files = |outcome: &Option<Arc<GalleryResult>>| match outcome.as_deref() {
        Some(Ok(gallery)) => gallery.files.len(),
        _ => 0,
    };
    let mut sum = 0;
    outcomes.iter().position(|outcome| {
        sum += files(outcome);
        sum > FILES_PER_PAGE_MAX
    })
}

pub async fn render(request: &PageRequest, address: &PageUrl, job: &ShownJob) -> Markup {
    if let Some(folder) = stored_job_folder(request, job.key) {
        return render_stored_folder(request, &folder).await;
    }

    let first_task = || {
        request.console.api.engine.read(|cluster| cluster.first_task(job.key)).unwrap_or_default()
    };
    let start = GalleryCursor::parse(address.get("after"))
        .unwrap_or_else(|| GalleryCursor { task: first_task(), before: 0 });
    let (mut tasks, mut next) = list_tasks(request, job.key, start).await;

    let finder = ResultFinder::new(request, job.id(), job.key);
    let outcomes = stream::iter(&tasks)
        .map(|task| fetch_results(request, &finder, task))
        .buffered(CONCURRENT_REQUESTS_MAX);
    let outcomes: Vec<Option<Arc<GalleryResult>>> = outcomes.collect().await;
    if let Some(end) = find_overflow(&outcomes) {
        next = Some(GalleryCursor { task: tasks[end].position, before: start.before + end });
        tasks.truncate(end);
    }

    let mut galleries = Vec::new();
    let mut missing = Vec::new();
    for (task, outcome) in tasks.iter().zip(&outcomes) {
        let gallery = match outcome.as_deref() {
            Some(Err(reason)) => {
                missing.push(reason);
                None
            }
            Some(Ok(gallery)) => Some(gallery),
            None => None,
        };
        galleries.push((task, gallery));
    }

    let shared_galleries = collect_shared(request, &galleries).await;
    let listed = || galleries.iter().filter_map(|(task, gallery)| Some((*task, (*gallery)?)));
    let has_pictures = listed().any(|(_, gallery)| gallery.filter_files(true).next().is_some());
    let has_others = listed().any(|(_, gallery)| gallery.filter_files(false).next().is_some());
    let is_empty = !has_pictures && !has_others && shared_galleries.is_empty();
    let is_cut = listed().any(|(_, gallery)| gallery.is_cut)
        || shared_galleries.iter().any(|(_, gallery)| gallery.is_cut);
    let folder_results = match folder::of_job(request, job.id()).filter(|_| is_empty) {
        Some(path) => Some(render_folder(request, job, &path).await),
        None => None,
    };

    html! {
        div.head {
            h2 { "Result files" }
            @if !is_empty || next.is_some() {
                a.button href=(link(&["zip", job.id()])) { "Download all as a zip" }
            }
        }
        @if let Some(reason) = missing.first() {
            p.warning {
                "Files of " (count(missing.len() as u64)) " of these tasks are missing. " (reason)
            }
        }
        @if is_cut {
            p.warning {
                "Files may be missing, because only the first " (count(BLOBS_MAX as u64))
                " files of a container's folder are searched. "
                code { "lote storage ls" } " lists them all."
            }
        }
        @if let Some(folder_results) = &folder_results { (folder_results) }
        @else if is_empty && missing.is_empty() && !is_cut {
            @if job.view.is_over() || tasks.iter().all(|task| task.run_span.is_some()) {
                p { "These tasks left no files in their working directories." }
            } @else { p { "No files yet. The files of a task appear here when it has ended." } }
        }
        @if has_pictures {
            div.sheet {
                @for (task, gallery) in &galleries {
                    @let pictures: Vec<&ResultFile> =
                        gallery.iter().flat_map(|gallery| gallery.filter_files(true)).collect();
                    @for listed in &pictures {
                        (render_picture(
                            listed,
                            listed.name(),
                            &task.name(request),
                            task_inputs::for_task(request, task.key.0).is_some()
                        ))
                    }
                    @if pictures.is_empty() {
                        (render_placeholder(
                            request,
                            job,
                            finder.run_id(task.run).unwrap_or(job.id()),
                            task,
                            gallery.is_none() && task.run_span.is_some()
                        ))
                    }
                }
            }
        }
        @if has_others {
            @if has_pictures { h2 { "Other files" } }
            ul.files {
                @for (task, gallery) in listed() {
                    @for listed in gallery.filter_files(false) {
                        (render_other_file(listed, Some(&task.name(request))))
                    }
                }
            }
        }
        @if listed().any(|(_, gallery)| gallery.has_more) {
            p.note {
                "This page shows " (FILES_PER_TASK_MAX)
                " files of each task. The task's own page lists more, and the zip file contains \
                 all of them."
            }
        }
        @for (container, gallery) in &shared_galleries {
            h2 { "Files stored by several tasks in " (container) }
            (render_files(gallery, container))
            @if gallery.has_more {
                p.note {
                    "Only the first " (SHARED_FILES_MAX)
                    " are shown; the zip file contains all of them."
                }
            }
        }
        (pagination_links(address, next.map(GalleryCursor::encode)))
    }
}

/// Files that several of these tasks have stored in the same place. Which task stored which file is
/// not known.
async fn collect_shared(
    request: &PageRequest,
    galleries: &[(&GalleryTask, Option<&Gallery>)],
) -> Vec<(String, Gallery)> {
    let mut spans: BTreeMap<&(String, String), RunSpan> = BTreeMap::new();
    for (task, gallery) in galleries {
        let Some(gallery) = gallery else { continue };
        let Some(run_span) = task.run_span else { continue };
        for folder in &gallery.shared {
            let span = spans.entry(folder).or_insert(run_span);
            *span = span.merge(run_span);
        }
    }

    let mut shared_galleries = Vec::new();
    for ((container, prefix), span) in spans {
        let listed = list_stored_blobs(request, container, prefix, Some(span));
        let to_file = |(path, length)| {
            ResultFile::new(ResultLocation::Container(container.clone()), path, length)
        };
        let files = listed.blobs.into_iter().map(to_file).collect();
        let found = TaskResults { files, is_cut: listed.is_cut, ..TaskResults::default() };
        if !found.files.is_empty() || found.is_cut {
            shared_galleries.push((
                container.clone(),
                Gallery::from_results(request, found, SHARED_FILES_MAX).await,
            ));
        }
    }
    shared_galleries
}
