//! Finds what would make a stage's results differ from those of a fresh run, and says what to do
//! about it. Pure.

use super::files::shorten_hash;
use super::paths::{FilePath, display, parents, quote};
use super::pipeline::{Pipeline, StageView, Writer};
use super::plan::{Planner, Reason};
use super::record::{Content, Outcome, Run, Task, WriteKind, Written};
use std::collections::BTreeSet;

/// Why `lote make` exits with 1. Each message ends in its remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    #[error(
        "`{}` was edited after its task had made it, and the task has to run again; move the file \
         away, or add --fresh to have it set aside",
        display(.0)
    )]
    Edited(FilePath),
    #[error(
        "a task would add to `{}` a second time; add --fresh to set the file aside and recreate \
         it, or --ignore {} if it is not a result",
        display(.0), quote(.0)
    )]
    SecondAppend(FilePath),
    #[error(
        "a task has changed your file `{}`, and would change it a second time; restore the file to \
         what it was before, or add --ignore {}",
        display(.0), quote(.0)
    )]
    SecondChange(FilePath),
    #[error(
        "a task has used `{}`, which is from its own outdated or failed run; add --fresh to have \
         its former files set aside, or --ignore {} if that is a cache",
        display(.path), quote(.top)
    )]
    UsedFormer {
        path: FilePath,
        /// The outermost of the task's folders that has the file, or else the file.
        top: FilePath,
    },
    #[error(
        "a task has read `{}`, which the stage `{later}` has made from this stage's own results; \
         use a narrower pattern, or let `{later}` write to another folder",
        display(.path)
    )]
    Circle { path: FilePath, later: String },
    #[error(
        "this stage builds on `{earlier}`, which has {count} to run, because {reason}; run that \
         stage first, or add --as-is {earlier}"
    )]
    EarlierOutdated { earlier: String, count: usize, reason: Reason },
    #[error("this stage builds on `{earlier}`, which is not current: {stop}")]
    EarlierStopped { earlier: String, stop: Box<Stop> },
    /// The text is about a stage on stored files, which has delivered its results into the folder.
    #[error("{0}")]
    EarlierStoredJob(String),
    #[error(
        "a task has read `{}` while the stage `{other}` was writing it; wait for that stage, and \
         repeat this command",
        display(.path)
    )]
    StillWritten { path: FilePath, other: String },
    #[error(
        "`{}` is left over from a former task of `{maker}`; set it aside with `lote make --prune \
         {maker}`, or add --as-is {maker}",
        display(.path)
    )]
    LeftOver { path: FilePath, maker: String },
    #[error(
        "several tasks overwrite `{}`; give each task's file a name of its own, or add --ignore {}",
        display(.0), quote(.0)
    )]
    Overwritten(FilePath),
    #[error(
        "a task is outdated already, because {0}; something has changed while the stage ran, so \
         repeat this command"
    )]
    ChangedDuringRun(Reason),
    #[error(
        "a task did not get your `{}`; a snapshot leaves out `.git` and the files of .loteignore, \
         so send it with a line `!NAME` there, or add --ignore {}",
        display(.0), quote(.0)
    )]
    Lacked(FilePath),
    #[error(
        "{count} of its tasks failed or did not run; `lote logs {job} --failed` shows their output. \
         Fix the cause, and repeat this command"
    )]
    Failed { count: u64, job: String },
    #[error(
        "{count} of its tasks failed or did not run, and found the files of their former runs; \
         `lote logs {job} --failed` shows their output. If those files are in their way, add --fresh"
    )]
    FailedOverFormerFiles { count: u64, job: String },
}

impl Stop {
    /// Its name in JSON.
    pub fn kind(&self) -> &'static str {
        match self {
            Stop::Edited(_) => "edited",
            Stop::SecondAppend(_) => "secondAppend",
            Stop::SecondChange(_) => "secondChange",
            Stop::UsedFormer { .. } => "usedFormer",
            Stop::Circle { .. } => "circle",
            Stop::EarlierOutdated { .. } | Stop::EarlierStoredJob(_) => "earlierOutdated",
            Stop::EarlierStopped { stop, .. } => stop.kind(),
            Stop::Lacked(_) => "lacked",
            Stop::StillWritten { .. } => "stillWritten",
            Stop::LeftOver { .. } => "leftOver",
            Stop::Overwritten(_) => "overwritten",
            Stop::ChangedDuringRun(_) => "outdated",
            Stop::Failed { .. } | Stop::FailedOverFormerFiles { .. } => "failed",
        }
    }
}

