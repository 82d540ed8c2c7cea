//! The web console, served under `/lote/ui` on the Batch port.
//!
//! ```text
//! GET  ─► cookie (sign_in) ─► a page's sections ─┬─► a document (layout)
//!                             (jobs, task, …)    └─► or a stream of the changed sections (live)
//! POST ─► cookie, Origin ─► button_actions ─► the steps and routes of the commands
//! ```
//! Each view has a URL, and each page is complete without JavaScript. The script only adds live
//! updates, draws maps and follows logs. The templates escape all text that comes from users and
//! tasks.

mod button_actions;
mod capacity;
mod cluster;
mod file_storage;
mod format;
mod forms;
mod job_control;
mod job_status;
mod layout;
mod live_updates;
mod manual_pages;
mod page_url;
mod sign_in;
mod task_details;

use self::capacity::{nodes, pools, timeline, usage};
use self::cluster::cluster_page;
use self::file_storage::{applications, package_contents, results, storage, upload};
use self::job_control::schedules;
use self::job_status::{job, job_charts, jobs, search, stored_job_cache};
use self::task_details::{last_lines, stuck_tasks, task, task_attempts, task_files, task_inputs};

use actix_web::error::InternalError;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::{FromRequest, HttpRequest, HttpResponse, HttpResponseBuilder, dev, web};
use futures::future::LocalBoxFuture;
use job_status::job_charts::{DrawingCache, StripCache};
use layout::HtmlPage;
use live_updates::LiveUpdates;
use lote_api::routes;
use lote_coordinator::api::batch::access::{self, AccessProperties};
use lote_coordinator::api::batch::http_response::{BatchResponse, BatchResponseBody};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::request_context::Query;
use lote_coordinator::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use lote_coordinator::api::blob::BlobApi;
use lote_coordinator::api::console_tokens::ROOT;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::TableRoutes;
use lote_coordinator::api::native::cluster::health;
use lote_coordinator::api::native::cluster::status::StatusSources;
use lote_coordinator::auth::blob::is_closed_to;
use lote_coordinator::auth::rights::{ResourceRef, Right};
use lote_coordinator::chunks::container_rights;
use lote_coordinator::service::{ConfigureRoutes, ConsoleSources};
use lote_core::state::accounts::access_tokens::Rights;
use page_url::PageUrl;
use serde_json::Value;
use sign_in::SignedInUser;
use std::sync::Arc;
use std::time::Duration;

/// Route pattern for all other paths under `ROOT`.
const CATCH_ALL_ROUTE: &str = "/lote/ui{path:.*}";

/// Longer than the Machines page takes to find out which coordinators answer.
const PATIENCE_WITHOUT_MAJORITY: Duration = Duration::from_secs(6);

/// Shared data of the console's pages; cheap to clone.
#[derive(Clone)]
struct Console {
    api: BatchApi,
    status: StatusSources,
    blobs: BlobApi,
    /// Base URL of the Blob interface, without an account name.
    blob_url: Arc<str>,
    live: LiveUpdates,
    drawings: Arc<DrawingCache>,
    strips: Arc<StripCache>,
    former_tasks: Arc<task_details::shown_tasks::FormerTaskCache>,
    inputs: Arc<task_inputs::InputCache>,
    results: Arc<results::gallery::ResultsCache>,
    folder_results: Arc<results::gallery::FolderCache>,
    last_lines: Arc<last_lines::LastLineCache>,
    past_usage: Arc<usage::PastUsageCache>,
    package_contents: Arc<package_contents::ContentsCache>,
    stored_job_warnings: Arc<stored_job_cache::StoredJobCache>,
    pipelines: Arc<stored_job_cache::StoredJobCache>,
}

/// Starts the console, and returns what registers its pages. Pass this function to
/// `Coordinator::start_with_console`.
pub fn routes(sources: ConsoleSources) -> Arc<ConfigureRoutes> {
    let console = Console {
        live: LiveUpdates::start(&sources.batch.engine),
        api: sources.batch,
        status: sources.status,
        blobs: sources.blobs,
        blob_url: sources.blob_url.into(),
        drawings: Arc::default(),
        strips: Arc::default(),
        former_tasks: Arc::default(),
        inputs: Arc::default(),
        results: Arc::default(),
        folder_results: Arc::default(),
        last_lines: Arc::default(),
        past_usage: Arc::default(),
        package_contents: Arc::default(),
        stored_job_warnings: Arc::default(),
        pipelines: Arc::default(),
    };
    Arc::new(move |config| register(config, console.clone()))
}

