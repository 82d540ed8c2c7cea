//! Reads the tasks of a stored job, and gives them its [local inputs](lote_files::local_inputs).

use super::origin::{current_origin, is_gone};
use super::submission::StoredSubmission;
use anyhow::{anyhow, ensure};
use lote_api::errors::Code;
use lote_api::file_storage::job_files::removal_line;
use lote_api::routes;
use lote_api::stored_jobs::local_facts::StageOrigin;
use lote_api::stored_jobs::problems::Problem;
use lote_api::stored_jobs::recipe::StageId;
use lote_api::stored_jobs::stage_setup::{SetupRequest, StageSetup};
use lote_client::connection::outage_retry::with_retries;
use lote_client::jobs::views;
use lote_client::{Client, has_code};
use lote_files::local_inputs::changes::InputOrigin;
use lote_files::local_inputs::mirror::{MirrorContents, MirrorUpdate};
use lote_files::result_folder;
use lote_jobs::submit::expansion::selected_files::EmptySelection;
use lote_jobs::submit::local_job::ObservedJob;
use lote_jobs::submit::resume::fetch_next_run;
use lote_jobs::submit::{LocalJob, TasksToSubmit, generate_id};
use lote_terminal::note;
use lote_types::model::JobState;
use lote_types::spec::stored_job::StoredFolder;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A stored job whose tasks are known, but whose local inputs are not uploaded yet.
pub(super) struct StoredTasks {
    pub stored: StoredSubmission,
    pub task_set: TasksToSubmit,
    pub mirror: Mirror,
}

/// What the cluster has of a job's local inputs, and what it lacks.
pub(super) struct Mirror {
    /// The job's id as it was typed.
    pub job: String,
    pub stage: StageId,
    /// `None` if the job needs no mirror.
    setup: Option<StageSetup>,
    update: Option<MirrorUpdate>,
}

impl StoredTasks {
    /// Changes nothing in the cluster. A dry run says what would be uploaded.
    pub async fn read(client: &Client, job: &mut LocalJob) -> anyhow::Result<StoredTasks> {
        let mut mirror = Mirror::open(client, job).await?;
        let (mut stored, task_set) = match StoredSubmission::begin(client, job).await {
            Err(error) if error.is::<EmptySelection>() => {
                return Err(mirror.explain_empty_selection(error));
            }
            begun => begun?,
        };

        // A stage that no longer has local inputs drops their copies.
        let has_local = job.inputs.has_local();
        let setup = mirror.setup.as_ref().filter(|setup| has_local || setup.mirrored_files > 0);
        if let Some(setup) = setup {
            let inputs = if has_local { task_set.inputs_by_task() } else { Vec::new() };
            let update = MirrorUpdate::find(client, &mirror.stage.job, setup, &inputs).await?;
            job.inputs.local_files.clone_from(&update.files);
            keep_results_of_removed_inputs(job);

            if job.settings.dry_run && !update.is_empty() {
                update.print_preview(job.prunes);
                stored.unsent_changes = inputs.iter().map(|own| update.reason_for(own)).collect();
            }
            mirror.update = Some(update);
        }

        Ok(StoredTasks { stored, task_set, mirror })
    }
}

/// An input that an earlier stage has only set aside is not gone. The cluster knows that of stored
/// inputs, but not of a local folder.
fn keep_results_of_removed_inputs(job: &mut LocalJob) {
    if job.prunes
        && let Some(removed) = result_folder::find_removed_results(&job.inputs.local_files)
    {
        note!(
            "--prune deletes nothing while former results may come back to {}",
            removed.display()
        );
        job.prunes = false;
    }
}

impl Mirror {
    /// Tells the job what the cluster knows about it.
    async fn open(client: &Client, job: &mut LocalJob) -> anyhow::Result<Mirror> {
        let id = job.id.get_or_insert_with(|| generate_id(job.settings.name.as_deref())).clone();
        let folder = job.store.store_in.as_deref().map(StoredFolder::parse);
        let stage = StageId { job: id.to_ascii_lowercase(), folder };

        let mut mirror = Mirror { job: id, stage, setup: None, update: None };
        let setup = mirror.fetch_setup(client, false).await?;
        let is_observed = !job.observe.no_observe && !job.tasks.has_image;
        job.observed = is_observed.then_some(ObservedJob { was_unobserved: setup.was_unobserved });
        job.earlier_locale.clone_from(&setup.locale);

        if job.inputs.has_local() {
            job.inputs.set_mirror(&setup.mirror);

            // The submission would be refused only after that job's copies have been replaced.
            ensure!(
                job.resumes || fetch_next_run(client, &mirror.job).await?.is_none(),
                "the job `{}` already exists; add --resume to continue it, or choose another --id",
                mirror.job
            );
        }

        mirror.setup = (job.stage.is_some() || job.inputs.has_local()).then_some(setup);
        Ok(mirror)
    }

