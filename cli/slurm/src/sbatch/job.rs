//! Fits a job's request to its partition, and completes it with Slurm's defaults.

use super::{COMMAND, Script, dependency_problem, failed, refused};
use crate::call::{self, End};
use crate::{elements, machines, user};
use lote_api::partitions::{Partition, Partitions};
use lote_client::Client;
use lote_jobs::submit::Submit;
use lote_jobs::submit::batch::SlurmSettings;
use lote_jobs::submit::resources::ResourceOptions;
use lote_jobs::submit::slurm::dependency::{InvalidDependency, JobNaming};
use lote_jobs::submit::slurm::{Directives, JobRequest, JobSize, RequestDefaults};
use lote_shared::clock;
use lote_steps::layout::Distribution;
use lote_types::model::{OutputTo, PoolState, Ranks, is_qos_among};
use lote_types::spec::slurm::Order;
use lote_types::spec::slurm::mail::Event;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;

/// How a command submits its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubmitMode {
    /// The output goes to files.
    Batch,
    /// The output goes to the named command, which stays attached to the job.
    Attended(&'static str),
    /// The job is only checked, not submitted.
    Test,
}

/// The job of a script, as it is to be submitted.
pub async fn prepare(
    script: Script,
    directives: &Directives,
    mode: SubmitMode,
) -> Result<(Client, Submit), End> {
    let folder =
        std::env::current_dir().map_err(|error| failed(format!("getcwd failed: {error}")))?;
    let mut job = JobDraft::read(directives)?;

    let client = call::client().map_err(|error| refused(&error))?;
    let partitions = machines::ask(&client).await.map_err(|error| refused(&error))?;
    elements::resolve_dependencies(&client, &mut job.request.start.after).await?;

    let named = partitions.named(&job.request.partitions).map(str::to_owned);
    let wanted = named.as_deref().or_else(|| partitions.usual());
    let partition = partitions
        .partitions
        .iter()
        .find(|one| Some(one.pool.as_str()) == wanted && one.state == PoolState::Active);
    let pool = named.or_else(|| partition.map(|partition| partition.pool.clone()));

    job.read_qos(partition);
    job.fit(&partitions, pool.as_deref(), partition)?;
    job.claim_nodes(partition);
    let mails_summary = job.check_mail(partition);
    if job.request.priority > 0 && client.person().is_some() {
        job.warn("the job gets the usual priority; operators raise it with `scontrol update`");
        job.request.priority = 0;
    }

    let command = if let SubmitMode::Attended(command) = mode { command } else { COMMAND.name };
    for warning in &job.request.warnings {
        eprintln!("{command}: warning: {warning}");
    }

    job.size.order.partition = pool.clone().unwrap_or_default();
    let pool_slots = partition.map(|partition| partition.slots_per_node);
    let settings =
        SlurmSettings { pool_slots, mails_summary, ..job.settings(&script, &folder, mode) };
    Ok((
        client,
        Submit::for_slurm(script.content, &job.request, job.size.resources, pool, settings),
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
    pub fn read(directives: &Directives) -> Result<JobDraft, End> {
        let (uid, user) = user::own();
        let defaults = RequestDefaults {
            export: "ALL",
            mail_user: &user,
            cores: Some(1),
            job_naming: JobNaming::Numbers,
        };
        let request = JobRequest::read(directives, defaults, clock::wall()).map_err(|error| {
            error
                .downcast_ref::<InvalidDependency>()
                .map_or_else(|| failed(&error), dependency_problem)
        })?;
        if let Some(directive) = request.size.unsupported.first() {
            return Err(failed(format!(
                "{} has no equal here: GPUs alone are counted, of one type",
                directive.at()
            )));
        }

        let named_hosts = request.hosts.as_ref().map_or(0, |hosts| hosts.names.len() as u32);
        let node_counts = request.size.node_counts(named_hosts).map_err(failed)?;
        let size =
            request.size_on(*node_counts.start(), ResourceOptions::default()).map_err(failed)?;

        // Only steps use the distribution. Refuse a wrong one before the job has waited for its
        // turn.
        if let Some(distribution) = &size.order.rare().distribution {
            distribution.parse::<Distribution>().map_err(failed)?;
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

    pub fn size_on(&self, nodes: u32) -> Result<JobSize, End> {
        let mut size = self.request.size_on(nodes, ResourceOptions::default()).map_err(failed)?;
        size.resources.preemptible = self.is_preemptible;
        Ok(size)
    }

    /// The job's size if the cluster may divide its tasks among at most `machines_max` machines
    /// when it starts.
    fn size_in_parts(&self, partition: Option<&Partition>, machines_max: u32) -> Option<JobSize> {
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

    fn read_qos(&mut self, partition: Option<&Partition>) {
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
    fn fit(
        &mut self,
        partitions: &Partitions,
        pool: Option<&str>,
        partition: Option<&Partition>,
    ) -> Result<(), End> {
        let nodes = self.size.order.nodes;
        if nodes > 1
            && self.request.size.nodes.is_none()
            && partition.is_some_and(|partition| !partition.takes_wide)
        {
            self.warn(format!(
                "the job gets one node instead of {nodes}, because its partition gives a job no \
                 more"
            ));
            self.size = self.size_on(1)?;
        }

        let lack = |size: &JobSize| {
            let demand = size.resources.request().unwrap_or_default();
            machines::lack(partitions, pool, self.request.hosts.as_ref(), &demand, size.order.nodes)
        };
        let divisible = if self.request.size.wants_fewest_nodes {
            None
        } else {
            self.size_in_parts(partition, *self.node_counts.end())
        };

        if let Some(why) = divisible.as_ref().and_then(lack).or_else(|| lack(&self.size)) {
            let unavailable = failed(format!(
                "Batch job submission failed: Requested node configuration is not available: {why}"
            ));
            if !partition.is_some_and(|partition| partition.of_machines) {
                return Err(unavailable);
            }

            // Tasks that do not fit on the fewest machines are spread over more, in equal parts if
            // possible.
            let more = self.size.order.nodes + 1..=*self.node_counts.end();
            let sizes = more
                .flat_map(|nodes| [self.size_on(nodes).ok(), self.size_in_parts(partition, nodes)]);
            let fitting = sizes.flatten().find(|size| lack(size).is_none());
            self.size = fitting.ok_or(unavailable)?;
        }
        self.divisible = divisible;

        // Equal parts are rounded up, so they may need more than the ranks themselves.
        let JobSize { resources, order } = self.divisible.as_ref().unwrap_or(&self.size);
        let demand = resources.request().unwrap_or_default();
        if machines::borrows(partitions, pool, &demand) {
            return Ok(());
        }

        match machines::exceeded_by(&partitions.each, &demand.resources, order.nodes) {
            Some(why) => Err(failed(format!(
                "Batch job submission failed: Job violates accounting/QOS policy: {why}"
            ))),
            None => Ok(()),
        }
    }

    /// Settles whether the job has its nodes to itself, which depends on the kind of pool.
    fn claim_nodes(&mut self, partition: Option<&Partition>) {
        let JobSize { resources, order } = &mut self.size;
        if partition.is_some_and(|partition| partition.of_machines) {
            resources.exclusive = self.request.is_exclusive;
            order.is_exclusive = self.request.is_exclusive;
        } else if order.nodes > 1 {
            // The job has exclusive nodes, so the node size decides its cores.
            resources.cores = None;
        } else if let Some(Partition { pool, slots_per_node: 1, takes_wide: true, .. }) = partition
            && !self.request.is_exclusive
        {
            self.warn(format!(
                "`{pool}` runs one job on each node; small jobs share the nodes of `lote pool \
                 create NAME --machines`"
            ));
        }
    }

    /// Warns if the job's mail cannot be sent. Returns whether a separate job has to send the mail
    /// about the end of this array.
    fn check_mail(&mut self, partition: Option<&Partition>) -> bool {
        let Some(mail) = &self.size.order.rare().mail else { return false };
        if let Some(Partition { pool, hosts, .. }) = partition
            && !hosts.iter().any(|host| host.sends_mail)
        {
            self.warn(format!(
                "no mail is sent, because no worker of `{pool}` has found a sendmail"
            ));
            return false;
        }

        self.request.array.is_some()
            && !mail.is_for_each_task
            && mail.is_for_any(&[Event::End, Event::Fail])
    }

    /// Collects the job's settings that `lote job submit` has no options for. `folder` is where the
    /// job is submitted.
    pub(super) fn settings(
        &self,
        script: &Script,
        folder: &Path,
        mode: SubmitMode,
    ) -> SlurmSettings {
        let request = &self.request;
        let order = self.order(script, folder);
        let output = OutputTo {
            stdout: Some(order.stdout.clone()),
            stderr: Some(order.stderr.as_ref().unwrap_or(&order.stdout).clone()),
            append: request.appends,
        };

        SlurmSettings {
            command: [&script.program].into_iter().chain(&script.arguments).cloned().collect(),
            output: matches!(mode, SubmitMode::Batch | SubmitMode::Test).then_some(output),
            divisible: self.divisible.clone(),
            limits: request.limits.clone(),
            warning: request.signal.as_ref().map(|signal| signal.member().clone()),
            start: request.start.clone(),
            hosts: request.hosts.clone(),
            // In a pool of slots, a job takes all slots of a node instead of the machine.
            takes_node: request.is_exclusive && !order.is_exclusive,
            is_test: mode == SubmitMode::Test,
            priority: request.priority,
            deadline_s: request.deadline_s,
            order,
            ..SlurmSettings::default()
        }
    }

    /// Collects the options that the job's processes and Slurm's other commands need later.
    fn order(&self, script: &Script, folder: &Path) -> Order {
        let request = &self.request;
        let work_dir =
            request.folder.as_ref().map_or_else(|| folder.to_owned(), |chdir| folder.join(chdir));
        let words: Vec<&str> =
            [&script.path].into_iter().chain(&script.arguments).map(String::as_str).collect();
        let default_stdout =
            if request.array.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" };
        let steps_signal = request.signal.as_ref().filter(|signal| !signal.is_for_shell());

        Order {
            name: request.name.as_ref().unwrap_or(&script.name).clone(),
            user: self.user.clone(),
            uid: self.uid,
            gid: rustix::process::getgid().as_raw(),
            submit_host: fs::read_to_string("/proc/sys/kernel/hostname")
                .unwrap_or_default()
                .trim()
                .to_owned(),
            submit_dir: folder.display().to_string(),
            work_dir: work_dir.display().to_string(),
            command: words.join(" "),
            stdout: request.stdout.as_deref().unwrap_or(default_stdout).to_owned(),
            stderr: request.stderr.clone(),
            steps_signal: steps_signal.map(|signal| signal.member().signal.clone()),
            ..self.size.order.clone()
        }
    }
}
