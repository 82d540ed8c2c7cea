//! A small signed client of the two REST interfaces, for every command that talks to a running
//! cluster.
//!
//! There is no maintained Azure Batch crate, and the Azure storage crate does not support shared
//! keys. So this crate computes both signatures (`batch-wire.md` §3, `blob-wire.md` §3) and leaves
//! the rest to `reqwest`. The client knows all coordinators; `coordinators` decides which one gets
//! a request, and whether the request is repeated.

mod blobs;
mod coordinators;
pub mod data_dir;
pub mod env_file;
pub mod hints;
pub mod interrupts;
pub mod jobs;
pub mod local_worker;
pub mod members;
pub mod options;
pub mod outage;
pub mod pass;
pub mod person;
pub mod personal;
pub mod private_file;
mod queue;
pub mod refused;
pub mod runtime;
pub mod secret_arguments;
pub mod secrets;
pub mod socket;
#[doc(hidden)]
pub mod testing;
pub mod text;
pub mod tls;

pub use blobs::Listed;
use coordinators::{Coordinators, PATIENCE, Repeat, Unanswered};
use lote_api::credentials::sign;
use refused::Refused;
use serde::de::DeserializeOwned;

use crate::data_dir::CA_FILE;
use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use lote_shared::pass::Interfaces;
use pass::Holder;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const API_VERSION: &str = "2024-02-01.19.0";
const BLOB_VERSION: &str = "2023-11-03";
const JSON: &str = "application/json; odata=minimalmetadata; charset=utf-8";

/// Timeout for a response of the Batch API, and for each piece of a file, from a coordinator that
/// is otherwise alive.
const ANSWER_WITHIN: Duration = Duration::from_secs(120);
/// How long a command that follows a job waits for the cluster to come back.
const OUTAGE_MAX: Duration = Duration::from_secs(10 * 60);
/// Shorter outages are not reported to the user. A command that has never reached the cluster gives
/// up after this time.
const OUTAGE_SHORT: Duration = Duration::from_secs(6);
const OUTAGE_PAUSE: Duration = Duration::from_millis(300);

/// The endpoints of a cluster, and the caller's credentials for it.
#[derive(Debug, Clone)]
pub struct Client {
    /// The first Batch endpoint in `lote.env` or in the user's pass (sign-in credential).
    /// [`Client::current`] returns the endpoints in use.
    pub batch_endpoint: String,
    /// The Blob endpoint, which ends in `/ACCOUNT`.
    pub blob_endpoint: String,
    pub account: String,
    proof: Proof,
    http: reqwest::Client,
    coordinators: Arc<Coordinators>,
}

/// The credentials with which the client authenticates.
#[derive(Debug, Clone)]
enum Proof {
    /// The account's key.
    Key(Vec<u8>),
    Pass(Arc<Holder>),
}

/// A response whose body has not been read yet.
struct Answer {
    from: Interfaces,
    response: Response,
}

impl Client {
    /// Creates a client from a cluster's `lote.env`.
    pub fn from_env_file(path: &Path) -> anyhow::Result<Client> {
        let mut env = env_file::read_env(path)?;

        // If the CA file is missing, look next to `lote.env`: both files may have been copied from
        // another machine.
        let beside = path.with_file_name(CA_FILE);
        if let Some(file) = env.get_mut("LOTE_CA_FILE").filter(|file| !Path::new(file).exists()) {
            ensure!(
                beside.exists(),
                "{} is missing: the cluster is served over HTTPS, and clients know it by that \
                 file. Copy it from where {} comes from; it lies beside it there",
                beside.display(),
                path.display()
            );
            *file = beside.display().to_string();
        }

        Client::with_key(&env, Some(path))
    }

    pub fn from_env(env: &BTreeMap<String, String>) -> anyhow::Result<Client> {
        Client::with_key(env, None)
    }

