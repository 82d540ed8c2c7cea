//! Handles the console's buttons. Each performs an API operation with the rights of the signed-in
//! visitor.

use super::address::link;
use super::layout::{self, Page};
use super::retry::run_again;
use super::words::counted;
use super::{PageRequest, ROOT, chosen, deletion, guarded, job_needs, operate, schedules};
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::retry::{Retried, Which};
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::{self, Caller};
use lote_coordinator::clock::monotonic;
use lote_coordinator::{audit, members};
use lote_core::state::command::NodeChange;
use lote_core::state::{Action, Cluster};
use lote_types::model::{DeallocationOption, JobId, NodeState, PoolId, TaskId};
use maud::html;
use serde_json::{Value, json};
use std::time::Duration;

/// How long to wait for a task to end before running it again.
const ENDS_WITHIN: Duration = Duration::from_secs(20);
/// How long to wait for a resize to stop before starting a new resize.
const STOPS_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The fields of a submitted form.
pub struct Form(Vec<(String, String)>);

impl Form {
    /// A field's value; empty if the field is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub fn number(&self, name: &str) -> Result<i64, Error> {
        let text = self.get(name).trim();
        text.parse().map_err(|_| Error::property(name, text, "it is no whole number"))
    }
}

/// CSRF protection: checks that the request has the console's origin, which a form on another site
/// cannot fake.
pub fn is_from_here(request: &HttpRequest) -> bool {
    let origin = request.headers().get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    origin.is_some_and(|origin| origin.eq_ignore_ascii_case(&batch::base(request)))
}

pub async fn act(ask: PageRequest, form: web::Form<Vec<(String, String)>>) -> HttpResponse {
    let outcome = if is_from_here(&ask.request) && ask.visitor.may_act {
        let agent = ask.visitor.caller.agent.clone();
        audit::on_behalf(agent, carry_out(&ask, &Form(form.into_inner()))).await
    } else {
        Err(Code::InsufficientAccountPermissions.into())
    };

    // If the page's script sent the form, answer with JSON, so that the script can show the message
    // without leaving the page.
    let headers = ask.request.headers();
    let is_script = headers.get(header::ACCEPT).is_some_and(|accept| accept == "application/json");

    match outcome {
        Ok(said) if is_script => {
            guarded(HttpResponse::Ok()).json(json!({ "said": said.text, "to": said.to }))
        }
        Ok(said) if said.is_once => {
            let text = html! { h1 { "Done" } pre { (said.text) } };
            layout::answer(&ask, HttpResponse::Ok(), &Page::new("Done", vec![("done", text)]))
        }
        Ok(said) => {
            let back = headers.get(header::REFERER).and_then(|from| from.to_str().ok());
            let back =
                said.to.or_else(|| back.map(str::to_owned)).unwrap_or_else(|| ROOT.to_owned());
            guarded(HttpResponse::SeeOther()).insert_header((header::LOCATION, back)).finish()
        }
        Err(error) => {
            let status =
                StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            if is_script {
                return guarded(HttpResponse::build(status)).json(json!({ "said": error.text() }));
            }

            let text = html! { h1 { "That was not done" } p.warning { (error.text()) } };
            layout::answer(
                &ask,
                HttpResponse::build(status),
                &Page::new("Not done", vec![("error", text)]),
            )
        }
    }
}

/// The message about a completed action, and the page to open next, if any.
pub struct Said {
    text: String,
    to: Option<String>,
    /// Whether the message holds information that the user cannot look up later.
    is_once: bool,
}

impl Said {
    pub fn here(text: &str) -> Result<Said, Error> {
        Ok(Said { text: text.to_owned(), to: None, is_once: false })
    }

    pub fn once(text: String) -> Result<Said, Error> {
        Ok(Said { text, to: None, is_once: true })
    }

    pub fn away(text: &str, to: String) -> Result<Said, Error> {
        Ok(Said { text: text.to_owned(), to: Some(to), is_once: false })
    }
}

fn tasks(number: u64) -> String {
    counted(number, "task")
}

