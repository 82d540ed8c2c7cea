//! Shows the pipeline of a stored job as a drawing and a table, and marks the stages that are not
//! current.

use super::graph_layout::{Cell, assign_cells};
use crate::PageRequest;
use crate::format::{count, counted, error_text, state, timestamp, warning};
use crate::page_url::link;
use lote_coordinator::stored_jobs::pipeline;
use lote_coordinator::stored_jobs::pipeline::{Pipeline, PipelineStage};
use lote_types::model::JobKey;
use maud::{Markup, html};

// Five columns fit into a window that is 1280 pixels wide.
const BOX_WIDTH: usize = 208;
const COLUMN_GAP: usize = 40;
const BOX_HEIGHT: usize = 76;
const ROW_GAP: usize = 24;
/// Leaves room for the outlines of the boxes.
const MARGIN: usize = 4;
/// The number of characters of a name that fit into a box.
const NAME_LENGTH_MAX: usize = 21;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StageState {
    Current,
    Unfinished,
    Failed,
    /// A resume would run tasks, or the folder has files that a fresh run would not make.
    Stale,
    /// The results match the inputs, but these come from a stage that is not current.
    AfterStale,
    /// The results match the inputs, but these come from a stage that cannot be judged.
    AfterUnknown,
    Unknown,
}

impl StageState {
    /// The state of a stage without regard to the listed earlier ones.
    fn of(stage: &PipelineStage) -> StageState {
        let skipped = stage.tasks.map_or(0, |tasks| tasks.skipped);
        match &stage.job {
            Some(job) if !job.has_ended => StageState::Unfinished,
            Some(job) if job.counts.failed > skipped => StageState::Failed,
            _ if stage.tasks.is_none() => StageState::Unknown,
            _ if !stage.problems.is_empty() => StageState::Stale,
            _ if stage.has_unlisted_earlier_stage => StageState::AfterUnknown,
            _ => StageState::Current,
        }
    }

    /// What the state becomes for a stage that builds on one in the state `earlier`.
    fn after(self, earlier: StageState) -> StageState {
        if !matches!(self, StageState::Current | StageState::AfterUnknown) {
            return self;
        }
        match earlier {
            StageState::Current => self,
            StageState::Unknown | StageState::AfterUnknown => StageState::AfterUnknown,
            StageState::Unfinished
            | StageState::Failed
            | StageState::Stale
            | StageState::AfterStale => StageState::AfterStale,
        }
    }

    fn label(self) -> &'static str {
        match self {
            StageState::Current => "current",
            StageState::Unfinished => "in progress",
            StageState::Failed => "failed",
            StageState::Stale => "not current",
            StageState::AfterStale => "inputs are not current",
            StageState::AfterUnknown => "inputs cannot be checked",
            StageState::Unknown => "cannot be checked",
        }
    }

    /// The CSS class that gives the state its colour and its symbol.
    fn class(self) -> &'static str {
        match self {
            StageState::Current => "done",
            StageState::Unfinished => "running",
            StageState::Failed | StageState::Stale => "failed",
            StageState::AfterStale => "waiting",
            StageState::AfterUnknown | StageState::Unknown => "unknown",
        }
    }
}

/// Passes each stage's state on to all later ones.
fn states_of(stages: &[PipelineStage]) -> Vec<StageState> {
    let mut states: Vec<StageState> = stages.iter().map(StageState::of).collect();
    // The stages are in no order, and can form cycles. No path is longer than their number.
    for _ in stages {
        for (index, stage) in stages.iter().enumerate() {
            for earlier in &stage.earlier {
                states[index] = states[index].after(states[*earlier]);
            }
        }
    }
    states
}

/// A stage with its place in the drawing.
struct StageBox<'a> {
    stage: &'a PipelineStage,
    state: StageState,
    cell: Cell,
    /// Whether the page is about this stage.
    is_own: bool,
}

impl StageBox<'_> {
    fn left(&self) -> usize {
        MARGIN + self.cell.column * (BOX_WIDTH + COLUMN_GAP)
    }

    fn top(&self) -> usize {
        MARGIN + self.cell.row * (BOX_HEIGHT + ROW_GAP)
    }

    /// The address of the job's page, unless the job has been deleted.
    fn url(&self) -> Option<String> {
        self.stage.job.as_ref().map(|job| link(&["jobs", job.id.as_str()]))
    }

    fn running(&self) -> u64 {
        self.stage.job.as_ref().map_or(0, |job| job.counts.running)
    }

    fn failed(&self) -> u64 {
        self.stage.job.as_ref().map_or(0, |job| job.counts.failed)
    }

    /// The number of tasks, and the most urgent other count.
    fn counts_text(&self) -> String {
        let total = self.stage.tasks.map(|tasks| counted(tasks.selected, "task"));
        let due = self.stage.tasks.map_or(0, |tasks| tasks.due);
        let others = [(self.failed(), "failed"), (self.running(), "running"), (due, "to run")];
        let urgent = others.into_iter().find(|(number, _)| *number > 0);
        let urgent = urgent.map(|(number, label)| format!("{} {label}", count(number)));
        total.into_iter().chain(urgent).collect::<Vec<_>>().join(", ")
    }
}

