//! The filtered, paginated table of a job's tasks, with the selected task's log beside it.

use super::address::{Address, link};
use super::jobs::{is_over, more, sense};
use super::retry::Retryable;
use super::sweep::{self, Input, SortKey};
use super::words::{self, Kind, count, maybe_moment, state};
use super::{PageRequest, files, inputs, job_failures, runs};
use lote_coordinator::api::batch::lookup::{Slice, slice};
use lote_coordinator::clock::monotonic;
use lote_coordinator::engine::Turn;
use lote_core::state::{Cluster, JobRecord, TaskCounts, TaskRecord};
use lote_types::model::{JobKey, TaskId, TaskKey, Timestamp};
use lote_types::words::duration;
use maud::{Markup, html};
use std::cmp::Ordering;
use std::time::Duration;

const ROWS: usize = 100;
/// Maximum number of tasks in a job whose table can be sorted, because sorting reads the spec of
/// every task.
const SORTED_MAX: usize = 10_000;
/// Time limit for a filtered search; the page then shows the tasks found so far.
const WITHIN: Duration = Duration::from_millis(300);

/// Which tasks a table shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskFilter {
    Of(Kind),
    /// The tasks of one failure group.
    Group(u32),
    All,
}

pub fn wanted(address: &Address, counts: &TaskCounts) -> TaskFilter {
    if let Ok(group) = address.get("group").parse() {
        return TaskFilter::Group(group);
    }

    let asked = address.get("state");
    match Kind::ALL.into_iter().find(|kind| kind.name() == asked) {
        Some(kind) => TaskFilter::Of(kind),
        None if asked == "all" => TaskFilter::All,
        None if counts.failed > 0 => TaskFilter::Of(Kind::Failed),
        None if counts.running > 0 => TaskFilter::Of(Kind::Running),
        None => TaskFilter::All,
    }
}

/// Parses two numbers joined by a dot, the usual format of a position in a paginated list.
fn pair<A: std::str::FromStr, B: std::str::FromStr>(text: &str) -> Option<(A, B)> {
    let (first, second) = text.split_once('.')?;
    Some((first.parse().ok()?, second.parse().ok()?))
}

/// Lists matching tasks after the list position `after`, using the most selective index for the
/// filter.
fn some(
    cluster: &Cluster,
    job: JobKey,
    wanted: TaskFilter,
    after: &str,
    most: usize,
) -> Slice<TaskKey> {
    let passes = |task: &&TaskRecord| match wanted {
        TaskFilter::Of(kind) => Kind::of(cluster.latest_of(job, task)).counted() == kind,
        TaskFilter::Group(_) | TaskFilter::All => true,
    };
    let key = |task: &&TaskRecord| Some(task.key);
    let by_key = |task: &&TaskRecord| task.key.to_string();

    // The indexes by task state cover a single run, so use them only if the job has no retries.
    let has_retries = cluster.runs(job).nth(1).is_some();
    let place = TaskKey(after.parse().unwrap_or(0));
    match wanted {
        TaskFilter::Group(group) => {
            slice(cluster.failed_alike(job, group, place), most, passes, by_key, key)
        }
        TaskFilter::Of(Kind::Failed) if !has_retries => {
            let by_end =
                |task: &&TaskRecord| format!("{}.{}", task.ended.unwrap_or_default().0, task.key);
            let before = pair(after).map(|(at, task)| (Timestamp(at), TaskKey(task)));
            slice(cluster.latest_failures(job, before), most, passes, by_end, key)
        }
        TaskFilter::Of(Kind::Running) if !has_retries => {
            slice(cluster.tasks_on_nodes(job, place), most, passes, by_key, key)
        }
        TaskFilter::Of(Kind::Waiting)
            if !has_retries && cluster.tasks_ready(job, Default::default()).next().is_some() =>
        {
            let by_slots = |task: &&TaskRecord| format!("{}.{}", task.slots, task.key);
            let after = pair(after).map(|(slots, task)| (slots, TaskKey(task))).unwrap_or_default();
            slice(cluster.tasks_ready(job, after), most, passes, by_slots, key)
        }
        TaskFilter::Of(_) | TaskFilter::All => {
            let (from, before) =
                pair(after).map(|(task, before)| (TaskKey(task), before)).unwrap_or_default();
            in_order(cluster, job, (from, before), most, passes)
        }
    }
}

