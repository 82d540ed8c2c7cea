//! The extra work for a job submitted with Slurm's commands: sends its mails, writes its last
//! output line, and reports its steps.

use super::{AttemptActor, AttemptSubject, TRACES_WITHIN};
use crate::attempt::notices::RunEnd;
use crate::files;
use crate::machine::sendmail;
use crate::users::output_files;
use lote_types::model::{AFTER_VARIABLE, AttemptOutcome, Others};
use lote_types::spec::slurm::mail::Event;
use lote_types::spec::slurm::steps::{OverMemory, REPORTED_BYTES_MAX, ReportedSteps};
use lote_types::spec::slurm::{Order, steps};
use std::io::Read;
use std::path::{Path, PathBuf};

impl AttemptActor {
    /// Returns the job's Slurm options and the task's id.
    fn order(&self) -> Option<(&Order, &str)> {
        let AttemptSubject::Task(work) = &self.subject else { return None };
        Some((self.process()?.slurm.as_deref()?, work.launch.spec.id.as_str()))
    }

    /// The command that starts a job step inside this attempt for `srun --jobid`.
    pub(super) fn guest_command(&self) -> Option<Vec<String>> {
        let lote = self.host.program.as_str();
        self.order()
            .map(|_| [lote, "slurm", "inside", lote, "slurm", "part"].map(str::to_owned).into())
    }

    pub(super) fn memory_mark(&self) -> Option<PathBuf> {
        self.subject.is_of_slurm().then(|| self.directories.directory.join(OverMemory::FILE))
    }

    /// Returns an out-of-memory outcome if the job's script exited after a step exceeded its memory
    /// limit on another machine.
    pub(super) fn over_memory_elsewhere(&self, outcome: &AttemptOutcome) -> Option<AttemptOutcome> {
        let AttemptOutcome::Exited { exit_code, .. } = *outcome else { return None };
        self.order().filter(|(order, _)| order.nodes > 1)?;

        let mark = files::open_below(&self.node.layout.root, &self.memory_mark()?).ok()?;
        let OverMemory { used_mib, limit_mib } =
            serde_json::from_reader(mark.take(OverMemory::BYTES_MAX)).ok()?;
        Some(AttemptOutcome::OverMemory { exit_code: exit_code.max(1), used_mib, limit_mib })
    }

    pub(super) fn mail_start(&self) {
        if let Some(array) = self.process().and_then(|process| process.mails_about.as_deref()) {
            let result = self.environment().remove(AFTER_VARIABLE).unwrap_or_default();
            self.send_mail(array, "Slurm Array Summary: Ended".to_owned(), &result);
        }
        self.mail(&[Event::Begin], "Began");
    }

    fn mail(&self, events: &[Event], state: &str) {
        let Some((order, task)) = self.order() else { return };
        let Some(mail) = order.rare().mail.as_ref().filter(|mail| mail.is_for_any(events)) else {
            return;
        };

        let id = match order.array.as_ref().filter(|_| !mail.is_for_each_task) {
            None => order.id(task),
            Some(array) if events == [Event::Begin] && order.index(task) == Some(array.min) => {
                order.number.to_string()
            }
            // Send nothing here: a separate job sends the mail when the whole array ends.
            Some(_) => return,
        };

        self.send_mail(
            order,
            format!("Slurm Job_id={id} {state}"),
            &format!("Machine: {}", self.host.name),
        );
    }

    fn send_mail(&self, order: &Order, subject: String, details: &str) {
        if let (Some(mail), Ok(user)) = (&order.rare().mail, &self.user) {
            let body = format!("Name: {}\nFolder: {}\n{details}", order.name, order.work_dir);
            tokio::spawn(sendmail::send(mail.clone(), user.clone(), subject, body));
        }
    }

    /// Sends the end-of-job mail. The returned future yields the remaining result properties; await
    /// it before reporting the end.
    pub(super) fn close_slurm_job(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<impl Future<Output = Others> + use<>> {
        let (order, task) = self.order()?;

        let now = self.host.clock.now();
        let end = RunEnd {
            job: order.id(task),
            host: &self.host.name,
            at: now.time,
            run_ms: now.ms.saturating_sub(self.started.ms),
            limit_ms: self.machine.wall_clock_ms(),
            outcome,
            killed: self.killed,
        };
        let (events, state) = end.mail();
        self.mail(events, &state);

        let directory = &self.directories.directory;
        if matches!(outcome, AttemptOutcome::Exited { exit_code: 0, .. })
            && directory.join(steps::FOLDER).symlink_metadata().is_err()
        {
            return None;
        }

        let line = end
            .line()
            .zip(self.written_output().and_then(|to| to.stderr))
            .zip(self.user.clone().ok());
        let root = self.node.layout.root.clone();
        let log = directory.join(steps::LOG);

        let work = tokio::task::spawn_blocking(move || {
            if let Some(((line, path), user)) = line
                && let Err(error) = output_files::append(&path, user.as_ref(), &line)
            {
                tracing::debug!(%error, path, "could not say in a job's output why it ended");
            }

            let mut result = Others::default();
            result.set(ReportedSteps::MEMBER, serde_json::json!(reported_steps(&root, &log)));
            result
        });

        Some(async {
            tokio::time::timeout(TRACES_WITHIN, work)
                .await
                .ok()
                .and_then(Result::ok)
                .unwrap_or_default()
        })
    }
}

fn reported_steps(root: &Path, log: &Path) -> Option<ReportedSteps> {
    let mut bytes = Vec::new();
    files::open_below(root, log).ok()?.take(REPORTED_BYTES_MAX + 1).read_to_end(&mut bytes).ok()?;
    let fits = bytes.len() as u64 <= REPORTED_BYTES_MAX;
    Some(if fits { ReportedSteps::All(steps::read_log(&bytes)) } else { ReportedSteps::OnlyInLog })
}
