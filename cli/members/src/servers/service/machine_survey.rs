//! Looks at what the machine already has, and changes nothing.

use super::environment_file::Variables;
use super::install_paths::{self, ShippedFile};
use super::{running_members, superseded, system_tools};
use crate::embedded::locked_data_dir;
use crate::maintenance::backup::{hash_file, rotation};
use crate::membership::saved_membership;
use crate::membership::saved_membership::{SavedCoordinator, SavedWorker};
use anyhow::{Context, bail, ensure};
use lote_client::local_cluster::data_dir;
use lote_coordinator::hold_after_restore;
use lote_types::model::MemberRole;
use lote_types::spec::slurm;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub const THIS_PROGRAM: &str = "/proc/self/exe";

/// The facts that decide an installation.
#[derive(Debug)]
pub struct Survey {
    pub needs_program: bool,
    pub needs_user: bool,
    pub outdated_files: Vec<ShippedFile>,
    /// Whether the coordinator has run, and no `install` was interrupted while it created the
    /// cluster.
    pub is_cluster_set_up: bool,
    pub coordinator_folder: CoordinatorFolder,
    /// Whether the coordinator's folder comes from a backup, and has not been started since.
    pub is_freshly_restored: bool,
    pub has_backups: bool,
    pub slurm: SlurmLinkState,
    pub coordinator: MemberSurvey,
    pub worker: MemberSurvey,
}

#[derive(Debug, PartialEq, Eq)]
pub enum CoordinatorFolder {
    Empty,
    /// A restore was interrupted while it copied the backup.
    HalfCopied,
    /// `lote service restore` was interrupted after it had copied the backup with this state.
    Copied {
        state_hash: String,
    },
    /// The cluster of this machine's worker does not list the folder's coordinator.
    Superseded,
    InUse,
}

#[derive(Debug)]
pub enum SlurmLinkState {
    Missing,
    Linked,
    /// This command belongs to another program.
    Foreign(PathBuf),
}

#[derive(Debug)]
pub struct MemberSurvey {
    pub role: MemberRole,
    pub membership: Option<SavedMembership>,
    /// The text of the service's settings file.
    pub settings: Option<String>,
    pub process: MemberProcess,
}

