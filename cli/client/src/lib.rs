//! A small signed client of the two REST interfaces, for every command that talks to a running
//! cluster.
//!
//! There is no maintained Azure Batch crate, and the Azure storage crate does not support shared
//! keys. So this crate computes both signatures (`batch-wire.md` §3, `blob-wire.md` §3) and leaves
//! the rest to `reqwest`. The client knows all coordinators; `coordinators` decides which one gets
//! a request, and whether the request is repeated.
//!
//! An `async fn` is compiled again in every crate that awaits it, with all that it awaits in turn.
//! So the larger functions return boxed futures.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

mod actions;
pub mod async_runtime;
pub mod azure_routes;
pub mod batch_types;
mod blobs;
mod call;
pub mod common_options;
pub mod connection;
mod filtered_jobs;
pub mod find_members;
pub mod identity;
pub mod interrupts;
pub mod jobs;
pub mod local_cluster;
pub mod reporting;
pub mod testing;
pub mod text_encoding;
mod xml;

use self::connection::tls::{self, ClusterHttp};
use self::identity::{env_file, selected_account, sign_in};
use self::local_cluster::{data_dir, personal_queue};

pub use blobs::files::{FileChanged, FileTransfers};
pub use blobs::{BlobFingerprint, ListedBlob};
pub use call::Answer;
use connection::coordinator_failover::{CoordinatorSelector, CoordinatorTimeout, ResendPolicy};
use connection::retry_policy::RetryPolicy;
use lote_api::access::credentials::sign;
use lote_api::errors::Code;
use lote_api::routes::{FileRequest, encode_segment};
use lote_terminal::note;
use reporting::api_error::{ApiError, ErrorBody};

