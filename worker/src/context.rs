//! What the actors of a host share. Nothing in here is state of a node or an attempt.

use crate::attempt::transfer::{Retries, Sink, Source};
use crate::clock::Clock;
use crate::folders::Folders;
use crate::hooks::Hooks;
use crate::keeper::client::{Knows, Link};
use crate::keeper::wire::Request;
use crate::known_folders::KnownFolders;
use crate::layout::NodeLayout;
use crate::machine::Machine;
use crate::outgoing::Outgoing;
use crate::terminals::Terminals;
use crate::users::TaskUsers;
use crate::users::here::People;
use actix::dev::ToEnvelope;
use actix::{Addr, Handler, Message};
use lote_shared::model::BootId;
use lote_shared::protocol::host::NodeGrant;
use lote_shared::spec::folder::MOUNTS_LABEL;
use lote_shared::trust;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One generation of the host: made when the keeper is connected, dropped as a whole when anything in it fails.
pub struct HostContext {
    /// The host's name, for people.
    pub name: String,
    /// `lote` itself, for tasks that call it.
    pub program: String,
    pub data_dir: PathBuf,
    pub boot: BootId,
    pub clock: Clock,
    pub keeper: Link,
    pub outgoing: Outgoing,
    pub source: Arc<dyn Source>,
    pub sink: Arc<dyn Sink>,
    pub retries: Retries,
    /// Between SIGTERM and SIGKILL.
    pub grace_ms: u64,
    pub slurm_grace_ms: u64,
    pub task_users: TaskUsers,
    /// Whether root of this machine may have tasks run as root.
    pub serves_root: bool,
    pub people: People,
    /// Our own user.
    pub user: String,
    pub keeper_knows: Knows,
    pub terminals: Terminals,
    pub machine: Machine,
    pub trust: Trust,
    pub reserved_disk_bytes: u64,
    /// Where logs go before they are deleted.
    pub kept_logs: Option<PathBuf>,
    pub hooks: Hooks,
    pub known_folders: KnownFolders,
    pub folders: Arc<Folders>,
}

impl HostContext {
    /// A request to the keeper. If its connection is gone the generation is about to end, and the next one finds
    /// out what the keeper holds.
    pub fn ask_keeper(&self, request: Request) {
        if let Err(error) = self.keeper.send(request) {
            tracing::warn!(%error, "could not send a request to the keeper");
        }
    }

    /// The label that says whether tasks can run in a snapshot here.
    pub fn mounts_label(&self) -> (String, String) {
        let old = (self.keeper_knows.start == 0)
            .then_some("its keeper is of an earlier release; restart the worker while no task runs");
        (MOUNTS_LABEL.to_owned(), self.folders.obstacle.as_deref().or(old).unwrap_or_default().to_owned())
    }

    pub fn node_directory(&self, node_id: &str) -> PathBuf {
        self.data_dir.join("nodes").join(node_id)
    }
}

/// Where tasks find the authority of the cluster's interfaces, once the leader has said which it is.
#[derive(Debug)]
pub struct Trust {
    file: PathBuf,
    is_there: AtomicBool,
}

impl Trust {
    pub fn new(data_dir: &Path) -> Trust {
        Trust { file: data_dir.join("trust.pem"), is_there: AtomicBool::new(false) }
    }

    pub fn set(&self, authority: &str) {
        match trust::write(&self.file, authority) {
            Ok(()) => self.is_there.store(true, Ordering::Release),
            Err(error) => {
                tracing::warn!(%error, file = %self.file.display(), "tasks cannot check the cluster's certificate");
            }
        }
    }

    /// The file, once it is there.
    pub fn file(&self) -> Option<&Path> {
        self.is_there.load(Ordering::Acquire).then_some(&*self.file)
    }

    /// Points a task to the file, unless it has been told otherwise. One in a container has a file of its own.
    pub fn tell(&self, environment: &mut BTreeMap<String, String>, in_container: bool) {
        if let Some(file) = self.file().filter(|_| !in_container) {
            for (name, value) in trust::variables(file) {
                environment.entry(name.to_owned()).or_insert(value);
            }
        }
    }
}

/// What an attempt has to know of its node.
#[derive(Debug, Clone)]
pub struct NodeContext {
    pub grant: NodeGrant,
    pub layout: NodeLayout,
}

/// Runs a step; a panic in it is an error with the panic's message.
pub fn guarded<T>(step: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "panicked".to_owned())
    })
}

/// Puts a signal between a parent and its child into the mailbox, full or not. Only for signals that must not be
/// lost and whose number something else bounds: the processes the keeper holds, the attempts of a node, or what the
/// leader sends, whom the host trusts and who sends tasks only as far as the node has asked for them.
#[expect(clippy::disallowed_methods, reason = "the number of these signals is bounded by something else")]
pub fn signal<A, M>(to: &Addr<A>, message: M)
where
    A: Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message + Send + 'static,
    M::Result: Send,
{
    to.do_send(message);
}