async fn carry_out(ask: &PageRequest, form: &Form) -> Result<Said, Error> {
    let job = form.get("job");
    let task = form.get("task");
    let pool = form.get("pool");
    let node = form.get("node");
    let nothing = Value::Null;

    match form.get("what") {
        // Retry all failed tasks, or one failure group.
        "retry" => match form.get("group").parse() {
            Ok(group) => again(ask, job, Which::Group(group)).await,
            Err(_) => again(ask, job, Which::Failed).await,
        },
        "retry-chosen" => {
            let chosen = chosen::tasks(ask, form, job).await?;
            again(ask, job, Which::Tasks(chosen.iter().map(ToString::to_string).collect())).await
        }
        "end-chosen" => {
            let ended = chosen::end(ask, job, &chosen::tasks(ask, form, job).await?).await?;
            Said::here(&format!("{} cancelled.", tasks(ended as u64)))
        }
        // End the task if it is running, and then run it again.
        "task-again" => {
            match ask.perform(Operation::TaskTerminate, &[job, task], &nothing).await {
                Err(error) if error.code != Code::TaskCompleted => return Err(error),
                _ => {}
            }

            let account = ask.visitor.caller.account;
            let names = JobId::new(job).ok().zip(TaskId::new(task).ok());
            let is_over = |cluster: &Cluster| {
                let found = names.as_ref().and_then(|(job, task)| {
                    cluster.task_by_id(cluster.job_by_id(account, job)?.key, task)
                });
                found.is_none_or(|task| task.ended.is_some())
            };

            if !members::until(&ask.console.api.engine, ENDS_WITHIN, is_over).await {
                return Said::here("The task is still ending. Retry it when it has ended.");
            }
            again(ask, job, Which::Tasks(vec![task.to_owned()])).await
        }
        "pause" => {
            ask.perform(Operation::JobDisable, &[job], &json!({ "disableTasks": "wait" })).await?;
            Said::here("The job starts no more tasks. Running tasks will finish.")
        }
        "resume" => {
            ask.perform(Operation::JobEnable, &[job], &nothing).await?;
            Said::here("Its tasks start again.")
        }
        "end" => {
            ask.perform(
                Operation::JobTerminate,
                &[job],
                &json!({ "terminateReason": "UserTerminate" }),
            )
            .await?;
            Said::here("The job is being cancelled.")
        }
        "delete" => {
            ask.perform(Operation::JobDelete, &[job], &nothing).await?;
            Said::away("It is being deleted.", link(&[]))
        }
        "priority" => {
            ask.perform(
                Operation::JobPatch,
                &[job],
                &json!({ "priority": form.number("priority")? }),
            )
            .await?;
            Said::here("The priority is set.")
        }
        "needs" => job_needs::carry_out(ask, form).await,
        "task-end" => {
            ask.perform(Operation::TaskTerminate, &[job, task], &nothing).await?;
            Said::here("The task is being cancelled.")
        }
        "node-disable" => {
            let body = json!({ "nodeDisableSchedulingOption": "taskcompletion" });
            ask.perform(Operation::NodeDisableScheduling, &[pool, node], &body).await?;
            Said::here("Draining: no more tasks will start here, and running ones will finish.")
        }
        "node-enable" => {
            ask.perform(Operation::NodeEnableScheduling, &[pool, node], &nothing).await?;
            Said::here("New tasks can start here again.")
        }
        "node-reboot" => {
            ask.perform(Operation::NodeReboot, &[pool, node], &json!({})).await?;
            Said::here("The node restarts.")
        }
        "node-reboot-idle" => {
            ask.perform(
                Operation::NodeReboot,
                &[pool, node],
                &json!({ "nodeRebootOption": "taskcompletion" }),
            )
            .await?;
            Said::here("The node restarts once its tasks have ended.")
        }
        "node-reimage" => {
            // Propose the change directly, as `lote node reimage` does: the Batch operation works
            // only if an operator has enabled it.
            ask.needs_key()?;
            let change = NodeChange::Reimage(DeallocationOption::Requeue);
            let pool = PoolId::new(pool).map_err(|_| Code::PoolNotFound)?;
            let action = Action::NodeChange { pool, node: node.to_owned(), change };
            ask.console.api.engine.propose(ask.visitor.caller.account, action).await??;
            Said::here("The node is emptied, and restarts.")
        }
        "node-start" => {
            ask.perform(Operation::NodeStart, &[pool, node], &nothing).await?;
            Said::here("The node is starting.")
        }
        "pool-resize" => {
            let dedicated = form.number("dedicated")?;
            let low = form.number("low")?;
            let body = json!({ "targetDedicatedNodes": dedicated, "targetLowPriorityNodes": low });
            resize(ask, pool, &body).await?;
            Said::here("It is being resized.")
        }
        "pool-formula" => {
            let body = json!({ "autoScaleFormula": form.get("formula") });
            ask.perform(Operation::PoolEnableAutoScale, &[pool], &body).await?;
            Said::here("The formula now sets the size of the pool.")
        }
        "pool-fixed" => {
            ask.perform(Operation::PoolDisableAutoScale, &[pool], &nothing).await?;
            Said::here("The pool keeps its present size.")
        }
        "pool-start" => {
            let mut task =
                ask.perform(Operation::PoolGet, &[pool], &nothing).await?["startTask"].take();
            if !task.is_object() {
                task = json!({ "waitForSuccess": true });
            }

            task["commandLine"] = json!(form.get("command"));
            ask.perform(Operation::PoolPatch, &[pool], &json!({ "startTask": task })).await?;
            Said::here("New nodes run the start task, and so do nodes that you reboot.")
        }
        "pool-reboot-failed" => {
            let nodes = ask.console.api.engine.read(|cluster| {
                let pool =
                    cluster.pool_by_id(ask.visitor.caller.account, &PoolId::new(pool).ok()?)?;
                let nodes = cluster
                    .nodes_of(pool.key, None)
                    .filter(|node| node.state == NodeState::StartTaskFailed);
                Some(nodes.map(|node| node.id.to_string()).collect::<Vec<_>>())
            });

            for node in nodes.ok_or(Code::PoolNotFound)? {
                ask.perform(Operation::NodeReboot, &[pool, &node], &json!({})).await?;
            }
            Said::here("The nodes restart.")
        }
        "container-make" => {
            let name = form.get("name").trim();
            let Caller { account, person, .. } = &ask.visitor.caller;
            let made = ask.console.blobs.make_container(*account, name, person.as_ref()).await;
            made.map_err(|why| Error::new(Code::InvalidRequestBody).because(why))?;
            Said::here("The container has been created.")
        }
        "pool-delete" => {
            ask.perform(Operation::PoolDelete, &[pool], &nothing).await?;
            Said::away("It is being deleted.", link(&["pools"]))
        }
        "blobs-delete" => deletion::carry_out(ask, form).await,
        what if what.starts_with("schedule-") => schedules::carry_out(ask, form).await,
        _ => operate::carry_out(ask, form).await,
    }
}

