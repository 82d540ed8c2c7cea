//! Tasks in containers (`pools-and-nodes.md` §14): wraps the command in a call of the host's
//! runtime, podman or docker.
//!
//! The keeper starts the runtime like any task, and the runtime forwards signals. The runtime's
//! child processes have the attempt's marker variable in their environment, so the keeper finds and
//! ends them all. The file to which the runtime writes the container's id shows whether a container
//! was created at all.

mod azure_paths;
mod ca_bundle;
mod docker_settings;
mod gpus;
mod image_script;
mod image_user;
mod options;
pub mod orphans;
mod reserved_ports;

use super::registry_auth::{
    AUTH_FILE, docker_config_dir, prepare_private_path, write_auth_file, write_private,
};
use crate::disk::layout::{NodeLayout, TaskLayout};
use crate::machine::container_runtime::{RUNTIME_VARIABLES, runtime, runtime_environment};
use crate::machine::podman;
use crate::users::TaskUsers;
pub use ca_bundle::CaBundlePaths;
use docker_settings::{docker_hub, mount_sources, working_directory};
pub use gpus::GpuAccess;
use image_script::{ImageScript, ImageStep};
use lote_azure_proxy::client_settings::TrustFiles;
use lote_keeper::MARKER;
use lote_keeper::protocol::wire::UnixCredentials;
use lote_types::model::{Container, FailureInfo, Mount, MountSource, NO_RUNTIME, Registry};
pub(super) use options::has_host_network;
use options::{HostTraits, confine, option_values, split_and_expand, take_options};
pub use reserved_ports::ReservedPorts;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The exit code of a runtime that could not create the container.
const RUNTIME_FAILED: i32 = 125;
/// The runtime's exit code for a command that cannot be started, but also for a missing GPU.
const START_FAILED: i32 = 126;
const NO_RUNTIME_MESSAGE: &str = "neither podman nor docker is installed on the node's machine";
/// The environment variable that names the directory shared by a task's nodes.
const SHARED_VARIABLE: &str = "AZ_BATCH_TASK_SHARED_DIR";
/// The path, inside every container of a task, of the directory shared by the task's nodes.
const SHARED_MOUNT_POINT: &str = "/mnt/batch/task-shared";
/// Environment variables that point to directories of the job's other tasks; those directories are
/// mounted too.
const JOB_DIRECTORY_VARIABLES: [&str; 2] = [SHARED_VARIABLE, "AZ_BATCH_JOB_PREP_DIR"];
/// The default mounts of an untrusted container. Each node directory is mounted separately;
/// otherwise root in the container could replace a directory with a symlink, and the worker would
/// follow it.
const DEFAULT_MOUNTS: [Mount; 6] = [
    Mount { source: MountSource::Task, read_only: false },
    Mount { source: MountSource::Shared, read_only: false },
    Mount { source: MountSource::Startup, read_only: true },
    Mount { source: MountSource::VfsMounts, read_only: true },
    Mount { source: MountSource::JobPrep, read_only: true },
    Mount { source: MountSource::Applications, read_only: true },
];
/// A script that runs the coordination command, creates the marker file `$0`, and then sleeps to
/// keep the container alive. It sleeps because a container's first process cannot suspend itself,
/// as the shell in `coordination` does.
const KEEP_ALIVE_SCRIPT: &str = r#"trap 'exit 143' TERM; "$@" || exit; : > "$0" || exit; while :; do sleep 86400 & wait $!; done"#;
/// The folder next to a node's root with the ids of containers. The first container creates it.
pub(crate) const IDS_FOLDER: &str = "containers";
/// The folder next to a node's root with what has been found out about images.
pub(crate) const IMAGES_FOLDER: &str = "images";
/// The maximum number of bytes to read from a container's id file.
const ID_BYTES_MAX: u64 = 1_000;

/// Returns the container runtime's name, which the host reports as a label.
pub(crate) fn runtime_name() -> String {
    let name = runtime().and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
    name.unwrap_or_else(|| NO_RUNTIME.to_owned())
}

/// Fails if this host has no runtime.
pub fn check() -> Result<(), FailureInfo> {
    runtime()
        .map(drop)
        .ok_or_else(|| FailureInfo::user("ContainerInvalidSettings", NO_RUNTIME_MESSAGE))
}

