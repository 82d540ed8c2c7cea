//! The REST interfaces: Azure Batch, Azure Blob, and Lote's own (`native`).

pub mod batch;
pub mod blob;
pub mod chunk_server;
pub mod console_tokens;
pub mod error;
pub mod management;
pub mod native;
pub mod odata;
#[cfg(test)]
mod reference_docs;
pub mod retries;
pub(crate) mod router;

/// Gives a reason a capital letter and a full stop, so that it can follow an error code's sentence.
fn as_sentence(reason: &str) -> String {
    let mut characters = reason.chars();
    let Some(first) = characters.next() else { return String::new() };

    let full_stop = if reason.ends_with('.') { "" } else { "." };
    format!("{}{}{full_stop}", first.to_uppercase(), characters.as_str())
}

/// Whether the client uses HTTPS, directly or through a reverse proxy. A client that lies harms
/// only itself: the result affects only the links in its own responses, and HTTPS-only signatures.
pub fn is_secure(request: &actix_web::HttpRequest) -> bool {
    let forwarded =
        request.headers().get("x-forwarded-proto").and_then(|value| value.to_str().ok());
    request.app_config().secure()
        || forwarded.is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"))
}
