//! The filtered, paginated table of a job's tasks, with the selected task's log beside it.

use super::shown_tasks::ShownTasks;
use super::sweep_columns::{self, SortKey, TaskInput};
use super::task_files::LogState;
use crate::PageRequest;
use crate::format::{self, DisplayState, count, optional_timestamp, state};
use crate::job_control::retry::Retryable;
use crate::job_status::job_failures;
use crate::job_status::jobs::pagination_links;
use crate::job_status::shown_job::ShownJob;
use crate::page_url::{PageUrl, link};
use crate::task_details::{last_lines, retried_tasks, task_files, task_inputs};
use lote_api::task_details::task_views::TaskView;
use lote_api::wording;
use lote_coordinator::api::batch::lookup::{ListSlice, collect_slice};
use lote_coordinator::api::native::task_details::task_views::view_for_caller;
use lote_coordinator::clock::monotonic;
use lote_coordinator::engine::ReadBudget;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::format::duration;
use lote_types::model::{JobKey, TaskId, TaskKey, Timestamp};
use maud::{Markup, html};
use std::cmp::Ordering;
use std::time::Duration;

const PAGE_SIZE: usize = 100;
/// Maximum number of tasks in a job whose table can be sorted, because sorting reads the spec of
/// every task.
const SORTABLE_TASKS_MAX: usize = 10_000;
/// The name of the column with each task's last line of output.
const LAST_LINE_COLUMN: &str = "line";
/// Beside the log, a longer last line takes the room of the table's minor columns.
const SHORT_LINE_MAX: usize = 20;
/// Time limit for a filtered search; the page then shows the tasks found so far.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(300);

/// Which tasks a table shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskFilter {
    State(DisplayState),
    /// The tasks of one failure group.
    Group(u32),
    All,
}

/// Reads the filter in an address.
pub fn parse_filter(address: &PageUrl, cluster: &Cluster, job: &ShownJob) -> TaskFilter {
    // A group disappears when its tasks are retried.
    if let Ok(group) = address.get("group").parse()
        && cluster.failure_groups(job.key).any(|(number, ..)| number == group)
    {
        return TaskFilter::Group(group);
    }

    let state_name = address.get("state");
    match DisplayState::ALL.into_iter().find(|kind| kind.name() == state_name) {
        Some(kind) => TaskFilter::State(kind),
        None if state_name == "all" => TaskFilter::All,
        None if job.tally().failed() > 0 => TaskFilter::State(DisplayState::Failed),
        None if job.view.running > 0 => TaskFilter::State(DisplayState::Running),
        None => TaskFilter::All,
    }
}

/// Parses two numbers joined by a dot, the usual format of a position in a paginated list.
fn parse_pair<A: std::str::FromStr, B: std::str::FromStr>(text: &str) -> Option<(A, B)> {
    let (first, second) = text.split_once('.')?;
    Some((first.parse().ok()?, second.parse().ok()?))
}

