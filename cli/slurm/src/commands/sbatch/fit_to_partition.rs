//! Fits a job's request to its partition, and completes it with Slurm's defaults.

use super::clusters_option::{self, ClusterChoice};
use super::{COMMAND, JobScript, dependency_problem, failure, submission_failure};
use crate::commands::srun;
use crate::formats::user_names;
use crate::invocation::{self, EarlyExit};
use crate::{array_elements, own_jobs, partitions};
use lote_api::capacity::partitions::{Partition, Partitions};
use lote_api::job_control::change_resources::HOW_TO_SHARE_GPUS;
use lote_client::Client;
use lote_jobs::submit::LocalJob;
use lote_jobs::submit::options::resources::ResourceArguments;
use lote_jobs::submit::options::slurm::dependency::{InvalidDependency, JobNaming};
use lote_jobs::submit::options::slurm::{Directives, JobRequest, JobSize, RequestDefaults};
use lote_jobs::submit::options::slurm_settings::SlurmSettings;
use lote_shared::clock;
use lote_steps::placement::Distribution;
use lote_terminal::{Output, errln};
use lote_types::model::{OutputTo, PoolState, Ranks, RemoteChoice, RemoteName, is_qos_among};
use lote_types::spec::slurm::SlurmJobOptions;
use lote_types::spec::slurm::mail::MailEvent;
use std::ops::RangeInclusive;
use std::path::Path;

/// How a command submits its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubmitMode {
    /// The output goes to files.
    Batch,
    /// The output goes to the named command, which stays attached to the job.
    Attached(&'static str),
    /// The job is only checked, not submitted.
    Test,
}

/// The job of a script, as it is to be submitted.
pub async fn prepare(
    script: JobScript,
    directives: &Directives,
    mode: SubmitMode,
) -> Result<(Client, LocalJob), EarlyExit> {
    let submit_dir =
        std::env::current_dir().map_err(|error| failure(format!("getcwd failed: {error}")))?;
    let mut job = JobDraft::from_directives(directives)?;

    let client = invocation::client().map_err(|error| submission_failure(&error))?;
    let mut partitions =
        partitions::fetch(&client).await.map_err(|error| submission_failure(&error))?;
    array_elements::resolve_dependencies(&client, &mut job.request.start.after).await?;

    let remotes = job.choose_remotes(directives, &partitions.remotes, mode)?;
    // The size of a job is checked against the queue's own machines only.
    for partition in &mut partitions.partitions {
        partition.hosts.retain(|host| host.remote.is_none());
    }

    let requested_pool = job.choose_pool(&partitions);
    let target_pool = requested_pool.as_deref().or_else(|| partitions.default_partition());
    let partition = partitions.partitions.iter().find(|candidate| {
        Some(candidate.pool.as_str()) == target_pool && candidate.state == PoolState::Active
    });
    let pool = requested_pool.or_else(|| partition.map(|partition| partition.pool.clone()));

    job.apply_qos(partition);
    if remotes.is_none() {
        job.fit_to_partition(&partitions, pool.as_deref(), partition)?;
    }
    job.resolve_exclusivity(partition);
    let mails_summary = job.check_mail(partition, remotes.is_some());
    if job.request.priority > 0 && client.person().is_some() {
        job.warn(
            "the job gets the default priority, because only operators can raise a job's priority \
             (with `scontrol update`)",
        );
        job.request.priority = 0;
    }

    let command = if let SubmitMode::Attached(command) = mode { command } else { COMMAND.name };
    for warning in &job.request.warnings {
        errln!("{command}: warning: {warning}");
    }

    job.size.order.partition = pool.clone().unwrap_or_default();
    let pool_slots = partition.map(|partition| partition.slots_per_node);
    let settings = SlurmSettings {
        pool_slots,
        mails_summary,
        remotes,
        ..job.settings(&script, &submit_dir, mode)
    };
    Ok((
        client,
        LocalJob::for_slurm(script.content, &job.request, job.size.resources, pool, settings),
    ))
}

