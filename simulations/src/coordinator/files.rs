//! Tells hosts where to download a large file from, as `data::swarm` does. Only the leader holds
//! the distribution plan, so a new leader starts with an empty one.

use super::Coordinator;
use crate::links::FILE;
use crate::sabotage::Sabotage;
use crate::simulation::{Packet, World};
use crate::world::{SessionId, Side, peer};
use lote_coordinator::data::plan::Source;
use lote_types::protocol::swarm as wire;
use lote_types::protocol::swarm::{Request, Response};

impl Coordinator {
    pub(super) fn on_swarm(&mut self, world: &mut World, id: SessionId, request: Request) {
        let now_ms = self.clock_ms(world);
        let Some((_, leader)) = self.led() else { return };
        let Some(host) = leader.connections.get(&id).map(|connection| peer(connection.peer.into()))
        else {
            return;
        };

        let plan = &mut leader.files;
        let mut sources = match request {
            Request::Want { content, length, have, .. } => {
                plan.want(now_ms, content, length, host, have)
            }
            Request::Failed { source, why } => {
                let source = source
                    .and_then(|source| source.parse().ok())
                    .map_or(Source::Coordinator, Source::Host);
                plan.failed(now_ms, FILE, host, source, why)
            }
            Request::Progress { have } => return plan.progress(FILE, host, have),
            Request::Done => return plan.done(FILE, host),
            Request::Pull { .. } => return,
        };

        if world.is_sabotaged(Sabotage::PullFromLeader) {
            sources = vec![Source::Coordinator];
        }

        let told = sources.into_iter().map(|source| match source {
            Source::Coordinator => wire::Source::Coordinator,
            Source::Host(peer) => {
                wire::Source::Host { peer: peer.to_string(), addresses: Vec::new() }
            }
        });
        let told = Response::Sources(told.collect());
        world.send(id, Side::Coordinator, Packet::Sources(told));
    }
}
