//! Builds the images of `--node-image auto`, each when the first node needs it.
//!
//! The nodes of a worker share a build and its outcome. Workers that share podman's store take
//! turns through a lock file there, so the second one finds the image. A failure is not remembered,
//! and the next node that starts or reboots tries again. A build outlives its nodes, but not its
//! worker.

use crate::machine::podman;
use crate::spans::blocking;
use crate::users::output_files::read_file_tail;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use lote_types::format::printable;
use lote_types::model::pools::node_system::{AutoImage, NodeImage};
use lote_types::model::{FaultSubject, MachineFault};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Child;

/// The files of `deploy/node`, each with its path there.
const CONTEXT_FILES: [(&str, &str); 6] = [
    ("Containerfile", include_str!("../../../deploy/node/Containerfile")),
    ("docker/containers.conf", include_str!("../../../deploy/node/docker/containers.conf")),
    ("docker/docker", include_str!("../../../deploy/node/docker/docker")),
    ("docker/registries.conf", include_str!("../../../deploy/node/docker/registries.conf")),
    ("docker/service", include_str!("../../../deploy/node/docker/service")),
    ("docker/storage.conf", include_str!("../../../deploy/node/docker/storage.conf")),
];
/// The options of `timeout` for a pull or a build. Podman gets time to remove its container.
const TIME_LIMIT: [&str; 3] = ["--signal=HUP", "--kill-after=30s", "1h"];
const BUILD_OPTIONS: [&str; 5] =
    ["build", "--pull-never", "--network=host", "--layers=false", "--force-rm"];
/// Podman passes these on to the build's commands, but does not store them in the image.
const PROXY_VARIABLES: [&str; 6] =
    ["http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(500);
const REASON_CHARS_MAX: usize = 300;

/// Ends when an image exists, or with the reason why it does not.
type ImageWait = Shared<BoxFuture<'static, Result<(), String>>>;

pub(crate) struct ImageBuilder {
    offered: BTreeSet<AutoImage>,
    log_folder: PathBuf,
    awaited: Mutex<BTreeMap<AutoImage, AwaitedImage>>,
}

struct AwaitedImage {
    wait: ImageWait,
    /// False until podman has said that it lacks the image.
    is_being_built: bool,
}

impl ImageBuilder {
    pub fn new(offers: &[NodeImage], data_dir: &Path) -> Arc<ImageBuilder> {
        Arc::new(ImageBuilder {
            offered: offers.iter().filter_map(|offer| AutoImage::named(&offer.image)).collect(),
            log_folder: data_dir.join("image-builds"),
            awaited: Mutex::default(),
        })
    }

    /// Builds an image unless podman has it. Returns `None` if it is not this worker's to build.
    pub fn provide(self: &Arc<Self>, name: &str) -> Option<ImageWait> {
        let image = AutoImage::named(name).filter(|image| self.offered.contains(image))?;

        let mut awaited = self.awaited.lock();
        let awaited = awaited.entry(image).or_insert_with(|| {
            let builder = Arc::clone(self);
            let task = tokio::spawn(async move {
                let outcome = builder.build_if_missing(image).await;
                builder.awaited.lock().remove(&image);
                outcome
            });

            let wait = async move {
                let outcome = task.await.map_err(io::Error::from).flatten();
                outcome.map_err(|error| {
                    format!("the image of {} could not be built: {error}", image.system())
                })
            };
            AwaitedImage { wait: wait.boxed().shared(), is_being_built: false }
        });
        Some(awaited.wait.clone())
    }

    /// Tells users why nodes take so long to start.
    pub fn progress_note(&self) -> Option<MachineFault> {
        let awaited = self.awaited.lock();
        let building = awaited.iter().filter(|(_, awaited)| awaited.is_being_built);
        let systems: Vec<String> = building.map(|(image, _)| image.system()).collect();
        if systems.is_empty() {
            return None;
        }

        let message = format!(
            "the image of {} is being built; wait a few minutes for its nodes to start",
            systems.join(" and of ")
        );
        Some(MachineFault::warning(FaultSubject::NodeImageBuild, &message))
    }

    async fn build_if_missing(&self, image: AutoImage) -> io::Result<()> {
        if exists(image.name()).await? {
            return Ok(());
        }
        if let Some(awaited) = self.awaited.lock().get_mut(&image) {
            awaited.is_being_built = true;
        }

        let _turn = wait_for_turn(image).await?;
        if exists(image.name()).await? {
            return Ok(());
        }

        let log = self.log_folder.join(format!("{}.log", image.tag()));
        let context = self.prepare_files(log.clone()).await?;
        if !exists(image.base()).await? {
            run_podman(&["pull", &image.base()], &log).await?;
        }

        let base = format!("--build-arg=BASE={}", image.base());
        let tag = format!("--tag={}", image.name());
        let folder = context.path().to_string_lossy();
        run_podman(&[&BUILD_OPTIONS[..], &[&base, &tag, &folder]].concat(), &log).await
    }

    /// Empties the log, and returns a folder that has only the files of the build.
    async fn prepare_files(&self, log: PathBuf) -> io::Result<tempfile::TempDir> {
        let log_folder = self.log_folder.clone();
        blocking(move || {
            fs::create_dir_all(&log_folder)?;
            File::create(log)?;

            let context = tempfile::tempdir_in(log_folder)?;
            fs::create_dir(context.path().join("docker"))?;
            for (path, content) in CONTEXT_FILES {
                fs::write(context.path().join(path), content)?;
            }
            Ok(context)
        })
        .await
    }
}

async fn exists(image: String) -> io::Result<bool> {
    blocking(move || podman::has_image(&image)).await
}

/// Returns the locked file. It is polled, because a blocked thread would keep the worker from ending.
async fn wait_for_turn(image: AutoImage) -> io::Result<File> {
    let lock = blocking(move || {
        let path = podman::store()?.join(format!("lote-node-{}.lock", image.tag()));
        File::options().create(true).append(true).mode(0o600).open(path)
    })
    .await?;

    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_POLL_INTERVAL).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

/// Appends podman's output to `log`.
async fn run_podman(arguments: &[&str], log: &Path) -> io::Result<()> {
    let output = tokio::fs::File::options().append(true).open(log).await?.into_std().await;
    let proxies = PROXY_VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?)));

    let mut command = podman::command(&TIME_LIMIT, arguments)?;
    command.envs(proxies).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    let mut running = StoppedOnDrop(tokio::process::Command::from(command).spawn()?);
    let status = running.0.wait().await?;
    if status.success() {
        return Ok(());
    }

    let path = log.to_owned();
    let tail = blocking(move || read_file_tail(File::open(path)?)).await?;
    Err(io::Error::other(format!(
        "`podman {}` failed ({status}): {} (see {})",
        arguments.first().unwrap_or(&""),
        failure_reason(&tail),
        log.display()
    )))
}

