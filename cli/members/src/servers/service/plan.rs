//! Decides the steps of `install`, `restore` and `uninstall` from a survey of the machine.
//!
//! Only a new or restored cluster gets a trusted worker, and only a new one gets a pool. An
//! existing member keeps its options, and its cluster stays as it is.

use super::environment_file::{self, Variables};
use super::install_paths::{self, ShippedFile};
use super::machine_survey::{
    CoordinatorFolder, Installation, MemberProcess, MemberSurvey, SlurmLinkState, Survey,
};
use anyhow::{bail, ensure};
use lote_api::access::credentials::join_token::JoinToken;
use lote_types::model::MemberRole;
use std::fmt;
use std::path::PathBuf;

#[derive(Debug)]
pub struct InstallRequest {
    pub token: Option<JoinToken>,
    pub advertise: Option<String>,
    pub links_slurm: bool,
}

#[derive(Debug)]
pub struct RestoreRequest {
    pub backup: PathBuf,
    pub allow_lost_files: bool,
    pub state_hash: String,
    pub cluster_id: String,
    pub advertise: Option<String>,
    pub links_slurm: bool,
}

#[derive(Debug, Default)]
pub struct InstallPlan {
    pub creates_cluster: bool,
    /// Whether the machine's coordinator is left to [`coordinator_after_join`].
    pub awaits_join: bool,
    pub steps: Vec<InstallStep>,
    pub notes: Vec<String>,
}

