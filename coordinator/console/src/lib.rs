//! The web console, served under `/lote/ui` on the Batch port.
//!
//! ```text
//! GET  ─► cookie (sign_in) ─► a page's sections (jobs, job, task, …) ─► a document (layout)
//!                                                                    └► or a stream of the sections that change (live)
//! POST ─► cookie, Origin ─► actions ─► operations of the Azure Batch API
//! ```
//! Each view has a URL, and each page is complete without JavaScript. The script only adds live
//! updates, draws maps and follows logs. The templates escape all text that comes from users and
//! tasks.

mod actions;
mod address;
mod attention;
mod chosen;
mod deletion;
mod files;
mod find;
mod forms;
mod help;
mod inputs;
mod job;
mod job_facts;
mod job_failures;
mod job_needs;
mod job_overview;
mod job_tasks;
mod jobs;
mod layout;
mod live;
mod machines;
mod map;
mod nodes;
mod operate;
mod pools;
mod results;
mod retry;
mod runs;
mod schedules;
mod sign_in;
mod specs;
mod storage;
mod stuck;
mod sweep;
mod task;
mod timeline;
mod upload;
mod usage;
mod waiting;
mod words;

use actix_web::error::InternalError;
use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::{FromRequest, HttpRequest, HttpResponse, HttpResponseBuilder, dev, web};
use address::Address;
use futures::future::LocalBoxFuture;
use layout::Page;
use live::Live;
use lote_coordinator::api::batch::access::{self, AccessProperties};
use lote_coordinator::api::batch::call::Query;
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::response::{Answer, Body};
use lote_coordinator::api::batch::{self, BatchApi, Caller, For, Pages};
use lote_coordinator::api::blob::BlobApi;
use lote_coordinator::api::console_tokens::ROOT;
use lote_coordinator::api::native::status::StatusSources;
use lote_coordinator::auth::blob::is_closed_to;
use lote_coordinator::auth::rights::{Right, Thing};
use lote_coordinator::data::container_rights;
use lote_coordinator::service::{Configure, ConsoleSources};
use lote_core::state::access::Rights;
use map::{DrawingCache, Strips};
use serde_json::Value;
use sign_in::Visitor;
use std::sync::Arc;

/// Route pattern for all other paths under `ROOT`.
const PAGES: &str = "/lote/ui{path:.*}";

/// Shared data of the console's pages; cheap to clone.
#[derive(Clone)]
struct Console {
    api: BatchApi,
    watch: StatusSources,
    blobs: BlobApi,
    /// Base URL of the Blob interface, without an account name.
    blob_url: Arc<str>,
    live: Live,
    kept: Arc<DrawingCache>,
    strips: Arc<Strips>,
    inputs: Arc<inputs::InputCache>,
    made: Arc<results::sheet::ResultsCache>,
    past: Arc<usage::PastUsageCache>,
}

/// Starts the console, and returns what registers its pages. Pass this function to
/// `Coordinator::start_with_console`.
pub fn routes(sources: ConsoleSources) -> Arc<Configure> {
    let console = Console {
        live: Live::start(&sources.batch.engine),
        api: sources.batch,
        watch: sources.status,
        blobs: sources.blobs,
        blob_url: sources.blob_url.into(),
        kept: Arc::default(),
        strips: Arc::default(),
        inputs: Arc::default(),
        made: Arc::default(),
        past: Arc::default(),
    };
    Arc::new(move |config| register(config, console.clone()))
}

