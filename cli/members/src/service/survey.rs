//! Looks at what the machine already has, and changes nothing.

use super::layout::{self, ShippedFile};
use super::variables::Variables;
use super::{process, system};
use crate::backup::{hash_of, rotation};
use crate::cluster::{self, SavedCoordinator, SavedWorker};
use anyhow::{Context, bail, ensure};
use lote_client::data_dir;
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
    pub has_backups: bool,
    pub slurm: SlurmCommands,
    pub coordinator: MemberSurvey,
    pub worker: MemberSurvey,
}

#[derive(Debug)]
pub enum SlurmCommands {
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
    pub fn take() -> anyhow::Result<Survey> {
        check_no_other_set_up()?;
        let has_run = layout::folder(MemberRole::Coordinator).join("coordinator").exists();
        let backups = Path::new(layout::BACKUPS);

        Ok(Survey {
            needs_program: needs_program()?,
            needs_user: system::id_of("passwd", layout::USER)?.is_none(),
            outdated_files: outdated_files()?,
            is_cluster_set_up: has_run && !Path::new(layout::UNFINISHED).exists(),
            has_backups: backups.exists()
                && !rotation::backups(backups).context(layout::BACKUPS)?.is_empty(),
            slurm: slurm_commands(),
            coordinator: MemberSurvey::take(MemberRole::Coordinator)?,
            worker: MemberSurvey::take(MemberRole::Worker)?,
        })
    }
}

impl MemberSurvey {
    fn take(role: MemberRole) -> anyhow::Result<MemberSurvey> {
        let holder = process::lock_holder(layout::folder(role))?;
        let service = system::main_process(layout::unit(role))?;
        let process = match holder {
            None => MemberProcess::Stopped,
            Some(id) if holder == service => MemberProcess::Service {
                runs_installed_program: process::runs_program(id, layout::program()),
            },
            Some(id) => {
                let options = process::options(id, role)
                    .with_context(|| format!("taking over the {role} in process {id}"))?;
                MemberProcess::ByHand { id, options }
            }
        };

        let settings = system::read_if_present(&layout::settings_file(role))?;
        Ok(MemberSurvey { role, membership: membership(role)?, settings, process })
    }
}

fn membership(role: MemberRole) -> anyhow::Result<Option<SavedMembership>> {
    let folder = layout::folder(role);
    if role == MemberRole::Worker {
        let saved = cluster::facts::<SavedWorker>(folder)?;
        return Ok(saved
            .map(|saved| SavedMembership { authority: saved.authority, tokens: saved.tokens() }));
    }

    let Some(saved) = cluster::facts::<SavedCoordinator>(folder)? else { return Ok(None) };
    let tokens = saved.joined.into_iter().map(|joined| joined.token).collect();
    Ok(Some(SavedMembership { authority: Some(saved.authority.fingerprint()?), tokens }))
}

/// Refuses the set-ups that the services would harm.
fn check_no_other_set_up() -> anyhow::Result<()> {
    const UP: &str = "lote-up.service";
    ensure!(
        system::main_process(UP)?.is_none() && system::property(UP, "UnitFileState")? != "enabled",
        "{UP} runs another cluster on this machine; first run `systemctl disable --now lote-up`"
    );

    let worker = layout::folder(MemberRole::Worker);
    if data_dir::is_member(worker) {
        ensure!(
            fs::metadata(worker.join(data_dir::CLUSTER_FILE))?.uid() == 0,
            "the worker in {} is not root's, and the service runs as root; remove that host and \
             its folder, and join again",
            worker.display()
        );
    } else if let Some(other) =
        crate::folder::of_worker().filter(|other| data_dir::is_member(other))
    {
        bail!(
            "this machine has a worker in {}; stop it with Ctrl-C, and rename that folder to {}",
            other.display(),
            worker.display()
        );
    }

    let built_in = layout::folder(MemberRole::Coordinator).join("workers");
    ensure!(
        !built_in.exists(),
        "tasks of the built-in workers in {} could read the cluster's keys; replace those workers \
         (`lote docs cluster`), and move that folder away",
        built_in.display()
    );
    Ok(())
}