/// Lists matching tasks after the list position `after`, using the most selective index for the
/// filter.
fn list_matching(
    request: &PageRequest,
    cluster: &Cluster,
    job: JobKey,
    filter: TaskFilter,
    after: &str,
    limit: usize,
) -> ListSlice<TaskKey> {
    let is_match = |task: &&TaskRecord| match filter {
        TaskFilter::State(kind) => DisplayState::from_task(cluster.latest_of(job, task)) == kind,
        TaskFilter::Group(_) | TaskFilter::All => true,
    };
    let key = |task: &&TaskRecord| Some(task.key);
    let by_key = |task: &&TaskRecord| task.key.to_string();

    // The indexes by task state cover a single run, so use them only if the job has no retries.
    let has_retries = cluster.runs(job).nth(1).is_some();
    let cursor = TaskKey(after.parse().unwrap_or(0));
    match filter {
        TaskFilter::Group(group) => collect_slice(
            cluster.tasks_in_failure_group(job, group, cursor),
            limit,
            is_match,
            by_key,
            key,
        ),
        TaskFilter::State(DisplayState::Failed | DisplayState::Cancelled) if !has_retries => {
            let by_end =
                |task: &&TaskRecord| format!("{}.{}", task.ended.unwrap_or_default().0, task.key);
            let before = parse_pair(after).map(|(at, task)| (Timestamp(at), TaskKey(task)));
            collect_slice(cluster.latest_failures(job, before), limit, is_match, by_end, key)
        }
        TaskFilter::State(DisplayState::Running) if !has_retries => {
            collect_slice(cluster.tasks_on_nodes(job, cursor), limit, is_match, by_key, key)
        }
        TaskFilter::State(DisplayState::Waiting)
            if !has_retries && cluster.tasks_ready(job, Default::default()).next().is_some() =>
        {
            let by_slots = |task: &&TaskRecord| format!("{}.{}", task.slots, task.key);
            let after =
                parse_pair(after).map(|(slots, task)| (slots, TaskKey(task))).unwrap_or_default();
            collect_slice(cluster.tasks_ready(job, after), limit, is_match, by_slots, key)
        }
        TaskFilter::State(_) | TaskFilter::All => {
            let (from, before) =
                parse_pair(after).map(|(task, before)| (TaskKey(task), before)).unwrap_or_default();
            let shown = request.console.former_tasks.shown(cluster, job);
            list_in_creation_order(cluster, job, &shown, from, before, limit, is_match)
        }
    }
}

/// Lists tasks in creation order, starting at `from`. `before` is the number of the job's tasks
/// that precede `from`.
fn list_in_creation_order(
    cluster: &Cluster,
    job: JobKey,
    shown: &ShownTasks,
    from: TaskKey,
    before: usize,
    limit: usize,
    is_match: impl Fn(&&TaskRecord) -> bool,
) -> ListSlice<TaskKey> {
    let total = shown.count(cluster);
    let mut seen = before;
    let mut budget = ReadBudget::begin();
    let mut items = Vec::new();

    for task in cluster.tasks_from(from.max(cluster.first_task(job).unwrap_or_default())) {
        if seen >= total {
            break;
        }
        if items.len() == limit || budget.is_over() {
            return ListSlice { items, next: Some(format!("{}.{seen}", task.key)) };
        }
        if shown.includes(cluster, task) {
            seen += 1;
            items.extend(is_match(&task).then_some(task.key));
        }
    }

    ListSlice { items, next: None }
}

/// Returns a page of tasks and the position at which the next page starts.
async fn find_page(
    request: &PageRequest,
    job: JobKey,
    filter: TaskFilter,
    after: &str,
) -> (Vec<TaskKey>, Option<String>) {
    let mut tasks = Vec::new();
    let mut after = after.to_owned();
    let started = monotonic();

    loop {
        let engine = &request.console.api.engine;
        let batch = engine.read(|cluster| {
            list_matching(request, cluster, job, filter, &after, PAGE_SIZE - tasks.len())
        });
        tasks.extend(batch.items);
        match batch.next {
            Some(cursor)
                if tasks.len() < PAGE_SIZE
                    && monotonic().saturating_sub(started) < SEARCH_TIMEOUT =>
            {
                after = cursor
            }
            batch => return (tasks, batch),
        }
        tokio::task::yield_now().await;
    }
}

