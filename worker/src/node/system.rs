//! Starts, stops and removes the container that holds a node's operating system. Blocking.
//!
//! The container only provides namespaces, and its one process does nothing. Tasks stay children of
//! the keeper. The container outlives a killed worker, as they do. It restarts with its node, and
//! keeps its files until the node is removed.

use super::free_disk_space::node_directories;
use crate::attempt::container::IDS_FOLDER;
use crate::attempt::mounts;
use crate::context::HostContext;
use crate::machine::podman;
use crate::system::id_blocks::{BLOCK_SIZE, IdBlocks};
use crate::system::{AZURE_ROOT, SystemContainer, TASK_USER_ID, TRUST_MOUNT_POINT};
use crate::users::{TaskUsers, permissions, user_namespace};
use lote_keeper::isolation::system::SystemProcess;
use lote_keeper::remove_tree::remove_tree;
use lote_shared::machine_id::is_nosuid;
use lote_types::model::NodeError;
use lote_types::protocol::host::NodeGrant;
use rustix::process::geteuid;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, thread};

/// Unlike `sleep`, this needs only a shell, and survives a task's `pkill sleep`.
const IDLE_SCRIPT: &str = "while :; do kill -STOP $$; done";
const CREATE_OPTIONS: [&str; 11] = [
    "--pull=never",
    "--network=host",
    "--uts=host",
    // Otherwise `/proc` inside would lack the tasks.
    "--pid=host",
    "--security-opt=label=disable",
    "--log-driver=none",
    "--image-volume=ignore",
    "--no-healthcheck",
    "--user=0:0",
    "--workdir=/",
    "--entrypoint=/bin/sh",
];

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the keeper gets to end the services of a start task.
const SERVICES_POLLS_MAX: u32 = 150;
/// How long podman gets to notice that a container has ended.
const EXIT_POLLS_MAX: u32 = 15;

/// Starts the system of a node, or restarts it. The node must have its record and directories.
pub(super) fn start(host: &HostContext, grant: &NodeGrant) -> Result<SystemContainer, NodeError> {
    let shares = mounts::system_volumes(grant, host.task_users)?;

    let started = with_container(&host.node_directory(&grant.node_id), |mut container| {
        check_host(host)?;
        prepare_folders(&mut container)?;
        run(&mut container, shares)
            .map_err(|error| find_missing(host, &container).map_or(error, io::Error::other))?;
        Ok(container)
    });

    let started = started.and_then(|found| found.ok_or(io::ErrorKind::NotFound.into()));
    started.map_err(|error| start_error(host, &error.to_string()))
}

fn start_error(host: &HostContext, reason: &str) -> NodeError {
    NodeError {
        code: "NodeSystemFailed".into(),
        message: format!("the node's operating system cannot start on {}: {reason}", host.name),
        details: Vec::new(),
    }
}

/// The error of a node whose image could not be built. Podman cannot unpack one without ids.
pub(super) fn build_error(host: &HostContext, grant: &NodeGrant, reason: &str) -> NodeError {
    let retry = || {
        format!(
            "{reason}; to try again, run `lote node reboot {} {}`",
            grant.pool_id, grant.node_id
        )
    };
    start_error(host, &find_missing_ids(host).unwrap_or_else(retry))
}

/// Runs `work` if the node has a system. Only one such call runs for a node at a time.
fn with_container<T>(
    directory: &Path,
    work: impl FnOnce(SystemContainer) -> io::Result<T>,
) -> io::Result<Option<T>> {
    if SystemContainer::load(directory)?.is_none() {
        return Ok(None);
    }

    let lock = File::open(directory)?;
    lock.lock()?;
    SystemContainer::load(directory)?.map(work).transpose()
}

fn check_host(host: &HostContext) -> io::Result<()> {
    podman::program()?;

    if !host.keeper_features.enters_systems() {
        return Err(io::Error::other(
            "the task supervisor (keeper) is from an earlier release; the node starts once the \
             machine has been idle",
        ));
    }
    if host.task_users != TaskUsers::Worker && !is_nosuid(&host.data_dir) {
        return Err(io::Error::other(format!(
            "a worker that runs as root needs a data folder without set-user-ID programs; stop the \
             worker, run `mount --bind -o nosuid {0} {0}`, and start it again",
            host.data_dir.display()
        )));
    }
    Ok(())
}

