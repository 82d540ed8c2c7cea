//! The connection process of a remote. It holds the ssh connection, restores it when it drops,
//! keeps the workers running, and carries out the orders of commands.
//!
//! It outlives the terminal that started it, and a restart of the coordinator. It exits when it is
//! told to, or when its remote or its queue is gone.

use super::control::{self, Order, Outcome, Requester};
use super::gateway_client::GatewayClient;
use super::host_worker::HostWorker;
use super::local_folder::LocalFolder;
use super::options::RemoteOptions;
use super::outbox_watch::OutboxWatch;
use super::protocol::FolderState;
use super::reporter::Reporter;
use super::session::{LoginRefused, Session};
use super::slurm;
use super::workers::Workers;
use crate::servers::stop_signals::StopSignalsAndHangup;
use anyhow::{Context, anyhow, bail};
use lote_api::cluster::remotes::{ConnectionState, OpenRequest};
use lote_client::async_runtime::block_on_current_thread;
use lote_types::model::RemoteName;
use std::convert::Infallible;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How long the previous connection process may take to exit.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a command may take to send its order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two logins begins at this, and doubles.
const FIRST_LOGIN_PAUSE: Duration = Duration::from_secs(1);
const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a login without the user may take, including a copy of the program over a slow link.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How often the remote's folder is checked for rescued results and failed writes.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub struct ConnectionArguments {
    name: RemoteName,
    data_dir: PathBuf,
}

struct Connection {
    folder: LocalFolder,
    options: RemoteOptions,
    reporter: Reporter,
    /// Empty until the first login.
    cluster_id: String,
    session: Option<Session>,
    /// The last login, if workers cannot find its gateway, as with a full home folder. It still
    /// serves for stopping them.
    unreachable_session: Option<Session>,
    /// `None` until the first login.
    workers: Option<Workers>,
}

pub fn main(arguments: &ConnectionArguments) -> anyhow::Result<()> {
    let folder = LocalFolder::new(&arguments.data_dir, arguments.name.clone())?;
    let order = control::read_order(std::io::stdin())?;
    let requester = Requester::new(std::io::stdout());

    let result = block_on_current_thread(run(folder, order, &requester)).flatten();
    requester.finish(result.as_ref().map(|()| Outcome::Done));
    result
}

async fn run(folder: LocalFolder, order: Order, requester: &Requester) -> anyhow::Result<()> {
    let mut signals = StopSignalsAndHangup::listen()?;
    let _lock = wait_for_lock(&folder).await?;

    let saved = folder.read_options()?;
    let options = match &order {
        Order::Add(options) => RemoteOptions::clone(options),
        _ => saved.context("the remote has no saved options")?,
    };
    let reporter = Reporter::new(folder.clone(), &options.destination);
    let mut connection = Connection {
        folder,
        options,
        reporter: reporter.clone(),
        cluster_id: String::new(),
        session: None,
        unreachable_session: None,
        workers: None,
    };

    let work = async {
        // The remote has to exist before the first report. A resumed one must not be created
        // again if it has been removed.
        if !matches!(order, Order::Resume) {
            reporter.open_remote(OpenRequest::default()).await?;
        }

        tokio::select! {
            result = connection.serve(order, requester) => result,
            reason = reporter.run() => Err(reason),
            _ = signals.next() => Err(anyhow!("interrupted")),
        }
    };
    let result = work.await;

    if connection.is_unsaved() {
        connection.undo_add(requester).await;
    }
    connection.log_out().await;
    result
}

async fn wait_for_lock(folder: &LocalFolder) -> anyhow::Result<File> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(lock) = folder.try_lock()? {
            return Ok(lock);
        }
        sleep(LOCK_POLL_INTERVAL).await;
    }
    bail!(
        "another `lote remote` command is already working on {}; wait for that command to finish",
        folder.name()
    )
}

/// Waits for the next order that can be read.
async fn next_order(listener: &UnixListener) -> anyhow::Result<(Order, Requester)> {
    loop {
        let socket = listener.accept().await?.0.into_std()?;
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(ORDER_TIMEOUT))?;
        socket.set_write_timeout(Some(ORDER_TIMEOUT))?;

        let order = control::read_order(&socket);
        let requester = Requester::new(socket);
        match order {
            Ok(order) => return Ok((order, requester)),
            Err(error) => requester.finish(Err(&error)),
        }
    }
}