fn register(config: &mut web::ServiceConfig, console: Console) {
    config
        .app_data(web::Data::new(console))
        .page(For::May(Right::Add), Method::POST, "/lote/console", sign_in::make_link)
        .configure(help::service)
        .route("/lote/ui/in", web::get().to(sign_in::enter))
        .route("/lote/ui/out", web::post().to(sign_in::leave))
        .route("/lote/ui/do", web::post().to(actions::act))
        .route("/lote/ui/assets/{name}", web::get().to(layout::asset))
        .route("/lote/ui/map/{job}", web::get().to(map::grid))
        .route("/lote/ui/map/{job}/{number}", web::get().to(map::task))
        .route("/lote/ui/map/{job}/name/{task}", web::get().to(inputs::serve))
        .route("/lote/ui/file/{job}/{task}/{path:.*}", web::get().to(files::of_task))
        .route("/lote/ui/node-file/{pool}/{node}/{path:.*}", web::get().to(files::of_node))
        .route("/lote/ui/blob/{container}/{path:.*}", web::get().to(files::blob))
        .route("/lote/ui/blob/{container}/{path:.*}", web::put().to(upload::take))
        .route("/lote/ui/zip/{job}", web::get().to(results::zip::of_job))
        .route(PAGES, web::post().to(forms::take))
        .route(PAGES, web::get().to(show));
}

/// A request from a signed-in visitor.
#[derive(Clone)]
struct PageRequest {
    console: Console,
    request: HttpRequest,
    visitor: Visitor,
}

/// A visitor who is not signed in gets the page that explains how to sign in.
impl FromRequest for PageRequest {
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, Result<PageRequest, actix_web::Error>>;

    fn from_request(request: &HttpRequest, _: &mut dev::Payload) -> Self::Future {
        let request = request.clone();
        Box::pin(async move {
            let stranger = || {
                let page = layout::strangers_page(sign_in::way_back(&request));
                InternalError::from_response("not signed in", page)
            };

            let console =
                request.app_data::<web::Data<Console>>().map(|console| Console::clone(console));
            let console = console.ok_or_else(stranger)?;
            let visitor = sign_in::visitor(&request, &console.api).await.ok_or_else(stranger)?;
            Ok(PageRequest { console, request, visitor })
        })
    }
}

impl PageRequest {
    /// App data that another part of the service registered on the same server.
    fn part<T: 'static>(&self) -> Option<web::Data<T>> {
        self.request.app_data::<web::Data<T>>().cloned()
    }

    /// Whether an open page is requesting its stream of live updates.
    fn follows(&self) -> bool {
        let wanted = self.request.headers().get(header::ACCEPT);
        wanted
            .is_some_and(|accept: &HeaderValue| accept.as_bytes().starts_with(b"text/event-stream"))
    }

    /// Requires a key holder, for actions that the APIs refuse to access tokens.
    fn needs_key(&self) -> Result<(), Error> {
        let refused = || Code::InsufficientAccountPermissions.into();
        self.visitor.caller.holds_key.then_some(()).ok_or_else(refused)
    }

    /// Checks that the visitor has `right` on a job.
    fn check(&self, right: Right, job: &str) -> Result<(), Error> {
        let caller = &self.visitor.caller;
        let (who, subject) = self.console.api.engine.read(|cluster| {
            (caller.who(cluster), AccessProperties::of_job(cluster, caller.account, job))
        });
        access::check_found(&who, right, Thing::Job(job), subject).map(drop)
    }

    /// Whether the visitor has `right` on a container. Other users' containers are treated as
    /// nonexistent.
    fn has_container(&self, right: Right, container: &str) -> bool {
        let Caller { account, person, rights, .. } = &self.visitor.caller;
        let engine = &self.console.api.engine;
        !is_closed_to(rights, container)
            && person.as_ref().is_none_or(|person| {
                container_rights::has_right(engine, *account, container, right, person)
            })
    }

    /// Returns a copy of this request with `may_act` restricted for the given page: users may
    /// change only their own jobs and containers.
    fn at(&self, address: &Address, parts: &[&str]) -> PageRequest {
        let mut ask = self.clone();
        ask.visitor.may_act &= match (&self.visitor.caller.person, parts) {
            (_, ["jobs", job, ..]) => self.check(Right::Change, job).is_ok(),
            (_, ["schedules", id]) => self.may_change_schedule(id),
            (None, _) => true,
            (_, ["storage"]) => match address.get("container") {
                "" => true,
                container => self.has_container(Right::Change, container),
            },
            _ => false,
        };
        ask
    }

    fn may_change_schedule(&self, id: &str) -> bool {
        let caller = &self.visitor.caller;
        self.console.api.engine.read(|cluster| {
            let subject = AccessProperties::of_schedule(cluster, caller.account, id);
            access::check_found(&caller.who(cluster), Right::Change, Thing::Schedule(id), subject)
                .is_ok()
        })
    }

    /// Returns a copy of this request with `may_act` set for one job, on a page that shows several.
    fn for_job(&self, job: &str) -> PageRequest {
        let mut ask = self.clone();
        ask.visitor.may_act = self.may_add() && self.check(Right::Change, job).is_ok();
        ask
    }

    /// Whether this visitor may create things, such as jobs.
    fn may_add(&self) -> bool {
        self.visitor.caller.rights != Rights::Read
    }

    /// Whether this visitor is a cluster operator.
    fn is_operator(&self) -> bool {
        let caller = &self.visitor.caller;
        caller.holds_key
            && self.console.api.engine.read(|cluster| cluster.operator()) == Some(caller.account)
    }

    /// Performs a Batch operation as the visitor.
    async fn perform(
        &self,
        operation: Operation,
        names: &[&str],
        body: &Value,
    ) -> Result<Value, Error> {
        let answer = self
            .perform_with(operation, names, body, (Query::default(), &HeaderMap::new()))
            .await?;
        match answer.body {
            Body::Json(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
            _ => Ok(Value::Null),
        }
    }

    async fn perform_with(
        &self,
        operation: Operation,
        names: &[&str],
        body: &Value,
        with: (Query, &HeaderMap),
    ) -> Result<Answer, Error> {
        let caller: &Caller = &self.visitor.caller;
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        batch::perform(&self.request, &self.console.api, caller, operation, names, body, with).await
    }
}