#[derive(Debug)]
pub enum InstallStep {
    CopyProgram,
    CreateUser,
    WriteFile(ShippedFile),
    ReloadSystemd,
    AddSettings(MemberRole, Variables),
    CheckSettings(MemberRole),
    StopProcess(MemberRole, i32),
    HandOverFolder,
    CreateCluster,
    RestoreBackup { backup: PathBuf, allow_lost_files: bool },
    MarkSuccessor,
    Join(JoinToken),
    JoinOwnCluster,
    RemoveEarlierWorker,
    Start { role: MemberRole, restarts: bool },
    CreatePool,
    ScheduleBackups,
    LinkSlurm,
    FinishCluster,
    FinishRestore,
    EndTasks,
    Disable(&'static str),
    Delete(PathBuf),
}

pub fn install(survey: &Survey, request: &InstallRequest) -> anyhow::Result<InstallPlan> {
    let token = request.token.as_ref();
    let joins_as = token.map(|token| token.role);
    let is_superseded = survey.coordinator_folder == CoordinatorFolder::Superseded;
    let creates_cluster = token.is_none() && !is_superseded && needs_new_cluster(survey);
    check_install(survey, token, creates_cluster)?;

    // The token may be one of a restored cluster, beside which the old coordinator must not start.
    let awaits_join = survey.coordinator.membership.is_some()
        && token.is_some_and(|token| must_join(&survey.worker, token));
    let needs_service = |member: &MemberSurvey| {
        creates_cluster || member.membership.is_some() || joins_as == Some(member.role)
    };
    let has_coordinator = needs_service(&survey.coordinator) && !is_superseded && !awaits_join;
    let has_worker = needs_service(&survey.worker);

    let advertiser = joins_as.unwrap_or(if has_coordinator {
        MemberRole::Coordinator
    } else {
        MemberRole::Worker
    });
    let coordinator = has_coordinator.then_some(&survey.coordinator);
    let worker = has_worker.then_some(&survey.worker);
    let services = coordinator.into_iter().chain(worker).map(|member| Service {
        member,
        advertise: if member.role == advertiser { request.advertise.as_deref() } else { None },
        entry: entry_step(member, token, creates_cluster),
    });

    let mut plan = InstallPlan { creates_cluster, awaits_join, ..InstallPlan::default() };
    plan.install_files(survey);
    plan.run_services(survey, services.collect())?;
    if request.links_slurm {
        plan.link_slurm(survey);
    }

    if has_coordinator {
        plan.steps.push(InstallStep::ScheduleBackups);
    } else if is_superseded && !awaits_join {
        plan.retire_coordinator();
    }
    if creates_cluster {
        plan.steps.extend([InstallStep::CreatePool, InstallStep::FinishCluster]);
    }
    Ok(plan)
}

/// The steps for the machine's coordinator, once its worker has joined. `survey` is the one from
/// before the installation.
pub fn coordinator_after_join(survey: &Survey, is_superseded: bool) -> anyhow::Result<InstallPlan> {
    let mut plan = InstallPlan::default();
    if is_superseded {
        plan.retire_coordinator();
        return Ok(plan);
    }

    let coordinator = Service { member: &survey.coordinator, advertise: None, entry: None };
    plan.run_services(survey, vec![coordinator])?;
    plan.steps.push(InstallStep::ScheduleBackups);
    Ok(plan)
}

/// The steps that turn a backup into a lab's first machine. They make no backup, because its
/// rotation could delete the source.
pub fn restore(survey: &Survey, request: &RestoreRequest) -> anyhow::Result<InstallPlan> {
    check_restore(survey, request)?;

    let is_copied = matches!(survey.coordinator_folder, CoordinatorFolder::Copied { .. });
    let coordinator = Service {
        member: &survey.coordinator,
        advertise: request.advertise.as_deref(),
        entry: (!is_copied).then(|| InstallStep::RestoreBackup {
            backup: request.backup.clone(),
            allow_lost_files: request.allow_lost_files,
        }),
    };
    let worker = Service {
        member: &survey.worker,
        advertise: None,
        entry: Some(InstallStep::JoinOwnCluster),
    };

    let mut plan = InstallPlan::default();
    plan.install_files(survey);
    plan.run_services(survey, vec![coordinator, worker])?;
    plan.steps.push(InstallStep::RemoveEarlierWorker);
    if request.links_slurm {
        plan.link_slurm(survey);
    }
    plan.steps.extend([InstallStep::ScheduleBackups, InstallStep::FinishRestore]);
    Ok(plan)
}

fn check_install(
    survey: &Survey,
    token: Option<&JoinToken>,
    creates_cluster: bool,
) -> anyhow::Result<()> {
    let folder = install_paths::member_dir(MemberRole::Coordinator).display();
    match survey.coordinator_folder {
        CoordinatorFolder::HalfCopied | CoordinatorFolder::Copied { .. } => bail!(
            "a restore into {folder} was interrupted; complete it with `lote service restore \
             BACKUP`, or move that folder elsewhere"
        ),
        CoordinatorFolder::Superseded => ensure!(
            token.is_some() || survey.worker.membership.is_some(),
            "the coordinator in {folder} was replaced or removed, and this machine has no worker; \
             join the cluster with the command that `lote service invite` prints"
        ),
        CoordinatorFolder::Empty | CoordinatorFolder::InUse => {}
    }

    ensure!(
        !(creates_cluster && survey.coordinator.membership.is_none() && survey.has_backups),
        "{0} contains backups, but {folder} has no cluster; mount the disk with the cluster's \
         data, or run `lote service restore {0}`. To test a backup, use `lote restore`. To create \
         a new cluster, first move the backups elsewhere",
        install_paths::BACKUP_DIR
    );
    token.map_or(Ok(()), |token| check_token(survey, token))
}

fn check_restore(survey: &Survey, request: &RestoreRequest) -> anyhow::Result<()> {
    let folder = install_paths::member_dir(MemberRole::Coordinator).display();
    match &survey.coordinator_folder {
        CoordinatorFolder::Empty | CoordinatorFolder::HalfCopied => {}
        CoordinatorFolder::Copied { state_hash } => ensure!(
            *state_hash == request.state_hash,
            "{folder} contains an interrupted restore of another backup; complete the restore with \
             that backup, or run `lote service uninstall` and move the folder elsewhere"
        ),
        CoordinatorFolder::Superseded | CoordinatorFolder::InUse => bail!(
            "{folder} already contains a coordinator's data; to replace the data with the backup, \
             first run `lote service uninstall`, and move that folder elsewhere"
        ),
    }

    let worker = survey.worker.membership.as_ref();
    ensure!(
        worker.is_none_or(|worker| worker.cluster_id == request.cluster_id),
        "this machine's worker belongs to another cluster, not to the cluster in the backup; to \
         leave the current cluster, run `lote service uninstall`, and move {} elsewhere",
        install_paths::member_dir(MemberRole::Worker).display()
    );
    Ok(())
}

fn needs_new_cluster(survey: &Survey) -> bool {
    match (&survey.coordinator.membership, &survey.worker.membership) {
        (Some(coordinator), _) => coordinator.tokens.is_empty() && !survey.is_cluster_set_up,
        (None, worker) => worker.is_none(),
    }
}

fn check_token(survey: &Survey, token: &JoinToken) -> anyhow::Result<()> {
    for member in [&survey.coordinator, &survey.worker] {
        let authority = member.membership.as_ref().and_then(|saved| saved.authority);
        ensure!(
            authority.is_none_or(|authority| authority == token.authority),
            "this machine's {} belongs to another cluster, not to the cluster that issued the \
             token; to leave the current cluster, run `lote service uninstall`, and move {} and {} \
             elsewhere",
            member.role,
            install_paths::DATA_ROOT,
            install_paths::BACKUP_DIR
        );
    }

    ensure!(
        survey.coordinator.membership.is_none() || !must_join(&survey.coordinator, token),
        "this machine has a coordinator already, so leave out --join. If that coordinator has been \
         replaced or removed from the cluster, stop it, and move {} elsewhere",
        install_paths::member_dir(MemberRole::Coordinator).display()
    );
    Ok(())
}

fn must_join(member: &MemberSurvey, token: &JoinToken) -> bool {
    let has_joined = member
        .membership
        .as_ref()
        .is_some_and(|saved| saved.tokens.contains(&token.id.to_string()));
    token.role == member.role && !has_joined
}

/// A member that is to run as a service.
struct Service<'a> {
    member: &'a MemberSurvey,
    advertise: Option<&'a str>,
    /// The step that makes it a member of its cluster, if it needs one.
    entry: Option<InstallStep>,
}

