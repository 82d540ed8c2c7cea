//! `/lote/events`: task events, for `lote events` and other subscribers. Signed like a Batch
//! request.
//!
//! Each coordinator buffers the latest events that it produced by applying the log. An event
//! therefore has the same id on all coordinators, and a client can resume at any of them. Events
//! are not persisted, so the buffer is empty after a start. A client whose position is older than
//! the buffer gets `missed: true`.

use crate::api::batch::{BatchApi, Caller, For, Pages};
use crate::auth::rights::Right;
use crate::engine::Engine;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::events::{
    DiagnosticEvent, EventConstraints, EventExecution, EventFailure, EventInstances, EventNode,
    EventPage, EventProperties,
};
use lote_core::state::{Event, TaskEvent, TaskEventKind, TaskKind};
use lote_types::model::{AccountId, FailureCategory, FailureInfo, JobId};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

/// Maximum number of events in the buffer.
const KEPT_MAX: usize = 10_000;
/// Maximum number of events in one response.
const ANSWER_MAX: usize = 1_000;
/// Longest time that a request waits for new events.
const WAIT_MAX_S: u64 = 25;

/// Identifies an event by its log index and its position among that entry's task events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct EventId {
    index: u64,
    number: u32,
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.number)
    }
}

impl FromStr for EventId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<EventId, Self::Err> {
        let (index, number) = text.split_once('.').unwrap_or((text, "0"));
        Ok(EventId { index: index.parse()?, number: number.parse()? })
    }
}

#[derive(Debug, Default)]
struct RecentEvents {
    events: VecDeque<(EventId, TaskEvent)>,
    /// The id of the last event that may be missing from the buffer.
    forgotten: EventId,
    /// Whether the next event directly follows the buffered ones. False after the start, and after
    /// events were skipped.
    is_gapless: bool,
}

impl RecentEvents {
    /// Buffers the task events of one log entry. Returns whether there were any.
    fn take(&mut self, events: &[Event]) -> bool {
        let tasks = events.iter().filter_map(|event| match event {
            Event::Task(event) => Some(&**event),
            _ => None,
        });

        let before = self.events.len();
        for (event, number) in tasks.zip(0..) {
            let place = EventId { index: event.index, number };
            if !std::mem::replace(&mut self.is_gapless, true) {
                self.forgotten = EventId { index: event.index.saturating_sub(1), number: u32::MAX };
            }
            self.events.push_back((place, event.clone()));
        }
        let has_news = self.events.len() > before;

        while self.events.len() > KEPT_MAX {
            self.forgotten = self.events.pop_front().map_or(self.forgotten, |(place, _)| place);
        }
        has_news
    }

    /// Clears the buffer after the subscription lagged and skipped events.
    fn lose(&mut self) {
        // Mark the gap with an unused id after the last event, so that clients that have seen that
        // event learn of the gap at once.
        let last = self.events.back().map_or(self.forgotten, |(last, _)| *last);
        self.forgotten = EventId { number: last.number.saturating_add(1), ..last };
        self.is_gapless = false;
        self.events.clear();
    }
}

/// The latest events of this coordinator.
#[derive(Debug, Clone)]
pub struct TaskEvents {
    kept: Arc<Mutex<RecentEvents>>,
    news: watch::Receiver<()>,
}

impl TaskEvents {
    /// Buffers events from now on, until the engine is dropped.
    pub fn start(engine: &Engine) -> TaskEvents {
        let (tell, news) = watch::channel(());
        let kept = Arc::new(Mutex::new(RecentEvents::default()));
        let mut events = engine.events();

        let ours = Arc::clone(&kept);
        tokio::spawn(async move {
            loop {
                let has_news = match events.recv().await {
                    Ok(events) => ours.lock().take(&events),
                    Err(RecvError::Lagged(_)) => {
                        ours.lock().lose();
                        true
                    }
                    Err(RecvError::Closed) => return,
                };
                if has_news {
                    tell.send_replace(());
                }
            }
        });

        TaskEvents { kept, news }
    }

    /// Up to `most` task events of a job, newest first.
    pub fn latest(&self, account: AccountId, job: &JobId, most: usize) -> Vec<TaskEvent> {
        let kept = self.kept.lock();
        let found = kept.events.iter().rev().map(|(_, event)| event);
        found
            .filter(|event| event.account == account && event.job == *job)
            .take(most)
            .cloned()
            .collect()
    }
}

