//! Collects what this coordinator knows about the copies of files, for the census to judge.

use crate::chunks::census::{CountBasis, Evidence, Holder};
use crate::chunks::copies_status::CopiesStatus;
use crate::chunks::peer_coordinators::holders_hash;
use crate::engine::Engine;
use crate::membership::version_upgrade::VersionTracker;
use lote_core::state::{Cluster, MemberRecord};

/// Uses the latest polls of the other coordinators, so refresh those first.
pub(crate) fn gather(engine: &Engine, versions: &VersionTracker, own: &CopiesStatus) -> Evidence {
    let count = own.census().last_count().cloned();
    let polls = versions.peers().polls();

    let holder = |cluster: &Cluster, record: &MemberRecord| {
        let (epoch, report) = if record.peer == versions.peers().own_peer() {
            (own.own_epoch(), Some(own.get()))
        } else if let Some(poll) = polls.get(&record.peer) {
            (poll.epoch, poll.build.as_ref().map(|build| build.condition.copies))
        } else {
            (None, None)
        };

        Some(Holder {
            peer: record.peer.parse().ok()?,
            name: record.name.clone(),
            is_staying: !cluster.is_leaving(&record.peer),
            epoch,
            report,
        })
    };

    engine.read(|cluster| Evidence {
        holders_hash: holders_hash(cluster),
        holders: cluster.coordinators().filter_map(|record| holder(cluster, record)).collect(),
        copies_per_upload: copies_per_upload(cluster),
        count,
    })
}

fn copies_per_upload(cluster: &Cluster) -> usize {
    let blobs = cluster.blobs();
    let accounts = cluster.accounts().filter(|(id, _)| blobs.has_containers(*id));
    let fewest =
        accounts.map(|(id, _)| cluster.copies(id)).min().unwrap_or(cluster.default_copies());
    cluster.staying().count().min(usize::from(fewest))
}

/// The conditions under which a count would begin now.
pub(super) fn present_basis(evidence: &Evidence) -> CountBasis {
    let epochs = evidence.holders.iter().filter_map(|holder| Some((holder.peer, holder.epoch?)));
    CountBasis { holders_hash: evidence.holders_hash, epochs: epochs.collect() }
}
