//! Keeps open pages up to date: sends each page its changed sections as server-sent events, at most
//! twice a second.
//!
//! A page is rendered once for all visitors who have it open.

use super::layout::Section;
use super::sign_in::Visitor;
use super::{PageRequest, guarded, page};
use actix_web::http::header;
use actix_web::{HttpResponse, rt};
use bytes::Bytes;
use lote_coordinator::api::batch::Caller;
use lote_coordinator::engine::Engine;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{mpsc, watch};

const BETWEEN: Duration = Duration::from_millis(500);
/// Maximum interval between updates, even without events: some data changes without an event, and
/// proxies close idle connections.
const AT_LEAST_EVERY: Duration = Duration::from_secs(5);
/// Maximum number of rendered pages cached for other visitors.
const PAGES_MAX: usize = 1_000;

/// Each section's id with its content, encoded as a server-sent event.
type Sections = Arc<Vec<(&'static str, Arc<str>)>>;

/// The update tick ("beat") that all streams follow, and the pages rendered for it.
#[derive(Clone)]
pub struct Live {
    beat: watch::Receiver<u64>,
    /// The cached pages, each with the number of the tick in which it was rendered.
    made: Arc<Mutex<BTreeMap<String, (u64, Sections)>>>,
}

impl Live {
    /// Ticks whenever the state changes, until the engine is dropped.
    pub fn start(engine: &Engine) -> Live {
        let (tell, beat) = watch::channel(0);
        let mut events = engine.events();
        tokio::spawn(async move {
            loop {
                if let Ok(Err(RecvError::Closed)) =
                    tokio::time::timeout(AT_LEAST_EVERY, events.recv()).await
                {
                    return;
                }

                // One tick covers all queued events; later events trigger the next tick.
                while let Ok(_) | Err(TryRecvError::Lagged(_)) = events.try_recv() {}
                tell.send_modify(|beat| *beat += 1);
                tokio::time::sleep(BETWEEN).await;
            }
        });

        Live { beat, made: Arc::default() }
    }

    /// The page's sections at this tick; `None` if the page no longer exists.
    async fn sections(&self, ask: &PageRequest, beat: u64) -> Option<Sections> {
        let visitor = &ask.visitor;
        let Caller { account, person, .. } = &visitor.caller;
        let key = format!("{} {} {person:?} {}", account.0, visitor.may_act, ask.request.uri());
        if let Some((_, sections)) = self.made.lock().get(&key).filter(|(made, _)| *made == beat) {
            return Some(Arc::clone(sections));
        }

        let page = page(ask).await?;
        let event = |Section { id, html }: Section| {
            let data = json!({ "id": id, "html": html.into_string() });
            (id, Arc::from(format!("data: {data}\n\n")))
        };
        let sections: Sections = Arc::new(page.sections.into_iter().map(event).collect());

        let mut made = self.made.lock();
        if made.len() >= PAGES_MAX {
            made.retain(|_, (made, _)| *made == beat);
        }
        made.insert(key, (beat, Arc::clone(&sections)));
        Some(sections)
    }
}

pub fn follow(ask: PageRequest) -> HttpResponse {
    let (sender, receiver) = mpsc::channel::<Result<Bytes, actix_web::Error>>(4);
    let live = ask.console.live.clone();
    rt::spawn(async move {
        let mut beat = live.beat.clone();
        let mut known: BTreeMap<&'static str, Arc<str>> = BTreeMap::new();
        // Make a browser that loses this coordinator try again soon.
        let mut news = "retry: 1000\n".to_owned();

        loop {
            let now = *beat.borrow_and_update();
            // The visitor may have signed out, or the token or its key may have been revoked.
            if Visitor::of(&ask.request, &ask.console.api).is_none() {
                return;
            }

            let Some(sections) = live.sections(&ask, now).await else { return };
            for (id, event) in sections.iter() {
                if known.get(id) != Some(event) {
                    known.insert(id, Arc::clone(event));
                    news.push_str(event);
                }
            }

            // Send a heartbeat. A page marks itself as outdated if the heartbeats stop.
            news.push_str("event: now\ndata: -\n\n");
            // Stop if the browser has disconnected or the coordinator shuts down.
            let news = Bytes::from(std::mem::take(&mut news));
            if sender.send(Ok(news)).await.is_err() || beat.changed().await.is_err() {
                return;
            }
        }
    });

    let stream = futures::stream::unfold(receiver, |mut receiver| async {
        let next = receiver.recv().await?;
        Some((next, receiver))
    });
    guarded(HttpResponse::Ok())
        .insert_header((header::CONTENT_TYPE, "text/event-stream"))
        .insert_header(("x-accel-buffering", "no"))
        .streaming(stream)
}