use crate::reporting::error_report::command_error;
use anyhow::{Context, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use identity::sign_in::RenewingPass;
use lote_api::access::accounts::ACCOUNT_HEADER;
use lote_api::command_codes::CommandCode;
use lote_shared::sign_in::CoordinatorUrls;
use lote_types::model::azure_names::AzureRoute;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const API_VERSION: &str = "2024-02-01.19.0";
const BLOB_VERSION: &str = "2023-11-03";
const JSON_CONTENT_TYPE: &str = "application/json; odata=minimalmetadata; charset=utf-8";

/// Timeout for a response of the Batch API, and for each piece of a file, from a coordinator that
/// is otherwise alive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Shorter outages are not reported to the user. A command that has never reached the cluster gives
/// up after this time.
const OUTAGE_REPORT_DELAY: Duration = Duration::from_secs(6);

/// The endpoints of a cluster, and the caller's credentials for it.
#[derive(Debug, Clone)]
pub struct Client {
    /// The first Batch endpoint in `lote.env` or in the user's pass. [`Client::current`] returns
    /// the endpoints in use.
    pub batch_endpoint: String,
    /// The Blob endpoint, which ends in `/ACCOUNT`.
    pub blob_endpoint: String,
    pub account: String,
    credentials: ClientCredentials,
    http: ClusterHttp,
    coordinators: Arc<CoordinatorSelector>,
}

/// The credentials with which the client authenticates.
#[derive(Debug, Clone)]
enum ClientCredentials {
    /// The account's key.
    Key(Vec<u8>),
    Pass(Arc<RenewingPass>),
}

/// A response whose body has not been read yet.
struct StreamingResponse {
    coordinator: CoordinatorUrls,
    response: Response,
}

impl Client {
    /// Creates a client from a cluster's `lote.env`.
    pub fn from_env_file(path: &Path) -> anyhow::Result<Client> {
        Client::with_key(&env_file::read_env(path)?, Some(path))
    }

    pub fn from_env(env: &BTreeMap<String, String>) -> anyhow::Result<Client> {
        Client::with_key(env, None)
    }

    fn with_key(env: &BTreeMap<String, String>, env_path: Option<&Path>) -> anyhow::Result<Client> {
        let coordinators = env_file::parse_coordinators(env)?;
        let account = env_file::required_variable(env, "AZURE_BATCH_ACCOUNT")?;
        selected_account::warn_of_ignored_variable(&account);

        let key = STANDARD.decode(env_file::required_variable(env, "AZURE_BATCH_ACCESS_KEY")?);
        let credentials =
            ClientCredentials::Key(key.context("the access key is not valid base64")?);

        let authority = env_file::parse_authority(env, env_path)?;
        Client::new(Some(authority), coordinators, account, credentials, env_path)
    }

    fn new(
        authority: Option<[u8; 32]>,
        endpoints: Vec<CoordinatorUrls>,
        account: String,
        credentials: ClientCredentials,
        env_path: Option<&Path>,
    ) -> anyhow::Result<Client> {
        let first = endpoints
            .first()
            .context("the cluster's settings contain no coordinator address")?
            .clone();
        let http = ClusterHttp::new(authority)?;

        // Always reload from `lote.env`, which replaces `stopped.lote.env` when the coordinator
        // restarts.
        let env_path = env_path.map(|path| path.with_file_name(env_file::ENV_FILE));
        let coordinators = Arc::new(CoordinatorSelector::new(http.clone(), endpoints, env_path));

        Ok(Client {
            batch_endpoint: first.batch,
            blob_endpoint: first.blob,
            account,
            credentials,
            http,
            coordinators,
        })
    }

    /// A client for the cluster of a data folder. If the folder's coordinator is stopped, the
    /// client uses the other coordinators.
    pub fn from_data_dir(data_dir: &Path) -> anyhow::Result<Client> {
        Client::from_running_cluster(data_dir).or_else(|error| {
            Client::from_env_file(&data_dir.join(env_file::STOPPED_ENV_FILE)).map_err(|_| error)
        })
    }

    /// A client that asks only the folder's own coordinator, for commands that report that
    /// coordinator's view.
    pub fn for_own_coordinator(data_dir: &Path) -> anyhow::Result<Client> {
        let client = Client::from_running_cluster(data_dir)?;
        let coordinators =
            Arc::new(CoordinatorSelector::new(client.http.clone(), vec![client.current()], None));
        Ok(Client { coordinators, ..client })
    }

    /// Creates a client from the data folder or, if there is no such folder, from the user's pass
    /// or the environment.
    fn from_running_cluster(data_dir: &Path) -> anyhow::Result<Client> {
        let error = match Client::from_env_file(&data_dir.join(env_file::ENV_FILE)) {
            Ok(client) => match personal_queue::down_message(data_dir) {
                // A power cut leaves `lote.env` behind.
                Some(message) if !sign_in::accepts_connections(&client.batch_endpoint) => {
                    return Err(command_error(CommandCode::ClusterUnreachable, message));
                }
                _ => return Ok(client),
            },
            Err(error) => error,
        };

        if data_dir::is_unavailable(data_dir)
            && let Some((renewing_pass, interfaces)) = sign_in::find()?
        {
            return Client::from_pass(renewing_pass, interfaces);
        }

        // Users other than the operator may have the variables of `lote.env` without access to its
        // folder.
        let is_named_in_env =
            std::env::var_os("LOTE_DATA_DIR").is_some_and(|env| env == data_dir.as_os_str());
        let env = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let client = is_named_in_env.then(|| Client::from_env(&env.collect()).ok()).flatten();
        let code = if data_dir.is_dir() {
            CommandCode::ClusterUnreachable
        } else {
            CommandCode::ClusterNotFound
        };
        client.ok_or_else(|| command_error(code, format!("{error:#}")))
    }

    /// Creates a client from a pass. `interfaces` names a reachable coordinator, which is asked
    /// first.
    pub fn from_pass(
        renewing_pass: RenewingPass,
        interfaces: CoordinatorUrls,
    ) -> anyhow::Result<Client> {
        let pass = renewing_pass.pass();
        let mut coordinators: Vec<&CoordinatorUrls> = pass.coordinators.iter().collect();
        coordinators.sort_by_key(|endpoints| **endpoints != interfaces);
        let coordinators = coordinators
            .into_iter()
            .map(|endpoints| env_file::with_account(endpoints, &pass.account))
            .collect();

        let authority = pass.authority.as_deref().context(
            "your sign-in is from an older version of Lote, and does not say how to recognise the \
             cluster; upgrade the coordinators, and sign in again",
        )?;
        Client::new(
            Some(tls::parse_fingerprint(authority)?),
            coordinators,
            pass.account,
            ClientCredentials::Pass(Arc::new(renewing_pass)),
            None,
        )
    }

    /// The endpoints of the coordinator that gets the next request. The Blob endpoint includes the
    /// account.
    pub fn current(&self) -> CoordinatorUrls {
        self.coordinators.current()
    }

    /// One client for each coordinator, which never fails over to another.
    pub fn for_each_coordinator(&self) -> Vec<Client> {
        let only = |endpoints| {
            let selector = CoordinatorSelector::new(self.http.clone(), vec![endpoints], None);
            Client { coordinators: Arc::new(selector), ..self.clone() }
        };
        self.coordinators.all().into_iter().map(only).collect()
    }

    /// The endpoints of all coordinators but the one that is named first, as `lote.env` lists them.
    pub fn others(&self) -> Vec<CoordinatorUrls> {
        let others = self
            .coordinators
            .all()
            .into_iter()
            .filter(|endpoints| endpoints.batch != self.batch_endpoint);
        let without_account = |endpoints: CoordinatorUrls| {
            let blob = endpoints.blob.strip_suffix(&format!("/{}", self.account))?.to_owned();
            Some(CoordinatorUrls { blob, ..endpoints })
        };
        others.filter_map(without_account).collect()
    }

    /// The fingerprint of the cluster's certificate authority.
    pub fn authority(&self) -> Option<[u8; 32]> {
        self.http.authority
    }

    /// Tells the proxy of `lote azure` where this cluster is.
    pub fn azure_route(&self) -> AzureRoute {
        let coordinators = self.coordinators.all().into_iter();
        let (batch_urls, blob_urls) = coordinators.map(|urls| (urls.batch, urls.blob)).unzip();
        AzureRoute {
            account: self.account.clone(),
            batch_urls,
            blob_urls,
            authority: self.authority(),
        }
    }

    /// Returns the user's self-renewing sign-in credential, if the client has no account key.
    pub fn holder(&self) -> Option<&RenewingPass> {
        match &self.credentials {
            ClientCredentials::Key(_) => None,
            ClientCredentials::Pass(renewing_pass) => Some(renewing_pass),
        }
    }

    #[cfg(test)]
    async fn get(&self, path: &str) -> anyhow::Result<Value> {
        parse_json(&self.get_body(path).await?)
    }

    /// Fetches JSON for a command that follows a job: waits for a cluster that restarts or has lost
    /// its majority.
    fn get_patiently<'a>(&'a self, path: &'a str) -> BoxFuture<'a, anyhow::Result<Value>> {
        Box::pin(async move {
            let policy = RetryPolicy::LONG_OUTAGE;
            let mut retries = policy.start();
            let mut is_reported = false;
            loop {
                let error = match self.get_body(path).await {
                    Ok(bytes) => {
                        if is_reported {
                            note!("the cluster is reachable again");
                        }
                        return parse_json(&bytes);
                    }
                    Err(error) => error,
                };

                let is_long = retries.elapsed() >= OUTAGE_REPORT_DELAY;
                if !is_transient(&error) || (is_long && !self.coordinators.has_ever_answered()) {
                    return Err(error);
                }

                if is_long && !is_reported {
                    note!(
                        "{error}\nlote: trying again for {} minutes",
                        policy.timeout.as_secs() / 60
                    );
                    is_reported = true;
                }
                retries.pause_after(error).await?;
            }
        })
    }

    /// Streams a file to `out` from the offset `offset`, and advances `offset`. An interrupted
    /// transfer resumes at that offset.
    pub async fn get_after(
        &self,
        file: &FileRequest,
        offset: &mut u64,
        out: &mut impl Write,
    ) -> anyhow::Result<()> {
        let initial_offset = *offset;
        let mut tries_without_progress = 0;
        loop {
            let start = *offset;
            let mut response = match self
                .open_download(file, (start > 0).then(|| format!("bytes={start}-")))
                .await
            {
                // The connection broke after the last byte, so the download is complete.
                Err(error) if start > initial_offset && has_code(&error, Code::InvalidRange) => {
                    return Ok(());
                }
                response => response?,
            };

            let error = loop {
                match self.next_chunk(&mut response, ResendPolicy::Safe).await {
                    Ok(Some(chunk)) => {
                        out.write_all(&chunk).and_then(|()| out.flush())?;
                        *offset += chunk.len() as u64;
                    }
                    Ok(None) => return Ok(()),
                    Err(error) => break error,
                }
            };

            self.coordinators.demote(&response.coordinator);
            tries_without_progress = if *offset == start { tries_without_progress + 1 } else { 0 };
            if tries_without_progress > self.coordinators.all().len() {
                return Err(error);
            }
        }
    }

    /// Returns at most the last `length` bytes of a task's file.
    pub async fn get_end(&self, file: &FileRequest, length: usize) -> anyhow::Result<Vec<u8>> {
        let mut response = self.open_download(file, Some(format!("bytes=-{length}"))).await?;
        let mut end = Vec::new();
        while let Some(chunk) = self.next_chunk(&mut response, ResendPolicy::Never).await? {
            end.extend_from_slice(&chunk);
            end.drain(..end.len().saturating_sub(length));
        }
        Ok(end)
    }

    /// Fetches a whole file.
    pub async fn get_bytes(&self, file: &FileRequest) -> anyhow::Result<Vec<u8>> {
        self.get_body(&file.encoded().path).await
    }

    async fn get_body(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        self.batch_request(Method::GET, path, None, ResendPolicy::Safe).await
    }

    /// Saves the response in a file that only its owner can read, and syncs the file to disk.
    pub async fn get_to_file(&self, file: &FileRequest, target: &Path) -> anyhow::Result<()> {
        let mut response = self.open_download(file, None).await?;
        let context = || format!("could not write {}", target.display());
        let mut out = std::fs::OpenOptions::new();
        let mut out =
            out.write(true).create_new(true).mode(0o600).open(target).with_context(context)?;

        while let Some(chunk) = self.next_chunk(&mut response, ResendPolicy::Never).await? {
            out.write_all(&chunk).with_context(context)?;
        }
        out.sync_all().with_context(context)
    }

    /// Makes a signed Batch call. `path` starts with `/` and may have a query. This function
    /// encodes the query, but the caller must write a `&` in a value as `%26`.
    fn batch_request<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        body: Option<Vec<u8>>,
        resend: ResendPolicy,
    ) -> BoxFuture<'a, anyhow::Result<Vec<u8>>> {
        Box::pin(async move {
            let method = &method;
            let body = &body;
            let call = |endpoints: CoordinatorUrls| async move {
                let exchange = async {
                    let response = send(
                        &endpoints,
                        self.signed_request(&endpoints, method, path, body.clone(), None),
                    )
                    .await?;
                    Ok(check_status(method.clone(), path, response).await?.bytes().await?.to_vec())
                };
                with_response_timeout(&endpoints, exchange).await
            };
            self.with_token_renewal(|| self.coordinators.call(resend, call)).await
        })
    }

    /// Begins to read a file, or a part of it.
    fn open_download<'a>(
        &'a self,
        file: &'a FileRequest,
        range: Option<String>,
    ) -> BoxFuture<'a, anyhow::Result<StreamingResponse>> {
        Box::pin(async move {
            let path = file.encoded().path.as_str();
            let range = &range;
            let call = |coordinator: CoordinatorUrls| async move {
                let response = send(
                    &coordinator,
                    self.signed_request(&coordinator, &Method::GET, path, None, range.clone()),
                )
                .await?;
                Ok(StreamingResponse {
                    response: check_status(Method::GET, path, response).await?,
                    coordinator,
                })
            };
            self.with_token_renewal(|| self.coordinators.call(ResendPolicy::Safe, call)).await
        })
    }

    /// Reads the next piece of a response body. `resend` says whether the caller can get the rest
    /// from another coordinator.
    fn next_chunk<'a>(
        &'a self,
        streaming: &'a mut StreamingResponse,
        resend: ResendPolicy,
    ) -> BoxFuture<'a, anyhow::Result<Option<Bytes>>> {
        Box::pin(async move {
            let StreamingResponse { coordinator, response } = streaming;
            let chunk = with_response_timeout(coordinator, async { Ok(response.chunk().await?) });
            self.coordinators.run_monitored(coordinator, resend == ResendPolicy::Safe, chunk).await
        })
    }

    /// Makes a call, and repeats it once with a new token if the cluster refuses a person's token.
    async fn with_token_renewal<T, F>(&self, call: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>>,
    {
        let token = self.holder().map(RenewingPass::token);
        let result = call().await;
        if let (Some(renewing_pass), Some(token)) = (self.holder(), token)
            && result.as_ref().is_err_and(|error| has_code(error, Code::AuthenticationFailed))
        {
            renewing_pass.replace(&token)?;
            return call().await;
        }
        result
    }

    /// A signed request.
    fn signed_request(
        &self,
        endpoints: &CoordinatorUrls,
        method: &Method,
        path: &str,
        body: Option<Vec<u8>>,
        range: Option<String>,
    ) -> RequestBuilder {
        let (resource, query) = path.split_once('?').unwrap_or((path, ""));
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let mut parameters: BTreeMap<&str, String> =
            pairs.map(|(name, value)| (name, value.replace("%26", "&"))).collect();
        parameters.insert("api-version", API_VERSION.to_owned());

        let length = match (&body, method) {
            (Some(body), _) => body.len().to_string(),
            (None, &Method::GET) => String::new(),
            (None, _) => "0".to_owned(),
        };
        let content_type = if body.is_some() { JSON_CONTENT_TYPE } else { "" };

        let mut ocp_headers = BTreeMap::from([("ocp-date", http_date_now())]);
        ocp_headers.extend(range.map(|range| ("ocp-range", range)));
        ocp_headers
            .extend(selected_account::name().map(|name| (ACCOUNT_HEADER, encode_segment(name))));

        let mut string_to_sign = format!("{method}\n\n\n{length}\n\n{content_type}\n\n\n\n\n\n\n");
        for (name, value) in &ocp_headers {
            string_to_sign.push_str(&format!("{name}:{value}\n"));
        }
        string_to_sign.push_str(&format!("/{}{resource}", self.account));
        for (name, value) in &parameters {
            string_to_sign.push_str(&format!("\n{name}:{value}"));
        }

        let encoded = |value: &str| utf8_percent_encode(value, NON_ALPHANUMERIC).to_string();
        let pairs: Vec<String> =
            parameters.iter().map(|(name, value)| format!("{name}={}", encoded(value))).collect();
        let url = format!("{}{resource}?{}", endpoints.batch, pairs.join("&"));
        let mut request = self
            .http
            .request(method.clone(), &url)
            .header("authorization", self.authorization(&string_to_sign));

        for (name, value) in ocp_headers {
            request = request.header(name, value);
        }
        if body.is_some() {
            request = request.header("content-type", JSON_CONTENT_TYPE);
        }
        if !length.is_empty() {
            request = request.header("content-length", length);
        }
        request.body(body.unwrap_or_default())
    }

    fn authorization(&self, string_to_sign: &str) -> String {
        match &self.credentials {
            ClientCredentials::Key(key) => {
                format!("SharedKey {}:{}", self.account, STANDARD.encode(sign(key, string_to_sign)))
            }
            ClientCredentials::Pass(renewing_pass) => format!("Bearer {}", renewing_pass.token()),
        }
    }

    /// A stable identifier of the caller in this cluster: the account key, or else the cluster's id
    /// and the person's name.
    pub fn identity(&self) -> Vec<u8> {
        match &self.credentials {
            ClientCredentials::Key(key) => key.clone(),
            ClientCredentials::Pass(renewing_pass) => {
                let pass = renewing_pass.pass();
                format!("{} {}", pass.cluster, pass.person).into_bytes()
            }
        }
    }

    /// The caller's user name, if the caller is signed in as a person.
    pub fn person(&self) -> Option<String> {
        match &self.credentials {
            ClientCredentials::Key(_) => None,
            ClientCredentials::Pass(renewing_pass) => Some(renewing_pass.pass().person.to_string()),
        }
    }

    /// The secret of this client: the account key as written in `lote.env`, or a token.
    pub fn secret(&self) -> String {
        match &self.credentials {
            ClientCredentials::Key(key) => STANDARD.encode(key),
            ClientCredentials::Pass(renewing_pass) => renewing_pass.token(),
        }
    }
}

