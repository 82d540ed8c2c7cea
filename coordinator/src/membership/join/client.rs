//! The client with which a new machine joins a cluster.

use super::authority::hex;
use super::message::{BUILD_HEADER, JoinErrorResponse, JoinRequest, JoinResponse, PATH};
use crate::clock;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_api::access::credentials::join_token::JoinToken;
use lote_api::access::credentials::pin;
use lote_core::state::cluster_version;
use lote_shared::network::PeerIdentity;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the cluster refused the request to join: {message} ({code})")]
    Refused { code: String, message: String },
    #[error("could not reach any of the coordinators listed in the join token: {0}")]
    Unreachable(String),
    #[error("could not read the coordinator's response: {0}")]
    Answer(String),
    #[error(transparent)]
    Identity(#[from] lote_shared::network::identity::SigningError),
    #[error("could not create the HTTPS client: {0}")]
    Client(String),
}

/// The description that a joining machine sends.
#[derive(Debug, Clone, Default)]
pub struct JoiningMember {
    pub name: String,
    /// Multiaddresses at which the machine listens; empty if it only dials.
    pub addresses: Vec<String>,
    pub machine: String,
    /// The coordinator that this machine replaces.
    pub replaces: Option<String>,
}

/// Tries the token's addresses in order until a coordinator accepts or refuses the request. Safe to
/// repeat.
pub async fn join(
    token: &JoinToken,
    identity: &PeerIdentity,
    member: &JoiningMember,
) -> Result<JoinResponse, Error> {
    let mut request = JoinRequest {
        token: token.id.to_string(),
        secret: hex(&token.secret),
        peer: identity.peer().to_string(),
        role: token.role,
        name: member.name.clone(),
        addresses: member.addresses.clone(),
        machine: member.machine.clone(),
        replaces: member.replaces.clone(),
        date: clock::wall(),
        public_key: STANDARD.encode(identity.public_key()),
        signature: String::new(),
    };
    request.signature =
        STANDARD.encode(identity.sign(request.statement(&token.authority).as_bytes())?);

    let tls =
        pin::client_config(token.authority).map_err(|error| Error::Client(error.to_string()))?;
    let http = reqwest::Client::builder()
        .no_proxy()
        .use_preconfigured_tls(tls)
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(RESPONSE_TIMEOUT)
        .build()
        .map_err(|error| Error::Client(error.to_string()))?;

    let mut failures = Vec::new();
    for address in &token.addresses {
        match send_request(&http, address, &request).await {
            Ok(answer) => return Ok(answer),
            Err(JoinFailure::Final(error)) => return Err(error),
            Err(JoinFailure::TryNext(reason)) => failures.push(format!("{address}: {reason}")),
        }
    }
    Err(Error::Unreachable(failures.join("; ")))
}

enum JoinFailure {
    /// The request failed at this coordinator, but may succeed at another.
    TryNext(String),
    Final(Error),
}

async fn send_request(
    http: &reqwest::Client,
    address: &str,
    request: &JoinRequest,
) -> Result<JoinResponse, JoinFailure> {
    let body = serde_json::to_vec(request)
        .map_err(|error| JoinFailure::Final(Error::Client(error.to_string())))?;
    let builder =
        http.post(format!("https://{address}{PATH}")).header("content-type", "application/json");
    let builder = builder.header(BUILD_HEADER, cluster_version::build_text()).body(body);
    let mut response =
        builder.send().await.map_err(|error| JoinFailure::TryNext(root_cause(&error)))?;

    let status = response.status();
    let mut bytes = Vec::new();
    while let Some(part) =
        response.chunk().await.map_err(|error| JoinFailure::TryNext(root_cause(&error)))?
    {
        if bytes.len() + part.len() > RESPONSE_BYTES_MAX {
            return Err(JoinFailure::Final(Error::Answer("the response is too long".to_owned())));
        }
        bytes.extend_from_slice(&part);
    }

    let unreadable =
        |error: serde_json::Error| JoinFailure::Final(Error::Answer(error.to_string()));
    if status.is_success() {
        return serde_json::from_slice(&bytes).map_err(unreadable);
    }

    let refused: JoinErrorResponse = serde_json::from_slice(&bytes)
        .map_err(|_| JoinFailure::TryNext(format!("the server returned HTTP status {status}")))?;
    if status.is_server_error() {
        return Err(JoinFailure::TryNext(refused.message));
    }
    Err(JoinFailure::Final(Error::Refused { code: refused.code, message: refused.message }))
}

/// Returns the innermost error, because the outer errors only repeat the address.
fn root_cause(error: &reqwest::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
