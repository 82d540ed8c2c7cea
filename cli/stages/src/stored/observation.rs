//! Compares what the tasks of a stored job have read with this machine's files and variables
//! ([`lote_reads`]). That happens before the job is planned, and again when it has ended.

pub(super) mod earlier_stages;
pub(super) mod ended_job;
mod explain;
mod input_containers;
mod stage_lists;

use super::origin::current_origin;
use crate::disk_files::DiskFiles;
use crate::folder;
use anyhow::Context;
pub(super) use explain::CheckedStage;
use lote_api::job_control::submission::Submission;
use lote_api::job_control::submission::warnings::find_variables;
use lote_api::stored_jobs::local_facts::StageOrigin;
use lote_api::stored_jobs::read_lists::SavedCheck;
use lote_api::stored_jobs::recipe::StageId;
use lote_client::Client;
use lote_client::local_cluster::data_dir::home_dir;
use lote_files::snapshot::hash_cache::cache_folder;
use lote_jobs::submit::LocalJob;
use lote_jobs::submit::checks::file_warnings::is_from_submitter;
use lote_jobs::submit::options::place_options::PlaceArguments;
use lote_jobs::submit::own_code::{OwnCode, may_be_code};
use lote_reads::comparison::{Change, InputSource, LocalFiles, StageCommand, Surroundings};
use lote_reads::project::ProjectFiles;
use lote_reads::variables;
use lote_reads::words::{self, Edges};
use lote_shared::machine_id;
use lote_sweeps::name_patterns;
use lote_types::model::files::result_stamp::Digest;
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::stored_job::{InputPath, is_folder};
use serde::{Deserialize, Serialize};
use stage_lists::FetchedLists;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const TEMPORARY_FOLDERS: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];
const CODE_INPUTS_MAX: usize = 100;
const CODE_INPUT_BYTES_MAX: u64 = 1 << 20;

/// Compares the lists of the stage that a command submits. It is a part of stored records.
#[derive(Serialize, Deserialize)]
pub(super) struct StageObserver {
    stage: StageId,
    origin: StageOrigin,
    surroundings: Surroundings,
    command: StageCommand,
    /// The values of the tasks' variables, until the first check has made their digests.
    #[serde(skip)]
    environment: Option<BTreeMap<String, String>>,
    /// The inputs that all tasks get.
    common_inputs: Vec<String>,
    /// The files of `--each`.
    each: Option<String>,
    #[serde(skip)]
    has_fetched_code: bool,
    /// Whether the first check finds all lists outdated.
    is_forced: bool,
}

impl StageObserver {
    /// Returns `None` unless the job is observed, and has results. Blocks.
    pub fn new(
        job: &LocalJob,
        place: &PlaceArguments,
        submission: &Submission,
        code: OwnCode,
        project: ProjectFiles,
    ) -> anyhow::Result<Option<StageObserver>> {
        let Some(stored) = submission.stored.as_ref().filter(|job| job.results.is_some()) else {
            return Ok(None);
        };
        let Some(observation) = stored.observation else { return Ok(None) };

        let settings = submission.environment.iter().chain(&submission.process.functions);
        let environment: BTreeMap<String, String> =
            settings.map(|setting| (setting.name.clone(), setting.value.clone())).collect();
        let mut ignored_variables = code.passed_variables;
        ignored_variables.extend(job.observe.ignored_variables());
        ignored_variables.extend(folder::ignored_variables::load()?);

        // Only `lote make` promises the result that the user's own shell would give.
        let mut dropped_variables = BTreeSet::new();
        if job.stage.is_some() {
            let is_dropped_unasked = |name: &str| {
                if variables::is_secret(name) {
                    place.skips_secrets || !place.has_chosen_variables()
                } else {
                    variables::may_count(name) && !place.has_chosen_variables()
                }
            };
            let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
            dropped_variables.extend(names.filter(|name| {
                !environment.contains_key(name)
                    && !ignored_variables.contains(name)
                    && is_dropped_unasked(name)
                    && is_from_submitter(name, &code.texts.join("\n"))
            }));
        }

        let roots = project.trees.iter().map(|(root, _)| root.clone()).collect();
        let folder = std::env::current_dir().context("could not find the current folder")?;
        let files = code.files.iter().map(|file| folder.join(file)).collect();
        let is_common = |input: &&String| placeholders(input).next().is_none();
        Ok(Some(StageObserver {
            stage: StageId {
                job: submission.id.to_ascii_lowercase(),
                folder: stored.results.clone(),
            },
            origin: current_origin()?,
            surroundings: describe_surroundings(folder, roots, job.observe.ignored_paths()),
            command: StageCommand {
                name_patterns: find_name_patterns(&code.texts, &environment),
                texts: code.texts,
                files,
                project,
                look_alikes: code.look_alikes,
                ignored_variables,
                dropped_variables,
                search_path: environment.get("PATH").cloned().unwrap_or_default(),
                sent: observation.sent,
                ..StageCommand::default()
            },
            environment: Some(environment),
            common_inputs: stored.inputs.iter().filter(is_common).cloned().collect(),
            each: stored.each.clone(),
            has_fetched_code: false,
            is_forced: job.stage.as_ref().is_some_and(|stage| stage.is_forced),
        }))
    }

