//! Calls the routes of [`lote_api::routes`] and [`crate::azure_routes`].

use crate::batch_types::{ListPage, WithJson};
use crate::connection::coordinator_failover::ResendPolicy;
use crate::{Client, name_new_resource, parse_json, path_and_query, unreadable};
use futures::future::BoxFuture;
use lote_api::routes::{Decoder, EncodedRequest, Repetition, RouteMethod, RouteRequest};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The answer `A` of a route, as the coordinator sent it. It is parsed only when it is read, so a
/// change does not fail because of a confirmation that the command does not need.
pub struct Answer<A> {
    raw: RawAnswer,
    decoder: Decoder<A>,
}

struct RawAnswer {
    path: String,
    body: Vec<u8>,
}

impl Client {
    /// Sends a request to a route. If its coordinator fails, the request is sent to another one
    /// only if the route may be repeated.
    pub async fn call<A>(
        &self,
        request: impl Into<RouteRequest<(), A>>,
    ) -> anyhow::Result<Answer<A>> {
        let request = request.into();
        let decoder = request.decoder();
        let raw = self.send_encoded(request.into_encoded()).await?;
        Ok(Answer { raw, decoder })
    }

    /// Makes a [`call`](Client::call), and reads its answer.
    pub async fn ask<A>(&self, request: impl Into<RouteRequest<(), A>>) -> anyhow::Result<A> {
        self.call(request).await?.read()
    }

    /// Like [`Client::ask`], for the `GET` of a command that follows a job: waits for a cluster
    /// that restarts or has lost its majority.
    pub async fn ask_patiently<A>(
        &self,
        request: impl Into<RouteRequest<(), A>>,
    ) -> anyhow::Result<A> {
        let request = request.into();
        let decoder = request.decoder();
        let EncodedRequest { method, path, .. } = request.into_encoded();
        assert_eq!(method, RouteMethod::Get);
        decoder(&self.get_patiently(&path).await?).map_err(|error| unreadable(&path, error))
    }

    /// Fetches up to `limit` elements of a list of the Batch API, page by page.
    pub async fn ask_list<T>(
        &self,
        request: impl Into<RouteRequest<(), ListPage<T>>>,
        limit: usize,
    ) -> anyhow::Result<Vec<T>> {
        self.collect_pages(request.into(), limit, |typed, _| typed).await
    }

    /// Like [`Client::ask_list`], for all elements with their JSON.
    pub async fn ask_list_with_json<T>(
        &self,
        request: impl Into<RouteRequest<(), ListPage<T>>>,
    ) -> anyhow::Result<Vec<WithJson<T>>> {
        self.collect_pages(request.into(), usize::MAX, |typed, json| WithJson { typed, json }).await
    }

    async fn collect_pages<T, E>(
        &self,
        request: RouteRequest<(), ListPage<T>>,
        limit: usize,
        make_element: fn(T, Value) -> E,
    ) -> anyhow::Result<Vec<E>> {
        let decoder = request.decoder();
        let mut all = Vec::new();
        let mut next = Some(request.into_encoded().path);
        while let Some(path) = next.filter(|_| all.len() < limit) {
            let mut json = parse_json(&self.get_body(&path).await?)?;
            let page = decoder(&json).map_err(|error| unreadable(&path, error))?;

            let raw_elements = json.get_mut("value").and_then(Value::as_array_mut);
            for (typed, raw) in page.elements.into_iter().zip(raw_elements.into_iter().flatten()) {
                all.push(make_element(typed, raw.take()));
            }
            next = page.next_link.as_deref().map(path_and_query).transpose()?;
        }

        all.truncate(limit);
        Ok(all)
    }

    fn send_encoded(&self, request: EncodedRequest) -> BoxFuture<'_, anyhow::Result<RawAnswer>> {
        Box::pin(async move {
            let EncodedRequest { method, path, body, repetition, new_id, .. } = request;
            let method = match method {
                RouteMethod::Get => Method::GET,
                RouteMethod::Post => Method::POST,
                RouteMethod::Put => Method::PUT,
                RouteMethod::Patch => Method::PATCH,
                RouteMethod::Delete => Method::DELETE,
            };
            let resend = match repetition {
                Repetition::Repeatable => ResendPolicy::Safe,
                Repetition::Once => ResendPolicy::Never,
            };

            let response = self.batch_request(method, &path, body, resend).await;
            let body = response.map_err(|error| name_new_resource(error, &new_id))?;
            Ok(RawAnswer { path, body })
        })
    }
}

impl<A> Answer<A> {
    /// The whole answer, for `--output json`. It keeps the members that this build does not know.
    pub fn json(&self) -> anyhow::Result<Value> {
        self.raw.json()
    }

    pub fn read(&self) -> anyhow::Result<A> {
        self.raw.explain((self.decoder)(&self.raw.json()?))
    }

    pub fn read_with_json(&self) -> anyhow::Result<WithJson<A>> {
        let json = self.raw.json()?;
        Ok(WithJson { typed: self.raw.explain((self.decoder)(&json))?, json })
    }
}

impl<A: DeserializeOwned> Answer<A> {
    /// Like [`Answer::read`], but faster. Each crate that calls it compiles another deserializer
    /// for `A`, so call it only below a boxed future.
    pub(crate) fn read_large(&self) -> anyhow::Result<A> {
        self.raw.explain(serde_json::from_slice(&self.raw.body))
    }
}

impl RawAnswer {
    fn json(&self) -> anyhow::Result<Value> {
        self.explain(serde_json::from_slice(&self.body))
    }

    fn explain<T>(&self, parsed: serde_json::Result<T>) -> anyhow::Result<T> {
        parsed.map_err(|error| unreadable(&self.path, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_api::job_status::jobs::ArrayProgress;
    use serde_json::json;

    fn answer(body: &str) -> Answer<ArrayProgress> {
        let raw = RawAnswer { path: "/lote/jobs/fit/array".to_owned(), body: body.into() };
        Answer { raw, decoder: lote_api::routes::ARRAY_PROGRESS.at(["fit"]).decoder() }
    }

    #[test]
    fn the_members_of_a_later_build_are_kept_for_json() {
        let answer = answer(r#"{"tasksToCome":3,"later":true}"#);
        assert_eq!(answer.read().unwrap().tasks_to_come, 3);
        assert_eq!(answer.json().unwrap(), json!({ "tasksToCome": 3, "later": true }));
    }

    #[test]
    fn an_unreadable_answer_names_its_route() {
        let error = answer("<html>").json().unwrap_err();
        assert_eq!(error.to_string(), "could not read the response from /lote/jobs/fit/array");
    }
}
