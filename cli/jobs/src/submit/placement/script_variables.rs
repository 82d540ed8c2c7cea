//! Chooses which of Slurm's variables a job gets from `lote job submit` and `lote run`.
//!
//! The values come from the table that also serves `sbatch`. They are sent with the job, so those
//! that describe the machine are missing.

use crate::submit::LocalJob;
use crate::submit::local_digest::{LocalDigest, LocalFiles};
use crate::submit::options::script::{SCRIPT_BYTES_MAX, ScriptKind, SubmittedScript};
use crate::submit::options::slurm::ArrayRequest;
use crate::submit::own_code::may_be_code;
use crate::submit::placement::destination::SubmitDestination;
use lote_api::stored_jobs::array_variables;
use lote_api::stored_jobs::local_facts::Division;
use lote_files::snapshot::project::ProjectListing;
use lote_terminal::note;
use lote_types::model::files::result_stamp::Digest;
use lote_types::spec::slurm::variables::JobAllocation;
use lote_types::spec::slurm::{SlurmJobOptions, variables};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// A program without `#SBATCH` lines gets only variables with this prefix, because it could
/// otherwise assume that it runs under Slurm.
const ARRAY_PREFIX: &str = "SLURM_ARRAY_";
/// Scripts expect these to be missing unless their option was given.
const OPTIONAL_VARIABLES: [&str; 3] =
    ["SLURM_ARRAY_TASK_ID", "SLURM_CPUS_PER_TASK", "SLURM_NTASKS"];

/// Adds Slurm's variables to the environment of the job `id`, and tells the user about those that
/// the script reads in vain. Returns how the job may divide its work by them. Blocks.
pub fn add(
    environment: &mut BTreeMap<String, String>,
    job: &LocalJob,
    destination: &SubmitDestination,
    id: &str,
    local: &LocalDigest,
) -> anyhow::Result<Option<Division>> {
    // The lists of an observed job compare the bounds like other variables.
    let compares_bounds = job.is_stored && job.observed.is_none() && job.tasks.array.is_some();
    let named_bounds = if compares_bounds { find_named_bounds(local) } else { BTreeSet::new() };

    let set_by_user = |environment: &BTreeMap<String, String>, name: &str| {
        environment.get(name).is_some_and(|value| !destination.place.is_inherited(name, value))
    };
    let Some(script) = &job.script else {
        let mut values: BTreeMap<&str, String> = variables_of_array(job).collect();
        values.retain(|name, _| !set_by_user(environment, name));
        environment.extend(values.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));

        values.retain(|name, _| named_bounds.contains(*name));
        return Ok(find_division(&values, false));
    };

    let always: BTreeSet<&str> = variables_of_array(job).map(|(name, _)| name).collect();
    let mentioned: BTreeSet<&str> = find_mentions(&script.text).map(|(name, _)| name).collect();
    let mut used_values = BTreeMap::new();
    for (name, value) in slurm_variables(script, job, destination, id)? {
        let is_wanted = match script.kind {
            // The tasks of a list have numbers only for a script that asks for them.
            ScriptKind::Plain => mentioned.contains(name) && name.starts_with(ARRAY_PREFIX),
            ScriptKind::DirectivesIgnored => mentioned.contains(name),
            ScriptKind::DirectivesFollowed => {
                mentioned.contains(name) || !misleads_launchers(name, job)
            }
        };

        if (is_wanted || always.contains(name)) && !set_by_user(environment, name) {
            let is_observed = job.observed.is_some() && array_variables::BOUNDS.contains(&name);
            if named_bounds.contains(name) || (mentioned.contains(name) && !is_observed) {
                used_values.insert(name, value.clone());
            }
            environment.insert(name.to_owned(), value);
        }
    }

    let needed = find_mentions(&script.text)
        .filter_map(|(name, has_default)| (!has_default).then_some(name));
    let missing: BTreeSet<&str> = needed
        .filter(|name| !environment.contains_key(*name) && !OPTIONAL_VARIABLES.contains(name))
        .collect();
    if script.kind != ScriptKind::Plain && !missing.is_empty() {
        note!(
            "the script reads variables that are not set here: {}; set them with --env, or use \
             `lote slurm sbatch`, which sets more of Slurm's variables",
            Vec::from_iter(missing).join(", ")
        );
    }
    Ok(find_division(&used_values, job.tasks.array.is_none()))
}

