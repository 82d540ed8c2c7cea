//! Chooses the coordinator that gets a request, and fails over to the next one if that coordinator
//! stops answering.
//!
//! An upload or a wait for events may take long, so a slow request does not show that a coordinator
//! has failed. While a request is pending, the client probes `/readyz`, and fails over if the probe
//! gets no answer and another coordinator is ready.

use super::refused::Refused;
use futures::future::select_ok;
use lote_shared::pass::Interfaces;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Pauses between rounds of retries while coordinators are busy, usually because of an election.
const PAUSES_MS: [u64; 4] = [200, 400, 800, 1_600];
/// How long a request is pending before the first probe, if there is another coordinator to go to.
const FIRST_PROBE: Duration = Duration::from_secs(1);
const PROBE_EVERY: Duration = Duration::from_secs(4);
/// How long the current coordinator has to answer a probe before the others are probed too.
const HEAD_START: Duration = Duration::from_secs(1);
/// Timeout for probing another coordinator. It is longer than the time that `/readyz` waits for a
/// quorum.
const PROBE_OTHER_WITHIN: Duration = Duration::from_secs(3);
/// A coordinator that has answered within this time is assumed to be alive.
const FRESH: Duration = Duration::from_secs(2);
/// How long to wait for a silent coordinator when the request cannot go to another one. Also the
/// time after which no retry starts.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

/// Whether a request may be sent again although a coordinator may have received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    /// A duplicate request changes nothing, even if a frozen coordinator carries it out much later.
    Safe,
    Never,
}

/// A coordinator did not answer in time.
#[derive(Debug)]
pub(super) struct Unanswered {
    pub endpoint: String,
    /// Whether another coordinator is ready and has become the current one.
    pub is_replaced: bool,
}

impl std::error::Error for Unanswered {}

