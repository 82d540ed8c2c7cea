//! Checks a member's settings, and joins if they include a token.
//!
//! `install` runs this in a child with the service's user and variables. So the settings are read
//! as the service reads them, and no file ever holds the token.

use crate::cluster::{self, SavedWorker};
use crate::folder::Folder;
use crate::member_settings::{CoordinatorArguments, WorkerArguments};
use lote_client::data_dir;
use lote_coordinator::join::token::Token;
use lote_shared::network::Identity;
use lote_worker::users::TaskUsers;

pub fn coordinator(arguments: CoordinatorArguments) -> anyhow::Result<()> {
    let token = arguments.join.as_deref().map(Token::parse).transpose()?;
    let mut settings = arguments.resolve()?;

    // This user may not be able to look into the folder of a coordinator that still runs as root.
    if matches!(settings.data_dir.join(data_dir::CLUSTER_FILE).try_exists(), Ok(false)) {
        settings.check_ports()?;
    }
    let Some(token) = token else { return Ok(()) };

    crate::coordinator::choose_address(&mut settings);
    let folder = Folder::open(&settings.data_dir)?;
    crate::block_on(crate::coordinator::join(&settings, &folder, &token))?.map(drop)
}

pub fn worker(arguments: WorkerArguments) -> anyhow::Result<()> {
    let token = arguments.join.as_deref().map(Token::parse).transpose()?;
    let settings = arguments.resolve()?;
    let Some(token) = token else { return Ok(()) };

    let folder = Folder::open(&settings.data_dir)?;
    TaskUsers::choose(settings.task_users, folder.path()).map_err(anyhow::Error::msg)?;

    let identity = Identity::load_or_create(&folder.path().join("identity"))?;
    let known = cluster::facts::<SavedWorker>(folder.path())?;
    crate::block_on(crate::worker::join(&settings, &folder, &identity, &token, known.as_ref()))?
        .map(drop)
}