/// Registers the route. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig, events: TaskEvents) {
    config.app_data(web::Data::new(events)).page(
        For::May(Right::See),
        Method::GET,
        "/lote/events",
        list,
    );
}

#[derive(Debug, Deserialize)]
struct EventsQuery {
    /// Id of the last event that the client has seen.
    after: Option<String>,
    /// Seconds to wait for a newer event.
    #[serde(default)]
    wait: u64,
    job: Option<String>,
}

async fn list(
    caller: Caller,
    asked: web::Query<EventsQuery>,
    events: web::Data<TaskEvents>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let account = caller.account;
    let after = match asked.after.as_deref().map(str::parse::<EventId>).transpose() {
        Ok(after) => after,
        Err(_) => {
            let message = "`after` is not the id of an event";
            return HttpResponse::BadRequest().json(
                json!({ "code": "InvalidQueryParameterValue", "message": { "value": message } }),
            );
        }
    };

    let is_wanted = |event: &TaskEvent| {
        event.account == account
            && asked.job.as_ref().is_none_or(|job| event.job.as_str().eq_ignore_ascii_case(job))
    };

    let look = || {
        let kept = events.kept.lock();
        let from =
            kept.events.partition_point(|(place, _)| after.is_some_and(|after| *place <= after));
        let found =
            kept.events.range(from..).filter(|(_, event)| is_wanted(event)).take(ANSWER_MAX);
        let found: Vec<(EventId, TaskEvent)> = found.cloned().collect();

        let last = match found.len() {
            // The response is full, so the client must resume after its last event.
            ANSWER_MAX => found.last().map(|(place, _)| *place),
            _ => kept.events.back().map(|(place, _)| *place),
        };
        let is_missing = after.is_some_and(|after| after < kept.forgotten);
        // Move the client's position past the gap, so that the client gets `missed` only once.
        let next = last.max(after).max(is_missing.then_some(kept.forgotten));
        (found, next, is_missing)
    };

    let mut news = events.news.clone();
    let wait = async {
        loop {
            news.mark_unchanged();
            let (found, next, is_missing) = look();
            if !found.is_empty() || is_missing || news.changed().await.is_err() {
                return (found, next, is_missing);
            }
        }
    };
    let wait = tokio::time::timeout(Duration::from_secs(asked.wait.min(WAIT_MAX_S)), wait).await;
    let (found, next, is_missing) = wait.unwrap_or_else(|_| look());

    let told = api.engine.read(|cluster| {
        let told = found.iter().map(|(place, event)| {
            let mut told = shown(*place, event);
            if event.failure.is_some() && !caller.may_read(cluster, event.job.as_str()) {
                told.properties.execution_info.scheduling_error = Some(None);
            }
            told
        });
        told.collect::<Vec<_>>()
    });

    HttpResponse::Ok().json(EventPage {
        events: told,
        next: next.map(|next| next.to_string()),
        missed: is_missing,
    })
}

fn failure(failure: &FailureInfo) -> EventFailure {
    let category = match failure.category {
        FailureCategory::UserError => "UserError",
        FailureCategory::ServerError => "ServerError",
    };

    EventFailure {
        category: category.to_owned(),
        code: failure.code.clone(),
        message: failure.message.clone(),
    }
}

/// Formats an event like Azure's diagnostic events (`pools-and-nodes.md` §17.1), with an added id.
fn shown(place: EventId, event: &TaskEvent) -> DiagnosticEvent {
    let name = match event.happened {
        TaskEventKind::Start => "TaskStartEvent",
        TaskEventKind::Complete => "TaskCompleteEvent",
        TaskEventKind::Fail => "TaskFailEvent",
        TaskEventKind::ScheduleFail => "TaskScheduleFailEvent",
        TaskEventKind::Requeue => "TaskRequeueEvent",
        TaskEventKind::SpecialStart => "SpecialTaskStartEvent",
        TaskEventKind::SpecialComplete => "SpecialTaskCompleteEvent",
    };

    let kind = match event.kind {
        TaskKind::User => "User",
        TaskKind::JobManager => "JobManager",
        TaskKind::JobPreparation => "JobPreparation",
        TaskKind::JobRelease => "JobRelease",
    };

    let properties = EventProperties {
        job_id: event.job.to_string(),
        id: event.task.to_string(),
        task_type: kind.to_owned(),
        system_task_version: event.attempt,
        required_slots: event.slots,
        node_info: EventNode {
            pool_id: event.pool.as_ref().map(ToString::to_string),
            node_id: event.node.clone(),
        },
        constraints: EventConstraints { max_task_retry_count: event.max_retry_count },
        execution_info: execution(event),
        multi_instance_settings: event
            .instances
            .map(|number_of_instances| EventInstances { number_of_instances }),
    };

    DiagnosticEvent {
        id: place.to_string(),
        time: event.at.to_string(),
        category: "ServiceLog".to_owned(),
        operation_name: name.to_owned(),
        operation_version: "2017-06-01".to_owned(),
        properties,
    }
}