    fn with_key(env: &BTreeMap<String, String>, source: Option<&Path>) -> anyhow::Result<Client> {
        let all = env_file::coordinators(env)?;
        let account = env_file::setting(env, "AZURE_BATCH_ACCOUNT")?;
        let key = STANDARD.decode(env_file::setting(env, "AZURE_BATCH_ACCESS_KEY")?);
        let proof = Proof::Key(key.context("the access key is not base64")?);
        let http = tls::http_client(env.get("LOTE_CA_FILE").map(Path::new))?;
        Client::new(http, all, (account, proof), source)
    }

    fn new(
        http: reqwest::ClientBuilder,
        all: Vec<Interfaces>,
        (account, proof): (String, Proof),
        source: Option<&Path>,
    ) -> anyhow::Result<Client> {
        let first = all.first().context("no coordinator is known")?.clone();
        let http = http.connect_timeout(PATIENCE).build()?;

        // Always reload from `lote.env`, which replaces `stopped.lote.env` when the coordinator
        // restarts.
        let source = source.map(|path| path.with_file_name(env_file::ENV_FILE));
        let coordinators = Arc::new(Coordinators::new(http.clone(), all, source));

        Ok(Client {
            batch_endpoint: first.batch,
            blob_endpoint: first.blob,
            account,
            proof,
            http,
            coordinators,
        })
    }

    /// A client for the cluster of a data folder. If the folder's coordinator is stopped, the
    /// client uses the other coordinators.
    pub fn of(data_dir: &Path) -> anyhow::Result<Client> {
        Client::of_running(data_dir).or_else(|error| {
            Client::from_env_file(&data_dir.join(env_file::STOPPED_ENV_FILE)).map_err(|_| error)
        })
    }

    /// A client that asks only the folder's own coordinator, for commands that report that
    /// coordinator's view.
    pub fn of_one(data_dir: &Path) -> anyhow::Result<Client> {
        let client = Client::of_running(data_dir)?;
        let coordinators =
            Arc::new(Coordinators::new(client.http.clone(), vec![client.current()], None));
        Ok(Client { coordinators, ..client })
    }

    /// Creates a client from the data folder or, if there is no such folder, from the user's pass
    /// (sign-in credential) or the environment.
    fn of_running(data_dir: &Path) -> anyhow::Result<Client> {
        let error = match Client::from_env_file(&data_dir.join(env_file::ENV_FILE)) {
            Ok(client) => match personal::down_message(data_dir) {
                // A power cut leaves `lote.env` behind.
                Some(message) if !pass::connects(&client.batch_endpoint) => bail!(message),
                _ => return Ok(client),
            },
            Err(error) => error,
        };

        if data_dir::is_none(data_dir)
            && let Some((holder, interfaces)) = pass::find()?
        {
            return Client::from_pass(holder, interfaces);
        }

        // Users other than the operator may have the variables of `lote.env` without access to its
        // folder.
        let is_said =
            std::env::var_os("LOTE_DATA_DIR").is_some_and(|said| said == data_dir.as_os_str());
        let said = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        is_said.then(|| Client::from_env(&said.collect()).ok()).flatten().ok_or(error)
    }

    /// Creates a client from a pass (sign-in credential). `interfaces` names a reachable
    /// coordinator, which is asked first.
    pub fn from_pass(holder: Holder, interfaces: Interfaces) -> anyhow::Result<Client> {
        let pass = holder.pass();
        let mut all: Vec<&Interfaces> = pass::safe_coordinators(&pass).collect();
        all.sort_by_key(|there| **there != interfaces);
        let all = all.into_iter().map(|there| env_file::of_account(there, &pass.account)).collect();

        let http = tls::http_client_of(pass.authority.as_deref())?;
        Client::new(http, all, (pass.account, Proof::Pass(Arc::new(holder))), None)
    }

    /// The endpoints of the coordinator that gets the next request. The Blob endpoint includes the
    /// account.
    pub fn current(&self) -> Interfaces {
        self.coordinators.current()
    }

    /// The endpoints of all coordinators but the one that is named first, as `lote.env` lists them.
    pub fn others(&self) -> Vec<Interfaces> {
        let others =
            self.coordinators.all().into_iter().filter(|there| there.batch != self.batch_endpoint);
        let base = |there: Interfaces| {
            let blob = there.blob.strip_suffix(&format!("/{}", self.account))?.to_owned();
            Some(Interfaces { blob, ..there })
        };
        others.filter_map(base).collect()
    }

