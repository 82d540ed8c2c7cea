//! Fills the [`Submission`] of a command from its options, and finds where and as whom its tasks
//! run.

use super::output::{self, PatternValues};
use super::task_command::CommandWithFiles;
use super::workdir_and_env::PlaceArguments;
use super::{
    SubmitArguments, TasksToSubmit, default_pool, job_id_from_name, new_job_id, notify,
    script_variables, start_conditions,
};
use crate::sent_files::FileSet;
use crate::sent_files::origin_record::FileOrigins;
use anyhow::{Context, ensure};
use lote_api::submission::{Submission, SubmissionTasks};
use lote_client::run_as_submitter::VouchedSubmitter;
use lote_client::{Client, encode_segment, personal_queue};
use lote_terminal::note;
use lote_terminal::output::cell;
use lote_types::model::{EnvironmentSetting, RemoteChoice};
use lote_types::parse::duration::Seconds;
use lote_types::spec::process::{FUNCTION_PREFIX, ProcessSettings};
use serde_json::{Value, json};

/// Where tasks run, and as whom.
pub struct SubmitDestination {
    pub pool: String,
    /// The result of fetching the pool, which may not exist yet.
    pub pool_lookup: anyhow::Result<Value>,
    pub place: PlaceArguments,
    pub remotes: Option<RemoteChoice>,
    /// The container to which `--folder` is uploaded as a tree, if the workers can unpack trees.
    pub tree_container: Option<String>,
    pub person: Option<VouchedSubmitter>,
}

impl SubmitDestination {
    pub async fn find(
        client: &Client,
        arguments: &SubmitArguments,
        remotes: Option<RemoteChoice>,
    ) -> anyhow::Result<SubmitDestination> {
        let known_slots = arguments.batch.as_ref().and_then(|slurm| slurm.pool_slots);
        let (pool, pool_lookup) = match &arguments.pool {
            Some(pool) if known_slots.is_some() => {
                (pool.clone(), Ok(json!({ "taskSlotsPerNode": known_slots })))
            }
            Some(pool) => {
                (pool.clone(), client.get(&format!("/pools/{}", encode_segment(pool))).await)
            }
            None => {
                let default =
                    default_pool::find_or_create(client, &arguments.common.data_dir).await?;
                (cell(&default["id"]), Ok(default))
            }
        };
        let pool_lookup = match pool_lookup {
            Err(error) if arguments.batch.is_some() => return Err(error),
            pool_lookup => pool_lookup,
        };

        let wants_scratch_folder = !arguments.files.is_nothing() || arguments.image.is_some();
        let mut place = match &pool_lookup {
            _ if wants_scratch_folder => arguments.place.clone(),
            _ if remotes.is_some() => arguments.place.here_by_default(),
            Ok(pool) => arguments.place.with_pool_defaults(pool),
            Err(_) => arguments.place.clone(),
        };

        let data_dir = &arguments.common.data_dir;
        let is_scratch_unexpected =
            arguments.pool.is_none() && !wants_scratch_folder && !place.is_shared();
        if is_scratch_unexpected && personal_queue::is_personal(data_dir) {
            note!(
                "the job runs in a scratch folder of the pool `{pool}`; add --here to run it in \
                 your folder"
            );
        }

        let exports_all = if place.prefers_export_all() {
            !personal_queue::has_turned_off_export(data_dir)?
        } else {
            personal_queue::exports_all(data_dir)?
        };
        // The variables of this machine would replace the `PATH` of an image.
        if arguments.image.is_none() && exports_all {
            let is_implied = place.export_all_by_default();
            if is_implied && arguments.share {
                personal_queue::warn_about_exported_variables(
                    "--share",
                    "the other users of the cluster",
                );
            }
        }

        let person = if arguments.image.is_some() {
            // A container runs as the user of its image.
            None
        } else if place.is_here() {
            VouchedSubmitter::find(client).await?
        } else if arguments.files.inputs.is_empty() {
            VouchedSubmitter::signed_in(client)
        } else {
            // A voucher (a worker's proof of who submitted what) cannot cover files that are
            // already in a storage container.
            None
        };
        Ok(SubmitDestination { pool, pool_lookup, place, remotes, tree_container: None, person })
    }

    /// The slots that each task takes.
    fn slots(&self, arguments: &SubmitArguments) -> Option<u16> {
        match (&arguments.batch, &self.pool_lookup) {
            (Some(slurm), Ok(pool)) if slurm.takes_node => {
                pool["taskSlotsPerNode"].as_u64()?.try_into().ok()
            }
            _ => Some(arguments.slots),
        }
    }

