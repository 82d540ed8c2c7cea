//! A pass is a user's sign-in credential, which gives access to a cluster without its `lote.env`. A
//! pass comes from `lote login`, or from a worker on this machine (`lote_shared::sign_in`).
//!
//! Both kinds list the coordinators' endpoints, and are stored in files that only their owner can
//! read.

use crate::identity::private_file::write_private;
use crate::local_cluster::local_worker;
use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lote_shared::clock;
use lote_shared::sign_in::{CoordinatorUrls, Pass, PassRequest, RESPONSE_BYTES_MAX, SOCKET_SUFFIX};
use lote_shared::voucher::SOCKETS_FOLDER;
use lote_types::model::Person;
use serde::de::DeserializeOwned;
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Shutdown, TcpStream, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Prefix of a pass that is encoded as one word for pasting.
const LOGIN_TEXT_PREFIX: &str = "lote-login.";
pub(crate) const LOGIN_FILE: &str = "login.json";
const PASS_FILE_PREFIX: &str = "pass-";
/// Timeout for an answer. It is long, because a coordinator may have to wait for other
/// coordinators.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A pass that expires within this time is renewed, so that it cannot expire during a request.
const RENEWAL_MARGIN_MS: u64 = 30 * 60 * 1_000;

const NEW_LOGIN_HINT: &str = "create a new login token with `lote login --token` on a machine of \
                              the cluster, and then run `lote login` here";

/// Where a pass came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PassSource {
    /// The user gave the pass to `lote login`.
    Login,
    /// The pass came from the local worker that listens at this socket.
    Machine(PathBuf),
}

/// The error for a login that the cluster refuses permanently.
#[derive(Debug)]
pub struct LoginEnded(String);

impl std::error::Error for LoginEnded {}

impl std::fmt::Display for LoginEnded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Holds a pass, and renews it while it is in use.
#[derive(Debug)]
pub struct RenewingPass {
    pub source: PassSource,
    pass: Mutex<Pass>,
}

impl RenewingPass {
    pub fn pass(&self) -> Pass {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Pass> {
        self.pass.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn token(&self) -> String {
        let mut pass = self.lock();
        if pass.expires < clock::wall().plus_ms(RENEWAL_MARGIN_MS)
            && let Err(error) = self.renew(&mut pass)
        {
            tracing::debug!(%error, "could not renew the sign-in pass; using the old one");
        }
        pass.token.clone()
    }

    /// Replaces a token that the cluster has refused.
    pub fn replace(&self, refused_token: &str) -> anyhow::Result<()> {
        let mut pass = self.lock();
        // Skip the renewal if a concurrent request has already replaced the token.
        if pass.token != refused_token { Ok(()) } else { self.renew(&mut pass) }
    }

    fn renew(&self, pass: &mut Pass) -> anyhow::Result<()> {
        let PassSource::Machine(socket) = &self.source else {
            bail!(LoginEnded(format!(
                "the cluster does not accept the login of {} any more: either the login has ended, \
                 or the machine that issued it is no longer trusted; {NEW_LOGIN_HINT}",
                pass.person
            )));
        };
        *pass = request_from_worker(socket, &PassRequest::Pass { account: chosen_account() })?;
        cache_pass(socket, pass);
        Ok(())
    }
}

/// Finds a valid pass and a reachable coordinator; `None` if no cluster here admits this user.
pub fn find() -> anyhow::Result<Option<(RenewingPass, CoordinatorUrls)>> {
    let mut login_expired = None;
    if let Some(pass) = read_login()? {
        if clock::wall() < pass.expires {
            let requested_account = chosen_account().unwrap_or_else(|| pass.account.clone());
            ensure!(
                requested_account == pass.account,
                "LOTE_ACCOUNT is set to `{requested_account}`, but your login is for account `{}`; \
                 {NEW_LOGIN_HINT}",
                pass.account
            );
            return use_login(pass).map(Some);
        }
        login_expired = Some(anyhow!(
            "the login of {} expired at {}; {NEW_LOGIN_HINT}",
            pass.person,
            pass.expires
        ));
    }

    let mut first_error = login_expired;
    for socket in sockets_for_this_user() {
        match sign_in_through_worker(&socket) {
            Ok(found) => return Ok(Some(found)),
            Err(error) => first_error = Some(first_error.unwrap_or(error)),
        }
    }

    first_error.map_or(Ok(None), Err)
}

/// Whether [`find`] has a cluster to ask, whether or not that cluster answers.
pub(crate) fn is_configured() -> bool {
    !matches!(read_login(), Ok(None)) || !sockets_for_this_user().is_empty()
}

fn sockets_for_this_user() -> Vec<PathBuf> {
    // Root and system users are expected to use the cluster's key.
    if rustix::process::geteuid().as_raw() < Person::FIRST_USER {
        return Vec::new();
    }
    worker_sockets(Path::new(SOCKETS_FOLDER))
}

/// Prepares a new login for use before it is saved.
pub fn use_login(pass: Pass) -> anyhow::Result<(RenewingPass, CoordinatorUrls)> {
    let interfaces = find_reachable_coordinator(&pass)?;
    Ok((RenewingPass { source: PassSource::Login, pass: Mutex::new(pass) }, interfaces))
}

/// The sockets at which this machine's workers sign people in. Those of stopped workers count only
/// if no worker runs.
pub fn worker_sockets(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut sockets: Vec<PathBuf> = entries
        .filter(|entry| {
            entry.file_name().to_str().is_some_and(|name| name.ends_with(SOCKET_SUFFIX))
        })
        .map(|entry| entry.path())
        .collect();
    sockets.sort();

    if sockets.len() > 1 && sockets.iter().any(|socket| local_worker::is_listening(socket)) {
        sockets.retain(|socket| local_worker::is_listening(socket));
    }
    sockets
}

fn sign_in_through_worker(socket: &Path) -> anyhow::Result<(RenewingPass, CoordinatorUrls)> {
    let renewing_pass = |pass| RenewingPass {
        source: PassSource::Machine(socket.to_owned()),
        pass: Mutex::new(pass),
    };

    let cached = cache_file(socket).and_then(|file| read::<Pass>(&file).ok().flatten());
    if let Some(pass) =
        cached.filter(|pass| clock::wall().plus_ms(RENEWAL_MARGIN_MS) < pass.expires)
        && pass.authority.is_some()
        && let Ok(interfaces) = find_reachable_coordinator(&pass)
    {
        return Ok((renewing_pass(pass), interfaces));
    }

    let pass: Pass = request_from_worker(socket, &PassRequest::Pass { account: chosen_account() })?;
    cache_pass(socket, &pass);
    let interfaces = find_reachable_coordinator(&pass)?;
    Ok((renewing_pass(pass), interfaces))
}

/// Sends a request to the local worker at `socket`.
pub fn request_from_worker<T: DeserializeOwned>(
    socket: &Path,
    request: &PassRequest,
) -> anyhow::Result<T> {
    let context = || format!("could not query the worker at {}", socket.display());
    let mut stream = local_worker::connect(socket)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).with_context(context)?;
    stream.write_all(&serde_json::to_vec(request)?).with_context(context)?;
    stream.shutdown(Shutdown::Write).with_context(context)?;

    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX as u64).read_to_end(&mut response).with_context(context)?;
    if let Ok(local_worker::WorkerRefusal { refused }) = serde_json::from_slice(&response) {
        bail!("{refused}");
    }
    serde_json::from_slice(&response).with_context(context)
}

