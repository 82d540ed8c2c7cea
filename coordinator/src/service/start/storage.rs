//! The steps of a coordinator's start that store files: the chunk store, the chunks' copies on
//! other coordinators, their maintenance, and their transfer over libp2p.

use super::{HealthChecks, StartContext};
use crate::api::blob::BlobApi;
use crate::api::chunk_server::StreamLimits;
use crate::chunks::copies_status::CopiesStatus;
use crate::chunks::maintenance::{ChunkMaintenance, rpc};
use crate::chunks::peer_coordinators::{LeavingCoordinators, PeerCoordinatorsFn};
use crate::chunks::replicas::ReplicaClient;
use crate::chunks::storage::FileStorage;
use crate::chunks::swarm::{Holdings, SwarmService};
use crate::chunks::{folder_marker, sweeper};
use crate::clock;
use crate::membership::members;
use crate::membership::version_upgrade::VersionTracker;
use crate::service::{Error, accept_content_streams};
use lote_shared::chunks::ChunkStore;
use lote_shared::chunks::swarm::PULL_PROTOCOLS;
use lote_shared::network::Protocol;
use std::sync::Arc;

/// Opens the chunks on this coordinator's disk. The store refuses uploads while space is short.
pub(super) fn open_chunk_store(
    context: &StartContext,
    health: &HealthChecks,
) -> Result<ChunkStore, Error> {
    let folder = context.config.chunks_dir();
    let store = ChunkStore::open(&folder)?;
    folder_marker::write(&folder);
    folder_marker::watch(&folder, &health.disks.storage);

    let upload_space = Arc::clone(&health.upload_space);
    Ok(store.with_disk_reservation(upload_space).with_disk_monitor(health.disks.storage.clone()))
}

/// The file storage, and the services that keep it in order.
pub(super) struct StorageServices {
    pub files: FileStorage,
    pub blob_api: BlobApi,
    pub maintenance: ChunkMaintenance,
    /// Lists the other coordinators, which hold copies of the chunks.
    pub peers: PeerCoordinatorsFn,
    pub leaving: LeavingCoordinators,
    pub copies_status: CopiesStatus,
    replicas: ReplicaClient,
}

impl StorageServices {
    /// Builds the file storage on `chunks`, and starts its maintenance.
    pub(super) fn start(
        context: &StartContext,
        chunks: ChunkStore,
        health: &HealthChecks,
        versions: &VersionTracker,
        leaving: LeavingCoordinators,
    ) -> Result<StorageServices, Error> {
        let StartContext { config, network, engine, background, .. } = context;

        let peers =
            members::peer_coordinators_fn(engine.clone(), context.members.clone(), network.peer());
        let replicas = ReplicaClient::new(network.clone(), Arc::clone(&peers));
        let files = FileStorage::new(Arc::new(engine.clone()), chunks, clock::wall)
            .with_replicas(replicas.clone())
            .with_space_check(Arc::clone(&health.upload_space))
            .with_quota(engine.clone());
        let mut blob_api = BlobApi::new(files.clone(), &config.account_name);
        blob_api.own_clock = context.own_clock();

        let leadership = context.leadership.clone();
        let is_leader = move || leadership.borrow().is_ours;
        background.spawn("cleaning up deleted blobs", sweeper::run(files.clone(), is_leader));

        let copies_status = health.copies_status.clone();
        let maintenance = ChunkMaintenance::new(
            files.clone(),
            network.clone(),
            Arc::clone(&peers),
            leaving.clone(),
            copies_status.clone(),
            config.storage,
        );
        let versions = versions.clone();
        maintenance.start_watching(move || versions.peers().store_epochs());
        let serving = rpc::serve(network.accept(Protocol::Storage)?, maintenance.clone());
        background.spawn("reporting stored chunks to other coordinators", serving);

        Ok(StorageServices {
            files,
            blob_api,
            maintenance,
            peers,
            leaving,
            copies_status,
            replicas,
        })
    }

    /// Serves uploads and downloads over libp2p, and plans how hosts share large files.
    pub(super) fn serve_transfers(
        &self,
        context: &StartContext,
        holdings: &Holdings,
    ) -> Result<(), Error> {
        let StartContext { network, engine, background, .. } = context;

        for protocol in [Protocol::Commit, Protocol::ReusableData, Protocol::Data] {
            let incoming = network.accept(protocol)?;
            let limits = Arc::new(StreamLimits::of(protocol));
            let serving = accept_content_streams(
                incoming,
                self.blob_api.clone(),
                self.replicas.clone(),
                limits,
            );
            background.spawn("transferring file data", serving);
        }

        let swarm = SwarmService::new(self.files.chunks.clone(), holdings.clone())
            .with_remotes(engine.clone());
        for protocol in PULL_PROTOCOLS {
            let serving = swarm.clone().accept(network.accept(protocol)?);
            background.spawn("planning transfers of large files", serving);
        }
        background.spawn("tracking which hosts have large files", swarm.watch(network.clone()));
        Ok(())
    }
}
