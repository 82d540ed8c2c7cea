//! The table of Lote's own routes, below `/lote`, and the requests that are built from it.
//!
//! Each [`Route`] has a method, a path, the types of its request and answer, and says whether it
//! may be repeated. The coordinator registers its handlers from the table, and the client takes its
//! requests from it, so neither compiles with another type than the other expects:
//!
//! ```text
//! client.ask(routes::SIGNAL_TASK.at([job, task]).body(&signal)?).await?.is_sent
//! ```
//! The types exist only for the compiler. The work is done on an [`EncodedRequest`], so it is
//! compiled once for all routes.

mod table;

pub use table::*;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::Value;
use std::fmt::Display;
use std::marker::PhantomData;

/// A route whose request has the body `B`, whose answer is `A`, and whose path has `N` parameters.
/// `B` is `()` if there is no body.
pub struct Route<B, A, const N: usize> {
    pub declaration: RouteDeclaration,
    types: PhantomData<fn(B) -> A>,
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
pub enum ByteStream {}

/// A request to a route. It can be sent once `B`, the body that it still lacks, is `()`.
#[must_use]
pub struct RouteRequest<B, A> {
    encoded: EncodedRequest,
    types: PhantomData<fn(B) -> A>,
}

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

impl<B, A, const N: usize> Route<B, A, N> {
    const fn new(method: RouteMethod, path: &'static str, repetition: Repetition) -> Self {
        Route { declaration: RouteDeclaration { method, path, repetition }, types: PhantomData }
    }

    /// Begins a request. The path's parameters are given in order, and are not encoded yet.
    pub fn at(self, parameters: [&str; N]) -> RouteRequest<B, A> {
        RouteRequest::new(self.declaration.request(&parameters))
    }

    /// The path for parameters that are already encoded.
    pub(crate) fn path_with(self, parameters: [&str; N]) -> String {
        self.declaration.fill(&parameters, str::to_owned)
    }
}

impl<B, A> Route<B, A, 0> {
    /// Begins a request to a route without parameters.
    pub fn request(self) -> RouteRequest<B, A> {
        self.at([])
    }

    pub fn body(self, body: &B) -> serde_json::Result<RouteRequest<(), A>>
    where
        B: Serialize,
    {
        self.request().body(body)
    }
}

impl<A> From<Route<(), A, 0>> for RouteRequest<(), A> {
    fn from(route: Route<(), A, 0>) -> Self {
        route.request()
    }
}

impl<B, A> RouteRequest<B, A> {
    fn new(encoded: EncodedRequest) -> Self {
        RouteRequest { encoded, types: PhantomData }
    }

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

    pub fn body(self, body: &B) -> serde_json::Result<RouteRequest<(), A>>
    where
        B: Serialize,
    {
        Ok(self.encoded_body(encode_json(&serde_json::to_value(body)?)))
    }

    /// For a body that has a voucher, or is too large to be held as a [`Value`].
    pub fn encoded_body(mut self, json: Vec<u8>) -> RouteRequest<(), A> {
        self.encoded.body = Some(json);
        RouteRequest::new(self.encoded)
    }

    pub fn into_encoded(self) -> EncodedRequest {
        self.encoded
    }
}

impl RouteRequest<(), ByteStream> {
    /// The path with its query, for the client's methods that download a file or open a WebSocket.
    pub fn path(self) -> String {
        self.encoded.path
    }
}

// Deriving these would require the same of `B` and `A`.
impl<B, A, const N: usize> Copy for Route<B, A, N> {}

impl<B, A, const N: usize> Clone for Route<B, A, N> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<B, A> Clone for RouteRequest<B, A> {
    fn clone(&self) -> Self {
        RouteRequest::new(self.encoded.clone())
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

fn encode_json(json: &Value) -> Vec<u8> {
    json.to_string().into_bytes()
}

/// Percent-encodes a name as one path segment.
pub fn encode_segment(name: &str) -> String {
    const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, PLAIN).to_string()
}

/// The number of parameters in a route's path.
const fn count_parameters(path: &str) -> usize {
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
            "/lote/inspect/tasks/a%2Fb%3F/%7Btask%7D?word=x%26y&most=2"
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