    /// Uploads a job's files, and returns the name of their container.
    async fn upload(&self, client: &Client, mut files: FileSet) -> anyhow::Result<String> {
        let tree = match &self.tree_container {
            Some(container) => files
                .send_tree(client, container)
                .await
                .context("could not send the folder given with --folder")?,
            None => None,
        };
        files.send(client, tree).await.context("could not send the files")
    }
}

/// A job that is ready to be submitted.
pub struct PreparedJob {
    pub submission: Submission,
    /// The local paths of the files that were sent with the job.
    pub origin: FileOrigins,
    /// The submitter, whose identity a local worker confirms.
    pub person: Option<VouchedSubmitter>,
}

impl PreparedJob {
    /// Builds the submission and uploads its files.
    pub(super) async fn build(
        client: &Client,
        arguments: &SubmitArguments,
        task_set: TasksToSubmit,
        destination: &SubmitDestination,
    ) -> anyhow::Result<PreparedJob> {
        let place = &destination.place;
        let TasksToSubmit { mut tasks, command } = task_set;
        let mut program = CommandWithFiles::new(arguments, &command, place)?;
        if let SubmissionTasks::List { entries, .. } = &mut tasks
            && program.start.is_script()
        {
            // The values of an entry are the script's arguments.
            for entry in entries {
                entry.command.splice(..0, program.command.clone());
            }
        }

        let can_be_vouched = || place.is_here() || program.files.can_be_summed();
        let person = if destination.person.is_some() && can_be_vouched() {
            destination.person.clone()
        } else {
            None
        };

        let mut process = ProcessSettings { start: program.start, ..place.process()? };
        if person.is_some() || arguments.batch.is_some() {
            program.protect_inputs(&mut process)?;
        }

        let name = arguments.job_name();
        let id =
            arguments.id.clone().unwrap_or_else(|| name.map_or_else(new_job_id, job_id_from_name));
        let patterns = PatternValues { job: &id, name, is_many: tasks != SubmissionTasks::One };
        process.output = arguments.output.files(client, place, person.as_ref(), &patterns).await?;
        let has_output_per_entry = output::resolve_entries(&mut tasks, place)?;

        let mut environment = place.environment(&client.secret())?;
        script_variables::add(&mut environment, arguments, destination, &id)?;
        let settings =
            environment.into_iter().map(|(name, value)| EnvironmentSetting { name, value });
        let (functions, environment) =
            settings.partition(|setting| setting.name.starts_with(FUNCTION_PREFIX));

        let inputs = &arguments.files.inputs;
        ensure!(
            person.is_none() || inputs.is_empty(),
            "--input cannot be used with --here: other users could change the files before the \
             task reads them"
        );

        let notification = arguments.notify.as_ref().map(|notify| notify::for_job(notify, &id));
        let request = arguments.wants.request();
        let has_time_limit = arguments.time_limit.is_some()
            || request.as_ref().is_some_and(|demand| demand.is_preemptible);
        let mut submission = Submission {
            is_person_optional: !place.is_here() && process.output.is_none(),
            key: uuid::Uuid::new_v4().simple().to_string(),
            name: name.map(str::to_owned),
            pool: destination.pool.clone(),
            command: program.command,
            tasks,
            has_output_per_entry,
            image: arguments.image.clone(),
            packages: arguments.packages.clone(),
            process: ProcessSettings { functions, ..process },
            environment,
            sent: arguments.files.earlier().cloned(),
            inputs: inputs.clone(),
            terminal: arguments.terminal.clone(),
            slots: destination.slots(arguments),
            request,
            hosts: arguments.wants.hosts(),
            remotes: destination.remotes.clone(),
            priority: arguments.priority,
            max_parallel: arguments.max_parallel,
            start: start_conditions::from_arguments(&arguments.after, &arguments.when)?,
            time_limit_s: arguments.time_limit.map(|Seconds(seconds)| seconds),
            warning: arguments.output.warning(has_time_limit)?.cloned(),
            retries: arguments.retries,
            max_failures: arguments.max_failures,
            notification: notification.transpose().context("--notify")?,
            if_cut_off: arguments.if_cut_off,
            no_requeue: arguments.no_requeue,
            keep: arguments.keep,
            output_time_s: arguments.keep_output.map(|Seconds(seconds)| seconds),
            share: arguments.share,
            store: arguments.store.request_store(client).await?,
            id,
            ..Submission::default()
        };
        if let Some(slurm) = &arguments.batch {
            slurm.apply_to(&mut submission);
        }
        submission.unbuffer_python();

        let origin = FileOrigins::of(&program.files);
        if !program.files.is_empty() && !submission.dry_run {
            let container = destination.upload(client, program.files).await?;
            submission.inputs.insert(0, container.clone());
            submission.sent = Some(container);
        }

        Ok(PreparedJob { submission, origin, person })
    }
}