async fn send(endpoints: &CoordinatorUrls, request: RequestBuilder) -> anyhow::Result<Response> {
    request
        .send()
        .await
        .map_err(tls::explain)
        .with_context(|| format!("could not reach the cluster at {}", endpoints.batch))
}

async fn with_response_timeout<T>(
    endpoints: &CoordinatorUrls,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let timed_out =
        |_| CoordinatorTimeout { endpoint: endpoints.batch.clone(), is_replaced: false };
    timeout(RESPONSE_TIMEOUT, work).await.map_err(timed_out)?
}

fn parse_json(body: &[u8]) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(body)?)
}

fn unreadable(path: &str, error: serde_json::Error) -> anyhow::Error {
    anyhow::Error::new(error).context(format!("could not read the response from {path}"))
}

/// Lets a refusal name the resource that the request tried to create.
fn name_new_resource(mut error: anyhow::Error, id: &str) -> anyhow::Error {
    if let Some(refused) = error.downcast_mut::<ApiError>() {
        id.clone_into(&mut refused.new_resource_id);
    }
    error
}

/// Percent-encodes a name as a path, keeping its slashes.
pub fn encode_path(name: &str) -> String {
    name.split('/').map(encode_segment).collect::<Vec<_>>().join("/")
}

/// Extracts the path and query from a link in a response, for use in the next request.
fn path_and_query(link: &str) -> anyhow::Result<String> {
    let url = reqwest::Url::parse(link)
        .with_context(|| format!("the cluster returned an invalid link: `{link}`"))?;
    let pairs: Vec<String> =
        url.query_pairs().map(|(name, value)| format!("{name}={value}")).collect();
    Ok(format!("{}?{}", url.path(), pairs.join("&")))
}

