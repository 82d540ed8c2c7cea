//! Local sockets at which this machine's users get proof of their identity. The kernel identifies
//! the caller; its own claims are ignored.
//!
//! One kind of socket takes the hash of a request and answers with a proof of the caller's identity
//! (`lote_shared::voucher`). The other kind requests an access token for the caller from a
//! coordinator (`lote_shared::sign_in`).

use crate::machine::clock::HostClock;
use crate::session::coordinators::KnownCoordinators;
use lote_shared::network::{Network, OpenError, PeerIdentity, Protocol};
use lote_shared::sign_in::{REQUEST_BYTES_MAX, people_socket_name};
use lote_shared::voucher::{SOCKETS_FOLDER, Voucher, root_socket_name};
use lote_types::model::Person;
use lote_types::protocol::local_sign_in::{LocalSignInRequest, LocalSignInResponse};
use serde_json::json;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The maximum number of concurrent clients.
const CLIENTS_MAX: usize = 64;
/// The time limit for reading a request from a client, or for writing the answer.
const CLIENT_IO_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for verifying a user; long because a directory service may be slow.
const VOUCH_TIMEOUT: Duration = Duration::from_secs(25);
/// `UID_MAX` of `useradd`. Higher ids belong to a directory service or to systemd.
const LAST_LOCAL_USER: u32 = 60_000;
const GROUPS_MAX: usize = 65_536;
/// The time limit for a coordinator's answer; long because it may have to wait for other
/// coordinators.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The service that a socket offers.
#[derive(Clone)]
enum SocketService {
    Vouchers(PeerIdentity),
    Passes(Network, KnownCoordinators),
}

/// A listening socket, which is removed on drop.
#[derive(Debug)]
pub struct IdentitySocket {
    /// `None` if the file is to stay.
    path: Option<PathBuf>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for IdentitySocket {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(path) = &self.path {
            let _ = std::fs::remove_file(path);
        }
    }
}

impl IdentitySocket {
    /// Opens the socket at which any user of this machine gets a proof of identity (voucher). Must
    /// be called on a tokio runtime.
    pub fn open(identity: PeerIdentity) -> io::Result<IdentitySocket> {
        let name = identity.peer().to_string();
        IdentitySocket::bind(&name, 0o666, SocketService::Vouchers(identity))
    }

    /// Opens the socket at which this machine's users get access tokens (passes), to use the
    /// cluster without a key.
    pub(crate) fn open_for_passes(
        network: Network,
        coordinators: KnownCoordinators,
    ) -> io::Result<IdentitySocket> {
        let name = people_socket_name(&network.peer().to_string());
        IdentitySocket::bind(&name, 0o666, SocketService::Passes(network, coordinators))
    }

    /// Opens a socket that issues proofs of identity (vouchers) to root only.
    pub(crate) fn open_for_root(identity: PeerIdentity) -> io::Result<IdentitySocket> {
        let name = root_socket_name(&identity.peer().to_string());
        IdentitySocket::bind(&name, 0o600, SocketService::Vouchers(identity))
    }

    /// Stops listening, but leaves the socket's file, which tells commands to wait for the next
    /// worker.
    pub(crate) fn leave_for_successor(mut self) {
        self.path = None;
    }

    fn bind(name: &str, mode: u32, service: SocketService) -> io::Result<IdentitySocket> {
        let folder = Path::new(SOCKETS_FOLDER);
        std::fs::create_dir_all(folder)?;
        std::fs::set_permissions(folder, PermissionsExt::from_mode(0o755))?;

        let path = folder.join(name);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, PermissionsExt::from_mode(mode))?;
        let task = tokio::spawn(serve(listener, service));
        Ok(IdentitySocket { path: Some(path), task })
    }
}

async fn serve(listener: UnixListener, service: SocketService) {
    let permits = Arc::new(Semaphore::new(CLIENTS_MAX));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };

        let service = service.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let result = match &service {
                SocketService::Vouchers(identity) => {
                    timeout(VOUCH_TIMEOUT, vouch(stream, identity)).await.unwrap_or(Ok(()))
                }
                SocketService::Passes(network, coordinators) => {
                    serve_pass_request(stream, network, coordinators).await
                }
            };

            if let Err(error) = result {
                tracing::debug!(
                    %error,
                    "could not answer a local user's request for a sign-in pass or proof of \
                     identity"
                );
            }
        });
    }
}

async fn vouch(mut stream: UnixStream, identity: &PeerIdentity) -> io::Result<()> {
    let mut request = [0; 32];
    timeout(CLIENT_IO_TIMEOUT, stream.read_exact(&mut request))
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;

    let person = peer_person(&stream).await?;
    let answer = match refusal_reason(&person).await {
        Some(reason) => json!({ "refused": reason }),
        None => json!(
            Voucher::sign(identity, person, HostClock::new().now().time, &request)
                .map_err(io::Error::other)?
        ),
    };

    stream.write_all(&serde_json::to_vec(&answer)?).await?;
    stream.shutdown().await
}

