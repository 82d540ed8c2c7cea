//! Signing in to the console. Account keys never reach a browser: `lote console` prints a
//! single-use link, and the browser exchanges the link for a cookie. The cookie's token is valid
//! only for the console ([`TokenAudience`]).
//!
//! The link and the cookie both hold access tokens, which are part of the cluster state. So a link
//! works only once, whichever coordinators create and open it, and revoking the token of a console
//! session (a "view") ends that session.

use super::format::error_text;
use super::layout::HtmlPage;
use super::page_url::encode;
use super::{CATCH_ALL_ROUTE, Console, PageRequest, ROOT, layout, with_security_headers};
use actix_web::cookie::{Cookie, SameSite, time};
use actix_web::http::header;
use actix_web::{HttpRequest, HttpResponse, web};
use lote_api::access::accounts::{ConsoleLink, SignInRequest};
use lote_coordinator::api::batch::{self, BatchApi, BatchCaller};
use lote_coordinator::api::console_tokens::{issue, link, revoke};
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::is_secure;
use lote_coordinator::auth::bearer::{Bearer, TokenAudience};
use lote_coordinator::auth::percent_decode;
use lote_core::state::accounts::access_tokens::Rights;
use maud::html;
use serde::Deserialize;

const MINUTE_MS: u64 = 60_000;
/// How long a browser stays signed in.
const SESSION_LIFETIME_MS: u64 = 12 * 60 * MINUTE_MS;
/// How long a read-only session stays signed in. Such sessions are meant for wall displays.
const READ_ONLY_LIFETIME_DAYS: u64 = 90;
const READ_ONLY_LIFETIME_MS: u64 = READ_ONLY_LIFETIME_DAYS * 24 * 60 * MINUTE_MS;

/// Returns the rights of a link created by this caller. A person's console session has that
/// person's rights.
fn link_rights(caller: &BatchCaller, read_only: bool) -> Result<Rights, Error> {
    match (&caller.rights, read_only) {
        (Rights::Person(_), true) => {
            let reason = "only an operator can create a read-only link, because such a link shows \
                 the jobs of all users";
            Err(Error::property("readOnly", "true", reason))
        }
        (Rights::Person(user), false) => Ok(Rights::Person(user.clone())),
        _ if !caller.holds_key => Err(Code::InsufficientAccountPermissions.into()),
        (_, true) => Ok(Rights::Read),
        (_, false) => Ok(Rights::All),
    }
}

/// Handles a signed `POST /lote/console`: returns a link that signs a browser in.
pub(super) async fn create_link(
    caller: BatchCaller,
    request: HttpRequest,
    console: web::Data<Console>,
    batch::SignedJson(body): batch::SignedJson<SignInRequest>,
) -> Result<ConsoleLink, Error> {
    let rights = link_rights(&caller, body.read_only)?;

    let path = link(&console.api, caller.account, rights, MINUTE_MS).await?;
    Ok(ConsoleLink { link: format!("{}{path}", batch::base_url(&request)) })
}

/// Exchanges a link's code for the cookie's token, and invalidates the link. Returns `None` if the
/// link is not valid.
async fn redeem_link(api: &BatchApi, code: &str) -> Result<Option<String>, Error> {
    let now = (api.clock)();
    // Another coordinator may have created the link a moment ago.
    api.engine.linearize().await?;
    let link = api.engine.read(|cluster| Bearer::at(TokenAudience::Link, code, cluster, now));
    let Some(link) = link else { return Ok(None) };

    // If two requests open the same link, only one of them succeeds in revoking it.
    if !revoke(api, link.account, TokenAudience::Link.name(link.number)).await? {
        return Ok(None);
    }

    let lifetime_ms =
        if link.rights == Rights::Read { READ_ONLY_LIFETIME_MS } else { SESSION_LIFETIME_MS };
    issue(api, link.account, TokenAudience::Console, link.rights, lifetime_ms).await.map(Some)
}

/// A signed-in user of the console.
#[derive(Clone)]
pub(super) struct SignedInUser {
    pub caller: BatchCaller,
    pub may_act: bool,
    /// The number of the session's access token.
    token_number: u64,
}

impl SignedInUser {
    pub fn from_cookie(request: &HttpRequest, api: &BatchApi) -> Option<SignedInUser> {
        let cookie = request.cookie(&cookie_name(request))?;
        let now = (api.clock)();
        let Bearer { account, name, number, rights, person, agent, .. } = api
            .engine
            .read(|cluster| Bearer::at(TokenAudience::Console, cookie.value(), cluster, now))?;

        // Only key holders and persons can create links, so a session with all rights comes from a
        // key holder.
        let holds_key = rights == Rights::All;
        let may_act = rights != Rights::Read;
        let caller = BatchCaller { account, name, rights, person, holds_key, agent };
        Some(SignedInUser { caller, may_act, token_number: number })
    }
}

