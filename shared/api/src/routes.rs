//! The table of Lote's own routes, below `/lote`, and the requests that are built from it.
//!
//! Each [`Route`] has a method, a path, the types of its request and answer, and says whether it
//! may be repeated. The coordinator registers its handlers from the table, and the client takes its
//! requests from it, so neither compiles with another type than the other expects:
//!
//! ```text
//! client.ask(routes::SIGNAL_TASK.at([job, task]).body(&signal)?).await?.is_sent
//! ```
//! A generic function is compiled again in every crate that calls it. So requests are sent as an
//! [`EncodedRequest`], which has no types, and each route points to two plain functions, which
//! encode its body and decode its answer.

mod table;

pub use table::*;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt::Display;
use std::marker::PhantomData;

/// Declares a constant [`Route`] for each line of a table.
#[macro_export]
macro_rules! declare_routes {
    ($(
        $(#[$doc:meta])*
        $name:ident: $method:ident $path:literal, $body:ty => $answer:ty, $repetition:ident;
    )*) => {$(
        $(#[$doc])*
        pub const $name: $crate::routes::Route<
            $body,
            $answer,
            { $crate::routes::count_parameters($path) },
        > = {
            use $crate::routes::{Repetition, Route, RouteBody, RouteMethod};

            // Unlike closures, these functions are compiled only in the crate of the table.
            fn encoder(body: &<$body as RouteBody>::Content) -> serde_json::Result<String> {
                serde_json::to_string(body)
            }

            fn decoder(json: &serde_json::Value) -> serde_json::Result<$answer> {
                serde::Deserialize::deserialize(json)
            }

            Route::new(RouteMethod::$method, $path, Repetition::$repetition, encoder, decoder)
        };
    )*};
}

/// A route whose request has the body `B`, whose answer is `A`, and whose path has `N` parameters.
/// `B` is `()` if there is no body.
pub struct Route<B: RouteBody, A, const N: usize> {
    pub declaration: RouteDeclaration,
    encoder: Encoder<B::Content>,
    decoder: Decoder<A>,
}

/// Writes a request's body as JSON.
pub type Encoder<T> = fn(&T) -> serde_json::Result<String>;

/// Reads an answer from its JSON.
pub type Decoder<A> = fn(&Value) -> serde_json::Result<A>;

/// The type of a route's body.
pub trait RouteBody {
    /// What the caller gives as the body.
    type Content;
}

impl<B: Serialize> RouteBody for B {
    type Content = B;
}

impl<B> RouteBody for Vouchable<B> {
    type Content = B;
}

/// A route without its types.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct RouteDeclaration {
    pub method: RouteMethod,
    /// A parameter is a whole segment, in braces.
    pub path: &'static str,
    pub repetition: Repetition,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteMethod {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

/// Whether a request may be sent again although a coordinator may have received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repetition {
    /// A duplicate changes nothing, even if a frozen coordinator carries it out much later.
    Repeatable,
    Once,
}

/// Marks a body `B` that may come with a voucher: a worker's signed statement of who sends it.
pub struct Vouchable<B>(PhantomData<B>);

/// Marks an answer that is not JSON, but a file or a WebSocket.
#[derive(Deserialize)]
pub enum ByteStream {}

/// A request to a route. It can be sent once `B`, the body that it still lacks, is `()`.
#[must_use]
pub struct RouteRequest<B: RouteBody, A> {
    encoded: EncodedRequest,
    encoder: Encoder<B::Content>,
    decoder: Decoder<A>,
}

/// The request for a file.
pub type FileRequest = RouteRequest<(), ByteStream>;

/// A request without its types.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EncodedRequest {
    pub method: RouteMethod,
    /// The path with its query. The client encodes the query, in whose values `&` is `%26`.
    pub path: String,
    pub body: Option<Vec<u8>>,
    pub repetition: Repetition,
    /// The id of the resource that the request creates, for errors; otherwise empty.
    pub new_id: String,
}

impl<B: RouteBody, A, const N: usize> Route<B, A, N> {
    /// Only for [`declare_routes`](crate::declare_routes).
    #[doc(hidden)]
    pub const fn new(
        method: RouteMethod,
        path: &'static str,
        repetition: Repetition,
        encoder: Encoder<B::Content>,
        decoder: Decoder<A>,
    ) -> Self {
        Route { declaration: RouteDeclaration { method, path, repetition }, encoder, decoder }
    }

    /// Begins a request. The path's parameters are given in order, and are not encoded yet.
    pub fn at(self, parameters: [&str; N]) -> RouteRequest<B, A> {
        let encoded = self.declaration.request(&parameters);
        RouteRequest { encoded, encoder: self.encoder, decoder: self.decoder }
    }

    /// Reads an answer that is at hand as JSON.
    pub fn decode(self, json: &Value) -> serde_json::Result<A> {
        (self.decoder)(json)
    }

    /// The path for parameters that are already encoded.
    pub(crate) fn path_with(self, parameters: [&str; N]) -> String {
        self.declaration.fill(&parameters, str::to_owned)
    }
}

impl<B: RouteBody, A> Route<B, A, 0> {
    /// Begins a request to a route without parameters.
    pub fn request(self) -> RouteRequest<B, A> {
        self.at([])
    }
}

impl<B: Serialize, A> Route<B, A, 0> {
    pub fn body(self, body: &B) -> serde_json::Result<RouteRequest<(), A>> {
        self.request().body(body)
    }
}

impl<A> From<Route<(), A, 0>> for RouteRequest<(), A> {
    fn from(route: Route<(), A, 0>) -> Self {
        route.request()
    }
}

impl<B: RouteBody, A> RouteRequest<B, A> {
    /// Adds a parameter to the query.
    pub fn query(mut self, name: &str, value: &dyn Display) -> Self {
        self.encoded.add_parameter(name, value);
        self
    }

    /// Adds a parameter to the query if it has a value.
    pub fn optional_query(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.query(name, &value),
            None => self,
        }
    }

    /// Adds parameters that are already written as `a=1&b=2`.
    pub fn query_text(mut self, text: &str) -> Self {
        self.encoded.add_query(text);
        self
    }

    /// Lets errors name the resource that the request creates.
    pub fn creating(mut self, id: &str) -> Self {
        id.clone_into(&mut self.encoded.new_id);
        self
    }

    /// For a route on which only some requests may be repeated.
    pub fn repeatable_if(mut self, is_repeatable: bool) -> Self {
        if is_repeatable {
            self.encoded.repetition = Repetition::Repeatable;
        }
        self
    }

    /// Writes a body as JSON, for a caller that has to wrap it in a voucher or check its size.
    pub fn encode(&self, body: &B::Content) -> serde_json::Result<String> {
        (self.encoder)(body)
    }

    /// Adds a body that is JSON already.
    pub fn encoded_body(mut self, json: String) -> RouteRequest<(), A> {
        self.encoded.body = Some(json.into_bytes());
        RouteRequest { encoded: self.encoded, encoder: encode_no_body, decoder: self.decoder }
    }

    pub fn decoder(&self) -> Decoder<A> {
        self.decoder
    }

    pub fn encoded(&self) -> &EncodedRequest {
        &self.encoded
    }

    pub fn into_encoded(self) -> EncodedRequest {
        self.encoded
    }
}

