//! The outcome of a comparison: what to save, and what to tell the user.

use super::stage_lists::FetchedLists;
use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::stored_jobs::problems::{Problem, ProblemKind};
use lote_api::stored_jobs::read_lists::{SavedCheck, StageLists};
use lote_client::Client;
use lote_client::connection::outage_retry::with_retries;
use lote_files::result_folder;
use lote_files::snapshot::project::short_path;
use lote_reads::comparison::{Change, Comparison, is_stored_path};
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::files::result_stamp::ListId;
use lote_types::parse::shell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::path::Path;

const CHANGES_SHOWN_MAX: usize = 3;
const FURTHER_FILES_SHOWN_MAX: usize = 3;
const CONCURRENT_DELETIONS_MAX: usize = 16;

pub(super) const NEW_HOME: &str = "the command or a file that it sends names HOME or `~`, which \
    was each task's scratch folder when the job last ran, and would now be your real home folder; \
    add `--env HOME` if you mean that, or else --env 'HOME=$AZ_BATCH_TASK_WORKING_DIR'";

pub(super) fn refuse_dropped_variable(name: &str) -> String {
    let change = Change::Dropped(name.to_owned());
    format!("{}; {}", describe(&change), advise(&change, false))
}

pub(in crate::stored) struct CheckedStage {
    lists: StageLists,
    verdict: SavedCheck,
    /// Each change with the number of tasks that it concerns, the most common first.
    changes: Vec<(Change, u64)>,
    /// The changes that have a [`Change::wrong_file`], for the tasks that have succeeded.
    wrong_files: BTreeSet<Change>,
    /// The same for those that have failed.
    wrong_files_of_failed: BTreeSet<Change>,
    /// Why some tasks were not observed, and their number.
    unobserved: Option<(String, u64)>,
    /// Whether the current folder is sent.
    has_project: bool,
}

impl CheckedStage {
    pub(super) fn new(
        fetched: FetchedLists,
        comparison: Comparison,
        verdict: SavedCheck,
        has_project: bool,
    ) -> CheckedStage {
        let FetchedLists { lists, failed, parts } = fetched;
        let mut unobserved = None;
        for (list, tasks) in lists.used.iter().filter(|(_, tasks)| **tasks > 0) {
            if let Some(blindness) = parts.get(&list.common).and_then(|it| it.blindness.as_ref()) {
                unobserved.get_or_insert_with(|| (blindness.reason.clone(), 0)).1 += tasks;
            }
        }

        let of_list = |list: &ListId| comparison.wrong_files.get(list).cloned().unwrap_or_default();
        let latest = lists.used.iter().filter(|(_, tasks)| **tasks > 0).map(|(list, _)| list);
        let wrong_files = latest.flat_map(of_list).collect();
        let wrong_files_of_failed = failed.iter().flat_map(of_list).collect();

        let changes = count_tasks(comparison.changes, &lists);
        CheckedStage {
            lists,
            verdict,
            changes,
            wrong_files,
            wrong_files_of_failed,
            unobserved,
            has_project,
        }
    }

    pub fn outdated_lists(&self) -> BTreeSet<ListId> {
        self.verdict.outdated.clone()
    }

    /// Whether the job was last submitted from the place for which this verdict is made.
    pub fn has_same_origin(&self) -> bool {
        self.lists.check.as_ref().is_none_or(|last| last.origin == self.verdict.origin)
    }

    /// Saves the verdict, and deletes the lists without results.
    pub async fn save(&self, client: &Client) -> anyhow::Result<()> {
        self.save_verdict(client).await?;

        let StageLists { container, unused, .. } = &self.lists;
        let deletions = stream::iter(unused)
            .map(|file| client.delete_blob_if_unchanged(container, &file.name, &file.etag));
        let deleted = deletions.buffer_unordered(CONCURRENT_DELETIONS_MAX).try_collect::<Vec<_>>();
        deleted.await.map(drop).context("could not delete the lists of former results")
    }

    /// Lets the console and later stages know the verdict. The job must have been submitted.
    pub async fn save_verdict(&self, client: &Client) -> anyhow::Result<()> {
        let StageLists { container, check_name, .. } = &self.lists;
        let text = serde_json::to_vec(&self.verdict)?;
        let saved = with_retries(|| client.put_blob(container, check_name, text.clone())).await;
        saved.map(drop).context("could not save which results are current")
    }

