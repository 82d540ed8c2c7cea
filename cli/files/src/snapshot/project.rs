//! Sends the project of a stored job: a snapshot of the folders of `--with`.
//!
//! The snapshot hides the real folders from the tasks. The project's digest covers all that is
//! sent, for the tasks that are not observed.

mod compared_files;
mod matched_files;
mod mixed_inputs;
mod notes;
#[cfg(test)]
mod tests;

use super::ignore_rules::ProjectRules;
use super::placement::SnapshotPolicy;
use super::python_environments::{ACTIVATION_VARIABLES, normalize};
use super::take_snapshot::SnapshotListing;
use super::{
    SnapshotRequest, check_mounts, display_path, first_program, host_names, probe_hosts, upload,
};
use anyhow::Context;
pub use compared_files::ComparedFiles;
use lote_api::file_storage::submitter_folder::FolderProbeResults;
use lote_api::job_control::submission::Submission;
use lote_client::Client;
use lote_reads::comparison::Resemblance;
use lote_shared::snapshots::index::as_path;
use lote_shared::snapshots::is_python_environment;
use lote_terminal::note;
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use lote_types::spec::folder_snapshot::{ProjectMount, Snapshot};
use lote_types::spec::stored_job::Project;
use mixed_inputs::MixedInputs;
pub use notes::short_path;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Without these, a task would load an installed library instead of the project's own.
const LIBRARY_PATH_VARIABLES: [&str; 4] = ["PYTHONPATH", "LD_LIBRARY_PATH", "R_LIBS", "PERL5LIB"];

pub struct ProjectListing {
    listing: SnapshotListing,
    mount: ProjectMount,
}

pub struct SentProject {
    pub project: Project,
    pub files: ComparedFiles,
    /// The files that the tasks may take for those of an input folder.
    pub look_alikes: BTreeMap<PathBuf, Resemblance>,
}

impl ProjectListing {
    /// `named_paths` are the paths that the job mentions, `lists` the files from which it reads its
    /// tasks, and `inputs` its local inputs, relative to the current folder. Blocking.
    pub fn new(
        options: &SnapshotRequest,
        program: Option<&str>,
        named_paths: &[PathBuf],
        lists: &[&Path],
        inputs: &[&Path],
    ) -> anyhow::Result<ProjectListing> {
        let current = std::env::current_dir().context("could not find the current folder")?;
        let is_current = |folder: &PathBuf| folder.canonicalize().is_ok_and(|real| real == current);
        let (first, mount) = match options.with.iter().min_by_key(|folder| normalize(folder)) {
            Some(first) if !options.with.iter().any(is_current) => (first, ProjectMount::Separate),
            _ => (&current, ProjectMount::BeneathScratch),
        };

        // As in other snapshots, folders besides the current one may have any size.
        let is_limited =
            mount == ProjectMount::BeneathScratch && options.policy()? != SnapshotPolicy::Always;
        let rules = ProjectRules {
            lists: lists.iter().map(|list| normalize(list)).collect(),
            inputs: inputs
                .iter()
                .flat_map(|input| input.ancestors())
                .map(|path| current.join(path))
                .collect(),
            current_folder: current.clone(),
        };
        let listing = SnapshotListing::new(
            first,
            &options.with,
            program,
            named_paths,
            is_limited,
            Some(&rules),
        );
        Ok(ProjectListing { listing: listing.context("the project cannot be sent")?, mount })
    }

    /// Whether a local file or folder is sent.
    pub fn has(&self, path: &Path) -> bool {
        self.listing.has(&normalize(path))
    }

    /// The regular files that are sent, apart from those of Python environments. Blocking.
    pub fn own_files(&self) -> impl Iterator<Item = PathBuf> {
        let own_scans = self.listing.scans.iter().filter(|scan| !is_python_environment(&scan.root));
        own_scans.flat_map(|scan| {
            let files = scan.files.iter().filter(|(_, metadata)| metadata.is_file());
            files.map(|(name, _)| scan.root.join(as_path(name)))
        })
    }

    /// Whether a task finds a local file or folder under this path.
    fn shows(&self, path: &Path) -> bool {
        (path.is_absolute() || self.mount == ProjectMount::BeneathScratch) && self.has(path)
    }

