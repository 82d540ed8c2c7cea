//! Builds the job specification of a schedule from a command and the options of `lote job submit` that suit repeated jobs.

use super::plan::{Plan, There};
use super::{Many, Submit, lists, slurm};
use anyhow::{bail, ensure};
use lote_client::Client;
use lote_coordinator::api::native::submission::specs::for_schedule;
use serde_json::Value;

impl Submit {
    /// Finds a given option that schedules do not support, and returns it with a hint.
    fn unfit(&self) -> anyhow::Result<Option<(&'static str, &'static str)>> {
        const ONE: &str = "each job of a schedule runs one command, which may be a script that does it all";
        const SLOTS: &str = "jobs of schedules reserve slots alone, by --slots";
        const OUTPUT: &str =
            "`lote job cat` shows what the jobs write, and `lote job collect` has their files";
        let Submit { wants, streams, .. } = self;
        let is_many =
            self.array.is_some() || self.each.is_some() || lists::of_words(&self.command)?.is_some();
        let given = [
            (self.id.is_some(), "--id", "jobs get their ids from the schedule"),
            (
                self.image.is_some(),
                "--image",
                "a schedule made through the Batch interface can have `containerSettings`",
            ),
            (is_many, "several tasks", ONE),
            (self.max_parallel.is_some(), "--max-parallel", ONE),
            (
                !self.after.is_empty() || self.when.after_any,
                "--after",
                "a schedule starts its jobs by the time alone",
            ),
            (
                self.if_cut_off.is_some() || self.no_requeue,
                "--if-cut-off and --no-requeue",
                "its jobs are those of the Batch interface",
            ),
            (self.when.hold, "--hold", "a schedule starts its jobs by the time alone"),
            (self.when.begin.is_some(), "--begin", "the schedule's own times start its jobs"),
            (
                wants.request().is_some_and(|demand| demand.is_exclusive || demand.is_preemptible),
                "--exclusive and --preemptible",
                SLOTS,
            ),
            (wants.request().is_some(), "--cores, --memory, --gpus and --needs", SLOTS),
            (
                wants.hosts().is_some(),
                "--host, --not-host and --label",
                "a pool of its own keeps its jobs apart",
            ),
            (!self.stored.is_nothing(), "--store", OUTPUT),
            (streams.is_typed(), "--stdout and --stderr", OUTPUT),
            (streams.warning(true)?.is_some(), "--signal", ONE),
            (
                self.bringing.is_typed(),
                "--bring, --with and --sync",
                "its jobs take no snapshot; --folder sends files",
            ),
            (self.wait || !self.collect.is_empty(), "--wait and --collect", OUTPUT),
        ];
        Ok(given.into_iter().find(|(is_given, ..)| *is_given).map(|(_, option, why)| (option, why)))
    }
}

/// Builds the `jobSpecification` of a schedule, and uploads the files that its jobs need.
pub async fn specification(client: &Client, submit: &mut Submit) -> anyhow::Result<Value> {
    if let Some((option, why)) = submit.unfit()? {
        bail!("{option} cannot be used with a schedule: {why}");
    }
    if submit.notify.take().is_some() {
        eprintln!("lote: --notify is for single jobs; jobs of a schedule end without a notice");
    }
    submit.take_input()?;
    slurm::pass_over(submit);
    let mut there = There::find(client, submit).await?;
    if there.person.take().is_some() {
        ensure!(
            !submit.place.is_here(),
            "--here: tasks run as you only while you submit them; leave it out and send what the command needs (--file)"
        );
        there.place = submit.place.clone();
    }
    let Plan { submission, .. } = Plan::make(client, submit, Many::of(submit)?, &there).await?;
    if there.found.is_err() {
        eprintln!("lote: there is no pool `{}` yet; jobs wait for it", there.pool);
    }
    Ok(for_schedule(&submission))
}