/// The bounds of the array that a job names in its command, its sent files, its own programs or
/// the code of its project.
fn find_named_bounds(local: &LocalDigest) -> BTreeSet<&'static str> {
    let LocalFiles { code, facts, .. } = &local.files;
    let programs = facts.programs.keys().map(PathBuf::from);
    let project_files = local.project.iter().flat_map(ProjectListing::own_files);
    let project_code = project_files.filter(|path| path.to_str().is_some_and(may_be_code));

    let files = code.files.iter().cloned().chain(programs).chain(project_code);
    let texts = code.texts.iter().cloned().chain(files.filter_map(|path| read_start(&path)));

    let mut named = BTreeSet::new();
    for text in texts {
        named.extend(array_variables::BOUNDS.into_iter().filter(|name| text.contains(*name)));
    }
    named
}

fn read_start(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// `used_values` has the variables that the script both names and gets from Lote.
fn find_division(used_values: &BTreeMap<&str, String>, is_list: bool) -> Option<Division> {
    let bounds =
        Vec::from_iter(array_variables::BOUNDS.iter().filter_map(|name| used_values.get(name)));
    let uses_list_numbers = is_list && used_values.contains_key("SLURM_ARRAY_TASK_ID");
    (uses_list_numbers || !bounds.is_empty())
        .then(|| Division { bounds: Digest::of(bounds), uses_list_numbers })
}

/// Slurm's commands set these variables themselves.
fn variables_of_array(job: &LocalJob) -> impl Iterator<Item = (&'static str, String)> {
    let numbers = job.tasks.array.iter().filter(|_| job.slurm.is_none());
    numbers.flat_map(|numbers| array_variables::of(numbers.ranges()))
}

fn misleads_launchers(name: &str, job: &LocalJob) -> bool {
    match name {
        // Open MPI's `mpirun` recognises Slurm by this old name, and then fails without a list of
        // nodes.
        "SLURM_JOBID" => true,
        // `srun` would leave the other cores of the machine idle.
        "SLURM_CPUS_ON_NODE" | "SLURM_JOB_CPUS_PER_NODE" => job.wants.exclusive,
        _ => false,
    }
}

/// All variables that are known at submission. The worker expands the `$AZ_BATCH_…` in their
/// values.
fn slurm_variables(
    script: &SubmittedScript,
    job: &LocalJob,
    destination: &SubmitDestination,
    id: &str,
) -> anyhow::Result<Vec<(&'static str, String)>> {
    let slurm_options = SlurmJobOptions {
        name: job.settings.name.as_deref().unwrap_or(id).to_owned(),
        partition: destination.pool.clone(),
        submit_dir: destination
            .place
            .folder()?
            .unwrap_or_else(|| "$AZ_BATCH_TASK_WORKING_DIR".to_owned()),
        array: job.tasks.array.clone().map(|numbers| {
            ArrayRequest { numbers, max_parallel: job.settings.max_parallel }.summary()
        }),
        ..script.order.clone()
    };

    let is_array = job.tasks.array.is_some() || job.tasks.list_file().is_some();
    // Scripts name files after the job id, so each task of an array needs its own.
    let job_id =
        if is_array { "${AZ_BATCH_JOB_ID}_${AZ_BATCH_TASK_ID}" } else { "$AZ_BATCH_JOB_ID" };
    let allocation = JobAllocation {
        job_id: job_id.to_owned(),
        array_ids: is_array
            .then(|| ("$AZ_BATCH_JOB_ID".to_owned(), "$AZ_BATCH_TASK_ID".to_owned())),
        cores_per_node: Vec::from_iter(job.wants.cores),
        gpus_per_node: job.wants.gpu_count(),
    };
    Ok(variables::request_variables(&slurm_options, allocation))
}

/// The Slurm variables that a script names, each with whether a default follows it, as in
/// `${SLURM_NTASKS:-1}`.
fn find_mentions(script: &str) -> impl Iterator<Item = (&str, bool)> {
    let starts_word =
        |at: &usize| !script[..*at].ends_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
    script.match_indices("SLURM_").map(|(at, _)| at).filter(starts_word).map(|at| {
        let rest = &script[at..];
        let length = rest.find(|c: char| !c.is_ascii_uppercase() && c != '_').unwrap_or(rest.len());
        let (name, following) = rest.split_at(length);
        (name, following.starts_with([':', '-', '+']))
    })
}
