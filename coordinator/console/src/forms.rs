//! Forms that create jobs, pools and schedules. Each form has a URL, works without JavaScript, and
//! shows the equivalent CLI command.
//!
//! ```text
//! GET  ─► the form, empty or prefilled from an existing object
//! POST ─► read ─► invalid: the form again, with the input and its errors
//!             ├─► new warnings: the form again, with the warnings and "Create anyway"
//!             └─► valid: create the object as the CLI would, and redirect to its page
//! ```

mod copy;
mod equivalent_command;
mod job;
mod job_fields;
mod packages;
mod pool;
mod schedule;
mod stored_job;

use super::button_actions::{failure_text, is_same_origin};
use super::layout::{self, HtmlPage};
use super::page_url::PageUrl;
use super::{PageRequest, format, with_security_headers};
use actix_web::http::header;
use actix_web::{HttpResponse, web};
pub use copy::{NotCopyable, copy_job};
pub use job::command_of_copy;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::audit;
use lote_types::model::files::result_stamp::Digest;
use maud::{Markup, html};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The button that creates an object despite warnings. Its value identifies them.
const ACCEPTED_FIELD: &str = "accepted";

/// The values that a user typed into a form, and the errors in them.
#[derive(Debug, Clone, Default)]
pub struct FormValues {
    values: Vec<(String, String)>,
    /// Errors by field name. An error with an empty name concerns the whole form.
    errors: Vec<(&'static str, String)>,
    /// What the user has to see before the object is created.
    warnings: Vec<String>,
}

impl FormValues {
    /// A field's trimmed value; empty if the field is missing.
    pub fn get(&self, name: &str) -> &str {
        self.get_untrimmed(name).trim()
    }

    fn get_untrimmed(&self, name: &str) -> &str {
        self.values.iter().find(|(field, _)| field == name).map_or("", |(_, value)| value)
    }

    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.values.retain(|(field, _)| field != name);
        self.values.push((name.to_owned(), value.to_string()));
    }

    pub fn add_error(&mut self, name: &'static str, message: impl Into<String>) {
        self.errors.push((name, message.into()));
    }

    pub fn is_valid(&self) -> bool {
        self.errors.is_empty()
    }

    /// Whether there are no warnings, or the user has seen these very ones and has gone ahead.
    fn are_warnings_accepted(&self) -> bool {
        self.warnings.is_empty() || self.get(ACCEPTED_FIELD) == self.warnings_digest()
    }

    fn warnings_digest(&self) -> String {
        Digest::of(&self.warnings).to_string()
    }

    /// Returns a required field, and records the error `message` if it is empty.
    pub fn require(&mut self, name: &'static str, message: &str) -> String {
        if self.get(name).is_empty() {
            self.add_error(name, message);
        }
        self.get(name).to_owned()
    }

    /// Parses a field; `None` if it is empty or invalid.
    pub fn parse<T: FromStr<Err: Display>>(&mut self, name: &'static str) -> Option<T> {
        let text = self.get(name).to_owned();
        let parsed = (!text.is_empty()).then(|| text.parse::<T>())?;
        parsed.map_err(|error| self.add_error(name, error.to_string())).ok()
    }

    /// Parses an integer within these bounds. Returns `default` if the field is empty or invalid.
    pub fn number(&mut self, name: &'static str, bounds: RangeInclusive<i64>, default: i64) -> i64 {
        match self.get(name) {
            "" => default,
            text => match text.parse() {
                Ok(number) if bounds.contains(&number) => number,
                _ => {
                    let (min, max) = bounds.into_inner();
                    let message = format!("`{text}` is not a whole number from {min} to {max}");
                    self.add_error(name, message);
                    default
                }
            },
        }
    }

    fn error_for(&self, name: &str) -> Option<String> {
        let messages: Vec<&str> = self
            .errors
            .iter()
            .filter(|(field, _)| *field == name)
            .map(|(_, message)| message.as_str())
            .collect();
        (!messages.is_empty()).then(|| messages.join("; "))
    }
}

