//! Computes the fingerprints of a stored job's tasks from today's storage. The leader stamps
//! results with them at launch, and `--resume` compares the stamps with them.
//!
//! The order and the form of the hashed parts are a stored format: after a change, every task of
//! every stored job would run again.

use super::{StorageReader, is_edited, result_file, secret, stamp_of};
use crate::api::native::job_control::submission::specs::ENTRY_VARIABLE;
use crate::engine::Engine;
use lote_api::stored_jobs::results::ResultIndex;
use lote_core::state::blobs::BlobRecord;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::model::files::result_stamp::{Digest, DigestHasher, Fingerprint, StampedInputs};
use lote_types::model::{
    AccountId, JobKey, Owner, PackageReference, ResourceFile, ResourceSource, Timestamp,
};
use lote_types::parse::shell;
use lote_types::spec::folder_snapshot::ProjectMount;
use lote_types::spec::stored_job::{InputPath, StoredFolder, StoredJob, is_folder};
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
    stored: StoredJob,
    pub pool_packages: Vec<PackageReference>,
    /// `None` if the cluster has lost its secret.
    inputs: Option<InputHasher<'a>>,
}

/// A task's fingerprint, and the inputs that went into it.
pub(crate) struct TaskFingerprint {
    pub hash: Fingerprint,
    /// When the newest input or package was written.
    pub modified: Timestamp,
    pub inputs: StampedInputs,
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
        let owner = job.owner();
        let storage = StorageReader { engine, account, person: owner.clone() };
        let pool = cluster.pool_by_id(account, &job.pool);

        Some(Fingerprinter {
            stored,
            pool_packages: pool.map(|pool| pool.spec.packages.clone()).unwrap_or_default(),
            inputs: InputHasher::new(storage, cluster, owner.as_ref()),
        })
    }

    /// Like [`Fingerprinter::new`], for a job that has been submitted.
    pub fn for_job(
        engine: &'a Engine,
        cluster: &Cluster,
        job: &JobRecord,
    ) -> Option<Fingerprinter<'a>> {
        let mut fingerprinter = Fingerprinter::new(engine, cluster, job.account, &job.spec)?;
        if let Some(inputs) = &mut fingerprinter.inputs {
            let stored = &fingerprinter.stored;
            inputs.earlier_stages = job.past_dependencies().map(str::to_ascii_lowercase).collect();
            inputs.earlier_stages.retain(|stage| !stored.as_is.contains(stage));
            inputs.sources = stored.checks_at_launch.then(InputSources::new);
        }
        Some(fingerprinter)
    }

    pub fn job(&self) -> &StoredJob {
        &self.stored
    }

    /// Reads with the rights of the job's owner. Returns `None` if the cluster has lost its secret.
    pub fn storage(&self) -> Option<&StorageReader<'a>> {
        self.inputs.as_ref().map(|inputs| &inputs.storage)
    }

    /// Returns `None` if the cluster has lost its secret.
    pub(super) fn input_hasher(&self) -> Option<&InputHasher<'a>> {
        self.inputs.as_ref()
    }

    /// The error says why the task cannot run.
    pub fn fingerprint(&mut self, task: &TaskSpec) -> Result<TaskFingerprint, String> {
        let (Some(command), Some(hasher)) = (self.hash_command(task), &mut self.inputs) else {
            return Err("the cluster has no key for fingerprints; submit the job again".to_owned());
        };

        let paths: Vec<InputPath<'_>> = task.resource_files.iter().filter_map(input_path).collect();
        let inputs = hasher.hash_inputs(&paths)?;
        let packages = hasher.resolve_packages(self.pool_packages.iter().chain(&task.packages));

        let mut digests = inputs.contents.into_iter();
        let digest_of = |file| input_path(file).and_then(|_| digests.next());
        let contents = task.resource_files.iter().map(digest_of).collect();
        Ok(TaskFingerprint {
            hash: packages.fingerprint(command, inputs.all.hash),
            modified: inputs.all.modified.max(packages.modified),
            inputs: StampedInputs {
                paths: hasher.hash_paths(&paths),
                contents,
                packages: packages.zips,
                lists: None,
                modes: BTreeMap::new(),
            },
        })
    }

    /// Returns `None` if the cluster has lost its secret.
    pub fn hash_command(&self, task: &TaskSpec) -> Option<Digest> {
        let StoredJob {
            digest,
            project,
            results,
            observation,
            // Each task has its own part of these.
            command: _,
            each: _,
            is_each_folder: _,
            has_parameters: _,
            inputs: _,
            patterns: _,
            // These do not affect a task.
            id: _,
            values: _,
            dropped: _,
            is_narrowed: _,
            as_is: _,
            checks_at_launch: _,
            // This decides only whether a task fails.
            has_pipefail: _,
        } = &self.stored;
        let TaskSpec {
            command_line,
            output_files,
            environment,
            container,
            // These are the other parts of the fingerprint.
            resource_files: _,
            packages: _,
            // These say how the task is run and shown, or the job's digest covers them.
            id: _,
            display_name: _,
            process: _,
            assignment: _,
            multi_instance: _,
            user_identity: _,
            is_person_optional: _,
            has_token: _,
            affinity_id: _,
            table_row: _,
            command_template: _,
            file_templates: _,
            has_whole_inputs: _,
            value: _,
            implied_variables: _,
            others: _,
        } = task;

        // The tasks of a large array quote the same words differently.
        let words = shell::split(command_line).unwrap_or_default();
        let patterns = output_files.iter().map(|file| &file.pattern);
        let entry = environment.iter().rfind(|setting| setting.name == ENTRY_VARIABLE);
        let image = container.as_ref().map(|container| &container.settings.image);

        let mut hasher = self.inputs.as_ref()?.keyed_hasher();
        hasher.add_digest(*digest);
        hasher.add_digest(Digest::of(words)).add_digest(Digest::of(patterns));
        hasher.add(results.as_ref().map(StoredFolder::to_string).unwrap_or_default());
        hasher.add(entry.map_or("", |entry| entry.value.as_str()));
        hasher.add(image.map_or("", String::as_str));
        if observation.is_some() {
            // The lists of what the tasks read cover the project's files.
            hasher.add(match project.as_ref().map(|project| project.mount) {
                None => "observed",
                Some(ProjectMount::BeneathScratch) => "observed in a project",
                Some(ProjectMount::Separate) => "observed with folders",
            });
        } else if let Some(project) = project {
            hasher.add_digest(project.digest);
        }
        // The variables of `--env NAME={}` precede the entry.
        let own = environment.iter().take_while(|setting| setting.name != ENTRY_VARIABLE);
        for variable in own.filter(|_| entry.is_some()) {
            hasher.add(&variable.name).add(&variable.value);
        }
        Some(hasher.finish())
    }
}

