//! `/lote/people`: lets operators list users, remove a user who has left, and readmit a removed
//! user.

use crate::api::batch::{BatchApi, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::chunks::quota::Payer;
use crate::chunks::storage::FileStorage;
use actix_web::web;
use futures::{StreamExt, stream};
use lote_api::access::people::{PersonRemoval, PersonView};
use lote_api::routes;
use lote_core::state::accounts::access_tokens::AccessChange;
use lote_core::state::blobs::BlobAction;
use lote_core::state::command::ScheduleOperation;
use lote_core::state::people::known_people::PersonChange;
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Cluster, JobFilter, NOT_ENDED, Precondition};
use lote_types::model::{AccountId, JobState, ScheduleState};
use std::time::Duration;

const CONCURRENT_PROPOSALS_MAX: usize = 64;
/// A job cannot be ended while it is being held or released, so the removal tries several times.
const REMOVAL_ROUNDS_MAX: usize = 20;
const ROUND_PAUSE: Duration = Duration::from_millis(250);

/// Registers the routes. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig, storage: FileStorage) {
    config.app_data(web::Data::new(storage));
    config
        .serve(routes::LIST_PEOPLE, RouteAccess::Operator, list)
        .serve(routes::REMOVE_PERSON, RouteAccess::Operator, remove)
        .serve(routes::ALLOW_PERSON, RouteAccess::Operator, allow);
}

async fn list(
    api: web::Data<BatchApi>,
    storage: web::Data<FileStorage>,
) -> Result<Vec<PersonView>, Error> {
    let mut people: Vec<PersonView> = api.engine.read(|cluster| {
        let views = cluster.roster().map(|(name, record)| PersonView {
            name: name.to_owned(),
            first_id: record.first_id,
            is_removed: record.is_removed,
            ..PersonView::default()
        });
        views.collect()
    });

    let accounts: Vec<AccountId> =
        api.engine.read(|cluster| cluster.accounts().map(|(id, _)| id).collect());
    for person in &mut people {
        for &account in &accounts {
            let queued = api.engine.read(|cluster| cluster.queued(account, &person.name));
            person.open_jobs += queued.jobs;
            person.waiting_tasks += queued.tasks;
            if let Some(quota) = &storage.quota {
                person.stored_bytes +=
                    quota.used(&Payer { account, person: person.name.clone() }).await;
            }
        }
    }

    Ok(people)
}

async fn allow(name: web::Path<String>, api: web::Data<BatchApi>) -> Result<(), Error> {
    let action = Action::PersonChange { name: name.into_inner(), change: PersonChange::Allow };
    api.engine.propose(keys::CLUSTER, action).await??;
    Ok(())
}

async fn remove(name: web::Path<String>, api: web::Data<BatchApi>) -> Result<PersonRemoval, Error> {
    remove_person(&api, &name).await
}

/// Removes a person. First blocks their requests, so that no new work appears while later commands
/// end their existing work.
async fn remove_person(api: &BatchApi, name: &str) -> Result<PersonRemoval, Error> {
    let action = Action::PersonChange { name: name.to_owned(), change: PersonChange::Remove };
    api.engine.propose(keys::CLUSTER, action).await??;

    let has_signed_in = api.engine.read(|cluster| {
        cluster
            .roster()
            .any(|(person_name, record)| person_name == name && record.first_id.is_some())
    });
    let mut removal = PersonRemoval { has_signed_in, ..PersonRemoval::default() };
    for _ in 0..REMOVAL_ROUNDS_MAX {
        let remaining: Vec<(AccountId, Action)> = api.engine.read(|cluster| {
            let account_actions = |(account, _)| {
                cleanup_actions(cluster, account, name).map(move |action| (account, action))
            };
            cluster.accounts().flat_map(account_actions).collect()
        });
        if remaining.is_empty() {
            return Ok(removal);
        }

        let submit = async |(account, action): (AccountId, Action)| {
            (api.engine.propose(account, action.clone()).await, action)
        };
        let mut replies = stream::iter(remaining).map(submit).buffered(CONCURRENT_PROPOSALS_MAX);
        while let Some((reply, action)) = replies.next().await {
            let count = match action {
                Action::AccessChange { .. } => &mut removal.logins,
                Action::ScheduleChange { .. } => &mut removal.schedules,
                Action::JobTerminate { .. } => &mut removal.jobs,
                _ => &mut removal.containers,
            };
            *count += usize::from(reply?.is_ok());
        }

        tokio::time::sleep(ROUND_PAUSE).await;
    }

    let reason = format!(
        "`{name}` can no longer sign in, but Lote could not yet cancel all of their jobs and \
         revoke all of their links; run the command again."
    );
    Err(Error::new(Code::OperationInvalidForCurrentState).because(reason))
}

/// The commands that end everything that still runs on a person's behalf in an account.
fn cleanup_actions(
    cluster: &Cluster,
    account: AccountId,
    name: &str,
) -> impl Iterator<Item = Action> {
    let logins =
        (cluster.access_tokens(account).filter(move |token| token.rights.person() == Some(name)))
            .map(|token| Action::AccessChange { change: AccessChange::Revoke(token.name.clone()) });

    let links = cluster
        .blobs()
        .containers_of(account, name)
        .filter(|container| !container.policies.is_empty());
    let links = links.map(|container| {
        let name = container.name.to_string();
        let condition = Precondition::default();
        Action::Blob(Box::new(BlobAction::ContainerPolicies {
            name,
            condition,
            policies: Vec::new(),
        }))
    });

    let schedules = cluster.schedules(account, None).filter(move |schedule| {
        matches!(schedule.state, ScheduleState::Active | ScheduleState::Disabled)
            && schedule.spec.job.owner().is_some_and(|owner| owner.name == name)
    });
    let schedules = schedules.map(|schedule| Action::ScheduleChange {
        schedule: schedule.id.clone(),
        condition: Precondition::default(),
        change: ScheduleOperation::Terminate { force: false },
    });

    let jobs = cluster.jobs_in(account, JobFilter::Of(Some(name)), NOT_ENDED, None).filter(
        move |(_, job)| {
            cluster.owner(job.key) == Some(name)
                && !matches!(job.state, JobState::Terminating | JobState::Deleting)
        },
    );
    let jobs = jobs.map(|(_, job)| Action::JobTerminate {
        job: job.id.clone(),
        condition: Precondition::default(),
        reason: None,
        force: false,
    });

    logins.chain(links).chain(schedules).chain(jobs)
}