fn register(config: &mut web::ServiceConfig, console: Console) {
    config
        .app_data(web::Data::new(console))
        .serve(routes::CREATE_CONSOLE_LINK, RouteAccess::May(Right::Add), sign_in::create_link)
        .configure(manual_pages::service)
        .route("/lote/ui/in", web::get().to(sign_in::handle_sign_in))
        .route("/lote/ui/out", web::post().to(sign_in::handle_sign_out))
        .route("/lote/ui/do", web::post().to(button_actions::handle_action))
        .route("/lote/ui/assets/{name}", web::get().to(layout::asset))
        .route("/lote/ui/map/{job}", web::get().to(job_charts::serve_grid))
        .route("/lote/ui/map/{job}/{number}", web::get().to(job_charts::redirect_to_task))
        .route("/lote/ui/map/{job}/name/{task}", web::get().to(task_inputs::serve))
        .route("/lote/ui/file/{job}/{task}/{path:.*}", web::get().to(task_files::serve_task_file))
        .route(
            "/lote/ui/node-file/{pool}/{node}/{path:.*}",
            web::get().to(task_files::serve_node_file),
        )
        .route("/lote/ui/blob/{container}/{path:.*}", web::get().to(task_files::serve_blob))
        .route("/lote/ui/blob/{container}/{path:.*}", web::put().to(upload::receive))
        .route("/lote/ui/package/{id}/{version}", web::put().to(upload::receive_package))
        .route(
            "/lote/ui/attempt/{job}/{task}/{number}/{name}",
            web::get().to(task_attempts::serve_log),
        )
        .route("/lote/ui/folder/{job}/{path:.*}", web::get().to(task_files::serve_folder_file))
        .route("/lote/ui/zip/{job}", web::get().to(results::zip::serve))
        .route("/lote/ui/storage-zip/{container}", web::get().to(results::stored_folder_zip::serve))
        .route(CATCH_ALL_ROUTE, web::post().to(forms::submit))
        .route(CATCH_ALL_ROUTE, web::get().to(serve_page));
}

/// A request from a signed-in visitor.
#[derive(Clone)]
struct PageRequest {
    console: Console,
    http: HttpRequest,
    visitor: SignedInUser,
}

/// A visitor who is not signed in gets the page that explains how to sign in.
impl FromRequest for PageRequest {
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, Result<PageRequest, actix_web::Error>>;

    fn from_request(request: &HttpRequest, _: &mut dev::Payload) -> Self::Future {
        let request = request.clone();
        Box::pin(async move {
            let not_signed_in = || {
                let page = layout::sign_in_page(sign_in::return_cookie(&request), None);
                InternalError::from_response("not signed in", page)
            };

            let console =
                request.app_data::<web::Data<Console>>().map(|console| Console::clone(console));
            let console = console.ok_or_else(not_signed_in)?;
            let visitor =
                sign_in::authenticate(&request, &console.api).await.ok_or_else(not_signed_in)?;
            Ok(PageRequest { console, http: request, visitor })
        })
    }
}

impl PageRequest {
    /// App data that another part of the service registered on the same server.
    fn app_data<T: 'static>(&self) -> Option<web::Data<T>> {
        self.http.app_data::<web::Data<T>>().cloned()
    }

    /// Whether an open page is requesting its stream of live updates.
    fn wants_event_stream(&self) -> bool {
        let accept = self.http.headers().get(header::ACCEPT);
        accept
            .is_some_and(|accept: &HeaderValue| accept.as_bytes().starts_with(b"text/event-stream"))
    }

    /// Whether this coordinator and those that answer it can save changes.
    fn has_majority(&self) -> bool {
        health::has_majority(&self.console.status)
    }

    /// Requires a key holder, for actions that the APIs refuse to access tokens.
    fn require_key(&self) -> Result<(), Error> {
        let refused = || Code::InsufficientAccountPermissions.into();
        self.visitor.caller.holds_key.then_some(()).ok_or_else(refused)
    }

    /// Checks that the visitor has `right` on a job.
    fn check(&self, right: Right, job: &str) -> Result<(), Error> {
        let caller = &self.visitor.caller;
        let (principal, subject) = self.console.api.engine.read(|cluster| {
            (caller.who(cluster), AccessProperties::of_job(cluster, caller.account, job))
        });
        access::check_found(&principal, right, ResourceRef::Job(job), subject).map(drop)
    }

    /// Whether the visitor has `right` on a container. Other users' containers are treated as
    /// nonexistent.
    fn has_container_right(&self, right: Right, container: &str) -> bool {
        let BatchCaller { account, person, rights, .. } = &self.visitor.caller;
        let engine = &self.console.api.engine;
        !is_closed_to(rights, container)
            && person.as_ref().is_none_or(|person| {
                container_rights::has_right(engine, *account, container, right, person)
            })
    }

    /// Returns a copy of this request with `may_act` restricted for the given page: users may
    /// change only their own jobs, applications and containers.
    fn for_page(&self, address: &PageUrl, parts: &[&str]) -> PageRequest {
        let mut request = self.clone();
        request.visitor.may_act &= match (&self.visitor.caller.person, parts) {
            (_, ["jobs", job, ..]) => self.check(Right::Change, job).is_ok(),
            (_, ["schedules", id]) => self.may_change_schedule(id),
            (_, ["applications", id]) => applications::may_change(self, id),
            (None, _) | (_, ["applications"]) => true,
            (_, ["storage"]) => match address.get("container") {
                "" => true,
                container => self.has_container_right(Right::Change, container),
            },
            _ => false,
        };
        request
    }

    fn may_change_schedule(&self, id: &str) -> bool {
        let caller = &self.visitor.caller;
        self.console.api.engine.read(|cluster| {
            let subject = AccessProperties::of_schedule(cluster, caller.account, id);
            access::check_found(
                &caller.who(cluster),
                Right::Change,
                ResourceRef::Schedule(id),
                subject,
            )
            .is_ok()
        })
    }

    /// Returns a copy of this request with `may_act` set for one job, on a page that shows several.
    fn for_job(&self, job: &str) -> PageRequest {
        let mut request = self.clone();
        request.visitor.may_act = self.may_add() && self.check(Right::Change, job).is_ok();
        request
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
        let response = self
            .perform_with(operation, names, body, (Query::default(), &HeaderMap::new()))
            .await?;
        match response.body {
            BatchResponseBody::Json(bytes) => {
                Ok(serde_json::from_slice(&bytes).unwrap_or_default())
            }
            _ => Ok(Value::Null),
        }
    }

    async fn perform_with(
        &self,
        operation: Operation,
        names: &[&str],
        body: &Value,
        query_and_headers: (Query, &HeaderMap),
    ) -> Result<BatchResponse, Error> {
        let caller: &BatchCaller = &self.visitor.caller;
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        batch::perform(
            &self.http,
            &self.console.api,
            caller,
            operation,
            names,
            body,
            query_and_headers,
        )
        .await
    }
}

