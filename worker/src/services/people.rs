//! Local sockets at which this machine's users get proof of their identity. The kernel identifies
//! the caller; its own claims are ignored.
//!
//! One kind of socket takes the hash of a request and answers with a proof of the caller's identity
//! (`lote_shared::voucher`). The other kind requests an access token for the caller from a
//! coordinator (`lote_shared::pass`).

use crate::machine::clock::Clock;
use crate::session::coordinators::Coordinators;
use lote_shared::network::{Identity, Network, OpenError, Protocol};
use lote_shared::pass::{WISH_MAX, socket_of_people};
use lote_shared::voucher::{SOCKETS, Voucher, socket_of_root};
use lote_types::model::Person;
use lote_types::protocol::people::{Answer, Request};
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
const AT_ONCE: usize = 64;
/// The time limit for reading a request from a client, or for writing the answer.
const TALK_MAX: Duration = Duration::from_secs(5);
/// The time limit for verifying a user; long because a directory service may be slow.
const VOUCH_WITHIN: Duration = Duration::from_secs(25);
/// `UID_MAX` of `useradd`. Higher ids belong to a directory service or to systemd.
const LAST_LOCAL_USER: u32 = 60_000;
const GROUPS_MAX: usize = 65_536;
/// The time limit for a coordinator's answer; long because it may have to wait for other
/// coordinators.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// The service that a socket offers.
#[derive(Clone)]
enum Service {
    Vouchers(Identity),
    Passes(Network, Coordinators),
}

/// A listening socket, which is removed on drop.
#[derive(Debug)]
pub struct Desk {
    /// `None` if the file is to stay.
    path: Option<PathBuf>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Desk {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(path) = &self.path {
            let _ = std::fs::remove_file(path);
        }
    }
}

impl Desk {
    /// Opens the socket at which any user of this machine gets a proof of identity (voucher). Must
    /// be called on a tokio runtime.
    pub fn open(identity: Identity) -> io::Result<Desk> {
        let name = identity.peer().to_string();
        Desk::named(&name, 0o666, Service::Vouchers(identity))
    }

    /// Opens the socket at which this machine's users get access tokens (passes), to use the
    /// cluster without a key.
    pub fn of_people(network: Network, coordinators: Coordinators) -> io::Result<Desk> {
        let name = socket_of_people(&network.peer().to_string());
        Desk::named(&name, 0o666, Service::Passes(network, coordinators))
    }

    /// Opens a socket that issues proofs of identity (vouchers) to root only.
    pub fn of_root(identity: Identity) -> io::Result<Desk> {
        let name = socket_of_root(&identity.peer().to_string());
        Desk::named(&name, 0o600, Service::Vouchers(identity))
    }

    /// Stops listening, but leaves the socket's file, which tells commands to wait for the next
    /// worker.
    pub fn leave_for_successor(mut self) {
        self.path = None;
    }

    fn named(name: &str, mode: u32, service: Service) -> io::Result<Desk> {
        let folder = Path::new(SOCKETS);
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
        Ok(Desk { path: Some(path), task })
    }
}

async fn serve(listener: UnixListener, service: Service) {
    let room = Arc::new(Semaphore::new(AT_ONCE));
    loop {
        let Ok(place) = Arc::clone(&room).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };

        let service = service.clone();
        tokio::spawn(async move {
            let _place = place;
            let served = match &service {
                Service::Vouchers(identity) => {
                    timeout(VOUCH_WITHIN, vouch(stream, identity)).await.unwrap_or(Ok(()))
                }
                Service::Passes(network, coordinators) => {
                    let_in(stream, network, coordinators).await
                }
            };

            if let Err(error) = served {
                tracing::debug!(
                    %error,
                    "could not answer a local user's request for a sign-in pass or proof of identity"
                );
            }
        });
    }
}

async fn vouch(mut stream: UnixStream, identity: &Identity) -> io::Result<()> {
    let mut request = [0; 32];
    timeout(TALK_MAX, stream.read_exact(&mut request))
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;

    let person = person(&stream).await?;
    let answer = match refusal(&person).await {
        Some(why) => json!({ "refused": why }),
        None => json!(
            Voucher::sign(identity, person, Clock::new().now().time, &request)
                .map_err(io::Error::other)?
        ),
    };

    stream.write_all(&serde_json::to_vec(&answer)?).await?;
    stream.shutdown().await
}

