//! Chooses the coordinator that gets a request, and fails over to the next one if that coordinator
//! stops answering.
//!
//! An upload or a wait for events may take long, so a slow request does not show that a coordinator
//! has failed. While a request is pending, the client probes `/readyz`, and fails over if the probe
//! gets no answer and another coordinator is ready.

use super::retry_policy::RetryPolicy;
use super::tls::ClusterHttp;
use crate::reporting::api_error::ApiError;
use futures::future::select_ok;
use lote_shared::sign_in::CoordinatorUrls;
use reqwest::Method;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a request is pending before the first probe, if there is another coordinator to go to.
const FIRST_PROBE_DELAY: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// How long the current coordinator has to answer a probe before the others are probed too.
const HEAD_START: Duration = Duration::from_secs(1);
/// Timeout for probing another coordinator. It is longer than the time that `/readyz` waits for a
/// quorum.
const PROBE_OTHER_TIMEOUT: Duration = Duration::from_secs(3);
/// A coordinator that has answered within this time is assumed to be alive.
const ASSUME_ALIVE_FOR: Duration = Duration::from_secs(2);
/// How long to wait for a silent coordinator when the request cannot go to another one. Also the
/// time after which no retry starts.
pub(crate) const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(30);
/// After a request has timed out, further requests fail immediately for this long. Otherwise a
/// command that continues after a failed lookup would wait twice.
const ASSUME_SILENT_FOR: Duration = Duration::from_secs(1);

/// Whether a request may be sent again although a coordinator may have received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResendPolicy {
    /// A duplicate request changes nothing, even if a frozen coordinator carries it out much later.
    Safe,
    Never,
}

/// A coordinator did not answer in time.
#[derive(Debug)]
pub(crate) struct CoordinatorTimeout {
    pub endpoint: String,
    /// Whether another coordinator is ready and has become the current one.
    pub is_replaced: bool,
}

impl std::error::Error for CoordinatorTimeout {}

impl fmt::Display for CoordinatorTimeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} did not answer in time; `lote status` shows the state of the cluster",
            self.endpoint
        )
    }
}

/// Why a request failed; this decides whether it is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestFailure {
    NotSent,
    /// The request may have arrived, but no answer came back.
    Lost,
    Busy,
    Replaced,
    /// Another try would end in the same way.
    Final,
}

impl RequestFailure {
    fn from_error(error: &anyhow::Error) -> RequestFailure {
        if let Some(refused) = error.downcast_ref::<ApiError>() {
            return if refused.is_busy() { RequestFailure::Busy } else { RequestFailure::Final };
        }
        if let Some(timed_out) = error.downcast_ref::<CoordinatorTimeout>() {
            return if timed_out.is_replaced {
                RequestFailure::Replaced
            } else {
                RequestFailure::Lost
            };
        }
        match error.downcast_ref::<reqwest::Error>() {
            Some(error) if error.is_connect() => RequestFailure::NotSent,
            Some(error) if !error.is_builder() => RequestFailure::Lost,
            _ => RequestFailure::Final,
        }
    }
}

/// The result of probing the current coordinator.
enum ProbeVerdict {
    Alive,
    Silent,
    FailOver(CoordinatorUrls),
}

/// The coordinators of a cluster. Their Blob endpoints include the account's name.
#[derive(Debug)]
pub(crate) struct CoordinatorSelector {
    http: ClusterHttp,
    /// The `lote.env` that listed the coordinators. A coordinator that restarts may write new
    /// addresses into it.
    env_file: Option<PathBuf>,
    state: Mutex<SelectorState>,
}

#[derive(Debug)]
struct SelectorState {
    /// The endpoints of all coordinators; never empty. The first coordinator gets the next request.
    coordinators: Vec<CoordinatorUrls>,
    /// When the first coordinator in `all` last answered.
    last_answered: Option<Instant>,
    has_ever_answered: bool,
    /// When a request last gave up on silent coordinators, unless one has answered since.
    last_gave_up: Option<Instant>,
}

