//! Builds the recipe of a submission from its specs, and from the job's earlier recipe. Blocks.

use super::moves;
use super::specs::{ENTRY_VARIABLE, SubmissionSpecs};
use crate::api::error::{Code, Error};
use crate::api::retries;
use crate::stored_jobs::aside::AsideFolder;
use crate::stored_jobs::fingerprint::{Fingerprinter, input_path};
use crate::stored_jobs::recipes::{self, SavedRecipe};
use crate::stored_jobs::stage::{Stage, StageReader};
use lote_api::stored_jobs::plan::PlanRequest;
use lote_api::stored_jobs::recipe::{Recipe, RecipeTask, StageId, identify_rows};
use lote_api::stored_jobs::results::ResultIndex;
use lote_api::stored_jobs::state::StageResults;
use lote_core::state::{Cluster, JobRecord};
use lote_shared::file_selection::FileSelection;
use lote_types::model::AccountId;
use lote_types::model::files::result_stamp::Digest;
use lote_types::parse::file_templates::value_in_container;
use lote_types::spec::stored_job::{StoredFolder, StoredJob};
use lote_types::spec::{DependencyEvent, DependencyTarget, JobDependency, TaskSpec};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct DraftRecipe {
    pub stage: Stage,
    /// The recipe that this one replaces, if it has the same owner.
    pub earlier: std::io::Result<Option<SavedRecipe>>,
    /// The console's digest, if the job keeps it in place of the submitted one.
    pub kept_digest: Option<Digest>,
    /// The results that are set aside; `None` unless the submission may move results.
    pub aside_files: Option<ResultIndex>,
}

pub(super) fn build(reader: &StageReader<'_>, request: &PlanRequest) -> Result<DraftRecipe, Error> {
    let storage = &reader.storage;
    let submitted = request.submission.stored.as_ref().ok_or(Error::missing("stored"))?;
    let job = request.submission.id.to_ascii_lowercase();
    let earlier =
        recipes::load(storage, reader.chunks, &StageId { job, folder: submitted.results.clone() })
            .map(|saved| saved.filter(|saved| saved.recipe.owner == storage.person));

    let recorded = earlier.iter().flatten().next().map(|saved| saved.recipe.job.digest);
    let kept_digest = request.local.form_digest.filter(|digest| recorded == Some(*digest));
    let mut recipe = from_submission(reader, request, kept_digest.unwrap_or(submitted.digest))?;
    let results = reader.results(&recipe.job);

    let sets_aside = request.local.sets_aside;
    let aside_files =
        match AsideFolder::of(&StageId::of(&recipe.job), reader.caller.person.as_ref()) {
            Some(aside) if sets_aside => Some(aside.read(reader).index),
            _ => None,
        };

    if let Ok(Some(earlier)) = &earlier {
        if request.is_table {
            let has_own_patterns = recipe.has_named_result_per_task();
            let known = earlier.recipe.tasks.iter().chain(earlier.recipe.tasks_aside());
            identify_rows(&mut recipe.tasks, &Vec::from_iter(known.cloned()), has_own_patterns);
        }
        keep_origin(reader, &mut recipe, earlier, request);
        carry_over_local_facts(&mut recipe, &earlier.recipe, request);
        carry_over(reader, &mut recipe, earlier, &results, sets_aside);
        carry_over_aside(&mut recipe, &earlier.recipe, aside_files.as_ref());
    }
    if aside_files.is_some() {
        let aside = recipe.aside.get_or_insert_default();
        aside.cutoff = aside.cutoff.max(request.local.aside_cutoff);
    } else {
        moves::forbid_returns(reader, &mut recipe);
    }
    for (task, division) in recipe.tasks.iter_mut().zip(&request.local.task_divisions) {
        task.division = Some(*division);
    }
    for task in &mut recipe.tasks {
        task.is_skipped = request.local.skipped.contains(&task.value);
    }
    list_unknown_results(reader, &mut recipe, &results);

    let outdated_lists = request.local.outdated_lists.as_ref();
    let mut stage = reader.observe(recipe, results, outdated_lists).ok_or(Code::InternalError)?;
    stage.recipe.job.is_narrowed = !sets_aside && leaves_out_unfinished_task(&stage);
    stage.recipe.versions.insert(stage.packages.versions, stage.packages.names.clone());
    for (task, inputs) in stage.recipe.tasks.iter_mut().zip(&stage.inputs.tasks) {
        if !task.is_unselected {
            task.submitted_inputs = inputs.today.map(|today| today.inputs);
        }
    }
    Ok(DraftRecipe { stage, earlier, kept_digest, aside_files })
}

fn leaves_out_unfinished_task(stage: &Stage) -> bool {
    let has_finished = |task: &RecipeTask| {
        let submitted =
            task.submitted_inputs.map(|inputs| stage.packages.fingerprint(task.command, inputs));
        stage.results.has_finished(task.value, submitted)
    };
    stage.recipe.job.results.is_some() && !stage.verdict().left_out.into_iter().all(has_finished)
}

