//! The process of a proxy: how the worker starts it, and what it runs.

use super::COMMAND;
use crate::users::user_process::{become_user, helper_command, wire};
use lote_azure_proxy::client_settings::{NO_PROXY_VARIABLES, PROXY_VARIABLES};
use lote_azure_proxy::{Admission, AzureProxy};
use lote_keeper::launch::users::UnixCredentials;
use lote_keeper::monitoring::process_stat::ProcessStat;
use lote_types::model::azure_names::AzureRoute;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use tokio::runtime::Runtime;

const START_TIMEOUT: Duration = Duration::from_secs(30);
const KEEPER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const THREADS: usize = 4;

#[derive(Serialize, Deserialize)]
pub(super) struct ProxySettings {
    pub route: AzureRoute,
    pub keeper_process: u32,
    pub user: Option<u32>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StartedProxy {
    pub url: String,
    pub authority_pem: String,
}

/// Starts a proxy. It stays only if `record` succeeds, so that none runs that no worker can find.
pub(super) fn start(
    settings: &ProxySettings,
    log: File,
    record: impl FnOnce(&StartedProxy) -> io::Result<()>,
) -> io::Result<StartedProxy> {
    let (stream, child_end) = UnixStream::pair()?;
    stream.set_read_timeout(Some(START_TIMEOUT))?;

    // Other hosts are reached through the worker's own proxy, if it has one.
    let names = PROXY_VARIABLES.into_iter().chain(NO_PROXY_VARIABLES);
    let variables = names.filter_map(|name| Some((name, std::env::var_os(name)?)));
    let mut child = helper_command(COMMAND, child_end).envs(variables).stderr(log).spawn()?;
    std::thread::Builder::new().name("proxy-wait".into()).spawn(move || child.wait())?;

    wire::send(&stream, settings)?;
    let started: Result<StartedProxy, String> = wire::receive(&stream)?;
    let started = started.map_err(io::Error::other)?;

    record(&started)?;
    wire::send(&stream, &Recorded)?;
    Ok(started)
}

/// The worker's last message to a new proxy.
#[derive(Serialize, Deserialize)]
struct Recorded;

/// Runs a proxy until the keeper has ended. The process must have one thread, because the calls
/// that give up root act on one thread.
pub fn serve() -> io::Result<()> {
    let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let settings: ProxySettings = wire::receive(&stream)?;

    // The open file never names a later process with the same id, and stays readable after the
    // change of user even if `/proc` hides other users' processes.
    let keeper_status = File::open(format!("/proc/{}/stat", settings.keeper_process))?;

    let listening = listen(&settings);
    let answer = listening.as_ref().map(|(_, started)| started).map_err(ToString::to_string);
    wire::send(&stream, &answer)?;
    let Recorded = wire::receive(&stream)?;

    while ProcessStat::read_open(&keeper_status).is_some_and(|keeper| !keeper.has_exited) {
        std::thread::sleep(KEEPER_CHECK_INTERVAL);
    }
    let (runtime, _) = listening?;
    runtime.shutdown_background();
    Ok(())
}

fn listen(settings: &ProxySettings) -> io::Result<(Runtime, StartedProxy)> {
    let credentials = settings.user.map(|id| UnixCredentials { user: id, group: id, also: id });
    become_user(credentials.map(|credentials| (credentials, Vec::new())), c"lote-azure")?;

    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(THREADS).enable_all().build()?;
    let started = runtime.block_on(async {
        let password = format!("{:032x}", rand::random::<u128>());
        let proxy = AzureProxy::bind(&settings.route, Admission::Password(password), log).await?;
        let started =
            StartedProxy { url: proxy.url(), authority_pem: proxy.authority_pem().to_owned() };
        proxy.start();
        io::Result::Ok(started)
    })?;
    Ok((runtime, started))
}

/// A full disk must not stop the proxy, so a line that cannot be written is dropped.
fn log(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}
