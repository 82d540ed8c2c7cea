//! Submits a command with the options of `lote job submit` as the job of a schedule.

use super::prepare::{Destination, PreparedJob};
use super::{Submit, TaskSet, script_options};
use crate::folder;
use anyhow::{Context, bail};
use lote_api::schedule::{PATH, ScheduleReceipt, ScheduleSubmission, UnfitOption};
use lote_client::outage::repeating;
use lote_client::person::{Person, vouched_body};
use lote_client::refused::NO_ROUTE;
use lote_client::{Client, code_of};

/// Fills the job of `request` from the options, uploads its files, and sends the request.
pub async fn send(
    client: &Client,
    submit: &mut Submit,
    mut request: ScheduleSubmission,
) -> anyhow::Result<ScheduleReceipt> {
    if let Some(option) = unfit_option(submit) {
        bail!(option);
    }

    submit.take_input()?;
    script_options::pass_over(submit, "a schedule");

    let mut destination = Destination::find(client, submit).await?;
    // A schedule takes no snapshot, so a pool's default of --here must not send a person's jobs to
    // a folder that the machines may lack.
    if destination.person.is_some() && destination.place.is_here() && !submit.place.is_here() {
        destination.person = Person::signed_in(client);
        destination.place = submit.place.clone();
    }

    let prepared = PreparedJob::make(client, submit, TaskSet::of(submit)?, &destination).await?;
    request.job = prepared.submission;
    if destination.place.is_here() {
        folder::keep_schedule_in_place(client, prepared.person.as_ref(), &mut request.job).await?;
    }

    let body = vouched_body(prepared.person.as_ref(), &request).await?;
    let answer = match repeating(|| client.make_repeatable(PATH, &body, &request.id)).await {
        Err(error) if NO_ROUTE.contains(&code_of(&error)) => bail!(
            "the coordinator is older than this `lote` and cannot take its schedules; upgrade the \
             coordinator, or use the `lote` of the coordinator's build"
        ),
        answer => answer?,
    };

    if destination.found.is_err() {
        eprintln!("lote: there is no pool `{}` yet; jobs wait for it", destination.pool);
    }
    serde_json::from_slice(&answer).context("reading the cluster's answer")
}

/// Finds an option that a schedule cannot take, before any file is read or sent.
fn unfit_option(submit: &Submit) -> Option<UnfitOption> {
    let Submit { after, when, .. } = submit;
    let waits = !after.is_empty() || when.after_any || when.hold || when.begin.is_some();

    let options = [
        (submit.id.is_some(), UnfitOption::Id),
        (submit.is_many(), UnfitOption::SeveralTasks),
        (submit.max_parallel.is_some(), UnfitOption::MaxParallel),
        (waits, UnfitOption::StartConditions),
        (
            submit.wants.request().is_some_and(|demand| demand.is_preemptible),
            UnfitOption::Preemptible,
        ),
        (!submit.stored.is_nothing(), UnfitOption::Store),
        (submit.bringing.is_typed(), UnfitOption::Snapshot),
        (submit.wait || !submit.collect.is_empty(), UnfitOption::Wait),
        (submit.dry_run, UnfitOption::OfOtherCommands),
    ];
    options.into_iter().find_map(|(is_given, option)| is_given.then_some(option))
}
