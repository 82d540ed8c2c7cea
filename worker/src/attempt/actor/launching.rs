//! Describes an attempt's process, and asks the keeper to start it.

use super::{AttemptActor, AttemptInput, AttemptSubject};
use crate::attempt::container::{self, ContainerTrust};
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use crate::attempt::stored_formats::SavedAttempt;
use crate::attempt::{
    coordination_command, process_setup, redirect_output, sent_files, slurm_commands,
};
use crate::users::ids::is_pool_id;
use crate::users::permissions::acting_as;
use crate::users::{TaskUsers, pool_group_id};
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_keeper::process::ProcessSpec;
use lote_keeper::protocol::wire::{KeeperRequest, SpawnError};
use lote_shared::machine_id::is_nosuid;
use lote_types::model::{
    Assignment, Container, CutOffBounds, EnvironmentSetting, FailureInfo, Terminal, UserIdentity,
};
use lote_types::parse::shell;
use lote_types::protocol::host::AttemptRole;
use lote_types::spec::{TaskSpec, slurm};
use std::fs::File;
use std::mem::take;
use std::num::NonZeroU64;
use std::path::PathBuf;

impl AttemptActor {
    pub(super) fn launch(&mut self, ctx: &mut Context<Self>) {
        tracing::debug!("starting a task's process");
        match self.describe_process().and_then(|spec| self.enter_system(spec)) {
            Ok(spec) => {
                self.report_if_no_gpu_is_free(&spec);
                self.host.send_to_keeper(KeeperRequest::Start(Box::new(spec)));
            }
            Err(message) => return self.fail_launch(message, ctx),
        }

        self.send_start_mail();
        self.on_event(AttemptEvent::Launched, ctx);
    }

    /// The error tells the user why the process cannot start.
    fn describe_process(&self) -> Result<ProcessSpec, String> {
        self.check_container().map_err(|failure| failure.message)?;

        let (stdout, stderr) = match self.plan.role() {
            AttemptRole::Coordination { number, .. } => {
                coordination_command::streams(&self.plan.directories, number)
            }
            AttemptRole::Whole | AttemptRole::Application => {
                (self.plan.directories.stdout(), self.plan.directories.stderr())
            }
        };
        let mut spec = ProcessSpec {
            key: self.plan.key(),
            context: self.saved_attempt().encode().map_err(|error| error.to_string())?,
            directory: path_text(self.plan.directories.working())?,
            stdout: path_text(stdout)?,
            stderr: path_text(stderr)?,
            terminal: self.terminal().map(|terminal| terminal.size),
            credentials: self.plan.credentials(),
            supplementary_groups: self.supplementary_groups(),
            no_new_privs: self.needs_no_new_privs(),
            private_tmp: self.private_tmp()?,
            snapshot_mounts: self.mounts.clone(),
            leave_children: matches!(self.plan.subject, AttemptSubject::Start { .. }),
            waits_for_leftovers: self.waits_for_leftovers(),
            spared_until_ms: self.spared_until_ms(),
            cut_off_bounds: self.cut_off_bounds(),
            shutdown_grace_ms: Some(self.machine.settings().grace_ms),
            ..ProcessSpec::default()
        };
        self.set_limits(&mut spec);
        if self.host.keeper_features.limits_logs() {
            spec.reserved_disk_bytes = NonZeroU64::new(self.host.reserved_disk_bytes);
        }

        if let Some(Err(reason)) = &self.sent_files_verdict {
            return Ok(ProcessSpec { arguments: sent_files::failing_command(reason), ..spec });
        }

        match &self.plan.subject {
            AttemptSubject::Task(work) => self.set_task_command(&work.launch.spec, &mut spec)?,
            AttemptSubject::Start { task, .. } => {
                spec.arguments = split_command(&task.command_line)?;
                spec.environment = self.environment().into_iter().collect();
            }
        }

        spec.result_patterns = self.result_patterns(&spec.environment);
        match self.plan.subject.container() {
            Some(container) => self.wrap_in_container(container, &mut spec)?,
            None => self.wrap_in_shell(&mut spec)?,
        }
        self.wrap_in_tracer(&mut spec)?;
        Ok(spec)
    }

    /// Whether set-user-ID programs must grant the process no privileges.
    ///
    /// A task is in its pool's group, and root in a container may leave such programs in the pool's
    /// directories. A `nosuid` mount disables them, so a person may then use the machine's own
    /// set-user-ID programs, which rootless podman and Apptainer need.
    fn needs_no_new_privs(&self) -> bool {
        // In a snapshot, a set-user-ID program would see the user's files at paths that the user
        // chose.
        if self.plan.mounted().is_some() {
            return true;
        }

        let serves_people = self.host.task_users == TaskUsers::People;
        let UserIdentity::Person(person) = self.plan.subject.identity() else {
            return serves_people
                || self.plan.credentials().is_some_and(|credentials| is_pool_id(credentials.user));
        };

        let is_in_own_folder = self
            .plan
            .process()
            .is_some_and(|process| process.folder.is_some() && process.sums.is_none());
        let is_exempt = person.is_root() || (is_in_own_folder && is_nosuid(&self.host.data_dir));
        serves_people && !is_exempt
    }