impl CoordinatorSelector {
    /// Creates the list of coordinators. `all` must not be empty.
    pub fn new(
        http: ClusterHttp,
        all: Vec<CoordinatorUrls>,
        env_file: Option<PathBuf>,
    ) -> CoordinatorSelector {
        CoordinatorSelector {
            http,
            env_file,
            state: Mutex::new(SelectorState {
                coordinators: all,
                last_answered: None,
                has_ever_answered: false,
                last_gave_up: None,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, SelectorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn current(&self) -> CoordinatorUrls {
        self.lock().coordinators[0].clone()
    }

    pub fn all(&self) -> Vec<CoordinatorUrls> {
        self.lock().coordinators.clone()
    }

    pub fn has_ever_answered(&self) -> bool {
        self.lock().has_ever_answered
    }

    fn count(&self) -> usize {
        self.lock().coordinators.len()
    }

    /// Sends a request to one coordinator after the other, until one answers it or `resend` forbids
    /// another try.
    pub async fn call<T, F>(
        &self,
        resend: ResendPolicy,
        send: impl Fn(CoordinatorUrls) -> F,
    ) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>>,
    {
        if self.lock().last_gave_up.is_some_and(|at| at.elapsed() < ASSUME_SILENT_FOR) {
            let endpoint = self.current().batch;
            return Err(CoordinatorTimeout { endpoint, is_replaced: false }.into());
        }

        let mut rounds = RetryPolicy::ELECTION.start();
        let mut tried = 0;
        let mut is_any_busy = false;
        let mut previous_error = None;

        loop {
            if resend == ResendPolicy::Never {
                self.select_ready().await;
            }

            let coordinator = self.current();
            let may_fail_over =
                resend == ResendPolicy::Safe && rounds.elapsed() < COORDINATOR_TIMEOUT;
            let result =
                self.run_monitored(&coordinator, may_fail_over, send(coordinator.clone())).await;
            let failure =
                result.as_ref().err().map_or(RequestFailure::Final, RequestFailure::from_error);
            let error = match result {
                Err(error) if failure != RequestFailure::Final => error,
                result => {
                    self.record_answer(&coordinator);
                    return result;
                }
            };

            tracing::debug!(%error, coordinator = coordinator.batch, "a request failed");
            self.demote(&coordinator);
            if failure == RequestFailure::Replaced {
                continue;
            }

            if rounds.elapsed() >= COORDINATOR_TIMEOUT {
                if failure == RequestFailure::NotSent || error.is::<CoordinatorTimeout>() {
                    self.lock().last_gave_up = Some(Instant::now());
                }
                return Err(error);
            }
            if resend == ResendPolicy::Never && failure != RequestFailure::NotSent {
                return Err(error);
            }

            tried += 1;
            is_any_busy |= failure == RequestFailure::Busy;
            // Prefer the error of a busy coordinator: it says what is wrong with the cluster, which
            // a connection error does not.
            let error =
                previous_error.take().filter(|_| failure != RequestFailure::Busy).unwrap_or(error);
            if tried < self.count() {
                previous_error = Some(error);
                continue;
            }

            match rounds.next_pause() {
                Some(pause) if is_any_busy => sleep(pause).await,
                Some(_) if self.reload() => {}
                _ => return Err(error),
            }
            (tried, is_any_busy) = (0, false);
        }
    }

    /// Runs `work`, which waits for the coordinator `coordinator`, and fails if that coordinator
    /// stops answering. With `may_fail_over`, also fails as soon as another coordinator is ready
    /// and this one is not.
    pub async fn run_monitored<T>(
        &self,
        coordinator: &CoordinatorUrls,
        may_fail_over: bool,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            result = work => result,
            is_replaced = self.monitor(coordinator, may_fail_over && self.count() > 1) => {
                Err(CoordinatorTimeout { endpoint: coordinator.batch.clone(), is_replaced }.into())
            }
        }
    }

    /// Returns when the client should give up on the coordinator; `true` if another coordinator has
    /// replaced it.
    async fn monitor(&self, coordinator: &CoordinatorUrls, may_fail_over: bool) -> bool {
        let mut last_answered = Instant::now();
        sleep(if may_fail_over { FIRST_PROBE_DELAY } else { PROBE_INTERVAL }).await;

        loop {
            // Box the probes, so that they do not enlarge the future of every request.
            match Box::pin(self.assess(coordinator, may_fail_over)).await {
                ProbeVerdict::Alive => last_answered = Instant::now(),
                ProbeVerdict::Silent if last_answered.elapsed() >= COORDINATOR_TIMEOUT => {
                    return false;
                }
                ProbeVerdict::Silent => {}
                ProbeVerdict::FailOver(other) => {
                    self.prefer(&other);
                    return true;
                }
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Makes a ready coordinator the current one, for a request that gets only one try.
    async fn select_ready(&self) {
        let is_fresh = self.lock().last_answered.is_some_and(|at| at.elapsed() < ASSUME_ALIVE_FOR);
        if self.count() > 1
            && !is_fresh
            && let ProbeVerdict::FailOver(other) =
                Box::pin(self.assess(&self.current(), true)).await
        {
            self.prefer(&other);
        }
    }

    async fn assess(&self, coordinator: &CoordinatorUrls, may_fail_over: bool) -> ProbeVerdict {
        let other = async {
            loop {
                sleep(HEAD_START).await;
                if let Some(other) = self.find_ready_other(coordinator).await {
                    return other;
                }
            }
        };

        let is_ready = tokio::select! {
            biased;
            is_ready = self.probe(coordinator, COORDINATOR_TIMEOUT) => is_ready,
            other = other, if may_fail_over => return ProbeVerdict::FailOver(other),
        };

        if may_fail_over
            && is_ready != Some(true)
            && let Some(other) = self.find_ready_other(coordinator).await
        {
            return ProbeVerdict::FailOver(other);
        }

        if is_ready.is_some() { ProbeVerdict::Alive } else { ProbeVerdict::Silent }
    }

    /// Whether a coordinator is ready; `None` if it does not answer.
    async fn probe(&self, coordinator: &CoordinatorUrls, limit: Duration) -> Option<bool> {
        let request = self.http.request(Method::GET, &format!("{}/readyz", coordinator.batch));
        let answer = timeout(limit, request.send()).await;
        Some(answer.ok()?.ok()?.status().is_success())
    }

    /// Probes all coordinators except `coordinator`, and returns the first that is ready.
    async fn find_ready_other(&self, coordinator: &CoordinatorUrls) -> Option<CoordinatorUrls> {
        let others = self.all().into_iter().filter(|other| other != coordinator);
        let probes: Vec<_> = others
            .map(|other| {
                Box::pin(async move {
                    let is_ready = self.probe(&other, PROBE_OTHER_TIMEOUT).await == Some(true);
                    if is_ready { Ok(other) } else { Err(()) }
                })
            })
            .collect();

        if probes.is_empty() {
            return None;
        }
        select_ok(probes).await.ok().map(|(other, _)| other)
    }

    fn record_answer(&self, coordinator: &CoordinatorUrls) {
        let mut state = self.lock();
        state.has_ever_answered = true;
        state.last_gave_up = None;
        if state.coordinators[0] == *coordinator {
            state.last_answered = Some(Instant::now());
        }
    }

    fn prefer(&self, coordinator: &CoordinatorUrls) {
        let mut state = self.lock();
        state.coordinators.sort_by_key(|other| other != coordinator);
        state.last_answered = Some(Instant::now());
    }

    /// Moves a coordinator to the end of the list.
    pub fn demote(&self, coordinator: &CoordinatorUrls) {
        let mut state = self.lock();
        if state.coordinators[0] == *coordinator {
            state.last_answered = None;
        }
        state.coordinators.sort_by_key(|other| other == coordinator);
    }

    /// Reads `lote.env` again; returns whether it names a coordinator that was not known.
    fn reload(&self) -> bool {
        let env = self
            .env_file
            .as_deref()
            .and_then(|path| crate::identity::env_file::read_env(path).ok());
        let Some(all) =
            env.and_then(|env| crate::identity::env_file::parse_coordinators(&env).ok())
        else {
            return false;
        };

        let mut state = self.lock();
        let has_new_coordinator =
            all.iter().any(|coordinator| !state.coordinators.contains(coordinator));
        if has_new_coordinator {
            state.coordinators = all;
        }
        has_new_coordinator
    }
}

#[cfg(test)]
mod tests {
    use super::{ASSUME_SILENT_FOR, COORDINATOR_TIMEOUT, Instant, sleep};
    use crate::azure_routes;
    use crate::testing::client_of_all;
    use serde_json::json;
    use std::sync::{Arc, Mutex};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// A mock coordinator, and the method and path of each request that it got.
    struct Mock {
        endpoint: String,
        asked: Arc<Mutex<Vec<String>>>,
    }

    impl Mock {
        /// `answer` maps a request to the bytes that are sent before the connection closes. With
        /// `None` the connection stays silent.
        async fn start(answer: fn(&str) -> Option<&'static str>) -> Mock {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint = format!("http://{}", listener.local_addr().unwrap());
            let asked = Arc::new(Mutex::new(Vec::new()));
            let log = Arc::clone(&asked);
            tokio::spawn(async move {
                let mut silent = Vec::new();
                loop {
                    let (mut connection, _) = listener.accept().await.unwrap();
                    let mut bytes = [0; 4_096];
                    let length = connection.read(&mut bytes).await.unwrap_or(0);
                    let request = String::from_utf8_lossy(&bytes[..length]).into_owned();
                    let words: Vec<&str> = request.split([' ', '?']).take(2).collect();
                    log.lock().unwrap().push(words.join(" "));
                    match answer(&request) {
                        Some(answer) => drop(connection.write_all(answer.as_bytes()).await),
                        None => silent.push(connection),
                    }
                }
            });
            Mock { endpoint, asked }
        }

        fn got(&self, request: &str) -> usize {
            self.asked.lock().unwrap().iter().filter(|asked| *asked == request).count()
        }
    }

    const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
    const BUSY: &str =
        "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";

    #[tokio::test]
    async fn a_read_passes_over_busy_and_frozen_coordinators_and_stays_with_the_one_that_answers() {
        let busy = Mock::start(|_| Some(BUSY)).await;
        let frozen = Mock::start(|_| None).await;
        let good = Mock::start(|_| Some(OK)).await;
        let client = client_of_all(&[&busy.endpoint, &frozen.endpoint, &good.endpoint]).unwrap();
        for _ in 0..2 {
            assert_eq!(client.get("/jobs").await.unwrap(), json!({}));
        }
        assert_eq!([&busy, &frozen, &good].map(|mock| mock.got("GET /jobs")), [1, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_frozen_cluster_is_waited_for_only_once() {
        let frozen = Mock::start(|_| None).await;
        let client = client_of_all(&[&frozen.endpoint]).unwrap();
        let wait = async || {
            let started = Instant::now();
            client.get("/jobs").await.unwrap_err();
            started.elapsed()
        };

        assert!(wait().await >= COORDINATOR_TIMEOUT);
        assert!(wait().await.is_zero());

        // A command that follows a job keeps trying.
        sleep(ASSUME_SILENT_FOR).await;
        assert!(wait().await >= COORDINATOR_TIMEOUT);
    }

    #[tokio::test]
    async fn a_write_is_not_sent_to_a_frozen_coordinator() {
        let frozen = Mock::start(|_| None).await;
        let good = Mock::start(|_| Some(OK)).await;
        client_of_all(&[&frozen.endpoint, &good.endpoint])
            .unwrap()
            .call(azure_routes::ADD_POOL.body(&json!({})).unwrap())
            .await
            .unwrap();
        assert_eq!([&frozen, &good].map(|mock| mock.got("POST /pools")), [0, 1]);
    }

    #[tokio::test]
    async fn a_write_whose_answer_is_lost_is_repeated_only_if_that_is_safe() {
        let lossy =
            Mock::start(|request| Some(if request.starts_with("GET") { OK } else { "" })).await;
        let good = Mock::start(|_| Some(OK)).await;
        let client = || client_of_all(&[&lossy.endpoint, &good.endpoint]).unwrap();
        let terminate = |run| azure_routes::TERMINATE_RUN.at([run]);
        assert!(client().call(terminate("once")).await.is_err());
        assert_eq!([&lossy, &good].map(|mock| mock.got("POST /jobs/once/terminate")), [1, 0]);
        client().call(terminate("again").repeatable_if(true)).await.unwrap();
        assert_eq!([&lossy, &good].map(|mock| mock.got("POST /jobs/again/terminate")), [1, 1]);
    }

    #[tokio::test]
    async fn a_file_that_breaks_off_goes_on_from_its_last_byte() {
        let cut = Mock::start(|_| Some("HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nabcd")).await;
        let rest = Mock::start(|request| {
            let is_rest = request.contains("ocp-range: bytes=4-");
            Some(if is_rest { "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nef" } else { BUSY })
        })
        .await;
        let mut length = 0;
        let mut out = Vec::new();
        let client = client_of_all(&[&cut.endpoint, &rest.endpoint]).unwrap();
        let file = azure_routes::TASK_FILE.at(["fit", "1", "stdout.txt"]);
        client.get_after(&file, &mut length, &mut out).await.unwrap();
        assert_eq!((length, out.as_slice()), (6, &b"abcdef"[..]));
    }
}
