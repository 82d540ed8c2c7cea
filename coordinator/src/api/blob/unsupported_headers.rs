//! Refuses requests with headers that Lote cannot honour. Ignoring such a header would change the
//! request's meaning. Does no I/O.

use super::error::{Code, Error};
use super::operation::BlobOperation;
use super::request_context::header_text;
use actix_web::http::header::HeaderMap;

/// Headers of features that Lote lacks, each with its name in the error.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("x-ms-source-if-tags", "a condition on the tags of a copy source"),
    ("x-ms-encryption-key", "encryption with a customer-provided key"),
    ("x-ms-source-encryption-key", "encryption with a customer-provided key"),
    ("x-ms-immutability-policy-until-date", "setting an immutability policy"),
    ("x-ms-immutability-policy-mode", "setting an immutability policy"),
    ("x-ms-legal-hold", "setting a legal hold"),
    ("x-ms-access-tier-if-modified-since", "a condition on the access tier"),
    ("x-ms-access-tier-if-unmodified-since", "a condition on the access tier"),
];

/// Headers that ask for a protection which Lote lacks, each with the value that asks for none.
const PROTECTIONS: &[(&str, &str)] = &[
    ("x-ms-encryption-scope", DEFAULT_SCOPE),
    ("x-ms-default-encryption-scope", DEFAULT_SCOPE),
    ("x-ms-immutable-storage-with-versioning-enabled", "false"),
];
/// The encryption scope that every container reports, and that a client may send back.
const DEFAULT_SCOPE: &str = "$account-encryption-key";

pub fn check(headers: &HeaderMap, operation: BlobOperation) -> Result<(), Error> {
    refuse_unreadable(headers)?;
    refuse_contradictory(headers)?;
    refuse_unsupported(headers, operation)
}

/// Refuses a condition, lease or checksum that is not ASCII, because [`header_text`] would treat it
/// as absent.
fn refuse_unreadable(headers: &HeaderMap) -> Result<(), Error> {
    const PARTS: [&str; 5] = ["-if-", "-condition-", "-lease-", "-md5", "-crc64"];
    let is_guard = |name: &str| {
        name.starts_with("if-")
            || name == "content-md5"
            || (name.starts_with("x-ms-")
                && !name.starts_with("x-ms-meta-")
                && PARTS.iter().any(|part| name.contains(part)))
            || UNSUPPORTED.iter().any(|(unsupported, _)| *unsupported == name)
    };

    match headers.iter().find(|(name, value)| value.to_str().is_err() && is_guard(name.as_str())) {
        Some((name, _)) => Err(Error::new(Code::InvalidHeaderValue)
            .because(format!("The header {name} may contain only ASCII characters."))),
        None => Ok(()),
    }
}

/// Refuses a condition that has different values under its two names.
fn refuse_contradictory(headers: &HeaderMap) -> Result<(), Error> {
    for name in ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"] {
        if let Some(plain) = header_text(headers, name)
            && header_text(headers, &format!("x-ms-blob-{name}"))
                .is_some_and(|prefixed| prefixed != plain)
        {
            let reason =
                format!("The headers {name} and x-ms-blob-{name} differ; send only one of them.");
            return Err(Error::new(Code::InvalidHeaderValue).because(reason));
        }
    }
    Ok(())
}

fn refuse_unsupported(headers: &HeaderMap, operation: BlobOperation) -> Result<(), Error> {
    if let Some((_, feature)) =
        UNSUPPORTED.iter().find(|(name, _)| header_text(headers, name).is_some())
    {
        return Err(Error::not_implemented(feature));
    }
    for (name, harmless) in PROTECTIONS {
        if headers.get(*name).is_some_and(|value| value != *harmless) {
            let reason = format!("The header {name} asks for a protection that Lote lacks.");
            return Err(Error::new(Code::InvalidHeaderValue).because(reason));
        }
    }
    if header_text(headers, "x-ms-tags").is_some() && !operation.creates_blob() {
        return Err(Error::not_implemented("setting blob tags with this operation"));
    }

    // Refuse public access, as a new Azure account does.
    match header_text(headers, "x-ms-blob-public-access") {
        Some(_) => Err(Code::PublicAccessNotPermitted.into()),
        None => Ok(()),
    }
}
