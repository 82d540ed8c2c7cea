//! `lote show FILE`: shows how a result of the folder's pipeline was made, back to its sources.

use super::paths::{FilePath, display, is_outside};
use super::pipeline::{Pipeline, Writer};
use super::plan::Planner;
use super::record::WriteKind;
use super::settle::is_installed;
use super::workspace::{self, Workspace};
use lote_api::stored_jobs::BASH_PREFIX;
use lote_client::common_options::print_json_value;
use lote_shared::snapshots::index::split;
use lote_terminal::outln;
use lote_terminal::output::{OutputFormat, one_line};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

/// The text shows this many files of each stage, and of each list. JSON has all.
const SHOWN_MAX: usize = 3;
const NAMED_MAX: usize = 8;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct FileHistory<'a> {
    path: String,
    stage: &'a str,
    line: &'a str,
    programs: Vec<String>,
    /// The files that its task has read, apart from installed software.
    inputs: Vec<String>,
    /// Why a fresh run might give another file.
    problem: Option<String>,
}

/// Returns `false`, and prints nothing, unless a stage of the folder's pipeline has written the file.
pub fn show(typed: &str, output: OutputFormat) -> anyhow::Result<bool> {
    let file = Path::new(typed).canonicalize().ok().filter(|file| file.is_file());
    let Some((file, root)) = file.zip(workspace::find_root()) else { return Ok(false) };

    let current = std::env::current_dir()?;
    std::env::set_current_dir(root)?;
    let workspace = Workspace::open()?;
    let pipeline = workspace.pipeline();
    let histories = trace_back(&pipeline, workspace.to_record_path(&file));
    std::env::set_current_dir(current)?;

    if histories.is_empty() {
        return Ok(false);
    }
    match output {
        OutputFormat::Json => print_json_value(&json!({ "files": histories }))?,
        OutputFormat::Text => print(&histories),
    }
    Ok(true)
}

/// The histories of a file and of all results from which it was made, the nearest first.
fn trace_back<'a>(pipeline: &'a Pipeline<'a>, file: FilePath) -> Vec<FileHistory<'a>> {
    let mut histories = Vec::new();
    let mut planners = BTreeMap::new();
    let mut seen = BTreeSet::from([file.clone()]);
    let mut remaining = VecDeque::from([file]);

    while let Some(path) = remaining.pop_front() {
        let latest = || pipeline.writers(&path).first().copied();
        let Some(writer) = pipeline.owner(&path).or_else(latest) else { continue };
        let Writer { stage, task, run, written } = writer;
        if written.kind == WriteKind::Folder {
            continue;
        }

        let view = pipeline.other(stage);
        let parts = Vec::from_iter(view.stage.reads_of(run));
        let programs: BTreeSet<&FilePath> = parts.iter().flat_map(|it| &it.programs).collect();
        let is_input = |path: &&FilePath| {
            let is_software = is_installed(path) || (is_outside(path) && programs.contains(path));
            !is_software || !pipeline.writers(path).is_empty()
        };
        let inputs = Vec::from_iter(parts.iter().flat_map(|it| it.read_files()).filter(is_input));
        remaining
            .extend(inputs.iter().map(|it| (*it).clone()).filter(|it| seen.insert(it.clone())));

        let planner = planners.entry(stage).or_insert_with(|| Planner::new(view, None));
        let problem = if task.is_left_over(run) {
            Some("it is left over from a former task".to_owned())
        } else {
            planner.judge(task).filter(|_| task.command.is_some()).map(|it| it.to_string())
        };

        let names: BTreeSet<String> = programs.iter().map(|path| display(split(path).1)).collect();
        histories.push(FileHistory {
            path: display(&path),
            stage,
            line: run.line.strip_prefix(BASH_PREFIX).unwrap_or(&run.line),
            programs: names.into_iter().collect(),
            inputs: inputs.iter().map(|path| display(path)).collect(),
            problem,
        });
    }
    histories
}

fn print(histories: &[FileHistory<'_>]) {
    let mut stages: Vec<&str> = Vec::new();
    for history in histories {
        if !stages.contains(&history.stage) {
            stages.push(history.stage);
        }
    }

    for stage in stages {
        let mut files = Vec::from_iter(histories.iter().filter(|history| history.stage == stage));
        files.sort_by_key(|history| history.problem.is_none());
        for FileHistory { path, line, programs, inputs, problem, .. } in
            files.iter().take(SHOWN_MAX)
        {
            outln!("{path}\n  stage:     {stage}\n  line:      {}", one_line(line));
            outln!("  programs:  {}\n  inputs:    {}", abbreviate(programs), abbreviate(inputs));
            if let Some(problem) = problem {
                outln!("  outdated:  {problem}");
            }
        }
        if files.len() > SHOWN_MAX {
            outln!("and {} more results of {stage}", files.len() - SHOWN_MAX);
        }
    }
}

fn abbreviate(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        _ if names.is_empty() => "-".to_owned(),
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