/// Whether only root can change this file or folder.
fn is_roots(facts: &fs::Metadata) -> bool {
    let writable_by_others = if facts.gid() == 0 { 0o002 } else { 0o022 };
    facts.uid() == 0 && facts.mode() & writable_by_others == 0
}

fn needs_program() -> anyhow::Result<bool> {
    let program = layout::program();
    for folder in program.ancestors().skip(1).filter(|folder| folder.exists()) {
        ensure!(
            is_roots(&fs::metadata(folder)?),
            "other users could replace {}, which runs as root; first run `chown root: {1} && \
             chmod go-w {1}`",
            program.display(),
            folder.display()
        );
    }

    let is_usable = fs::symlink_metadata(program)
        .is_ok_and(|facts| is_roots(&facts) && facts.mode() & 0o005 == 0o005);
    let is_current = is_usable && is_this_build(program)?;
    ensure!(
        is_current || !layout::is_packaged(),
        "the package `lote` has another build; run `{} service install`, or remove the package",
        program.display()
    );
    Ok(!is_current)
}

fn is_this_build(program: &Path) -> anyhow::Result<bool> {
    let own = rustix::process::getpid().as_raw_nonzero().get();
    Ok(process::runs_program(own, program)
        || hash_of(program)? == hash_of(Path::new(THIS_PROGRAM))?)
}

fn local_files() -> impl Iterator<Item = PathBuf> {
    layout::FILES.iter().map(|(path, _)| PathBuf::from(path)).filter(|path| path.exists())
}

fn outdated_files() -> anyhow::Result<Vec<ShippedFile>> {
    if layout::is_packaged() {
        ensure!(
            local_files().next().is_none(),
            "an installation in /usr/local hides the package; first run `lote service uninstall`, \
             and delete {}",
            layout::LOCAL_PROGRAM
        );
        return Ok(Vec::new());
    }

    let mut outdated = Vec::new();
    for (path, text) in layout::FILES {
        if system::read_if_present(Path::new(path))?.as_deref() != Some(text) {
            outdated.push((path, text));
        }
    }

    let needrestart = Path::new(layout::NEEDRESTART.0);
    if needrestart.parent().is_some_and(Path::exists) && !needrestart.exists() {
        outdated.push(layout::NEEDRESTART);
    }
    Ok(outdated)
}

fn slurm_paths(folder: &str) -> impl Iterator<Item = PathBuf> {
    slurm::COMMANDS.iter().map(move |name| Path::new(folder).join(name))
}

fn links_to_lote(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.ends_with("lote"))
}

fn slurm_commands() -> SlurmCommands {
    let mut on_path = system::PATH.split(':').flat_map(slurm_paths);
    if let Some(foreign) = on_path.find(|path| path.exists() && !links_to_lote(path)) {
        return SlurmCommands::Foreign(foreign);
    }

    let is_linked =
        |path: PathBuf| fs::read_link(path).is_ok_and(|target| target == layout::program());
    if slurm_paths(layout::LOCAL_BIN).all(is_linked) {
        SlurmCommands::Linked
    } else {
        SlurmCommands::Missing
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
        let worker = layout::unit(MemberRole::Worker);
        let coordinator = layout::unit(MemberRole::Coordinator);
        let mut units = Vec::new();
        for unit in [
            worker,
            layout::WORKER_MOUNT,
            layout::BACKUP_TIMER,
            layout::BACKUP_SERVICE,
            coordinator,
        ] {
            if !system::property(unit, "FragmentPath")?.is_empty() {
                units.push(unit);
            }
        }

        let folder = layout::folder(MemberRole::Worker);
        let holder = process::lock_holder(folder)?;
        let runs_by_hand = holder.is_some() && holder != system::main_process(worker)?;
        let links = slurm_paths(layout::LOCAL_BIN).filter(|path| links_to_lote(path));
        Ok(Installation {
            has_worker: units.contains(&worker) && data_dir::is_member(folder) && !runs_by_hand,
            units,
            files: local_files().chain(links).collect(),
        })
    }
}