fn from_submission(
    reader: &StageReader<'_>,
    request: &PlanRequest,
    digest: Digest,
) -> Result<Recipe, Error> {
    let engine = reader.storage.engine;
    let account = reader.storage.account;
    let principal = engine.read(|cluster| reader.caller.who(cluster));
    let submission = &request.submission;

    let mut recipe = None;
    for mut page in submission.clone().into_pages() {
        page.stored.get_or_insert_default().digest = digest;
        let specs = SubmissionSpecs::new(&page, &principal, None)?;
        let fingerprinter =
            engine.read(|cluster| Fingerprinter::new(engine, cluster, account, &specs.job));
        let (job, fingerprinter) =
            specs.job.stored.as_deref().zip(fingerprinter).ok_or(Error::missing("stored"))?;

        let recipe = recipe.get_or_insert_with(|| Recipe {
            job: StoredJob { values: submission.tasks.count(), ..job.without_trees() },
            owner: specs.job.owner(),
            pool: specs.job.pool.clone(),
            pool_packages: fingerprinter.pool_packages.clone(),
            task_packages: specs.task.spec.packages.clone(),
            versions: Default::default(),
            after: engine.read(|cluster| awaited_stages(cluster, account, &page.start.after)),
            delivered: delivered_stages(reader, request),
            sent_files: request.sent_files.clone(),
            programs: request.local.programs.clone(),
            division: request.local.division,
            origin: request.local.origin.clone(),
            system_programs: request.local.system_programs.clone(),
            locale: request.local.locale.clone(),
            aside: None,
            tasks: Vec::new(),
        });
        for task in specs.single_tasks(true) {
            reader.check_wanted()?;
            let command = fingerprinter.hash_command(&task.spec).ok_or(Code::InternalError)?;
            recipe.tasks.push(recipe_task(job, &task.spec, command));
        }
    }
    recipe.ok_or(Error::missing("tasks"))
}

fn recipe_task(job: &StoredJob, spec: &TaskSpec, command: Digest) -> RecipeTask {
    let entry = spec.environment.iter().rfind(|setting| setting.name == ENTRY_VARIABLE);
    let inputs = spec.resource_files.iter().filter_map(input_path);

    RecipeTask {
        value: spec.stored_value(),
        name: entry.map_or_else(|| spec.id.to_string(), |entry| entry.value.clone()),
        command,
        patterns: Digest::of(spec.output_files.iter().map(|file| &file.pattern)),
        inputs: inputs.map(|input| input.to_string()).collect(),
        has_each_input: job.each.is_some(),
        submitted_inputs: None,
        division: None,
        is_unselected: false,
        is_skipped: false,
    }
}

/// The job that a dependency names, if it is a stored job.
pub(super) fn awaited_job<'c>(
    cluster: &'c Cluster,
    account: AccountId,
    dependency: &JobDependency,
) -> Option<&'c JobRecord> {
    find_dependency(cluster, account, dependency).filter(|job| job.spec.stored.is_some())
}

/// The job that a dependency names, of either kind.
pub(super) fn find_dependency<'c>(
    cluster: &'c Cluster,
    account: AccountId,
    dependency: &JobDependency,
) -> Option<&'c JobRecord> {
    let job = match &dependency.on {
        DependencyTarget::Id(id) => cluster.job_by_id(account, id),
        DependencyTarget::Number(key) => cluster.job(*key),
        DependencyTarget::Singleton => None,
    };
    job.filter(|job| job.account == account)
}

fn awaited_stages(cluster: &Cluster, account: AccountId, after: &[JobDependency]) -> Vec<StageId> {
    let to_stage = |dependency| {
        let job = awaited_job(cluster, account, dependency)?;
        let latest = retries::parts(cluster, job.first_run()).next_back()?;
        latest.spec.stored.as_deref().map(StageId::of)
    };

    // With any other dependency, a job counts as an earlier stage only if its results are read.
    let needs_success = |dependency: &&JobDependency| {
        matches!(dependency.until, DependencyEvent::Succeeded | DependencyEvent::Each)
    };
    after.iter().filter(needs_success).filter_map(to_stage).collect()
}

/// A folder whose stage the cluster does not have, or that belongs to another user, is source data.
fn delivered_stages(reader: &StageReader<'_>, request: &PlanRequest) -> Vec<StageId> {
    let storage = &reader.storage;
    let to_stage =
        |job: &String| StageId { job: job.clone(), folder: Some(StoredFolder::parse(job)) };
    let is_own = |stage: &StageId| match recipes::load(storage, reader.chunks, stage) {
        Ok(saved) => saved.is_some_and(|saved| saved.recipe.owner == storage.person),
        Err(_) => true,
    };

    let stages = request.local.delivered_stages.iter().filter(|job| storage.can_read(job));
    stages.map(to_stage).filter(is_own).collect()
}