fn prepare_folders(container: &mut SystemContainer) -> io::Result<()> {
    if geteuid().is_root() {
        let first = IdBlocks::open()?.claim(&container.directory, container.first_id)?;
        if container.first_id.replace(first).is_none() {
            container.save()?;
        }
        permissions::set_system_permissions(&container.root(), first, first + TASK_USER_ID)?;
    } else {
        permissions::inherit_group(&container.root().join("shared"))?;
    }

    remove_tree(&container.trust_folder())?;
    fs::create_dir(container.trust_folder())
}

fn run(container: &mut SystemContainer, shares: BTreeSet<PathBuf>) -> io::Result<()> {
    let state = stop(container)?;
    if state == ContainerState::Running {
        tracing::warn!(
            container = container.name,
            "podman has lost track of a node's container; the node gets a new one"
        );
        delete(container)?;
    }

    if state != ContainerState::Stopped {
        container.shares = shares;
        container.save()?;
        create(container)?;
    } else if container.shares != shares {
        return Err(io::Error::other("its shares are now mounted elsewhere; reimage the node"));
    }

    podman::call(&["start", &container.name])?;
    let (_, process) = inspect(container)?;
    let process = process.ok_or_else(|| io::Error::other("the image's /bin/sh exited at once"))?;
    check_shares(container, process).inspect_err(|_| process.kill())?;

    let earlier = container.process.replace(process);
    match container.save() {
        // A full disk must not keep the node from returning. A later worker would find the earlier
        // process dead, and restart the node.
        Err(error) if earlier.is_some() => {
            tracing::warn!(%error, "could not record the process of a node's container");
            Ok(())
        }
        saved => saved,
    }
}

/// An ordinary user's podman has its own mount namespace, which may lack a later mount. Tasks would
/// then write their results to the bare mount point.
fn check_shares(container: &SystemContainer, process: SystemProcess) -> io::Result<()> {
    for share in &container.shares {
        let inside = format!("/proc/{}/root{}", process.pid, share.display());
        if fs::metadata(inside)?.dev() != fs::metadata(share)?.dev() {
            return Err(io::Error::other(format!(
                "podman does not see the share at {}; run `podman system migrate`, which stops all \
                 your containers, and reboot the node",
                share.display()
            )));
        }
    }
    Ok(())
}

fn create(container: &SystemContainer) -> io::Result<()> {
    let memory = rustix::system::sysinfo();
    let memory_bytes = u128::from(memory.totalram) * u128::from(memory.mem_unit);

    let mut options = vec![
        format!("--name={}", container.name),
        format!("--label=lote.node={}", container.directory.display()),
        // This is the usual size on a machine; podman's own is 64 MB.
        format!("--shm-size={}", memory_bytes / 2),
        format!("--volume={}:{AZURE_ROOT}:nosuid,nodev", container.root().display()),
        format!("--volume={}:{TRUST_MOUNT_POINT}:ro", container.trust_folder().display()),
    ];
    options.extend(container.shares.iter().map(|share| mounts::volume_option(share, true)));
    for range in container.id_map() {
        options.extend([format!("--uidmap={range}"), format!("--gidmap={range}")]);
    }

    let mut arguments = vec!["create"];
    arguments.extend(CREATE_OPTIONS);
    arguments.extend(options.iter().map(String::as_str));
    arguments.extend(["--", &container.system.image, "-c", IDLE_SCRIPT, &container.name]);

    match podman::call(&arguments) {
        // An earlier worker may have begun to create the container just before it was killed.
        Err(error) if inspect(container)?.0 == ContainerState::Missing => Err(error),
        _ => Ok(()),
    }
}

fn find_missing_ids(host: &HostContext) -> Option<String> {
    let user = &host.user;
    let lacks_ids = || match podman::call(&["unshare", "cat", "/proc/self/uid_map"]) {
        Ok(map) => !user_namespace::covers(&map, &(0..BLOCK_SIZE)),
        Err(error) => error.to_string().contains("newuidmap"),
    };
    (!geteuid().is_root() && lacks_ids()).then(|| {
        format!(
            "{user} needs the package uidmap, and {BLOCK_SIZE} subordinate ids in /etc/subuid and \
             /etc/subgid; add them, run `podman system migrate`, and reboot the node"
        )
    })
}