    /// Says why tasks have to run.
    pub fn print_changes(&self) {
        for (change, tasks) in self.changes.iter().take(CHANGES_SHOWN_MAX) {
            note!("{} ({})", one_line(&describe(change)), count(*tasks));
        }
        if self.changes.len() > CHANGES_SHOWN_MAX {
            note!("and {} more changes", self.changes.len() - CHANGES_SHOWN_MAX);
        }
    }

    pub fn print_unobserved(&self) {
        if let Some((reason, tasks)) = &self.unobserved {
            note!(
                "Lote could not observe {}, because {}; it compares only your variables, what it \
                 sends, and the programs that the command names",
                count(*tasks),
                one_line(reason)
            );
        }
    }

    /// For a job that has ended, why its results are outdated already.
    pub fn find_problem(&self, job: &str) -> Option<Problem> {
        let first =
            || self.changes.first().map(|(change, tasks)| self.explain(job, change, *tasks));
        self.find_wrong_files(job).or_else(first)
    }

    /// For a job that has ended, a file that its tasks lacked, or that they took for an input.
    pub fn find_wrong_files(&self, job: &str) -> Option<Problem> {
        let mut changes = self.changes.iter();
        let (change, tasks) = changes.find(|(change, _)| change.wrong_file().is_some())?;
        Some(self.explain(job, change, *tasks))
    }

    /// Whether a task may have failed only because it did not see the user's folder.
    pub fn has_failed_with_wrong_files(&self) -> bool {
        !self.wrong_files_of_failed.is_empty()
    }

    pub fn print_wrong_files_of_failed_tasks(&self) {
        if let Some(change) = self.wrong_files_of_failed.first() {
            let message = describe_with_others(change, &self.wrong_files_of_failed);
            note!("{}; {}", one_line(&message), advise(change, self.has_project));
        }
    }

    fn explain(&self, job: &str, change: &Change, tasks: u64) -> Problem {
        let message = match change {
            _ if change.wrong_file().is_some() => describe_with_others(change, &self.wrong_files),
            Change::Dropped(_) | Change::Lost => describe(change),
            _ => format!("{} since a task of job `{job}` started", describe(change)),
        };
        to_problem(job, change, tasks, message, advise(change, self.has_project))
    }
}

/// Leaves out the lists that only older runs have.
pub(super) fn count_tasks(
    changes: BTreeMap<ListId, Change>,
    lists: &StageLists,
) -> Vec<(Change, u64)> {
    let mut counts: BTreeMap<Change, u64> = BTreeMap::new();
    for (list, change) in changes {
        *counts.entry(change).or_default() += lists.used.get(&list).copied().unwrap_or(0);
    }

    let mut counts = Vec::from_iter(counts.into_iter().filter(|(_, tasks)| *tasks > 0));
    counts.sort_by_key(|(_, tasks)| Reverse(*tasks));
    counts
}

pub(super) fn to_problem(
    job: &str,
    change: &Change,
    count: u64,
    message: String,
    remedy: String,
) -> Problem {
    let example = match change {
        Change::Changed(path)
        | Change::Appeared(path)
        | Change::Gone(path)
        | Change::Lacked(path)
        | Change::Unlisted(path)
        | Change::Denied(path)
        | Change::AtHome(path)
        | Change::Mixed(path)
        | Change::Program(path) => Some(path.to_string_lossy().into_owned()),
        Change::Variable { name, .. } | Change::Dropped(name) => Some(format!("${name}")),
        Change::Sent | Change::Unobserved | Change::Forced | Change::Lost => None,
    };
    Problem { kind: ProblemKind::Outdated, job: job.to_owned(), count, example, message, remedy }
}

fn count(tasks: u64) -> String {
    if tasks == 1 { "1 task".to_owned() } else { format!("{tasks} tasks") }
}

/// Adds the further files with which the same has happened.
fn describe_with_others(change: &Change, all: &BTreeSet<Change>) -> String {
    let others = all.iter().filter(|it| *it != change && discriminant(*it) == discriminant(change));
    let mut paths = others.filter_map(Change::wrong_file);
    let shown = paths.by_ref().take(FURTHER_FILES_SHOWN_MAX);
    let names = Vec::from_iter(shown.map(|path| format!("`{}`", short_path(path))));
    if names.is_empty() {
        return describe(change);
    }

    let more = if paths.next().is_some() { ", …" } else { "" };
    format!("{} (likewise {}{more})", describe(change), names.join(", "))
}