/// The role of a command that runs in a container: a whole task, or one phase of a multi-node task.
#[derive(Debug, Clone, Copy)]
pub enum ContainerRole<'a> {
    /// The whole task; the container ends with the command.
    Alone,
    /// The coordination command of a multi-node task. It creates this marker file on success, and
    /// the container keeps running.
    Coordinates(&'a Path),
    /// The command that follows the coordination command, in the same container.
    Follows,
}

/// The paths and the label that a container needs.
#[derive(Debug, Clone, Copy)]
pub struct ContainerPaths<'a> {
    pub node: &'a NodeLayout,
    pub directories: &'a TaskLayout,
    /// The attempt's private directory, created if the runtime needs secrets; tasks cannot see it.
    pub private: &'a Path,
    /// The file to which the runtime writes the container's id, also hidden from tasks; all
    /// commands of a task share it.
    pub id: &'a Path,
    /// The container label that identifies the container for later look-ups.
    pub label: &'a str,
    /// See [`orphans::note_boot`].
    pub boot: &'a str,
    /// The locations of the trusted CA lists; `None` if the cluster has no certificate to verify.
    pub authorities: Option<CaBundlePaths<'a>>,
    /// The mount points of the pool's shares that the container may use.
    pub shares: &'a BTreeSet<PathBuf>,
}

impl ContainerPaths<'_> {
    /// Whether `path` is a sibling of this task's directory: a task directory of the same job,
    /// which no symlink can redirect.
    fn belongs_to_job(&self, path: &Path) -> bool {
        let task_dir = &self.directories.directory;
        let is_task = task_dir.starts_with(self.node.root.join("workitems"));
        is_task && path.parent() == task_dir.parent() && path.file_name().is_some()
    }
}

/// A container's memory limit and cores, if its task asked for them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceLimits {
    pub memory_mib: u64,
    /// The size of `/dev/shm`, unless the user's options set that up; `None` for the runtime's.
    pub shared_memory_mib: Option<u64>,
    pub cores: Vec<u32>,
    /// The GPUs that the container may use; `None` leaves the choice to the user's container
    /// options.
    pub gpus: Option<GpuAccess>,
    /// The group with access to the job's directories, if it differs from the pool's group.
    pub job_group: Option<u32>,
}

impl ResourceLimits {
    /// Returns the runtime options that enforce these limits, and removes conflicting options from
    /// `user_options`.
    fn options(
        &self,
        host: HostTraits,
        user_options: &mut Vec<String>,
    ) -> Result<Vec<String>, String> {
        let gpus = self
            .gpus
            .as_ref()
            .map(|gpus| gpus.replace(user_options, host.is_podman))
            .transpose()?;
        take_options(user_options, &["--memory", "-m"], |_| self.memory_mib > 0);
        take_options(user_options, &["--cpuset-cpus"], |_| !self.cores.is_empty());

        let gpu_groups = self.gpus.iter().flat_map(|gpus| &gpus.groups);
        let groups =
            self.job_group.iter().chain(gpu_groups).map(|group| format!("--group-add={group}"));

        let cores: Vec<String> = self.cores.iter().map(u32::to_string).collect();
        let memory = (self.memory_mib > 0).then(|| format!("--memory={}m", self.memory_mib));
        let has_own_shared_memory =
            !option_values(user_options, &["--shm-size", "--ipc"]).is_empty();
        let shared_memory = match self.shared_memory_mib {
            Some(mib) if !has_own_shared_memory => Some(format!("--shm-size={mib}m")),
            _ => None,
        };
        // Without this option the container inherits the cores of the process that starts it,
        // unless the runtime overrides them.
        let cores = (host.has_cores && !cores.is_empty())
            .then(|| format!("--cpuset-cpus={}", cores.join(",")));

        Ok(memory
            .into_iter()
            .chain(shared_memory)
            .chain(cores)
            .chain(groups)
            .chain(gpus.into_iter().flatten())
            .collect())
    }
}