/// The first coordinator that accepts connections.
fn find_reachable_coordinator(pass: &Pass) -> anyhow::Result<CoordinatorUrls> {
    let found = pass.coordinators.iter().find(|endpoints| accepts_connections(&endpoints.batch));
    found.cloned().with_context(|| {
        let urls = pass.coordinators.iter().map(|endpoints| endpoints.batch.as_str());
        let urls: Vec<&str> = urls.collect();
        format!("no coordinator is reachable from this machine at {}", urls.join(", "))
    })
}

pub fn is_loopback(url: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

pub fn accepts_connections(url: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let addresses = (host, url.port_or_known_default().unwrap_or(0)).to_socket_addrs();
    addresses
        .into_iter()
        .flatten()
        .any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}

/// Encodes a pass as text that the user can paste on another machine.
pub fn to_text(pass: &Pass) -> anyhow::Result<String> {
    Ok(format!("{LOGIN_TEXT_PREFIX}{}", URL_SAFE_NO_PAD.encode(serde_json::to_vec(pass)?)))
}

/// Whether the text contains a pass in the encoding of [`to_text`].
pub(crate) fn contains_pass(text: &str) -> bool {
    // In base64, a JSON object starts with `ey`.
    text.split(LOGIN_TEXT_PREFIX).skip(1).any(|rest| rest.starts_with("ey"))
}

/// Whether a folder has a file with a login or a pass.
pub(crate) fn has_pass_file(folder: &Path) -> bool {
    let is_pass = |entry: fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        // Check the size too: users have large files with such names, for example the render pass
        // `pass-01.exr`.
        let is_small =
            |file: fs::Metadata| file.is_file() && file.len() <= 2 * RESPONSE_BYTES_MAX as u64;
        (name == LOGIN_FILE || name.starts_with(PASS_FILE_PREFIX) && name.ends_with(".json"))
            && fs::metadata(entry.path()).is_ok_and(is_small)
            && matches!(read::<Pass>(&entry.path()), Ok(Some(_)))
    };
    fs::read_dir(folder).into_iter().flatten().flatten().any(is_pass)
}

pub fn from_text(text: &str) -> anyhow::Result<Pass> {
    const WHAT: &str = "this is not a login token; to get one, run `lote login --token` on a \
                        machine of the cluster";
    // Remove whitespace, because terminals and mail programs wrap long lines.
    let text: String = text.split_whitespace().collect();
    ensure!(text.len() <= RESPONSE_BYTES_MAX * 2, WHAT);

    let encoded = text.strip_prefix(LOGIN_TEXT_PREFIX).context(WHAT)?;
    let bytes = URL_SAFE_NO_PAD
        .decode(encoded)
        .ok()
        .context("the login token is incomplete; copy the entire line")?;
    serde_json::from_slice(&bytes)
        .context("the login token is incomplete, or was created by a newer version of Lote")
}

