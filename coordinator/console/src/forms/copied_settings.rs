//! Decides about each setting of a copied job for which the form has no field. The copy keeps it,
//! names it as left out, or is refused. The specs are taken apart without `..`, so a new field does
//! not compile until it has one of these fates.
//!
//! Kept settings become part of a [`Submission`], so they pass the checks of `lote submit`.

use super::copy::NotCopyable;
use lote_api::job_control::submission::Submission;
use lote_coordinator::api::native::job_control::submission::specs;
use lote_core::state::jobs::retention::KEEP;
use lote_core::state::people::SHARE_PROPERTY;
use lote_types::model::{
    AFTER_VARIABLE, FILES_METADATA, FaultRules, IfCutOff, JobId, Span, TaskConstraints,
    TaskFailureAction, TaskResources, Terminal, WarnBefore,
};
use lote_types::parse::duration::Seconds;
use lote_types::spec::{
    DependencyEvent, DependencyTarget, IfNever, JobDependency, JobSpec, StartConditions, TaskSpec,
};
use std::collections::BTreeSet;

/// What a copy takes from its original job, beyond the form's fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedSettings {
    pub job: JobId,
    /// The submission to which the form's fields are added.
    pub kept: Submission,
    /// Whether the job has `pipefail`, and another shell than the form's own.
    pub has_pipefail: bool,
    /// Whether it is a stored job whose tasks are not observed.
    pub is_unobserved: bool,
    pub left_out: BTreeSet<&'static str>,
}

/// What the specs of the original job do not tell.
#[derive(Debug, Default)]
pub struct CopyContext {
    pub is_own_job: bool,
    pub has_notification: bool,
    pub pool_rule: Option<IfCutOff>,
    /// The job's start conditions, also if an older release has stored them outside the spec.
    pub start: StartConditions,
}

impl CopiedSettings {
    pub fn empty(job: JobId) -> CopiedSettings {
        CopiedSettings {
            job,
            kept: Submission::default(),
            has_pipefail: false,
            is_unobserved: false,
            left_out: BTreeSet::new(),
        }
    }

    /// Returns `None` if the form's fields describe the whole job.
    pub fn read(
        job: &JobSpec,
        tasks: &[TaskSpec],
        retention: Span,
        context: &CopyContext,
    ) -> Result<Option<CopiedSettings>, NotCopyable> {
        let nothing = CopiedSettings::empty(job.id.clone());
        let mut settings = nothing.clone();
        settings.read_job(job, context)?;
        settings.read_start(&context.start);
        for task in tasks {
            settings.read_task(task)?;
        }
        if let Some(inherited) = job.inherited_variables.as_ref().filter(|_| context.is_own_job) {
            settings.kept.process.inherited_variables.clone_from(&inherited.variables);
        }

        // In a real folder, an explicit `run` also accepts two copies of a task.
        if job.faults.outlives_lease && settings.kept.process.has_user_paths() {
            settings.kept.if_cut_off = job.faults.may_overlap.then_some(IfCutOff::Run);
        }

        if !TaskConstraints::is_default_retention(retention) {
            settings.kept.output_time_s = retention.as_limit_ms().map(|ms| ms.div_ceil(1_000));
            settings.leave_out(&[(retention.is_unlimited(), "--keep-output")]);
        }
        Ok((settings != nothing).then_some(settings))
    }

