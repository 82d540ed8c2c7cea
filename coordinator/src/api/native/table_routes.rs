//! Registers handlers for the routes of [`lote_api::routes`], and holds them to the table's types.
//!
//! A handler takes the request's body as its last parameter, and returns the route's answer or an
//! error. Only the call of the handler is generic; the service around it is compiled once.

use super::refuse;
use crate::api::batch::{RouteAccess, SignedJson, register_guarded};
use crate::api::error::Error;
use actix_web::http::{Method, StatusCode};
use actix_web::{FromRequest, Handler, HttpRequest, HttpResponse, dev, web};
use futures::future::LocalBoxFuture;
use lote_api::job_control::submission::Submission;
use lote_api::routes::{ByteStream, Route, RouteBody, RouteDeclaration, RouteMethod, Vouchable};
use serde::Serialize;
use serde_json::Value;
use std::marker::PhantomData;
use std::rc::Rc;

pub trait TableRoutes {
    /// Registers a route's handler, together with the rule for who may call it.
    fn serve<B: RouteBody, A, const N: usize, F, Args, T, E>(
        &mut self,
        route: Route<B, A, N>,
        rule: RouteAccess,
        handler: F,
    ) -> &mut Self
    where
        F: Handler<Args, Output = Result<T, E>>,
        Args: FromRequest + EndsWithBody<B> + 'static,
        T: Answers<A> + 'static,
        E: Into<HttpResponse> + 'static;
}

type PendingResponse = LocalBoxFuture<'static, HttpResponse>;
type UntypedHandler = Rc<dyn Fn(HttpRequest, dev::Payload) -> PendingResponse>;

impl TableRoutes for web::ServiceConfig {
    fn serve<B: RouteBody, A, const N: usize, F, Args, T, E>(
        &mut self,
        route: Route<B, A, N>,
        rule: RouteAccess,
        handler: F,
    ) -> &mut Self
    where
        F: Handler<Args, Output = Result<T, E>>,
        Args: FromRequest + EndsWithBody<B> + 'static,
        T: Answers<A> + 'static,
        E: Into<HttpResponse> + 'static,
    {
        let respond: fn(T) -> HttpResponse = <T as Answers<A>>::into_response;
        register(self, route.declaration, rule, without_types::<F, Args, T, E>(handler, respond));
        self
    }
}

fn without_types<F, Args, T, E>(handler: F, respond: fn(T) -> HttpResponse) -> UntypedHandler
where
    F: Handler<Args, Output = Result<T, E>>,
    Args: FromRequest + 'static,
    T: 'static,
    E: Into<HttpResponse> + 'static,
{
    Rc::new(move |request: HttpRequest, mut payload: dev::Payload| -> PendingResponse {
        let handler = handler.clone();
        Box::pin(async move {
            let arguments = match Args::from_request(&request, &mut payload).await {
                Ok(arguments) => arguments,
                Err(error) => return HttpResponse::from_error(error),
            };
            match Handler::call(&handler, arguments).await {
                Ok(answer) => respond(answer),
                Err(error) => error.into(),
            }
        })
    })
}

fn register(
    config: &mut web::ServiceConfig,
    route: RouteDeclaration,
    rule: RouteAccess,
    handler: UntypedHandler,
) {
    let method = match route.method {
        RouteMethod::Get => Method::GET,
        RouteMethod::Post => Method::POST,
        RouteMethod::Put => Method::PUT,
        RouteMethod::Patch => Method::PATCH,
        RouteMethod::Delete => Method::DELETE,
    };
    let handle =
        move |request: HttpRequest, payload: web::Payload| handler(request, payload.into_inner());
    register_guarded(config, rule, method, route.path, web::to(handle));
}

impl From<Error> for HttpResponse {
    fn from(error: Error) -> HttpResponse {
        refuse(&error)
    }
}

/// What a handler may return on a route whose answer is `A`.
#[diagnostic::on_unimplemented(message = "the route's answer is `{A}`, not `{Self}`")]
pub trait Answers<A> {
    fn into_response(self) -> HttpResponse;
}

impl<A: Serialize> Answers<A> for A {
    fn into_response(self) -> HttpResponse {
        HttpResponse::Ok().json(self)
    }
}

impl Answers<ByteStream> for HttpResponse {
    fn into_response(self) -> HttpResponse {
        self
    }
}

/// An answer `A` that is not sent as plain JSON with the status 200.
pub(in crate::api) struct CustomAnswer<A>(HttpResponse, PhantomData<A>);

impl<A> Answers<A> for CustomAnswer<A> {
    fn into_response(self) -> HttpResponse {
        self.0
    }
}

impl<A> From<CustomAnswer<A>> for HttpResponse {
    fn from(answer: CustomAnswer<A>) -> HttpResponse {
        answer.0
    }
}

impl<A: Serialize> CustomAnswer<A> {
    pub fn with_status(status: StatusCode, answer: A) -> Self {
        CustomAnswer(HttpResponse::build(status).json(answer), PhantomData)
    }
}

impl CustomAnswer<()> {
    /// An answer without a body.
    pub fn empty(status: StatusCode) -> Self {
        CustomAnswer(HttpResponse::build(status).finish(), PhantomData)
    }
}

impl CustomAnswer<Value> {
    /// JSON whose type the table cannot name.
    pub fn untyped(response: HttpResponse) -> Self {
        CustomAnswer(response, PhantomData)
    }
}

/// The parameters of a handler whose last one reads the body `B`.
pub trait EndsWithBody<B> {}

impl<B, L: ReadsBody<B>> EndsWithBody<B> for (L,) {}
impl<B, P, L: ReadsBody<B>> EndsWithBody<B> for (P, L) {}
impl<B, P, Q, L: ReadsBody<B>> EndsWithBody<B> for (P, Q, L) {}
impl<B, P, Q, R, L: ReadsBody<B>> EndsWithBody<B> for (P, Q, R, L) {}
impl<B, P, Q, R, S, L: ReadsBody<B>> EndsWithBody<B> for (P, Q, R, S, L) {}
impl<B, P, Q, R, S, T, L: ReadsBody<B>> EndsWithBody<B> for (P, Q, R, S, T, L) {}
impl<B, P, Q, R, S, T, U, L: ReadsBody<B>> EndsWithBody<B> for (P, Q, R, S, T, U, L) {}

/// What a handler's last parameter may be on a route whose body is `B`.
#[diagnostic::on_unimplemented(message = "the route's body is `{B}`, which `{Self}` does not read")]
pub trait ReadsBody<B> {}

impl<B> ReadsBody<B> for SignedJson<B> {}
/// Without a body, the handler's shared data comes last.
impl<T> ReadsBody<()> for web::Data<T> {}
/// The handler reads the body itself, within its own limits.
impl<B> ReadsBody<B> for web::Payload {}
/// The handler checks the voucher, and then reads `B`.
impl<B> ReadsBody<Vouchable<B>> for SignedJson<Value> {}
/// A submission is always read from a [`Value`], so that its deserializer is compiled only once.
impl ReadsBody<Submission> for SignedJson<Value> {}

#[cfg(test)]
mod tests;