/// A text input of a form.
#[derive(Debug, Clone, Copy, Default)]
pub struct TextField<'a> {
    pub name: &'a str,
    pub label: &'a str,
    pub hint: &'a str,
    /// The number of visible lines, for a multi-line input.
    pub rows: Option<u8>,
    /// Suggested values. The user may type any other value.
    pub choices: &'a [String],
}

impl TextField<'_> {
    pub fn render(self, values: &FormValues) -> Markup {
        let TextField { name, label, hint, rows, choices } = self;
        let error = values.error_for(name);
        let note_id = format!("{name}-note");
        let list_id = format!("{name}-list");
        let described_by = (error.is_some() || !hint.is_empty()).then_some(&note_id);
        let invalid = error.is_some().then_some("true");

        html! {
            div.field {
                label for=(name) { (label) }
                @if let Some(rows) = rows {
                    textarea id=(name) name=(name) rows=(rows)
                        aria-invalid=[invalid] aria-describedby=[described_by]
                    {
                        "\n" (values.get_untrimmed(name))
                    }
                } @else {
                    input id=(name) name=(name) value=(values.get(name))
                        list=[(!choices.is_empty()).then_some(&list_id)]
                        autocomplete="off" aria-invalid=[invalid] aria-describedby=[described_by];
                }
                @if !choices.is_empty() {
                    datalist id=(list_id) { @for choice in choices { option value=(choice) {} } }
                }
                @if described_by.is_some() {
                    p.note id=(note_id) {
                        @if let Some(error) = &error { strong.wrong { (error) } " " }
                        (hint)
                    }
                }
            }
        }
    }
}

/// The kind of object that a form creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FormKind {
    Job,
    Pool,
    Schedule,
}

impl FormKind {
    fn parse(name: &str) -> Option<FormKind> {
        Some(match name {
            "job" => FormKind::Job,
            "pool" => FormKind::Pool,
            "schedule" => FormKind::Schedule,
            _ => return None,
        })
    }

    fn title(self) -> &'static str {
        match self {
            FormKind::Job => "New job",
            FormKind::Pool => "New pool",
            FormKind::Schedule => "New schedule",
        }
    }

    /// Returns the form's initial values.
    fn initial_values(self, request: &PageRequest, address: &PageUrl) -> FormValues {
        match self {
            FormKind::Job => job::initial_values(request, address),
            FormKind::Pool => pool::initial_values(),
            FormKind::Schedule => job::with_default_pool(request),
        }
    }

    fn fields(self, request: &PageRequest, values: &FormValues) -> Markup {
        match self {
            FormKind::Job => job::fields(request, values),
            FormKind::Pool => pool::fields(request, values),
            FormKind::Schedule => schedule::fields(request, values),
        }
    }

    /// The CLI command that is equivalent to the valid part of the input.
    fn command(self, request: &PageRequest, values: &mut FormValues) -> String {
        match self {
            FormKind::Job => job::FilledForm::read(request, values).command(),
            FormKind::Pool => pool::command(values),
            FormKind::Schedule => schedule::command(values, (request.console.api.clock)()),
        }
    }

    /// Creates the object and returns the URL of its page; `None` if the input is invalid, or
    /// if it has warnings that the user has not accepted.
    async fn create(
        self,
        request: &PageRequest,
        values: &mut FormValues,
    ) -> Result<Option<String>, Error> {
        match self {
            FormKind::Job => job::create(request, values).await,
            FormKind::Pool => pool::create(request, values).await,
            FormKind::Schedule => schedule::create(request, values).await,
        }
    }
}