/// Adds the security headers that keep untrusted text from running as content in the browser.
fn guarded(mut answer: HttpResponseBuilder) -> HttpResponseBuilder {
    const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src \
                          'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
                          frame-ancestors 'none'";
    answer
        .insert_header((header::CONTENT_SECURITY_POLICY, POLICY))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .insert_header((header::REFERRER_POLICY, "same-origin"))
        .insert_header((header::CACHE_CONTROL, "no-store"));
    answer
}

async fn show(ask: PageRequest) -> HttpResponse {
    if ask.follows() {
        return live::follow(ask);
    }
    match page(&ask).await {
        Some(page) => layout::answer(&ask, HttpResponse::Ok(), &page),
        None => layout::answer(&ask, HttpResponse::NotFound(), &layout::missing()),
    }
}

/// Renders the page for the request's address; `None` if there is no such page.
async fn page(ask: &PageRequest) -> Option<Page> {
    let address = Address::of(&ask.request);
    let parts: Vec<&str> = address.parts.iter().map(String::as_str).collect();
    let ask = &ask.at(&address, &parts);

    match parts[..] {
        [] => Some(jobs::page(ask, &address).await),
        ["jobs", job] => job::page(ask, &address, job).await,
        ["jobs", job, task] => task::page(ask, &address, job, task).await,
        ["schedules"] => Some(schedules::page(ask).await),
        ["schedules", id] => schedules::one(ask, id).await,
        ["new", what] => forms::page(ask, &address, what),
        // `silent` is the page's old name, kept for saved links.
        ["stuck" | "silent"] => Some(stuck::page(ask, &address).await),
        ["nodes"] => Some(nodes::page(ask, &address).await),
        ["nodes", pool, node] => nodes::one(ask, pool, node).await,
        ["pools"] => Some(pools::page(ask)),
        ["pools", pool] => pools::one(ask, pool).await,
        ["timeline"] => timeline::page(ask, &address).await,
        ["usage"] => Some(usage::page(ask, &address).await),
        ["storage"] => Some(storage::page(ask, &address).await),
        ["cluster"] => Some(machines::page(ask).await),
        ["find"] => Some(find::page(ask, &address).await),
        _ => None,
    }
}