/// Reads the pass that `lote login` saved.
pub(crate) fn read_login() -> anyhow::Result<Option<Pass>> {
    match config_folder() {
        Some(folder) => read(&folder.join(LOGIN_FILE)),
        None => Ok(None),
    }
}

pub fn save_login(pass: &Pass) -> anyhow::Result<PathBuf> {
    let folder = config_folder().context(
        "cannot save the login: HOME is not set, or the home folder belongs to another user",
    )?;
    let file = folder.join(LOGIN_FILE);
    write(&file, pass)?;
    Ok(file)
}

/// Deletes the saved login, and returns whether it existed.
pub fn delete_login() -> anyhow::Result<bool> {
    let Some(file) = config_folder().map(|folder| folder.join(LOGIN_FILE)) else {
        return Ok(false);
    };
    match fs::remove_file(&file) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error).with_context(|| format!("could not remove {}", file.display())),
    }
}

fn config_folder() -> Option<PathBuf> {
    let base = absolute_path_from_env("XDG_CONFIG_HOME")
        .or_else(|| Some(crate::local_cluster::data_dir::home_dir()?.join(".config")))?;
    is_owned_by_user(&base).then(|| base.join("lote"))
}

/// The cache file for a pass from `socket`. It is in the session's runtime folder, if the machine
/// has one.
fn cache_file(socket: &Path) -> Option<PathBuf> {
    let runtime = absolute_path_from_env("XDG_RUNTIME_DIR")
        .filter(|folder| is_owned_by_user(folder))
        .map(|folder| folder.join("lote"));
    let worker = socket.file_name()?.to_str()?.strip_suffix(SOCKET_SUFFIX)?;
    let account = chosen_account()
        .map_or_else(String::new, |account| format!("-{}", crate::encode_segment(&account)));
    Some(runtime.or_else(config_folder)?.join(format!("{PASS_FILE_PREFIX}{worker}{account}.json")))
}

/// The account that the user has chosen; `None` means the cluster's first account.
pub fn chosen_account() -> Option<String> {
    std::env::var("LOTE_ACCOUNT").ok().filter(|account| !account.is_empty())
}

fn absolute_path_from_env(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).filter(|folder| folder.is_absolute())
}

/// Whether this user owns the folder or, for a missing folder, its nearest existing ancestor. After
/// `sudo` or `su`, environment variables may name another user's folders.
fn is_owned_by_user(folder: &Path) -> bool {
    let nearest = folder.ancestors().find_map(|folder| fs::metadata(folder).ok());
    nearest.is_some_and(|metadata| {
        metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw()
    })
}

/// Caches the pass. If that fails, the next command asks the worker again.
fn cache_pass(socket: &Path, pass: &Pass) {
    if let Some(file) = cache_file(socket)
        && let Err(error) = write(&file, pass)
    {
        tracing::debug!(
            %error,
            "could not save the sign-in pass; the next command asks for a new one"
        );
    }
}

fn write(file: &Path, pass: &Pass) -> anyhow::Result<()> {
    if let Some(folder) = file.parent() {
        fs_err::create_dir_all(folder)?;
    }
    write_private(file, &serde_json::to_vec_pretty(pass)?)
}

fn read<T: DeserializeOwned>(file: &Path) -> anyhow::Result<Option<T>> {
    match fs::read(file) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            anyhow!("{} is damaged: {error}; run `lote logout` to remove the file", file.display())
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("could not read {}", file.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Timestamp;

    fn pass(batch: &str) -> Pass {
        Pass {
            person: "ann".to_owned(),
            account: "lote".to_owned(),
            cluster: "id".to_owned(),
            token: "lote2.x".to_owned(),
            expires: Timestamp(1_000),
            coordinators: vec![CoordinatorUrls { batch: batch.to_owned(), blob: batch.to_owned() }],
            authority: None,
        }
    }

    #[test]
    fn a_login_is_one_word_that_survives_a_paste() {
        let pass = pass("https://c1:11000");
        let text = to_text(&pass).unwrap();
        let broken = format!("  {}\r\n{}\n", &text[..40], &text[40..]);
        assert_eq!(from_text(&broken).unwrap(), pass);
        for wrong in ["", "lote2.lote.1.2.x", &text[..text.len() - 2], LOGIN_TEXT_PREFIX] {
            assert!(from_text(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_the_sockets_for_people_are_asked() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["b.people", "a", "a.root", "a.people"] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        let found = worker_sockets(folder.path());
        assert_eq!(found, ["a.people", "b.people"].map(|name| folder.path().join(name)));
        assert!(worker_sockets(&folder.path().join("none")).is_empty());
    }
}
