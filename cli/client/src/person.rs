//! Runs tasks as their submitter. A worker on this machine vouches for the submitter: it confirms
//! the user's identity in a voucher that is sent with the request.

use crate::pass::Source;
use crate::{Client, local_worker, members};
use anyhow::{Context, bail, ensure};
use lote_api::states::MemberState;
use lote_api::status::Host;
use lote_shared::pass::SOCKET_END;
use lote_shared::voucher::{SOCKETS, Voucher, socket_of_root};
use lote_types::model::Person as Known;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// Timeout for the worker's answer. It is long, because the worker looks up the user in the
/// directory service.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const VOUCHER_MAX: u64 = 1024 * 1024;

/// The submitter, as identified by a local worker.
#[derive(Debug, Clone)]
pub struct Person {
    socket: PathBuf,
}

impl Person {
    /// Whether these hosts can run tasks as the current user.
    pub fn is_among(hosts: &[Host]) -> bool {
        let found = Person::among(hosts, rustix::process::geteuid().as_raw(), Path::new(SOCKETS));
        found.is_ok_and(|person| person.is_some())
    }

    /// The person who is signed in through this machine's worker, if that worker runs tasks as
    /// people.
    pub fn signed_in(client: &Client) -> Option<Person> {
        let Source::Machine(of_passes) = &client.holder()?.source else { return None };
        let socket = PathBuf::from(of_passes.to_str()?.strip_suffix(SOCKET_END)?);

        // A worker that is away will listen again. One that runs without listening has been given
        // other task users.
        let is_away = socket.exists() && !local_worker::is_listening(of_passes);
        (is_away || local_worker::is_listening(&socket)).then_some(Person { socket })
    }

    /// Finds a worker that can confirm the user's identity. `None` if tasks already run as this
    /// user, or as isolated users. Fails if they would run as another user, or if no worker can
    /// vouch.
    pub async fn find(client: &Client) -> anyhow::Result<Option<Person>> {
        // A coordinator of an earlier build does not report this.
        let Ok(hosts) = members::hosts(client).await else { return Ok(None) };
        Person::among(&hosts, rustix::process::geteuid().as_raw(), Path::new(SOCKETS))
    }

    /// Returns the Unix user that tasks run as by default; `None` if that is the current user.
    pub async fn others(client: &Client) -> Option<String> {
        let hosts = members::hosts(client).await.ok()?;
        let own = rustix::process::geteuid().as_raw();
        let hosts = hosts.iter().filter(|host| host.state != MemberState::Lost);
        hosts.filter_map(|host| user_of(host, own).err()).next()
    }

    fn among(hosts: &[Host], own: u32, sockets: &Path) -> anyhow::Result<Option<Person>> {
        let hosts = || hosts.iter().filter(|host| host.state != MemberState::Lost);
        let of_people: Vec<&str> = hosts()
            .filter(|host| host.task_users.as_deref() == Some("people"))
            .map(|host| host.peer.as_str())
            .collect();

        let of_root = || hosts().map(|host| sockets.join(socket_of_root(&host.peer)));
        if own == 0
            && let Some(socket) = of_root().find(|socket| socket.exists())
        {
            return Ok(Some(Person { socket }));
        }

        if !of_people.is_empty() && own >= Known::FIRST_USER {
            let socket =
                of_people.iter().map(|peer| sockets.join(peer)).find(|socket| socket.exists());
            let socket = socket.context(
                "--here: tasks are to run as you, and no worker of this cluster is on this \
                 machine to vouch for you; submit from one that has a worker, or send the files \
                 with `lote job submit --folder .`",
            )?;
            return Ok(Some(Person { socket }));
        }

        let others = hosts().map(|host| {
            let (id, name) = host.user()?;
            (id != own).then(|| name.to_owned())
        });
        // One host that runs tasks as this user, or as isolated users, is enough.
        if let Some(all) = others.collect::<Option<Vec<String>>>()
            && let Some(name) = all.first()
        {
            bail!(
                "--here: the workers of this cluster run tasks as {name}, not as you; leave it \
                 out and send what the task needs (--file), or have a worker that is root run \
                 with --task-users people"
            );
        }

        Ok(None)
    }

    /// Wraps the request with a voucher: the local worker's confirmation that this person makes the
    /// request.
    pub async fn vouched(&self, request: String) -> anyhow::Result<Value> {
        let voucher = tokio::time::timeout(ANSWER_WITHIN, self.voucher(request.as_bytes())).await;
        let voucher = voucher.context("the worker of this machine does not answer")??;
        Ok(json!({ "request": request, "voucher": voucher }))
    }

    async fn voucher(&self, request: &[u8]) -> anyhow::Result<Voucher> {
        let at = || format!("asking the worker at {}", self.socket.display());
        let socket = self.socket.clone();
        let stream = tokio::task::spawn_blocking(move || local_worker::connect(&socket)).await??;
        stream.set_nonblocking(true).with_context(at)?;
        let mut stream = UnixStream::from_std(stream).with_context(at)?;

        stream.write_all(blake3::hash(request).as_bytes()).await.with_context(at)?;
        let mut answer = Vec::new();
        stream.take(VOUCHER_MAX).read_to_end(&mut answer).await.with_context(at)?;

        ensure!(
            !answer.is_empty(),
            "the worker of this machine did not get your name from the directory service in time"
        );
        if let Ok(local_worker::WorkerRefusal { refused: why }) = serde_json::from_slice(&answer) {
            bail!("the worker of this machine does not vouch for you: {why}");
        }
        serde_json::from_slice(&answer).with_context(at)
    }
}

/// Checks that a host runs all tasks as the user `own`. The error names the user that it uses
/// instead.
fn user_of(host: &Host, own: u32) -> Result<(), String> {
    match host.user() {
        Some((id, _)) if id == own => Ok(()),
        Some((_, name)) => Err(name.to_owned()),
        None => Err("users of their pools".to_owned()),
    }
}

/// Builds the body of a request. With `person`, adds a local worker's proof of that person's
/// identity.
pub async fn vouched_body(
    person: Option<&Person>,
    request: &impl serde::Serialize,
) -> anyhow::Result<serde_json::Value> {
    match person {
        Some(person) => person.vouched(serde_json::to_string(request)?).await,
        None => Ok(serde_json::to_value(request)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_tasks_run_as_is_looked_up_first() {
        let sockets = tempfile::tempdir().unwrap();
        let host = |peer: &str, users: &str, user: Option<&str>| Host {
            peer: peer.to_owned(),
            task_users: Some(users.to_owned()),
            task_user: user.map(str::to_owned),
            ..Host::default()
        };
        let find = |hosts: &[Host], own| {
            Person::among(hosts, own, sockets.path())
                .map(|person| person.is_some())
                .map_err(|error| error.to_string())
        };
        let ann = host("a", "worker", Some("1001 ann"));
        let own = host("b", "own", None);
        assert_eq!(find(std::slice::from_ref(&ann), 1_001), Ok(false));
        assert!(
            find(std::slice::from_ref(&ann), 1_002).unwrap_err().contains("as ann, not as you")
        );
        assert_eq!(find(&[ann, own], 1_002), Ok(false));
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