/// The privileges that a container may have on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerTrust {
    /// The container may use everything that the runtime allows the worker's user.
    Full,
    /// As `Full`, and the container also joins this Unix group, which has access to the task's
    /// directories.
    Member(u32),
    /// The container only gets membership of this group: the runtime runs as root, and the
    /// container must not gain root on the host.
    OnlyMember(u32),
}

impl ContainerTrust {
    pub fn new(users: TaskUsers, group: u32) -> ContainerTrust {
        match users {
            TaskUsers::Worker => ContainerTrust::Full,
            TaskUsers::Machine => ContainerTrust::Member(group),
            TaskUsers::Own | TaskUsers::People => ContainerTrust::OnlyMember(group),
        }
    }

    /// Returns the runtime's working directory: `/` if it runs as root, so that it cannot mistake a
    /// task's file for a host device.
    pub fn directory(self, working: PathBuf) -> PathBuf {
        match self {
            ContainerTrust::Full | ContainerTrust::Member(_) => working,
            ContainerTrust::OnlyMember(_) => PathBuf::from("/"),
        }
    }
}

/// What a container may do and use on this machine.
#[derive(Clone, Copy)]
pub(crate) struct Confinement<'a> {
    pub trust: ContainerTrust,
    pub limits: &'a ResourceLimits,
    /// The user that the task would have outside a container; `None` for the worker's.
    pub task_user: Option<UnixCredentials>,
    pub reserved_ports: ReservedPorts,
}

const ATTEMPT_LABEL: &str = "lote.attempt";
/// A script that removes all containers with a label; `$0` is the runtime, `$1` the label.
const REMOVE_SCRIPT: &str = r#"ids=$("$0" ps --all --quiet --filter "label=$1") && [ -z "$ids" ] || exec "$0" rm --force --volumes $ids"#;
/// Returns the command and environment that remove the containers with `label`, for when the
/// runtime was killed before cleaning up. Docker's containers would keep running, as children of
/// its daemon; podman's would stay listed for ever.
pub fn remove(label: &str) -> (Vec<String>, Vec<(String, String)>) {
    remove_labelled(ATTEMPT_LABEL, label)
}

fn remove_labelled(name: &str, value: &str) -> (Vec<String>, Vec<(String, String)>) {
    let Some(runtime) = runtime() else { return Default::default() };
    let script = ["timeout", "30", "/bin/sh", "-c", REMOVE_SCRIPT].map(str::to_owned);
    let command =
        script.into_iter().chain([path_to_string(runtime), format!("{name}={value}")]).collect();
    (command, runtime_environment().into_iter().collect())
}

/// The command that runs `arguments` in the container, and the environment for the runtime itself.
/// `proxy` is set if the task has a proxy for Azure's host names.
pub(crate) fn runtime_command(
    container: &Container,
    arguments: Vec<String>,
    mut environment: BTreeMap<String, String>,
    role: ContainerRole,
    paths: ContainerPaths,
    confinement: Confinement,
    proxy: Option<&TrustFiles>,
) -> Result<(Vec<String>, BTreeMap<String, String>), String> {
    let runtime = runtime().ok_or(NO_RUNTIME_MESSAGE)?;
    let trust = confinement.trust;

    // The leader normally sets these variables, but a user could too: keep them only if they point
    // to this job's directories.
    environment.retain(|name, value| {
        !JOB_DIRECTORY_VARIABLES.contains(&name.as_str()) || paths.belongs_to_job(Path::new(value))
    });

    let mut options = split_and_expand(&container.settings.run_options, &environment)?;
    azure_paths::redirect_sources(&mut options, &paths.node.root);

    let mounted = node_volumes(container.mounts.as_deref(), trust, &mut environment, paths.node);
    let mut volumes: Vec<String> =
        mounted.iter().flat_map(|volume| volume.option(&volume.directory)).collect();
    if container.mounts.is_none() {
        volumes.extend(azure_paths::volume_options(&mounted, &paths.node.root, &options));
    }
    if environment.contains_key("AZ_BATCH_NODE_MOUNTS_DIR") {
        volumes.extend(share_options(runtime, paths.shares, &options));
    }
    if let Some(shared) = environment.get_mut(SHARED_VARIABLE) {
        volumes.extend(["--volume".to_owned(), format!("{shared}:{SHARED_MOUNT_POINT}")]);
        SHARED_MOUNT_POINT.clone_into(shared);
    }

    let (variables, environment) = pass_variables(environment, paths.private, trust)?;
    let command = match role {
        ContainerRole::Follows => exec_command(runtime, paths.id, variables, arguments)?,
        ContainerRole::Alone | ContainerRole::Coordinates(_) => {
            let new_container = NewContainer {
                runtime,
                container,
                role,
                paths,
                confinement,
                proxy,
                volumes,
                variables,
            };
            new_container.run_command(options, arguments)?
        }
    };
    Ok((command, environment))
}

