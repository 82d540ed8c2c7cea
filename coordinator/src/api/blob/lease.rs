//! Implements Lease Blob and Lease Container, and checks the lease id of other requests.

use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::respond;
use crate::clock;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::HeaderMap;
use lote_core::state::blobs::leases::{LeaseChange, LeaseState, LeaseTarget, StorageLease};
use lote_core::state::blobs::{BlobAction, BlobRecord, leases};
use lote_core::state::{CommandOutcome, Refusal, RefusalCode};
use uuid::Uuid;

/// The allowed durations of a finite lease.
const DURATION_SECONDS: std::ops::RangeInclusive<i64> = 15..=60;
const BREAK_PERIOD_SECONDS_MAX: u32 = 60;
const LEASE_ID_HEADER: &str = "x-ms-lease-id";

pub async fn change(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let missing = |name: &str| {
        Error::new(Code::MissingRequiredHeader).because(format!("The header {name} is missing."))
    };
    let required_id =
        || parse_lease_id(call, LEASE_ID_HEADER)?.ok_or_else(|| missing(LEASE_ID_HEADER));

    let (change, status) =
        match call.header("x-ms-lease-action").unwrap_or_default().to_lowercase().as_str() {
            "acquire" => {
                let id = parse_lease_id(call, "x-ms-proposed-lease-id")?
                    .unwrap_or_else(|| Uuid::new_v4().as_u128());
                (
                    LeaseChange::Acquire { id, seconds: requested_duration(call)? },
                    StatusCode::CREATED,
                )
            }
            "renew" => (LeaseChange::Renew { id: required_id()? }, StatusCode::OK),
            "change" => {
                const TO: &str = "x-ms-proposed-lease-id";
                let proposed_id = parse_lease_id(call, TO)?.ok_or_else(|| missing(TO))?;
                (LeaseChange::Change { id: required_id()?, to: proposed_id }, StatusCode::OK)
            }
            "release" => (LeaseChange::Release { id: required_id()? }, StatusCode::OK),
            "break" => (LeaseChange::Break { after: break_period(call)? }, StatusCode::ACCEPTED),
            "" => return Err(missing("x-ms-lease-action")),
            other => {
                return Err(invalid(format!(
                    "The header x-ms-lease-action is `{other}`; it must be acquire, renew, change, \
                     release or break."
                )));
            }
        };

    let blob = Some(call.blob.clone()).filter(|blob| !blob.is_empty());
    let condition = call.condition()?;
    let action = BlobAction::Lease { container: call.container.clone(), blob, condition, change };
    let CommandOutcome::Leased { version, seconds } = call.propose_without_lease(action).await?
    else {
        return Err(Code::InternalError.into());
    };

    let mut response = respond::changed_response(status, Some(version));
    let headers = response.headers_mut();
    match change {
        LeaseChange::Acquire { id, .. }
        | LeaseChange::Renew { id }
        | LeaseChange::Change { to: id, .. } => {
            respond::set_header(headers, LEASE_ID_HEADER, &Uuid::from_u128(id).to_string());
        }
        LeaseChange::Break { .. } => {
            respond::set_header(headers, "x-ms-lease-time", &seconds.to_string())
        }
        LeaseChange::Release { .. } => {}
    }

    Ok(response)
}

fn invalid(reason: String) -> Error {
    Error::new(Code::InvalidHeaderValue).because(reason)
}

fn parse_lease_id(call: &BlobCall, name: &str) -> Result<Option<u128>, Error> {
    let Some(text) = call.header(name) else { return Ok(None) };
    let id = Uuid::try_parse(text)
        .map_err(|_| invalid(format!("The header {name} is `{text}`, which is not a GUID.")))?;
    Ok(Some(id.as_u128()))
}

