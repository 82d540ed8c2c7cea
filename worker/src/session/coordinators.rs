//! The coordinators that this host knows, from its configuration and from the cluster. The list is
//! stored on disk, so that the host still finds a cluster whose original coordinators have all been
//! replaced.
//!
//! The network's allow-list mirrors the list. Once a leader has named the members, only they are
//! admitted: hosts for file transfers only, coordinators for every protocol. Until then the stored
//! and configured peers are admitted.

use crate::session::Coordinator;
use lote_shared::atomic_file;
use lote_shared::network::{Multiaddr, Network, PeerId, PeerRole};
use lote_shared::protocol_io::members::{self, Member, ParsedMember, member};
use lote_types::protocol::codec;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE_NAME: &str = "coordinators";
const VERSION: u8 = 1;
/// The maximum size of the stored list, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
const CHECKSUM_BYTES: usize = 32;
/// The maximum number of coordinators to remember from the hints of non-leaders.
const HINTS_MAX: usize = 32;

/// The coordinators that the worker of this data folder serves: those of the leader's last list.
/// `joined` are the coordinators at the time of the join. Once a list is stored, they only add
/// addresses, because a coordinator that has been dropped since may run a cluster of its own.
pub fn to_serve(directory: &Path, joined: Vec<Coordinator>) -> Vec<Coordinator> {
    // `KnownCoordinators::open` reports a list that cannot be read.
    let stored = read_file(&directory.join(FILE_NAME)).unwrap_or_default();
    let mut served = parse_coordinators(&stored);
    if served.is_empty() {
        return joined;
    }

    for (peer, addresses) in &joined {
        if let Some(known) = served.get_mut(peer) {
            add_missing(known, addresses);
        }
    }
    served.into_iter().collect()
}

/// Deletes the stored list of a stopped worker, durably.
pub fn forget(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(FILE_NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(directory)?.sync_all(),
    }
}

#[derive(Debug)]
struct MemberList {
    /// The addresses of each coordinator, in the order in which they were learnt.
    coordinators: BTreeMap<PeerId, Vec<Multiaddr>>,
    workers: Vec<ParsedMember>,
    /// The current content of the file.
    stored: Vec<Member>,
    /// The content that the file should have.
    wanted: Vec<Member>,
    /// Whether a thread is bringing the file up to date.
    is_saving: bool,
}

/// The list of coordinators that this host knows. Clones share the list.
#[derive(Debug, Clone)]
pub struct KnownCoordinators {
    directory: PathBuf,
    network: Network,
    state: Arc<Mutex<MemberList>>,
}

impl KnownCoordinators {
    /// Loads the stored list and adds the configured coordinators.
    pub fn open(
        directory: &Path,
        network: Network,
        configured: &[Coordinator],
    ) -> KnownCoordinators {
        let stored = read_file(&directory.join(FILE_NAME)).unwrap_or_else(|error| {
            tracing::warn!(
                %error,
                "could not read the saved list of coordinators; using the coordinators that were \
                 given at startup"
            );
            Vec::new()
        });

        let mut coordinators = parse_coordinators(&stored);
        for (peer, addresses) in configured {
            add_missing(coordinators.entry(*peer).or_default(), addresses);
        }

        let wanted = stored.clone();
        let state =
            MemberList { coordinators, workers: Vec::new(), stored, wanted, is_saving: false };
        let this = KnownCoordinators {
            directory: directory.to_owned(),
            network,
            state: Arc::new(Mutex::new(state)),
        };
        this.update_allow_list(&this.state.lock());
        this
    }

    pub fn peers(&self) -> Vec<PeerId> {
        self.state.lock().coordinators.keys().copied().collect()
    }

    /// Like [`KnownCoordinators::update_without_waiting`], but waits for the file.
    #[cfg(test)]
    fn update_from_leader(&self, leader: PeerId, list: &[Member]) {
        if self.update_in_memory(leader, list) {
            self.save();
        }
    }

    /// Replaces the known members with the leader's list, and writes their file in the background.
    /// A list without the leader itself is incomplete, and only adds members.
    pub(super) fn update_without_waiting(&self, leader: PeerId, list: &[Member]) {
        if self.update_in_memory(leader, list) {
            // The blocking pool could drop the work when the session's runtime shuts down.
            let this = self.clone();
            let saver = std::thread::Builder::new().name("lote-members".to_owned());
            if let Err(error) = saver.spawn(move || this.save()) {
                self.abandon_saving(&error);
            }
        }
    }