    /// Returns the user's self-renewing sign-in credential, if the client has no account key.
    pub fn holder(&self) -> Option<&Holder> {
        match &self.proof {
            Proof::Key(_) => None,
            Proof::Pass(holder) => Some(holder),
        }
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&self.get_bytes(path).await?)?)
    }

    /// Fetches the typed answer of one of Lote's own routes.
    pub async fn fetch<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        T::deserialize(&self.get(path).await?)
            .with_context(|| format!("reading the answer of {path}"))
    }

    /// Like [`Client::get`], for commands that follow a job: waits for a cluster that restarts or
    /// has lost its majority.
    pub async fn get_patiently(&self, path: &str) -> anyhow::Result<Value> {
        let began = Instant::now();
        let mut is_said = false;
        loop {
            let error = match self.get_bytes(path).await {
                Ok(bytes) => {
                    if is_said {
                        eprintln!("lote: the cluster answers again");
                    }
                    return Ok(serde_json::from_slice(&bytes)?);
                }
                Err(error) => error,
            };

            let limit =
                if self.coordinators.has_ever_answered() { OUTAGE_MAX } else { OUTAGE_SHORT };
            if !is_passing(&error) || began.elapsed() >= limit {
                return Err(error);
            }

            if !is_said && began.elapsed() >= OUTAGE_SHORT {
                eprintln!(
                    "lote: {error}\nlote: trying again for {} minutes",
                    OUTAGE_MAX.as_secs() / 60
                );
                is_said = true;
            }
            sleep(OUTAGE_PAUSE).await;
        }
    }

    /// Fetches up to `most` elements of a list, page by page.
    pub async fn list(&self, path: &str, most: usize) -> anyhow::Result<Vec<Value>> {
        let mut all = Vec::new();
        let mut next = Some(path.to_owned());
        while let Some(path) = next.filter(|_| all.len() < most) {
            let mut page = self.get(&path).await?;
            if let Value::Array(elements) = page["value"].take() {
                all.extend(elements);
            }
            next = page["odata.nextLink"].as_str().map(path_of).transpose()?;
        }

        all.truncate(most);
        Ok(all)
    }

    /// Streams a file to `out` from the offset `bytes`, and advances `bytes`. An interrupted
    /// transfer resumes at that offset.
    pub async fn get_after(
        &self,
        path: &str,
        bytes: &mut u64,
        out: &mut impl Write,
    ) -> anyhow::Result<()> {
        let first = *bytes;
        let mut fruitless = 0;
        loop {
            let before = *bytes;
            let mut answer = match self
                .open(path, (before > 0).then(|| format!("bytes={before}-")))
                .await
            {
                // The connection broke after the last byte, so the download is complete.
                Err(error) if before > first && code_of(&error) == "InvalidRange" => return Ok(()),
                answer => answer?,
            };

            let error = loop {
                match self.next_piece(&mut answer, Repeat::Safe).await {
                    Ok(Some(piece)) => {
                        out.write_all(&piece).and_then(|()| out.flush())?;
                        *bytes += piece.len() as u64;
                    }
                    Ok(None) => return Ok(()),
                    Err(error) => break error,
                }
            };

            self.coordinators.leave(&answer.from);
            fruitless = if *bytes == before { fruitless + 1 } else { 0 };
            if fruitless > self.coordinators.all().len() {
                return Err(error);
            }
        }
    }

    pub async fn get_bytes(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        self.batch(Method::GET, path, None, Repeat::Safe).await
    }

    /// Saves the response in a file that only its owner can read, and syncs the file to disk.
    pub async fn get_to_file(&self, path: &str, file: &Path) -> anyhow::Result<()> {
        let mut answer = self.open(path, None).await?;
        let at = || format!("writing {}", file.display());
        let mut out = std::fs::OpenOptions::new();
        let mut out = out.write(true).create_new(true).mode(0o600).open(file).with_context(at)?;

        while let Some(piece) = self.next_piece(&mut answer, Repeat::Never).await? {
            out.write_all(&piece).with_context(at)?;
        }
        out.sync_all().with_context(at)
    }

    pub async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Vec<u8>> {
        self.make(path, body, body["id"].as_str().unwrap_or_default()).await
    }

    /// Like [`Client::post`], for a request that creates the resource `id`. Errors name that id.
    pub async fn make(&self, path: &str, body: &Value, id: &str) -> anyhow::Result<Vec<u8>> {
        self.make_with(path, body, id, Repeat::Never).await
    }

    /// Like [`Client::make`], for a request with an idempotency key.
    pub async fn make_repeatable(
        &self,
        path: &str,
        body: &Value,
        id: &str,
    ) -> anyhow::Result<Vec<u8>> {
        self.make_with(path, body, id, Repeat::Safe).await
    }

    async fn make_with(
        &self,
        path: &str,
        body: &Value,
        id: &str,
        repeat: Repeat,
    ) -> anyhow::Result<Vec<u8>> {
        let answer = self.batch(Method::POST, path, Some(serde_json::to_vec(body)?), repeat).await;
        answer.map_err(|mut error| {
            if let Some(refused) = error.downcast_mut::<Refused>() {
                id.clone_into(&mut refused.made);
            }
            error
        })
    }

    /// Like [`Client::post`], for an idempotent request: a duplicate changes nothing, however late
    /// it arrives.
    pub async fn post_repeatable(&self, path: &str, body: &Value) -> anyhow::Result<Vec<u8>> {
        self.batch(Method::POST, path, Some(serde_json::to_vec(body)?), Repeat::Safe).await
    }

    pub async fn patch(&self, path: &str, body: &Value) -> anyhow::Result<()> {
        self.batch(Method::PATCH, path, Some(serde_json::to_vec(body)?), Repeat::Never)
            .await
            .map(drop)
    }

    pub async fn put(&self, path: &str, body: &Value) -> anyhow::Result<()> {
        self.batch(Method::PUT, path, Some(serde_json::to_vec(body)?), Repeat::Never)
            .await
            .map(drop)
    }

    pub async fn delete(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        self.batch(Method::DELETE, path, None, Repeat::Never).await
    }

    /// Makes a signed Batch call. `path` starts with `/` and may have a query. This function
    /// encodes the query, but the caller must write a `&` in a value as `%26`.
    async fn batch(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
        repeat: Repeat,
    ) -> anyhow::Result<Vec<u8>> {
        let method = &method;
        let body = &body;
        let call = |there: Interfaces| async move {
            let whole = async {
                let response =
                    send(&there, self.request(&there, method, path, body.clone(), None)).await?;
                Ok(check(method.clone(), path, response).await?.bytes().await?.to_vec())
            };
            in_time(&there, whole).await
        };
        self.renewing(|| self.coordinators.call(repeat, call)).await
    }

    /// Begins to read a file, or a part of it.
    async fn open(&self, path: &str, range: Option<String>) -> anyhow::Result<Answer> {
        let range = &range;
        let call = |from: Interfaces| async move {
            let response =
                send(&from, self.request(&from, &Method::GET, path, None, range.clone())).await?;
            Ok(Answer { response: check(Method::GET, path, response).await?, from })
        };
        self.renewing(|| self.coordinators.call(Repeat::Safe, call)).await
    }

    /// Reads the next piece of a response body. `repeat` says whether the caller can get the rest
    /// from another coordinator.
    async fn next_piece(
        &self,
        answer: &mut Answer,
        repeat: Repeat,
    ) -> anyhow::Result<Option<Bytes>> {
        let Answer { from, response } = answer;
        let piece = in_time(from, async { Ok(response.chunk().await?) });
        self.coordinators.watched(from, repeat == Repeat::Safe, piece).await
    }

    /// Makes a call, and repeats it once with a new token if the cluster refuses a person's token.
    async fn renewing<T, F>(&self, call: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>>,
    {
        let token = self.holder().map(Holder::token);
        let answer = call().await;
        if let (Some(holder), Some(token)) = (self.holder(), token)
            && answer.as_ref().is_err_and(|error| code_of(error) == "AuthenticationFailed")
        {
            holder.replace(&token)?;
            return call().await;
        }
        answer
    }

    /// A signed request.
    fn request(
        &self,
        there: &Interfaces,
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

        let date = httpdate();
        let length = match (&body, method) {
            (Some(body), _) => body.len().to_string(),
            (None, &Method::GET) => String::new(),
            (None, _) => "0".to_owned(),
        };
        let content_type = if body.is_some() { JSON } else { "" };
        let range_line =
            range.as_ref().map_or_else(String::new, |range| format!("ocp-range:{range}\n"));
        let mut text = format!(
            "{method}\n\n\n{length}\n\n{content_type}\n\n\n\n\n\n\nocp-date:{date}\n{range_line}/\
             {}{resource}",
            self.account
        );
        for (name, value) in &parameters {
            text.push_str(&format!("\n{name}:{value}"));
        }

        let encoded = |value: &str| utf8_percent_encode(value, NON_ALPHANUMERIC).to_string();
        let pairs: Vec<String> =
            parameters.iter().map(|(name, value)| format!("{name}={}", encoded(value))).collect();
        let url = format!("{}{resource}?{}", there.batch, pairs.join("&"));
        let mut request = self
            .http
            .request(method.clone(), url)
            .header("ocp-date", date)
            .header("authorization", self.authorization(&text));

        if let Some(range) = range {
            request = request.header("ocp-range", range);
        }
        if body.is_some() {
            request = request.header("content-type", JSON);
        }
        if !length.is_empty() {
            request = request.header("content-length", length);
        }
        request.body(body.unwrap_or_default())
    }

    fn authorization(&self, text: &str) -> String {
        match &self.proof {
            Proof::Key(key) => {
                format!("SharedKey {}:{}", self.account, STANDARD.encode(sign(key, text)))
            }
            Proof::Pass(holder) => format!("Bearer {}", holder.token()),
        }
    }

    /// A stable identifier of the caller in this cluster: the account key, or else the cluster's id
    /// and the person's name.
    pub fn identity(&self) -> Vec<u8> {
        match &self.proof {
            Proof::Key(key) => key.clone(),
            Proof::Pass(holder) => {
                let pass = holder.pass();
                format!("{} {}", pass.cluster, pass.person).into_bytes()
            }
        }
    }

    /// The caller's user name, if the caller is signed in as a person.
    pub fn person(&self) -> Option<String> {
        match &self.proof {
            Proof::Key(_) => None,
            Proof::Pass(holder) => Some(holder.pass().person.to_string()),
        }
    }

    /// The secret of this client: the account key as written in `lote.env`, or a token.
    pub fn secret(&self) -> String {
        match &self.proof {
            Proof::Key(key) => STANDARD.encode(key),
            Proof::Pass(holder) => holder.token(),
        }
    }
}