/// Lists tasks in creation order, starting at `from`. `before` is the number of the job's tasks
/// that precede `from`.
fn in_order(
    cluster: &Cluster,
    job: JobKey,
    (from, before): (TaskKey, usize),
    most: usize,
    passes: impl Fn(&&TaskRecord) -> bool,
) -> Slice<TaskKey> {
    let total = runs::task_count(cluster, job);
    let mut seen = before;
    let mut turn = Turn::begin();
    let mut items = Vec::new();

    for task in cluster.tasks_from(from.max(cluster.first_task(job).unwrap_or_default())) {
        if seen >= total {
            break;
        }
        if items.len() == most || turn.is_over() {
            return Slice { items, next: Some(format!("{}.{seen}", task.key)) };
        }
        if runs::is_first(cluster, job, task) {
            seen += 1;
            items.extend(passes(&task).then_some(task.key));
        }
    }

    Slice { items, next: None }
}

/// Returns a page of tasks and the position at which the next page starts.
async fn found(
    ask: &PageRequest,
    job: JobKey,
    wanted: TaskFilter,
    after: &str,
) -> (Vec<TaskKey>, Option<String>) {
    let mut found = Vec::new();
    let mut after = after.to_owned();
    let began = monotonic();

    loop {
        let engine = &ask.console.api.engine;
        let next = engine.read(|cluster| some(cluster, job, wanted, &after, ROWS - found.len()));
        found.extend(next.items);
        match next.next {
            Some(place) if found.len() < ROWS && monotonic().saturating_sub(began) < WITHIN => {
                after = place
            }
            next => return (found, next),
        }
        tokio::task::yield_now().await;
    }
}

/// Returns a page of tasks in the order of the address's `sort`, and the offset of the next page.
/// Empty cells come last.
async fn sorted(
    ask: &PageRequest,
    address: &Address,
    job: JobKey,
    wanted: TaskFilter,
    now: Timestamp,
) -> (Vec<TaskKey>, Option<String>) {
    let engine = &ask.console.api.engine;
    let sort = address.get("sort");
    let column = sort.trim_start_matches('-');
    let key = |task: TaskKey| match column.parse() {
        Ok(column) => inputs::of_task(ask, task).map(|input| SortKey::of(input.cell(column))),
        Err(_) => engine.read(|cluster| {
            let task = cluster.latest_of(job, cluster.task(task)?);
            match column {
                "took" => took_ms(task, now).map(|ms| SortKey::Number(ms as f64)),
                "result" => Some(SortKey::of(&outcome(task, false))),
                _ => Some(SortKey::of(task.id.as_str())),
            }
        }),
    };

    let mut all = Vec::new();
    let mut after = Some(String::new());
    while let Some(place) = after {
        let part = engine.read(|cluster| some(cluster, job, wanted, &place, ROWS));
        all.extend(part.items.into_iter().map(|task| (key(task), task)));
        after = part.next;
        tokio::task::yield_now().await;
    }

    all.sort_by(|(one, _), (other, _)| {
        let order = one.partial_cmp(other).unwrap_or(Ordering::Equal);
        one.is_none().cmp(&other.is_none()).then(if sort == column {
            order
        } else {
            order.reverse()
        })
    });

    let from = address.get("after").parse().unwrap_or(0).min(all.len());
    let page = all.iter().skip(from).take(ROWS).map(|(_, task)| *task).collect();
    (page, (from + ROWS < all.len()).then(|| (from + ROWS).to_string()))
}

/// Renders a column's heading. If the table sorts, a click sorts by the column, and a second click
/// reverses the order.
fn heading(address: &Address, is_sortable: bool, column: &str, text: &str) -> Markup {
    let reversed = format!("-{column}");
    let (order, next) = match address.get("sort") {
        sort if sort == column => (Some("ascending"), reversed.as_str()),
        sort => ((sort == reversed).then_some("descending"), column),
    };
    html! {
        th.number[column == "took"] aria-sort=[order.filter(|_| is_sortable)] {
            @if is_sortable { a.view href=(address.with(&[("sort", next), ("after", "")])) { (text) } } @else { (text) }
        }
    }
}