/// Returns why this user may not submit, if so. A nameless user is refused only if the directory
/// service seems unreachable, because the job would then fail on a machine that knows the name.
async fn refusal_reason(person: &Person) -> Option<String> {
    let reason = Person::check(person.user, &person.name)
        .err()
        .filter(|_| person.user >= Person::FIRST_USER)?;

    let sources = tokio::fs::read_to_string("/etc/nsswitch.conf").await.unwrap_or_default();
    let sources = sources.lines().find_map(|line| line.strip_prefix("passwd:")).unwrap_or_default();
    let has_directory = sources
        .split_whitespace()
        .any(|source| ["sss", "ldap", "winbind", "nis"].contains(&source));
    (has_directory || person.user > LAST_LOCAL_USER).then_some(reason)
}

async fn serve_pass_request(
    mut stream: UnixStream,
    network: &Network,
    coordinators: &KnownCoordinators,
) -> io::Result<()> {
    let credentials = rustix::net::sockopt::socket_peercred(stream.as_fd())?;
    let user = credentials.uid.as_raw();

    let mut body = String::new();
    let mut limited = (&mut stream).take(REQUEST_BYTES_MAX as u64);
    let read = limited.read_to_string(&mut body);
    timeout(CLIENT_IO_TIMEOUT, read)
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;

    let request = LocalSignInRequest { user, name: user_name(user).await, wish: body };
    let answer = request_pass(network, coordinators, &request).await;
    let answer = match answer.unwrap_or_else(LocalSignInResponse::Refused) {
        LocalSignInResponse::Granted(answer) => answer,
        LocalSignInResponse::Refused(reason) => json!({ "refused": reason }).to_string(),
    };

    let write = async {
        stream.write_all(answer.as_bytes()).await?;
        stream.shutdown().await
    };
    timeout(CLIENT_IO_TIMEOUT, write).await.unwrap_or(Ok(()))
}

/// Returns the answer of the first coordinator that responds. The error is a message for the user.
async fn request_pass(
    network: &Network,
    coordinators: &KnownCoordinators,
    request: &LocalSignInRequest,
) -> Result<LocalSignInResponse, String> {
    let mut failure = "this machine cannot reach any coordinator at the moment".to_owned();
    for peer in coordinators.peers() {
        let exchange = async {
            let mut stream = match network.open(peer, Protocol::People).await {
                Ok(stream) => stream,
                Err(OpenError::NotServed) => {
                    return Err(Some(
                        "the coordinators are older than this worker, and do not support signing \
                         in users; upgrade them"
                            .to_owned(),
                    ));
                }
                Err(_) => return Err(None),
            };
            stream.send(request).await.map_err(|_| None)?;
            stream.receive::<LocalSignInResponse>().await.ok().flatten().ok_or(None)
        };

        match timeout(RESPONSE_TIMEOUT, exchange).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(Some(reason))) => failure = reason,
            Ok(Err(None)) | Err(_) => {}
        }
    }
    Err(failure)
}

/// Returns the user who connected to the socket, with their groups at that time.
async fn peer_person(stream: &UnixStream) -> io::Result<Person> {
    let credentials = rustix::net::sockopt::socket_peercred(stream.as_fd())?;
    let user = credentials.uid.as_raw();
    let group = credentials.gid.as_raw();
    Ok(Person { user, group, groups: peer_groups(stream)?, name: user_name(user).await })
}

#[allow(unsafe_code)]
fn peer_groups(stream: &UnixStream) -> io::Result<Vec<u32>> {
    let mut groups: Vec<libc::gid_t> = vec![0; 64];
    loop {
        let mut length =
            libc::socklen_t::try_from(groups.len() * size_of::<libc::gid_t>()).unwrap_or(0);
        // SAFETY: `groups` has room for `length` bytes, and the kernel says how many of them it has
        // written, or would have.
        let status = unsafe {
            libc::getsockopt(
                stream.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_PEERGROUPS,
                groups.as_mut_ptr().cast(),
                &raw mut length,
            )
        };

        let count = length as usize / size_of::<libc::gid_t>();
        match io::Error::last_os_error() {
            _ if status == 0 => {
                groups.truncate(count);
                return Ok(groups);
            }
            error if error.raw_os_error() == Some(libc::ERANGE) && count <= GROUPS_MAX => {
                groups.resize(count.max(groups.len() * 2), 0);
            }
            error => return Err(error),
        }
    }
}

/// Returns the user's name from any directory service, or the numeric id if the user is unknown.
async fn user_name(user: u32) -> String {
    let name = crate::users::local_users::user_name(user).await.unwrap_or_else(|error| {
        tracing::warn!(user, %error, "could not look up the name of a user");
        None
    });
    name.unwrap_or_else(|| user.to_string())
}
