//! `Get User Delegation Key`: gives a caller with a token a key for signing blob URLs.

use super::body::BodyStream;
use super::containers::xml_response;
use super::error::Error;
use super::request_context::BlobCall;
use super::xml;
use crate::auth::blob::delegation::{self, Delegation};
use crate::auth::encode_signature;
use actix_web::HttpResponse;

const BODY_MAX: usize = 64 * 1024;
/// Maximum lifetime of a key, as on Azure.
const LIFETIME_DAYS_MAX: u64 = 7;

pub async fn create(call: &BlobCall<'_>, body: &mut BodyStream) -> Result<HttpResponse, Error> {
    let now = (call.api.storage.clock)();
    let (start, expiry) = xml::parse_key_info(&body.read(BODY_MAX).await?)?;
    let start = start.unwrap_or(now);

    let invalid =
        |reason: String| Error::new(super::error::Code::InvalidXmlDocument).because(reason);
    if expiry <= now || expiry.0 > now.plus_ms(LIFETIME_DAYS_MAX * 24 * 60 * 60 * 1000).0 {
        return Err(invalid(format!(
            "Expiry `{expiry}` must be within the next {LIFETIME_DAYS_MAX} days."
        )));
    }

    let parts = Delegation { number: call.token, start, expiry }.parts();
    let Some(key) = call.account.keys.first() else {
        return Err(invalid("The account has no key.".to_owned()));
    };
    let value = encode_signature(&delegation::derive_key(key, &parts));
    Ok(xml_response(xml::delegation_key(&parts, &value)))
}
