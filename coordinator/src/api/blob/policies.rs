//! Stored access policies of a container, to which signatures can refer.

use super::body::BodyStream;
use super::containers::{find, outcome_response, xml_response};
use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::{respond, xml};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use lote_core::state::blobs::{AccessPolicy, BlobAction};
use std::collections::BTreeSet;

/// Maximum number of policies per container.
const POLICIES_MAX: usize = 5;
/// Maximum length of a policy's name, in characters.
const ID_MAX: usize = 64;
const BODY_MAX: usize = 64 * 1024;
/// The permission letters that a container signature can have.
const PERMISSIONS: &str = "racwdxyltfmeopi";

pub async fn get(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let (version, policies) = find(call, |container| container.policies.clone()).await?;
    let mut response = xml_response(xml::policies(&policies));
    respond::set_version_headers(response.headers_mut(), version);
    Ok(response)
}

pub async fn set(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let condition = call.condition()?;
    let policies = xml::parse_policies(&body.read(BODY_MAX).await?)?;
    check(&policies)?;
    let action =
        BlobAction::ContainerPolicies { name: call.container.clone(), condition, policies };
    outcome_response(StatusCode::OK, call.propose(action).await?)
}

pub(crate) fn check_count(count: usize) -> Result<(), String> {
    if count > POLICIES_MAX {
        Err(format!(
            "The request has {count} policies; a container can have at most {POLICIES_MAX}."
        ))
    } else {
        Ok(())
    }
}

fn check(policies: &[AccessPolicy]) -> Result<(), Error> {
    let invalid = |reason: String| Err(Error::new(Code::InvalidXmlDocument).because(reason));
    check_count(policies.len()).or_else(invalid)?;

    let mut ids = BTreeSet::new();
    for policy in policies {
        let id = &policy.id;
        if !(1..=ID_MAX).contains(&id.chars().count()) {
            return invalid(format!("The policy id `{id}` must have 1 to {ID_MAX} characters."));
        }
        if !ids.insert(id) {
            return invalid(format!("The policy id `{id}` appears twice."));
        }

        let permissions = policy.permissions.as_deref().unwrap_or_default();
        if let Some(letter) = permissions.chars().find(|letter| !PERMISSIONS.contains(*letter)) {
            return invalid(format!(
                "The policy `{id}` contains the unknown permission `{letter}`."
            ));
        }
    }

    Ok(())
}