impl<B: Serialize, A> RouteRequest<B, A> {
    pub fn body(self, body: &B) -> serde_json::Result<RouteRequest<(), A>> {
        let json = self.encode(body)?;
        Ok(self.encoded_body(json))
    }
}

impl RouteRequest<(), ByteStream> {
    /// The path with its query, for opening a WebSocket.
    pub fn path(self) -> String {
        self.encoded.path
    }
}

// Deriving these would require the same of `B` and `A`.
impl<B: RouteBody, A, const N: usize> Copy for Route<B, A, N> {}

impl<B: RouteBody, A, const N: usize> Clone for Route<B, A, N> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<B: RouteBody, A> Clone for RouteRequest<B, A> {
    fn clone(&self) -> Self {
        RouteRequest { encoded: self.encoded.clone(), encoder: self.encoder, decoder: self.decoder }
    }
}

impl RouteDeclaration {
    fn request(self, parameters: &[&str]) -> EncodedRequest {
        EncodedRequest {
            method: self.method,
            path: self.fill(parameters, encode_segment),
            // Coordinators expect JSON in every POST.
            body: (self.method == RouteMethod::Post).then(|| b"{}".to_vec()),
            repetition: self.repetition,
            new_id: String::new(),
        }
    }

    fn fill(self, parameters: &[&str], encode: fn(&str) -> String) -> String {
        let mut parameters = parameters.iter().copied();
        let fill_segment = |segment: &str| {
            let parameter = if segment.starts_with('{') { parameters.next() } else { None };
            parameter.map_or_else(|| segment.to_owned(), encode)
        };
        self.path.split('/').map(fill_segment).collect::<Vec<_>>().join("/")
    }
}

impl EncodedRequest {
    fn add_parameter(&mut self, name: &str, value: &dyn Display) {
        self.add_query(&format!("{name}={}", value.to_string().replace('&', "%26")));
    }

    fn add_query(&mut self, text: &str) {
        self.path.push(if self.path.contains('?') { '&' } else { '?' });
        self.path.push_str(text);
    }
}

fn encode_no_body(body: &()) -> serde_json::Result<String> {
    serde_json::to_string(body)
}

/// Percent-encodes a name as one path segment.
pub fn encode_segment(name: &str) -> String {
    const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, PLAIN).to_string()
}

/// The number of parameters in a route's path.
pub const fn count_parameters(path: &str) -> usize {
    let mut rest = path.as_bytes();
    let mut count = 0;
    while let [first, others @ ..] = rest {
        if *first == b'{' {
            count += 1;
        }
        rest = others;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_parameter_stays_in_its_place() {
        let request = INSPECT_TASK.at(["a/b?", "{task}"]).query("word", &"x&y").query("most", &2);
        assert_eq!(
            request.into_encoded().path,
            "/lote/inspect/tasks/a%2Fb%3F/%7Btask%7D/view?word=x%26y&most=2"
        );
    }

    #[test]
    fn every_post_has_a_body() {
        assert_eq!(STATUS.request().into_encoded().body, None);
        assert_eq!(ADD_KEY.request().into_encoded().body.unwrap(), b"{}");

        let request = SET_MAY_IDLE.at(["fit"]).body(&true).unwrap();
        assert_eq!(request.into_encoded().body.unwrap(), b"true");
    }

    #[test]
    fn no_two_routes_match_the_same_request() {
        let mut seen = BTreeSet::new();
        for (name, route) in ALL {
            let path = route.fill(&["*"; 4], str::to_owned);
            assert!(path.starts_with("/lote/"), "{name}");
            assert!(seen.insert(format!("{:?} {path}", route.method)), "{name}");
        }
    }
}