impl Connection {
    /// Carries out the first order, and then serves in the background.
    async fn serve(&mut self, first_order: Order, requester: &Requester) -> anyhow::Result<()> {
        if !matches!(first_order, Order::Resume) {
            let login = self.log_in(Some(requester)).await;
            if !self.use_unreachable_session(&first_order) {
                login?;
            }
            if self.carry_out(first_order, requester).await?.is_break() {
                return Ok(());
            }
        }

        rustix::process::setsid()
            .context("could not detach the background process for the remote from the terminal")?;
        let listener = self.folder.listen().context("could not open the control socket")?;
        listener.set_nonblocking(true)?;
        let listener = UnixListener::from_std(listener)?;
        requester.finish(Ok(Outcome::Done));

        loop {
            let (order, requester) = tokio::select! {
                order = next_order(&listener) => order?,
                never = self.stay_connected() => match never {},
            };

            let is_unreachable = self.use_unreachable_session(&order);
            if !self.can_carry_out(&order).await {
                requester.finish(Ok(Outcome::NotConnected));
                return Ok(());
            }

            let is_last = matches!(order, Order::Stop);
            let result = self.carry_out(order, &requester).await;
            let must_exit = is_last || matches!(result, Ok(ControlFlow::Break(())));
            if must_exit || is_unreachable {
                self.log_out().await;
            }

            requester.finish(result.as_ref().map(|_| Outcome::Done));
            if must_exit {
                return Ok(());
            }
        }
    }

    /// Falls back on a login that workers cannot reach, if there is one and it serves for the
    /// order. Returns whether it did.
    fn use_unreachable_session(&mut self, order: &Order) -> bool {
        if self.unreachable_session.is_none() || !matches!(order, Order::Stop | Order::Remove) {
            return false;
        }

        self.session = self.unreachable_session.take();
        true
    }

    /// Whether the current login serves for the order. Only a new one can start another program.
    async fn can_carry_out(&self, order: &Order) -> bool {
        if let Order::Add(options) = order
            && options.program != self.options.program
        {
            return false;
        }

        match &self.session {
            Some(session) => session.is_alive().await,
            None => false,
        }
    }

