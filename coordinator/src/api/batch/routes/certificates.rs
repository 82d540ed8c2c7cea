//! Certificates of older API versions. They are stored, listed and referenced by pools, but never
//! installed on nodes.

use super::{collect_page, field, page_response, resource_response};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::json_writer::{ObjectWriter, name_value};
use crate::api::batch::lookup::collect_slice;
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::certificate as requests;
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators, FilterValue};
use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use lote_core::state::Action;
use lote_core::state::accounts::certificates::{Certificate, CertificateChange};
use lote_types::model::ExtraProperties;

const FILTER_FIELDS: [FilterField; 2] = [
    field("state", FilterFieldKind::Text, FilterOperators::Equality),
    field("stateTransitionTime", FilterFieldKind::Time, FilterOperators::Ordered),
];

/// A certificate, with the pools that prevent its deletion.
struct CertificateView {
    certificate: Certificate,
    pools: Vec<String>,
}

impl CertificateView {
    fn state(&self) -> &'static str {
        if self.certificate.deletion_failed.is_some() { "deletefailed" } else { "active" }
    }

    fn write(&self, object: &mut ObjectWriter, base: &str) {
        let Certificate { thumbprint, public_data, added, deletion_failed } = &self.certificate;
        object.text("thumbprint", thumbprint);
        object.text("thumbprintAlgorithm", "sha1");
        object.text("url", &url(base, thumbprint));
        object.text("state", self.state());
        object.time("stateTransitionTime", deletion_failed.unwrap_or(*added));
        if !public_data.is_empty() {
            object.text("publicData", &BASE64.encode(public_data));
        }

        if deletion_failed.is_some() {
            object.text("previousState", "active");
            object.time("previousStateTransitionTime", *added);
            object.object("deleteCertificateError", |object| {
                object.text("code", "PoolsReferencingCertificate");
                object.text("message", "The certificate is still referenced by pools.");
                let pools: Vec<_> =
                    self.pools.iter().map(|id| ("PoolId".to_owned(), id.clone())).collect();
                object.list("values", &pools, name_value);
            });
        }
    }
}

fn url(base: &str, thumbprint: &str) -> String {
    format!("{base}/certificates(thumbprintAlgorithm=sha1,thumbprint={thumbprint})")
}

/// The thumbprint in the request's path.
fn thumbprint_in_path(call: &BatchCall<'_>) -> Result<String, Error> {
    requests::normalise_thumbprint(call.parameter(0), call.parameter(1))
        .map_err(|_| Code::CertificateNotFound.into())
}

async fn change(
    call: &BatchCall<'_>,
    propose_change: CertificateChange,
) -> Result<BatchResponse, Error> {
    call.propose(Action::CertificateChange { change: propose_change }).await?;
    Ok(BatchResponse::empty(200).header("dataserviceid", call.address.clone()))
}

pub async fn add(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let (thumbprint, public_data) = requests::add(&call.body)?;
    let location = url(&call.base, &thumbprint);
    Ok(change(call, CertificateChange::Add { thumbprint, public_data })
        .await?
        .header("location", location))
}

pub async fn delete(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    change(call, CertificateChange::Delete { thumbprint: thumbprint_in_path(call)? }).await
}

pub async fn cancel_deletion(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    change(call, CertificateChange::Keep { thumbprint: thumbprint_in_path(call)? }).await
}

pub async fn list(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&FILTER_FIELDS)?;
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        let view = |certificate: &Certificate| CertificateView {
            certificate: certificate.clone(),
            pools: cluster.pools_with_certificate(call.account, &certificate.thumbprint).collect(),
        };
        let matches = |view: &CertificateView| {
            let property = |path: &str| match path {
                "state" => FilterValue::Text(view.state()),
                _ => FilterValue::Time(
                    view.certificate.deletion_failed.unwrap_or(view.certificate.added),
                ),
            };
            filter.as_ref().is_none_or(|filter| filter.matches(&property))
        };

        let remaining = cluster
            .certificates(call.account)
            .filter(|stored| cursor.is_none_or(|last| stored.thumbprint.as_str() > last));
        Ok(collect_slice(
            remaining,
            limit,
            |_| true,
            |stored| stored.thumbprint.clone(),
            |stored| Some(view(stored)).filter(matches),
        ))
    });

    Ok(page_response(call, "certificates", page.await?, |object, view| {
        view.write(object, &call.base)
    }))
}

pub async fn get(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let thumbprint = thumbprint_in_path(call)?;
    let found = call.read(|cluster| {
        let certificate = cluster
            .certificates(call.account)
            .find(|stored| stored.thumbprint == thumbprint)?
            .clone();
        let pools = cluster.pools_with_certificate(call.account, &thumbprint).collect();
        Some(CertificateView { certificate, pools })
    });

    let view = found.await?.ok_or(Code::CertificateNotFound)?;
    Ok(resource_response(call, "certificates/@Element", |object| view.write(object, &call.base)))
}

/// Refuses a pool that references unknown certificates.
pub async fn check_references(call: &BatchCall<'_>, pool: &ExtraProperties) -> Result<(), Error> {
    let referenced = requests::referenced_thumbprints(pool);
    if referenced.is_empty() {
        return Ok(());
    }

    let missing = call.read(|cluster| {
        let exists = |thumbprint: &String| {
            cluster
                .certificates(call.account)
                .any(|certificate| certificate.thumbprint == *thumbprint)
        };
        referenced.into_iter().find(|thumbprint| !exists(thumbprint))
    });
    match missing.await? {
        None => Ok(()),
        Some(thumbprint) => {
            Err(Error::new(Code::InvalidCertificateReferences).with("Thumbprint", thumbprint))
        }
    }
}
