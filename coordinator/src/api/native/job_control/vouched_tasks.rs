//! Checks requests whose tasks run as the submitting user, whose identity a worker attests
//! (`lote_shared::voucher`).
//!
//! The request alone defines these tasks and includes the hashes of their files. A caller with an
//! account key may not use application packages: other holders of the key could change the
//! packages, and the changed code would still run as the submitting user.

use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::{BatchApi, BatchCaller};
use crate::api::error::{Code, Error};
use crate::auth::rights::{Principal, Right};
use crate::clock;
use lote_core::state::command::TaskAdd;
use lote_core::state::people::known_people::removed_user_message;
use lote_shared::voucher::Voucher;
use lote_types::model::{MemberRole, Person, UserIdentity};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct VouchedRequest {
    /// The JSON text for which the worker attests the sender.
    pub request: String,
    voucher: Voucher,
}

fn authentication_failed(reason: String) -> Error {
    Error::new(Code::AuthenticationFailed).because(reason)
}

impl VouchedRequest {
    /// Reads a request that may come with a voucher (a worker's signed statement of who sent it),
    /// and returns the user whom the voucher names.
    pub fn open<T: DeserializeOwned>(
        body: Value,
        api: &BatchApi,
        caller: &BatchCaller,
    ) -> Result<(T, Option<Person>), Error> {
        // Every request is read from a `Value`, so that its large deserializer is compiled only
        // once.
        let (request, person) = VouchedRequest::verify(body, api, caller)?;
        Ok((T::deserialize(request).map_err(|error| invalid_body(error.to_string()))?, person))
    }

    fn verify(
        body: Value,
        api: &BatchApi,
        caller: &BatchCaller,
    ) -> Result<(Value, Option<Person>), Error> {
        let invalid = |error: serde_json::Error| invalid_body(error.to_string());
        if body.get("voucher").is_none() {
            return Ok((body, None));
        }

        let vouched = VouchedRequest::deserialize(body).map_err(invalid)?;
        let person = vouched.person(api, &api.engine.read(|cluster| caller.who(cluster)))?.clone();
        Ok((serde_json::from_str(&vouched.request).map_err(invalid)?, Some(person)))
    }

    /// Verifies that a worker of this cluster signed the statement of who sent the request, and
    /// returns that user. A caller who is a named user must be the same user.
    pub fn person(&self, api: &BatchApi, principal: &Principal) -> Result<&Person, Error> {
        let VouchedRequest { request, voucher } = self;
        voucher
            .check(clock::wall(), request.as_bytes(), api.is_alone)
            .map_err(|reason| {
                authentication_failed(format!(
                    "The coordinator could not verify your identity, because {reason}."
                ))
            })
            .map_err(|error| api.allow_for_own_clock(error))?;

        let (role, is_trusted) = api.engine.read(|cluster| {
            (
                cluster.member(&voucher.peer).map(|member| member.role),
                cluster.is_trusted(&voucher.peer),
            )
        });
        if role != Some(MemberRole::Worker) {
            return Err(authentication_failed(
                "The machine that confirmed your identity is not a worker of this cluster."
                    .to_owned(),
            ));
        }
        if !is_trusted {
            let reason = "The worker that confirmed your identity is not trusted; an operator can \
                          mark it as trusted with `lote host trust`.";
            return Err(authentication_failed(reason.to_owned()));
        }

        let person = &voucher.person;
        let (owner, is_removed) = api.engine.read(|cluster| {
            (cluster.as_owner(&person.name, person.user), cluster.is_removed(&person.name))
        });
        match principal {
            _ if is_removed => Err(authentication_failed(removed_user_message(&person.name))),
            Principal::Person(caller) if *caller != owner => Err(authentication_failed(format!(
                "The worker identified you as `{owner}` with user id {}, but you are signed in as \
                 another user, `{caller}`.",
                person.user
            ))),
            _ => Ok(person),
        }
    }
}

fn invalid_body(reason: impl Into<String>) -> Error {
    Error::new(Code::InvalidRequestBody).because(reason.into())
}

/// Makes a task run as the operating-system user `person`.
pub(crate) fn run_as(
    add: &mut TaskAdd,
    person: &Person,
    principal: &Principal,
) -> Result<(), Error> {
    // A task token is allowed: it covers only the task's job, which belongs to this user. Files are
    // allowed: the command in the attested request checks them against their hashes.
    let spec = &add.spec;
    if spec.container.is_some() {
        return Err(invalid_body(
            "A task in a container runs as the user of its image, not as the submitting user; add \
             the task without the `voucher` field.",
        ));
    }

    if !spec.packages.is_empty() && principal.person().is_none() {
        return Err(invalid_body(
            "A task that is added with an account key cannot both run as the submitting user and \
             use application packages, because anyone with the key could change the packages. \
             Run the task in a scratch folder instead, for example with --input or --file.",
        ));
    }

    add.spec.user_identity = UserIdentity::Person(Box::new(person.clone()));
    Ok(())
}

/// Checks that the caller may add tasks to the job `id`. `person` is the user as whom the tasks
/// run, if any.
pub(in crate::api) async fn check_may_add(
    api: &BatchApi,
    caller: &BatchCaller,
    id: &str,
    person: Option<&Person>,
) -> Result<(), Error> {
    let principal = api.engine.read(|cluster| caller.who(cluster));
    let subject =
        access::authorize_job(api, (&principal, caller.account), Right::Change, id).await?;
    check_same_person(api, &subject, person)
}

/// Refuses tasks that would run as `person` in another user's job, from which they would take
/// variables and names.
pub(in crate::api) fn check_same_person(
    api: &BatchApi,
    job: &AccessProperties,
    person: Option<&Person>,
) -> Result<(), Error> {
    match job.owner.as_ref().zip(person) {
        Some((owner, person))
            if *owner != api.engine.read(|cluster| cluster.as_owner(&person.name, person.user)) =>
        {
            Err(authentication_failed(format!(
                "The worker identified you as `{}`, but the job belongs to another user.",
                person.name
            )))
        }
        _ => Ok(()),
    }
}