    fn read_job(&mut self, job: &JobSpec, context: &CopyContext) -> Result<(), NotCopyable> {
        let JobSpec {
            display_name,
            auto_pool,
            constraints,
            on_task_failure,
            uses_task_dependencies,
            allow_task_preemption,
            request,
            uses_azure_names,
            manager,
            preparation,
            release,
            environment,
            inherited_variables,
            metadata,
            slurm,
            snapshot,
            may_idle,
            failure_limit,
            remotes,
            faults,
            stored,
            others,
            // The form or the context has these.
            id: _,
            pool: _,
            priority: _,
            max_parallel_tasks: _,
            start: _,
            notification: _,
            // The coordinator sets these for each submission.
            on_all_tasks_complete: _,
            worker_protocol: _,
            met_dependencies: _,
            retry_of: _,
            is_resumed: _,
            is_partial: _,
            is_interactive: _,
            store: _,
            later_owner_id: _,
        } = job;
        let properties = others.members();
        let is_shared = others.get(SHARE_PROPERTY) == Some(true);

        if remotes.is_some() {
            return Err(NotCopyable::HasRemotes);
        }
        refuse(&[
            (slurm.is_some(), "Slurm's options"),
            (snapshot.is_some(), "a snapshot of a folder (--bring, --with, --sync)"),
            (manager.is_some(), "a job manager task"),
            (preparation.is_some() || release.is_some(), "preparation and release tasks"),
            (*uses_task_dependencies, "dependencies between tasks"),
            (properties.contains_key("hosts"), "--host, --not-host and --label"),
            (properties.contains_key("networkConfiguration"), "networkConfiguration"),
        ])?;

        let has_waited = environment.iter().any(|variable| variable.name == AFTER_VARIABLE);
        self.leave_out(&[
            // The command or the URL may hold a secret of the job's owner.
            (context.has_notification, "--notify"),
            // One user's choice must not publish another user's job.
            (is_shared && !context.is_own_job, "--share"),
            (inherited_variables.is_some() && !context.is_own_job, "the submitter's variables"),
            // The earlier stages are checked again.
            (stored.as_ref().is_some_and(|stored| !stored.as_is.is_empty()), "--as-is"),
            // Only an operator grants this.
            (*may_idle, "--may-idle"),
            (has_waited, "the conditions of --after that are already met"),
            (!constraints.max_wall_clock.is_unlimited(), "--deadline"),
            (auto_pool.is_some(), "autoPoolSpecification"),
            (*on_task_failure != TaskFailureAction::NoAction, "onTaskFailure"),
            (*allow_task_preemption, "allowTaskPreemption"),
            (*uses_azure_names, "Azure's host names"),
            (metadata.iter().any(|item| item.name != FILES_METADATA), "metadata"),
        ]);

        let FaultRules { outlives_lease, runs_once, may_overlap: _, tries_other_hosts: _ } =
            *faults;
        // The user may choose another pool for the copy, which lacks this pool's rule.
        let defaults = [context.pool_rule, None].map(|rule| specs::outlives_lease(job, rule));
        if defaults != [outlives_lease; 2] {
            self.kept.if_cut_off =
                Some(if outlives_lease { IfCutOff::Run } else { IfCutOff::Stop });
        }
        self.has_pipefail = stored.as_ref().is_some_and(|stored| {
            stored.has_pipefail && stored.command.first().is_some_and(|shell| shell != "/bin/sh")
        });
        self.is_unobserved = stored.as_ref().is_some_and(|stored| stored.observation.is_none());
        self.kept.no_requeue = runs_once;
        self.kept.name.clone_from(display_name);
        self.kept.max_failures = failure_limit.map(|limit| limit.max);
        self.kept.keep = others.get(KEEP) == Some(true);
        self.kept.share = is_shared && context.is_own_job;

        let mut request = request.as_deref().cloned().unwrap_or_default();
        request.resources = Default::default();
        request.limits.clear();
        self.kept.request = (request != TaskResources::default()).then_some(request);
        Ok(())
    }

    fn read_start(&mut self, start: &StartConditions) {
        let StartConditions { hold, not_before, after, after_any, cluster_hold: _, if_never: _ } =
            start;
        // A job is often held because it needs the changes that its copy has.
        self.leave_out(&[(!hold.is_empty(), "--hold")]);

        self.kept.start.not_before = *not_before;
        if !after.is_empty() {
            self.kept.start.after = start.unmet().cloned().collect();
            self.kept.start.after_any = *after_any;
            self.kept.start.if_never = IfNever::Refuse;
        }
    }

