//! Keeps the sections that say whether a stored job is current.
//!
//! Judging a job reads all its inputs and results. So the job is judged each time its page is
//! loaded, but the page's live updates reuse that answer for a while.

use crate::PageRequest;
use lote_shared::clock;
use lote_types::model::{JobKey, Owner};
use maud::Markup;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Live updates reuse an answer for this long, or for longer if it was slow to find.
const REUSE_TIME_MIN: Duration = Duration::from_secs(2);
/// An open page keeps a thread busy for at most one part in this many.
const REUSE_TIME_FACTOR: u32 = 20;
const CACHED_JOBS_MAX: usize = 1_000;

/// A rendered section, after the monotonic time at which it expires.
type CachedSection = (Duration, Markup);

/// One section, for each job and visitor.
#[derive(Default)]
pub struct StoredJobCache(Mutex<BTreeMap<(JobKey, Option<Owner>), CachedSection>>);

impl StoredJobCache {
    pub async fn get_or_render(
        &self,
        request: &PageRequest,
        job: JobKey,
        render: impl Future<Output = Markup>,
    ) -> Markup {
        let key = (job, request.visitor.caller.person.clone());
        let started = clock::monotonic();
        let cached = self.0.lock().get(&key).cloned();
        if let Some((expiry, section)) = cached
            && request.wants_event_stream()
            && started < expiry
        {
            return section;
        }

        let section = render.await;

        let now = clock::monotonic();
        let expiry = now + REUSE_TIME_MIN.max(now.saturating_sub(started) * REUSE_TIME_FACTOR);
        let mut cache = self.0.lock();
        cache.retain(|_, (expiry, _)| now < *expiry);
        if cache.len() < CACHED_JOBS_MAX {
            cache.insert(key, (expiry, section.clone()));
        }
        section
    }
}