/// A job's request, and the size that it has so far.
#[derive(Debug)]
pub struct JobDraft {
    pub request: JobRequest,
    pub size: JobSize,
    /// See [`SlurmSettings::divisible`].
    divisible: Option<JobSize>,
    is_preemptible: bool,
    node_counts: RangeInclusive<u32>,
    uid: u32,
    user: String,
}

impl JobDraft {
    /// Reads the job's options, and sizes it for the fewest machines.
    pub fn from_directives(directives: &Directives) -> Result<JobDraft, EarlyExit> {
        let (uid, user) = user_names::current();
        let defaults = RequestDefaults {
            export: "ALL",
            mail_user: &user,
            cores: Some(1),
            job_naming: JobNaming::Numbers,
        };
        let request = JobRequest::read(directives, defaults, clock::wall()).map_err(|error| {
            error
                .downcast_ref::<InvalidDependency>()
                .map_or_else(|| failure(&error), dependency_problem)
        })?;
        if let Some(directive) = request.size.unsupported.first() {
            let is_part_of_gpu =
                ["shard", "mps", "."].iter().any(|word| directive.value.contains(word));
            let advice =
                if is_part_of_gpu { format!("; {HOW_TO_SHARE_GPUS}") } else { String::new() };
            return Err(failure(format!(
                "{} is not supported: the only generic resources that a job can request are whole \
                 GPUs of one type{advice}",
                directive.location()
            )));
        }

        let named_hosts = request.hosts.as_ref().map_or(0, |hosts| hosts.names.len() as u32);
        let node_counts = request.size.node_counts(named_hosts).map_err(failure)?;
        let size =
            request.size_on(*node_counts.start(), ResourceArguments::default()).map_err(failure)?;

        // Only steps use the distribution. Refuse a wrong one before the job has waited in the
        // queue.
        if let Some(distribution) = &size.order.rare().distribution {
            distribution.parse::<Distribution>().map_err(failure)?;
        }

        Ok(JobDraft {
            request,
            size,
            divisible: None,
            is_preemptible: false,
            node_counts,
            uid,
            user,
        })
    }

    pub fn size_on(&self, nodes: u32) -> Result<JobSize, EarlyExit> {
        let mut size =
            self.request.size_on(nodes, ResourceArguments::default()).map_err(failure)?;
        size.resources.preemptible = self.is_preemptible;
        Ok(size)
    }

    /// The job's size if the cluster may divide its tasks among at most `machines_max` machines
    /// when it starts.
    fn divisible_size(&self, partition: Option<&Partition>, machines_max: u32) -> Option<JobSize> {
        let names_hosts = self.request.hosts.as_ref().is_some_and(|hosts| !hosts.names.is_empty());
        if !partition?.divides_ranks || self.request.is_exclusive || names_hosts {
            return None;
        }

        let ranks =
            Ranks { machines_max: machines_max.try_into().ok()?, ..self.request.size.ranks()? };
        let mut size = self.size_on(1).ok()?;
        size.resources.ranks = Some(ranks);
        ranks.can_divide(&size.resources.request()?.resources).then_some(size)
    }

    /// The remotes that `--clusters` names, among the `existing` ones.
    fn choose_remotes(
        &mut self,
        directives: &Directives,
        existing: &[RemoteName],
        mode: SubmitMode,
    ) -> Result<Option<RemoteChoice>, EarlyExit> {
        let names: Vec<&str> = directives.list("clusters").collect();
        match clusters_option::choose(&names, existing).map_err(failure)? {
            ClusterChoice::Local => Ok(None),
            ClusterChoice::Unknown(names) => {
                self.warn(format!(
                    "`{names}` is not a remote (see `lote remote list`), so the job will run on \
                     your own machines"
                ));
                Ok(None)
            }
            ClusterChoice::Remotes(remotes) if mode == SubmitMode::Attached(srun::COMMAND.name) => {
                Err(failure(format!(
                    "steps cannot run on a remote; use `lote run --remote {remotes}`, or `sbatch \
                     -M {remotes}`"
                )))
            }
            ClusterChoice::Remotes(remotes) => Ok(Some(remotes)),
        }
    }