pub async fn render(request: &PageRequest, job: JobKey) -> Markup {
    let console = &request.console;
    let caller = &request.visitor.caller;
    let render = async {
        match pipeline::find(&console.api, &console.blobs.storage, caller, job).await {
            Ok(pipeline) => render_pipeline(&pipeline),
            Err(error) => {
                warning(&format!("The job's stages could not be checked. {}", error_text(&error)))
            }
        }
    };
    console.pipelines.get_or_render(request, job, render).await
}

fn render_pipeline(pipeline: &Pipeline) -> Markup {
    let stages = &pipeline.stages;
    let dependencies: Vec<Vec<usize>> = stages.iter().map(|stage| stage.earlier.clone()).collect();
    let cells = assign_cells(&dependencies);
    let states = states_of(stages);
    let to_box = |index: usize| StageBox {
        stage: &stages[index],
        state: states[index],
        cell: cells[index],
        is_own: index == 0,
    };
    let boxes: Vec<StageBox<'_>> = (0..stages.len()).map(to_box).collect();

    let mut in_order: Vec<&StageBox<'_>> = boxes.iter().collect();
    in_order.sort_by_key(|stage_box| (stage_box.cell.column, stage_box.cell.row));
    let ended = in_order.iter().filter(|stage_box| stage_box.state != StageState::Unfinished);

    html! {
        h2 { "Pipeline" }
        @if boxes.is_empty() {
            p { "You may not read the stages of this job." }
        } @else {
            (draw(&boxes))
            (render_table(&in_order, stages))
        }
        @if let Some(oldest) = stages.iter().filter_map(|stage| stage.last_check).min() {
            p.note {
                "The console cannot see the local files that tasks have read. The oldest check \
                 by a stage's command was at " (timestamp(oldest)) "."
            }
        }
        @for stage in stages.iter().filter(|stage| stage.is_never_checked) {
            p.note {
                "The local files that the tasks of " code { (stage.name) } " read were never \
                 checked."
            }
        }
        @if pipeline.is_truncated {
            p.note { "The pipeline may have more stages. Open a stage to see its neighbours." }
        }
        @for problem in ended.filter_map(|stage_box| stage_box.stage.problems.last()) {
            (warning(&format!("{}; {}", problem.message, problem.remedy)))
        }
    }
}

