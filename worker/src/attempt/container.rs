//! Tasks in containers (`pools-and-nodes.md` §14): wraps the command in a call of the host's
//! runtime, podman or docker.
//!
//! The keeper starts the runtime like any task, and the runtime forwards signals. The runtime's
//! child processes have the attempt's marker variable in their environment, so the keeper finds and
//! ends them all. The file to which the runtime writes the container's id shows whether a container
//! was created at all.

mod authorities;
mod gpus;
mod options;
pub mod orphans;

use super::environment::DEFAULT_PATH;
use super::login::{LOGIN_FILE, docker_settings, log_in, make_place, write_private};
use super::words::words;
use crate::disk::layout::{NodeLayout, TaskLayout};
use crate::users::TaskUsers;
pub use authorities::Authorities;
pub use gpus::GpuAccess;
use lote_keeper::MARKER;
use lote_types::model::{Container, FailureInfo, Mount, MountSource, NO_RUNTIME};
use options::{Here, confine, take};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The supported container runtimes, in order of preference: podman comes first because it needs no
/// daemon.
const RUNTIMES: [&str; 2] = ["podman", "docker"];
/// The exit code of a runtime that could not create the container.
const RUNTIME_FAILED: i32 = 125;
/// The worker's environment variables that tell a runtime where its images and settings are.
const OF_THE_RUNTIME: [&str; 9] = [
    "HOME",
    "XDG_RUNTIME_DIR",
    "CONTAINERS_CONF",
    "CONTAINERS_STORAGE_CONF",
    "DOCKER_HOST",
    "DOCKER_CONFIG",
    "DOCKER_CONTEXT",
    "DOCKER_TLS_VERIFY",
    "DOCKER_CERT_PATH",
];
const NO_RUNTIME_HERE: &str = "the node's host has neither podman nor docker";
/// The environment variable that names the directory shared by a task's nodes.
const SHARED_VARIABLE: &str = "AZ_BATCH_TASK_SHARED_DIR";
/// The path, inside every container of a task, of the directory shared by the task's nodes.
const SHARED: &str = "/mnt/batch/task-shared";
/// Environment variables that point to directories of the job's other tasks; those directories are
/// mounted too.
const OF_THE_JOB: [&str; 2] = [SHARED_VARIABLE, "AZ_BATCH_JOB_PREP_DIR"];
/// The default mounts of an untrusted container. Each node directory is mounted separately;
/// otherwise root in the container could replace a directory with a symlink, and the worker would
/// follow it.
const UNLISTED: [Mount; 6] = [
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
const STAY: &str = r#"trap 'exit 143' TERM; "$@" || exit; : > "$0" || exit; while :; do sleep 86400 & wait $!; done"#;
/// The maximum number of bytes to read from a container's id file.
const ID_MAX: u64 = 1_000;

/// Returns the path of this machine's container runtime, if one is installed.
pub fn runtime() -> Option<&'static Path> {
    static FOUND: OnceLock<Option<PathBuf>> = OnceLock::new();
    let find = || {
        let path = std::env::var_os("PATH")?;
        let folders: Vec<PathBuf> = std::env::split_paths(&path).collect();
        let candidates =
            RUNTIMES.iter().flat_map(|name| folders.iter().map(move |folder| folder.join(name)));
        candidates.into_iter().find(|path| path.is_file())
    };
    FOUND.get_or_init(find).as_deref()
}

/// Returns the container runtime's name, which the host reports as a label.
pub fn runtime_name() -> String {
    let name = runtime().and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
    name.unwrap_or_else(|| NO_RUNTIME.to_owned())
}

/// Fails if this host has no runtime.
pub fn check() -> Result<(), FailureInfo> {
    runtime()
        .map(drop)
        .ok_or_else(|| FailureInfo::user("ContainerInvalidSettings", NO_RUNTIME_HERE))
}

/// The role of a command that runs in a container: a whole task, or one phase of a multi-node task.
#[derive(Debug, Clone, Copy)]
pub enum Role<'a> {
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
    pub authorities: Option<Authorities<'a>>,
}

