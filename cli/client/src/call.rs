//! Calls the routes of [`lote_api::routes`].

use crate::connection::coordinator_failover::ResendPolicy;
use crate::{Client, name_new_resource};
use lote_api::routes::{EncodedRequest, Repetition, RouteMethod, RouteRequest};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::marker::PhantomData;

/// The answer `A` of a route, as the coordinator sent it. It is parsed only when it is read, so a
/// change does not fail because of a confirmation that the command does not need.
pub struct Answer<A> {
    raw: RawAnswer,
    answer: PhantomData<fn() -> A>,
}

struct RawAnswer {
    path: String,
    body: Vec<u8>,
}

impl Client {
    /// Sends a request to one of Lote's own routes. If its coordinator fails, the request is sent
    /// to another one only if the route may be repeated.
    pub async fn call<A>(
        &self,
        request: impl Into<RouteRequest<(), A>>,
    ) -> anyhow::Result<Answer<A>> {
        let raw = self.send_encoded(request.into().into_encoded()).await?;
        Ok(Answer { raw, answer: PhantomData })
    }

    /// Makes a [`call`](Client::call), and reads its answer.
    pub async fn ask<A: DeserializeOwned>(
        &self,
        request: impl Into<RouteRequest<(), A>>,
    ) -> anyhow::Result<A> {
        self.send_encoded(request.into().into_encoded()).await?.read()
    }

    /// Like [`Client::ask`], for the `GET` of a command that follows a job: waits for a cluster
    /// that restarts or has lost its majority.
    pub async fn ask_patiently<A: DeserializeOwned>(
        &self,
        request: impl Into<RouteRequest<(), A>>,
    ) -> anyhow::Result<A> {
        let request = request.into().into_encoded();
        assert_eq!(request.method, RouteMethod::Get);
        self.fetch_patiently(&request.path).await
    }

    async fn send_encoded(&self, request: EncodedRequest) -> anyhow::Result<RawAnswer> {
        let EncodedRequest { method, path, body, repetition, new_id, .. } = request;
        let method = match method {
            RouteMethod::Get => Method::GET,
            RouteMethod::Post => Method::POST,
            RouteMethod::Put => Method::PUT,
            RouteMethod::Delete => Method::DELETE,
        };
        let resend = match repetition {
            Repetition::Repeatable => ResendPolicy::Safe,
            Repetition::Once => ResendPolicy::Never,
        };

        let response = self.batch_request(method, &path, body, resend).await;
        let body = response.map_err(|error| name_new_resource(error, &new_id))?;
        Ok(RawAnswer { path, body })
    }
}

impl<A> Answer<A> {
    /// The whole answer, for `--output json`. It keeps the members that this build does not know.
    pub fn json(&self) -> anyhow::Result<Value> {
        self.raw.json()
    }
}

impl<A: DeserializeOwned> Answer<A> {
    pub fn read(&self) -> anyhow::Result<A> {
        self.raw.read()
    }

    /// Like [`Answer::read`], but faster. It compiles a second deserializer for `A`.
    pub(crate) fn read_large(&self) -> anyhow::Result<A> {
        self.raw.explain(serde_json::from_slice(&self.raw.body))
    }
}

impl RawAnswer {
    fn json(&self) -> anyhow::Result<Value> {
        self.explain(serde_json::from_slice(&self.body))
    }

    fn read<A: DeserializeOwned>(&self) -> anyhow::Result<A> {
        self.explain(serde_json::from_value(self.json()?))
    }

    fn explain<T>(&self, parsed: serde_json::Result<T>) -> anyhow::Result<T> {
        parsed.map_err(|error| self.unreadable(error))
    }

    fn unreadable(&self, error: serde_json::Error) -> anyhow::Error {
        anyhow::Error::new(error).context(format!("could not read the response from {}", self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_api::job_status::jobs::ArrayProgress;
    use serde_json::json;

    fn answer(body: &str) -> Answer<ArrayProgress> {
        let raw = RawAnswer { path: "/lote/jobs/fit/array".to_owned(), body: body.into() };
        Answer { raw, answer: PhantomData }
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