    /// `local_files` are relative to the current folder.
    pub fn add_inputs(&mut self, sources: Vec<InputSource>, local_files: &BTreeSet<String>) {
        let current = &self.surroundings.folder;
        self.command.local_inputs.extend(local_files.iter().map(|file| current.join(file)));
        self.command.input_sources = sources;
    }

    /// Why the job must not be submitted, as far as its line and its sent files show. `home` is set
    /// if the tasks get the user's `HOME` for the first time. Blocks.
    pub fn find_refusal(&self, has_new_home: bool) -> Option<String> {
        let StageCommand { texts, files, dropped_variables, .. } = &self.command;
        let dropped = Vec::from_iter(dropped_variables.iter().map(String::as_str));
        if dropped.is_empty() && !has_new_home {
            return None;
        }

        let mut disk = DiskFiles::without_cache();
        let texts = texts.iter().map(|text| text.as_bytes().to_vec());
        let mut code = texts.chain(files.iter().filter_map(|path| disk.text(path)));
        code.find_map(|text| {
            // The C library's names are in every compiled program.
            if text.contains(&0) {
                return None;
            }

            let find = |words, edges| words::find(&text, words, edges);
            if has_new_home
                && find(&["HOME"], Edges::Identifier).or(find(&["~/"], Edges::Any)).is_some()
            {
                return Some(explain::NEW_HOME.to_owned());
            }
            words::find_in_statements(&text, &dropped, words::Edges::Identifier)
                .map(explain::refuse_dropped_variable)
        })
    }

    /// Fetches the stage's lists, and compares them with what exists now. The first check comes
    /// before the run.
    pub async fn check(&mut self, client: &Client) -> anyhow::Result<CheckedStage> {
        let mut fetched = FetchedLists::fetch(client, &self.stage).await?;
        if self.command.has_run {
            fetched.add_failed(client, &self.stage).await?;
        }

        let salt = fetched.lists.salt;
        let digest_of = |(name, value): (&String, &String)| -> (String, Digest) {
            (name.clone(), variables::digest(salt, name, value))
        };
        if let Some(environment) = self.environment.take() {
            self.command.variables = environment.iter().map(digest_of).collect();
            self.command.values = environment;
        }
        self.surroundings.stage.clone_from(&self.stage.job);
        self.surroundings.site = fetched.lists.site;
        for source in &mut self.command.input_sources {
            let each = self.each.as_deref();
            input_containers::list(client, &self.stage, each, &fetched, source).await?;
        }

        let mut comparison = fetched.compare(&self.surroundings, Some(&self.command));
        if comparison.has_searched_code && self.fetch_input_code(client).await? {
            comparison = fetched.compare(&self.surroundings, Some(&self.command));
        }

        if self.is_forced && !self.command.has_run {
            for list in fetched.lists.used.keys() {
                comparison.changes.entry(*list).or_insert(Change::Forced);
            }
        }
        self.command.has_run = true;

        let as_text = |path: &PathBuf| path.to_string_lossy().into_owned();
        let outdated =
            comparison.changes.keys().filter(|list| fetched.lists.used.contains_key(list));
        let verdict = SavedCheck {
            outdated: outdated.copied().collect(),
            origin: Some(self.origin.clone()),
            roots: self.surroundings.roots.iter().map(as_text).collect(),
            ignored: self.surroundings.ignored.iter().map(as_text).collect(),
        };
        let has_project = self.surroundings.roots.contains(&self.surroundings.folder);
        Ok(CheckedStage::new(fetched, comparison, verdict, has_project))
    }