/// Resizes a pool, replacing any resize in progress, as `lote pool resize` does.
async fn resize(ask: &PageRequest, pool: &str, body: &Value) -> Result<(), Error> {
    let began = monotonic();
    loop {
        match ask.perform(Operation::PoolResize, &[pool], body).await {
            Err(error)
                if error.code == Code::PoolBeingResized && monotonic() < began + STOPS_WITHIN => {}
            resized => return resized.map(drop),
        }

        // Ignore an error: the resize may have just ended.
        let _ = ask.perform(Operation::PoolStopResize, &[pool], &Value::Null).await;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn again(ask: &PageRequest, job: &str, which: Which) -> Result<Said, Error> {
    let Retried { job: there, tasks: number, waiting_again, still_skipped, warnings, .. } =
        run_again(ask, job, which).await?;

    let mut sentences = vec![format!("{} will run again.", tasks(number))];
    sentences.extend(
        (!waiting_again.is_empty())
            .then(|| format!("These jobs wait again: {}.", waiting_again.join(", "))),
    );
    sentences.extend(still_skipped.iter().map(|(job, why)| format!("{job} stays skipped. {why}")));
    sentences.extend(warnings.iter().map(|warning| format!("Note: {warning}")));

    let text = sentences.join(" ");
    if there == job { Said::here(&text) } else { Said::away(&text, link(&["jobs", &there])) }
}