/// Returns a page of tasks in the order of the address's `sort`, and the offset of the next page.
/// Empty cells come last.
async fn sorted_page(
    request: &PageRequest,
    address: &PageUrl,
    job: JobKey,
    filter: TaskFilter,
    now: Timestamp,
) -> (Vec<TaskKey>, Option<String>) {
    let engine = &request.console.api.engine;
    let sort = address.get("sort");
    let column = sort.trim_start_matches('-');
    let sort_key = |task: TaskKey| match column.parse() {
        Ok(column) => {
            task_inputs::for_task(request, task).map(|input| SortKey::from_cell(input.cell(column)))
        }
        Err(_) => {
            let task = latest_view(request, job, task)?;
            match column {
                "took" => took_ms(&task, now).map(|ms| SortKey::Number(ms as f64)),
                "result" => Some(SortKey::from_cell(&outcome(&task, false))),
                _ => Some(SortKey::from_cell(&task.id)),
            }
        }
    };

    let mut keyed_tasks = Vec::new();
    let mut after = Some(String::new());
    while let Some(cursor) = after {
        let batch =
            engine.read(|cluster| list_matching(request, cluster, job, filter, &cursor, PAGE_SIZE));
        keyed_tasks.extend(batch.items.into_iter().map(|task| (sort_key(task), task)));
        after = batch.next;
        tokio::task::yield_now().await;
    }

    if column == LAST_LINE_COLUMN {
        let tasks: Vec<TaskKey> = keyed_tasks.iter().map(|(_, task)| *task).collect();
        let lines = last_lines::for_tasks(request, job, &tasks).await;
        for ((key, _), line) in keyed_tasks.iter_mut().zip(lines) {
            *key = line.as_deref().and_then(last_lines::sort_key);
        }
    }

    keyed_tasks.sort_by(|(left, _), (right, _)| {
        let order = left.partial_cmp(right).unwrap_or(Ordering::Equal);
        left.is_none().cmp(&right.is_none()).then(if sort == column {
            order
        } else {
            order.reverse()
        })
    });

    let offset = address.get("after").parse().unwrap_or(0).min(keyed_tasks.len());
    let page = keyed_tasks.iter().skip(offset).take(PAGE_SIZE).map(|(_, task)| *task).collect();
    (page, (offset + PAGE_SIZE < keyed_tasks.len()).then(|| (offset + PAGE_SIZE).to_string()))
}

/// Renders a column's heading. If the table sorts, a click sorts by the column, and a second click
/// reverses the order.
fn heading(address: &PageUrl, is_sortable: bool, column: &str, text: &str) -> Markup {
    let reversed = format!("-{column}");
    let (order, next) = match address.get("sort") {
        sort if sort == column => (Some("ascending"), reversed.as_str()),
        sort => ((sort == reversed).then_some("descending"), column),
    };
    html! {
        th.number[column == "took"] aria-sort=[order.filter(|_| is_sortable)] {
            @if is_sortable {
                a.view href=(address.with(&[("sort", next), ("after", "")])) { (text) }
            } @else {
                (text)
            }
        }
    }
}

/// The view of the latest run of a task; `None` if the task is gone.
fn latest_view(request: &PageRequest, job: JobKey, task: TaskKey) -> Option<TaskView> {
    request.console.api.engine.read(|cluster| {
        let latest = cluster.latest_of(job, cluster.task(task)?);
        Some(view_for_caller(cluster, &request.visitor.caller, latest))
    })
}

/// Returns a failed task's exit code or failure code, and the state of any other task.
fn outcome(task: &TaskView, is_job_over: bool) -> String {
    match (DisplayState::from_view(task), &task.failure) {
        (DisplayState::Failed, Some(failure)) => {
            format::failure(task.exit_code, &failure.code, &failure.message)
        }
        (kind, ..) => kind.label(is_job_over).to_owned(),
    }
}

fn took_ms(task: &TaskView, now: Timestamp) -> Option<u64> {
    Some(task.ended.unwrap_or(now.0).saturating_sub(task.started?))
}