    /// Adds the variables that activate an environment or lead to the project's libraries, unless
    /// the user has passed them.
    pub fn add_variables(&self, environment: &mut BTreeMap<String, String>) {
        for name in ACTIVATION_VARIABLES.into_iter().chain(["PATH"]) {
            if let Ok(value) = std::env::var(name)
                && (name == "PATH" || self.has(Path::new(&value)))
            {
                environment.entry(name.to_owned()).or_insert(value);
            }
        }

        for name in LIBRARY_PATH_VARIABLES {
            if let Ok(value) = std::env::var(name)
                && value.split(':').any(|folder| self.shows(Path::new(folder)))
            {
                environment.entry(name.to_owned()).or_insert(value);
            }
        }
    }

    /// Hashes what decides which of the files a task uses. The rest of `PATH` differs between
    /// logins, and activating an environment twice may repeat an entry.
    fn hash_activation(&self, submission: &Submission) -> Digest {
        let mut hasher = DigestHasher::default();
        hasher.add([u8::from(self.mount == ProjectMount::BeneathScratch)]);

        for setting in &submission.environment {
            if setting.name == "PATH" || ACTIVATION_VARIABLES.contains(&setting.name.as_str()) {
                let mut seen = BTreeSet::new();
                let folders = setting.value.split(':').filter(|folder| seen.insert(*folder));
                hasher
                    .add_digest(Digest::of(folders.filter(|folder| self.shows(Path::new(folder)))));
            }
        }
        hasher.finish()
    }

    /// Uploads the folders, unless the submission is a dry run. `code` has the words and the shell
    /// code that the tasks run.
    pub async fn send(
        self,
        client: &Client,
        submission: &Submission,
        code: &[String],
    ) -> anyhow::Result<SentProject> {
        let probe = probe_hosts::query_for_job(client, submission).await?;
        if submission.remotes.is_none() {
            check_hosts(&probe)?;
        }

        let activation = self.hash_activation(submission);
        let ProjectListing { listing, mount } = self;
        let left_out = notes::left_out(&listing);
        let mut warnings = listing.warnings(first_program(submission));
        warnings.extend(notes::warnings(&listing));

        let mut unwritten = None;
        let mut mixed = MixedInputs::default();
        if mount == ProjectMount::BeneathScratch {
            let files = notes::file_names(&listing.scans[0]).collect();
            let patterns = matched_files::list_patterns(submission);
            unwritten = matched_files::note(&matched_files::find(&files, &patterns));
            mixed = mixed_inputs::check(client, &listing.scans[0], submission, code).await?;
        }
        warnings.extend(mixed.warnings);

        let roots: Vec<PathBuf> = listing.scans.iter().map(|scan| scan.root.clone()).collect();
        let (snapshot, indexes) = if submission.dry_run {
            let indexes = listing.scans.iter().map(upload::read_index);
            (Snapshot::default(), indexes.collect::<anyhow::Result<_>>()?)
        } else {
            let uploaded = listing.upload_trees(client, &probe).await?;
            note!("{}", uploaded.report.note(&format!("{} is copied", display_path(&roots[0]))));
            (uploaded.snapshot, uploaded.indexes)
        };

        for text in left_out.into_iter().chain(unwritten) {
            note!("{text}");
        }
        for warning in warnings {
            note!("warning: {warning}");
        }

        let files = ComparedFiles { trees: roots.into_iter().zip(indexes).collect() };
        let digest =
            DigestHasher::default().add_digest(files.digest()).add_digest(activation).finish();
        let project = Project { snapshot, mount, digest };
        Ok(SentProject { project, files, look_alikes: mixed.look_alikes })
    }
}

fn check_hosts(probe: &FolderProbeResults) -> anyhow::Result<()> {
    check_mounts(probe, "instead of --with, send files with --file, and software with --app")?;

    let unable = host_names(&probe.hosts, |host| host.mount_obstacle.is_some());
    if !unable.is_empty() {
        note!("no task will run on {unable}, which cannot mount the project; see `lote host list`");
    }
    Ok(())
}