/// Returns a failed task's exit code or failure code, and the state of any other task.
fn outcome(task: &TaskRecord, is_job_over: bool) -> String {
    match (Kind::of(task), &task.failure) {
        (Kind::Failed, Some(failure)) => {
            words::failure(task.exit_code, &failure.code, &failure.message)
        }
        (kind, ..) => kind.word(is_job_over).to_owned(),
    }
}

fn began(task: &TaskRecord) -> Option<Timestamp> {
    task.started.filter(|_| Kind::of(task) != Kind::Waiting)
}

fn took_ms(task: &TaskRecord, now: Timestamp) -> Option<u64> {
    Some(task.ended.unwrap_or(now).since_ms(began(task)?))
}

/// Renders the task table, and the log of the picked task.
pub async fn shown(
    ask: &PageRequest,
    address: &Address,
    job: JobKey,
    retryable: Retryable,
    now: Timestamp,
) -> (Markup, Markup) {
    let engine = &ask.console.api.engine;
    let Some(job) =
        engine.read(|cluster| Some(cluster.with_retries(cluster.job(job)?).into_owned()))
    else {
        return Default::default();
    };

    let wanted = wanted(address, &job.counts);
    let title = match wanted {
        TaskFilter::Of(Kind::Failed)
            if engine.read(|cluster| sense(cluster, &job).are_cancelled) =>
        {
            "Cancelled tasks".to_owned()
        }
        TaskFilter::Of(Kind::Failed) => "Failed tasks".to_owned(),
        TaskFilter::Group(group) => {
            let like = engine.read(|cluster| {
                let like = cluster.failure_groups(job.key).find(|(number, ..)| *number == group);
                like.map(|(_, like, _)| job_failures::result(like))
            });
            format!(
                "Tasks that failed{}",
                like.map_or_else(String::new, |like| format!(": {like}"))
            )
        }
        TaskFilter::Of(kind) => format!("Tasks: {}", kind.word(is_over(&job))),
        TaskFilter::All => "Tasks".to_owned(),
    };

    let is_sortable = engine.read(|cluster| runs::task_count(cluster, job.key)) <= SORTED_MAX;
    let wants_order = !address.get("sort").is_empty();
    let (tasks, next) = if is_sortable && wants_order {
        sorted(ask, address, job.key, wanted, now).await
    } else {
        found(ask, job.key, wanted, address.get("after")).await
    };

    let inputs: Vec<_> = tasks.iter().map(|task| inputs::of_task(ask, *task)).collect();
    let columns = sweep::columns(&inputs.iter().filter_map(Option::as_deref).collect::<Vec<_>>());

    let picked = engine.read(|cluster| {
        let asked =
            TaskId::new(address.get("task")).ok().and_then(|id| cluster.latest_task(job.key, &id));
        let mut listed =
            tasks.iter().filter_map(|task| Some(cluster.latest_of(job.key, cluster.task(*task)?)));
        // By default, show the first task that can have a log.
        asked.or_else(|| listed.find(|task| task.started.is_some())).cloned()
    });
    let name = picked
        .as_ref()
        .map(|task| inputs::name(ask, task.key, task.id.as_str()))
        .unwrap_or_default();

    let can_choose = ask.visitor.may_act && (retryable == Retryable::All || !is_over(&job));
    let (rows, panel) = engine.read(|cluster| {
        let table = Table {
            can_choose,
            address,
            cluster,
            job: &job,
            now,
            picked: picked.as_ref().map(|task| task.key),
            columns: &columns,
        };
        let rows = tasks.iter().zip(&inputs).filter_map(|(task, input)| {
            Some(table.row(cluster.latest_of(job.key, cluster.task(*task)?), input.as_deref()))
        });
        (rows.collect::<Vec<_>>(), picked.as_ref().map(|task| table.panel(task, &name)))
    });

    let heading = |column: &str, text: &str| heading(address, is_sortable, column, text);
    let list = html! {
        h2 { (title) }
        @if can_choose { (chosen(&job, retryable)) }
        @if !is_sortable && (wants_order || !columns.is_empty()) { p.note { "Only jobs of up to " (count(SORTED_MAX as u64)) " tasks can be sorted." } }
        @if !rows.is_empty() {
            table.tasks {
                thead { tr {
                    (heading("task", "Task"))
                    @for (column, text) in &columns { (heading(&column.to_string(), text)) }
                    (heading("result", "Result")) th.number { "Retries" } (heading("took", "Took")) th { "Machine" } th { "At" }
                } }
                tbody { @for row in &rows { (row) } }
            }
        } @else if next.is_some() { p { "None so far; there are more to look at." } }
        @else { p { "None." } }
        (more(address, next))
    };

    let none = || html! { p.note { "Pick a task to read its log." } };
    (list, panel.unwrap_or_else(none))
}

