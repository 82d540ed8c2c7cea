//! The extra work for a job submitted with Slurm's commands: sends its mails, writes its last
//! output line, and reports its steps.

use super::examining::DIAGNOSIS_TIMEOUT;
use super::{AttemptActor, AttemptSubject};
use crate::attempt::slurm_notices::RunEnd;
use crate::attempt::{site_variables, slurm_commands};
use crate::machine::sendmail;
use crate::node_files;
use crate::temporary::TemporaryHandle;
use crate::users::output_files;
use lote_types::model::{AFTER_VARIABLE, AttemptOutcome, ExtraProperties};
use lote_types::spec::slurm::mail::MailEvent;
use lote_types::spec::slurm::steps::{OverMemory, REPORTED_BYTES_MAX, ReportedSteps};
use lote_types::spec::slurm::{SlurmJobOptions, steps};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use tracing::Instrument;

impl AttemptActor {
    /// Returns the job's Slurm options and the task's id.
    fn slurm_options(&self) -> Option<(&SlurmJobOptions, &str)> {
        let AttemptSubject::Task(work) = &self.plan.subject else { return None };
        Some((self.plan.process()?.slurm.as_deref()?, work.launch.spec.id.as_str()))
    }

    /// The command that starts a job step inside this attempt for `srun --jobid`.
    pub(super) fn step_command(&self) -> Option<Vec<String>> {
        let lote = self.host.program.as_str();
        self.slurm_options()
            .map(|_| [lote, "slurm", "inside", lote, "slurm", "part"].map(str::to_owned).into())
    }

    /// Does nothing unless this is the worker of a remote.
    pub(super) fn add_site_variables(&self, environment: &mut BTreeMap<String, String>) {
        if let Some(site) = self.host.temporary.as_ref().and_then(TemporaryHandle::site_variables) {
            let links = self.host.data_dir.join(slurm_commands::LINKS_FOLDER);
            site_variables::add(environment, site, &links);
        }
    }

    pub(super) fn memory_marker_path(&self) -> Option<PathBuf> {
        self.plan
            .subject
            .is_slurm_job()
            .then(|| self.plan.directories.directory.join(OverMemory::FILE))
    }

    /// Returns an out-of-memory outcome if the job's script exited after a step exceeded its memory
    /// limit on another machine.
    pub(super) fn remote_over_memory_outcome(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<AttemptOutcome> {
        let AttemptOutcome::Exited { exit_code, .. } = *outcome else { return None };
        self.slurm_options().filter(|(options, _)| options.nodes > 1)?;

        let marker =
            node_files::open_below(&self.plan.node.layout.root, &self.memory_marker_path()?)
                .ok()?;
        let OverMemory { used_mib, limit_mib } =
            serde_json::from_reader(marker.take(OverMemory::BYTES_MAX)).ok()?;
        Some(AttemptOutcome::OverMemory { exit_code: exit_code.max(1), used_mib, limit_mib })
    }

    pub(super) fn send_start_mail(&self) {
        if let Some(array) = self.plan.process().and_then(|process| process.mails_about.as_deref())
        {
            let result = self.environment().remove(AFTER_VARIABLE).unwrap_or_default();
            self.send_mail(array, "Slurm Array Summary: Ended".to_owned(), &result);
        }
        self.send_event_mail(&[MailEvent::Begin], "Began");
    }

    fn send_event_mail(&self, events: &[MailEvent], state: &str) {
        let Some((options, task_id)) = self.slurm_options() else { return };
        let Some(mail) = options.rare().mail.as_ref().filter(|mail| mail.is_for_any(events)) else {
            return;
        };

        let id = match options.array.as_ref().filter(|_| !mail.is_for_each_task) {
            None => options.id(task_id),
            Some(array)
                if events == [MailEvent::Begin] && options.index(task_id) == Some(array.min) =>
            {
                options.number.to_string()
            }
            // Send nothing here: a separate job sends the mail when the whole array ends.
            Some(_) => return,
        };

        self.send_mail(
            options,
            format!("Slurm Job_id={id} {state}"),
            &format!("Machine: {}", self.host.name),
        );
    }

    fn send_mail(&self, options: &SlurmJobOptions, subject: String, details: &str) {
        if let (Some(mail), Ok(user)) = (&options.rare().mail, &self.plan.user) {
            let body = format!("Name: {}\nFolder: {}\n{details}", options.name, options.work_dir);
            tokio::spawn(
                sendmail::send(mail.clone(), user.clone(), subject, body).in_current_span(),
            );
        }
    }

    /// Sends the end-of-job mail. The returned future yields the remaining result properties; await
    /// it before reporting the end.
    pub(super) fn close_slurm_job(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<impl Future<Output = ExtraProperties> + use<>> {
        let (options, task_id) = self.slurm_options()?;

        let now = self.host.clock.now();
        let end = RunEnd {
            job: options.id(task_id),
            host: &self.host.name,
            at: now.time,
            run_ms: now.ms.saturating_sub(self.started.ms),
            limit_ms: self.machine.settings().wall_clock_ms,
            outcome,
            killed: self.machine.kill_reason(),
        };
        let (events, state) = end.mail_events();
        self.send_event_mail(events, &state);

        let directory = &self.plan.directories.directory;
        if matches!(outcome, AttemptOutcome::Exited { exit_code: 0, .. })
            && directory.join(steps::FOLDER).symlink_metadata().is_err()
        {
            return None;
        }

        let line = end
            .output_line()
            .zip(self.written_output().and_then(|to| to.stderr))
            .zip(self.plan.user.clone().ok());
        let root = self.plan.node.layout.root.clone();
        let log = directory.join(steps::LOG);

        let work = crate::spans::spawn_blocking(move || {
            if let Some(((line, path), user)) = line
                && let Err(error) = output_files::append(&path, user.as_ref(), &line)
            {
                tracing::debug!(%error, path, "could not say in a job's output why it ended");
            }

            let mut result = ExtraProperties::default();
            result.set(ReportedSteps::MEMBER, serde_json::json!(reported_steps(&root, &log)));
            result
        });

        Some(async {
            tokio::time::timeout(DIAGNOSIS_TIMEOUT, work)
                .await
                .ok()
                .and_then(Result::ok)
                .unwrap_or_default()
        })
    }
}

fn reported_steps(root: &Path, log: &Path) -> Option<ReportedSteps> {
    let mut bytes = Vec::new();
    node_files::open_below(root, log)
        .ok()?
        .take(REPORTED_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .ok()?;
    let fits = bytes.len() as u64 <= REPORTED_BYTES_MAX;
    Some(if fits { ReportedSteps::All(steps::read_log(&bytes)) } else { ReportedSteps::OnlyInLog })
}