/// Returns the options that mount `shares`, except where the user's own options mount something,
/// because a runtime refuses two mounts at one path.
fn share_options(
    runtime: &Path,
    shares: &BTreeSet<PathBuf>,
    user_options: &[String],
) -> Vec<String> {
    let targets = azure_paths::mount_targets(user_options.to_vec());
    shares
        .iter()
        .filter(|share| !targets.iter().any(|target| share.as_path() == Path::new(target)))
        .map(|share| super::mounts::volume_option(share, HostTraits::detect(runtime).is_podman))
        .collect()
}

/// Returns the command that runs `arguments` in the container of the coordination command.
fn exec_command(
    runtime: &Path,
    id_path: &Path,
    variables: Vec<String>,
    arguments: Vec<String>,
) -> Result<Vec<String>, String> {
    let id =
        id(id_path).ok_or("the container that ran the coordination command no longer exists")?;

    let mut command = vec![path_to_string(runtime), "exec".to_owned()];
    command.extend(variables);
    command.push(id);
    command.extend(arguments);
    Ok(command)
}

/// A container that the runtime is to create.
struct NewContainer<'a> {
    runtime: &'a Path,
    container: &'a Container,
    role: ContainerRole<'a>,
    paths: ContainerPaths<'a>,
    confinement: Confinement<'a>,
    proxy: Option<&'a TrustFiles>,
    /// The options that mount the node's directories.
    volumes: Vec<String>,
    /// The options that pass the task's variables.
    variables: Vec<String>,
}

