//! Computes the fingerprints of a stored job's tasks from today's storage. The leader stamps
//! results with them at launch, and `--resume` compares the stamps with them.
//!
//! The order and the form of the hashed parts are a stored format: after a change, every task of
//! every stored job would run again.

use super::{StorageReader, result_file, secret};
use crate::api::native::submission::specs::ENTRY_VARIABLE;
use crate::engine::Engine;
use lote_api::stored_jobs::results::ResultIndex;
use lote_core::state::blobs::BlobRecord;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::file::FILES_PREFIX;
use lote_types::model::result_stamp::{Digest, DigestHasher, Fingerprint};
use lote_types::model::{AccountId, JobKey, PackageReference, ResourceSource, Timestamp};
use lote_types::parse::shell;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredFolder, StoredJob, is_folder};
use lote_types::spec::{JobSpec, TaskSpec};
use std::collections::BTreeMap;

/// A hash of files, and when the newest of them was written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dated<T> {
    pub hash: T,
    pub modified: Timestamp,
}

/// Computes fingerprints for one job. It reads each folder once, so do not keep it for long.
pub(crate) struct Fingerprinter<'a> {
    storage: StorageReader<'a>,
    stored: StoredJob,
    pool_packages: Vec<PackageReference>,
    /// `None` if the cluster has lost its secret.
    key: Option<[u8; 32]>,
    /// The jobs whose outdated results this job must not read, in lower case.
    earlier_stages: Vec<String>,
    folders: BTreeMap<(String, String), Result<Dated<Digest>, String>>,
}

impl<'a> Fingerprinter<'a> {
    /// Returns `None` unless the job is a stored job.
    pub fn new(
        engine: &'a Engine,
        cluster: &Cluster,
        account: AccountId,
        job: &JobSpec,
    ) -> Option<Fingerprinter<'a>> {
        let stored = job.stored.as_deref()?.clone();
        let person = job.owner();
        let pool = cluster.pool_by_id(account, &job.pool);

