//! `lote make --prune [NAME]` and `lote make --drop NAME`, which set results aside without running
//! anything.

use super::jobs;
use super::set_aside::{self, Moves};
use super::workspace::Workspace;
use anyhow::ensure;
use lote_jobs::follow::progress::INTERRUPTED_EXIT_CODE;
use lote_terminal::note;
use std::collections::BTreeSet;
use std::process::ExitCode;

#[derive(Debug)]
pub(crate) enum Tidying {
    /// Takes the left-over results of one stage, or of all.
    Prune(Option<String>),
    /// Takes all results of a stage, and forgets it.
    Drop(String),
}

pub(crate) async fn run(tidying: Tidying, is_dry_run: bool) -> anyhow::Result<ExitCode> {
    // A move may concern the inputs of any stage, so none of them may be running.
    let Some(mut workspace) = jobs::take_over(Workspace::open()?, |_| true).await? else {
        return Ok(ExitCode::from(INTERRUPTED_EXIT_CODE));
    };

    let stages = &workspace.record.stages;
    if let Tidying::Prune(Some(name)) | Tidying::Drop(name) = &tidying {
        ensure!(
            stages.contains_key(name),
            "this folder has no stage `{name}`; `lote make` lists its stages. A stage with --store \
             is pruned by its whole command"
        );
    }
    let runs: BTreeSet<u64> = match &tidying {
        Tidying::Prune(None) => stages.values().flat_map(|stage| stage.prunable_runs()).collect(),
        Tidying::Prune(Some(name)) => stages[name].prunable_runs().collect(),
        Tidying::Drop(name) => {
            stages[name].tasks.values().flat_map(|task| &task.runs).map(|run| run.serial).collect()
        }
    };

    if is_dry_run {
        Moves::find(&workspace.pipeline(), &runs, false).print_preview();
        return Ok(ExitCode::SUCCESS);
    }
    if runs.is_empty() && matches!(tidying, Tidying::Prune(_)) {
        note!("nothing is left over");
    }

    set_aside::prune(&mut workspace, runs)?;
    if let Tidying::Drop(name) = &tidying {
        workspace.record.stages.remove(name);
        workspace.save()?;
    }
    Ok(ExitCode::SUCCESS)
}