async fn send(there: &Interfaces, request: RequestBuilder) -> anyhow::Result<Response> {
    request
        .send()
        .await
        .with_context(|| format!("{} does not answer; is the cluster running?", there.batch))
}

async fn in_time<T>(
    there: &Interfaces,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let late = |_| Unanswered { endpoint: there.batch.clone(), is_replaced: false };
    timeout(ANSWER_WITHIN, work).await.map_err(late)?
}

/// Percent-encodes a name as one path segment.
pub fn part(name: &str) -> String {
    const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, PLAIN).to_string()
}

/// Percent-encodes a name as a path, keeping its slashes.
pub fn path(name: &str) -> String {
    name.split('/').map(part).collect::<Vec<_>>().join("/")
}

/// Extracts the path and query from a link in a response, for use in the next request.
fn path_of(link: &str) -> anyhow::Result<String> {
    let url = reqwest::Url::parse(link).with_context(|| format!("`{link}` is no link"))?;
    let pairs: Vec<String> =
        url.query_pairs().map(|(name, value)| format!("{name}={value}")).collect();
    Ok(format!("{}?{}", url.path(), pairs.join("&")))
}

fn httpdate() -> String {
    lote_shared::clock::wall().to_http_date()
}

async fn check(method: Method, path: &str, response: Response) -> anyhow::Result<Response> {
    let status = response.status().as_u16();
    if (200..300).contains(&status) {
        return Ok(response);
    }

    let header = response.headers().get("x-ms-error-code").and_then(|code| code.to_str().ok());
    let header = header.unwrap_or_default().to_owned();
    let text = response.text().await.unwrap_or_default();
    let body: Value = serde_json::from_str(&text).unwrap_or_default();
    let code = body["code"].as_str().map_or(header, str::to_owned);

    // Errors of Blob Storage are XML.
    let tagged = text.split_once("<Message>").and_then(|(_, rest)| rest.split_once("</Message>"));
    let message = match tagged {
        _ if body["message"]["value"].is_string() => message_of(&body),
        Some((message, _)) => message.lines().next().unwrap_or_default().to_owned(),
        None => text,
    };

    bail!(Refused { method, path: path.to_owned(), status, code, message, made: String::new() });
}