impl NewContainer<'_> {
    /// Returns the command that creates the container and runs `arguments` in it. Also prepares the
    /// private files that the command names. `options` are the user's.
    fn run_command(
        self,
        mut options: Vec<String>,
        arguments: Vec<String>,
    ) -> Result<Vec<String>, String> {
        let paths = self.paths;
        let settings = &self.container.settings;
        let host = HostTraits::detect(self.runtime);
        let Confinement { trust, limits, task_user, reserved_ports } = self.confinement;

        let limit_options = limits.options(host, &mut options)?;
        let confined_options = confine(options, trust, host)?;
        if host.is_podman {
            mount_sources::create(&confined_options, paths, task_user, limits.job_group.as_slice());
        }

        let pull_options = image_script::pull_options(&confined_options);
        let tries_hub = host.is_podman && docker_hub::may_have_image(self.container, &pull_options);
        let registries = if tries_hub {
            &docker_hub::logins(self.container)
        } else {
            &self.container.registries
        };
        let access = registry_access(registries, paths.private, host)?;
        let pull_options = [access.login.as_slice(), &pull_options].concat();

        let labels = [
            format!("--label={ATTEMPT_LABEL}={}", paths.label),
            format!("--label={}={}", orphans::BOOT_LABEL, paths.boot),
        ];
        let mut words = [&labels[..], access.login.as_slice()].concat();
        words.extend(self.task_options()?);
        words.extend(limit_options);
        // A job has a group of its own if it is a user's, or if the worker serves a lab.
        let reserved_ports =
            if limits.job_group.is_some() { ReservedPorts::Denied } else { reserved_ports };
        words.extend(reserved_ports.options(&confined_options));
        words.extend_from_slice(&confined_options);

        let mut steps = self.image_steps(&confined_options, host);
        if host.is_podman {
            let images = paths.node.root.with_file_name(IMAGES_FOLDER);
            steps.extend(working_directory::step(&words, &labels, &images));
        }
        let script = ImageScript {
            runtime: [path_to_string(self.runtime)].into_iter().chain(access.config).collect(),
            image: &settings.image,
            create_options: [&labels[..], &pull_options].concat(),
            steps,
        };

        let (entry_options, entry_arguments) = entry_point(self.role);
        let image_and_arguments =
            [vec![settings.image.clone()], entry_arguments, arguments].concat();
        words.extend(entry_options);
        // Without `--`, a final user option that lacks its value would consume the image's name.
        words.push("--".to_owned());
        words.extend_from_slice(&image_and_arguments);

        let command = script.command(words);
        if !tries_hub {
            return Ok(command);
        }
        let image_index = command.len() - image_and_arguments.len();
        Ok(docker_hub::wrap(self.runtime, command, image_index, pull_options))
    }

    /// Returns the options for the task's files and variables, which the user's may override.
    fn task_options(&self) -> Result<Vec<String>, String> {
        let paths = self.paths;

        // Remove any old id file, because runtimes refuse to overwrite it.
        prepare_private_path(paths.id).map_err(|error| {
            format!("could not prepare the file for the container's id: {error}")
        })?;
        let mut words = vec!["--rm".to_owned(), "--cidfile".to_owned(), path_to_string(paths.id)];

        if paths.authorities.is_some() {
            words.extend(ca_bundle::prepare(paths.private).map_err(|error| {
                format!("could not prepare the container's CA certificates: {error}")
            })?);
        }
        words.extend_from_slice(&self.volumes);
        if !self.container.settings.in_image_directory {
            words.extend(["--workdir".to_owned(), path_to_string(&paths.directories.working())]);
        }
        words.extend_from_slice(&self.variables);
        Ok(words)
    }

    fn image_steps(&self, confined_options: &[String], host: HostTraits) -> Vec<ImageStep> {
        let private_dir = self.paths.private;

        let mut steps = Vec::new();
        if let Some(authorities) = self.paths.authorities {
            steps.push(ca_bundle::bundle_step(authorities, private_dir, host.is_podman));
            if let Some(proxy) = self.proxy {
                steps.push(ca_bundle::proxy_step(proxy, private_dir, confined_options));
            }
        }
        if podman::is_rootless() {
            steps.push(image_user::step(self.paths, confined_options));
        }
        steps
    }
}

/// The runtime's options for access to the image.
#[derive(Debug, Default)]
struct RegistryAccess {
    /// Docker's `--config`.
    config: Option<String>,
    /// Podman's `--authfile`.
    login: Option<String>,
}

/// Writes the logins for the container's registries, and returns the options that point the runtime
/// to them.
fn registry_access(
    registries: &[Registry],
    private_dir: &Path,
    host: HostTraits,
) -> Result<RegistryAccess, String> {
    let login = write_auth_file(registries, private_dir, docker_config_dir().as_deref())
        .map_err(|error| format!("could not save the registry login: {error}"))?;

    let mut access = RegistryAccess::default();
    match login {
        Some(directory) if host.is_podman => {
            access.login = Some(format!("--authfile={}", directory.join(AUTH_FILE).display()));
        }
        Some(directory) => access.config = Some(format!("--config={}", directory.display())),
        None => {}
    }
    Ok(access)
}

/// Returns the options and the first arguments that keep a coordination command's container alive.
fn entry_point(role: ContainerRole) -> (Vec<String>, Vec<String>) {
    let ContainerRole::Coordinates(marker) = role else { return Default::default() };

    let mounted = marker.parent().map(path_to_string).unwrap_or_default();
    let options = ["--volume", &format!("{mounted}:{mounted}"), "--entrypoint", "/bin/sh"];
    let arguments = ["-c", KEEP_ALIVE_SCRIPT, &path_to_string(marker)];
    (options.map(str::to_owned).into(), arguments.map(str::to_owned).into())
}