/// Like [`SignedInUser::from_cookie`], but also finds a user who signed in at another coordinator a
/// moment ago.
pub(super) async fn authenticate(request: &HttpRequest, api: &BatchApi) -> Option<SignedInUser> {
    let visitor = SignedInUser::from_cookie(request, api);
    if visitor.is_some() || request.cookie(&cookie_name(request)).is_none() {
        return visitor;
    }

    api.engine.linearize().await.ok()?;
    SignedInUser::from_cookie(request, api)
}

/// Returns the session cookie's name. The name includes the port: browsers send a host's cookies to
/// all of its ports, and each port may belong to a different cluster.
fn cookie_name(request: &HttpRequest) -> String {
    let base = batch::base_url(request);
    let port = base.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    format!("lote-{}", port.unwrap_or(0))
}

fn session_cookie(request: &HttpRequest, value: String) -> Cookie<'static> {
    Cookie::build(cookie_name(request), value)
        .path(ROOT)
        .http_only(true)
        .same_site(SameSite::Strict)
        .secure(is_secure(request))
        .finish()
}

fn return_cookie_name(request: &HttpRequest) -> String {
    format!("{}-back", cookie_name(request))
}

/// Returns a cookie that records the requested page, so that the browser returns to that page after
/// signing in.
pub(super) fn return_cookie(request: &HttpRequest) -> Option<Cookie<'static>> {
    let accepts = request.headers().get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_page = request.match_pattern().as_deref() == Some(CATCH_ALL_ROUTE)
        && accepts.is_some_and(|accepts| accepts.starts_with("text/html"));
    let current_path = request.uri().path_and_query().filter(|_| is_page)?;

    let cookie = Cookie::build(return_cookie_name(request), encode(current_path.as_str()))
        .path(ROOT)
        .http_only(true);
    // With `Lax`, the browser also sends the cookie when it follows an external link, such as one
    // in a terminal.
    Some(
        cookie
            .same_site(SameSite::Lax)
            .secure(is_secure(request))
            .max_age(time::Duration::hours(12))
            .finish(),
    )
}

#[derive(Debug, Deserialize)]
pub(super) struct SignInQuery {
    #[serde(default)]
    code: String,
}

/// Handles a sign-in link. Responds with a forwarding page instead of an HTTP redirect: a browser
/// that arrives from another site does not send the `SameSite=Strict` cookie until one of our own
/// pages starts the navigation.
pub(super) async fn handle_sign_in(
    request: HttpRequest,
    query: web::Query<SignInQuery>,
    console: web::Data<Console>,
) -> HttpResponse {
    let refuse = |reason: &str| layout::sign_in_page(None, Some(reason));
    let token = match redeem_link(&console.api, &query.code).await {
        Ok(Some(token)) => token,
        Ok(None) => return refuse("This link has already been used, or it has expired."),
        Err(error) => return refuse(&error_text(&error)),
    };

    let mut cookie = session_cookie(&request, token);
    cookie.set_max_age(time::Duration::days(READ_ONLY_LIFETIME_DAYS as i64));

    let return_path = request
        .cookie(&return_cookie_name(&request))
        .map(|return_path| percent_decode(return_path.value()));
    // Forward only to console pages, whatever the cookie contains.
    let return_path = return_path.filter(|return_path| {
        return_path.strip_prefix(ROOT).is_some_and(|rest| rest.starts_with(['/', '?']))
    });

    let mut removal = Cookie::build(return_cookie_name(&request), "").path(ROOT).finish();
    removal.make_removal();
    with_security_headers(HttpResponse::Ok())
        .cookie(cookie)
        .cookie(removal)
        .content_type("text/html; charset=utf-8")
        .body(layout::redirect_page(return_path.as_deref().unwrap_or(ROOT)))
}

/// Signs out: revokes the session's token, which also signs out the browser's other tabs.
pub(super) async fn handle_sign_out(
    request: HttpRequest,
    console: web::Data<Console>,
) -> HttpResponse {
    if let Some(visitor) = SignedInUser::from_cookie(&request, &console.api) {
        let name = TokenAudience::Console.name(visitor.token_number);
        if let Err(error) = revoke(&console.api, visitor.caller.account, name.clone()).await {
            let request = PageRequest { console: Console::clone(&console), http: request, visitor };
            let page = still_signed_in_page(&error, &name);
            return layout::respond(&request, HttpResponse::ServiceUnavailable(), &page);
        }
    }

    let mut removal = session_cookie(&request, String::new());
    removal.make_removal();
    with_security_headers(HttpResponse::SeeOther())
        .cookie(removal)
        .insert_header((header::LOCATION, ROOT))
        .finish()
}

/// The browser keeps its cookie, because only with it can the visitor try again.
fn still_signed_in_page(error: &Error, token_name: &str) -> HtmlPage {
    let text = html! {
        h1 { "Signing out failed" }
        p.warning { (error_text(error)) }
        p {
            "You may still be signed in. When the cluster works again, sign out once more, or run "
            code { "lote account token revoke " (token_name) } "."
        }
    };
    HtmlPage::new("Signing out failed", vec![("error", text)])
}