/// Returns the message of a Batch error, with the values that the error names.
pub fn message_of(error: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let message = text(&error["message"]["value"]);
    let said: Vec<&str> =
        message.lines().take_while(|line| !line.starts_with("RequestId:")).collect();
    if said.len() > 1 {
        return said.join(" ");
    }

    let message = said.concat();
    let values = error["values"].as_array().into_iter().flatten();
    let values: Vec<String> =
        values.map(|value| format!("{}: {}", text(&value["key"]), text(&value["value"]))).collect();
    if values.is_empty() { message } else { format!("{message} ({})", values.join(", ")) }
}

pub fn status_of(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<Refused>().map(|refused| refused.status)
}

/// The cluster's error code; empty if the error is not a refusal.
pub fn code_of(error: &anyhow::Error) -> &str {
    error.downcast_ref::<Refused>().map_or("", |refused| refused.code.as_str())
}

/// The ways in which a request can go unanswered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Silence {
    Absent,
    /// A timeout or a server error; the cluster may still have carried out the request.
    Late,
}

/// Classifies an unanswered request; `None` for any other error.
pub fn silence(error: &anyhow::Error) -> Option<Silence> {
    match error.downcast_ref::<Refused>() {
        Some(refused) => (refused.status >= 500).then_some(Silence::Late),
        None if error.is::<Unanswered>() => Some(Silence::Late),
        None => {
            let error = error.chain().find_map(|cause| cause.downcast_ref::<reqwest::Error>())?;
            Some(if error.is_timeout() { Silence::Late } else { Silence::Absent })
        }
    }
}