    /// Returns whether the caller has to call `save`.
    fn update_in_memory(&self, leader: PeerId, list: &[Member]) -> bool {
        let (coordinators, workers): (Vec<ParsedMember>, Vec<ParsedMember>) = members::read(list)
            .into_iter()
            .partition(|member| member.role == PeerRole::Coordinator);
        let is_complete = coordinators.iter().any(|member| member.peer == leader);

        let mut state = self.state.lock();
        if is_complete {
            state
                .coordinators
                .retain(|peer, _| coordinators.iter().any(|member| member.peer == *peer));
        }
        for member in coordinators {
            set_addresses(&mut state, member);
        }
        state.workers = workers;
        self.update_allow_list(&state);

        state.wanted = to_members(&state);
        let must_save = state.stored != state.wanted && !state.is_saving;
        state.is_saving |= must_save;
        must_save
    }

    /// Writes the file until it is up to date. Blocks, but not with the list locked.
    fn save(&self) {
        loop {
            let mut state = self.state.lock();
            if state.stored == state.wanted {
                state.is_saving = false;
                return;
            }
            let wanted = state.wanted.clone();
            drop(state);

            if let Err(error) = write_file(&self.directory, &wanted) {
                return self.abandon_saving(&error);
            }
            self.state.lock().stored = wanted;
        }
    }

    fn abandon_saving(&self, error: &io::Error) {
        self.state.lock().is_saving = false;
        tracing::warn!(
            %error,
            "could not save the list of coordinators; the previous list will be used after a restart"
        );
    }

    /// Adds the coordinators that a non-leader has named. The host tries them, but does not store
    /// them on disk.
    pub(crate) fn add_hints(&self, hints: &[Member]) {
        let mut state = self.state.lock();
        for member in
            members::read(hints).into_iter().filter(|member| member.role == PeerRole::Coordinator)
        {
            if state.coordinators.contains_key(&member.peer) || state.coordinators.len() < HINTS_MAX
            {
                set_addresses(&mut state, member);
            }
        }

        self.update_allow_list(&state);
    }

    fn update_allow_list(&self, state: &MemberList) {
        let own_peer = self.network.peer();
        let workers = state.workers.iter().map(|member| (member.peer, PeerRole::Worker));
        let coordinators = state.coordinators.keys().map(|peer| (*peer, PeerRole::Coordinator));
        let allowed = workers.chain(coordinators).filter(|(peer, _)| *peer != own_peer);
        self.network.set_allowed(allowed.collect());

        let workers = state.workers.iter().map(|member| (&member.peer, &member.addresses));
        for (peer, addresses) in state.coordinators.iter().chain(workers) {
            // Add in reverse to keep the order, because the address book puts the newest address
            // first.
            for address in addresses.iter().rev() {
                self.network.add_address(*peer, address.clone());
            }
        }
    }
}

fn parse_coordinators(list: &[Member]) -> BTreeMap<PeerId, Vec<Multiaddr>> {
    let coordinators =
        members::read(list).into_iter().filter(|member| member.role == PeerRole::Coordinator);
    coordinators.map(|member| (member.peer, member.addresses)).collect()
}

fn add_missing(known: &mut Vec<Multiaddr>, addresses: &[Multiaddr]) {
    for address in addresses {
        if !known.contains(address) {
            known.push(address.clone());
        }
    }
}

/// Replaces a member's addresses, unless the new list is empty.
fn set_addresses(state: &mut MemberList, member: ParsedMember) {
    let addresses = state.coordinators.entry(member.peer).or_default();
    if !member.addresses.is_empty() {
        *addresses = member.addresses;
    }
}

fn to_members(state: &MemberList) -> Vec<Member> {
    let member = |(peer, addresses): (&PeerId, &Vec<Multiaddr>)| {
        member(*peer, PeerRole::Coordinator, addresses)
    };
    state.coordinators.iter().map(member).collect()
}

fn read_file(path: &Path) -> io::Result<Vec<Member>> {
    let bytes = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
        Ok(metadata) if metadata.len() > FILE_BYTES_MAX => {
            return Err(io::Error::other(format!("`{}` is too long", path.display())));
        }
        Ok(_) => fs::read(path)?,
    };

    let damaged = || io::Error::other(format!("`{}` is damaged", path.display()));
    let (checksum, body) = bytes.split_at_checked(CHECKSUM_BYTES).ok_or_else(damaged)?;
    if blake3::hash(body).as_bytes() != checksum {
        return Err(damaged());
    }

    codec::decode(VERSION, body, FILE_BYTES_MAX).map_err(io::Error::other)
}