/// Stops a stage before these tasks lose an edit, or change a file a second time.
pub fn check_before_run(view: StageView<'_>, tasks: &[&Task]) -> Result<(), Stop> {
    let files = view.files();
    let mut checked = BTreeSet::new();

    for (task, run) in tasks.iter().flat_map(|task| task.runs.iter().map(move |run| (task, run))) {
        let is_superseded = task.is_superseded(run);
        for (path, written) in run.files() {
            // Thousands of tasks may share a file.
            let is_new_case = checked.insert((path, written.appends, is_superseded));
            let has_content = files.content(path).is_file() && !files.is_empty_file(path);
            if !is_new_case || !has_content || view.stage.is_ignored(path) {
                continue;
            }

            let owner = view.pipeline.owner(path);
            if view.has_made(path) {
                let owner = owner.ok_or_else(|| Stop::Edited(path.clone()))?;
                let is_amended = view.own_writes(path).any(|it| it.kind != WriteKind::Made);
                if owner.stage == view.name && !is_superseded && (written.appends || is_amended) {
                    return Err(Stop::SecondAppend(path.clone()));
                }
                continue;
            }

            let is_remade =
                owner.is_some_and(|it| it.stage != view.name && it.written.kind == WriteKind::Made);
            if !is_remade && !is_reset(view, path, written) {
                return Err(Stop::SecondChange(path.clone()));
            }
        }
    }
    Ok(())
}

/// Whether a file of the user no longer has the change that a task has made.
fn is_reset(view: StageView<'_>, path: &[u8], written: &Written) -> bool {
    let today = view.files().content(path);
    let Some(before) = written.before.filter(|_| written.kind == WriteKind::Amended) else {
        return today != written.left;
    };

    match (before.hash, &today) {
        (Some(earlier), Content::File { hash, .. }) => shorten_hash(earlier) == *hash,
        _ => {
            let bytes = view.files().size_and_time(path).map(|file| file.bytes);
            bytes == Some(before.size_and_time.bytes) && today != written.left
        }
    }
}

/// Checks what a stage has built on. `as_is` names the stages whose results are accepted unchecked.
pub fn check_after_run(view: StageView<'_>, as_is: &[String]) -> Result<(), Stop> {
    let pipeline = view.pipeline;
    check_former_files(view)?;

    for path in read_results(view) {
        if let Some(Writer { stage, .. }) = pipeline.owner(path)
            && pipeline.builds_on(stage, view.name)
        {
            return Err(Stop::Circle { path: path.clone(), later: stage.to_owned() });
        }
    }

    let is_accepted = |stage: &str| is_accepted(pipeline, as_is, stage);
    for earlier in pipeline.ordered_names() {
        if pipeline.builds_on(view.name, earlier) && !is_accepted(earlier) {
            check_earlier_stage(pipeline.other(earlier), &is_accepted)?;
        }
    }
    check_results(view, &is_accepted)
}

/// Checks the stages that have made the local inputs of a stage on stored files.
pub fn check_inputs(
    pipeline: &Pipeline<'_>,
    inputs: &BTreeSet<FilePath>,
    as_is: &[String],
) -> Result<(), Stop> {
    let is_accepted = |stage: &str| is_accepted(pipeline, as_is, stage);
    let mut makers = BTreeSet::new();
    for (path, maker) in inputs.iter().filter_map(|path| Some((path, pipeline.origin(path)?))) {
        check_result(pipeline.other(maker.stage), path, &is_accepted)?;
        makers.insert(maker.stage);
    }

    for name in pipeline.ordered_names().into_iter().filter(|name| !is_accepted(name)) {
        if makers.iter().any(|maker| *maker == name || pipeline.builds_on(maker, name)) {
            check_earlier_stage(pipeline.other(name), &is_accepted)?;
        }
    }
    Ok(())
}

