//! Runs `libp2p-mdns` on a thread and a runtime of its own.
//!
//! The library answers every query, stores every peer that it hears, and leaves its tasks running
//! when it is dropped. On its own runtime it cannot delay the swarm that carries Raft, and dropping
//! that runtime ends its tasks.

use libp2p::core::transport::ListenerId;
use libp2p::swarm::{FromSwarm, NetworkBehaviour, NewListenAddr, ToSwarm};
use libp2p::{Multiaddr, PeerId, mdns};
use std::future::poll_fn;
use std::io;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The library queries at its start, then at doubling intervals until another peer answers, and
/// then at this interval. No run lasts that long.
const QUERY_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The library starts again after it has stored this many addresses, which bounds its memory.
const HEARD_MAX: usize = 4_096;
/// The pause before such a restart, so that a flood of answers causes no flood of queries.
const FLOOD_PAUSE: Duration = Duration::from_secs(5);

/// A run of the library. Dropping this value ends it.
pub(super) struct MulticastRun {
    _stop: DropGuard,
}

/// Sends a query on each IPv4 network, and answers the queries of others with `announced`.
/// `on_heard` gets each address that another peer announces. A failure is logged, since a member
/// works without multicast.
pub(super) fn start_multicast(
    own_peer: PeerId,
    announced: Vec<Multiaddr>,
    on_heard: impl Fn(PeerId, Multiaddr) + Send + 'static,
) -> MulticastRun {
    let stop = CancellationToken::new();
    let run = MulticastRun { _stop: stop.clone().drop_guard() };

    let run_until_stopped = move || {
        while !stop.is_cancelled() {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let listening = listen(own_peer, &announced, &on_heard);
            let Some(result) = runtime.block_on(stop.run_until_cancelled(listening)) else { break };
            result?;

            drop(runtime);
            std::thread::sleep(FLOOD_PAUSE);
        }
        Ok(())
    };

    let thread = std::thread::Builder::new().name("lote-mdns".to_owned());
    let spawned = thread.spawn(move || run_until_stopped().unwrap_or_else(log_failure));
    spawned.map_or_else(log_failure, drop);
    run
}

fn log_failure(error: io::Error) {
    tracing::warn!(
        %error,
        "cannot use multicast to find other machines of the cluster; use --no-discover to turn \
         discovery off"
    );
}

/// Returns once the library has stored [`HEARD_MAX`] addresses.
async fn listen(
    own_peer: PeerId,
    announced: &[Multiaddr],
    on_heard: &impl Fn(PeerId, Multiaddr),
) -> io::Result<()> {
    let config = mdns::Config { query_interval: QUERY_INTERVAL, ..mdns::Config::default() };
    let mut library = mdns::tokio::Behaviour::new(config, own_peer)?;

    let listener_id = ListenerId::next();
    for addr in announced {
        library.on_swarm_event(FromSwarm::NewListenAddr(NewListenAddr { listener_id, addr }));
    }

    while library.discovered_nodes().len() < HEARD_MAX {
        let event = poll_fn(|context| library.poll(context)).await;
        if let ToSwarm::GenerateEvent(mdns::Event::Discovered(heard)) = event {
            for (peer, address) in heard {
                on_heard(peer, address);
            }
        }
    }
    Ok(())
}