#[derive(Debug)]
pub struct SavedMembership {
    pub cluster_id: String,
    pub authority: Option<[u8; 32]>,
    /// The ids of the tokens with which the member has joined.
    pub tokens: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum MemberProcess {
    Stopped,
    ByHand { id: i32, options: Variables },
    Service { runs_installed_program: bool },
}

impl Survey {
    pub fn collect() -> anyhow::Result<Survey> {
        check_no_other_set_up()?;
        let state_dir = install_paths::coordinator_state_dir();
        let has_run = state_dir.exists();
        let backups = Path::new(install_paths::BACKUP_DIR);

        Ok(Survey {
            needs_program: needs_program()?,
            needs_user: system_tools::user_database().user(install_paths::USER)?.is_none(),
            outdated_files: outdated_files()?,
            is_cluster_set_up: has_run && !Path::new(install_paths::UNFINISHED_MARKER).exists(),
            coordinator_folder: CoordinatorFolder::find()?,
            is_freshly_restored: hold_after_restore::is_marked(&state_dir)?,
            has_backups: backups.exists()
                && !rotation::list_backups(backups).context(install_paths::BACKUP_DIR)?.is_empty(),
            slurm: find_slurm_commands(),
            coordinator: MemberSurvey::collect(MemberRole::Coordinator)?,
            worker: MemberSurvey::collect(MemberRole::Worker)?,
        })
    }
}

impl CoordinatorFolder {
    fn find() -> anyhow::Result<CoordinatorFolder> {
        let folder = install_paths::member_dir(MemberRole::Coordinator);
        if !locked_data_dir::has_data(folder)? {
            return Ok(CoordinatorFolder::Empty);
        }
        if locked_data_dir::is_half_restored(folder) {
            return Ok(CoordinatorFolder::HalfCopied);
        }
        if superseded::is_marked()? {
            return Ok(CoordinatorFolder::Superseded);
        }

        match system_tools::read_if_present(Path::new(install_paths::RESTORE_MARKER))? {
            Some(state_hash) => Ok(CoordinatorFolder::Copied { state_hash }),
            None => Ok(CoordinatorFolder::InUse),
        }
    }
}

impl MemberSurvey {
    fn collect(role: MemberRole) -> anyhow::Result<MemberSurvey> {
        let lock_holder = running_members::lock_holder(install_paths::member_dir(role))?;
        let service_pid = system_tools::main_pid(install_paths::unit(role))?;
        let process = match lock_holder {
            None => MemberProcess::Stopped,
            Some(id) if lock_holder == service_pid => MemberProcess::Service {
                runs_installed_program: running_members::runs_program(id, install_paths::program()),
            },
            Some(id) => {
                let options = running_members::read_options(id, role).with_context(|| {
                    format!("cannot convert the running {role} (process {id}) into a service")
                })?;
                MemberProcess::ByHand { id, options }
            }
        };

        let settings = system_tools::read_if_present(&install_paths::settings_file(role))?;
        Ok(MemberSurvey { role, membership: read_membership(role)?, settings, process })
    }
}

fn read_membership(role: MemberRole) -> anyhow::Result<Option<SavedMembership>> {
    let data_dir = install_paths::member_dir(role);
    if role == MemberRole::Worker {
        let saved = saved_membership::read_membership::<SavedWorker>(data_dir)?;
        return Ok(saved.map(|saved| SavedMembership {
            tokens: saved.tokens(),
            cluster_id: saved.cluster_id,
            authority: saved.authority,
        }));
    }

    let Some(saved) = saved_membership::read_membership::<SavedCoordinator>(data_dir)? else {
        return Ok(None);
    };
    let tokens = saved.joined.into_iter().map(|joined| joined.token).collect();
    let authority = Some(saved.authority.fingerprint()?);
    Ok(Some(SavedMembership { cluster_id: saved.cluster_id, authority, tokens }))
}

/// Refuses the set-ups that the services would harm.
fn check_no_other_set_up() -> anyhow::Result<()> {
    const UP_UNIT: &str = "lote-up.service";
    ensure!(
        system_tools::main_pid(UP_UNIT)?.is_none()
            && system_tools::property(UP_UNIT, "UnitFileState")? != "enabled",
        "{UP_UNIT} runs another cluster on this machine; \
         first run `systemctl disable --now lote-up`"
    );

    let worker_dir = install_paths::member_dir(MemberRole::Worker);
    if data_dir::is_member(worker_dir) {
        ensure!(
            fs::metadata(worker_dir.join(data_dir::CLUSTER_FILE))?.uid() == 0,
            "the worker in {} is not owned by root, but the service runs as root; remove the \
             worker with `lote host remove`, delete its folder, and join again",
            worker_dir.display()
        );
    } else if let Some(other) = crate::embedded::locked_data_dir::default_for_worker()
        .filter(|other| data_dir::is_member(other))
    {
        bail!(
            "this machine has a worker in {}; stop it with Ctrl-C, and rename that folder to {}",
            other.display(),
            worker_dir.display()
        );
    }

    let embedded_workers_dir = install_paths::member_dir(MemberRole::Coordinator).join("workers");
    ensure!(
        !embedded_workers_dir.exists(),
        "the tasks of the built-in workers in {} would be able to read the cluster's keys; replace \
         those workers (see `lote docs cluster`), and move that folder elsewhere",
        embedded_workers_dir.display()
    );
    Ok(())
}

/// Whether only root can change this file or folder.
fn is_root_only(metadata: &fs::Metadata) -> bool {
    let writable_by_others = if metadata.gid() == 0 { 0o002 } else { 0o022 };
    metadata.uid() == 0 && metadata.mode() & writable_by_others == 0
}

fn needs_program() -> anyhow::Result<bool> {
    let program = install_paths::program();
    for folder in program.ancestors().skip(1).filter(|folder| folder.exists()) {
        ensure!(
            is_root_only(&fs::metadata(folder)?),
            "other users could replace {}, which runs as root; first run `chown root: {1} && \
             chmod go-w {1}`",
            program.display(),
            folder.display()
        );
    }

    let is_usable = fs::symlink_metadata(program)
        .is_ok_and(|metadata| is_root_only(&metadata) && metadata.mode() & 0o005 == 0o005);
    let is_current = is_usable && is_this_build(program)?;
    ensure!(
        is_current || !install_paths::is_packaged(),
        "the installed package `lote` contains a different build; run `{} service install`, or \
         remove the package",
        program.display()
    );
    Ok(!is_current)
}

fn is_this_build(program: &Path) -> anyhow::Result<bool> {
    let own_pid = rustix::process::getpid().as_raw_nonzero().get();
    Ok(running_members::runs_program(own_pid, program)
        || hash_file(program)? == hash_file(Path::new(THIS_PROGRAM))?)
}

fn local_files() -> impl Iterator<Item = PathBuf> {
    install_paths::SHIPPED_FILES
        .iter()
        .map(|(path, _)| PathBuf::from(path))
        .filter(|path| path.exists())
}

fn outdated_files() -> anyhow::Result<Vec<ShippedFile>> {
    if install_paths::is_packaged() {
        ensure!(
            local_files().next().is_none(),
            "an installation in /usr/local takes precedence over the package; first run `lote \
             service uninstall`, and delete {}",
            install_paths::LOCAL_PROGRAM
        );
        return Ok(Vec::new());
    }

    let mut outdated = Vec::new();
    for (path, text) in install_paths::SHIPPED_FILES {
        if system_tools::read_if_present(Path::new(path))?.as_deref() != Some(text) {
            outdated.push((path, text));
        }
    }

    let needrestart = Path::new(install_paths::NEEDRESTART.0);
    if needrestart.parent().is_some_and(Path::exists) && !needrestart.exists() {
        outdated.push(install_paths::NEEDRESTART);
    }
    Ok(outdated)
}

fn slurm_paths(folder: &str) -> impl Iterator<Item = PathBuf> {
    slurm::COMMANDS.iter().map(move |name| Path::new(folder).join(name))
}

fn links_to_lote(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.ends_with("lote"))
}