/// Returns `None` for the files that were sent with the job, which the job's digest covers.
pub(crate) fn input_path(file: &ResourceFile) -> Option<InputPath<'_>> {
    let ResourceFile { source, file_path: folder, file_mode: _ } = file;
    let ResourceSource::AutoStorage { container, prefix: name } = source else { return None };
    (!container.starts_with(FILES_PREFIX)).then_some(InputPath { folder, container, name })
}

/// Hashes today's inputs and packages, with the key of a job's owner and the rights of any reader.
pub(crate) struct InputHasher<'a> {
    pub(super) storage: StorageReader<'a>,
    key: [u8; 32],
    /// The jobs whose outdated results this job must not read, in lower case.
    earlier_stages: Vec<String>,
    folders: BTreeMap<(String, String), Result<Dated<Digest>, String>>,
    /// If this is set, it collects where the inputs come from.
    pub sources: Option<InputSources>,
}

/// The name of one input from each source.
pub(crate) type InputSources = BTreeMap<InputSource, String>;

/// The files in one folder that one job has made.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InputSource {
    pub container: String,
    folder: String,
    /// `None` for the files without a stamp.
    pub job: Option<String>,
}

pub(crate) struct HashedInputs {
    pub all: Dated<Digest>,
    /// The digest of each input, without a key.
    contents: Vec<Digest>,
}

/// The packages that a task would get now.
pub(crate) struct ResolvedPackages {
    /// Each is `NAME:VERSION`.
    pub names: Vec<String>,
    /// The digest of each package's zip, by its name.
    zips: BTreeMap<String, Digest>,
    pub versions: Digest,
    contents: Digest,
    modified: Timestamp,
}

impl ResolvedPackages {
    pub fn fingerprint(&self, command: Digest, inputs: Digest) -> Fingerprint {
        Fingerprint { command, inputs, versions: self.versions, packages: self.contents }
    }
}