pub(super) fn describe(change: &Change) -> String {
    match change {
        Change::Changed(path) => format!("`{}` has changed", short_path(path)),
        Change::Appeared(path) => format!("`{}` has appeared", short_path(path)),
        Change::Gone(path) => format!("`{}` has been removed", short_path(path)),
        Change::Lacked(path) => {
            format!("a task looked for `{}`, but was not sent your file", short_path(path))
        }
        Change::Unlisted(path) => format!(
            "a task listed `{}`, but was not sent your file `{}`",
            short_path(path.parent().unwrap_or(path)),
            short_path(path)
        ),
        Change::Denied(path) => {
            format!("a task was denied access to `{}`, which you can read", short_path(path))
        }
        Change::AtHome(path) => {
            format!("a task whose HOME is its scratch folder lacked your `{}`", short_path(path))
        }
        Change::Mixed(path) => {
            format!("a task took the project's file `{}` for an input", short_path(path))
        }
        Change::Variable { name, named_in: None } => format!("the variable {name} has changed"),
        Change::Variable { name, named_in: Some(file) } => {
            format!("the variable {name} has changed, which `{}` may read", short_path(file))
        }
        Change::Dropped(name) => {
            format!("your code names the variable {name}, which you have set, but tasks do not get")
        }
        Change::Program(name) => format!("PATH finds another `{}`", name.display()),
        Change::Sent => "the project, or a program that the command names, has changed".to_owned(),
        Change::Unobserved => "the last run could not be observed".to_owned(),
        Change::Forced => "you have given --force".to_owned(),
        Change::Lost => "the list of what a task has read is lost".to_owned(),
    }
}

fn advise(change: &Change, has_project: bool) -> String {
    let current = std::env::current_dir().unwrap_or_default();
    let ignore = |path: &Path| {
        let typed = path.strip_prefix(&current).unwrap_or(path).to_string_lossy().into_owned();
        shell::quote_on_one_line(&["--ignore".to_owned(), typed])
    };
    match change {
        Change::Changed(path) | Change::Appeared(path) | Change::Gone(path) => format!(
            "repeat this command. If the tasks change it themselves, or their results do not \
             depend on it, add `{}`",
            ignore(path)
        ),
        Change::Lacked(path) => {
            let send = if is_stored_path(path) {
                "give it to the tasks with --input"
            } else if path.ancestors().any(result_folder::is_marked) {
                "it is the result of another stage, so name its folder with `--input ./FOLDER/`"
            } else if !has_project {
                "remove --store, so that the stage runs in your folder, or send that with `--with .`"
            } else if path.starts_with(&current) {
                "send it with a line `!NAME` in .loteignore"
            } else {
                "send its folder with another `--with`"
            };
            format!("{send}, or add `{}` if the tasks do not need the file", ignore(path))
        }
        Change::Unlisted(path) if is_stored_path(path) => format!(
            "name the files that each task needs with --input, or give it a whole folder with \
             --each-folder. If a task should see only its own inputs there, add `{}`",
            ignore(path.parent().unwrap_or(path))
        ),
        Change::Unlisted(path) => format!(
            "remove --store, so that the stage runs in your folder, or name the files that each \
             task needs with --input. If a task should see only its own inputs there, add `{}`",
            ignore(path.parent().unwrap_or(path))
        ),
        Change::Denied(path) => format!(
            "remove --store, so that the stage runs as you, or send it with --input or --with, or \
             add `{}` if the tasks do not need it",
            ignore(path)
        ),
        Change::AtHome(path) => format!(
            "remove --store, so that the stage runs as you, or copy it to the same path below your \
             folder and send it with --input, or add `{}` if the tasks do not need it",
            ignore(path)
        ),
        Change::Mixed(_) => "add it to .loteignore, or its whole folder if that has only such \
            files. If the tasks need it, name it in your code, or give the input a folder of its \
            own with `--input FOLDER=lote:…`"
            .to_owned(),
        // A task of a shared cluster usually may not write to its owner's home folder.
        Change::Dropped(name) if name == "HOME" => "add `--ignore '$HOME'` if the task's scratch \
            folder will do, or pass yours with `--env HOME`"
            .to_owned(),
        Change::Dropped(name) => {
            format!(
                "pass it with `--env {name}`, or add `--ignore '${name}'` if they do not need it"
            )
        }
        Change::Variable { .. }
        | Change::Program(_)
        | Change::Sent
        | Change::Unobserved
        | Change::Forced
        | Change::Lost => "repeat this command".to_owned(),
    }
}
