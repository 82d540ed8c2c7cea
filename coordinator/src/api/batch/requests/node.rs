//! Parses requests about a single node (`pools-and-nodes.md` §8).

use super::{ValidatedObject, parse_body, parse_optional_body};
use crate::api::batch::errors::Error;
use crate::api::batch::identity_reference;
use crate::node_files::host_requests::LogUploadRequest;
use lote_types::model::{DeallocationOption, Timestamp};
use lote_types::protocol::logins::{LoginChange, LoginCredentials};

/// How long a login stays valid if the request sets no expiry time.
const LOGIN_LIFETIME_MS: u64 = 24 * 3_600_000;

/// Reads the option that decides what happens to a node's tasks. The schema has already validated
/// the value.
pub(crate) fn deallocation_option(object: &mut ValidatedObject, name: &str) -> DeallocationOption {
    match object.text(name).as_deref() {
        Some("terminate") => DeallocationOption::Terminate,
        Some("taskcompletion") => DeallocationOption::TaskCompletion,
        Some("retaineddata") => DeallocationOption::RetainedData,
        _ => DeallocationOption::Requeue,
    }
}

/// Parses the body of `POST …/disablescheduling`.
pub fn disable_scheduling(bytes: &[u8]) -> Result<DeallocationOption, Error> {
    let mut disable = parse_optional_body(bytes, "BatchNodeDisableSchedulingOptions")?;
    Ok(deallocation_option(&mut disable, "nodeDisableSchedulingOption"))
}

/// Parses the body of `POST …/reboot`.
pub fn reboot(bytes: &[u8]) -> Result<DeallocationOption, Error> {
    let mut reboot = parse_optional_body(bytes, "BatchNodeRebootOptions")?;
    Ok(deallocation_option(&mut reboot, "nodeRebootOption"))
}

/// Parses the body of `POST …/deallocate`.
pub fn deallocate(bytes: &[u8]) -> Result<DeallocationOption, Error> {
    let mut deallocate = parse_optional_body(bytes, "BatchNodeDeallocateOptions")?;
    Ok(deallocation_option(&mut deallocate, "nodeDeallocateOption"))
}

/// Parses the body of `POST …/reimage`.
pub fn reimage(bytes: &[u8]) -> Result<DeallocationOption, Error> {
    let mut reimage = parse_optional_body(bytes, "BatchNodeReimageOptions")?;
    Ok(deallocation_option(&mut reimage, "nodeReimageOption"))
}

/// Parses the body of `POST …/users`.
pub(crate) fn add_login(bytes: &[u8], now: Timestamp) -> Result<LoginChange, Error> {
    let mut user = parse_body(bytes, "BatchNodeUserCreateOptions")?;
    let name = user.required_text("name")?;
    let is_admin = user.boolean("isAdmin").unwrap_or(false);
    Ok(LoginChange::Add { name, is_admin, terms: login_terms(user, now)? })
}

/// Parses the body of `PUT …/users/{name}`.
pub(crate) fn change_login(bytes: &[u8], name: &str, now: Timestamp) -> Result<LoginChange, Error> {
    let user = parse_body(bytes, "BatchNodeUserReplaceOptions")?;
    Ok(LoginChange::Change { name: name.to_owned(), terms: login_terms(user, now)? })
}

fn login_terms(mut user: ValidatedObject, now: Timestamp) -> Result<LoginCredentials, Error> {
    let expires = user.time("expiryTime").unwrap_or(now.plus_ms(LOGIN_LIFETIME_MS));
    if expires <= now {
        return Err(Error::property("expiryTime", &expires.to_string(), "it is in the past"));
    }

    let mut single_line = |name: &str| match user.text(name).filter(|text| !text.is_empty()) {
        Some(text) if text.trim_end().contains(['\n', '\r', '\0']) => {
            Err(Error::property(name, "", "it must be a single line"))
        }
        text => Ok(text.map(|text| text.trim_end_matches(['\n', '\r']).to_owned())),
    };
    Ok(LoginCredentials {
        expires,
        password: single_line("password")?,
        ssh_key: single_line("sshPublicKey")?,
    })
}

/// Parses the body of `POST …/uploadbatchservicelogs`. The logs are uploaded into `directory`.
pub(crate) fn upload_logs(
    bytes: &[u8],
    directory: String,
    now: Timestamp,
) -> Result<LogUploadRequest, Error> {
    let mut upload = parse_body(bytes, "UploadBatchServiceLogsOptions")?;
    let container = upload.required_text("containerUrl")?;
    let from = upload.time("startTime").ok_or_else(|| Error::missing("startTime"))?;
    let until = upload.time("endTime").unwrap_or(now);
    if until < from {
        return Err(Error::property("endTime", &until.to_string(), "it is before startTime"));
    }

    Ok(LogUploadRequest {
        container: identity_reference::attach_to_url(container, &mut upload),
        directory,
        from,
        until,
    })
}
