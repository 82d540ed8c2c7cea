//! Decides the steps of `install` and `uninstall` from a survey of the machine.
//!
//! Only a new cluster gets a trusted worker and a pool. An existing member keeps its options, and
//! its cluster stays as it is.

use super::environment_file::{self, Variables};
use super::install_paths::{self, ShippedFile};
use super::machine_survey::{Installation, MemberProcess, MemberSurvey, SlurmLinkState, Survey};
use anyhow::ensure;
use lote_coordinator::join::token::JoinToken;
use lote_types::model::MemberRole;
use std::fmt;
use std::path::PathBuf;

#[derive(Debug)]
pub struct InstallRequest {
    pub token: Option<JoinToken>,
    pub advertise: Option<String>,
    pub links_slurm: bool,
}

#[derive(Debug, Default)]
pub struct InstallPlan {
    pub creates_cluster: bool,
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
    Join(JoinToken),
    JoinOwnCluster,
    Start { role: MemberRole, restarts: bool },
    CreatePool,
    ScheduleBackups,
    LinkSlurm,
    FinishCluster,
    EndTasks,
    Disable(&'static str),
    Delete(PathBuf),
}

pub fn install(survey: &Survey, request: &InstallRequest) -> anyhow::Result<InstallPlan> {
    if let Some(token) = &request.token {
        check_token(survey, token)?;
    }

    let joins_as = request.token.as_ref().map(|token| token.role);
    let creates_cluster = joins_as.is_none() && needs_new_cluster(survey);
    ensure!(
        !(creates_cluster && survey.coordinator.membership.is_none() && survey.has_backups),
        "{0} has backups, but {1} has no cluster; mount its disk, or run `lote restore BACKUP \
         --data-dir {1}`. For a new cluster, move the backups away",
        install_paths::BACKUP_DIR,
        install_paths::member_dir(MemberRole::Coordinator).display()
    );

    let needs_service = |member: &MemberSurvey| {
        creates_cluster || member.membership.is_some() || joins_as == Some(member.role)
    };
    let has_coordinator = needs_service(&survey.coordinator);
    let advertiser = joins_as.unwrap_or(if has_coordinator {
        MemberRole::Coordinator
    } else {
        MemberRole::Worker
    });

    let mut plan = InstallPlan { creates_cluster, ..InstallPlan::default() };
    plan.steps.extend(survey.needs_program.then_some(InstallStep::CopyProgram));
    plan.steps.extend((has_coordinator && survey.needs_user).then_some(InstallStep::CreateUser));
    plan.steps.extend(survey.outdated_files.iter().copied().map(InstallStep::WriteFile));
    plan.steps.push(InstallStep::ReloadSystemd);

    // All settings are checked before any member stops.
    let is_upgrade = survey.needs_program || !survey.outdated_files.is_empty();
    let mut start_steps = Vec::new();
    for member in
        [&survey.coordinator, &survey.worker].into_iter().filter(|member| needs_service(member))
    {
        let advertise = if member.role == advertiser { request.advertise.as_deref() } else { None };
        let has_new_settings = plan.configure(member, advertise)?;
        start_steps.extend(start_steps_for(
            member,
            request,
            creates_cluster,
            is_upgrade || has_new_settings,
        ));
    }

    let restarts_coordinator = start_steps.iter().any(|step| {
        matches!(step, InstallStep::Start { role: MemberRole::Coordinator, restarts: true })
    });
    if restarts_coordinator && survey.is_cluster_set_up {
        plan.notes.push(
            "the coordinator starts with this build; older builds can open its data again only \
             after an earlier `lote upgrade hold`"
                .to_owned(),
        );
    }
    plan.steps.extend(start_steps);

    match &survey.slurm {
        SlurmLinkState::Missing if request.links_slurm => plan.steps.push(InstallStep::LinkSlurm),
        SlurmLinkState::Foreign(path) if request.links_slurm => plan.notes.push(format!(
            "{} belongs to another program, so Slurm's commands are not linked; `lote slurm \
             install FOLDER` links them elsewhere",
            path.display()
        )),
        _ => {}
    }

    plan.steps.extend(has_coordinator.then_some(InstallStep::ScheduleBackups));
    if creates_cluster {
        plan.steps.extend([InstallStep::CreatePool, InstallStep::FinishCluster]);
    }
    Ok(plan)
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
            "the {} of this machine belongs to another cluster than the token; to leave that \
             cluster, run `lote service uninstall`, and move {} and {} away",
            member.role,
            install_paths::DATA_ROOT,
            install_paths::BACKUP_DIR
        );
    }

    ensure!(
        survey.coordinator.membership.is_none() || !must_join(&survey.coordinator, token),
        "this machine has a coordinator already; leave out --join"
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

impl InstallPlan {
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
                "the {role} is not running, so it gets the options of a new lab; add any others \
                 to {}",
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
    member: &MemberSurvey,
    request: &InstallRequest,
    creates_cluster: bool,
    has_changes: bool,
) -> Vec<InstallStep> {
    let role = member.role;
    let is_current = member.process == MemberProcess::Service { runs_installed_program: true };
    let mut restarts = has_changes || !is_current;

    let mut steps = Vec::new();
    if let MemberProcess::ByHand { id, .. } = member.process {
        steps.push(InstallStep::StopProcess(role, id));
    }
    if role == MemberRole::Coordinator && !matches!(member.process, MemberProcess::Service { .. }) {
        steps.push(InstallStep::HandOverFolder);
    }

    match (&request.token, role) {
        (Some(token), _) if must_join(member, token) => {
            steps.push(InstallStep::Join(token.clone()));
            // The step has restarted an earlier member.
            restarts = member.membership.is_none();
        }
        (None, MemberRole::Coordinator) if creates_cluster => {
            steps.push(InstallStep::CreateCluster)
        }
        (None, MemberRole::Worker) if member.membership.is_none() => {
            steps.push(InstallStep::JoinOwnCluster)
        }
        _ => {}
    }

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
                write!(f, "stop the {role} in process {id}, and leave the tasks running")
            }
            Self::HandOverFolder => {
                write!(
                    f,
                    "give {} to the user {}",
                    install_paths::member_dir(MemberRole::Coordinator).display(),
                    install_paths::USER
                )
            }
            Self::CreateCluster => write!(f, "create the cluster"),
            Self::Join(token) => {
                write!(f, "join the cluster at {} as a {}", token.addresses.join(", "), token.role)
            }
            Self::JoinOwnCluster => write!(f, "add this machine as a trusted worker"),
            Self::Start { role, restarts: true } => {
                write!(f, "enable and (re)start {}", install_paths::unit(*role))
            }
            Self::Start { role, restarts: false } => {
                write!(f, "keep {} enabled and running", install_paths::unit(*role))
            }
            Self::CreatePool => {
                write!(f, "create the pool {} of all machines", install_paths::POOL)
            }
            Self::ScheduleBackups => write!(f, "enable the daily {}", install_paths::BACKUP_TIMER),
            Self::LinkSlurm => write!(f, "link Slurm's commands into {}", install_paths::LOCAL_BIN),
            Self::FinishCluster => write!(f, "make the first backup"),
            Self::EndTasks => write!(f, "end the tasks on this machine"),
            Self::Disable(unit) => write!(f, "stop and disable {unit}"),
            Self::Delete(path) => write!(f, "delete {}", path.display()),
        }
    }
}