impl ContainerPaths<'_> {
    /// Whether `path` is a sibling of this task's directory: a task directory of the same job,
    /// which no symlink can redirect.
    fn is_of_job(&self, path: &Path) -> bool {
        let own = &self.directories.directory;
        let is_task = own.starts_with(self.node.root.join("workitems"));
        is_task && path.parent() == own.parent() && path.file_name().is_some()
    }
}

/// A container's memory limit and cores, if its task asked for them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceLimits {
    pub memory_mib: u64,
    pub cores: Vec<u32>,
    /// The GPUs that the container may use; `None` leaves the choice to the user's container
    /// options.
    pub gpus: Option<GpuAccess>,
    /// The group with access to the job's directories, if it differs from the pool's group.
    pub job_group: Option<u32>,
}

impl ResourceLimits {
    /// Returns the runtime options that enforce these limits, and removes conflicting user options
    /// from `own`.
    fn options(&self, here: Here, own: &mut Vec<String>) -> Result<Vec<String>, String> {
        let gpus = self.gpus.as_ref().map(|gpus| gpus.replace(own, here.is_podman)).transpose()?;
        take(own, &["--memory", "-m"], |_| self.memory_mib > 0);
        take(own, &["--cpuset-cpus"], |_| !self.cores.is_empty());

        let of_gpus = self.gpus.iter().flat_map(|gpus| &gpus.groups);
        let groups =
            self.job_group.iter().chain(of_gpus).map(|group| format!("--group-add={group}"));

        let cores: Vec<String> = self.cores.iter().map(u32::to_string).collect();
        let memory = (self.memory_mib > 0).then(|| format!("--memory={}m", self.memory_mib));
        // Without this option the container inherits the cores of the process that starts it,
        // unless the runtime overrides them.
        let cores = (here.has_cores && !cores.is_empty())
            .then(|| format!("--cpuset-cpus={}", cores.join(",")));

        Ok(memory
            .into_iter()
            .chain(cores)
            .chain(groups)
            .chain(gpus.into_iter().flatten())
            .collect())
    }
}

/// The privileges that a container may have on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// The container may use everything that the runtime allows the worker's user.
    Full,
    /// As `Full`, and the container also joins this Unix group, which has access to the task's
    /// directories.
    Member(u32),
    /// The container only gets membership of this group: the runtime runs as root, and the
    /// container must not gain root on the host.
    OnlyMember(u32),
}

impl Trust {
    pub fn new(users: TaskUsers, group: u32) -> Trust {
        match users {
            TaskUsers::Worker => Trust::Full,
            TaskUsers::Machine => Trust::Member(group),
            TaskUsers::Own | TaskUsers::People => Trust::OnlyMember(group),
        }
    }

    /// Returns the runtime's working directory: `/` if it runs as root, so that it cannot mistake a
    /// task's file for a host device.
    pub fn directory(self, working: PathBuf) -> PathBuf {
        match self {
            Trust::Full | Trust::Member(_) => working,
            Trust::OnlyMember(_) => PathBuf::from("/"),
        }
    }
}

const LABEL: &str = "lote.attempt";
/// A script that removes all containers with a label; `$0` is the runtime, `$1` the label.
const REMOVE: &str = r#"ids=$("$0" ps --all --quiet --filter "label=$1") && [ -z "$ids" ] || exec "$0" rm --force $ids"#;
/// Returns the command and environment that remove the containers with `label`, for when the
/// runtime was killed before cleaning up. Docker's containers would keep running, as children of
/// its daemon; podman's would stay listed for ever.
pub fn remove(label: &str) -> (Vec<String>, Vec<(String, String)>) {
    remove_labelled(LABEL, label)
}

fn remove_labelled(name: &str, value: &str) -> (Vec<String>, Vec<(String, String)>) {
    let Some(runtime) = runtime() else { return Default::default() };
    let script = ["timeout", "30", "/bin/sh", "-c", REMOVE].map(str::to_owned);
    let command = script.into_iter().chain([text(runtime), format!("{name}={value}")]).collect();
    (command, of_the_runtime().into_iter().collect())
}