/// Podman's last line only quotes the step that failed, so an error of apt says more.
fn failure_reason(log: &str) -> String {
    let of_apt = log.lines().find(|line| line.starts_with("E: "));
    let line = of_apt.or_else(|| log.trim_end().lines().last()).unwrap_or_default();
    printable(line.trim_start_matches("Error: "), REASON_CHARS_MAX)
}

/// Sends SIGHUP, which `timeout` passes on. After SIGKILL, podman would continue alone. After
/// SIGTERM, it may exit before it has stopped the container of the running step.
struct StoppedOnDrop(Child);

impl Drop for StoppedOnDrop {
    fn drop(&mut self) {
        // A child that has been waited for has no id.
        if let Some(pid) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process(pid, Signal::HUP);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_error_of_apt_is_preferred_to_podmans_last_line() {
        for (log, expected) in [
            ("STEP 2\nE: no Release file\nE: no package\nError: status 100\n", "no Release file"),
            ("Trying to pull\nError: manifest unknown\n\n", "manifest unknown"),
        ] {
            assert!(failure_reason(log).ends_with(expected), "{log}");
        }
    }

    #[test]
    fn a_worker_builds_only_what_it_offers() {
        let offers = NodeImage::parse_list(&["debian 12=own".into(), "auto".into()]).unwrap();
        let builder = ImageBuilder::new(&offers, Path::new("data"));

        for name in ["own", "localhost/lote-node:debian-12", "localhost/lote-node:debian-sid"] {
            assert!(builder.provide(name).is_none(), "{name}");
        }
    }
}
