//! Keeps open pages up to date: sends each page its changed sections as server-sent events, at most
//! twice a second.
//!
//! A page is rendered once for all visitors who have it open.

use super::layout::{self, PageSection};
use super::sign_in::SignedInUser;
use super::{PageRequest, render_page, with_security_headers};
use actix_web::http::header;
use actix_web::{HttpResponse, rt};
use bytes::Bytes;
use lote_coordinator::api::batch::BatchCaller;
use lote_coordinator::engine::Engine;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{mpsc, watch};

const UPDATE_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Maximum interval between updates, even without events: some data changes without an event, and
/// proxies close idle connections.
const UPDATE_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Maximum number of rendered pages cached for other visitors.
const CACHED_PAGES_MAX: usize = 1_000;

/// Each section's id with its content, and then the page's layout, as server-sent events.
type Sections = Arc<Vec<(&'static str, Arc<str>)>>;

/// The update tick that all streams follow, and the pages rendered for it.
#[derive(Clone)]
pub struct LiveUpdates {
    tick: watch::Receiver<u64>,
    /// The cached pages, each with the number of the tick in which it was rendered.
    cache: Arc<Mutex<BTreeMap<String, (u64, Sections)>>>,
}

impl LiveUpdates {
    /// Ticks whenever the state changes, until the engine is dropped.
    pub fn start(engine: &Engine) -> LiveUpdates {
        let (sender, tick) = watch::channel(0);
        let mut events = engine.events();
        tokio::spawn(async move {
            loop {
                if let Ok(Err(RecvError::Closed)) =
                    tokio::time::timeout(UPDATE_INTERVAL_MAX, events.recv()).await
                {
                    return;
                }

                // One tick covers all queued events; later events trigger the next tick.
                while let Ok(_) | Err(TryRecvError::Lagged(_)) = events.try_recv() {}
                sender.send_modify(|tick| *tick += 1);
                tokio::time::sleep(UPDATE_INTERVAL_MIN).await;
            }
        });

        LiveUpdates { tick, cache: Arc::default() }
    }

    /// The page's sections at this tick; `None` if the page no longer exists.
    async fn sections(&self, request: &PageRequest, tick: u64) -> Option<Sections> {
        let cached = self.cache.lock().get(&cache_key(request)).cloned();
        match cached {
            Some((cached_tick, sections)) if cached_tick == tick => Some(sections),
            _ => self.render(request, tick).await,
        }
    }

    /// Renders the page again, and caches it.
    async fn render(&self, request: &PageRequest, tick: u64) -> Option<Sections> {
        let page = render_page(request).await?;
        let layout =
            ("layout", Arc::from(format!("event: layout\ndata: {}\n\n", json!(page.layout))));
        let events = page.sections.into_iter().map(as_event).chain([layout]);
        let sections: Sections = Arc::new(events.collect());

        let mut cached = self.cache.lock();
        if cached.len() >= CACHED_PAGES_MAX {
            cached.retain(|_, (cached, _)| *cached == tick);
        }
        cached.insert(cache_key(request), (tick, Arc::clone(&sections)));
        Some(sections)
    }
}

fn cache_key(request: &PageRequest) -> String {
    let visitor = &request.visitor;
    let BatchCaller { account, person, .. } = &visitor.caller;
    format!("{} {} {person:?} {}", account.0, visitor.may_act, request.http.uri())
}

fn as_event(PageSection { id, html }: PageSection) -> (&'static str, Arc<str>) {
    let data = json!({ "id": id, "html": html.into_string() });
    (id, Arc::from(format!("data: {data}\n\n")))
}

pub fn stream_updates(request: PageRequest) -> HttpResponse {
    let (sender, receiver) = mpsc::channel::<Result<Bytes, actix_web::Error>>(4);
    let live = request.console.live.clone();
    rt::spawn(async move {
        let mut tick = live.tick.clone();
        let mut sent: BTreeMap<&'static str, Arc<str>> = BTreeMap::new();
        // Make a browser that loses this coordinator try again soon.
        let mut pending = "retry: 1000\n".to_owned();

        loop {
            let current_tick = *tick.borrow_and_update();
            // The visitor may have signed out, or the token or its key may have been revoked.
            if SignedInUser::from_cookie(&request.http, &request.console.api).is_none() {
                return;
            }

            // The browser has just loaded its page, and a cached one may be older than that.
            let sections = if sent.is_empty() {
                live.render(&request, current_tick).await
            } else {
                live.sections(&request, current_tick).await
            };
            let Some(sections) = sections else { return };

            let majority = as_event(layout::majority_warning(&request));
            for (id, event) in sections.iter().chain([&majority]) {
                if sent.get(id) != Some(event) {
                    sent.insert(id, Arc::clone(event));
                    pending.push_str(event);
                }
            }

            // Send a heartbeat. A page marks itself as outdated if the heartbeats stop.
            pending.push_str("event: now\ndata: -\n\n");
            // Stop if the browser has disconnected or the coordinator shuts down.
            let pending = Bytes::from(std::mem::take(&mut pending));
            if sender.send(Ok(pending)).await.is_err() || tick.changed().await.is_err() {
                return;
            }
        }
    });

    let stream = futures::stream::unfold(receiver, |mut receiver| async {
        let next = receiver.recv().await?;
        Some((next, receiver))
    });
    with_security_headers(HttpResponse::Ok())
        .insert_header((header::CONTENT_TYPE, "text/event-stream"))
        .insert_header(("x-accel-buffering", "no"))
        .streaming(stream)
}