/// Returns the options that pass these variables to a container, and the runtime's environment. The
/// values go through that environment, so that no process list shows them. Variables that could
/// affect the runtime itself, or that a shell would lose, go through a file instead.
fn pass_variables(
    variables: BTreeMap<String, String>,
    private_dir: &Path,
    trust: ContainerTrust,
) -> Result<(Vec<String>, BTreeMap<String, String>), String> {
    let mut environment = runtime_environment();
    let mut options = vec!["--env".to_owned(), MARKER.to_owned()];
    let mut env_file = String::new();

    for (name, value) in variables {
        let is_trusted =
            !matches!(trust, ContainerTrust::OnlyMember(_)) || name.starts_with("AZ_BATCH_");
        let affects_runtime = name == "PATH" || RUNTIME_VARIABLES.contains(&name.as_str());
        let fits_file = !value.contains('\n') && !name.contains(char::is_whitespace);
        let prefers_file = fits_file && !image_script::keeps_variable(&name);
        if is_trusted && !affects_runtime && !prefers_file {
            options.extend(["--env".to_owned(), name.clone()]);
            environment.insert(name, value);
        } else if value.contains('\n') {
            return Err(format!(
                "the value of the variable `{name}` has several lines, so it cannot be passed to a \
                 container on this machine; put the value in a file instead"
            ));
        } else {
            env_file.push_str(&format!("{name}={value}\n"));
        }
    }

    if !env_file.is_empty() {
        let path = private_dir.join("variables");
        write_private(&path, &env_file).map_err(|error| {
            format!("could not pass the environment variables to the container: {error}")
        })?;
        options.extend(["--env-file".to_owned(), path_to_string(&path)]);
    }

    Ok((options, environment))
}

fn path_to_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// A directory of the node that a container gets.
struct NodeVolume {
    directory: PathBuf,
    read_only: bool,
}

impl NodeVolume {
    /// Returns the option that mounts the directory at `target`.
    fn option(&self, target: &Path) -> [String; 2] {
        let rights = if self.read_only { ":ro" } else { "" };
        let volume = format!("{}:{}{rights}", self.directory.display(), target.display());
        ["--volume".to_owned(), volume]
    }
}

/// Returns the node directories to mount. Removes the variables that name any other directory.
fn node_volumes(
    mounts: Option<&[Mount]>,
    trust: ContainerTrust,
    environment: &mut BTreeMap<String, String>,
    node: &NodeLayout,
) -> Vec<NodeVolume> {
    let mounts = match (mounts, trust) {
        (Some(mounts), _) => {
            environment.remove("AZ_BATCH_NODE_ROOT_DIR");
            mounts
        }
        (None, ContainerTrust::OnlyMember(_)) => &DEFAULT_MOUNTS,
        (None, ContainerTrust::Full | ContainerTrust::Member(_)) => {
            return vec![NodeVolume { directory: node.root.clone(), read_only: false }];
        }
    };

    let mut volumes = Vec::new();
    let is_task_dir_mounted = mounts.iter().any(|mount| mount.source == MountSource::Task);
    let task_dir = environment.get("AZ_BATCH_TASK_DIR").filter(|_| is_task_dir_mounted).cloned();

    for source in MountSource::ALL {
        let (names, directory) = match source {
            MountSource::Shared => (&["AZ_BATCH_NODE_SHARED_DIR"][..], None),
            MountSource::Startup => {
                (&["AZ_BATCH_NODE_STARTUP_DIR", "AZ_BATCH_NODE_STARTUP_WORKING_DIR"][..], None)
            }
            MountSource::VfsMounts => (&["AZ_BATCH_NODE_MOUNTS_DIR"][..], None),
            MountSource::Task => (
                &["AZ_BATCH_TASK_DIR", "AZ_BATCH_TASK_WORKING_DIR", "AZ_BATCH_TASK_SHARED_DIR"][..],
                None,
            ),
            MountSource::JobPrep => {
                (&["AZ_BATCH_JOB_PREP_DIR", "AZ_BATCH_JOB_PREP_WORKING_DIR"][..], None)
            }
            MountSource::Applications => {
                (&[][..], Some(path_to_string(&node.root.join("applications"))))
            }
        };

        let directory = directory.or_else(|| environment.get(*names.first()?).cloned());
        match (mounts.iter().find(|mount| mount.source == source), directory) {
            // For a start task or preparation task, this directory is already mounted as its task
            // directory.
            (Some(_), Some(directory))
                if source != MountSource::Task && task_dir.as_ref() == Some(&directory) => {}
            (Some(mount), Some(directory)) => {
                volumes
                    .push(NodeVolume { directory: directory.into(), read_only: mount.read_only });
            }
            // A job without a preparation task has no preparation directory.
            (Some(_), None) => {}
            (None, _) => environment.retain(|name, _| {
                let is_package_variable = source == MountSource::Applications
                    && name.starts_with("AZ_BATCH_APP_PACKAGE_");
                !is_package_variable && !names.contains(&name.as_str())
            }),
        }
    }

    volumes
}