fn write_file(directory: &Path, list: &[Member]) -> io::Result<()> {
    let body = codec::encode(VERSION, &list).map_err(io::Error::other)?;
    let content = [blake3::hash(&body).as_bytes().as_slice(), &body].concat();
    atomic_file::replace(&directory.join(FILE_NAME), &content, atomic_file::OWNER_ONLY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::network::{NetworkConfig, PeerIdentity};

    async fn network() -> Network {
        Network::start(NetworkConfig::new(PeerIdentity::ephemeral(), vec![])).await.unwrap()
    }

    fn address(port: u16) -> Multiaddr {
        format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap()
    }

    #[tokio::test]
    async fn the_list_outlives_the_process_and_every_coordinator_of_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let [old, new, worker] = [(); 3].map(|()| PeerId::random());
        let given = [(old, vec![address(1)])];
        let open = async || KnownCoordinators::open(folder.path(), network().await, &given);
        let first = open().await;
        assert_eq!(first.peers(), [old]);
        let both = [
            member(old, PeerRole::Coordinator, &[address(1)]),
            member(new, PeerRole::Coordinator, &[address(2)]),
            member(worker, PeerRole::Worker, &[]),
        ];
        first.update_from_leader(old, &both);
        first.update_from_leader(new, &both[1..]);
        assert_eq!(first.peers(), [new], "who left is not admitted any more");
        // `old` is in the configuration, so it is back after a restart, until the leader's next
        // member list removes it.
        let again = open().await;
        let mut both = [old, new];
        both.sort();
        assert_eq!(again.peers(), both);
        again.update_from_leader(new, &[member(new, PeerRole::Coordinator, &[])]);
        assert_eq!(again.state.lock().coordinators, BTreeMap::from([(new, vec![address(2)])]));
    }

    #[test]
    fn a_dropped_coordinator_is_not_served_until_the_next_join() {
        let folder = tempfile::tempdir().unwrap();
        let [dropped, kept] = [(); 2].map(|()| PeerId::random());
        let joined = vec![(dropped, vec![address(1)]), (kept, vec![address(2)])];
        let served = || to_serve(folder.path(), joined.clone());
        assert_eq!(served(), joined);

        write_file(folder.path(), &[member(kept, PeerRole::Coordinator, &[address(3)])]).unwrap();
        assert_eq!(served(), [(kept, vec![address(3), address(2)])]);

        for _ in 0..2 {
            forget(folder.path()).unwrap();
            assert_eq!(served(), joined);
        }
    }

    #[tokio::test]
    async fn rumours_are_tried_but_not_kept_and_bounded() {
        let folder = tempfile::tempdir().unwrap();
        let [given, rumoured] = [(); 2].map(|()| PeerId::random());
        let open =
            async || KnownCoordinators::open(folder.path(), network().await, &[(given, vec![])]);
        let list = open().await;
        list.add_hints(&[member(rumoured, PeerRole::Coordinator, &[address(3)])]);
        assert!(list.peers().contains(&rumoured));
        let many: Vec<Member> =
            (0..100).map(|_| member(PeerId::random(), PeerRole::Coordinator, &[])).collect();
        list.add_hints(&many);
        assert_eq!(list.peers().len(), HINTS_MAX);
        assert_eq!(open().await.peers(), [given]);
        // A leader's list that lacks the leader removes no member.
        list.update_from_leader(given, &[]);
        assert_eq!(list.peers().len(), HINTS_MAX);
    }

    #[tokio::test]
    async fn a_damaged_file_is_as_none() {
        let folder = tempfile::tempdir().unwrap();
        let [given, told] = [(); 2].map(|()| PeerId::random());
        let open =
            async || KnownCoordinators::open(folder.path(), network().await, &[(given, vec![])]);
        open()
            .await
            .update_from_leader(told, &[member(told, PeerRole::Coordinator, &[address(4)])]);
        assert_eq!(open().await.peers().len(), 2);
        let path = folder.path().join(FILE_NAME);
        let whole = fs::read(&path).unwrap();
        let mut flipped = whole.clone();
        flipped[CHECKSUM_BYTES + 7] ^= 1;
        for damaged in [&flipped[..], &whole[..whole.len() - 1], &whole[..9], &[]] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(open().await.peers(), [given]);
        }
    }
}
