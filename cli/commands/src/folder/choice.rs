//! Decides from the hosts' answers whether a job runs in place or in a snapshot. Pure.
//!
//! The choice holds for all tasks of the job. Otherwise one sweep could run two versions of the code.

use lote_api::folder::HostSight;
use lote_shared::protocol::folder::Sight;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Bring {
    #[default]
    Auto,
    Always,
    Never,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    InPlace,
    /// The job runs in place, although on some hosts the path is a different folder. Earlier releases did the same.
    InCopies,
    /// The job runs in place, only on the hosts that have the folder.
    WhereShared,
    Snapshot,
}

pub fn shares(host: &HostSight) -> bool {
    matches!(host.sight, Sight::Same { .. })
}

pub fn lacks(host: &HostSight) -> bool {
    matches!(host.sight, Sight::Missing | Sight::Other)
}

/// Chooses where the job runs. `follows_snapshot` means that the job has a dependency whose results may reach the folder only after that
/// dependency has ended.
pub fn choose(bring: Bring, hosts: &[HostSight], follows_snapshot: bool) -> Choice {
    match bring {
        Bring::Always => Choice::Snapshot,
        Bring::Auto if follows_snapshot => Choice::Snapshot,
        _ if !hosts.iter().any(lacks) => Choice::InPlace,
        _ if !hosts.iter().any(|host| host.sight == Sight::Missing) => Choice::InCopies,
        // Take a snapshot only if no other machine has the folder. Otherwise the folder is shared, and hosts that lack it have lost their
        // mount.
        Bring::Auto if !hosts.iter().any(|host| shares(host) && !host.is_own) => Choice::Snapshot,
        _ => Choice::WhereShared,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::model::HostKey;

    #[test]
    fn the_folder_comes_along_only_if_no_other_machine_shares_it() {
        use Sight::{Closed, Missing, Other, Unknown};
        let same = Sight::Same { inode: 1, is_owner: true };
        for (bring, others, expected) in [
            (Bring::Auto, &[same, Unknown, Closed][..], Choice::InPlace),
            (Bring::Auto, &[same, Other], Choice::InCopies),
            (Bring::Auto, &[same, Missing], Choice::WhereShared),
            (Bring::Auto, &[Missing, Other], Choice::Snapshot),
            (Bring::Never, &[Missing], Choice::WhereShared),
            (Bring::Always, &[same], Choice::Snapshot),
        ] {
            let host = |(sight, number): (&Sight, u32)| HostSight {
                key: HostKey(number),
                name: String::new(),
                sight: *sight,
                is_own: number == 0,
                is_old: false,
                mount_obstacle: None,
            };
            let hosts: Vec<_> = [&same].into_iter().chain(others).zip(0..).map(host).collect();
            assert_eq!(choose(bring, &hosts, false), expected, "{bring:?} {others:?}");
        }
    }
}
