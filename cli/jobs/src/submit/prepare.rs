//! Fills the [`Submission`] of a command from its options, and finds where and as whom its tasks
//! run.

use super::output::{self, PatternValues};
use super::place::PlaceOptions;
use super::task_command::TaskCommand;
use super::{Submit, TaskSet, after, named, new_name, notify, pools, script_variables};
use crate::files::Files;
use crate::files::sent::Origin;
use anyhow::{Context, ensure};
use lote_api::submission::{Submission, Tasks};
use lote_client::person::Person;
use lote_client::{Client, part, personal};
use lote_terminal::output::cell;
use lote_types::model::EnvironmentSetting;
use lote_types::spec::process::{FUNCTION_PREFIX, Process};
use lote_types::typed::duration::Seconds;
use serde_json::{Value, json};

/// Where tasks run, and as whom.
pub struct Destination {
    pub pool: String,
    /// The result of fetching the pool, which may not exist yet.
    pub found: anyhow::Result<Value>,
    pub place: PlaceOptions,
    /// The container to which `--folder` is uploaded as a tree (packed folder), if the workers can
    /// unpack trees.
    pub trees: Option<String>,
    pub person: Option<Person>,
}

impl Destination {
    pub async fn find(client: &Client, submit: &Submit) -> anyhow::Result<Destination> {
        let known = submit.batch.as_ref().and_then(|batch| batch.pool_slots);
        let (pool, found) = match &submit.pool {
            Some(pool) if known.is_some() => {
                (pool.clone(), Ok(json!({ "taskSlotsPerNode": known })))
            }
            Some(pool) => (pool.clone(), client.get(&format!("/pools/{}", part(pool))).await),
            None => {
                let only = pools::only(client, &submit.common.data_dir).await?;
                (cell(&only["id"]), Ok(only))
            }
        };
        let found = match found {
            Err(error) if submit.batch.is_some() => return Err(error),
            found => found,
        };

        let mut place = match &found {
            Ok(pool) if submit.carried.is_nothing() && submit.image.is_none() => {
                submit.place.on(pool)
            }
            _ => submit.place.clone(),
        };

        // The variables of this machine would replace the `PATH` of an image.
        if submit.image.is_none() && personal::exports_all(&submit.common.data_dir)? {
            let is_implied = place.export_all_by_default();
            if is_implied && submit.share {
                personal::warn_of_variables("--share", "the other users of the cluster");
            }
        }

        let person = if submit.image.is_some() {
            // A container runs as the user of its image.
            None
        } else if place.is_here() {
            Person::find(client).await?
        } else if submit.carried.inputs.is_empty() {
            Person::signed_in(client)
        } else {
            // A voucher (a worker's proof of who submitted what) cannot cover files that are
            // already in a storage container.
            None
        };
        Ok(Destination { pool, found, place, trees: None, person })
    }

    /// The slots that each task takes.
    fn slots(&self, submit: &Submit) -> Option<u16> {
        match (&submit.batch, &self.found) {
            (Some(batch), Ok(pool)) if batch.takes_node => {
                pool["taskSlotsPerNode"].as_u64()?.try_into().ok()
            }
            _ => Some(submit.slots),
        }
    }

    /// Uploads a job's files, and returns the name of their container.
    async fn upload(&self, client: &Client, mut files: Files) -> anyhow::Result<String> {
        let tree = match &self.trees {
            Some(trees) => files.send_tree(client, trees).await.context("sending --folder")?,
            None => None,
        };
        files.send(client, tree).await.context("sending the files")
    }
}

/// A job that is ready to be submitted.
pub struct PreparedJob {
    pub submission: Submission,
    /// The local paths of the files that were sent with the job.
    pub origin: Origin,
    /// The submitter, whose identity a local worker confirms.
    pub person: Option<Person>,
}

impl PreparedJob {
    /// Builds the submission and uploads its files.
    pub(super) async fn make(
        client: &Client,
        submit: &Submit,
        task_set: TaskSet,
        destination: &Destination,
    ) -> anyhow::Result<PreparedJob> {
        let place = &destination.place;
        let TaskSet { mut tasks, command } = task_set;
        let mut program = TaskCommand::of(submit, &command, place)?;
        if let Tasks::List { entries, .. } = &mut tasks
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

        let mut process = Process { start: program.start, ..place.process()? };
        if person.is_some() || submit.batch.is_some() {
            program.protect_inputs(&mut process)?;
        }

        let name = submit.job_name();
        let id = submit.id.clone().unwrap_or_else(|| name.map_or_else(new_name, named));
        let patterns = PatternValues { job: &id, name, is_many: tasks != Tasks::One };
        process.output = submit.streams.files(client, place, person.as_ref(), &patterns).await?;
        let has_output_per_entry = output::resolve_entries(&mut tasks, place)?;

        let mut environment = place.environment(&client.secret())?;
        script_variables::add(&mut environment, submit, destination, &id)?;
        let settings =
            environment.into_iter().map(|(name, value)| EnvironmentSetting { name, value });
        let (functions, environment) =
            settings.partition(|setting| setting.name.starts_with(FUNCTION_PREFIX));

        let inputs = &submit.carried.inputs;
        ensure!(
            person.is_none() || inputs.is_empty(),
            "--input cannot be used with --here: others might change the files on their way"
        );

        let notification = submit.notify.as_ref().map(|notify| notify::of_job(notify, &id));
        let request = submit.wants.request();
        let has_end = submit.time_limit.is_some()
            || request.as_ref().is_some_and(|demand| demand.is_preemptible);
        let mut submission = Submission {
            is_person_optional: !place.is_here() && process.output.is_none(),
            key: uuid::Uuid::new_v4().simple().to_string(),
            name: name.map(str::to_owned),
            pool: destination.pool.clone(),
            command: program.command,
            tasks,
            has_output_per_entry,
            image: submit.image.clone(),
            process: Process { functions, ..process },
            environment,
            sent: submit.carried.earlier().cloned(),
            inputs: inputs.clone(),
            terminal: submit.terminal.clone(),
            slots: destination.slots(submit),
            request,
            hosts: submit.wants.hosts(),
            priority: submit.priority,
            max_parallel: submit.max_parallel,
            start: after::conditions(&submit.after, &submit.when)?,
            time_limit_s: submit.time_limit.map(|Seconds(seconds)| seconds),
            warning: submit.streams.warning(has_end)?.cloned(),
            retries: submit.retries,
            notification: notification.transpose().context("--notify")?,
            if_cut_off: submit.if_cut_off,
            no_requeue: submit.no_requeue,
            keep: submit.keep,
            output_time_s: submit.keep_output.map(|Seconds(seconds)| seconds),
            share: submit.share,
            store: submit.stored.files(client).await?,
            id,
            ..Submission::default()
        };
        if let Some(batch) = &submit.batch {
            batch.complete(&mut submission);
        }

        let origin = Origin::of(&program.files);
        if !program.files.is_empty() && !submission.dry_run {
            let container = destination.upload(client, program.files).await?;
            submission.inputs.insert(0, container.clone());
            submission.sent = Some(container);
        }

        Ok(PreparedJob { submission, origin, person })
    }
}