    pub(super) fn supplementary_groups(&self) -> Vec<u32> {
        match &self.plan.user {
            Ok(Some(user)) if !self.plan.is_in_container() => {
                [user.groups.clone(), self.gpu_groups()].concat()
            }
            _ => Vec::new(),
        }
    }

    fn saved_attempt(&self) -> SavedAttempt {
        let started_ms = self.started.ms;
        let AttemptSubject::Task(work) = &self.plan.subject else {
            return SavedAttempt::Start { started_ms };
        };

        let mut launch = work.launch.clone();
        // A restarted worker recovers the attempt's reserved resources from these environment
        // variables.
        for (name, value) in self.reservation.iter().flat_map(|seat| seat.settings()) {
            launch.spec.environment.push(EnvironmentSetting { name: name.to_owned(), value });
        }
        if let Some(mounted) =
            launch.spec.assignment.as_mut().and_then(|task| task.mounted.as_mut())
        {
            // Do not save the snapshot's content list: it may be long, and the snapshot is already
            // unpacked.
            mounted.contents = Ok(Default::default());
        }

        let job = (*work.job).clone();
        let launch = Box::new(launch.into());
        match work.launch.part {
            AttemptRole::Whole => SavedAttempt::Task { started_ms, job, launch },
            part => SavedAttempt::Part { started_ms, job, launch, part },
        }
    }

    fn set_task_command(&self, task: &TaskSpec, spec: &mut ProcessSpec) -> Result<(), String> {
        spec.arguments = split_command(&task.command_line)?;
        self.use_script_copy(&mut spec.arguments)?;
        spec.guest_command = self.step_command();

        let mut environment = self.environment_for(Some(task));
        if environment.contains_key(slurm::OPTIONS_VARIABLE)
            && !self.plan.is_in_container()
            && let Some(path) = environment.get_mut("PATH")
        {
            slurm_commands::add_to_path(path, &self.host.data_dir, self.host.program.as_ref());
            self.add_site_variables(&mut environment);
        }

        if let Some(settings) = &task.process {
            let local = process_setup::LocalValues {
                working: &self.plan.visible_path(self.plan.directories.working()),
                program: &self.host.program,
                user_and_host: format!("{} on {}", self.plan.user_name(), self.host.name),
                output: self.plan.output_to(),
                earlier_output_suffix: task.earlier_output_suffix(),
            };
            process_setup::add_setup(settings, local, spec);
            process_setup::add_slurm_variables(
                settings,
                self.started.time.0 / 1_000,
                &mut environment,
            );
        }

        spec.environment = environment.into_iter().collect();
        Ok(())
    }

    /// Replaces the command by a call of the container runtime that runs it.
    fn wrap_in_container(
        &self,
        container: &Container,
        spec: &mut ProcessSpec,
    ) -> Result<(), String> {
        let boot = container::orphans::note_boot(&self.host.data_dir, self.host.boot).map_err(
            |error| format!("the worker could not save its record of the container: {error}"),
        )?;
        let label = format!("{boot}/{}", spec.key);
        (spec.clean_up_command, spec.clean_up_environment) = container::remove(&label);

        let mark = self.marker_path();
        let role = match (&mark, self.plan.role()) {
            (Some(mark), _) => container::ContainerRole::Coordinates(mark),
            (None, AttemptRole::Application) => container::ContainerRole::Follows,
            (None, _) => container::ContainerRole::Alone,
        };
        let images =
            self.host.node_directory(&self.plan.node.grant.node_id).join(container::IMAGES_FOLDER);
        let shares = self.share_volumes()?;
        let paths = container::ContainerPaths {
            node: &self.plan.node.layout,
            directories: &self.plan.directories,
            private: &self.secrets_directory(),
            id: &self.container_id_path(),
            label: &label,
            boot: &boot,
            shares: &shares.mount_points,
            authorities: self
                .trusted_authorities()
                .map(|known| container::CaBundlePaths { known, images: &images }),
        };

        let trust = ContainerTrust::new(self.host.task_users, pool_group_id(&self.plan.node.grant));
        let confinement = container::Confinement {
            trust,
            limits: &self.container_limits(),
            task_user: self.plan.task_user().map(|user| user.credentials),
            reserved_ports: container::ReservedPorts::denied_if(self.host.no_reserved_ports),
        };
        let (arguments, environment) = container::runtime_command(
            container,
            take(&mut spec.arguments),
            spec.environment.drain(..).collect(),
            role,
            paths,
            confinement,
            self.azure_proxy.as_ref().map(|proxy| &proxy.trust),
        )?;
        spec.arguments = arguments;
        spec.environment = environment.into_iter().collect();
        spec.directory = path_text(trust.directory(self.plan.directories.working()))?;
        Ok(())
    }