/// The environment that a runtime needs from the worker.
fn of_the_runtime() -> BTreeMap<String, String> {
    let of_us = OF_THE_RUNTIME
        .iter()
        .filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?)));
    of_us.chain([("PATH".to_owned(), DEFAULT_PATH.to_owned())]).collect()
}

/// The command that runs `arguments` in the container, and the environment for the runtime itself.
pub fn command(
    container: &Container,
    arguments: Vec<String>,
    mut environment: BTreeMap<String, String>,
    role: Role,
    places: ContainerPaths,
    (trust, held): (Trust, &ResourceLimits),
) -> Result<(Vec<String>, BTreeMap<String, String>), String> {
    let runtime = runtime().ok_or(NO_RUNTIME_HERE)?;

    // The leader normally sets these variables, but a user could too: keep them only if they point
    // to this job's directories.
    environment.retain(|name, value| {
        !OF_THE_JOB.contains(&name.as_str()) || places.is_of_job(Path::new(value))
    });

    let mut volumes = volumes(container.mounts.as_deref(), trust, &mut environment, places.node);
    if let Some(shared) = environment.get_mut(SHARED_VARIABLE) {
        volumes.extend(["--volume".to_owned(), format!("{shared}:{SHARED}")]);
        SHARED.clone_into(shared);
    }

    let (variables, environment) = hand_in(environment, places.private, trust)?;
    let mut command = vec![text(runtime)];
    match role {
        Role::Follows => {
            let id = id(places.id).ok_or("the container of the coordination command is gone")?;
            command.push("exec".to_owned());
            command.extend(variables);
            command.push(id);
            command.extend(arguments);
        }
        Role::Alone | Role::Coordinates(_) => {
            let login = log_in(&container.registries, places.private, docker_settings().as_deref());
            let login = login
                .map_err(|error| format!("the login for the registry cannot be kept: {error}"))?;

            let here = Here::look(runtime);
            let mut access = authorities::Access::default();
            match login {
                Some(directory) if here.is_podman => {
                    access.login = format!("--authfile={}", text(&directory.join(LOGIN_FILE)));
                }
                Some(directory) => access.config = format!("--config={}", text(directory)),
                None => {}
            }

            command.extend(Some(access.config.clone()).filter(|option| !option.is_empty()));
            command.extend(["run", "--rm", "--label"].map(str::to_owned));
            let label = format!("{LABEL}={}", places.label);
            command.push(label.clone());
            command.push(format!("--label={}={}", orphans::BOOT_LABEL, places.boot));

            // Remove any old id file, because runtimes refuse to overwrite it.
            make_place(places.id)
                .map_err(|error| format!("the container's id cannot be kept: {error}"))?;
            command.extend(["--cidfile".to_owned(), text(places.id)]);
            command.extend(Some(access.login.clone()).filter(|option| !option.is_empty()));

            if places.authorities.is_some() {
                command.extend(authorities::options(places.private));
            }
            command.extend(volumes);
            if !container.settings.in_image_directory {
                command.extend(["--workdir".to_owned(), text(&places.directories.working())]);
            }
            command.extend(variables);

            let mut options = words(&container.settings.run_options)
                .ok_or("containerRunOptions has a quote that is not closed")?;
            command.extend(held.options(here, &mut options)?);
            command.extend(confine(options.clone(), trust, here)?);

            // `--` goes before the image, so that a final user option without a value cannot
            // consume the image name.
            let image = container.settings.image.clone();
            if let Role::Coordinates(mark) = role {
                let mounted = mark.parent().map(text).unwrap_or_default();
                command.extend(["--volume".to_owned(), format!("{mounted}:{mounted}")]);
                command.extend(["--entrypoint", "/bin/sh", "--", &image].map(str::to_owned));
                command.extend(["-c".to_owned(), STAY.to_owned(), text(mark)]);
            } else {
                command.extend(["--".to_owned(), image.clone()]);
            }
            command.extend(arguments);

            if let Some(authorities) = places.authorities {
                make_place(&places.private.join(authorities::LIST)).map_err(|error| {
                    format!("the container's authorities cannot be kept: {error}")
                })?;
                let of_attempt = (places.private, label.as_str(), image.as_str());
                command = authorities::before(command, authorities, of_attempt, access, &options);
            }
        }
    }

    Ok((command, environment))
}

