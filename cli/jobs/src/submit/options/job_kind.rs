//! The kinds of job, and the options that each kind lacks. Pure, except that it looks for a list.

use super::list_options::ListArguments;
use super::slurm_settings::SlurmSettings;
use super::store_option::StoreArguments;
use crate::sent_files::FileOptions;
use crate::snapshot::SnapshotArguments;
use crate::submit::make::StageSettings;
use crate::submit::placement::workdir_and_env::PlaceArguments;
use anyhow::{bail, ensure};
use lote_api::stored_jobs::{checks, has_stored_paths};
use lote_shared::file_selection::FileSelection;
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX};

#[derive(Debug)]
pub(in crate::submit) enum JobKind<'a> {
    /// A job of Lote's own commands without `lote:` paths.
    Plain,
    /// A job of `sbatch`, `srun` or `salloc`.
    Slurm(&'a SlurmSettings),
    Stored(Box<StoredOptions>),
}

/// What only a job with `lote:` paths has.
#[derive(Debug)]
pub(in crate::submit) struct StoredOptions {
    /// The path of `--each` or `--each-folder` without `lote:`, if it selects stored files.
    selected_path: Option<String>,
    selects_folders: bool,
    pub prunes: bool,
    /// Set by `lote make`.
    pub stage: Option<StageSettings>,
}

/// The options on which a job's kind depends, or that it may refuse.
#[derive(Clone, Copy)]
pub(in crate::submit) struct KindOptions<'a> {
    pub lists: &'a ListArguments,
    pub files: &'a FileOptions,
    pub store: &'a StoreArguments,
    pub place: &'a PlaceArguments,
    pub snapshot: &'a SnapshotArguments,
    pub prunes: bool,
}

impl<'a> JobKind<'a> {
    pub fn stored(&self) -> Option<&StoredOptions> {
        match self {
            JobKind::Stored(stored) => Some(stored),
            JobKind::Plain | JobKind::Slurm(_) => None,
        }
    }

    pub fn slurm(&self) -> Option<&'a SlurmSettings> {
        match self {
            JobKind::Slurm(settings) => Some(settings),
            JobKind::Plain | JobKind::Stored(_) => None,
        }
    }

    pub fn is_stored(&self) -> bool {
        self.stored().is_some()
    }

    pub fn prunes(&self) -> bool {
        self.stored().is_some_and(|stored| stored.prunes)
    }

    pub fn stage(&self) -> Option<&StageSettings> {
        self.stored()?.stage.as_ref()
    }

    pub fn selected_path(&self) -> Option<&str> {
        self.stored()?.selected_path.as_deref()
    }

    pub fn file_selection(&self) -> Option<FileSelection<'_>> {
        let path = self.selected_path()?;
        Some(if self.stored()?.selects_folders {
            FileSelection::subfolders(path)
        } else {
            FileSelection::parse(path)
        })
    }
}

impl KindOptions<'_> {
    /// Returns `None` unless the options describe a stored job.
    pub fn find_stored(self) -> Option<StoredOptions> {
        let KindOptions { lists, files, store, prunes, .. } = self;
        // A local file that happens to have such a name is still a list.
        let each = lists.each.as_ref().filter(|list| !list.exists());
        let selection = lists.each_folder.as_ref().or(each);
        let selected_path = selection.and_then(|path| path.to_str()?.strip_prefix(STORAGE_PREFIX));

        let store_in = store.store_in.as_deref().unwrap_or_default();
        let is_stored =
            selected_path.is_some() || has_stored_paths(&files.inputs, &store.patterns, store_in);
        is_stored.then(|| StoredOptions {
            selected_path: selected_path.map(str::to_owned),
            selects_folders: lists.each_folder.is_some(),
            prunes,
            stage: None,
        })
    }

    /// Refuses the first option that the job's kind cannot have.
    pub fn check(self, stored: Option<&StoredOptions>) -> anyhow::Result<()> {
        let KindOptions { lists, files, place, snapshot, prunes, .. } = self;
        let Some(stored) = stored else {
            ensure!(
                !prunes,
                "--prune works only in a stored job; write `lote:` before the path of --each, \
                 --input or --store-in"
            );
            return Ok(());
        };

        let splits_list = lists.null || lists.colsep.is_some() || lists.header.is_some();
        let refusals = [
            (
                snapshot.has_sync(),
                "--sync does not apply to a job with `lote:` paths, because nothing is copied \
                 back; keep results with --store",
            ),
            (
                snapshot.has_policy_without_project(),
                "a job with `lote:` paths sends only the folders of --with, and always sends them; \
                 omit --bring, or write `--with . --bring always` for a large project",
            ),
            (
                snapshot.has_project() && files.has_folder(),
                "--folder cannot be used with --with; to run the tasks in that folder, change to \
                 it, and write `--with .`",
            ),
            (place.is_shared(), checks::RUNS_IN_SCRATCH_FOLDERS),
            (
                stored.selected_path.is_some() && splits_list,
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