/// The step of `install` that makes a member part of its cluster, if it needs one.
fn entry_step(
    member: &MemberSurvey,
    token: Option<&JoinToken>,
    creates_cluster: bool,
) -> Option<InstallStep> {
    match (token, member.role) {
        (Some(token), _) if must_join(member, token) => Some(InstallStep::Join(token.clone())),
        (None, MemberRole::Coordinator) if creates_cluster => Some(InstallStep::CreateCluster),
        (None, MemberRole::Worker) if member.membership.is_none() => {
            Some(InstallStep::JoinOwnCluster)
        }
        _ => None,
    }
}

impl InstallPlan {
    fn install_files(&mut self, survey: &Survey) {
        self.steps.extend(survey.needs_program.then_some(InstallStep::CopyProgram));
        self.steps.extend(survey.outdated_files.iter().copied().map(InstallStep::WriteFile));
        self.steps.push(InstallStep::ReloadSystemd);
    }

    /// Adds the steps after which these members run. All their settings are checked before any of
    /// them stops.
    fn run_services(&mut self, survey: &Survey, services: Vec<Service>) -> anyhow::Result<()> {
        let is_upgrade = survey.needs_program || !survey.outdated_files.is_empty();
        let mut start_steps = Vec::new();
        for Service { member, advertise, entry } in services {
            if member.role == MemberRole::Coordinator && survey.needs_user {
                self.steps.push(InstallStep::CreateUser);
            }

            let has_new_settings = self.configure(member, advertise)?;
            let has_changes = is_upgrade || has_new_settings;
            start_steps.extend(start_steps_for(survey, member, entry, has_changes));
        }

        let restarts_coordinator = start_steps.iter().any(|step| {
            matches!(step, InstallStep::Start { role: MemberRole::Coordinator, restarts: true })
        });
        if restarts_coordinator && survey.is_cluster_set_up {
            self.notes.push(
                "the coordinator will restart with this build; you can go back to an older build \
                 only if you ran `lote upgrade hold` beforehand"
                    .to_owned(),
            );
        }

        self.steps.extend(start_steps);
        Ok(())
    }

