//! Shows a job's results, up to a hundred tasks per page: a gallery of pictures with placeholders
//! for missing pictures, and a list of the other files.

use super::look::is_picture;
use super::{Finder, Made, ResultLocation, Shared, Span, TaskResults, stored};
use crate::address::{Address, encoded, link};
use crate::jobs::{is_over, more};
use crate::words::{Kind, count, state};
use crate::{PageRequest, inputs};
use futures::{StreamExt, stream};
use lote_coordinator::clock::monotonic;
use lote_core::state::{JobRecord, TaskRecord};
use lote_types::model::{Attempt, JobKey, TaskKey};
use lote_types::words::size;
use maud::{Markup, html};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

const TASKS: usize = 100;
/// Maximum number of files listed per task, including its input files.
const LOOKED_AT: usize = 1_000;
/// Maximum number of files shown per task.
const EACH: usize = 6;
/// Maximum number of files shown on one page.
const FILES: usize = 200;
/// Maximum number of files shown for a container in which several tasks store their results.
const SHARED: usize = 100;
/// Maximum number of concurrent requests to nodes.
const AT_ONCE: usize = 64;
const KEPT_MAX: usize = 5_000;
const KEPT_FOR: Duration = Duration::from_secs(60);
/// Delay before retrying a node that did not answer.
const ASKED_AGAIN: Duration = Duration::from_secs(5);

/// A file that a page shows.
struct Shown {
    made: Made,
    is_picture: bool,
}

/// The result files of one task, or of a container that several tasks share.
struct Sheet {
    files: Vec<Shown>,
    has_more: bool,
    shared: Shared,
}

impl Sheet {
    async fn of(ask: &PageRequest, mut found: TaskResults, most: usize) -> Sheet {
        let has_more = found.has_more || found.files.len() > most;
        found.files.truncate(most);
        let files = stream::iter(found.files).map(|made| async move {
            let is_picture = is_picture(ask, &made).await;
            Shown { made, is_picture }
        });
        Sheet { files: files.buffered(AT_ONCE).collect().await, has_more, shared: found.shared }
    }

    fn only(&self, are_pictures: bool) -> impl Iterator<Item = &Made> {
        self.files.iter().filter(move |file| file.is_picture == are_pictures).map(|file| &file.made)
    }
}

/// The result files, or the reason why they cannot be listed.
type Outcome = Result<Sheet, String>;

struct CachedResults {
    until: Duration,
    outcome: Arc<Outcome>,
}

/// Caches the results of ended tasks, because open pages need them twice a second. Each entry
/// records when to refresh it.
#[derive(Default)]
pub struct ResultsCache(Mutex<BTreeMap<(TaskKey, Attempt), CachedResults>>);

/// The fields of a task that are copied while the state is locked.
struct Seen {
    key: (TaskKey, Attempt),
    id: String,
    kind: Kind,
    ran: Option<Span>,
}

impl Seen {
    fn name(&self, ask: &PageRequest) -> String {
        inputs::name(ask, self.key.0, &self.id)
    }

    fn of(task: &TaskRecord) -> Seen {
        let ran = Span::of(task);
        Seen { key: (task.key, task.attempt), id: task.id.to_string(), kind: Kind::of(task), ran }
    }
}

/// The start of a page: the task at or after which the page begins, and the number of preceding
/// tasks.
#[derive(Clone, Copy)]
struct Begin {
    task: TaskKey,
    before: usize,
}

impl Begin {
    fn parse(text: &str) -> Option<Begin> {
        let (task, before) = text.split_once('.')?;
        Some(Begin { task: TaskKey(task.parse().ok()?), before: before.parse().ok()? })
    }

    fn text(self) -> String {
        format!("{}.{}", self.task, self.before)
    }
}