/// A name stays with the place from which it was first made, until its job is deleted.
fn keep_origin(
    reader: &StageReader<'_>,
    recipe: &mut Recipe,
    earlier: &SavedRecipe,
    request: &PlanRequest,
) {
    let is_same_job = reader.storage.engine.read(|cluster| {
        let job = recipes::find_job(cluster, reader.storage.account, &recipe.job.id);
        job.is_some_and(|job| job.key == earlier.job)
    });
    if is_same_job && earlier.recipe.origin.is_some() && !request.local.adopts_name {
        recipe.origin.clone_from(&earlier.recipe.origin);
    }
}

/// Keeps how the earlier tasks divided their work, even if the code has changed, because their
/// results count again if the change is undone. The console and older commands send no local facts,
/// so those stay too, as long as the digest says that the code is the same.
fn carry_over_local_facts(recipe: &mut Recipe, earlier: &Recipe, request: &PlanRequest) {
    let has_local_facts = !request.local.programs.is_empty() || request.local.division.is_some();
    if recipe.job.digest == earlier.job.digest && !has_local_facts {
        recipe.programs.clone_from(&earlier.programs);
        recipe.division = earlier.division;
    }
    if recipe.job.digest == earlier.job.digest && recipe.system_programs.is_empty() {
        recipe.system_programs.clone_from(&earlier.system_programs);
    }
    if recipe.locale.is_none() {
        recipe.locale.clone_from(&earlier.locale);
    }

    let divided = earlier.tasks.iter().filter_map(|task| Some((task.value, task.division?)));
    let divisions: BTreeMap<Digest, Digest> = divided.collect();
    for task in &mut recipe.tasks {
        task.division = divisions.get(&task.value).copied();
    }
}

/// Keeps what the earlier recipe knows about existing results, and about tasks that are left out.
fn carry_over(
    reader: &StageReader<'_>,
    recipe: &mut Recipe,
    earlier: &SavedRecipe,
    results: &StageResults,
    sets_aside: bool,
) {
    // `lote make` narrows a stage for good. With `lote submit`, deleting the job does that.
    let is_same_job = reader.storage.engine.read(|cluster| cluster.job(earlier.job).is_some());
    let selected: BTreeSet<&str> = recipe.tasks.iter().filter_map(RecipeTask::each_input).collect();
    let is_left_out =
        |input| is_same_job && !sets_aside && !selected.contains(input) && reader.exists(input);

    let tasks = earlier.recipe.tasks.iter().filter(|task| {
        results.index.get(task.value).is_some() || task.each_input().is_some_and(is_left_out)
    });
    let tasks: Vec<&RecipeTask> = tasks.collect();
    recipe.keep_listing(tasks.into_iter());

    let files = results.index.iter().flat_map(|(_, task)| task.all());
    let in_use: BTreeSet<Digest> = files.map(|file| file.stamp.task.fingerprint.versions).collect();
    recipe.versions.clone_from(&earlier.recipe.versions);
    recipe.versions.retain(|versions, _| in_use.contains(versions));
}

/// Keeps the tasks whose results are set aside, so that `--prune` can judge those. `aside_files` is
/// `None` if they have not been read.
fn carry_over_aside(recipe: &mut Recipe, earlier: &Recipe, aside_files: Option<&ResultIndex>) {
    recipe.aside.clone_from(&earlier.aside);
    if let Some(files) = aside_files {
        let known = earlier.tasks.iter().chain(earlier.tasks_aside());
        let with_files = known.filter(|task| files.get(task.value).is_some());
        recipe.aside.get_or_insert_default().tasks =
            with_files.map(|task| RecipeTask { is_unselected: true, ..task.clone() }).collect();
    }

    if let Some(aside) = &mut recipe.aside {
        let listed: BTreeSet<Digest> = recipe.tasks.iter().map(|task| task.value).collect();
        aside.tasks.retain(|task| !listed.contains(&task.value));
    }
}

/// Finds the files behind results that no recipe lists, such as those of version 15. Otherwise a
/// hint would advise deleting results whose inputs exist.
fn list_unknown_results(reader: &StageReader<'_>, recipe: &mut Recipe, results: &StageResults) {
    let Some(FileSelection { container, .. }) = FileSelection::of_job(&recipe.job) else { return };
    let mut unknown: BTreeSet<Digest> = results.index.iter().map(|(value, _)| value).collect();
    for task in &recipe.tasks {
        unknown.remove(&task.value);
    }
    if unknown.is_empty() {
        return;
    }

    reader.storage.visit_folder(&StoredFolder::parse(container), &mut |name, _| {
        let value = value_in_container(container, &[name]);
        if unknown.contains(&value) {
            recipe.tasks.push(RecipeTask {
                value,
                name: name.to_owned(),
                inputs: vec![format!("{container}/{name}")],
                has_each_input: true,
                is_unselected: true,
                ..RecipeTask::default()
            });
        }
    });
}