fn http_date_now() -> String {
    lote_shared::clock::wall().to_http_date()
}

async fn check_status(method: Method, path: &str, response: Response) -> anyhow::Result<Response> {
    let status = response.status().as_u16();
    if (200..300).contains(&status) {
        return Ok(response);
    }

    let header = |name: &str| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
    let header_code = header("x-ms-error-code").unwrap_or_default();
    let request_id = if status == 500 { header("request-id") } else { None };
    let text = response.text().await.unwrap_or_default();
    let body: ErrorBody = serde_json::from_str(&text).unwrap_or_default();

    let message = match body.message {
        Some(_) => body.describe(),
        None => xml::error_message(&text).unwrap_or(text),
    };

    bail!(ApiError {
        method,
        path: path.to_owned(),
        status,
        code: body.code.unwrap_or(header_code),
        message,
        new_resource_id: String::new(),
        request_id,
    });
}

pub fn error_status(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<ApiError>().map(|refused| refused.status)
}

/// The cluster's error code; empty if the error is not a refusal.
pub fn error_code(error: &anyhow::Error) -> &str {
    error.downcast_ref::<ApiError>().map_or("", |refused| refused.code.as_str())
}

/// The cluster's error code, if the error is a refusal whose code this build knows.
pub fn known_code(error: &anyhow::Error) -> Option<Code> {
    Code::from_name(error_code(error))
}