/// Adds the security headers that keep untrusted text from running as content in the browser.
fn with_security_headers(mut response: HttpResponseBuilder) -> HttpResponseBuilder {
    const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src \
                          'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
                          frame-ancestors 'none'";
    response
        .insert_header((header::CONTENT_SECURITY_POLICY, POLICY))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .insert_header((header::REFERRER_POLICY, "same-origin"))
        .insert_header((header::CACHE_CONTROL, "no-store"));
    response
}

async fn serve_page(request: PageRequest) -> HttpResponse {
    if request.wants_event_stream() {
        return live_updates::stream_updates(request);
    }
    match render_page(&request).await {
        Some(page) => layout::respond(&request, HttpResponse::Ok(), &page),
        None if !request.has_majority() => {
            let response = HttpResponse::ServiceUnavailable();
            layout::respond(&request, response, &layout::unavailable_page())
        }
        None => layout::respond(&request, HttpResponse::NotFound(), &layout::not_found_page()),
    }
}

/// Renders the page for the request's address; `None` if there is no such page, or if it waits in
/// vain for a majority.
async fn render_page(request: &PageRequest) -> Option<HtmlPage> {
    let page = Box::pin(route_to_page(request));
    if request.has_majority() {
        return page.await;
    }
    tokio::time::timeout(PATIENCE_WITHOUT_MAJORITY, page).await.ok()?
}

async fn route_to_page(request: &PageRequest) -> Option<HtmlPage> {
    let address = PageUrl::from_request(&request.http);
    let parts: Vec<&str> = address.parts.iter().map(String::as_str).collect();
    let request = &request.for_page(&address, &parts);

    match parts[..] {
        [] => Some(jobs::page(request, &address).await),
        ["jobs", job] => job::page(request, &address, job).await,
        ["jobs", job, task] => task::page(request, &address, job, task).await,
        ["schedules"] => Some(schedules::page(request).await),
        ["schedules", id] => schedules::detail_page(request, id).await,
        ["new", form_name] => forms::page(request, &address, form_name),
        // `silent` is the page's old name, kept for saved links.
        ["stuck" | "silent"] => Some(stuck_tasks::page(request, &address).await),
        ["nodes"] => Some(nodes::page(request, &address).await),
        ["nodes", pool, node] => nodes::detail_page(request, pool, node).await,
        ["pools"] => Some(pools::page(request)),
        ["pools", pool] => pools::detail_page(request, pool).await,
        ["applications"] => Some(applications::page(request)),
        ["applications", id] => applications::detail_page(request, &address, id).await,
        ["timeline"] => timeline::page(request, &address).await,
        ["usage"] => Some(usage::page(request, &address).await),
        ["storage"] => Some(storage::page(request, &address).await),
        ["cluster"] => Some(cluster_page::page(request).await),
        ["find"] => Some(search::page(request, &address).await),
        _ => None,
    }
}