    fn link_slurm(&mut self, survey: &Survey) {
        match &survey.slurm {
            SlurmLinkState::Missing => self.steps.push(InstallStep::LinkSlurm),
            SlurmLinkState::Foreign(path) => self.notes.push(format!(
                "{} belongs to another program, so Lote's versions of Slurm's commands are not \
                 linked there; to link them into another folder, run `lote slurm install FOLDER`",
                path.display()
            )),
            SlurmLinkState::Linked => {}
        }
    }

    fn retire_coordinator(&mut self) {
        self.notes.push(format!(
            "this machine's coordinator has been replaced or removed from the cluster, and will \
             not be started; its data remains in {}",
            install_paths::member_dir(MemberRole::Coordinator).display()
        ));
        let units = [install_paths::BACKUP_TIMER, install_paths::unit(MemberRole::Coordinator)];
        self.steps.extend(units.map(InstallStep::Disable));
    }

    /// Adds the steps for a member's settings. Returns whether the settings change.
    fn configure(
        &mut self,
        member: &MemberSurvey,
        advertise: Option<&str>,
    ) -> anyhow::Result<bool> {
        let role = member.role;
        let is_new = member.membership.is_none() || self.creates_cluster;
        let are_options_lost =
            !is_new && member.settings.is_none() && member.process == MemberProcess::Stopped;

        if are_options_lost {
            ensure!(
                role == MemberRole::Worker || advertise.is_some(),
                "the coordinator is not running, so its options are unknown; start it as before, \
                 or give its address with --advertise"
            );
            self.notes.push(format!(
                "the {role} is not running, so its previous options are unknown, and the defaults \
                 for a new lab will be used; add any other options to {}",
                install_paths::settings_file(role).display()
            ));
        }

        let added = missing_settings(member, is_new || are_options_lost, advertise);
        let has_changes = !added.is_empty();
        if has_changes || member.settings.is_none() {
            self.steps.push(InstallStep::AddSettings(role, added));
        }
        self.steps.push(InstallStep::CheckSettings(role));
        Ok(has_changes)
    }
}

