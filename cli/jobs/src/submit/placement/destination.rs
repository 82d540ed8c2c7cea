//! Finds where and as whom the tasks of a job run.

use super::default_pool;
use crate::submit::LocalJob;
use crate::submit::options::place_options::PlaceArguments;
use crate::submit::options::remote_option;
use anyhow::{Context, ensure};
use futures::future::LocalBoxFuture;
use lote_client::batch_types;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_client::jobs::views;
use lote_client::local_cluster::personal_queue;
use lote_client::{Client, azure_routes};
use lote_files::sent_files::FileSet;
use lote_files::snapshot;
use lote_terminal::note;
use lote_types::model::RemoteChoice;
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
    /// Finds the destination of a job that is really submitted, and refuses the options that do not
    /// work there. A resumed job keeps its `earlier_remotes`, unless `--remote` names others.
    pub async fn for_job(
        client: &Client,
        job: &LocalJob,
        earlier_remotes: Option<&RemoteChoice>,
    ) -> anyhow::Result<SubmitDestination> {
        if job.waits {
            views::check_are_served(client).await?;
        }

        let remotes = job.remote.choice(earlier_remotes);
        if remotes.is_some() {
            remote_option::check_collect(&job.collect)?;
        }

        let mut destination = SubmitDestination::find(client, job, remotes).await?;
        let can_have_snapshot = destination.place.is_here() || job.is_stored;
        ensure!(
            can_have_snapshot || !job.snapshot.is_any_given(),
            "--bring, --with and --sync apply only to a job that runs in your folder; add --here. \
             --with also works in a job with `lote:` paths"
        );
        if job.files.has_folder() && !job.tasks.has_image {
            destination.tree_container =
                snapshot::find_tree_container(client, &destination.pool).await?;
        }
        Ok(destination)
    }

    pub fn find<'a>(
        client: &'a Client,
        job: &'a LocalJob,
        remotes: Option<RemoteChoice>,
    ) -> LocalBoxFuture<'a, anyhow::Result<SubmitDestination>> {
        Box::pin(Self::look_up(client, job, remotes))
    }

    async fn look_up(
        client: &Client,
        job: &LocalJob,
        remotes: Option<RemoteChoice>,
    ) -> anyhow::Result<SubmitDestination> {
        let known_slots = job.slurm.as_ref().and_then(|slurm| slurm.pool_slots);
        let (pool, pool_lookup) = match job.pool.as_deref() {
            Some(pool) if known_slots.is_some() => {
                (pool.to_owned(), Ok(json!({ "taskSlotsPerNode": known_slots })))
            }
            Some(pool) => {
                let answer = client.call(azure_routes::POOL.at([pool])).await;
                (pool.to_owned(), answer.and_then(|answer| answer.json()))
            }
            None => {
                let default = default_pool::find_or_create(client, &job.common.data_dir).await?;
                (batch_types::read_pool(&default)?.id, Ok(default))
            }
        };
        let pool_lookup = match pool_lookup {
            Err(error) if job.slurm.is_some() => return Err(error),
            pool_lookup => pool_lookup,
        };

        let wants_scratch_folder = job.wants_scratch_folder();
        let mut place = match &pool_lookup {
            _ if wants_scratch_folder => job.place.clone(),
            _ if remotes.is_some() => job.place.here_by_default(),
            Ok(pool) => job.place.with_pool_defaults(pool),
            Err(_) => job.place.clone(),
        };

        if remotes.is_some() {
            place.leave_out_secrets();
        }

        let data_dir = &job.common.data_dir;
        let is_scratch_unexpected =
            job.pool.is_none() && !wants_scratch_folder && !place.is_shared();
        if is_scratch_unexpected && personal_queue::is_personal(data_dir) {
            note!(
                "the job runs in a scratch folder of the pool `{pool}`; add --here to run it in \
                 your folder. To give such jobs a pool of their own, run `lote pool create jobs \
                 --machines --here` and `lote pool set jobs --default`"
            );
        }

        let person = if job.tasks.has_image {
            // A container runs as the user of its image.
            None
        } else if place.is_here() {
            VouchedSubmitter::find(client).await?
        } else if !job.inputs.has_named() && !job.is_stored {
            VouchedSubmitter::signed_in(client)
        } else {
            // A voucher (a worker's proof of who submitted what) cannot cover files that are
            // already in a storage container.
            None
        };

        choose_default_variables(&mut place, job, person.is_some())?;
        Ok(SubmitDestination { pool, pool_lookup, place, remotes, tree_container: None, person })
    }

    /// The slots that each task takes.
    pub(in crate::submit) fn slots(&self, job: &LocalJob) -> Option<u16> {
        match (job.slurm.as_ref(), &self.pool_lookup) {
            (Some(slurm), Ok(pool)) if slurm.takes_node => {
                batch_types::read_pool(pool).ok()?.task_slots_per_node
            }
            _ => job.settings.slots,
        }
    }

    /// Uploads a job's files, and returns the name of their container.
    pub(in crate::submit) async fn upload(
        &self,
        client: &Client,
        mut files: FileSet,
    ) -> anyhow::Result<String> {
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

/// Decides which of the submitter's variables the tasks get, unless the options do.
fn choose_default_variables(
    place: &mut PlaceArguments,
    job: &LocalJob,
    runs_as_submitter: bool,
) -> anyhow::Result<()> {
    let data_dir = &job.common.data_dir;
    // The variables of this machine would replace the `PATH` of an image.
    if job.tasks.has_image || personal_queue::has_turned_off_export(data_dir)? {
        return Ok(());
    }

    if !(place.prefers_export_all() || personal_queue::exports_all(data_dir)?) {
        if place.is_here() || (place.is_shared() && runs_as_submitter) {
            place.export_for_folder();
        }
    } else if job.is_stored && (job.observed.is_none() || job.settings.share) {
        place.export_path_by_default();
    } else {
        let is_implied = place.export_all_by_default();
        if is_implied && job.settings.share && !place.is_shared() {
            personal_queue::warn_about_exported_variables(
                "--share",
                "the other users of the cluster",
            );
        }
    }
    Ok(())
}