fn execution(event: &TaskEvent) -> EventExecution {
    let at_start = EventExecution {
        retry_count: event.retry_count,
        requeue_count: event.requeue_count,
        start_time: event.started.map(|at| at.to_string()),
        ..EventExecution::default()
    };

    if matches!(event.happened, TaskEventKind::Start | TaskEventKind::SpecialStart) {
        return at_start;
    }

    let result = if event.failure.is_none() { "Success" } else { "Failure" };
    EventExecution {
        end_time: event.ended.map(|at| at.to_string()),
        result: event.ended.is_some().then(|| result.to_owned()),
        exit_code: event.exit_code,
        scheduling_error: event.failure.as_ref().map(|why| Some(failure(why))),
        ..at_start
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::testing::*;

    fn names(events: &[Event]) -> Vec<TaskEventKind> {
        let mut kept = RecentEvents::default();
        kept.take(events);
        kept.events.iter().map(|(_, event)| event.happened).collect()
    }

    #[test]
    fn a_task_that_fails_after_a_retry() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let task = lote_core::state::command::TaskAdd { max_retry_count: Some(1), ..task_add("a") };
        let a = w.task_with("j", task);
        w.take_events();
        let run = w.run(node, a);
        assert_eq!(names(&w.take_events()), [TaskEventKind::Start]);
        w.exit(node, run, 1);
        assert_eq!(names(&w.take_events()), [], "a retry is told with its start");
        // One report carries both the start and the end.
        let again = w.assign(node, &[a])[0];
        w.report(node, again, true, Some(exited(1)));
        assert_eq!(
            names(&w.take_events()),
            [TaskEventKind::Start, TaskEventKind::Complete, TaskEventKind::Fail]
        );
    }

    #[test]
    fn a_task_that_runs_on_several_nodes_says_on_how_many() {
        let mut w = World::new();
        w.job("j", "p");
        w.gang("j", task_add("t"), 3);
        w.terminate_task("j", "t").unwrap();
        let told = w.take_events().into_iter().find_map(|event| match event {
            Event::Task(event) => Some(json!(shown(EventId::default(), &event))),
            _ => None,
        });
        let settings = &told.expect("an event")["properties"]["multiInstanceSettings"];
        assert_eq!(settings, &json!({ "numberOfInstances": 3 }));
    }

    #[test]
    fn a_client_that_was_up_to_date_learns_of_skipped_events() {
        let mut w = World::new();
        w.pool("p", 1, 3);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let tasks = w.tasks("j", 3);
        let [seen, skipped, later] = [0, 1, 2].map(|task| {
            w.run(node, tasks[task]);
            let events = w.take_events();
            let mut alone = RecentEvents::default();
            alone.take(&events);
            (alone.events[0].0, events)
        });
        let mut kept = RecentEvents::default();
        kept.take(&seen.1);
        kept.lose();
        assert!(seen.0 < kept.forgotten && kept.forgotten < skipped.0);
        kept.take(&later.1);
        assert!(skipped.0 <= kept.forgotten && kept.forgotten < later.0);
    }

    #[test]
    fn who_is_behind_what_is_kept_is_told() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let a = w.task("j", "a");
        w.run(node, a);
        let events = w.take_events();
        let mut kept = RecentEvents::default();
        for _ in 0..KEPT_MAX + 2 {
            kept.take(&events);
        }
        assert_eq!(kept.events.len(), KEPT_MAX);
        assert_eq!(kept.forgotten, kept.events[0].0);
        kept.lose();
        assert!(kept.events.is_empty() && kept.forgotten > EventId::default());
        let place: EventId = "12.3".parse().unwrap();
        assert_eq!((place, place.to_string().as_str()), (EventId { index: 12, number: 3 }, "12.3"));
        assert!("x".parse::<EventId>().is_err());
    }
}