    fn read_task(&mut self, task: &TaskSpec) -> Result<(), NotCopyable> {
        let TaskSpec {
            process,
            container,
            multi_instance,
            has_token,
            affinity_id,
            table_row,
            others,
            // The form has these. All its variables are explicit, because the user can edit them.
            command_line: _,
            packages: _,
            resource_files: _,
            output_files: _,
            environment: _,
            implied_variables: _,
            // The coordinator sets these for each submission.
            id: _,
            display_name: _,
            assignment: _,
            user_identity: _,
            is_person_optional: _,
            command_template: _,
            file_templates: _,
            has_whole_inputs: _,
            value: _,
        } = task;
        let properties = others.members();

        refuse(&[
            (task.is_of_slurm(), "Slurm's options"),
            (container.is_some(), "--image"),
            (multi_instance.is_some(), "tasks on several nodes"),
            (task.output_to().is_some(), "--stdout, --stderr and --append"),
            (properties.contains_key(WarnBefore::MEMBER), "--signal"),
        ])?;
        self.leave_out(&[
            (table_row.is_some(), "the column names of --table"),
            (properties.contains_key(Terminal::MEMBER), "the terminal"),
            (*has_token, "authenticationTokenSettings"),
            (!affinity_id.is_empty(), "affinityInfo"),
        ]);

        self.kept.process = process.as_deref().cloned().unwrap_or_default();
        // Like a retry, the copy runs today's script.
        self.kept.process.batch_script = None;
        Ok(())
    }

    fn leave_out(&mut self, settings: &[(bool, &'static str)]) {
        self.left_out.extend(settings.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| *name));
    }

    pub fn left_out_note(&self) -> Option<String> {
        let names = Vec::from_iter(self.left_out.iter().copied()).join(", ");
        (!names.is_empty()).then(|| format!("The copy leaves out these settings: {names}."))
    }

    /// The kept settings as options of `lote submit`, except for the type of `--gpus`.
    pub fn options(&self) -> Vec<String> {
        let kept = &self.kept;
        let request = kept.request.clone().unwrap_or_default();
        let growth = request.memory_growth;
        let cut_off =
            kept.if_cut_off.map(|rule| if rule == IfCutOff::Run { "run" } else { "stop" });

        let mut options = vec![
            ("--name", kept.name.clone()),
            ("--retry-memory", (growth > 1).then(|| format!("x{growth}"))),
            ("--max-failures", kept.max_failures.map(|max| max.to_string())),
            ("--if-cut-off", cut_off.map(str::to_owned)),
            ("--keep-output", kept.output_time_s.map(|seconds| Seconds(seconds).to_string())),
            ("--begin", kept.start.not_before.map(|time| time.to_string())),
        ];
        options.extend(kept.start.after.iter().map(|after| ("--after", after_value(after))));
        let flags = [
            ("--after-any", kept.start.after_any),
            ("--exclusive", request.is_exclusive),
            ("--preemptible", request.is_preemptible),
            ("--no-requeue", kept.no_requeue),
            ("--no-observe", self.is_unobserved),
            ("--keep", kept.keep),
            ("--share", kept.share),
        ];

        let given = options.into_iter().filter_map(|(name, value)| Some([name.to_owned(), value?]));
        let set = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned());
        given.flatten().chain(set).collect()
    }
}

/// Refuses a job that has a setting without which its copy would do something else.
fn refuse(settings: &[(bool, &'static str)]) -> Result<(), NotCopyable> {
    let found = settings.iter().find(|(is_set, _)| *is_set);
    found.map_or(Ok(()), |(_, name)| Err(NotCopyable::Unsupported(name)))
}

fn after_value(dependency: &JobDependency) -> Option<String> {
    let DependencyTarget::Id(job) = &dependency.on else { return None };
    let task = dependency.task.as_ref().map(|task| format!("/{task}")).unwrap_or_default();
    let event = match dependency.until {
        DependencyEvent::Succeeded => "",
        DependencyEvent::Ended => ":any",
        DependencyEvent::Failed => ":failed",
        DependencyEvent::Started => ":started",
        DependencyEvent::Each => ":each",
    };
    Some(format!("{job}{task}{event}"))
}
