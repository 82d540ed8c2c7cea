//! `/lote/events`: task events, for `lote events` and other subscribers. Signed like a Batch
//! request.
//!
//! Each coordinator buffers the latest events that it produced by applying the log. An event
//! therefore has the same id on all coordinators, and a client can resume at any of them. Events
//! are not persisted, so the buffer is empty after a start. A client whose position is older than
//! the buffer gets `missed: true`.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use crate::engine::Engine;
use actix_web::{HttpResponse, web};
use lote_api::job_status::events::{
    DiagnosticEvent, EventConstraints, EventExecution, EventFailure, EventInstances, EventNode,
    EventPage, EventProperties,
};
use lote_api::routes;
use lote_core::state::{StateEvent, TaskEventKind, TaskKind, TaskLifecycleEvent};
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
const BUFFERED_MAX: usize = 10_000;
/// Maximum number of events in one response.
const RESPONSE_EVENTS_MAX: usize = 1_000;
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
    events: VecDeque<(EventId, TaskLifecycleEvent)>,
    /// The id of the last event that may be missing from the buffer.
    forgotten: EventId,
    /// Whether the next event directly follows the buffered ones. False after the start, and after
    /// events were skipped.
    is_gapless: bool,
}

impl RecentEvents {
    /// Buffers the task events of one log entry. Returns whether there were any.
    fn append(&mut self, events: &[StateEvent]) -> bool {
        let task_events = events.iter().filter_map(|event| match event {
            StateEvent::Task(event) => Some(&**event),
            _ => None,
        });

        let previous_length = self.events.len();
        for (event, number) in task_events.zip(0..) {
            let id = EventId { index: event.index, number };
            if !std::mem::replace(&mut self.is_gapless, true) {
                self.forgotten = EventId { index: event.index.saturating_sub(1), number: u32::MAX };
            }
            crate::task_log::event(event);
            self.events.push_back((id, event.clone()));
        }
        let has_new_events = self.events.len() > previous_length;

        while self.events.len() > BUFFERED_MAX {
            self.forgotten = self.events.pop_front().map_or(self.forgotten, |(id, _)| id);
        }
        has_new_events
    }