    async fn fetch_setup(
        &self,
        client: &Client,
        creates_mirror: bool,
    ) -> anyhow::Result<StageSetup> {
        let request = SetupRequest { stage: self.stage.clone(), creates_mirror };
        let request = routes::SET_UP_STAGE.body(&request)?;
        with_retries(|| client.ask(request.clone())).await
    }

    /// The place from which `lote make` last made a stage of this name.
    fn claimed_origin(&self) -> Option<&StageOrigin> {
        self.setup.as_ref()?.origin.as_ref()
    }

    /// An empty selection resembles a typo or an unmounted disk, so it removes no result.
    fn explain_empty_selection(&self, reason: anyhow::Error) -> anyhow::Error {
        let Some(results) = self.claimed_origin().and(self.stage.folder.as_ref()) else {
            return reason;
        };

        anyhow!(
            "{reason}. The stage keeps its results. If its inputs are gone for good, remove it \
             from the commands of later stages, and delete it:{} --yes && lote job delete {}",
            removal_line(&[results.to_string()]),
            self.job
        )
    }

    fn pending_update(&self) -> Option<&MirrorUpdate> {
        self.update.as_ref().filter(|update| !update.is_empty())
    }

    /// What the mirror will hold, unless the stage's name already belongs to this place.
    pub fn unclaimed_contents(&self, own: &StageOrigin) -> Option<MirrorContents> {
        let update = self.update.as_ref().filter(|_| self.claimed_origin() != Some(own));
        update.map(MirrorUpdate::contents)
    }

    /// Only the place to which a stage's name belongs may change its mirror.
    pub fn find_name_conflict(&self) -> anyhow::Result<Option<Problem>> {
        let Some(claimed) = self.pending_update().and(self.claimed_origin()) else {
            return Ok(None);
        };
        let is_foreign = *claimed != current_origin()? && !is_gone(claimed);
        Ok(is_foreign
            .then(|| Problem::name_in_use(&self.stage.job, claimed, "with other local inputs")))
    }

    pub async fn upload(&self, client: &Client) -> anyhow::Result<()> {
        let Some((setup, update)) = self.setup.as_ref().zip(self.update.as_ref()) else {
            return Ok(());
        };
        InputOrigin::remember(client, &setup.mirror, &self.stage.job, &update.folders);
        update.correct_modes(client).await?;
        if update.is_empty() {
            return Ok(());
        }

        if update.removes_files() {
            self.await_open_tasks(client).await?;
        }
        self.fetch_setup(client, true).await?;
        update.apply(client).await
    }

    /// Deletes the copies of a new job that was refused, because no job would ever delete them.
    pub async fn discard(&self, client: &Client) {
        if let Some(setup) = self.setup.as_ref().filter(|setup| setup.mirrored_files == 0)
            && let Err(error) = client.delete_container(&setup.mirror).await
        {
            note!("warning: could not delete the copies in lote:{}: {error:#}", setup.mirror);
        }
    }

    /// The tasks of an earlier command may need the copies that this one would delete.
    async fn await_open_tasks(&self, client: &Client) -> anyhow::Result<()> {
        let job = &self.job;
        let has_open_tasks = async || match views::job_patiently(client, job).await {
            Ok(view) => Ok(view.active + view.running > 0 && view.state != JobState::Completed),
            Err(error) if has_code(&error, Code::JobNotFound) => Ok(false),
            Err(error) => Err(error),
        };

        if has_open_tasks().await? {
            note!(
                "waiting for the tasks of an earlier command, which may need inputs that this one \
                 leaves out; `lote cancel {job}` stops them"
            );
        }
        while has_open_tasks().await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
