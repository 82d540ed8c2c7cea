//! Describes the management requests that the cluster has refused. Scripts often discard such an
//! error, and then stop without a word. Pure.

use crate::rejected_tasks::NOTE_CHARACTERS_MAX;
use hyper::{Method, StatusCode};
use lote_types::format::printable;
use serde_json::Value;

pub(crate) struct ManagementRequest {
    pub method: Method,
    pub path: String,
}

impl ManagementRequest {
    /// Whether this answer is a refusal, and not a part of a client's usual work.
    pub fn is_refused(&self, status: StatusCode) -> bool {
        match status {
            StatusCode::SERVICE_UNAVAILABLE => false,
            // Clients look for a pool or an application before they create it.
            StatusCode::NOT_FOUND if [Method::GET, Method::HEAD].contains(&self.method) => {
                let path = self.path.to_ascii_lowercase();
                !path.contains("/pools/") && !path.contains("/applications/")
            }
            _ => status.is_client_error() || status.is_server_error(),
        }
    }

    pub fn describe_refusal(&self, status: StatusCode, body: &[u8]) -> String {
        let answer = serde_json::from_slice::<Value>(body).unwrap_or_default();
        let code = answer["error"]["code"].as_str().unwrap_or(status.as_str());
        let message = answer["error"]["message"].as_str().unwrap_or_default();

        // A message that names the request needs no introduction.
        let request = format!("`{} {}`", self.method, self.path);
        let subject = if message.contains(&request) { "a request" } else { &request };
        let reason = Vec::from_iter(message.lines()).join(" ");
        let text = format!("the cluster has refused {subject} ({code}). {reason}");
        printable(text.trim_end(), NOTE_CHARACTERS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looking_for_a_missing_pool_is_no_refusal() {
        for (method, path, status, expected) in [
            (Method::GET, "/batchAccounts/a/pools/p", 404, false),
            (Method::PATCH, "/batchAccounts/a/pools/p", 404, true),
            (Method::GET, "/providers/Microsoft.Compute/skus", 404, true),
            (Method::PUT, "/virtualNetworks/n", 501, true),
            (Method::PUT, "/batchAccounts/a/pools/p", 503, false),
            (Method::PUT, "/batchAccounts/a/pools/p", 200, false),
        ] {
            let request = ManagementRequest { method, path: path.to_owned() };
            let is_refused = request.is_refused(StatusCode::from_u16(status).unwrap());
            assert_eq!(is_refused, expected, "{status} for {path}");
        }
    }
}