fn missing_settings(
    member: &MemberSurvey,
    gets_lab_options: bool,
    advertise: Option<&str>,
) -> Variables {
    const REBOOT: (&str, &str) = ("LOTE_REBOOT_COMMAND", "systemctl reboot");
    let defaults: &[(&str, &str)] = match (member.role, gets_lab_options) {
        (MemberRole::Coordinator, true) => {
            &[("LOTE_BATCH_BIND", "0.0.0.0:11000"), ("LOTE_BLOB_BIND", "0.0.0.0:11001")]
        }
        (MemberRole::Coordinator, false) => &[],
        (MemberRole::Worker, true) => &[("LOTE_TASK_USERS", "people"), REBOOT],
        (MemberRole::Worker, false) => &[REBOOT],
    };

    let text = member.settings.as_deref().unwrap_or_default();
    let saved = environment_file::parse(text);
    let mut desired = saved.clone();
    if let MemberProcess::ByHand { options, .. } = &member.process {
        desired.extend(options.clone());
    }
    desired.extend(advertise.map(|host| ("LOTE_ADVERTISE".to_owned(), host.to_owned())));

    // A default must neither override a TOML file nor bring back a line that the operator has
    // commented out.
    if !desired.contains_key("LOTE_CONFIG") {
        for &(name, value) in defaults.iter().filter(|(name, _)| !text.contains(name)) {
            desired.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    desired.retain(|name, value| saved.get(name) != Some(value));
    desired
}

/// The steps after which a member runs as a service.
fn start_steps_for(
    survey: &Survey,
    member: &MemberSurvey,
    entry: Option<InstallStep>,
    has_changes: bool,
) -> Vec<InstallStep> {
    let role = member.role;
    if let Some(restore @ InstallStep::RestoreBackup { .. }) = entry {
        return vec![
            // A service that has lost its folder keeps restarting, and would hold the lock.
            InstallStep::Disable(install_paths::unit(role)),
            restore,
            InstallStep::MarkSuccessor,
            InstallStep::HandOverFolder,
            InstallStep::Start { role, restarts: true },
        ];
    }

    let mut steps = Vec::new();
    if let MemberProcess::ByHand { id, .. } = member.process {
        steps.push(InstallStep::StopProcess(role, id));
    }
    if role == MemberRole::Coordinator && !matches!(member.process, MemberProcess::Service { .. }) {
        steps.extend(survey.is_freshly_restored.then_some(InstallStep::MarkSuccessor));
        steps.push(InstallStep::HandOverFolder);
    }

    let is_current = member.process == MemberProcess::Service { runs_installed_program: true };
    let restarts = match entry {
        // These steps restart an earlier member themselves.
        Some(InstallStep::Join(_) | InstallStep::JoinOwnCluster) => member.membership.is_none(),
        _ => has_changes || !is_current,
    };
    steps.extend(entry);
    steps.push(InstallStep::Start { role, restarts });
    steps
}

pub fn uninstall(installation: &Installation) -> Vec<InstallStep> {
    let mut steps = Vec::new();
    steps.extend(installation.has_worker.then_some(InstallStep::EndTasks));
    steps.extend(installation.units.iter().copied().map(InstallStep::Disable));
    steps.extend(installation.files.iter().cloned().map(InstallStep::Delete));
    steps.push(InstallStep::ReloadSystemd);
    steps
}

impl fmt::Display for InstallStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CopyProgram => write!(f, "copy this program to {}", install_paths::LOCAL_PROGRAM),
            Self::CreateUser => write!(f, "create the user {}", install_paths::USER),
            Self::WriteFile((path, _)) => write!(f, "write {path}"),
            Self::ReloadSystemd => write!(f, "reload the settings of systemd and logind"),
            Self::AddSettings(role, added) => {
                write!(f, "add to {}:", install_paths::settings_file(*role).display())?;
                // A value may hold a secret, such as the URL of a webhook.
                added.keys().try_for_each(|name| write!(f, " {name}"))
            }
            Self::CheckSettings(role) => {
                write!(f, "check the settings in {}", install_paths::settings_file(*role).display())
            }
            Self::StopProcess(role, id) => {
                write!(f, "stop the {role} with process id {id}, and leave the tasks running")
            }
            Self::HandOverFolder => {
                write!(
                    f,
                    "change the owner of {} to the user {}",
                    install_paths::member_dir(MemberRole::Coordinator).display(),
                    install_paths::USER
                )
            }
            Self::CreateCluster => write!(f, "create the cluster"),
            Self::RestoreBackup { backup, .. } => write!(f, "restore {}", backup.display()),
            Self::MarkSuccessor => {
                write!(
                    f,
                    "make `lote status` warn if a coordinator of the old cluster is still running"
                )
            }
            Self::Join(token) => {
                write!(f, "join the cluster at {} as a {}", token.addresses.join(", "), token.role)
            }
            Self::JoinOwnCluster => write!(f, "add this machine as a trusted worker"),
            Self::RemoveEarlierWorker => {
                write!(f, "remove any earlier worker with this machine's name")
            }
            Self::Start { role, restarts: true } => {
                write!(f, "enable and (re)start {}", install_paths::unit(*role))
            }
            Self::Start { role, restarts: false } => {
                write!(f, "keep {} enabled and running", install_paths::unit(*role))
            }
            Self::CreatePool => {
                write!(f, "create the pool {} with all machines", install_paths::POOL)
            }
            Self::ScheduleBackups => write!(f, "enable the daily {}", install_paths::BACKUP_TIMER),
            Self::LinkSlurm => write!(f, "link Slurm's commands into {}", install_paths::LOCAL_BIN),
            Self::FinishCluster => write!(f, "make the first backup"),
            Self::FinishRestore => write!(f, "mark the restore as complete"),
            Self::EndTasks => {
                write!(f, "stop the tasks on this machine")
            }
            Self::Disable(unit) => write!(f, "stop and disable {unit}"),
            Self::Delete(path) => write!(f, "delete {}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests;
