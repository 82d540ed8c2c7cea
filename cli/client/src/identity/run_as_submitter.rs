//! Runs tasks as their submitter. A worker on this machine vouches for the submitter: it confirms
//! the user's identity in a voucher that is sent with the request.

use crate::identity::sign_in::PassSource;
use crate::local_cluster::local_worker;
use crate::{Client, error_status, find_members, is_transient};
use anyhow::{Context, bail, ensure};
use futures::future::BoxFuture;
use lote_api::cluster::status::HostStatusReport;
use lote_api::routes::{RouteRequest, Vouchable};
use lote_api::states::MemberState;
use lote_shared::sign_in::SOCKET_SUFFIX;
use lote_shared::voucher::{SOCKETS_FOLDER, Voucher, root_socket_name};
use lote_types::model::Person as Known;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// Timeout for the worker's answer. It is long, because the worker looks up the user in the
/// directory service.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const VOUCHER_BYTES_MAX: u64 = 1024 * 1024;

/// The submitter, as identified by a local worker.
#[derive(Debug, Clone)]
pub struct VouchedSubmitter {
    socket: PathBuf,
}

impl VouchedSubmitter {
    /// Whether these hosts can run tasks as the current user.
    pub fn is_among(hosts: &[HostStatusReport]) -> bool {
        let found = VouchedSubmitter::find_among(
            hosts,
            rustix::process::geteuid().as_raw(),
            Path::new(SOCKETS_FOLDER),
        );
        found.is_ok_and(|person| person.is_some())
    }

    /// The person who is signed in through this machine's worker, if that worker runs tasks as
    /// people.
    pub fn signed_in(client: &Client) -> Option<VouchedSubmitter> {
        let PassSource::Machine(pass_socket) = &client.holder()?.source else { return None };
        let socket = PathBuf::from(pass_socket.to_str()?.strip_suffix(SOCKET_SUFFIX)?);

        // A worker that is away will listen again. One that runs without listening has been given
        // other task users.
        let is_away = socket.exists() && !local_worker::is_listening(pass_socket);
        (is_away || local_worker::is_listening(&socket)).then_some(VouchedSubmitter { socket })
    }

    /// Finds a worker that can confirm the user's identity. `None` if tasks already run as this
    /// user, or as isolated users. Fails if they would run as another user, or if no worker can
    /// vouch.
    pub async fn find(client: &Client) -> anyhow::Result<Option<VouchedSubmitter>> {
        let hosts = visible_hosts(client).await?;
        let own_uid = rustix::process::geteuid().as_raw();
        let found = VouchedSubmitter::find_among(&hosts, own_uid, Path::new(SOCKETS_FOLDER))?;

        // Root cannot sign in, so a voucher for root would contradict the login that it uses.
        if own_uid == 0 && client.holder().is_some() {
            return Ok(None);
        }
        Ok(found)
    }

    /// Returns the Unix user that tasks run as by default; `None` if that is the current user.
    pub async fn default_task_user(client: &Client) -> anyhow::Result<Option<String>> {
        let hosts = visible_hosts(client).await?;
        let own_uid = rustix::process::geteuid().as_raw();
        let hosts = hosts.iter().filter(|host| host.state != MemberState::Lost);
        Ok(hosts.filter_map(|host| check_task_user(host, own_uid).err()).next())
    }

    /// Whether at least one host runs all its tasks as the current user.
    pub async fn any_host_runs_as_caller(client: &Client) -> anyhow::Result<bool> {
        let own_uid = rustix::process::geteuid().as_raw();
        let hosts =
            find_members::local_hosts(client).await.context("could not list the workers")?;
        Ok(hosts.iter().any(|host| check_task_user(host, own_uid).is_ok()))
    }

    fn find_among(
        hosts: &[HostStatusReport],
        own_uid: u32,
        socket_dir: &Path,
    ) -> anyhow::Result<Option<VouchedSubmitter>> {
        let hosts = || hosts.iter().filter(|host| host.state != MemberState::Lost);
        let vouching_peers: Vec<&str> = hosts()
            .filter(|host| host.task_users.as_deref() == Some("people"))
            .map(|host| host.peer.as_str())
            .collect();

        let root_sockets = || hosts().map(|host| socket_dir.join(root_socket_name(&host.peer)));
        if own_uid == 0
            && let Some(socket) = root_sockets().find(|socket| socket.exists())
        {
            return Ok(Some(VouchedSubmitter { socket }));
        }

        if !vouching_peers.is_empty() && own_uid >= Known::FIRST_USER {
            let socket = vouching_peers
                .iter()
                .map(|peer| socket_dir.join(peer))
                .find(|socket| socket.exists());
            let socket = socket.context(
                "--here runs tasks as you, but this machine has no worker that could verify your \
                 identity; submit from a machine that has a worker, or send the files with `lote \
                 submit --folder .`",
            )?;
            return Ok(Some(VouchedSubmitter { socket }));
        }

        let other_users = hosts().map(|host| {
            let (uid, name) = host.user()?;
            (uid != own_uid).then(|| name.to_owned())
        });
        // One host that runs tasks as this user, or as isolated users, is enough.
        if let Some(names) = other_users.collect::<Option<Vec<String>>>()
            && let Some(name) = names.first()
        {
            bail!(
                "--here: the workers of this cluster run tasks as {name}, not as you; omit --here \
                 and send the files that the task needs with --file, or run a worker as root with \
                 --task-users people"
            );
        }

        Ok(None)
    }

