//! Forms that create jobs, pools and schedules. Each form has a URL, works without JavaScript, and
//! shows the equivalent CLI command.
//!
//! ```text
//! GET  ─► the form, empty or prefilled from an existing object
//! POST ─► read ─► invalid: the form again, with the input and its errors
//!             └─► valid: create the object as the CLI would, and redirect to its page
//! ```

mod copy;
mod job;
pub mod new_job;
mod pool;
mod schedule;

use super::actions::is_from_here;
use super::address::Address;
use super::layout::{self, Page};
use super::{PageRequest, guarded};
use actix_web::http::header;
use actix_web::{HttpResponse, web};
pub use copy::copy_of;
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::audit;
use maud::{Markup, html};
use std::fmt::Display;
use std::str::FromStr;

/// The values that a user typed into a form, and the errors in them.
#[derive(Debug, Clone, Default)]
pub struct Typed {
    values: Vec<(String, String)>,
    /// Errors by field name. An error with an empty name concerns the whole form.
    wrong: Vec<(&'static str, String)>,
}

impl Typed {
    /// A field's trimmed value; empty if the field is missing.
    pub fn get(&self, name: &str) -> &str {
        self.values.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value.trim())
    }

    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.values.retain(|(known, _)| known != name);
        self.values.push((name.to_owned(), value.to_string()));
    }

    pub fn refuse(&mut self, name: &'static str, why: impl Into<String>) {
        self.wrong.push((name, why.into()));
    }

    pub fn is_good(&self) -> bool {
        self.wrong.is_empty()
    }

    /// Returns a required field, and records the error `why` if it is empty.
    pub fn needed(&mut self, name: &'static str, why: &str) -> String {
        if self.get(name).is_empty() {
            self.refuse(name, why);
        }
        self.get(name).to_owned()
    }

    /// Parses a field; `None` if it is empty or invalid.
    pub fn read<T: FromStr<Err: Display>>(&mut self, name: &'static str) -> Option<T> {
        let text = self.get(name).to_owned();
        let read = (!text.is_empty()).then(|| text.parse::<T>())?;
        read.map_err(|error| self.refuse(name, error.to_string())).ok()
    }

    /// Parses an integer within these bounds. Returns `usual` if the field is empty or invalid.
    pub fn number(&mut self, name: &'static str, (least, most): (i64, i64), usual: i64) -> i64 {
        match self.get(name) {
            "" => usual,
            text => match text.parse() {
                Ok(number) if (least..=most).contains(&number) => number,
                _ => {
                    let why = format!("`{text}` is no whole number from {least} to {most}");
                    self.refuse(name, why);
                    usual
                }
            },
        }
    }

    fn why(&self, name: &str) -> Option<String> {
        let all: Vec<&str> = self
            .wrong
            .iter()
            .filter(|(known, _)| *known == name)
            .map(|(_, why)| why.as_str())
            .collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// A text input of a form.
#[derive(Debug, Clone, Copy, Default)]
pub struct Field<'a> {
    pub name: &'a str,
    pub label: &'a str,
    pub hint: &'a str,
    /// The number of visible lines, for a multi-line input.
    pub rows: Option<u8>,
    /// Suggested values. The user may type any other value.
    pub choices: &'a [String],
}

impl Field<'_> {
    pub fn shown(self, typed: &Typed) -> Markup {
        let Field { name, label, hint, rows, choices } = self;
        let why = typed.why(name);
        let note = format!("{name}-note");
        let list = format!("{name}-list");
        let about = (why.is_some() || !hint.is_empty()).then_some(&note);
        let invalid = why.is_some().then_some("true");

        html! {
            div.field {
                label for=(name) { (label) }
                @if let Some(rows) = rows {
                    textarea id=(name) name=(name) rows=(rows) aria-invalid=[invalid] aria-describedby=[about] { "\n" (typed.get(name)) }
                } @else {
                    input id=(name) name=(name) value=(typed.get(name)) list=[(!choices.is_empty()).then_some(&list)]
                        autocomplete="off" aria-invalid=[invalid] aria-describedby=[about];
                }
                @if !choices.is_empty() { datalist id=(list) { @for choice in choices { option value=(choice) {} } } }
                @if about.is_some() {
                    p.note id=(note) { @if let Some(why) = &why { strong.wrong { (why) } " " } (hint) }
                }
            }
        }
    }
}

/// The kind of object that a form creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Job,
    Pool,
    Schedule,
}

impl Kind {
    fn of(name: &str) -> Option<Kind> {
        Some(match name {
            "job" => Kind::Job,
            "pool" => Kind::Pool,
            "schedule" => Kind::Schedule,
            _ => return None,
        })
    }