    /// Adds the shell that a coordination command needs, or a task with `outputTo` from Azure's
    /// API.
    fn wrap_in_shell(&self, spec: &mut ProcessSpec) -> Result<(), String> {
        let program = spec.arguments.first().cloned().unwrap_or_default();

        if let Some(mark) = self.marker_path() {
            let mark = path_text(self.plan.visible_path(mark))?;
            spec.arguments = coordination_command::wrap(take(&mut spec.arguments), mark);
            spec.wrapped_program = Some(program);
        } else if self.plan.process().is_none()
            && let Some(output) = self.plan.output_to()
        {
            spec.arguments = redirect_output::wrap(&output, take(&mut spec.arguments));
            spec.wrapped_program = Some(program);
        }
        Ok(())
    }

    /// Fails if the attempt's container is forbidden or unsupported here. Also called before the
    /// downloads, to fail early.
    pub(super) fn check_container(&self) -> Result<(), FailureInfo> {
        if !self.plan.is_in_container() {
            return Ok(());
        }

        let refuse = |reason: &str| Err(FailureInfo::user("ContainerInvalidSettings", reason));
        match self.plan.subject.assignment() {
            Some(Assignment { forbids_containers: true, .. }) => refuse(
                "Signed-in users can run containers only in pools that have a \
                 containerConfiguration; ask an operator to create such a pool.",
            ),
            // Require a `nosuid` mount: root in a container could leave a set-user-ID program in
            // the node's folders.
            Some(Assignment { owner: Some(_), .. })
                if rustix::process::geteuid().is_root() && !is_nosuid(&self.host.data_dir) =>
            {
                refuse(
                    "On a worker that runs as root, signed-in users can run containers only if the \
                     worker's data folder is mounted with nosuid; ask an operator to mount it that \
                     way.",
                )
            }
            _ => crate::attempt::container::check(),
        }
    }

    /// The terminal that replaces the attempt's output files, if the task asks for one.
    pub(super) fn terminal(&self) -> Option<Terminal> {
        match &self.plan.subject {
            AttemptSubject::Task(work)
                if !matches!(work.launch.part, AttemptRole::Coordination { .. })
                    && !self.plan.is_in_container() =>
            {
                Terminal::of(&work.launch.spec.others)
            }
            _ => None,
        }
    }

    /// The directory in which secrets are passed to the container runtime; tasks cannot see it.
    pub(super) fn secrets_directory(&self) -> PathBuf {
        let key = self.plan.key();
        let name = key.split_once('/').map_or(key.as_str(), |(_, name)| name);
        self.host.node_directory(&self.plan.node.grant.node_id).join("private").join(name)
    }

    /// The time limit of an attempt that keeps running after the host's lease expires; see
    /// [`ProcessSpec::spared_until_ms`].
    fn spared_until_ms(&self) -> Option<u64> {
        let limit_ms = self.machine.settings().wall_clock_ms.unwrap_or(u64::MAX);
        self.plan.outlives_lease().then(|| self.started.ms.saturating_add(limit_ms))
    }

    fn cut_off_bounds(&self) -> Option<CutOffBounds> {
        let bounds = self.plan.subject.assignment()?.cut_off_bounds;
        bounds.filter(|_| self.host.keeper_features.knows_cut_off_bounds())
    }

    /// Tells the keeper the attempt's new time limit, which it enforces while there is no lease.
    pub(super) fn send_time_limit(&self) {
        if let Some(until_ms) = self.spared_until_ms()
            && self.host.keeper_features.knows_cut_off_bounds()
        {
            self.host.send_to_keeper(KeeperRequest::Spare { key: self.plan.key(), until_ms });
        }
    }

    /// Creates empty stdout and stderr files first, so that users can fetch them even though the
    /// command never started.
    fn fail_launch(&self, message: String, ctx: &mut Context<Self>) {
        let files = [self.plan.directories.stdout(), self.plan.directories.stderr()];
        let credentials = self.plan.credentials();
        let creating = crate::spans::spawn_blocking(move || {
            let create = || files.iter().for_each(|file| drop(File::create_new(file)));
            match credentials {
                Some(credentials) => drop(acting_as(credentials, create)),
                None => create(),
            }
        });

        let end = ProcessEnd::NotSpawned { error: SpawnError::Launch, message };
        let input = AttemptInput(AttemptEvent::Process(end));
        ctx.spawn(creating.into_actor(self).map(|_, _, ctx| ctx.notify(input)));
    }
}

fn split_command(command_line: &str) -> Result<Vec<String>, &'static str> {
    shell::split(command_line).ok_or("the command line has an unclosed quote")
}

pub(super) fn path_text(path: PathBuf) -> Result<String, &'static str> {
    path.into_os_string()
        .into_string()
        .map_err(|_| "the path of the worker's data folder is not valid UTF-8")
}
