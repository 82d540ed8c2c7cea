//! Receives the console's buttons. Each takes the steps of its command ([`lote_api::actions`]), or
//! calls the handler of its command's route, with the rights of the signed-in visitor.

mod own_cluster;

use super::format::error_text;
use super::layout::{self, HtmlPage};
use super::{PageRequest, ROOT, with_security_headers};
use crate::capacity::pool_actions;
use crate::cluster::admin_actions;
use crate::file_storage::{applications, delete_files};
use crate::job_control::{job_actions, job_resources, retry, schedules};
use crate::job_status::job_labels;
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_coordinator::api::batch::{self, BatchCaller};
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::audit;
use maud::html;
use serde_json::json;

/// The fields of a submitted form.
pub struct SubmittedForm(Vec<(String, String)>);

impl SubmittedForm {
    /// A field's value; empty if the field is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    pub fn get_all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn number(&self, name: &str) -> Result<i64, Error> {
        let text = self.get(name).trim();
        text.parse().map_err(|_| Error::property(name, text, "the value must be a whole number"))
    }

    /// Like [`Self::number`], for a count that the user may leave empty.
    pub fn optional_count(&self, name: &str) -> Result<Option<u32>, Error> {
        let text = self.get(name).trim();
        if text.is_empty() {
            return Ok(None);
        }

        let reason = format!("`{text}` is not a count; enter a whole number, such as 2.");
        text.parse().map(Some).map_err(|_| Error::new(Code::InvalidRequestBody).because(reason))
    }
}

/// CSRF protection: checks that the request has the console's origin, which a form on another site
/// cannot fake.
pub fn is_same_origin(request: &HttpRequest) -> bool {
    let origin = request.headers().get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    origin.is_some_and(|origin| origin.eq_ignore_ascii_case(&batch::base_url(request)))
}

pub async fn handle_action(
    request: PageRequest,
    form: web::Form<Vec<(String, String)>>,
) -> HttpResponse {
    let result = if is_same_origin(&request.http) && request.visitor.may_act {
        let agent = request.visitor.caller.agent.clone();
        audit::on_behalf_of(agent, perform_action(&request, &SubmittedForm(form.into_inner())))
            .await
    } else {
        Err(Code::InsufficientAccountPermissions.into())
    };

    // If the page's script sent the form, answer with JSON, so that the script can show the message
    // without leaving the page.
    let headers = request.http.headers();
    let is_script = headers.get(header::ACCEPT).is_some_and(|accept| accept == "application/json");

    match result {
        Ok(outcome) if is_script => with_security_headers(HttpResponse::Ok())
            .json(json!({ "said": outcome.text, "to": outcome.redirect })),
        Ok(outcome) if outcome.is_shown_once => {
            let text = html! { h1 { "Done" } pre { (outcome.text) } };
            layout::respond(
                &request,
                HttpResponse::Ok(),
                &HtmlPage::new("Done", vec![("done", text)]),
            )
        }
        Ok(outcome) => {
            let return_url = headers.get(header::REFERER).and_then(|referer| referer.to_str().ok());
            let return_url = outcome
                .redirect
                .or_else(|| return_url.map(str::to_owned))
                .unwrap_or_else(|| ROOT.to_owned());
            with_security_headers(HttpResponse::SeeOther())
                .insert_header((header::LOCATION, return_url))
                .finish()
        }
        Err(error) => {
            let status =
                StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            let message = job_labels::reword(&request, &failure_text(&error));
            if is_script {
                return with_security_headers(HttpResponse::build(status))
                    .json(json!({ "said": message }));
            }

            let text = html! { h1 { "The action failed" } p.warning { (message) } };
            layout::respond(
                &request,
                HttpResponse::build(status),
                &HtmlPage::new("Action failed", vec![("error", text)]),
            )
        }
    }
}

/// The message about an action or a form that has failed.
pub fn failure_text(error: &Error) -> String {
    let mut text = error_text(error);
    if error.code == Code::ServerBusy {
        text += "\nThe action may still take effect. Check whether it was carried out before you \
                 try again.";
    }
    text
}

/// The message about a completed action, and the page to open next, if any.
pub struct ActionOutcome {
    text: String,
    redirect: Option<String>,
    /// Whether the message holds information that the user cannot look up later.
    is_shown_once: bool,
}

impl ActionOutcome {
    pub fn message(text: &str) -> Result<ActionOutcome, Error> {
        Ok(ActionOutcome { text: text.to_owned(), redirect: None, is_shown_once: false })
    }

    pub fn shown_once(text: String) -> Result<ActionOutcome, Error> {
        Ok(ActionOutcome { text, redirect: None, is_shown_once: true })
    }

    pub fn redirect(text: &str, url: String) -> Result<ActionOutcome, Error> {
        Ok(ActionOutcome { text: text.to_owned(), redirect: Some(url), is_shown_once: false })
    }
}

/// Puts each note on a line of its own below the outcome, with labels for the jobs that they name.
pub fn with_notes(request: &PageRequest, outcome: String, notes: &[String]) -> String {
    let notes = notes.iter().map(|note| format!("Note: {}", job_labels::reword(request, note)));
    [outcome].into_iter().chain(notes).collect::<Vec<_>>().join("\n")
}

async fn perform_action(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    let job = form.get("job");
    let task = form.get("task");
    let pool = form.get("pool");

    match form.get("what") {
        "retry" => retry::retry_failed(request, form, job).await,
        "retry-chosen" => retry::retry_selected(request, form, job).await,
        "task-again" => retry::restart_task(request, job, task).await,

        "hold" => job_actions::hold(request, job).await,
        "release" => job_actions::release(request, job).await,
        "start-now" => job_actions::start_now(request, job).await,
        "end" => job_actions::cancel(request, job).await,
        "end-chosen" | "task-end" => job_actions::cancel_tasks(request, form, job).await,
        "delete" => job_actions::delete(request, job).await,
        "priority" => job_actions::set_priority(request, form, job).await,
        "needs" => job_resources::change_resources(request, form).await,

        "pool-resize" => pool_actions::resize(request, form, pool).await,
        "pool-formula" => pool_actions::enable_autoscaling(request, form, pool).await,
        "pool-fixed" => pool_actions::disable_autoscaling(request, pool).await,
        "pool-start" => pool_actions::set_start_task(request, form, pool).await,
        "pool-reboot-failed" => pool_actions::reboot_failed_nodes(request, pool).await,
        "pool-delete" => pool_actions::delete(request, pool).await,
        action if action.starts_with("node-") => pool_actions::change_node(request, form).await,

        "package-activate" => applications::activate(request, form).await,
        "package-default" => applications::set_default(request, form).await,
        "application-delete" => applications::delete(request, form).await,

        "container-make" => create_container(request, form).await,
        "blobs-delete" => delete_files::delete_files(request, form).await,
        action if action.starts_with("schedule-") => schedules::perform_action(request, form).await,
        _ => admin_actions::perform(request, form).await,
    }
}

async fn create_container(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    let name = form.get("name").trim();
    let BatchCaller { account, person, .. } = &request.visitor.caller;
    let result = request.console.blobs.make_container(*account, name, person.as_ref()).await;
    result.map_err(|reason| Error::new(Code::InvalidRequestBody).because(reason))?;
    ActionOutcome::message("The container has been created.")
}