/// Renders the task table, and the log of the picked task.
pub async fn render(
    request: &PageRequest,
    address: &PageUrl,
    job: &ShownJob,
    retryable: Retryable,
    now: Timestamp,
) -> (Markup, Markup) {
    let engine = &request.console.api.engine;
    let filter = engine.read(|cluster| parse_filter(address, cluster, job));
    let title = match filter {
        TaskFilter::State(DisplayState::Cancelled) => "Cancelled tasks".to_owned(),
        TaskFilter::State(DisplayState::Failed) => "Failed tasks".to_owned(),
        TaskFilter::Group(group) => {
            let cause = engine.read(|cluster| {
                let cause = cluster.failure_groups(job.key).find(|(number, ..)| *number == group);
                cause.map(|(_, cause, _)| job_failures::result_text(cause))
            });
            format!(
                "Tasks that failed{}",
                cause.map_or_else(String::new, |cause| format!(": {cause}"))
            )
        }
        TaskFilter::State(kind) => format!("Tasks: {}", kind.label(job.view.is_over())),
        TaskFilter::All => "Tasks".to_owned(),
    };

    let task_count = engine.read(|cluster| retried_tasks::task_count(cluster, job.key));
    let are_lines_sortable = task_count <= last_lines::SORTABLE_TASKS_MAX;
    let is_sorted_by_line = address.get("sort").trim_start_matches('-') == LAST_LINE_COLUMN;
    let is_sortable = task_count <= SORTABLE_TASKS_MAX;
    let is_sort_requested = !address.get("sort").is_empty();
    let (tasks, next) =
        if is_sortable && is_sort_requested && (are_lines_sortable || !is_sorted_by_line) {
            sorted_page(request, address, job.key, filter, now).await
        } else {
            find_page(request, job.key, filter, address.get("after")).await
        };

    let inputs: Vec<_> = tasks.iter().map(|task| task_inputs::for_task(request, *task)).collect();
    let columns =
        sweep_columns::columns(&inputs.iter().filter_map(Option::as_deref).collect::<Vec<_>>());

    let lines = last_lines::for_tasks(request, job.key, &tasks).await;
    let has_lines = lines.iter().any(Option::is_some);
    let has_long_lines = lines.iter().flatten().any(|line| line.chars().count() > SHORT_LINE_MAX);

    let views: Vec<Option<TaskView>> =
        tasks.iter().map(|task| latest_view(request, job.key, *task)).collect();
    let requested = TaskId::new(address.get("task")).ok().and_then(|id| {
        let key = engine.read(|cluster| Some(cluster.latest_task(job.key, &id)?.key))?;
        latest_view(request, job.key, key)
    });
    // By default, show the first task that can have a log.
    let picked = requested.as_ref().or(views.iter().flatten().find(|task| task.started.is_some()));

    let can_select =
        request.visitor.may_act && (retryable == Retryable::All || !job.view.is_over());
    let table = TaskTable { can_select, address, job, now, picked, columns: &columns, has_lines };
    let rows = views.iter().enumerate().filter_map(|(index, task)| {
        let retry_count = retried_tasks::retry_count(request, job, tasks[index]);
        Some(table.row(
            task.as_ref()?,
            inputs[index].as_deref(),
            lines[index].as_deref(),
            retry_count,
        ))
    });
    let rows: Vec<Markup> = rows.collect();
    let panel = picked.map(|task| table.panel(request, task));

    let line_heading = heading(address, are_lines_sortable, LAST_LINE_COLUMN, "Last line");
    let heading = |column: &str, text: &str| heading(address, is_sortable, column, text);
    let list = html! {
        h2 { (title) }
        @if can_select { (selection_form(job, retryable)) }
        @if !is_sortable && (is_sort_requested || !columns.is_empty()) {
            p.note {
                "Only jobs of up to " (count(SORTABLE_TASKS_MAX as u64)) " tasks can be sorted."
            }
        }
        @if !rows.is_empty() {
            table.tasks.long-lines[has_long_lines] {
                thead { tr {
                    (heading("task", "Task"))
                    @for (column, text) in &columns { (heading(&column.to_string(), text)) }
                    (heading("result", "Result"))
                    th.number.minor { "Retries" }
                    (heading("took", "Duration"))
                    th { "Machine" }
                    th.minor { "Time" }
                    @if has_lines { (line_heading) }
                } }
                tbody { @for row in &rows { (row) } }
            }
        } @else if next.is_some() {
            p { "No matching tasks on this page; the next page may have some." }
        } @else { p { "None." } }
        (pagination_links(address, next))
    };

    let placeholder = || html! { p.note { "Select a task to read its log." } };
    (list, panel.unwrap_or_else(placeholder))
}