    /// The pool that `--partition` names. A personal queue ignores an unknown one, so that it runs
    /// the scripts of a site unchanged.
    fn choose_pool(&mut self, partitions: &Partitions) -> Option<String> {
        let pool = partitions.named(&self.request.partitions)?.to_owned();
        let exists = partitions.partitions.iter().any(|partition| partition.pool == pool);
        if exists || !own_jobs::is_personal_queue() {
            return Some(pool);
        }

        self.warn(format!("--partition={pool} is ignored, because your queue has no such pool"));
        None
    }

    fn apply_qos(&mut self, partition: Option<&Partition>) {
        let qos = self.size.order.qos.as_deref();
        self.is_preemptible =
            partition.is_some_and(|partition| is_qos_among(qos, &partition.preemptible_qos));
        self.size.resources.preemptible = self.is_preemptible;
    }

    fn warn(&mut self, warning: impl Into<String>) {
        self.request.warnings.push(warning.into());
    }

    /// Chooses the number of machines. Refuses a job that the pool's machines or the user's limits
    /// can never run.
    fn fit_to_partition(
        &mut self,
        partitions: &Partitions,
        pool: Option<&str>,
        partition: Option<&Partition>,
    ) -> Result<(), EarlyExit> {
        let nodes = self.size.order.nodes;
        if nodes > 1
            && self.request.size.nodes.is_none()
            && partition.is_some_and(|partition| !partition.takes_wide)
        {
            self.warn(format!(
                "the job gets one node instead of {nodes}, because its partition allows only one \
                 node per job"
            ));
            self.size = self.size_on(1)?;
        }

        let shortfall = |size: &JobSize| {
            let demand = size.resources.request().unwrap_or_default();
            partitions::find_shortfall(
                partitions,
                pool,
                self.request.hosts.as_ref(),
                &demand,
                size.order.nodes,
            )
        };
        let divisible = if self.request.size.wants_fewest_nodes {
            None
        } else {
            self.divisible_size(partition, *self.node_counts.end())
        };

        if let Some(reason) =
            divisible.as_ref().and_then(shortfall).or_else(|| shortfall(&self.size))
        {
            let unavailable = failure(format!(
                "Batch job submission failed: Requested node configuration is not available: \
                 {reason}"
            ));
            if !partition.is_some_and(|partition| partition.of_machines) {
                return Err(unavailable);
            }

            // Tasks that do not fit on the fewest machines are spread over more, in equal parts if
            // possible.
            let larger_counts = self.size.order.nodes + 1..=*self.node_counts.end();
            let sizes = larger_counts.flat_map(|nodes| {
                [self.size_on(nodes).ok(), self.divisible_size(partition, nodes)]
            });
            let fitting = sizes.flatten().find(|size| shortfall(size).is_none());
            self.size = fitting.ok_or(unavailable)?;
        }
        self.divisible = divisible;

        // Equal parts are rounded up, so they may need more than the ranks themselves.
        let JobSize { resources, order: slurm_options } =
            self.divisible.as_ref().unwrap_or(&self.size);
        let demand = resources.request().unwrap_or_default();
        if partitions::borrows(partitions, pool, &demand) {
            return Ok(());
        }

        match partitions::find_exceeded_limit(
            &partitions.each,
            &demand.resources,
            slurm_options.nodes,
        ) {
            Some(reason) => Err(failure(format!(
                "Batch job submission failed: Job violates accounting/QOS policy: {reason}"
            ))),
            None => Ok(()),
        }
    }

    /// Settles whether the job has its nodes to itself, which depends on the kind of pool.
    fn resolve_exclusivity(&mut self, partition: Option<&Partition>) {
        let JobSize { resources, order: slurm_options } = &mut self.size;
        if partition.is_some_and(|partition| partition.of_machines) {
            resources.exclusive = self.request.is_exclusive;
            slurm_options.is_exclusive = self.request.is_exclusive;
        } else if slurm_options.nodes > 1 {
            // The job has exclusive nodes, so the node size decides its cores.
            resources.cores = None;
        } else if let Some(Partition { pool, slots_per_node: 1, takes_wide: true, .. }) = partition
            && !self.request.is_exclusive
        {
            self.warn(format!(
                "partition `{pool}` runs one job on each node; to let small jobs share nodes, \
                 create a partition with `lote pool create NAME --machines`"
            ));
        }
    }