    /// Clears the buffer after the subscription lagged and skipped events.
    fn mark_gap(&mut self) {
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
pub struct TaskEventBuffer {
    recent: Arc<Mutex<RecentEvents>>,
    changes: watch::Receiver<()>,
}

impl TaskEventBuffer {
    /// Buffers events from now on, until the engine is dropped.
    pub fn start(engine: &Engine) -> TaskEventBuffer {
        let (notifier, changes) = watch::channel(());
        let recent = Arc::new(Mutex::new(RecentEvents::default()));
        let mut events = engine.events();

        let buffer = Arc::clone(&recent);
        tokio::spawn(async move {
            loop {
                let has_new_events = match events.recv().await {
                    Ok(events) => buffer.lock().append(&events),
                    Err(RecvError::Lagged(_)) => {
                        buffer.lock().mark_gap();
                        true
                    }
                    Err(RecvError::Closed) => return,
                };
                if has_new_events {
                    notifier.send_replace(());
                }
            }
        });

        TaskEventBuffer { recent, changes }
    }

    /// Up to `limit` task events of a job, newest first.
    pub fn latest(
        &self,
        account: AccountId,
        runs: &[JobId],
        limit: usize,
    ) -> Vec<TaskLifecycleEvent> {
        let recent = self.recent.lock();
        let newest_first = recent.events.iter().rev().map(|(_, event)| event);
        newest_first
            .filter(|event| event.account == account && runs.contains(&event.job))
            .take(limit)
            .cloned()
            .collect()
    }
}

/// Registers the route. Call this before registering a catch-all route.
pub fn service(config: &mut web::ServiceConfig, events: TaskEventBuffer) {
    config.app_data(web::Data::new(events));
    config.serve(routes::EVENTS, RouteAccess::May(Right::See), list);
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
    caller: BatchCaller,
    query: web::Query<EventsQuery>,
    events: web::Data<TaskEventBuffer>,
    api: web::Data<BatchApi>,
) -> Result<EventPage, HttpResponse> {
    let account = caller.account;
    let after = match query.after.as_deref().map(str::parse::<EventId>).transpose() {
        Ok(after) => after,
        Err(_) => {
            let message = "the parameter `after` is not a valid event id";
            return Err(HttpResponse::BadRequest().json(
                json!({ "code": "InvalidQueryParameterValue", "message": { "value": message } }),
            ));
        }
    };

    let is_selected = |event: &TaskLifecycleEvent| {
        event.account == account
            && query.job.as_ref().is_none_or(|job| event.job.as_str().eq_ignore_ascii_case(job))
    };

    let poll = || {
        let recent = events.recent.lock();
        let start =
            recent.events.partition_point(|(id, _)| after.is_some_and(|after| *id <= after));
        let found = recent
            .events
            .range(start..)
            .filter(|(_, event)| is_selected(event))
            .take(RESPONSE_EVENTS_MAX);
        let found: Vec<(EventId, TaskLifecycleEvent)> = found.cloned().collect();

        let last = match found.len() {
            // The response is full, so the client must resume after its last event.
            RESPONSE_EVENTS_MAX => found.last().map(|(id, _)| *id),
            _ => recent.events.back().map(|(id, _)| *id),
        };
        let has_gap = after.is_some_and(|after| after < recent.forgotten);
        // Move the client's position past the gap, so that the client gets `missed` only once.
        let next = last.max(after).max(has_gap.then_some(recent.forgotten));
        (found, next, has_gap)
    };

    let mut changes = events.changes.clone();
    let wait = async {
        loop {
            changes.mark_unchanged();
            let (found, next, has_gap) = poll();
            if !found.is_empty() || has_gap || changes.changed().await.is_err() {
                return (found, next, has_gap);
            }
        }
    };
    let wait = tokio::time::timeout(Duration::from_secs(query.wait.min(WAIT_MAX_S)), wait).await;
    let (found, next, has_gap) = wait.unwrap_or_else(|_| poll());

    let rendered = api.engine.read(|cluster| {
        let rendered = found.iter().map(|(id, event)| {
            let mut rendered = render_event(*id, event);
            if event.failure.is_some() && !caller.may_read(cluster, event.job.as_str()) {
                rendered.properties.execution_info.scheduling_error = Some(None);
            }
            rendered
        });
        rendered.collect::<Vec<_>>()
    });

    Ok(EventPage { events: rendered, next: next.map(|next| next.to_string()), missed: has_gap })
}

fn failure(failure: &FailureInfo) -> EventFailure {
    let category = match failure.category {
        FailureCategory::UserError => "UserError",
        FailureCategory::ServerError => "ServerError",
    };

    EventFailure {
        category: category.to_owned(),
        code: failure.code.clone(),
        end_cause: failure.end_cause(),
        message: failure.message.clone(),
    }
}

/// Formats an event like Azure's diagnostic events (`pools-and-nodes.md` §17.1), with an added id.
fn render_event(id: EventId, event: &TaskLifecycleEvent) -> DiagnosticEvent {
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
        execution_info: execution_info(event),
        multi_instance_settings: event
            .instances
            .map(|number_of_instances| EventInstances { number_of_instances }),
    };

    DiagnosticEvent {
        id: id.to_string(),
        time: event.at.to_string(),
        category: "ServiceLog".to_owned(),
        operation_name: name.to_owned(),
        operation_version: "2017-06-01".to_owned(),
        properties,
    }
}

fn execution_info(event: &TaskLifecycleEvent) -> EventExecution {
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
        scheduling_error: event.failure.as_ref().map(|info| Some(failure(info))),
        ..at_start
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::testing::*;

    fn names(events: &[StateEvent]) -> Vec<TaskEventKind> {
        let mut recent = RecentEvents::default();
        recent.append(events);
        recent.events.iter().map(|(_, event)| event.happened).collect()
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
            StateEvent::Task(event) => Some(json!(render_event(EventId::default(), &event))),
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
            alone.append(&events);
            (alone.events[0].0, events)
        });
        let mut recent = RecentEvents::default();
        recent.append(&seen.1);
        recent.mark_gap();
        assert!(seen.0 < recent.forgotten && recent.forgotten < skipped.0);
        recent.append(&later.1);
        assert!(skipped.0 <= recent.forgotten && recent.forgotten < later.0);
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
        let mut recent = RecentEvents::default();
        for _ in 0..BUFFERED_MAX + 2 {
            recent.append(&events);
        }
        assert_eq!(recent.events.len(), BUFFERED_MAX);
        assert_eq!(recent.forgotten, recent.events[0].0);
        recent.mark_gap();
        assert!(recent.events.is_empty() && recent.forgotten > EventId::default());
        let id: EventId = "12.3".parse().unwrap();
        assert_eq!((id, id.to_string().as_str()), (EventId { index: 12, number: 3 }, "12.3"));
        assert!("x".parse::<EventId>().is_err());
    }
}