    /// Adds the scripts among the inputs to the command. Returns whether it has added any.
    async fn fetch_input_code(&mut self, client: &Client) -> anyhow::Result<bool> {
        if std::mem::replace(&mut self.has_fetched_code, true) {
            return Ok(false);
        }

        let mut fetched_count = 0;
        for input in self.common_inputs.iter().chain(&self.each) {
            let InputPath { container, name, .. } = InputPath::parse(input);
            let is_each = self.each.as_ref() == Some(input);
            // The selection of `--each` is a prefix, or has wildcards.
            let name =
                if is_each { name.split(['*', '?', '[']).next().unwrap_or(name) } else { name };
            if !is_each && !is_folder(name) && !may_be_code(name) {
                continue;
            }

            let blobs = match client.blobs_from(container, name).await {
                // The plan reports an input that may not be read.
                Err(error) if lote_client::error_status(&error) == Some(403) => None,
                listing => listing?,
            };
            for (blob, (bytes, _)) in blobs.unwrap_or_default() {
                let is_code = if is_each {
                    is_script(&blob)
                } else {
                    (is_folder(name) || blob == name) && may_be_code(&blob)
                };
                if is_code && bytes <= CODE_INPUT_BYTES_MAX && fetched_count < CODE_INPUTS_MAX {
                    let mut text = Vec::new();
                    client.get_blob_range((container, &blob), 0..bytes, &mut text).await?;
                    self.command.input_code.push((blob.into(), text));
                    fetched_count += 1;
                }
            }
        }
        Ok(fetched_count > 0)
    }
}

/// A pattern may also come from one of the tasks' variables.
fn find_name_patterns(
    texts: &[String],
    environment: &BTreeMap<String, String>,
) -> BTreeSet<String> {
    let mut patterns = BTreeSet::new();
    // A list may have a line for each task, and parsing takes time.
    for text in texts.iter().filter(|text| text.contains(['*', '?', '[', '$'])) {
        let values = find_variables(text).into_iter().filter_map(|name| environment.get(name));
        patterns.extend(name_patterns::find(text, &Vec::from_iter(values.cloned())).patterns);
    }
    patterns
}

/// A sweep's own files are data if they have no ending, or that of JSON.
fn is_script(name: &str) -> bool {
    may_be_code(name) && Path::new(name).extension().is_some_and(|ending| ending != "json")
}

/// The caller adds the stage's name and `site`. Blocks.
fn describe_surroundings(
    folder: PathBuf,
    roots: Vec<PathBuf>,
    ignored: Vec<PathBuf>,
) -> Surroundings {
    let real = |path: PathBuf| path.canonicalize().unwrap_or(path);
    let temporary_folders = TEMPORARY_FOLDERS.map(PathBuf::from).into_iter();
    let machine = machine_id::hash();

    Surroundings {
        stage: String::new(),
        folder,
        roots,
        ignored,
        home: home_dir().map(real),
        cache_folder: cache_folder().map(real),
        temporary_folders: temporary_folders.chain([std::env::temp_dir()]).map(real).collect(),
        site: Digest::default(),
        machines: vec![machine_id::with_name(&machine), machine],
    }
}
