//! Submits a command with the options of `lote job submit` as the job of a schedule.

use super::prepare::{Destination, PreparedJob};
use super::{Submit, TaskSet, lists, script_options};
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
    if let Some(option) = unfit_option(submit)? {
        bail!(option);
    }
    // Only a note, because the option may come from a variable that the user sets for all jobs.
    if submit.notify.take().is_some() {
        eprintln!("lote: --notify is for single jobs; jobs of a schedule end without a notice");
    }

    submit.take_input()?;
    script_options::pass_over(submit, "a schedule");
    let mut destination = Destination::find(client, submit).await?;
    // A schedule takes no snapshot, so a pool's default of --here must not send a person's jobs to a folder that the machines may lack.
    if destination.person.is_some() && destination.place.is_here() && !submit.place.is_here() {
        destination.person = Person::signed_in(client);
        destination.place = submit.place.clone();
    }
    let prepared = PreparedJob::make(client, submit, TaskSet::of(submit)?, &destination).await?;
    request.job = prepared.submission;

    let body = vouched_body(prepared.person.as_ref(), &request).await?;
    let answer = match repeating(|| client.make_repeatable(PATH, &body, &request.id)).await {
        Err(error) if NO_ROUTE.contains(&code_of(&error)) => bail!(
            "the coordinator is older than this `lote` and cannot take its schedules; upgrade the coordinator, or use \
             the `lote` of the coordinator's build"
        ),
        answer => answer?,
    };

    if destination.found.is_err() {
        eprintln!("lote: there is no pool `{}` yet; jobs wait for it", destination.pool);
    }
    serde_json::from_slice(&answer).context("reading the cluster's answer")
}

/// Finds an option that a schedule cannot take, before any file is read or sent.
fn unfit_option(submit: &Submit) -> anyhow::Result<Option<UnfitOption>> {
    let Submit { after, when, .. } = submit;
    let is_many =
        submit.array.is_some() || submit.each.is_some() || lists::of_words(&submit.command)?.is_some();
    let waits = !after.is_empty() || when.after_any || when.hold || when.begin.is_some();

    let options = [
        (submit.id.is_some(), UnfitOption::Id),
        (is_many, UnfitOption::SeveralTasks),
        (submit.max_parallel.is_some(), UnfitOption::MaxParallel),
        (waits, UnfitOption::StartConditions),
        (submit.wants.request().is_some_and(|demand| demand.is_preemptible), UnfitOption::Preemptible),
        (!submit.stored.is_nothing(), UnfitOption::Store),
        (submit.bringing.is_typed(), UnfitOption::Snapshot),
        (submit.wait || !submit.collect.is_empty(), UnfitOption::Wait),
    ];
    Ok(options.into_iter().find_map(|(is_given, option)| is_given.then_some(option)))
}