/// The requested lease duration; `None` for an infinite lease.
fn requested_duration(call: &BlobCall) -> Result<Option<u32>, Error> {
    const NAME: &str = "x-ms-lease-duration";
    let text = call.header(NAME).unwrap_or("-1");
    match text.parse::<i64>() {
        Ok(-1) => Ok(None),
        Ok(seconds) if DURATION_SECONDS.contains(&seconds) => Ok(u32::try_from(seconds).ok()),
        _ => Err(invalid(format!(
            "The header {NAME} is `{text}`; it must be 15 to 60 seconds, or -1 for a lease that \
             never expires."
        ))),
    }
}

fn break_period(call: &BlobCall) -> Result<Option<u32>, Error> {
    const NAME: &str = "x-ms-lease-break-period";
    let Some(text) = call.header(NAME) else { return Ok(None) };
    let seconds = text.parse().ok().filter(|seconds| *seconds <= BREAK_PERIOD_SECONDS_MAX);
    seconds.map(Some).ok_or_else(|| {
        invalid(format!(
            "The header {NAME} is `{text}`; it must be 0 to {BREAK_PERIOD_SECONDS_MAX} seconds."
        ))
    })
}

impl BlobCall<'_> {
    /// Attaches the request's lease id, if any, to an action.
    pub fn with_lease_id(&self, action: BlobAction) -> Result<BlobAction, Error> {
        Ok(match parse_lease_id(self, LEASE_ID_HEADER)? {
            Some(lease) => BlobAction::Holding { lease, action: Box::new(action) },
            None => action,
        })
    }

    /// Refuses a write early if the blob's lease would make the state machine refuse it.
    pub fn check_write_lease(&self, lease: Option<&StorageLease>) -> Result<(), Error> {
        let result = leases::check(
            lease,
            parse_lease_id(self, LEASE_ID_HEADER)?,
            (LeaseTarget::Blob, true),
            (self.api.storage.clock)(),
        );
        result.map_err(|code| Refusal::new(RefusalCode::Lease(code)).into())
    }

    /// Fails a read that names a lease which is no longer held.
    pub async fn check_read_lease(&self) -> Result<(), Error> {
        let Some(lease_id) = parse_lease_id(self, LEASE_ID_HEADER)? else { return Ok(()) };

        self.api.storage.backend.linearize().await?;
        let now = (self.api.storage.clock)();
        let result = self.api.storage.backend.read(|blobs| {
            let container = blobs.container(self.account.id, &self.container)?;
            let (lease, kind) = if self.blob.is_empty() {
                (container.lease.as_ref(), LeaseTarget::Container)
            } else {
                let blob = blobs.blob(self.account.id, &self.container, &self.blob)?;
                (BlobRecord::lease(blob), LeaseTarget::Blob)
            };
            leases::check(lease, Some(lease_id), (kind, false), now).map_err(RefusalCode::Lease)
        });
        result.unwrap_or(Err(RefusalCode::InternalError)).map_err(Error::from)
    }
}

/// A lease's status, state and duration as responses spell them.
pub fn describe(
    lease: Option<&StorageLease>,
) -> (&'static str, &'static str, Option<&'static str>) {
    let Some(lease) = lease else { return ("unlocked", "available", None) };
    let duration = if lease.seconds.is_some() { "fixed" } else { "infinite" };
    match lease.state(clock::wall()) {
        LeaseState::Leased => ("locked", "leased", Some(duration)),
        LeaseState::Breaking => ("locked", "breaking", None),
        LeaseState::Expired => ("unlocked", "expired", None),
        LeaseState::Broken => ("unlocked", "broken", None),
    }
}

pub fn headers(write_headers: &mut HeaderMap, lease: Option<&StorageLease>) {
    let (status, state, duration) = describe(lease);
    respond::set_header(write_headers, "x-ms-lease-status", status);
    respond::set_header(write_headers, "x-ms-lease-state", state);
    if let Some(duration) = duration {
        respond::set_header(write_headers, "x-ms-lease-duration", duration);
    }
}