/// Returns the options that pass these variables to a container, and the runtime's environment. The
/// values go through that environment, so that no process list shows them. Variables that could
/// affect the runtime itself go through a file instead.
fn hand_in(
    variables: BTreeMap<String, String>,
    private: &Path,
    trust: Trust,
) -> Result<(Vec<String>, BTreeMap<String, String>), String> {
    let mut environment = of_the_runtime();
    let mut options = vec!["--env".to_owned(), MARKER.to_owned()];
    let mut file = String::new();

    for (name, value) in variables {
        let is_trusted = !matches!(trust, Trust::OnlyMember(_)) || name.starts_with("AZ_BATCH_");
        if is_trusted && name != "PATH" && !OF_THE_RUNTIME.contains(&name.as_str()) {
            options.extend(["--env".to_owned(), name.clone()]);
            environment.insert(name, value);
        } else if value.contains('\n') {
            return Err(format!(
                "variable `{name}` has several lines, which containers here cannot be told; use a \
                 file"
            ));
        } else {
            file.push_str(&format!("{name}={value}\n"));
        }
    }

    if !file.is_empty() {
        let path = private.join("variables");
        write_private(&path, &file)
            .map_err(|error| format!("the variables cannot be handed in: {error}"))?;
        options.extend(["--env-file".to_owned(), text(&path)]);
    }

    Ok((options, environment))
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Returns the options that mount the listed node directories at the same paths. Removes the
/// variables that name any other directory.
fn volumes(
    mounts: Option<&[Mount]>,
    trust: Trust,
    environment: &mut BTreeMap<String, String>,
    node: &NodeLayout,
) -> Vec<String> {
    let mounts = match (mounts, trust) {
        (Some(mounts), _) => {
            environment.remove("AZ_BATCH_NODE_ROOT_DIR");
            mounts
        }
        (None, Trust::OnlyMember(_)) => &UNLISTED,
        (None, Trust::Full | Trust::Member(_)) => {
            let root = text(&node.root);
            return vec!["--volume".to_owned(), format!("{root}:{root}")];
        }
    };

    let mut volumes = Vec::new();
    let is_own_mounted = mounts.iter().any(|mount| mount.source == MountSource::Task);
    let own = environment.get("AZ_BATCH_TASK_DIR").filter(|_| is_own_mounted).cloned();

    for source in MountSource::ALL {
        let (names, place) = match source {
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
            MountSource::Applications => (&[][..], Some(text(&node.root.join("applications")))),
        };

        let place = place.or_else(|| environment.get(*names.first()?).cloned());
        match (mounts.iter().find(|mount| mount.source == source), place) {
            // For a start task or preparation task, this directory is already mounted as its task
            // directory.
            (Some(_), Some(place))
                if source != MountSource::Task && own.as_ref() == Some(&place) => {}
            (Some(mount), Some(place)) => {
                let rights = if mount.read_only { ":ro" } else { "" };
                volumes.extend(["--volume".to_owned(), format!("{place}:{place}{rights}")]);
            }
            // A job without a preparation task has no preparation directory.
            (Some(_), None) => {}
            (None, _) => environment.retain(|name, _| {
                let of_packages = source == MountSource::Applications
                    && name.starts_with("AZ_BATCH_APP_PACKAGE_");
                !of_packages && !names.contains(&name.as_str())
            }),
        }
    }

    volumes
}

/// Returns the failure if the runtime ended before it created a container. `said` is the end of its
/// stderr; `id` is as in [`ContainerPaths`].
pub fn failure(exit_code: i32, said: &str, id: &Path) -> Option<FailureInfo> {
    if exit_code != RUNTIME_FAILED || id.exists() {
        return None;
    }

    // Newer runtimes remove the id file with the container, so only an error message shows that
    // such a runtime failed.
    let is_theirs = |line: &str| line.starts_with("Error: ") || line.starts_with("docker: ");
    if !said.lines().any(is_theirs) {
        return None;
    }

    let mut message = format!("the container could not be made: {}", said.trim());
    let says = |words: &[&str]| words.iter().any(|word| said.contains(word));
    let lacks_gpus = says(&["nvidia.com/gpu"]);
    if lacks_gpus {
        message += ". Podman knows its host's GPUs after `nvidia-ctk cdi generate \
                    --output=/etc/cdi/nvidia.yaml` there, from version 4.1 on";
    }

    Some(
        if lacks_gpus
            || says(&[
                "unknown flag",
                "unknown shorthand flag",
                "invalid argument",
                "invalid reference format",
            ])
        {
            FailureInfo::user("ContainerInvalidSettings", message)
        } else if says(&["Cannot connect to the Docker daemon", "no space left on device"]) {
            FailureInfo::server("ContainerMiscError", message)
        } else {
            FailureInfo::user("ContainerInvalidImage", message)
        },
    )
}

/// Reads the container's id from its id file (see [`ContainerPaths`]); `None` until the runtime has
/// written it.
pub fn id(path: &Path) -> Option<String> {
    let written = read(path, ID_MAX).ok()?;
    Some(written.trim().to_owned()).filter(|id| !id.is_empty())
}

/// Reads the first `most` bytes of a file that another user may have created. Refuses symlinks, and
/// pipes (which would block).
fn read(path: &Path, most: u64) -> io::Result<String> {
    let mut text = Vec::new();
    open(path)?.take(most).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn open(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::InvalidInput.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(volumes(mounts, Trust::Full, &mut left, &node).join(" "), options);
            let left: Vec<&str> =
                left.keys().filter_map(|name| name.strip_prefix("AZ_BATCH_")).collect();
            assert_eq!(left.join(" "), names);
        };
        let mount = |source, read_only| Mount { source, read_only };
        let names = "APP_PACKAGE_a JOB_ID NODE_ROOT_DIR NODE_SHARED_DIR TASK_DIR TASK_WORKING_DIR";
        check(None, "--volume /r:/r", names);
        check(Some(&[]), "", "JOB_ID");
        let only = Trust::OnlyMember(7);
        let confined = volumes(None, only, &mut all.clone(), &node).join(" ");
        let expected = "--volume /r/shared:/r/shared --volume /r/t:/r/t --volume \
                        /r/applications:/r/applications:ro";
        assert_eq!(confined, expected);
        let mut of_start = all.clone();
        of_start.insert("AZ_BATCH_NODE_STARTUP_DIR".to_owned(), "/r/t".to_owned());
        assert_eq!(volumes(None, only, &mut of_start.clone(), &node).join(" "), expected);
        let startup = [mount(MountSource::Startup, true)];
        assert_eq!(
            volumes(Some(&startup), only, &mut of_start, &node).join(" "),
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
        let only = Trust::OnlyMember(7);
        for (trust, in_file) in
            [(only, "LD_PRELOAD=/evil.so\nPATH=/mine\n"), (Trust::Full, "PATH=/mine\n")]
        {
            let (options, environment) = hand_in(all(), folder.path(), trust).unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), in_file);
            assert!(options.ends_with(&["--env-file".to_owned(), text(&file)]));
            assert_eq!(environment.contains_key("LD_PRELOAD"), trust == Trust::Full);
            assert_eq!(
                (&*environment["PATH"], &*environment["AZ_BATCH_JOB_ID"]),
                (DEFAULT_PATH, "j")
            );
        }
        let lines = BTreeMap::from([("KEY".to_owned(), "a\nb".to_owned())]);
        assert!(hand_in(lines.clone(), folder.path(), only).is_err());
        assert!(hand_in(lines, folder.path(), Trust::Full).is_ok());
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