    fn title(self) -> &'static str {
        match self {
            Kind::Job => "New job",
            Kind::Pool => "New pool",
            Kind::Schedule => "New schedule",
        }
    }

    /// Returns the form's initial values.
    fn begin(self, ask: &PageRequest, address: &Address) -> Typed {
        match self {
            Kind::Job => job::begin(ask, address),
            Kind::Pool => pool::begin(),
            Kind::Schedule => Typed::default(),
        }
    }

    fn fields(self, ask: &PageRequest, typed: &Typed) -> Markup {
        match self {
            Kind::Job => job::fields(ask, typed),
            Kind::Pool => pool::fields(typed),
            Kind::Schedule => schedule::fields(ask, typed),
        }
    }

    /// The CLI command that is equivalent to the valid part of the input.
    fn command(self, ask: &PageRequest, typed: &mut Typed) -> String {
        match self {
            Kind::Job => {
                let mut job = job::read(typed);
                job::expand(ask, typed, &mut job);
                job.command()
            }
            Kind::Pool => pool::command(typed),
            Kind::Schedule => schedule::command(typed, (ask.console.api.clock)()),
        }
    }

    /// Creates the object and returns the URL of its page; `None` if the input is invalid.
    async fn make(self, ask: &PageRequest, typed: &mut Typed) -> Result<Option<String>, Error> {
        match self {
            Kind::Job => job::make(ask, typed).await,
            Kind::Pool => pool::make(ask, typed).await,
            Kind::Schedule => schedule::make(ask, typed).await,
        }
    }
}

/// Renders the form `name`; `None` if there is no such form.
pub fn page(ask: &PageRequest, address: &Address, name: &str) -> Option<Page> {
    let kind = Kind::of(name)?;
    let mut typed = kind.begin(ask, address);

    // A form that was not filled in yet shows no errors.
    let command = kind.command(ask, &mut typed.clone());
    typed.wrong.retain(|(name, _)| name.is_empty());
    Some(shown(ask, kind, &typed, &command))
}

fn shown(ask: &PageRequest, kind: Kind, typed: &Typed, command: &str) -> Page {
    let html = html! {
        h1 { (kind.title()) }
        @if !ask.may_add() { p.warning { "You are signed in to look only." } }
        @else {
            @if let Some(why) = typed.why("") { p.warning role="alert" { (why) } }
            form.fields method="post" action=(ask.request.uri().path()) {
                (kind.fields(ask, typed))
                div.head {
                    button.main { "Create" }
                    button name="look" value="command" data-look { "Show the command" }
                }
                div #as-command {
                    h2 { "The same as a command" }
                    pre tabindex="0" { (command) }
                    button type="button" data-copy=(command) { "Copy" }
                    @if kind == Kind::Job { p.note { "The form's tasks start in an empty folder. From a terminal, the command may use your current folder and environment." } }
                }
            }
        }
    };
    Page::new(kind.title(), vec![("form", html)])
}

/// Handles a submitted form.
pub async fn take(ask: PageRequest, form: web::Form<Vec<(String, String)>>) -> HttpResponse {
    let address = Address::of(&ask.request);
    let kind = match &address.parts[..] {
        [first, name] if first == "new" => Kind::of(name),
        _ => None,
    };
    let Some(kind) = kind else {
        return layout::answer(&ask, HttpResponse::NotFound(), &layout::missing());
    };

    let mut typed = Typed { values: form.into_inner(), wrong: Vec::new() };
    let only_looks = !typed.get("look").is_empty();
    let made = match is_from_here(&ask.request) && ask.may_add() {
        _ if only_looks => Ok(None),
        true => {
            audit::on_behalf(ask.visitor.caller.agent.clone(), kind.make(&ask, &mut typed)).await
        }
        false => Err(Code::InsufficientAccountPermissions.into()),
    };

    match made {
        Ok(Some(to)) => {
            return guarded(HttpResponse::SeeOther())
                .insert_header((header::LOCATION, to))
                .finish();
        }
        Ok(None) => {}
        Err(error) => typed.refuse(field_of(&error), error.text()),
    }

    let before = typed.wrong.len();
    let command = kind.command(&ask, &mut typed);
    if !only_looks {
        typed.wrong.truncate(before);
    }

    layout::answer(&ask, HttpResponse::Ok(), &shown(&ask, kind, &typed, &command))
}

/// Returns the form field beside which an API error is shown.
fn field_of(error: &Error) -> &'static str {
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
        _ => "",
    }
}
