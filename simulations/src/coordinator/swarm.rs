//! Tells hosts where to download a large file from, as `chunks::swarm` does. Only the leader holds
//! the distribution plan, so a new leader starts with an empty one.

use super::SimulatedCoordinator;
use crate::link_bandwidth::FILE;
use crate::planted_bugs::Sabotage;
use crate::simulation::{Packet, World};
use crate::world::{NetworkSessionId, Side, peer};
use lote_coordinator::chunks::swarm_plan::PullSource;
use lote_types::protocol::swarm as wire;
use lote_types::protocol::swarm::{SwarmRequest, SwarmResponse};

impl SimulatedCoordinator {
    pub(super) fn on_swarm(
        &mut self,
        world: &mut World,
        id: NetworkSessionId,
        request: SwarmRequest,
    ) {
        let now_ms = self.clock_ms(world);
        let Some((_, leader)) = self.leader_mut() else { return };
        let Some(host) = leader.connections.get(&id).map(|connection| peer(connection.peer.into()))
        else {
            return;
        };

        let plan = &mut leader.files;
        let mut sources = match request {
            SwarmRequest::Want { content, length, have, .. } => {
                plan.want(now_ms, content, length, host, have)
            }
            SwarmRequest::Failed { source, why: fault } => {
                let source = source
                    .and_then(|source| source.parse().ok())
                    .map_or(PullSource::Coordinator, PullSource::Host);
                plan.failed(now_ms, FILE, host, source, fault)
            }
            SwarmRequest::Progress { have } => return plan.progress(FILE, host, have),
            SwarmRequest::Done => return plan.done(FILE, host),
            SwarmRequest::Pull { .. } => return,
        };

        if world.has_bug(Sabotage::PullFromLeader) {
            sources = vec![PullSource::Coordinator];
        }

        let wire_sources = sources.into_iter().map(|source| match source {
            PullSource::Coordinator => wire::SwarmSource::Coordinator,
            PullSource::Host(peer) => {
                wire::SwarmSource::Host { peer: peer.to_string(), addresses: Vec::new() }
            }
        });
        let wire_sources = SwarmResponse::Sources(wire_sources.collect());
        world.send(id, Side::Coordinator, Packet::Sources(wire_sources));
    }
}