fn find_slurm_commands() -> SlurmLinkState {
    let mut on_path = system_tools::PATH.split(':').flat_map(slurm_paths);
    if let Some(foreign) = on_path.find(|path| path.exists() && !links_to_lote(path)) {
        return SlurmLinkState::Foreign(foreign);
    }

    let is_linked =
        |path: PathBuf| fs::read_link(path).is_ok_and(|target| target == install_paths::program());
    if slurm_paths(install_paths::LOCAL_BIN).all(is_linked) {
        SlurmLinkState::Linked
    } else {
        SlurmLinkState::Missing
    }
}

/// The parts of an installation that `uninstall` removes.
#[derive(Debug)]
pub struct Installation {
    pub has_worker: bool,
    /// The units that systemd knows, in the order in which they stop.
    pub units: Vec<&'static str>,
    pub files: Vec<PathBuf>,
}

impl Installation {
    pub fn find() -> anyhow::Result<Installation> {
        let worker = install_paths::unit(MemberRole::Worker);
        let coordinator = install_paths::unit(MemberRole::Coordinator);
        let mut units = Vec::new();
        for unit in [
            worker,
            install_paths::WORKER_MOUNT,
            install_paths::BACKUP_TIMER,
            install_paths::BACKUP_SERVICE,
            coordinator,
        ] {
            if !system_tools::property(unit, "FragmentPath")?.is_empty() {
                units.push(unit);
            }
        }

        let worker_dir = install_paths::member_dir(MemberRole::Worker);
        let lock_holder = running_members::lock_holder(worker_dir)?;
        let runs_by_hand = lock_holder.is_some() && lock_holder != system_tools::main_pid(worker)?;
        let links = slurm_paths(install_paths::LOCAL_BIN).filter(|path| links_to_lote(path));
        Ok(Installation {
            has_worker: units.contains(&worker) && data_dir::is_member(worker_dir) && !runs_by_hand,
            units,
            files: local_files().chain(links).collect(),
        })
    }
}
