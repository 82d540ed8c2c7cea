//! Keeps an old coordinator from starting again on a machine whose worker joins its successor.
//!
//! The answer to the worker's join lists the cluster's coordinators. If this machine's coordinator
//! is not among them, a restore has replaced it or an operator has removed it. Its folder then gets
//! a mark, and keeps all its data.

use super::{install_paths, running_members};
use crate::embedded::locked_data_dir::remove_if_exists;
use anyhow::ensure;
use lote_client::identity::env_file::{ENV_FILE, STOPPED_ENV_FILE};
use lote_client::identity::private_file::write_with_mode;
use lote_client::local_cluster::data_dir;
use lote_client::local_cluster::data_dir::SUPERSEDED_FILE;
use lote_coordinator::membership::join::message::ListedMember;
use lote_coordinator::membership::replaced_coordinators::STOP_COMMAND;
use lote_shared::network::PeerIdentity;
use lote_types::model::MemberRole;

const MARK_TEXT: &str = "This machine's worker has joined a cluster that does not list this \
                         coordinator.\nLote does not start the coordinator while this file \
                         exists.\n";

/// Whether this machine's coordinator has the mark.
pub fn is_marked() -> anyhow::Result<bool> {
    Ok(install_paths::member_dir(MemberRole::Coordinator).join(SUPERSEDED_FILE).try_exists()?)
}

/// Marks this machine's coordinator if the cluster does not list it. Fails if that coordinator
/// still runs.
pub fn mark_unless_listed(listed: &[ListedMember]) -> anyhow::Result<()> {
    let folder = install_paths::member_dir(MemberRole::Coordinator);
    if !data_dir::is_member(folder) || is_listed(listed)? {
        return Ok(());
    }

    ensure!(
        running_members::lock_holder(folder)?.is_none(),
        "the coordinator that is running on this machine is no longer a member of the cluster that \
         you are joining; stop the coordinator with `{STOP_COMMAND}`, and run this command again"
    );

    // These files would lead root's commands to the other old coordinators.
    for file in [ENV_FILE, STOPPED_ENV_FILE] {
        remove_if_exists(&folder.join(file))?;
    }
    write_with_mode(&folder.join(SUPERSEDED_FILE), MARK_TEXT.as_bytes(), 0o644)
}

fn is_listed(listed: &[ListedMember]) -> anyhow::Result<bool> {
    // A coordinator that has never started has no identity yet.
    let identity = install_paths::coordinator_state_dir().join("identity");
    if !identity.try_exists()? {
        return Ok(false);
    }

    let peer = PeerIdentity::load_or_create(&identity)?.peer().to_string();
    Ok(listed.iter().any(|member| member.peer == peer))
}