impl<'a> InputHasher<'a> {
    /// Returns `None` if the cluster has lost its secret.
    pub fn new(
        storage: StorageReader<'a>,
        cluster: &Cluster,
        owner: Option<&Owner>,
    ) -> Option<InputHasher<'a>> {
        Some(InputHasher {
            key: secret::key(cluster, storage.account, owner)?,
            storage,
            earlier_stages: Vec::new(),
            folders: BTreeMap::new(),
            sources: None,
        })
    }

    fn keyed_hasher(&self) -> DigestHasher {
        DigestHasher::with_key(&self.key)
    }

    pub fn hash_paths(&self, inputs: &[InputPath<'_>]) -> Digest {
        let mut hasher = self.keyed_hasher();
        for InputPath { folder, container, name } in inputs {
            hasher.add(folder).add(container).add(name);
        }
        hasher.finish()
    }

    /// The error says why a task with these inputs cannot run.
    pub fn hash_inputs(&mut self, inputs: &[InputPath<'_>]) -> Result<HashedInputs, String> {
        let mut hasher = self.keyed_hasher();
        let mut modified = Timestamp(0);
        let mut contents = Vec::with_capacity(inputs.len());

        for input in inputs {
            let content = if is_folder(input.name) {
                self.cached_folder(input)?
            } else {
                self.hash_file(input)?
            };

            hasher.add(input.name).add_digest(content.hash);
            if !["", "."].contains(&input.folder) {
                hasher.add(input.folder);
            }
            modified = modified.max(content.modified);
            contents.push(content.hash);
        }
        Ok(HashedInputs { all: Dated { hash: hasher.finish(), modified }, contents })
    }

    fn hash_file(&mut self, input: &InputPath<'_>) -> Result<Dated<Digest>, String> {
        let hashed = self.storage.blob(input.container, input.name, |blob| {
            note_source(&mut self.sources, input.container, input.name, blob);
            hash_blob(blob)
        });
        hashed.ok_or_else(|| {
            let path = input.source();
            format!("the input `{path}` does not exist, or the job's owner may not read it")
        })
    }

    fn cached_folder(&mut self, input: &InputPath<'_>) -> Result<Dated<Digest>, String> {
        let key = (input.container.to_owned(), input.name.to_owned());
        if let Some(known) = self.folders.get(&key) {
            return known.clone();
        }

        let hashed = self.hash_folder(&input.to_folder());
        self.folders.insert(key, hashed.clone());
        hashed
    }

    fn hash_folder(&mut self, folder: &StoredFolder) -> Result<Dated<Digest>, String> {
        let mut hasher = DigestHasher::default();
        let mut modified = None;
        let mut stages: BTreeMap<&String, ResultIndex> = BTreeMap::new();

        self.storage.visit_folder(folder, &mut |name, blob| {
            hasher.add_file(name, &blob.content);
            modified = modified.max(Some(blob.version.modified));
            note_source(&mut self.sources, &folder.container, name, blob);

            if !self.earlier_stages.is_empty()
                && let Some(file) = result_file(name, blob)
                && let Some(job) = self.earlier_stages.iter().find(|id| **id == file.stamp.task.job)
                && !is_edited(name, blob)
            {
                stages.entry(job).or_default().extend([file]);
            }
        });

        // Files from two runs of a task are never right, even in a stage that has no recipe.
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

    /// A missing package is left out: the task fails because of it.
    pub fn resolve_packages<'r>(
        &self,
        references: impl Iterator<Item = &'r PackageReference>,
    ) -> ResolvedPackages {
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
        let packages: BTreeMap<String, Dated<Digest>> = self.storage.engine.read(|cluster| {
            references.filter_map(|reference| resolve(cluster, reference)).collect()
        });

        let mut versions = self.keyed_hasher();
        let mut contents = self.keyed_hasher();
        let mut modified = Timestamp(0);
        for (name, content) in &packages {
            versions.add(name);
            contents.add_digest(content.hash);
            modified = modified.max(content.modified);
        }

        ResolvedPackages {
            zips: packages.iter().map(|(name, zip)| (name.clone(), zip.hash)).collect(),
            names: packages.into_keys().collect(),
            versions: versions.finish(),
            contents: contents.finish(),
            modified,
        }
    }
}

fn note_source(sources: &mut Option<InputSources>, container: &str, name: &str, blob: &BlobRecord) {
    // A name that ends in `/` only marks a folder.
    if let Some(sources) = sources
        && !is_folder(name)
    {
        let source = InputSource {
            container: container.to_owned(),
            folder: name.rsplit_once('/').map_or("", |(folder, _)| folder).to_owned(),
            job: stamp_of(blob).map(|stamp| stamp.task.job),
        };
        sources.entry(source).or_insert_with(|| name.to_owned());
    }
}

fn hash_blob(blob: &BlobRecord) -> Dated<Digest> {
    Dated { hash: Digest::of_file(&blob.content), modified: blob.version.modified }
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