/// Explains a failed start by something that the operator has to add, if anything is missing.
fn find_missing(host: &HostContext, container: &SystemContainer) -> Option<String> {
    if let Some(advice) = find_missing_ids(host) {
        return Some(advice);
    }

    let user = &host.user;
    let image = &container.system.image;
    let store = podman::describe_store().ok()?;
    (!podman::has_image(image).ok()?).then(|| {
        format!(
            "podman has no image `{image}`; build or pull it as {user}, and reboot the node, or \
             correct --node-image and reimage the node ({store})"
        )
    })
}

/// A container's state in podman's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ContainerState {
    Missing,
    Stopped,
    Running,
}

fn inspect(container: &SystemContainer) -> io::Result<(ContainerState, Option<SystemProcess>)> {
    let filter = format!("--filter=name={}", container.name);
    let pid = podman::call(&["ps", "--all", "--sync", &filter, "--format={{.Pid}}"])?;
    if pid.is_empty() {
        return Ok((ContainerState::Missing, None));
    }

    Ok(match pid.parse().map_err(io::Error::other)? {
        0 => (ContainerState::Stopped, None),
        pid => (ContainerState::Running, find_process(container, pid)),
    })
}

/// A recorded process id may belong to another process by now, so the arguments have to match.
fn find_process(container: &SystemContainer, pid: u32) -> Option<SystemProcess> {
    let process = SystemProcess::find(pid)?;
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    arguments.ends_with(&format!("{IDLE_SCRIPT}\0{}\0", container.name)).then_some(process)
}

/// Ends the container's process, which `podman stop` cannot do without a control group. If podman's
/// monitor process was killed, the state stays `Running`, and podman cannot start it again.
fn stop(container: &SystemContainer) -> io::Result<ContainerState> {
    for _ in 0..EXIT_POLLS_MAX {
        let (state, process) = inspect(container)?;
        if state != ContainerState::Running {
            return Ok(state);
        }

        if let Some(process) = process {
            wait_for_services(process);
            process.kill();
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(ContainerState::Running)
}

fn wait_for_services(process: SystemProcess) {
    for _ in 0..SERVICES_POLLS_MAX {
        if !process.has_neighbours() {
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn delete(container: &SystemContainer) -> io::Result<()> {
    // If podman has lost track of the container, the first call only corrects its state.
    let call = || podman::call(&["rm", "--force", "--ignore", &container.name]);
    call().or_else(|_| call()).map(drop)
}

/// Removes a node's system, if it has one, and lets the worker delete the node's directory.
pub(crate) fn remove(directory: &Path) {
    let removed = with_container(directory, |container| {
        if container.process.is_none() && podman::program().is_err() {
            return Ok(());
        }

        stop(&container)?;
        delete(&container)?;
        match container.first_id {
            Some(first) => IdBlocks::open()?.release(directory, first),
            None => podman::reclaim_files(directory),
        }
    });

    if let Err(error) = removed {
        tracing::error!(
            %error,
            "could not remove a node's container; find it with `podman ps --all --filter \
             label=lote.node={}`",
            directory.display()
        );
    }

    if podman::is_rootless()
        && directory.join(IDS_FOLDER).exists()
        && let Err(error) = podman::reclaim_files(directory)
    {
        let directory = directory.display();
        tracing::warn!(%directory, %error, "could not take over the files of a node's containers");
    }
}

/// Removes the systems of all nodes of a stopped cluster, before its data folder is deleted.
pub fn remove_all(data_dir: &Path) {
    node_directories(data_dir).iter().for_each(|directory| remove(directory));
}

/// Stops the systems of a worker that has ended its tasks. Their files stay.
pub(crate) fn stop_all(data_dir: &Path) {
    for directory in node_directories(data_dir) {
        let found = with_container(&directory, |container| {
            Ok(container.process.and_then(|process| find_process(&container, process.pid)))
        });
        match found.map(Option::flatten) {
            Ok(Some(process)) => process.kill(),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "could not stop a node's container"),
        }
    }
}