/// Returns the failure if the runtime ended before it created a container. `id_path` is the
/// container's id file; see [`ContainerPaths`].
pub fn failure(exit_code: i32, stderr_tail: &str, id_path: &Path) -> Option<FailureInfo> {
    // Podman looks for the GPUs only after it has created the container.
    let lacks_gpu = exit_code == START_FAILED && stderr_tail.contains("nvidia.com/gpu");
    if !lacks_gpu && (exit_code != RUNTIME_FAILED || id_path.exists()) {
        return None;
    }

    // Newer runtimes remove the id file with the container, so only an error message shows that
    // such a runtime failed.
    let is_runtime_error = |line: &str| line.starts_with("Error: ") || line.starts_with("docker: ");
    if !stderr_tail.lines().any(is_runtime_error) {
        return None;
    }

    let mut message = format!("the container could not be created: {}", stderr_tail.trim());
    if let Some(remedy) = docker_settings::remedy(stderr_tail) {
        message += &format!(". {remedy}");
    }

    let mentions_any = |phrases: &[&str]| phrases.iter().any(|phrase| stderr_tail.contains(phrase));
    Some(
        if mentions_any(&[
            "nvidia.com/gpu",
            "unknown flag",
            "unknown shorthand flag",
            "invalid argument",
            "invalid reference format",
            // The source of a mount is missing, in the words of podman and of docker.
            "statfs ",
            "bind source path does not exist",
        ]) {
            FailureInfo::user("ContainerInvalidSettings", message)
        } else if mentions_any(&["Cannot connect to the Docker daemon", "no space left on device"])
        {
            FailureInfo::server("ContainerMiscError", message)
        } else {
            FailureInfo::user("ContainerInvalidImage", message)
        },
    )
}

/// Reads the container's id from its id file (see [`ContainerPaths`]); `None` until the runtime has
/// written it.
pub fn id(path: &Path) -> Option<String> {
    let written = read_untrusted(path, ID_BYTES_MAX).ok()?;
    Some(written.trim().to_owned()).filter(|id| !id.is_empty())
}

