//! Certificates of older API versions. They are stored, listed and referenced by pools, but never
//! installed on nodes.

use super::{collect, element, field, page_answer};
use crate::api::batch::call::Call;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::json::{Object, name_value};
use crate::api::batch::lookup::slice;
use crate::api::batch::requests::certificate as requests;
use crate::api::batch::response::Answer;
use crate::api::odata::{Field, Kind, Operators, Value};
use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use lote_core::state::Action;
use lote_core::state::certificates::{Certificate, CertificateChange};
use lote_types::model::Others;

const FIELDS: [Field; 2] = [
    field("state", Kind::Text, Operators::Equality),
    field("stateTransitionTime", Kind::Time, Operators::Ordered),
];

/// A certificate, with the pools that prevent its deletion.
struct View {
    certificate: Certificate,
    pools: Vec<String>,
}

impl View {
    fn state(&self) -> &'static str {
        if self.certificate.deletion_failed.is_some() { "deletefailed" } else { "active" }
    }

    fn write(&self, object: &mut Object, base: &str) {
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
                object.text("message", "Pools name the certificate.");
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
fn named(call: &Call<'_>) -> Result<String, Error> {
    requests::thumbprint(call.parameter(0), call.parameter(1))
        .map_err(|_| Code::CertificateNotFound.into())
}

async fn change(call: &Call<'_>, change: CertificateChange) -> Result<Answer, Error> {
    call.propose(Action::CertificateChange { change }).await?;
    Ok(Answer::empty(200).header("dataserviceid", call.address.clone()))
}

pub async fn add(call: &Call<'_>) -> Result<Answer, Error> {
    let (thumbprint, public_data) = requests::add(&call.body)?;
    let location = url(&call.base, &thumbprint);
    Ok(change(call, CertificateChange::Add { thumbprint, public_data })
        .await?
        .header("location", location))
}

pub async fn delete(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, CertificateChange::Delete { thumbprint: named(call)? }).await
}

pub async fn keep(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, CertificateChange::Keep { thumbprint: named(call)? }).await
}

pub async fn list(call: &Call<'_>) -> Result<Answer, Error> {
    let filter = call.query.filter(&FIELDS)?;
    let page = collect(call, super::PAGE_MAX, |cluster, after, most| {
        let view = |known: &Certificate| View {
            certificate: known.clone(),
            pools: cluster.pools_with_certificate(call.account, &known.thumbprint).collect(),
        };
        let passes = |view: &View| {
            let member = |path: &str| match path {
                "state" => Value::Text(view.state()),
                _ => {
                    Value::Time(view.certificate.deletion_failed.unwrap_or(view.certificate.added))
                }
            };
            filter.as_ref().is_none_or(|filter| filter.matches(&member))
        };

        let rest = cluster
            .certificates(call.account)
            .filter(|one| after.is_none_or(|it| one.thumbprint.as_str() > it));
        Ok(slice(
            rest,
            most,
            |_| true,
            |one| one.thumbprint.clone(),
            |one| Some(view(one)).filter(passes),
        ))
    });

    Ok(page_answer(call, "certificates", page.await?, |object, view| {
        view.write(object, &call.base)
    }))
}

pub async fn get(call: &Call<'_>) -> Result<Answer, Error> {
    let thumbprint = named(call)?;
    let found = call.read(|cluster| {
        let certificate = cluster
            .certificates(call.account)
            .find(|known| known.thumbprint == thumbprint)?
            .clone();
        let pools = cluster.pools_with_certificate(call.account, &thumbprint).collect();
        Some(View { certificate, pools })
    });

    let view = found.await?.ok_or(Code::CertificateNotFound)?;
    Ok(element(call, "certificates/@Element", |object| view.write(object, &call.base)))
}

/// Refuses a pool that references unknown certificates.
pub async fn check(call: &Call<'_>, pool: &Others) -> Result<(), Error> {
    let named = requests::referenced(pool);
    if named.is_empty() {
        return Ok(());
    }

    let missing = call.read(|cluster| {
        let is_there = |wanted: &String| {
            cluster.certificates(call.account).any(|known| known.thumbprint == *wanted)
        };
        named.into_iter().find(|wanted| !is_there(wanted))
    });
    match missing.await? {
        None => Ok(()),
        Some(thumbprint) => {
            Err(Error::new(Code::InvalidCertificateReferences).with("Thumbprint", thumbprint))
        }
    }
}
