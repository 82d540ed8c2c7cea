//! Reads the `identityReference` of files.

use super::requests::Members;
use crate::data::identity_url;
pub use crate::data::identity_url::split;

/// Returns the stored form of a URL, which includes the `identityReference` from the same object.
pub fn keep(url: String, beside: &mut Members) -> String {
    let resource =
        beside.object("identityReference").and_then(|mut reference| reference.text("resourceId"));
    match resource {
        None => url,
        Some(resource) => identity_url::join(&url, &resource),
    }
}
