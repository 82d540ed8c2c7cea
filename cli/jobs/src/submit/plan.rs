//! Fills the [`Submission`] of a command from its options, and finds where and as whom its tasks run.

use super::output::Names;
use super::place::PlaceOptions;
use super::what::What;
use super::{Many, Submit, after, named, new_name, notify, pools, slurm};
use crate::files::sent::Origin;
use anyhow::{Context, ensure};
use lote_api::submission::{Submission, Tasks};
use lote_client::person::Person;
use lote_client::{Client, part};
use lote_shared::model::EnvironmentSetting;
use lote_shared::spec::process::{FUNCTION_PREFIX, Process};
use lote_terminal::duration::Seconds;
use lote_terminal::output::cell;
use serde_json::{Value, json};

/// Where tasks run, and as whom.
pub struct There {
    pub pool: String,
    /// The result of fetching the pool, which may not exist yet.
    pub found: anyhow::Result<Value>,
    pub place: PlaceOptions,
    /// The container to which `--folder` is uploaded as a tree (packed folder), if the workers can unpack trees.
    pub trees: Option<String>,
    pub person: Option<Person>,
}

impl There {
    pub async fn find(client: &Client, submit: &Submit) -> anyhow::Result<There> {
        let known = submit.batch.as_ref().and_then(|batch| batch.pool_slots);
        let (pool, found) = match &submit.pool {
            Some(pool) if known.is_some() => (pool.clone(), Ok(json!({ "taskSlotsPerNode": known }))),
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
        let place = match &found {
            Ok(pool) if submit.carried.is_nothing() && submit.image.is_none() => submit.place.on(pool),
            _ => submit.place.clone(),
        };
        let person = match place.is_here() {
            // A container runs as the user of its image.
            _ if submit.image.is_some() => None,
            true => Person::find(client).await?,
            // A voucher (a worker's proof of who submitted what) cannot cover files that are already in a storage container.
            false if !submit.carried.inputs.is_empty() || submit.carried.earlier().is_some() => None,
            false => Person::signed_in(client),
        };
        Ok(There { pool, found, place, trees: None, person })
    }
}

/// A job that is ready to be submitted.
pub struct Plan {
    pub submission: Submission,
    /// The local paths of the files that were sent with the job.
    pub origin: Origin,
    /// The submitter, whose identity a local worker confirms.
    pub person: Option<Person>,
}

impl Plan {
    /// Builds the submission and uploads its files.
    pub(super) async fn make(
        client: &Client,
        submit: &Submit,
        many: Many,
        there: &There,
    ) -> anyhow::Result<Plan> {
        let There { pool, found, place, trees, person } = there;
        let Many { mut tasks, command } = many;
        let slots = match (&submit.batch, found) {
            (Some(batch), Ok(pool)) if batch.takes_node => {
                pool["taskSlotsPerNode"].as_u64().and_then(|slots| u16::try_from(slots).ok())
            }
            _ => Some(submit.slots),
        };
        let mut what = What::of(submit, &command, place)?;
        if let Tasks::List { entries, .. } = &mut tasks
            && what.start.is_script()
        {
            // The values of an entry are the script's arguments.
            entries.iter_mut().for_each(|entry| drop(entry.command.splice(..0, what.command.clone())));
        }
        let person = person.clone().filter(|_| place.is_here() || what.files.can_be_summed());
        let mut process = Process { start: what.start, ..place.process()? };
        if person.is_some() || submit.batch.is_some() {
            what.bind(&mut process)?;
        }
        let name =
            submit.batch.as_ref().map(|batch| batch.order.name.clone()).or_else(|| submit.asked.name.clone());
        let id = submit.id.clone().unwrap_or_else(|| name.as_deref().map_or_else(new_name, named));
        let names = Names { job: &id, name: submit.asked.name.as_deref(), is_many: tasks != Tasks::One };
        process.output = submit.streams.files(client, place, person.as_ref(), &names).await?;
        let mut environment = place.environment(&client.secret())?;
        // A job from Slurm's commands gets Slurm's variables on its worker.
        if submit.batch.is_none() {
            for (name, value) in slurm::variables(submit, place, &id) {
                environment.entry(name).or_insert(value);
            }
        }
        let settings = environment.into_iter().map(|(name, value)| EnvironmentSetting { name, value });
        let (functions, environment) =
            settings.partition(|setting| setting.name.starts_with(FUNCTION_PREFIX));
        let inputs = &submit.carried.inputs;
        ensure!(
            person.is_none() || inputs.is_empty(),
            "--input cannot be used with --here: others might change the files on their way"
        );
        let notification = submit.notify.as_ref().map(|notify| notify::of_job(notify, &id));
        let request = submit.wants.request();
        let has_end =
            submit.time_limit.is_some() || request.as_ref().is_some_and(|demand| demand.is_preemptible);
        let mut submission = Submission {
            is_person_optional: !place.is_here() && process.output.is_none(),
            key: uuid::Uuid::new_v4().simple().to_string(),
            name,
            pool: pool.clone(),
            command: what.command,
            tasks,
            image: submit.image.clone(),
            process: Process { functions, ..process },
            environment,
            sent: submit.carried.earlier().cloned(),
            inputs: inputs.clone(),
            terminal: submit.terminal.clone(),
            slots,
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
        let origin = Origin::of(&what.files);
        if !what.files.is_empty() && !submission.dry_run {
            let tree = match trees {
                Some(trees) => what.files.send_tree(client, trees).await.context("sending --folder")?,
                None => None,
            };
            let container = what.files.send(client, tree).await.context("sending the files")?;
            submission.inputs.insert(0, container.clone());
            submission.sent = Some(container);
        }
        Ok(Plan { submission, origin, person })
    }
}