pub fn has_code(error: &anyhow::Error, code: Code) -> bool {
    known_code(error) == Some(code)
}

pub fn has_any_code(error: &anyhow::Error, codes: &[Code]) -> bool {
    known_code(error).is_some_and(|code| codes.contains(&code))
}

/// The ways in which a request can go unanswered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnansweredKind {
    Absent,
    /// A timeout or a server error; the cluster may still have carried out the request.
    Late,
}

/// Classifies an unanswered request; `None` for any other error.
pub fn unanswered_kind(error: &anyhow::Error) -> Option<UnansweredKind> {
    match error.downcast_ref::<ApiError>() {
        Some(refused) => (refused.status >= 500).then_some(UnansweredKind::Late),
        None if error.is::<CoordinatorTimeout>() => Some(UnansweredKind::Late),
        None => {
            let error = error.chain().find_map(|cause| cause.downcast_ref::<reqwest::Error>())?;
            Some(if error.is_timeout() { UnansweredKind::Late } else { UnansweredKind::Absent })
        }
    }
}

/// Whether the error is transient, so that a retry may succeed.
pub fn is_transient(error: &anyhow::Error) -> bool {
    !error.is::<sign_in::LoginEnded>()
        && error.downcast_ref::<ApiError>().is_none_or(ApiError::is_busy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Sends a request to a server that gives these answers in turn; returns the result and the
    /// number of tries.
    async fn asked(answers: &[&str]) -> (anyhow::Result<Value>, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = testing::client_of(&listener).unwrap();
        let mut served = 0;
        let serve = async {
            for response in answers {
                let (mut connection, _) = listener.accept().await.unwrap();
                let _ = connection.read(&mut [0; 4_096]).await.unwrap();
                served += 1;
                let response = format!(
                    "HTTP/1.1 {response}\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{{}}"
                );
                connection.write_all(response.as_bytes()).await.unwrap();
            }
            std::future::pending().await
        };
        let response = tokio::select! {
            response = client.get("/jobs") => response,
            () = serve => unreachable!(),
        };
        (response, served)
    }

    #[tokio::test]
    async fn a_busy_coordinator_is_asked_again_and_one_that_refuses_is_not() {
        let busy = "503 Service Unavailable";
        let (response, times) = asked(&[busy, busy, "200 OK"]).await;
        assert_eq!((response.unwrap(), times), (serde_json::json!({}), 3));
        let (response, times) = asked(&["404 Not Found", "200 OK"]).await;
        assert!(response.is_err() && times == 1);
        let (response, times) = asked(&[busy; 6]).await;
        assert!(response.is_err() && times == 5, "it ends: {times}");
    }
}