    /// Wraps the request with a voucher: the local worker's confirmation that this person makes the
    /// request.
    pub fn vouched(&self, request: String) -> BoxFuture<'_, anyhow::Result<Value>> {
        Box::pin(async move {
            let voucher =
                tokio::time::timeout(RESPONSE_TIMEOUT, self.request_voucher(request.as_bytes()))
                    .await;
            let voucher = voucher.context("the worker of this machine is not responding")??;
            Ok(json!({ "request": request, "voucher": voucher }))
        })
    }

    async fn request_voucher(&self, request: &[u8]) -> anyhow::Result<Voucher> {
        let context = || format!("could not query the worker at {}", self.socket.display());
        let socket = self.socket.clone();
        let stream = tokio::task::spawn_blocking(move || local_worker::connect(&socket)).await??;
        stream.set_nonblocking(true).with_context(context)?;
        let mut stream = UnixStream::from_std(stream).with_context(context)?;

        stream.write_all(blake3::hash(request).as_bytes()).await.with_context(context)?;
        let mut response = Vec::new();
        stream.take(VOUCHER_BYTES_MAX).read_to_end(&mut response).await.with_context(context)?;

        ensure!(
            !response.is_empty(),
            "the worker of this machine timed out while looking up your user name in the directory \
             service"
        );
        if let Ok(local_worker::WorkerRefusal { refused: reason }) =
            serde_json::from_slice(&response)
        {
            bail!("the worker of this machine refused to confirm your identity: {reason}");
        }
        serde_json::from_slice(&response).with_context(context)
    }
}

/// Fetches the cluster's workers. The list is empty if the cluster refuses the request, as an old
/// coordinator does. Any other failure is an error, because the answer decides who runs the tasks.
async fn visible_hosts(client: &Client) -> anyhow::Result<Vec<HostStatusReport>> {
    match find_members::local_hosts(client).await {
        Err(error) if error_status(&error).is_some() && !is_transient(&error) => Ok(Vec::new()),
        hosts => hosts.context("could not list the workers"),
    }
}

/// Checks that a host runs all tasks as the user `own_uid`. The error names the user that it uses
/// instead.
fn check_task_user(host: &HostStatusReport, own_uid: u32) -> Result<(), String> {
    match host.user() {
        Some((uid, _)) if uid == own_uid => Ok(()),
        Some((_, name)) => Err(name.to_owned()),
        None => Err("a separate user for each pool".to_owned()),
    }
}

/// Gives a request its body. With `person`, adds a local worker's proof of that person's identity.
pub async fn vouched_request<B, A>(
    request: RouteRequest<Vouchable<B>, A>,
    person: Option<&VouchedSubmitter>,
    body: &B,
) -> anyhow::Result<RouteRequest<(), A>> {
    let mut json = request.encode(body)?;
    if let Some(person) = person {
        json = person.vouched(json).await?.to_string();
    }
    Ok(request.encoded_body(json))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_tasks_run_as_is_looked_up_first() {
        let sockets = tempfile::tempdir().unwrap();
        let host = |peer: &str, users: &str, user: Option<&str>| HostStatusReport {
            peer: peer.to_owned(),
            task_users: Some(users.to_owned()),
            task_user: user.map(str::to_owned),
            ..HostStatusReport::default()
        };
        let find = |hosts: &[HostStatusReport], own_uid| {
            VouchedSubmitter::find_among(hosts, own_uid, sockets.path())
                .map(|person| person.is_some())
                .map_err(|error| error.to_string())
        };
        let ann = host("a", "worker", Some("1001 ann"));
        let own_uid = host("b", "own", None);
        assert_eq!(find(std::slice::from_ref(&ann), 1_001), Ok(false));
        assert!(
            find(std::slice::from_ref(&ann), 1_002).unwrap_err().contains("as ann, not as you")
        );
        assert_eq!(find(&[ann, own_uid], 1_002), Ok(false));
        let people = host("c", "people", None);
        assert!(find(std::slice::from_ref(&people), 1_002).unwrap_err().contains("no worker"));
        std::fs::write(sockets.path().join("c"), "").unwrap();
        assert_eq!(find(std::slice::from_ref(&people), 1_002), Ok(true));
        assert_eq!(
            find(std::slice::from_ref(&people), 0),
            Ok(false),
            "tasks of a cluster never run as root for a person"
        );
        std::fs::write(sockets.path().join("c.root"), "").unwrap();
        assert_eq!(find(&[people], 0), Ok(true), "but on its own `lote up`");
        assert_eq!(find(&[], 5), Ok(false));
    }
}
