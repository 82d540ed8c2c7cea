//! Wraps the real transport, to see which snapshots it delivers and to plant a bug in it.

use super::member::RaftEnvironment;
use super::planted_bugs::Bug;
use super::runtime::TypeConfig;
use lote_coordinator::replication::{MemberId, RaftConnection, RaftMember, RaftTransport};
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, Snapshot, Vote};
use std::future::Future;
use std::sync::Arc;

type RpcError = RPCError<MemberId, RaftMember, RaftError<MemberId>>;

#[derive(Clone)]
pub struct ObservedTransport {
    pub inner: RaftTransport,
    pub environment: Arc<RaftEnvironment>,
}

impl ObservedTransport {
    async fn connect(&mut self, target: MemberId, member: &RaftMember) -> RaftConnection {
        RaftNetworkFactory::<TypeConfig>::new_client(&mut self.inner, target, member).await
    }
}

impl RaftNetworkFactory<TypeConfig> for ObservedTransport {
    type Network = ObservedConnection;

    async fn new_client(&mut self, target: MemberId, member: &RaftMember) -> ObservedConnection {
        let inner = self.connect(target, member).await;
        ObservedConnection { inner, transport: self.clone(), target, member: member.clone() }
    }
}

pub struct ObservedConnection {
    inner: RaftConnection,
    transport: ObservedTransport,
    target: MemberId,
    member: RaftMember,
}

impl RaftNetwork<TypeConfig> for ObservedConnection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<MemberId>, RpcError> {
        if self.transport.environment.bug == Some(Bug::ResendSlowAppend) {
            // A new connection does not know which entries are on their way.
            self.inner = self.transport.connect(self.target, &self.member).await;
        }
        RaftNetwork::<TypeConfig>::append_entries(&mut self.inner, request, option).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<MemberId>,
        option: RPCOption,
    ) -> Result<VoteResponse<MemberId>, RpcError> {
        RaftNetwork::<TypeConfig>::vote(&mut self.inner, request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<MemberId>,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<MemberId>, StreamingError<TypeConfig, Fatal<MemberId>>> {
        let inner = &mut self.inner;
        let sending =
            RaftNetwork::<TypeConfig>::full_snapshot(inner, vote, snapshot, cancel, option);
        let response = sending.await?;

        self.transport.environment.world.record_snapshot(self.target);
        Ok(response)
    }

    fn backoff(&self) -> Backoff {
        RaftNetwork::<TypeConfig>::backoff(&self.inner)
    }
}
