//! Decides whether a job is a plain or a stored job, and refuses the options that its kind lacks.

use crate::submit::SubmitArguments;
use anyhow::{bail, ensure};
use lote_api::stored_jobs::{checks, has_stored_paths};
use lote_shared::file_selection::FileSelection;
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::submit) enum JobKind {
    /// A job without `lote:` paths.
    Plain,
    /// A stored job whose tasks come from the command line or from a local list.
    Stored,
    /// A stored job with a task for each stored file or folder. The text is the path of `--each` or
    /// `--each-folder`, without `lote:`.
    StoredSelection(String),
}

impl JobKind {
    fn decide(arguments: &SubmitArguments) -> JobKind {
        let SubmitArguments { each, each_folder, files, store, .. } = arguments;
        // A local file that happens to have such a name is still a list.
        let selection = each_folder.as_ref().or(each.as_ref().filter(|list| !list.exists()));
        let store_in = store.store_in.as_deref().unwrap_or_default();

        match selection.and_then(|path| path.to_str()?.strip_prefix(STORAGE_PREFIX)) {
            Some(path) => JobKind::StoredSelection(path.to_owned()),
            None if has_stored_paths(&files.inputs, &store.patterns, store_in) => JobKind::Stored,
            None => JobKind::Plain,
        }
    }
}

impl SubmitArguments {
    /// The answer depends on local files, so it is decided only once.
    fn kind(&self) -> &JobKind {
        self.kind.get_or_init(|| JobKind::decide(self))
    }

    pub(in crate::submit) fn is_stored_job(&self) -> bool {
        *self.kind() != JobKind::Plain
    }

    pub(in crate::submit) fn stored_selection(&self) -> Option<&str> {
        match self.kind() {
            JobKind::StoredSelection(path) => Some(path),
            JobKind::Plain | JobKind::Stored => None,
        }
    }

    pub(in crate::submit) fn file_selection(&self) -> Option<FileSelection<'_>> {
        let path = self.stored_selection()?;
        Some(match self.each_folder {
            Some(_) => FileSelection::subfolders(path),
            None => FileSelection::parse(path),
        })
    }

    /// Refuses the first option that the job's kind cannot have.
    pub(in crate::submit) fn check_options_of_kind(&self) -> anyhow::Result<()> {
        let SubmitArguments { place, snapshot, files, .. } = self;
        let is_stored = self.is_stored_job();
        let has_selection = self.stored_selection().is_some();

        let refusals = [
            (
                !is_stored && self.prune,
                "--prune works only in a stored job; write `lote:` before the path of --each, \
                 --input or --store-in",
            ),
            (
                is_stored && snapshot.has_sync(),
                "--sync does not apply to a job with `lote:` paths, because nothing is copied \
                 back; keep results with --store",
            ),
            (
                is_stored && snapshot.has_policy_without_project(),
                "a job with `lote:` paths sends only the folders of --with, and always sends them; \
                 omit --bring, or write `--with . --bring always` for a large project",
            ),
            (
                is_stored && snapshot.has_project() && files.has_folder(),
                "--folder cannot be used with --with; to run the tasks in that folder, change to \
                 it, and write `--with .`",
            ),
            (is_stored && place.is_shared(), checks::RUNS_IN_SCRATCH_FOLDERS),
            (
                has_selection && (self.null || self.colsep.is_some() || self.header.is_some()),
                "-0, --colsep and --header apply to a local list, but `--each lote:…` takes the \
                 names of stored files; download a stored list with `lote storage cp`",
            ),
        ];
        if let Some((_, reason)) = refusals.into_iter().find(|(is_refused, _)| *is_refused) {
            bail!(reason);
        }

        // Every such input makes its job a stored job.
        for input in &files.inputs {
            ensure!(
                !InputPath::has_invalid_folder(input),
                "--input `{input}`: the folder before `=` must be one name or `.`, without `/` and \
                 placeholders, as in 'masks={STORAGE_PREFIX}masks/{{}}'"
            );
        }
        Ok(())
    }
}