/// Reads the first `limit` bytes of a file that another user may have created. Refuses symlinks,
/// and pipes (which would block).
fn read_untrusted(path: &Path, limit: u64) -> io::Result<String> {
    let mut text = Vec::new();
    open_regular_file(path)?.take(limit).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn open_regular_file(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::InvalidInput.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::DEFAULT_PATH;

    fn volume_options(
        mounts: Option<&[Mount]>,
        trust: ContainerTrust,
        environment: &mut BTreeMap<String, String>,
        node: &NodeLayout,
    ) -> Vec<String> {
        let volumes = node_volumes(mounts, trust, environment, node);
        volumes.iter().flat_map(|volume| volume.option(&volume.directory)).collect()
    }

    #[test]
    fn what_is_not_mounted_is_not_named() {
        let node = NodeLayout::new("/r".into());
        let all = [
            ("AZ_BATCH_APP_PACKAGE_a", "/r/applications/a"),
            ("AZ_BATCH_JOB_ID", "j"),
            ("AZ_BATCH_NODE_ROOT_DIR", "/r"),
            ("AZ_BATCH_NODE_SHARED_DIR", "/r/shared"),
            ("AZ_BATCH_TASK_DIR", "/r/t"),
            ("AZ_BATCH_TASK_WORKING_DIR", "/r/t/wd"),
        ];
        let all: BTreeMap<String, String> =
            all.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let check = |mounts: Option<&[Mount]>, options: &str, names: &str| {
            let mut left = all.clone();
            assert_eq!(
                volume_options(mounts, ContainerTrust::Full, &mut left, &node).join(" "),
                options
            );
            let left: Vec<&str> =
                left.keys().filter_map(|name| name.strip_prefix("AZ_BATCH_")).collect();
            assert_eq!(left.join(" "), names);
        };
        let mount = |source, read_only| Mount { source, read_only };
        let names = "APP_PACKAGE_a JOB_ID NODE_ROOT_DIR NODE_SHARED_DIR TASK_DIR TASK_WORKING_DIR";
        check(None, "--volume /r:/r", names);
        check(Some(&[]), "", "JOB_ID");
        let only = ContainerTrust::OnlyMember(7);
        let confined = volume_options(None, only, &mut all.clone(), &node).join(" ");
        let expected = "--volume /r/shared:/r/shared --volume /r/t:/r/t --volume \
                        /r/applications:/r/applications:ro";
        assert_eq!(confined, expected);
        let mut of_start = all.clone();
        of_start.insert("AZ_BATCH_NODE_STARTUP_DIR".to_owned(), "/r/t".to_owned());
        assert_eq!(volume_options(None, only, &mut of_start.clone(), &node).join(" "), expected);
        let startup = [mount(MountSource::Startup, true)];
        assert_eq!(
            volume_options(Some(&startup), only, &mut of_start, &node).join(" "),
            "--volume /r/t:/r/t:ro"
        );
        let some = [mount(MountSource::Applications, true), mount(MountSource::JobPrep, false)];
        check(Some(&some), "--volume /r/applications:/r/applications:ro", "APP_PACKAGE_a JOB_ID");
        let task = [mount(MountSource::Task, false)];
        check(Some(&task), "--volume /r/t:/r/t", "JOB_ID TASK_DIR TASK_WORKING_DIR");
    }

    #[test]
    fn variables_mean_nothing_to_a_runtime_that_is_root() {
        let folder = tempfile::tempdir().unwrap();
        let all = [("AZ_BATCH_JOB_ID", "j"), ("LD_PRELOAD", "/evil.so"), ("PATH", "/mine")];
        let all =
            || all.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let file = folder.path().join("variables");
        let only = ContainerTrust::OnlyMember(7);
        for (trust, in_file) in
            [(only, "LD_PRELOAD=/evil.so\nPATH=/mine\n"), (ContainerTrust::Full, "PATH=/mine\n")]
        {
            let (options, environment) = pass_variables(all(), folder.path(), trust).unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), in_file);
            assert!(options.ends_with(&["--env-file".to_owned(), path_to_string(&file)]));
            assert_eq!(environment.contains_key("LD_PRELOAD"), trust == ContainerTrust::Full);
            assert_eq!(
                (&*environment["PATH"], &*environment["AZ_BATCH_JOB_ID"]),
                (DEFAULT_PATH, "j")
            );
        }
        let lines = BTreeMap::from([("KEY".to_owned(), "a\nb".to_owned())]);
        assert!(pass_variables(lines.clone(), folder.path(), only).is_err());
        assert!(pass_variables(lines, folder.path(), ContainerTrust::Full).is_ok());
    }

    #[test]
    fn only_a_runtime_that_made_no_container_is_to_blame() {
        let folder = tempfile::tempdir().unwrap();
        let id = folder.path().join("id");
        let found = |exit_code, said: &str| {
            failure(exit_code, said, &id).map(|failure| (failure.code, failure.message))
        };
        assert_eq!(found(1, "Error: no such image\n"), None);
        let (code, message) = found(125, "Error: no such image\n").unwrap();
        assert!(code == "ContainerInvalidImage" && message.ends_with("no such image"), "{message}");
        assert_eq!(found(125, "Error: unknown flag: --x\n").unwrap().0, "ContainerInvalidSettings");
        let (code, message) =
            found(125, "Error: unresolvable CDI devices nvidia.com/gpu=all\n").unwrap();
        assert!(code == "ContainerInvalidSettings" && message.contains("nvidia-ctk"), "{message}");
        let daemon = "docker: Cannot connect to the Docker daemon at unix:///x\n";
        assert_eq!(found(125, daemon).unwrap().0, "ContainerMiscError");
        // The program in the container may also exit with 125.
        assert_eq!(found(125, "usage: x\n"), None);
        std::fs::write(&id, "abc").unwrap();
        assert_eq!(found(125, "Error: of the program\n"), None);
    }
}