    /// Returns whether the process has further work.
    async fn carry_out(
        &mut self,
        order: Order,
        requester: &Requester,
    ) -> anyhow::Result<ControlFlow<()>> {
        let (Some(session), Some(workers)) = (&self.session, &mut self.workers) else {
            bail!("the remote is not connected");
        };
        let gateway = session.gateway.clone();

        match order {
            Order::Resume => {}
            Order::Add(options) => self.apply(*options, &gateway, requester).await?,
            Order::Stop => {
                workers.stop(&gateway, requester).await?;
                return Ok(ControlFlow::Break(()));
            }
            Order::Remove => {
                workers.stop(&gateway, requester).await?;
                if let Some(rescued) = gateway.remove_folder().await? {
                    let host = &self.options.destination;
                    requester.tell(format!(
                        "Results that could not be sent back are kept in {rescued} on {host}."
                    ));
                }
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Switches to `options` if they work. Earlier failures are forgotten.
    async fn apply(
        &mut self,
        options: RemoteOptions,
        gateway: &GatewayClient,
        requester: &Requester,
    ) -> anyhow::Result<()> {
        let earlier = self.folder.read_options()?;
        let has_other_size =
            earlier.as_ref().is_none_or(|saved| saved.sbatch_options() != options.sbatch_options());

        let mut workers = Workers::new(self.folder.name(), &options, &self.cluster_id);
        workers.check(gateway, &self.reporter, requester, has_other_size).await?;

        if let Some(earlier) = earlier {
            if has_other_size {
                self.reporter.open_remote(OpenRequest { forgets_size: true }).await?;
            }
            if has_other_size || earlier.cache_size_mib != options.cache_size_mib {
                requester.tell("Workers that are already running keep their earlier options.");
            }
        }
        self.folder.write_options(&options)?;

        workers.on_connected();
        self.reporter.update(|report| workers.describe(report));
        self.workers = Some(workers);
        self.options = options;

        // The user's next command must find the new state in the queue.
        self.reporter.next_answer().await;
        Ok(())
    }

    /// Whether the first `lote remote add` has not succeeded yet.
    fn is_unsaved(&self) -> bool {
        matches!(self.folder.read_options(), Ok(None))
    }

    /// Leaves nothing behind of a remote that could not be added.
    async fn undo_add(&self, requester: &Requester) {
        if let Some(session) = &self.session {
            // Slurm has only been asked whether it would accept an allocation.
            let removal = async {
                if self.options.slurm.is_none() {
                    HostWorker::stop(&session.gateway).await?;
                }
                session.gateway.remove_folder().await
            };
            if let Err(error) = removal.await {
                requester
                    .tell(format!("lote: warning: Lote's files remain on the remote: {error:#}"));
            }
        }

        // If this fails, the remote was never created, or `lote remote remove` can delete it.
        let _ = self.reporter.delete_remote().await;
        let _ = self.folder.delete();
    }

    async fn log_in(&mut self, user: Option<&Requester>) -> anyhow::Result<()> {
        let name = self.folder.name();
        let options = &self.options;
        let opened = self.reporter.open_remote(OpenRequest::default()).await?;
        let folder_name = format!("{}-{name}", opened.cluster_id);

        if self.workers.is_none()
            && options.slurm.is_some()
            && let Err(error) =
                self.folder.write_job_name(&slurm::job_name(name, &opened.cluster_id))
        {
            tracing::warn!("could not save the name of the remote's Slurm jobs: {error:#}");
        }
        let new_workers = || Workers::new(name, options, &opened.cluster_id);
        self.workers.get_or_insert_with(new_workers).on_connected();

        let session = Session::open(options, &folder_name, &self.reporter, user).await?;
        if let Err(error) = session.gateway.listen(opened.token, options.slurm.is_some()).await {
            if self.is_unsaved() {
                // The first error is the one that explains the failure.
                let _ = session.gateway.remove_folder().await;
            }
            self.unreachable_session = Some(session);
            return Err(error);
        }

        self.unreachable_session = None;
        self.cluster_id = opened.cluster_id;
        self.session = Some(session);
        self.report_state(ConnectionState::Connected, None);
        Ok(())
    }

    async fn log_out(&mut self) {
        if let Some(session) = self.session.take() {
            session.close().await;
        }
    }

    /// Keeps the workers running, and logs in again whenever the connection ends. May be cancelled
    /// at any point.
    async fn stay_connected(&mut self) -> Infallible {
        let mut pause = Duration::ZERO;
        loop {
            if let (Some(session), Some(workers)) = (&mut self.session, &mut self.workers) {
                let connected_since = Instant::now();
                let gateway = session.gateway.clone();
                // The end comes first, so that the requests that fail with it are not reported as
                // failures of workers.
                let reason = tokio::select! {
                    biased;
                    reason = session.ended() => reason,
                    never = supervise(workers, &gateway, &self.reporter) => match never {},
                };

                self.session = None;
                self.report_state(ConnectionState::Connecting, Some(&reason));
                if connected_since.elapsed() > LOGIN_PAUSE_MAX {
                    pause = Duration::ZERO;
                }
            }

            // There is no use in logging in while the queue does not answer.
            let earliest_login = Instant::now() + pause;
            self.reporter.next_answer().await;
            sleep_until(earliest_login).await;
            pause = (2 * pause).clamp(FIRST_LOGIN_PAUSE, LOGIN_PAUSE_MAX);

            let login = timeout(LOGIN_TIMEOUT, self.log_in(None)).await;
            match login.context("the login timed out").flatten() {
                Ok(()) => {}
                Err(error) if error.is::<LoginRefused>() => {
                    self.report_state(ConnectionState::NeedsLogin, Some(&error));
                    return std::future::pending().await;
                }
                Err(error) => self.report_state(ConnectionState::Connecting, Some(&error)),
            }
        }
    }

    fn report_state(&self, state: ConnectionState, error: Option<&anyhow::Error>) {
        let error = error.map(|error| format!("{error:#}"));
        self.reporter.update(|report| {
            if let Some(error) = &error
                && report.connection_error.as_ref() != Some(error)
            {
                tracing::warn!("{error}");
            }

            report.connection = state;
            report.connection_error = error;
        });
    }
}

/// Acts on each answer of the coordinator, and keeps the report up to date.
async fn supervise(
    workers: &mut Workers,
    gateway: &GatewayClient,
    reporter: &Reporter,
) -> Infallible {
    let mut folder = FolderState::default();
    let mut outbox = OutboxWatch::default();
    let mut next_inspection = Instant::now();

    loop {
        let answer = reporter.next_answer().await;
        outbox.check(gateway, &answer, workers.ended_allocations()).await;
        workers.step(gateway, &answer).await;

        if Instant::now() >= next_inspection {
            folder = gateway.inspect_folder().await.unwrap_or_else(|error| FolderState {
                warnings: vec![format!("could not inspect Lote's folder on the remote: {error:#}")],
                ..folder
            });
            next_inspection = Instant::now() + INSPECTION_INTERVAL;
        }

        reporter.update(|report| {
            workers.describe(report);
            outbox.describe(report);
            report.rescued_results.clone_from(&folder.rescued_results);
            report.warnings.extend_from_slice(&folder.warnings);
        });
    }
}
