//! The key of fingerprints. Without one, a reader of shared results could test guesses of the job's
//! variables against their stamps.
//!
//! The secret has to outlast the accounts' keys. It is in the metadata of an internal container of
//! the operator's account, which no request can name, and which backups include.

use crate::engine::{Engine, Unavailable};
use lote_core::state::blobs::BlobAction;
use lote_core::state::{Action, Cluster};
use lote_types::model::{AccountId, Owner};

const CONTAINER: &str = "#secrets";
const METADATA_NAME: &str = "fingerprints";

fn find(cluster: &Cluster) -> Option<&str> {
    let container = cluster.blobs().container(cluster.operator()?, CONTAINER).ok()?;
    let (_, secret) = container.metadata.iter().find(|(name, _)| name == METADATA_NAME)?;
    Some(secret)
}

/// Creates the secret, unless the cluster has one.
pub(crate) async fn create(engine: &Engine) -> Result<(), Unavailable> {
    let without_secret = |cluster: &Cluster| cluster.operator().filter(|_| find(cluster).is_none());
    let Some(account) = engine.read(without_secret) else { return Ok(()) };

    let secret = blake3::Hash::from_bytes(rand::random()).to_hex().to_string();
    let metadata = vec![(METADATA_NAME.to_owned(), secret)];
    let create = BlobAction::ContainerCreate { name: CONTAINER.to_owned(), metadata };
    // A refusal means that another request has just created it.
    engine.propose(account, Action::Blob(Box::new(create))).await.map(drop)
}

/// The key for the jobs of one owner. Users can ask for the fingerprints of their own submissions,
/// so no two of them have the same key.
pub(super) fn key(
    cluster: &Cluster,
    account: AccountId,
    owner: Option<&Owner>,
) -> Option<[u8; 32]> {
    let owner = owner.map(Owner::tag).unwrap_or_default();
    let material = format!("{} {} {owner}", find(cluster)?, account.0);
    Some(blake3::derive_key("lote 2027 fingerprints of stored jobs", material.as_bytes()))
}