    /// Slurm would accept the job in silence, and scripts read its number from `sbatch 2>&1`.
    fn warn_in_terminal(&mut self, warning: &str) {
        if Output::Stderr.is_terminal() {
            self.warn(warning);
        }
    }

    /// Warns if the job's mail cannot be sent. Returns whether a separate job has to send the mail
    /// about the end of this array.
    fn check_mail(&mut self, partition: Option<&Partition>, has_remotes: bool) -> bool {
        let Some(mail) = &self.size.order.rare().mail else { return false };
        let needs_summary = self.request.array.is_some()
            && !mail.is_for_each_task
            && mail.is_for_any(&[MailEvent::End, MailEvent::Fail]);

        if has_remotes {
            self.warn_in_terminal(
                "if the job runs on a remote, mail is sent only if the remote machine has \
                 `sendmail`",
            );
        } else if let Some(Partition { pool, hosts, .. }) = partition
            && !hosts.iter().any(|host| host.sends_mail)
        {
            self.warn_in_terminal(&format!(
                "no mail is sent for this job, because no machine in partition `{pool}` has a \
                 sendmail program"
            ));
            return false;
        }

        needs_summary
    }

    /// Collects the job's settings that `lote job submit` has no options for.
    pub(super) fn settings(
        &self,
        script: &JobScript,
        submit_dir: &Path,
        mode: SubmitMode,
    ) -> SlurmSettings {
        let request = &self.request;
        let slurm_options = self.build_slurm_options(script, submit_dir);
        let output = OutputTo {
            stdout: Some(slurm_options.stdout.clone()),
            stderr: Some(slurm_options.stderr.as_ref().unwrap_or(&slurm_options.stdout).clone()),
            append: request.appends,
        };

        SlurmSettings {
            command: [&script.program].into_iter().chain(&script.arguments).cloned().collect(),
            output: matches!(mode, SubmitMode::Batch | SubmitMode::Test).then_some(output),
            divisible: self.divisible.clone(),
            limits: request.limits.clone(),
            warning: request.signal.as_ref().map(|signal| signal.to_spec().clone()),
            start: request.start.clone(),
            hosts: request.hosts.clone(),
            // In a pool of slots, a job takes all slots of a node instead of the machine.
            takes_node: request.is_exclusive && !slurm_options.is_exclusive,
            is_test: mode == SubmitMode::Test,
            priority: request.priority,
            deadline_s: request.deadline_s,
            order: slurm_options,
            ..SlurmSettings::default()
        }
    }

    /// Collects the options that the job's processes and Slurm's other commands need later.
    fn build_slurm_options(&self, script: &JobScript, submit_dir: &Path) -> SlurmJobOptions {
        let request = &self.request;
        let work_dir = request
            .folder
            .as_ref()
            .map_or_else(|| submit_dir.to_owned(), |chdir| submit_dir.join(chdir));
        let command_line: Vec<&str> =
            [&script.path].into_iter().chain(&script.arguments).map(String::as_str).collect();
        let default_stdout =
            if request.array.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" };
        let steps_signal = request.signal.as_ref().filter(|signal| !signal.is_for_shell());

        SlurmJobOptions {
            name: request.name.as_ref().unwrap_or(&script.name).clone(),
            user: self.user.clone(),
            uid: self.uid,
            gid: rustix::process::getgid().as_raw(),
            submit_host: lote_shared::machine_id::host_name(),
            submit_dir: submit_dir.display().to_string(),
            work_dir: work_dir.display().to_string(),
            command: command_line.join(" "),
            stdout: request.stdout.as_deref().unwrap_or(default_stdout).to_owned(),
            stderr: request.stderr.clone(),
            steps_signal: steps_signal.map(|signal| signal.to_spec().signal.clone()),
            ..self.size.order.clone()
        }
    }
}