/// `--as-is` also accepts the stages on which a named one builds.
fn is_accepted(pipeline: &Pipeline<'_>, as_is: &[String], stage: &str) -> bool {
    let names = pipeline.record.stages.keys();
    let mut named = names.filter(|name| as_is.iter().any(|it| it.eq_ignore_ascii_case(name)));
    named.any(|name| name == stage || pipeline.builds_on(name, stage))
}

fn check_earlier_stage(
    view: StageView<'_>,
    is_accepted: &dyn Fn(&str) -> bool,
) -> Result<(), Stop> {
    let earlier = view.name.to_owned();
    let reasons = Planner::new(view, None).predict_work();
    if let Some(reason) = reasons.first().cloned() {
        return Err(Stop::EarlierOutdated { earlier, count: reasons.len(), reason });
    }

    check_results(view, is_accepted)
        .map_err(|stop| Stop::EarlierStopped { earlier, stop: Box::new(stop) })
}

/// Checks the results that a stage has read, listed or written. Such a stop remains although the
/// stage has no task to run.
pub fn check_results(view: StageView<'_>, is_accepted: &dyn Fn(&str) -> bool) -> Result<(), Stop> {
    let parts = view.stage.reads_of_all(succeeded_runs(view));
    let listed = parts.iter().flat_map(|reads| reads.listed_paths());
    let listed: BTreeSet<FilePath> =
        listed.filter(|path| is_result(view, path) && !view.comes_later(path)).collect();
    let written = succeeded_runs(view).flat_map(Run::files).map(|(path, _)| path);
    let written: BTreeSet<&FilePath> = written.filter(|path| is_result(view, path)).collect();

    for path in read_results(view).into_iter().chain(&listed).chain(written) {
        check_result(view, path, is_accepted)?;
    }
    Ok(())
}

fn succeeded_runs(view: StageView<'_>) -> impl Iterator<Item = &Run> {
    view.stage.selected_runs().filter(|run| run.outcome == Outcome::Succeeded)
}

fn read_results(view: StageView<'_>) -> BTreeSet<&FilePath> {
    let parts = view.stage.reads_of_all(succeeded_runs(view));
    let read = parts.into_iter().flat_map(|reads| reads.read_files());
    read.filter(|path| is_result(view, path)).collect()
}

fn is_result(view: StageView<'_>, path: &[u8]) -> bool {
    !view.pipeline.writers(path).is_empty() && !view.stage.is_ignored(path)
}

fn check_former_files(view: StageView<'_>) -> Result<(), Stop> {
    for task in view.stage.tasks.values() {
        let run = task.selected_run().filter(|run| run.outcome == Outcome::Succeeded);
        if let Some(path) = run.and_then(|run| view.stage.used_former_files(run).next()) {
            let is_own =
                |folder: &&[u8]| task.runs.iter().any(|it| it.written.contains_key(*folder));
            let top = parents(path).find(is_own).unwrap_or(path).to_vec();
            return Err(Stop::UsedFormer { path: path.clone(), top });
        }
    }
    Ok(())
}

fn check_result(
    view: StageView<'_>,
    path: &FilePath,
    is_accepted: &dyn Fn(&str) -> bool,
) -> Result<(), Stop> {
    let pipeline = view.pipeline;
    let Some(owner) = pipeline.origin(path).filter(|it| it.written.left.is_file()) else {
        return Ok(());
    };
    if is_accepted(owner.stage) || pipeline.record.stages[owner.stage].is_ignored(path) {
        return Ok(());
    }

    let has_part =
        |it: &&Writer<'_>| it.stage == owner.stage && it.written.left == owner.written.left;
    let makers = || pipeline.writers(path).iter().filter(has_part);
    if makers().any(|maker| maker.task.is_left_over(maker.run)) {
        return Err(Stop::LeftOver { path: path.clone(), maker: owner.stage.to_owned() });
    }

    let overwriters =
        makers().filter(|it| it.written.kind == WriteKind::Made && it.written.replaces);
    if owner.stage == view.name && overwriters.count() > 1 && !view.files().is_empty_file(path) {
        return Err(Stop::Overwritten(path.clone()));
    }
    Ok(())
}
