//! Parses certificate requests and the certificate references of pools.

use super::{ValidatedObject, parse_body};
use crate::api::batch::errors::Error;
use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use lote_types::model::ExtraProperties;
use serde_json::{Value, json};

const DATA_MAX: usize = 10 * 1024;

/// Parses `POST /certificates` into the thumbprint and the public data. Lote never needs the
/// private key, so it drops the key.
pub fn add(bytes: &[u8]) -> Result<(String, Vec<u8>), Error> {
    let mut certificate = parse_body(bytes, "CertificateAddParameter")?;
    let thumbprint = take_thumbprint(&mut certificate)?;

    let data = certificate.required_text("data")?;
    let data = BASE64
        .decode(data.trim())
        .map_err(|error| Error::property("data", "", error.to_string()))?;
    if data.len() > DATA_MAX {
        return Err(Error::property("data", "", format!("it is longer than {DATA_MAX} bytes")));
    }

    let is_public = certificate.text("certificateFormat").as_deref() == Some("cer");
    Ok((thumbprint, if is_public { data } else { Vec::new() }))
}

/// Normalises a thumbprint to its stored form.
pub(crate) fn normalise_thumbprint(algorithm: &str, text: &str) -> Result<String, Error> {
    if !algorithm.eq_ignore_ascii_case("sha1") {
        return Err(Error::property("thumbprintAlgorithm", algorithm, "it must be sha1"));
    }

    let digits: String =
        text.chars().filter(|c| *c != ' ').map(|c| c.to_ascii_lowercase()).collect();
    if digits.len() == 40 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        Ok(digits)
    } else {
        Err(Error::property("thumbprint", text, "it must be 40 hexadecimal digits"))
    }
}

fn take_thumbprint(object: &mut ValidatedObject) -> Result<String, Error> {
    normalise_thumbprint(
        &object.required_text("thumbprintAlgorithm")?,
        &object.required_text("thumbprint")?,
    )
}

/// Normalises the thumbprints in a pool's `certificateReferences` to their stored form.
pub(crate) fn normalise_references(pool: &mut ValidatedObject) -> Result<(), Error> {
    if !pool.has("certificateReferences") {
        return Ok(());
    }

    let references = pool.objects("certificateReferences").into_iter().map(|mut reference| {
        let thumbprint = take_thumbprint(&mut reference)?;
        reference.set_default("thumbprint", json!(thumbprint));
        reference.set_default("thumbprintAlgorithm", json!("sha1"));
        Ok(reference.into_value())
    });
    let references: Vec<Value> = references.collect::<Result<_, Error>>()?;

    pool.set_default("certificateReferences", references.into());
    Ok(())
}

/// The thumbprints of the certificates that a stored pool references.
pub(crate) fn referenced_thumbprints(pool: &ExtraProperties) -> Vec<String> {
    let references: Vec<Value> = pool.get("certificateReferences").unwrap_or_default();
    references
        .iter()
        .filter_map(|reference| reference["thumbprint"].as_str().map(str::to_owned))
        .collect()
}