/// Whether the error is transient, so that a retry may succeed.
pub fn is_passing(error: &anyhow::Error) -> bool {
    !error.is::<pass::LoginEnded>() && error.downcast_ref::<Refused>().is_none_or(Refused::is_busy)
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
            for answer in answers {
                let (mut connection, _) = listener.accept().await.unwrap();
                let _ = connection.read(&mut [0; 4_096]).await.unwrap();
                served += 1;
                let answer = format!(
                    "HTTP/1.1 {answer}\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{{}}"
                );
                connection.write_all(answer.as_bytes()).await.unwrap();
            }
            std::future::pending().await
        };
        let answer =
            tokio::select! { answer = client.get("/jobs") => answer, () = serve => unreachable!() };
        (answer, served)
    }

    #[tokio::test]
    async fn a_busy_coordinator_is_asked_again_and_one_that_refuses_is_not() {
        let busy = "503 Service Unavailable";
        let (answer, times) = asked(&[busy, busy, "200 OK"]).await;
        assert_eq!((answer.unwrap(), times), (serde_json::json!({}), 3));
        let (answer, times) = asked(&["404 Not Found", "200 OK"]).await;
        assert!(answer.is_err() && times == 1);
        let (answer, times) = asked(&[busy; 6]).await;
        assert!(answer.is_err() && times == 5, "it ends: {times}");
    }
}
