//! Reads the `identityReference` of files.

use super::requests::ValidatedObject;
use crate::chunks::identity_url;
pub use crate::chunks::identity_url::split;

/// Returns the stored form of a URL, which includes the `identityReference` from the same object.
pub(crate) fn attach_to_url(url: String, parent: &mut ValidatedObject) -> String {
    let resource =
        parent.object("identityReference").and_then(|mut reference| reference.text("resourceId"));
    match resource {
        None => url,
        Some(resource) => identity_url::join(&url, &resource),
    }
}