impl fmt::Display for Unanswered {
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
enum Failure {
    NotSent,
    /// The request may have arrived, but no answer came back.
    Lost,
    Busy,
    Replaced,
    /// Another try would end in the same way.
    Final,
}

impl Failure {
    fn of(error: &anyhow::Error) -> Failure {
        if let Some(refused) = error.downcast_ref::<Refused>() {
            return if refused.is_busy() { Failure::Busy } else { Failure::Final };
        }
        if let Some(unanswered) = error.downcast_ref::<Unanswered>() {
            return if unanswered.is_replaced { Failure::Replaced } else { Failure::Lost };
        }
        match error.downcast_ref::<reqwest::Error>() {
            Some(error) if error.is_connect() => Failure::NotSent,
            Some(error) if !error.is_builder() => Failure::Lost,
            _ => Failure::Final,
        }
    }
}

/// The result of probing the current coordinator.
enum Verdict {
    Answers,
    Silent,
    GoTo(Interfaces),
}

/// The coordinators of a cluster. Their Blob endpoints include the account's name.
#[derive(Debug)]
pub(super) struct Coordinators {
    http: reqwest::Client,
    /// The `lote.env` that listed the coordinators. A coordinator that restarts may write new
    /// addresses into it.
    source: Option<PathBuf>,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    /// The endpoints of all coordinators; never empty. The first coordinator gets the next request.
    all: Vec<Interfaces>,
    /// When the first coordinator in `all` last answered.
    answered: Option<Instant>,
    has_ever_answered: bool,
}

impl Coordinators {
    /// Creates the list of coordinators. `all` must not be empty.
    pub fn new(
        http: reqwest::Client,
        all: Vec<Interfaces>,
        source: Option<PathBuf>,
    ) -> Coordinators {
        Coordinators {
            http,
            source,
            known: Mutex::new(Known { all, answered: None, has_ever_answered: false }),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn current(&self) -> Interfaces {
        self.known().all[0].clone()
    }

    pub fn all(&self) -> Vec<Interfaces> {
        self.known().all.clone()
    }

    pub fn has_ever_answered(&self) -> bool {
        self.known().has_ever_answered
    }

    fn count(&self) -> usize {
        self.known().all.len()
    }

    /// Sends a request to one coordinator after the other, until one answers it or `repeat` forbids
    /// another try.
    pub async fn call<T, F>(
        &self,
        repeat: Repeat,
        send: impl Fn(Interfaces) -> F,
    ) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>>,
    {
        let began = Instant::now();
        let mut pauses = PAUSES_MS.into_iter();
        let mut tried = 0;
        let mut is_any_busy = false;
        let mut kept = None;

        loop {
            if repeat == Repeat::Never {
                self.choose().await;
            }

            let there = self.current();
            let may_leave = repeat == Repeat::Safe && began.elapsed() < PATIENCE;
            let answer = self.watched(&there, may_leave, send(there.clone())).await;
            let failure = answer.as_ref().err().map_or(Failure::Final, Failure::of);
            let error = match answer {
                Err(error) if failure != Failure::Final => error,
                answer => {
                    self.note_answer(&there);
                    return answer;
                }
            };

            tracing::debug!(%error, coordinator = there.batch, "a request failed");
            self.leave(&there);
            if failure == Failure::Replaced {
                continue;
            }

            if (repeat == Repeat::Never && failure != Failure::NotSent)
                || began.elapsed() >= PATIENCE
            {
                return Err(error);
            }

            tried += 1;
            is_any_busy |= failure == Failure::Busy;
            // Prefer the error of a busy coordinator: it says what is wrong with the cluster, which
            // a connection error does not.
            let error = kept.take().filter(|_| failure != Failure::Busy).unwrap_or(error);
            if tried < self.count() {
                kept = Some(error);
                continue;
            }

            match pauses.next() {
                Some(pause) if is_any_busy => sleep(Duration::from_millis(pause)).await,
                Some(_) if self.reload() => {}
                _ => return Err(error),
            }
            (tried, is_any_busy) = (0, false);
        }
    }

    /// Runs `work`, which waits for the coordinator `there`, and fails if that coordinator stops
    /// answering. With `may_leave`, also fails as soon as another coordinator is ready and this one
    /// is not.
    pub async fn watched<T>(
        &self,
        there: &Interfaces,
        may_leave: bool,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            done = work => done,
            is_replaced = self.watch(there, may_leave && self.count() > 1) => {
                Err(Unanswered { endpoint: there.batch.clone(), is_replaced }.into())
            }
        }
    }

    /// Returns when the client should give up on the coordinator; `true` if another coordinator has
    /// replaced it.
    async fn watch(&self, there: &Interfaces, may_leave: bool) -> bool {
        let mut heard = Instant::now();
        sleep(if may_leave { FIRST_PROBE } else { PROBE_EVERY }).await;

        loop {
            // Box the probes, so that they do not enlarge the future of every request.
            match Box::pin(self.judge(there, may_leave)).await {
                Verdict::Answers => heard = Instant::now(),
                Verdict::Silent if heard.elapsed() >= PATIENCE => return false,
                Verdict::Silent => {}
                Verdict::GoTo(other) => {
                    self.prefer(&other);
                    return true;
                }
            }
            sleep(PROBE_EVERY).await;
        }
    }

    /// Makes a ready coordinator the current one, for a request that gets only one try.
    async fn choose(&self) {
        let is_fresh = self.known().answered.is_some_and(|at| at.elapsed() < FRESH);
        if self.count() > 1
            && !is_fresh
            && let Verdict::GoTo(other) = Box::pin(self.judge(&self.current(), true)).await
        {
            self.prefer(&other);
        }
    }

    async fn judge(&self, there: &Interfaces, may_leave: bool) -> Verdict {
        let other = async {
            loop {
                sleep(HEAD_START).await;
                if let Some(other) = self.ready_other(there).await {
                    return other;
                }
            }
        };

        let is_ready = tokio::select! {
            biased;
            is_ready = self.probe(there, PATIENCE) => is_ready,
            other = other, if may_leave => return Verdict::GoTo(other),
        };

        if may_leave
            && is_ready != Some(true)
            && let Some(other) = self.ready_other(there).await
        {
            return Verdict::GoTo(other);
        }

        if is_ready.is_some() { Verdict::Answers } else { Verdict::Silent }
    }

    /// Whether a coordinator is ready; `None` if it does not answer.
    async fn probe(&self, there: &Interfaces, within: Duration) -> Option<bool> {
        let answer = timeout(within, self.http.get(format!("{}/readyz", there.batch)).send()).await;
        Some(answer.ok()?.ok()?.status().is_success())
    }

    /// Probes all coordinators except `there`, and returns the first that is ready.
    async fn ready_other(&self, there: &Interfaces) -> Option<Interfaces> {
        let others = self.all().into_iter().filter(|other| other != there);
        let probes: Vec<_> = others
            .map(|other| {
                Box::pin(async move {
                    let is_ready = self.probe(&other, PROBE_OTHER_WITHIN).await == Some(true);
                    if is_ready { Ok(other) } else { Err(()) }
                })
            })
            .collect();

        if probes.is_empty() {
            return None;
        }
        select_ok(probes).await.ok().map(|(other, _)| other)
    }

    fn note_answer(&self, there: &Interfaces) {
        let mut known = self.known();
        known.has_ever_answered = true;
        if known.all[0] == *there {
            known.answered = Some(Instant::now());
        }
    }

    fn prefer(&self, there: &Interfaces) {
        let mut known = self.known();
        known.all.sort_by_key(|other| other != there);
        known.answered = Some(Instant::now());
    }

    /// Moves a coordinator to the end of the list.
    pub fn leave(&self, there: &Interfaces) {
        let mut known = self.known();
        if known.all[0] == *there {
            known.answered = None;
        }
        known.all.sort_by_key(|other| other == there);
    }

    /// Reads `lote.env` again; returns whether it names a coordinator that was not known.
    fn reload(&self) -> bool {
        let env = self.source.as_deref().and_then(|path| crate::env_file::read_env(path).ok());
        let Some(all) = env.and_then(|env| crate::env_file::coordinators(&env).ok()) else {
            return false;
        };

        let mut known = self.known();
        let is_news = all.iter().any(|there| !known.all.contains(there));
        if is_news {
            known.all = all;
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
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

    #[tokio::test]
    async fn a_write_is_not_sent_to_a_frozen_coordinator() {
        let frozen = Mock::start(|_| None).await;
        let good = Mock::start(|_| Some(OK)).await;
        client_of_all(&[&frozen.endpoint, &good.endpoint])
            .unwrap()
            .post("/pools", &json!({}))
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
        assert!(client().post("/once", &json!({})).await.is_err());
        assert_eq!([&lossy, &good].map(|mock| mock.got("POST /once")), [1, 0]);
        client().post_repeatable("/again", &json!({})).await.unwrap();
        assert_eq!([&lossy, &good].map(|mock| mock.got("POST /again")), [1, 1]);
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
        client.get_after("/file", &mut length, &mut out).await.unwrap();
        assert_eq!((length, out.as_slice()), (6, &b"abcdef"[..]));
    }
}