fn draw(boxes: &[StageBox<'_>]) -> Markup {
    let width = boxes.iter().map(StageBox::left).max().unwrap_or(0) + BOX_WIDTH + MARGIN;
    let height = boxes.iter().map(StageBox::top).max().unwrap_or(0) + BOX_HEIGHT + ROW_GAP;
    html! {
        div.scrolled tabindex="0" role="group"
            aria-label="The stages of the pipeline; the table below has the same data"
        {
            svg.pipeline width=(width) height=(height) {
                defs {
                    marker id="stage-arrow" markerWidth="6" markerHeight="6" refX="6" refY="3"
                        orient="auto"
                    {
                        path d="M0,0 L6,3 L0,6 Z" {}
                    }
                }
                @for later in boxes {
                    @for earlier in &later.stage.earlier {
                        polyline points=(edge_points(&boxes[*earlier], later))
                            marker-end="url(#stage-arrow)" {}
                    }
                }
                @for stage_box in boxes {
                    @if let Some(url) = stage_box.url() {
                        a href=(url) { (draw_box(stage_box)) }
                    } @else {
                        (draw_box(stage_box))
                    }
                }
            }
        }
    }
}

fn draw_box(stage_box: &StageBox<'_>) -> Markup {
    let name = &stage_box.stage.name;
    let text_x = stage_box.left() + 12;
    let top = stage_box.top();
    html! {
        g.stage.own[stage_box.is_own] data-state=(stage_box.state.class()) {
            title { (name) }
            rect x=(stage_box.left()) y=(top) width=(BOX_WIDTH) height=(BOX_HEIGHT) rx="6" {}
            text.stage-name x=(text_x) y=(top + 23) { (shorten(name)) }
            text x=(text_x) y=(top + 43) { (stage_box.counts_text()) }
            text.stage-state x=(text_x) y=(top + 63) { (stage_box.state.label()) }
        }
    }
}

fn edge_points(earlier: &StageBox<'_>, later: &StageBox<'_>) -> String {
    let start_x = earlier.left() + BOX_WIDTH;
    let start_y = earlier.top() + BOX_HEIGHT / 2;
    let end_x = later.left();
    let end_y = later.top() + BOX_HEIGHT / 2;
    if later.cell.column == earlier.cell.column + 1 {
        return format!("{start_x},{start_y} {end_x},{end_y}");
    }

    // Any other edge runs between two rows, so that no box hides it.
    let between_y = earlier.top() + BOX_HEIGHT + ROW_GAP / 2;
    let first_x = start_x + COLUMN_GAP / 2;
    let last_x = end_x.saturating_sub(COLUMN_GAP / 2);
    let below_end_y = end_y + BOX_HEIGHT / 4;
    format!(
        "{start_x},{start_y} {first_x},{between_y} {last_x},{between_y} {last_x},{below_end_y} \
         {end_x},{below_end_y}"
    )
}

/// Keeps the end of a long name, because the stages of one pipeline often share their beginning.
fn shorten(name: &str) -> String {
    let length = name.chars().count();
    if length <= NAME_LENGTH_MAX {
        return name.to_owned();
    }
    let end: String = name.chars().skip(length - (NAME_LENGTH_MAX - 1)).collect();
    format!("…{end}")
}

fn render_table(in_order: &[&StageBox<'_>], stages: &[PipelineStage]) -> Markup {
    let earlier_names = |stage: &PipelineStage| {
        let names = stage.earlier.iter().map(|earlier| stages[*earlier].name.as_str());
        let unlisted = stage.has_unlisted_earlier_stage.then_some("a stage that is not shown");
        names.chain(unlisted).collect::<Vec<_>>().join(", ")
    };

    html! {
        div.scrolled tabindex="0" role="group" aria-label="The stages as a table" {
            table {
                thead { tr {
                    th { "Stage" }
                    th { "State" }
                    th.number { "Tasks" }
                    th.number { "To run" }
                    th.number { "Running" }
                    th.number { "Failed" }
                    th { "Builds on" }
                    th { "Results" }
                } }
                tbody {
                    @for stage_box in in_order {
                        @let stage = stage_box.stage;
                        tr.here[stage_box.is_own] {
                            th scope="row" {
                                @if let Some(url) = stage_box.url() {
                                    a href=(url) { (stage.name) }
                                } @else {
                                    (stage.name) " " span.note { "(its job was deleted)" }
                                }
                            }
                            td { (state(stage_box.state.class(), stage_box.state.label())) }
                            @if let Some(tasks) = stage.tasks {
                                td.number { (count(tasks.selected)) }
                                td.number { (count(tasks.due)) }
                            } @else {
                                td {}
                                td {}
                            }
                            td.number { (count(stage_box.running())) }
                            td.number { (count(stage_box.failed())) }
                            td { (earlier_names(stage)) }
                            td { @if let Some(folder) = &stage.folder { code { (folder) } } }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_api::stored_jobs::problems::{Problem, ProblemKind};
    use lote_coordinator::stored_jobs::pipeline::{StageJob, StageTasks};

    fn current(earlier: &[usize]) -> PipelineStage {
        let mut stage = PipelineStage::default();
        stage.tasks = Some(StageTasks::default());
        stage.earlier = earlier.to_vec();
        stage
    }

    #[test]
    fn a_stale_stage_marks_all_later_ones_and_no_earlier_one() {
        let mut stages = [current(&[1]), current(&[2]), current(&[3]), current(&[])];
        stages[2].problems.push(Problem {
            kind: ProblemKind::Outdated,
            job: "align".to_owned(),
            count: 1,
            example: None,
            message: "an input has changed".to_owned(),
            remedy: "repeat its command".to_owned(),
        });

        use StageState::{AfterStale, Current, Stale};
        assert_eq!(states_of(&stages), [AfterStale, AfterStale, Stale, Current]);
    }

    #[test]
    fn a_skipped_task_does_not_fail_its_stage() {
        let mut job = StageJob::default();
        job.has_ended = true;
        job.counts.failed = 1;
        let mut stages = [current(&[1]), current(&[])];
        stages[1].job = Some(job);
        assert_eq!(states_of(&stages), [StageState::AfterStale, StageState::Failed]);

        stages[1].tasks.as_mut().unwrap().skipped = 1;
        assert_eq!(states_of(&stages), [StageState::Current; 2]);
    }

    #[test]
    fn a_stage_after_a_hidden_one_is_not_called_current() {
        let mut cycle = [current(&[1]), current(&[0])];
        assert_eq!(states_of(&cycle), [StageState::Current; 2]);

        cycle[1].has_unlisted_earlier_stage = true;
        assert_eq!(states_of(&cycle), [StageState::AfterUnknown; 2]);
    }

    #[test]
    fn a_long_name_keeps_its_end() {
        assert_eq!(shorten("u1000-rna-align"), "u1000-rna-align");
        assert_eq!(shorten("u1000-experiment-seven-align"), "…periment-seven-align");
    }
}