/// Renders the form `name`; `None` if there is no such form.
pub fn page(request: &PageRequest, address: &PageUrl, name: &str) -> Option<HtmlPage> {
    let kind = FormKind::parse(name)?;
    let mut values = kind.initial_values(request, address);

    // A form that was not filled in yet shows no errors.
    let command = kind.command(request, &mut values.clone());
    values.errors.retain(|(name, _)| name.is_empty());
    Some(render_form(request, kind, &values, &command))
}

fn render_form(
    request: &PageRequest,
    kind: FormKind,
    values: &FormValues,
    command: &str,
) -> HtmlPage {
    let has_warnings = values.is_valid() && !values.warnings.is_empty();
    let html = html! {
        h1 { (kind.title()) }
        @if !request.may_add() { p.warning { "You are signed in with read-only access." } }
        @else {
            @if let Some(message) = values.error_for("") { p.warning role="alert" { (message) } }
            @if has_warnings {
                div role="alert" tabindex="-1" {
                    @for warning in &values.warnings { (format::warning(warning)) }
                }
            }
            form.fields method="post" action=(request.http.uri().path()) {
                (kind.fields(request, values))
                div.head {
                    @if has_warnings {
                        button.main name=(ACCEPTED_FIELD) value=(values.warnings_digest()) {
                            "Create anyway"
                        }
                    } @else {
                        button.main { "Create" }
                    }
                    button name="look" value="command" data-look { "Show the command" }
                }
                div #as-command {
                    h2 { "Equivalent command" }
                    pre tabindex="0" { (command) }
                    button type="button" data-copy=(command) { "Copy" }
                    @if kind == FormKind::Job {
                        p.note {
                            "Tasks that are created with this form start in an empty folder. If \
                             you run the command in a terminal, its tasks may use your current \
                             folder and environment instead."
                        }
                    }
                }
            }
        }
    };
    HtmlPage::new(kind.title(), vec![("form", html)])
}

/// Handles a submitted form.
pub async fn submit(request: PageRequest, form: web::Form<Vec<(String, String)>>) -> HttpResponse {
    let address = PageUrl::from_request(&request.http);
    let kind = match &address.parts[..] {
        [first, name] if first == "new" => FormKind::parse(name),
        _ => None,
    };
    let Some(kind) = kind else {
        return layout::respond(&request, HttpResponse::NotFound(), &layout::not_found_page());
    };

    let mut values = FormValues { values: form.into_inner(), ..FormValues::default() };
    let is_preview = !values.get("look").is_empty();
    let is_allowed = is_same_origin(&request.http) && request.may_add();
    let created = if is_preview {
        Ok(None)
    } else if is_allowed {
        let agent = request.visitor.caller.agent.clone();
        audit::on_behalf_of(agent, kind.create(&request, &mut values)).await
    } else {
        Err(Code::InsufficientAccountPermissions.into())
    };

    match created {
        Ok(Some(location)) => {
            return with_security_headers(HttpResponse::SeeOther())
                .insert_header((header::LOCATION, location))
                .finish();
        }
        Ok(None) => {}
        Err(error) => values.add_error(field_for_error(&error), failure_text(&error)),
    }

    let error_count = values.errors.len();
    let warning_count = values.warnings.len();
    let command = kind.command(&request, &mut values);
    values.warnings.truncate(warning_count);
    if !is_preview {
        values.errors.truncate(error_count);
    }

    layout::respond(&request, HttpResponse::Ok(), &render_form(&request, kind, &values, &command))
}

/// Returns the form field beside which an API error is shown.
fn field_for_error(error: &Error) -> &'static str {
    let property = error
        .values
        .iter()
        .find(|(name, _)| name == "PropertyName")
        .map(|(_, value)| value.as_str());

    match (error.code, property) {
        (
            Code::JobExists
            | Code::PoolExists
            | Code::JobScheduleExists
            | Code::JobWithSameIdExists,
            _,
        )
        | (_, Some("id")) => "id",
        (Code::InvalidApplicationPackageReferences, _) => packages::FIELD,
        _ => "",
    }
}