        Some(Fingerprinter {
            stored,
            pool_packages: pool.map(|pool| pool.spec.packages.clone()).unwrap_or_default(),
            key: secret::key(cluster, account, person.as_ref()),
            storage: StorageReader { engine, account, person },
            earlier_stages: Vec::new(),
            folders: BTreeMap::new(),
        })
    }

    /// Like [`Fingerprinter::new`], for a job that has been submitted.
    pub fn for_job(
        engine: &'a Engine,
        cluster: &Cluster,
        job: &JobRecord,
    ) -> Option<Fingerprinter<'a>> {
        let fingerprinter = Fingerprinter::new(engine, cluster, job.account, &job.spec)?;
        let earlier_stages = job.past_dependencies().map(str::to_ascii_lowercase).collect();
        Some(Fingerprinter { earlier_stages, ..fingerprinter })
    }

    /// The job's id in its stamps.
    pub fn job(&self) -> &str {
        &self.stored.id
    }

    /// The error says why the task cannot run.
    pub fn fingerprint(&mut self, task: &TaskSpec) -> Result<Dated<Fingerprint>, String> {
        let key =
            self.key.ok_or("the cluster has no key for fingerprints; submit the job again")?;
        let hasher = DigestHasher::with_key(&key);

        let inputs = self.hash_inputs(hasher.clone(), task)?;
        let mut versions = hasher.clone();
        let mut packages = hasher.clone();
        let mut modified = inputs.modified;
        for (name, content) in self.resolve_packages(task) {
            versions.add(name);
            packages.add_digest(content.hash);
            modified = modified.max(content.modified);
        }

        let hash = Fingerprint {
            command: self.hash_command(hasher, task),
            inputs: inputs.hash,
            versions: versions.finish(),
            packages: packages.finish(),
        };
        Ok(Dated { hash, modified })
    }

    fn hash_command(&self, mut hasher: DigestHasher, task: &TaskSpec) -> Digest {
        // The tasks of a large array quote the same words differently.
        let words = shell::split(&task.command_line).unwrap_or_default();
        let patterns = task.output_files.iter().map(|file| &file.pattern);
        let entry = task.environment.iter().rfind(|setting| setting.name == ENTRY_VARIABLE);
        let image = task.container.as_ref().map(|container| &container.settings.image);

        hasher.add_digest(self.stored.digest);
        hasher.add_digest(Digest::of(words)).add_digest(Digest::of(patterns));
        hasher.add(self.stored.results.as_ref().map(StoredFolder::to_string).unwrap_or_default());
        hasher.add(entry.map_or("", |entry| entry.value.as_str()));
        hasher.add(image.map_or("", String::as_str));
        hasher.finish()
    }

    fn hash_inputs(
        &mut self,
        mut hasher: DigestHasher,
        task: &TaskSpec,
    ) -> Result<Dated<Digest>, String> {
        let mut modified = Timestamp(0);
        for file in &task.resource_files {
            let ResourceSource::AutoStorage { container, prefix: name } = &file.source else {
                continue;
            };
            // The job's digest covers the files that were sent with it.
            if container.starts_with(FILES_PREFIX) {
                continue;
            }

            let content = if is_folder(name) {
                self.cached_folder(container, name)?
            } else {
                self.storage.blob(container, name, hash_blob).ok_or_else(|| {
                    format!(
                        "the input `{STORAGE_PREFIX}{container}/{name}` does not exist, or the \
                         job's owner may not read it"
                    )
                })?
            };
            hasher.add(name).add_digest(content.hash);
            modified = modified.max(content.modified);
        }
        Ok(Dated { hash: hasher.finish(), modified })
    }

    fn cached_folder(&mut self, container: &str, prefix: &str) -> Result<Dated<Digest>, String> {
        let key = (container.to_owned(), prefix.to_owned());
        if let Some(known) = self.folders.get(&key) {
            return known.clone();
        }

        let folder = StoredFolder { container: container.to_owned(), prefix: prefix.to_owned() };
        let hashed = self.hash_folder(&folder);
        self.folders.insert(key, hashed.clone());
        hashed
    }

    fn hash_folder(&self, folder: &StoredFolder) -> Result<Dated<Digest>, String> {
        let mut hasher = DigestHasher::default();
        let mut modified = None;
        let mut stages: BTreeMap<&String, ResultIndex> = BTreeMap::new();

        self.storage.visit_folder(folder, &mut |name, blob| {
            hasher.add(name).add(blob.content.root.0);
            modified = modified.max(Some(blob.version.modified));

            if !self.earlier_stages.is_empty()
                && let Some(file) = result_file(name, blob)
                && let Some(job) = self.earlier_stages.iter().find(|id| **id == file.stamp.task.job)
            {
                stages.entry(job).or_default().extend([file]);
            }
        });

        for (job, results) in stages {
            if results.iter().any(|(_, task)| task.outdated().next().is_some()) {
                return Err(format!(
                    "the input `{folder}` has outdated results of job `{job}`; `lote show {job}` \
                     gives the command that deletes them"
                ));
            }
        }

        let modified = modified.ok_or_else(|| {
            format!("the input `{folder}` has no files, or the job's owner may not read them")
        })?;
        Ok(Dated { hash: hasher.finish(), modified })
    }

    /// The content of each package that the task would get now, by `NAME:VERSION`. A missing package
    /// is left out: the task fails because of it.
    fn resolve_packages(&self, task: &TaskSpec) -> BTreeMap<String, Dated<Digest>> {
        let account = self.storage.account;
        let resolve = |cluster: &Cluster, reference: &PackageReference| {
            let application = cluster.application(account, &reference.application)?;
            let package = application.resolve_version(reference.version.as_ref())?;
            let zip = cluster.blobs().blob(account, &package.container, &package.blob).ok()?;

            let name = format!("{}:{}", application.id.folded(), package.version.folded());
            let is_default = reference.version.is_none();
            let modified =
                if is_default { application.version.modified } else { package.activated };
            Some((name, Dated { modified, ..hash_blob(zip) }))
        };

        let references = self.pool_packages.iter().chain(&task.packages);
        self.storage.engine.read(|cluster| {
            references.filter_map(|reference| resolve(cluster, reference)).collect()
        })
    }
}

fn hash_blob(blob: &BlobRecord) -> Dated<Digest> {
    Dated { hash: Digest::of([blob.content.root.0]), modified: blob.version.modified }
}

/// The fingerprinters of the jobs that one request or one launch meets.
pub(crate) struct Fingerprinters<'a> {
    engine: &'a Engine,
    by_job: BTreeMap<JobKey, Option<Fingerprinter<'a>>>,
}

impl<'a> Fingerprinters<'a> {
    pub fn new(engine: &'a Engine) -> Fingerprinters<'a> {
        Fingerprinters { engine, by_job: BTreeMap::new() }
    }

    /// Returns `None` unless the job is a stored job.
    pub fn of(&mut self, job: JobKey) -> Option<&mut Fingerprinter<'a>> {
        let engine = self.engine;
        let create =
            || engine.read(|cluster| Fingerprinter::for_job(engine, cluster, cluster.job(job)?));
        self.by_job.entry(job).or_insert_with(create).as_mut()
    }
}
