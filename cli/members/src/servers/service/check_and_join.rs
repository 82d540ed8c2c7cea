//! Checks a member's settings, and joins if they include a token.
//!
//! `install` runs this in a child with the service's user and variables. So the settings are read
//! as the service reads them, and no file ever holds the token.

use super::superseded;
use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::saved_membership;
use crate::membership::saved_membership::SavedWorker;
use crate::servers::member_settings::{CoordinatorArguments, WorkerArguments};
use crate::servers::worker::{request_join, save_join};
use lote_api::access::credentials::join_token::JoinToken;
use lote_client::local_cluster::data_dir;
use lote_shared::network::PeerIdentity;
use lote_worker::users::TaskUsers;

pub fn coordinator(arguments: CoordinatorArguments) -> anyhow::Result<()> {
    let token = arguments.join.as_deref().map(JoinToken::parse).transpose()?;
    let mut settings = arguments.resolve()?;

    // This user may not be able to look into the folder of a coordinator that still runs as root.
    if matches!(settings.data_dir.join(data_dir::CLUSTER_FILE).try_exists(), Ok(false)) {
        settings.check_ports()?;
    }
    let Some(token) = token else { return Ok(()) };

    let data_dir = LockedDataDir::open(&settings.data_dir)?;
    crate::servers::coordinator::choose_address(&mut settings, &data_dir);
    crate::block_on(crate::servers::coordinator::join(&settings, &data_dir, &token))?.map(drop)
}

pub fn worker(arguments: WorkerArguments) -> anyhow::Result<()> {
    let token = arguments.join.as_deref().map(JoinToken::parse).transpose()?;
    let settings = arguments.resolve()?;
    let Some(token) = token else { return Ok(()) };

    let data_dir = LockedDataDir::open(&settings.data_dir)?;
    let task_users =
        TaskUsers::choose(settings.tasks.users, data_dir.path()).map_err(anyhow::Error::msg)?;
    settings.tasks.account_groups.check(task_users).map_err(anyhow::Error::msg)?;

    let identity = PeerIdentity::load_or_create(&data_dir.path().join("identity"))?;
    let previous = saved_membership::read_membership::<SavedWorker>(data_dir.path())?;
    let previous = previous.as_ref();

    crate::block_on(async {
        let joined = request_join(&settings, &data_dir, &identity, &token, previous).await?;
        // Mark before saving, because a second run does not repeat a saved join.
        superseded::mark_unless_listed(&joined.coordinators)?;
        save_join(&settings, &data_dir, &joined, previous).await
    })?
}