/// Renders the form that retries or cancels the selected tasks.
fn selection_form(job: &ShownJob, retryable: Retryable) -> Markup {
    html! {
        div.choosing {
            form.deed #chosen method="post" action=(link(&["do"])) {
                input type="hidden" name="job" value=(job.id());
                label { input type="checkbox" data-all; " all of these" }
                label {
                    "Tasks "
                    input name="tasks" size="12" placeholder="100-150, 200" autocomplete="off";
                }
                output {}
                // Enter would press the form's first button, unless that is disabled.
                button disabled hidden {}
                @if retryable == Retryable::All {
                    button name="what" value="retry-chosen" { "Retry chosen" }
                }
                @if !job.view.is_over() {
                    button name="what" value="end-chosen"
                        data-ask="Cancel the chosen tasks? Tasks that have ended stay as they are."
                    {
                        "Cancel chosen"
                    }
                }
            }
        }
    }
}

struct TaskTable<'a> {
    can_select: bool,
    address: &'a PageUrl,
    job: &'a ShownJob,
    now: Timestamp,
    picked: Option<&'a TaskView>,
    columns: &'a [(usize, String)],
    has_lines: bool,
}

impl TaskTable<'_> {
    fn result(&self, task: &TaskView) -> Markup {
        let kind = DisplayState::from_view(task);
        if task.is_storing {
            return state(kind.name(), format::STORING_LABEL);
        }
        state(kind.name(), &outcome(task, self.job.view.is_over()))
    }

    fn took(&self, task: &TaskView) -> Option<String> {
        took_ms(task, self.now).map(duration)
    }

    fn row(
        &self,
        task: &TaskView,
        input: Option<&TaskInput>,
        line: Option<&str>,
        retry_count: u32,
    ) -> Markup {
        let id = task.id.as_str();
        let is_picked = self.picked.is_some_and(|picked| picked.id == id);
        html! {
            tr aria-current=[is_picked.then_some("true")] {
                th scope="row" {
                    @if self.can_select {
                        input.choose type="checkbox" form="chosen" name="task" value=(id)
                            aria-label=(format!("Choose {id}"));
                        " "
                    }
                    a.pick href=(self.address.with(&[("task", id)])) title="Show its log" { (id) }
                    " "
                    a.open href=(task_url(task)) aria-label=(format!("Details of {id}")) {
                        "›"
                    }
                }
                @for (column, _) in self.columns {
                    td.input { @if let Some(input) = input { span { (input.cell(*column)) } } }
                }
                td { (self.result(task)) }
                td.number.minor { (retry_count) }
                td.number { @if let Some(took) = self.took(task) { (took) } }
                td { @if let Some(host) = &task.host { (wording::node(host)) } }
                td.minor { (optional_timestamp(task.ended.or(task.started).map(Timestamp))) }
                @if self.has_lines {
                    td.line.last-line { @if let Some(line) = line { (line) } }
                }
            }
        }
    }

    /// Renders the selected task's log and its key facts.
    fn panel(&self, request: &PageRequest, task: &TaskView) -> Markup {
        let name = task_inputs::name_by_id(request, &task.run, &task.id);
        let log = LogState::find(request, &task.run, &task.id).unwrap_or_default();
        html! {
            p.note data-picked=(task.id) {
                (self.result(task))
                @if let Some(took) = self.took(task) { " · " (took) }
                @if let Some(host) = &task.host { " · " (wording::node(host)) }
                " · " a href=(task_url(task)) { "details" }
            }
            (task_files::render_log(&task.run, &task.id, &name, &log))
        }
    }
}

fn task_url(task: &TaskView) -> String {
    link(&["jobs", &task.run, &task.id])
}
