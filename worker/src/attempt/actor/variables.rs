//! Collects an attempt's environment variables from its job, its task, its reserved resources and
//! its host.

use super::{AttemptActor, AttemptPlan, AttemptSubject};
use crate::attempt::environment::{EnvironmentSources, environment};
use crate::disk::layout::{NodeLayout, TaskLayout};
use crate::system;
use lote_types::model::{AFTER_VARIABLE, EnvironmentSetting, PortRange, Terminal, UserIdentity};
use lote_types::spec::TaskSpec;
use lote_types::spec::folder_snapshot::SNAPSHOT_VARIABLE;
use std::collections::BTreeMap;

impl AttemptPlan {
    /// The name of the user that the attempt runs as.
    pub(super) fn user_name(&self) -> &str {
        if self.system().is_some() {
            return self.user_inside().0;
        }

        self.task_user().map_or(self.host.user.as_str(), |user| &user.name)
    }

    pub(super) fn sees_machine_files(&self) -> bool {
        !self.is_in_container() && self.node.system.is_none()
    }

    fn has_shared_on_path(&self) -> bool {
        match &self.subject {
            AttemptSubject::Start { task, .. } => task.has_shared_on_path,
            AttemptSubject::Task(_) => {
                self.subject.assignment().is_some_and(|assignment| assignment.has_shared_on_path)
            }
        }
    }

    /// The variables that do not depend on the preparation or on the reserved resources.
    pub(super) fn given_environment(&self, spec: Option<&TaskSpec>) -> BTreeMap<String, String> {
        let job_environment: Vec<EnvironmentSetting>;
        let (task, settings): (_, &[EnvironmentSetting]) = match &self.subject {
            AttemptSubject::Task(work) => {
                let job = &work.job;
                let spec = spec.unwrap_or(&work.launch.spec);
                // Distrust the job's environment: the voucher does not always cover the task's job.
                let is_vouched = matches!(spec.user_identity, UserIdentity::Person(_));
                let after_settings =
                    job.environment.iter().filter(|setting| setting.name == AFTER_VARIABLE);
                job_environment = if is_vouched {
                    after_settings.cloned().collect()
                } else {
                    job.environment.clone()
                };
                (
                    Some((job.job_id.as_str(), spec.id.as_str(), job_environment.as_slice())),
                    &spec.environment,
                )
            }
            AttemptSubject::Start { task, .. } => (None, &task.environment),
        };

        let root = self.visible_path(self.node.layout.root.clone());
        let directory = self.visible_path(self.directories.directory.clone());
        let sources = EnvironmentSources {
            grant: &self.node.grant,
            node: &NodeLayout { root },
            directories: &TaskLayout { directory },
            task,
            settings,
            user: (!self.is_in_container()).then_some(self.user_name()),
            identity: self.subject.identity(),
            identity_user: self.user_name(),
            has_shared_on_path: self.has_shared_on_path(),
            reserved_disk_bytes: self.host.reserved_disk_bytes,
        };
        let mut variables = environment(&sources);

        if let Some(process) = spec.and_then(|spec| spec.process.as_deref()) {
            variables.extend(
                process
                    .variables()
                    .chain(process.functions.clone())
                    .map(|setting| (setting.name, setting.value)),
            );
            variables.extend(process.folder.clone().map(|folder| ("PWD".to_owned(), folder)));
        }

        self.adapt_variables_to_system(&mut variables, &sources);
        variables
    }
}

impl AttemptActor {
    pub(super) fn environment(&self) -> BTreeMap<String, String> {
        match &self.plan.subject {
            AttemptSubject::Task(work) => self.environment_for(Some(&work.launch.spec)),
            AttemptSubject::Start { .. } => self.environment_for(None),
        }
    }

    pub(super) fn environment_for(&self, spec: Option<&TaskSpec>) -> BTreeMap<String, String> {
        let mut variables = self.plan.given_environment(spec);
        if let Some(mounted) = self.plan.mounted() {
            variables.insert(SNAPSHOT_VARIABLE.to_owned(), mounted.snapshot.folder.id.clone());

            // Stop `uv run` from rebuilding editable packages, which fails offline. The worker has
            // checked only the virtualenv at uv's default path.
            if !self.needs_uv_sync || variables.contains_key("UV_PROJECT_ENVIRONMENT") {
                variables.entry("UV_NO_SYNC".to_owned()).or_insert_with(|| "1".to_owned());
            }
        }

        self.replace_missing_home(&mut variables);
        self.add_resource_variables(&mut variables);
        self.add_proxy_variables(&mut variables);
        self.host.trust.add_variables(&mut variables, !self.plan.sees_machine_files());
        if self.plan.system().is_some()
            && let Some(bundle) = self.trusted_authorities()
        {
            for (name, value) in system::trust_files(bundle).variables() {
                variables.entry(name.to_owned()).or_insert(value);
            }
        }

        if !self.plan.is_in_container() {
            variables.insert("LOTE_HOST".to_owned(), self.host.name.clone());
        }
        if self.plan.sees_machine_files() {
            variables.insert("LOTE_PROGRAM".to_owned(), self.host.program.clone());
            variables.insert(PortRange::VARIABLE.to_owned(), self.host.step_ports.to_string());
        }

        if let Some(terminal) = self.terminal() {
            let term = Some(terminal.term).filter(|term| !term.is_empty());
            variables
                .entry("TERM".to_owned())
                .or_insert(term.unwrap_or_else(|| Terminal::TERM_USUAL.to_owned()));
        }

        variables
    }
}