/// Returns a page of tasks in creation order, and the start of the next page.
async fn tasks(ask: &PageRequest, job: JobKey, begin: Begin) -> (Vec<Seen>, Option<Begin>) {
    let mut from = begin.task;
    let mut found = Vec::new();

    let looking = ask.console.api.engine.by_turns(|cluster, turn| {
        let all = cluster.task_count(job).saturating_sub(begin.before);
        for task in cluster.tasks_from(from) {
            if found.len() == all.min(TASKS) {
                return ControlFlow::Break(found.len() < all);
            }

            from = TaskKey(task.key.0 + 1);
            if task.job == job {
                found.push(Seen::of(task));
            }
            if turn.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(false)
    });

    let has_more = looking.await;
    let next = Begin { task: from, before: begin.before + found.len() };
    (found, has_more.then_some(next))
}

/// Returns a task's results; `None` if the task has not ended.
async fn outcome(ask: &PageRequest, finder: &Finder<'_>, task: &Seen) -> Option<Arc<Outcome>> {
    let now = monotonic();
    let ran = task.ran?;
    let known = |known: &CachedResults| (now < known.until).then(|| Arc::clone(&known.outcome));
    if let Some(outcome) = ask.console.made.0.lock().get(&task.key).and_then(known) {
        return Some(outcome);
    }

    let outcome = match finder.find(&task.id, ran, LOOKED_AT).await {
        Ok(found) => Ok(Sheet::of(ask, found, EACH).await),
        Err(error) => Err(error.text()),
    };

    let until = now + if outcome.is_ok() { KEPT_FOR } else { ASKED_AGAIN };
    let outcome = Arc::new(outcome);
    let mut known = ask.console.made.0.lock();
    if known.len() >= KEPT_MAX {
        known.clear();
    }
    known.insert(task.key, CachedResults { until, outcome: Arc::clone(&outcome) });
    Some(outcome)
}

/// Returns the URL of the page that shows a result file.
fn page_of(made: &Made) -> String {
    match &made.place {
        ResultLocation::Task { job, task } => {
            format!("{}?file={}#file", link(&["jobs", job, task]), encoded(&made.path))
        }
        ResultLocation::Container(container) => {
            format!(
                "{}?container={}&blob={}",
                link(&["storage"]),
                encoded(container),
                encoded(&made.path)
            )
        }
    }
}

fn picture(made: &Made, of: &str, is_input: bool) -> Markup {
    html! {
        figure {
            a href=(page_of(made)) { img src=(format!("{}?show=yes", made.url())) alt=(format!("{} of {of}", made.name())) loading="lazy"; }
            figcaption { @if is_input { (of) br; } (made.name()) }
        }
    }
}

/// Renders a placeholder for a task without a picture.
fn gap(ask: &PageRequest, job: &JobRecord, task: &Seen, is_missing: bool) -> Markup {
    let text = match task.kind {
        _ if is_missing => "files missing",
        Kind::Done => "no picture",
        kind => kind.word(is_over(job)),
    };
    html! {
        figure {
            a.gap href=(link(&["jobs", job.id.as_str(), &task.id])) { (state(task.kind.name(), text)) }
            figcaption { (task.name(ask)) }
        }
    }
}

fn other(made: &Made, of: Option<&str>) -> Markup {
    html! {
        li {
            @if let Some(of) = of { (of) " › " }
            a href=(page_of(made)) { (made.name()) } " " span.note { (size(made.length)) }
        }
    }
}

/// Returns the user's folder in which a task runs instead of its working directory.
fn own_folder(ask: &PageRequest, task: TaskKey) -> Option<String> {
    ask.console.api.engine.task_spec(ask.visitor.caller.account, task).ok()??.process?.folder
}

/// The index of the first task that does not fit on the page.
fn full(outcomes: &[Option<Arc<Outcome>>]) -> Option<usize> {
    let files = |outcome: &Option<Arc<Outcome>>| match outcome.as_deref() {
        Some(Ok(sheet)) => sheet.files.len(),
        _ => 0,
    };
    let mut sum = 0;
    outcomes.iter().position(|outcome| {
        sum += files(outcome);
        sum > FILES
    })
}

pub async fn shown(ask: &PageRequest, address: &Address, job: JobKey) -> Markup {
    let Some(job) = ask.console.api.engine.read(|cluster| cluster.job(job).cloned()) else {
        return html! {};
    };

    let first =
        || ask.console.api.engine.read(|cluster| cluster.first_task(job.key)).unwrap_or_default();
    let begin =
        Begin::parse(address.get("after")).unwrap_or_else(|| Begin { task: first(), before: 0 });
    let (mut tasks, mut next) = tasks(ask, job.key, begin).await;

    let finder = Finder::new(ask, job.id.as_str(), job.key);
    let outcomes = stream::iter(&tasks).map(|task| outcome(ask, &finder, task)).buffered(AT_ONCE);
    let outcomes: Vec<Option<Arc<Outcome>>> = outcomes.collect().await;
    if let Some(end) = full(&outcomes) {
        next = Some(Begin { task: tasks[end].key.0, before: begin.before + end });
        tasks.truncate(end);
    }

    let mut sheets = Vec::new();
    let mut missing = Vec::new();
    for (task, outcome) in tasks.iter().zip(&outcomes) {
        let sheet = match outcome.as_deref() {
            Some(Err(why)) => {
                missing.push(why);
                None
            }
            Some(Ok(sheet)) => Some(sheet),
            None => None,
        };
        sheets.push((task, sheet));
    }

    let together = together(ask, &sheets).await;
    let made = || sheets.iter().filter_map(|(task, sheet)| Some((*task, (*sheet)?)));
    let has_pictures = made().any(|(_, sheet)| sheet.only(true).next().is_some());
    let has_others = made().any(|(_, sheet)| sheet.only(false).next().is_some());
    let later: Vec<_> = ask
        .console
        .api
        .engine
        .read(|cluster| cluster.runs(job.key).skip(1).map(|run| run.id.clone()).collect());
    let is_empty = !has_pictures && !has_others && together.is_empty();

    html! {
        div.head {
            h2 { "Result files" }
            @if !is_empty || next.is_some() { a.button href=(link(&["zip", job.id.as_str()])) { "Download all as a zip" } }
        }
        @if !later.is_empty() {
            p { "These files are from the first run. Later runs have their own:"
                @for run in &later { " " a href=(Address::at(&["jobs", run.as_str()]).with(&[("view", "results")])) { (run) } } }
        }
        @if let Some(why) = missing.first() {
            p.warning { "Files of " (count(missing.len() as u64)) " of these tasks are missing. " (why) }
        }
        @if is_empty && missing.is_empty() {
            @if let Some(folder) = own_folder(ask, first()) { p { "This job runs in " code { (folder) } ". The console does not list files there." } }
            @else if is_over(&job) || tasks.iter().all(|task| task.ran.is_some()) { p { "These tasks left no files in their working directories." } }
            @else { p { "No files yet. The files of a task appear here when it has ended." } }
        }
        @if has_pictures {
            div.sheet {
                @for (task, sheet) in &sheets {
                    @let pictures: Vec<&Made> = sheet.iter().flat_map(|sheet| sheet.only(true)).collect();
                    @for made in &pictures { (picture(made, &task.name(ask), inputs::of_task(ask, task.key.0).is_some())) }
                    @if pictures.is_empty() { (gap(ask, &job, task, sheet.is_none() && task.ran.is_some())) }
                }
            }
        }
        @if has_others {
            h2 { "Other files" }
            ul.files { @for (task, sheet) in made() { @for made in sheet.only(false) { (other(made, Some(&task.name(ask)))) } } }
        }
        @if made().any(|(_, sheet)| sheet.has_more) {
            p.note { "This page shows " (EACH) " files of each task. A task's page lists more, and the zip contains all." }
        }
        @for (container, sheet) in &together {
            h2 { "Stored by several tasks in " (container) }
            div.sheet { @for made in sheet.only(true) { (picture(made, container, false)) } }
            ul.files { @for made in sheet.only(false) { (other(made, None)) } }
            @if sheet.has_more { p.note { "Only the first " (SHARED) " are shown; the zip contains all." } }
        }
        (more(address, next.map(Begin::text)))
    }
}

/// Files that several of these tasks have stored in the same place. Which task stored which file is
/// not known.
async fn together(ask: &PageRequest, sheets: &[(&Seen, Option<&Sheet>)]) -> Vec<(String, Sheet)> {
    let mut places: BTreeMap<&(String, String), Span> = BTreeMap::new();
    for (task, sheet) in sheets {
        let (Some(sheet), Some(ran)) = (sheet, task.ran) else { continue };
        for place in &sheet.shared {
            let span = places.entry(place).or_insert(ran);
            *span = span.with(ran);
        }
    }

    let mut together = Vec::new();
    for ((container, prefix), span) in places {
        let files = stored(ask, container, prefix, Some(span)).into_iter();
        let made =
            |(path, length)| Made::new(ResultLocation::Container(container.clone()), path, length);
        let found = TaskResults { files: files.map(made).collect(), ..TaskResults::default() };
        if !found.files.is_empty() {
            together.push((container.clone(), Sheet::of(ask, found, SHARED).await));
        }
    }
    together
}