/// Renders the form that retries or cancels the selected tasks.
fn chosen(job: &JobRecord, retryable: Retryable) -> Markup {
    html! {
        div.choosing {
            form.deed #chosen method="post" action=(link(&["do"])) {
                input type="hidden" name="job" value=(job.id);
                label { input type="checkbox" data-all; " all of these" }
                label { "Tasks " input name="tasks" size="12" placeholder="100-150, 200" autocomplete="off"; }
                output {}
                @if retryable == Retryable::All { button name="what" value="retry-chosen" { "Retry chosen" } }
                @if !is_over(job) { button name="what" value="end-chosen" data-ask="Cancel the chosen tasks?" { "Cancel chosen" } }
            }
        }
    }
}

struct Table<'a> {
    can_choose: bool,
    address: &'a Address,
    cluster: &'a Cluster,
    job: &'a JobRecord,
    now: Timestamp,
    picked: Option<TaskKey>,
    columns: &'a [(usize, String)],
}

impl Table<'_> {
    fn result(&self, task: &TaskRecord) -> Markup {
        state(Kind::of(task).name(), &outcome(task, is_over(self.job)))
    }

    fn took(&self, task: &TaskRecord) -> Option<String> {
        took_ms(task, self.now).map(duration)
    }

    fn host(&self, task: &TaskRecord) -> Option<String> {
        Some(words::machine(self.cluster, task.last_node?))
    }

    /// The id of the job, or of the retry, in which the task runs.
    fn run_of(&self, task: &TaskRecord) -> &str {
        self.cluster.job(task.job).unwrap_or(self.job).id.as_str()
    }

    fn page_of(&self, task: &TaskRecord) -> String {
        link(&["jobs", self.run_of(task), task.id.as_str()])
    }

    fn row(&self, task: &TaskRecord, input: Option<&Input>) -> Markup {
        let id = task.id.as_str();
        html! {
            tr aria-current=[(self.picked == Some(task.key)).then_some("true")] {
                th scope="row" {
                    @if self.can_choose {
                        input.choose type="checkbox" form="chosen" name="task" value=(id) aria-label=(format!("Choose {id}")); " "
                    }
                    a.pick href=(self.address.with(&[("task", id)])) title="Its log beside" { (id) }
                    " " a.open href=(self.page_of(task)) aria-label=(format!("All about {id}")) { "›" }
                }
                @for (column, _) in self.columns { td.input { @if let Some(input) = input { (input.cell(*column)) } } }
                td { (self.result(task)) }
                td.number { (task.retry_count) }
                td.number { @if let Some(took) = self.took(task) { (took) } }
                td { @if let Some(host) = self.host(task) { (host) } }
                td { (maybe_moment(task.ended.or(began(task)))) }
            }
        }
    }

    /// Renders the selected task's log and its key facts.
    fn panel(&self, task: &TaskRecord, name: &str) -> Markup {
        html! {
            p.note data-picked=(task.id) {
                (self.result(task))
                @if let Some(took) = self.took(task) { " · " (took) }
                @if let Some(host) = self.host(task) { " · " (host) }
                " · " a href=(self.page_of(task)) { "all about it" }
            }
            (files::log(self.run_of(task), task.id.as_str(), name, Kind::of(task) == Kind::Running))
        }
    }
}