/// Returns why this user may not submit, if so. A nameless user is refused only if the directory
/// service seems unreachable, because the job would then fail on a machine that knows the name.
async fn refusal(person: &Person) -> Option<String> {
    let why = Person::check(person.user, &person.name)
        .err()
        .filter(|_| person.user >= Person::FIRST_USER)?;

    let sources = tokio::fs::read_to_string("/etc/nsswitch.conf").await.unwrap_or_default();
    let sources = sources.lines().find_map(|line| line.strip_prefix("passwd:")).unwrap_or_default();
    let has_directory = sources
        .split_whitespace()
        .any(|source| ["sss", "ldap", "winbind", "nis"].contains(&source));
    (has_directory || person.user > LAST_LOCAL_USER).then_some(why)
}

async fn let_in(
    mut stream: UnixStream,
    network: &Network,
    coordinators: &Coordinators,
) -> io::Result<()> {
    let credentials = rustix::net::sockopt::socket_peercred(stream.as_fd())?;
    let user = credentials.uid.as_raw();

    let mut wish = String::new();
    let mut limited = (&mut stream).take(WISH_MAX as u64);
    let read = limited.read_to_string(&mut wish);
    timeout(TALK_MAX, read).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;

    let request = Request { user, name: name(user).await, wish };
    let answer = ask(network, coordinators, &request).await;
    let answer = match answer.unwrap_or_else(Answer::Refused) {
        Answer::Granted(answer) => answer,
        Answer::Refused(why) => json!({ "refused": why }).to_string(),
    };

    let write = async {
        stream.write_all(answer.as_bytes()).await?;
        stream.shutdown().await
    };
    timeout(TALK_MAX, write).await.unwrap_or(Ok(()))
}

/// Returns the answer of the first coordinator that responds. The error is a message for the user.
async fn ask(
    network: &Network,
    coordinators: &Coordinators,
    request: &Request,
) -> Result<Answer, String> {
    let mut why = "no coordinator answers this machine now".to_owned();
    for peer in coordinators.peers() {
        let asked = async {
            let mut stream = match network.open(peer, Protocol::People).await {
                Ok(stream) => stream,
                Err(OpenError::NotServed) => {
                    return Err(Some(
                        "the coordinators are older than this worker, and know no people"
                            .to_owned(),
                    ));
                }
                Err(_) => return Err(None),
            };
            stream.send(request).await.map_err(|_| None)?;
            stream.receive::<Answer>().await.ok().flatten().ok_or(None)
        };

        match timeout(ANSWER_WITHIN, asked).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(Some(said))) => why = said,
            Ok(Err(None)) | Err(_) => {}
        }
    }
    Err(why)
}

/// Returns the user who connected to the socket, with their groups at that time.
async fn person(stream: &UnixStream) -> io::Result<Person> {
    let credentials = rustix::net::sockopt::socket_peercred(stream.as_fd())?;
    let user = credentials.uid.as_raw();
    let group = credentials.gid.as_raw();
    Ok(Person { user, group, groups: groups(stream)?, name: name(user).await })
}

#[allow(unsafe_code)]
fn groups(stream: &UnixStream) -> io::Result<Vec<u32>> {
    let mut groups: Vec<libc::gid_t> = vec![0; 64];
    loop {
        let mut length =
            libc::socklen_t::try_from(groups.len() * size_of::<libc::gid_t>()).unwrap_or(0);
        // SAFETY: `groups` has room for `length` bytes, and the kernel says how many of them it has
        // written, or would have.
        let answer = unsafe {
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
            _ if answer == 0 => {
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
async fn name(user: u32) -> String {
    let name = crate::users::here::name_of(user).await.unwrap_or_else(|error| {
        tracing::warn!(user, %error, "could not look up the name of a user");
        None
    });
    name.unwrap_or_else(|| user.to_string())
}
