//! Signs the requests to Blob Storage, and repeats them if their coordinator is lost.
//!
//! A coordinator that was frozen may carry out a request long after the client has repeated it at
//! another one. So a write names the version that it replaces, and its late duplicate is refused.

use super::upload_body::UploadBody;
use crate::connection::coordinator_failover::ResendPolicy;
use crate::connection::retry_policy::{Retries, RetryPolicy};
use crate::connection::tls;
use crate::identity::selected_account;
use crate::{
    BLOB_VERSION, Client, StreamingResponse, check_status, error_code, error_status, http_date_now,
    unanswered_kind,
};
use anyhow::Context;
use futures::future::BoxFuture;
use lote_shared::sign_in::CoordinatorUrls;
use reqwest::Method;
use std::collections::BTreeMap;

/// The header that names a copy's source. Callers give a path relative to the account, because the
/// full URL must name the coordinator that gets the request.
pub(super) const COPY_SOURCE_HEADER: &str = "x-ms-copy-source";
pub(super) const IF_MATCH_HEADER: &str = "x-ms-blob-if-match";
const IF_NEW: (&str, &str) = ("x-ms-blob-if-none-match", "*");
/// The error codes of a write that has found another version than it expected.
const OTHER_VERSION_CODES: [&str; 3] =
    ["BlobAlreadyExists", "ConditionNotMet", "TargetConditionNotMet"];
const CONDITIONAL_WRITES_MAX: usize = 4;

#[derive(Clone, Default)]
pub(super) struct BlobRequest<'a> {
    pub method: Method,
    /// Relative to the account, and encoded already.
    pub path: &'a str,
    /// Sorted by name.
    pub query: &'a [(&'a str, &'a str)],
    /// Only headers that begin with `x-ms-`.
    pub headers: &'a [(&'a str, &'a str)],
    pub body: Option<&'a UploadBody>,
}

impl<'a> BlobRequest<'a> {
    pub fn new(method: Method, path: &'a str, query: &'a [(&'a str, &'a str)]) -> Self {
        BlobRequest { method, path, query, ..BlobRequest::default() }
    }
}

impl Client {
    /// Fetches a whole response, such as a page of a listing.
    pub(super) fn read_whole<'a>(
        &'a self,
        path: &'a str,
        query: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, anyhow::Result<Vec<u8>>> {
        Box::pin(async move {
            let request = &BlobRequest::new(Method::GET, path, query);
            self.repeat(|| async move {
                let mut response = self.send_blob(request, ResendPolicy::Safe).await?;
                let mut bytes = Vec::new();
                while let Some(piece) = self.next_chunk(&mut response, ResendPolicy::Safe).await? {
                    bytes.extend_from_slice(&piece);
                }
                Ok(bytes)
            })
            .await
        })
    }

    /// The ETag of a blob; `None` if there is no such blob.
    pub(super) async fn fetch_etag(&self, path: &str) -> anyhow::Result<Option<String>> {
        let request = BlobRequest::new(Method::GET, path, &[("comp", "metadata")]);
        match self.send_repeatable(&request).await {
            Err(error) if error_status(&error) == Some(404) => Ok(None),
            response => Ok(Some(response?.etag()?)),
        }
    }

    /// Creates or replaces a blob. `etag` is the version that the caller expects to replace; a
    /// wrong guess costs only time.
    pub(super) fn write_blob<'a>(
        &'a self,
        request: BlobRequest<'a>,
        mut etag: Option<String>,
    ) -> BoxFuture<'a, anyhow::Result<StreamingResponse>> {
        Box::pin(async move {
            for _ in 0..CONDITIONAL_WRITES_MAX {
                let condition = etag.as_deref().map_or(IF_NEW, |etag| (IF_MATCH_HEADER, etag));
                let headers = [request.headers, &[condition]].concat();
                let conditional = BlobRequest { headers: &headers, ..request.clone() };

                match self.send_repeatable(&conditional).await {
                    Err(error) if OTHER_VERSION_CODES.contains(&error_code(&error)) => {}
                    result => return result,
                }
                etag = self.fetch_etag(request.path).await?;
            }

            // Other writers keep winning. A request that is sent only once needs no condition.
            self.send_blob(&request, ResendPolicy::Never).await
        })
    }

    /// Sends a request whose duplicate does no harm.
    pub(super) fn send_repeatable<'a>(
        &'a self,
        request: &'a BlobRequest<'a>,
    ) -> BoxFuture<'a, anyhow::Result<StreamingResponse>> {
        Box::pin(self.repeat(move || self.send_blob(request, ResendPolicy::Safe)))
    }

    async fn repeat<T, F>(&self, request: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = anyhow::Result<T>>,
    {
        let mut retries = None;
        loop {
            match request().await {
                Err(error) => self.wait_to_resend(error, &mut retries).await?,
                done => return done,
            }
        }
    }

    /// Pauses before the next try, or returns `error` if there is none. The time for retries counts
    /// from the first failure, because a transfer may have run for long before it.
    pub(super) async fn wait_to_resend(
        &self,
        error: anyhow::Error,
        retries: &mut Option<Retries>,
    ) -> anyhow::Result<()> {
        let may_pass = unanswered_kind(&error).is_some() || error_status(&error) == Some(429);
        if !may_pass || !self.coordinators.has_ever_answered() {
            return Err(error);
        }
        retries.get_or_insert_with(|| RetryPolicy::TRANSFER.start()).pause_after(error).await
    }

    pub(super) fn send_blob<'a>(
        &'a self,
        request: &'a BlobRequest<'a>,
        resend: ResendPolicy,
    ) -> BoxFuture<'a, anyhow::Result<StreamingResponse>> {
        Box::pin(async move {
            // Blob Storage knows no selection, so the request would reach the operator's own files.
            anyhow::ensure!(
                selected_account::name().is_none(),
                "--account gives no access to the account's storage; use the account's own key"
            );
            self.coordinators.call(resend, |endpoints| self.send_blob_to(endpoints, request)).await
        })
    }

    async fn send_blob_to(
        &self,
        endpoints: CoordinatorUrls,
        request: &BlobRequest<'_>,
    ) -> anyhow::Result<StreamingResponse> {
        let BlobRequest { method, path, query, headers, body } = request.clone();
        let url = format!("{}{path}", endpoints.blob);
        let raw_path = reqwest::Url::parse(&url)?.path().to_owned();
        let date = http_date_now();
        let checksum = body.map(UploadBody::checksum_header);
        let (body, length) = match body {
            Some(content) => (content.open().await?, content.length),
            None => (reqwest::Body::default(), 0),
        };

        let length_line = if length == 0 { String::new() } else { length.to_string() };
        let standard_headers = [("x-ms-date", date.as_str()), ("x-ms-version", BLOB_VERSION)];
        let mut headers: BTreeMap<&str, &str> =
            headers.iter().copied().chain(standard_headers).chain(checksum).collect();
        let source =
            headers.get(COPY_SOURCE_HEADER).map(|source| format!("{}{source}", endpoints.blob));
        headers.extend(source.as_deref().map(|source| (COPY_SOURCE_HEADER, source)));

        let mut string_to_sign = format!("{method}\n\n\n{length_line}\n\n\n\n\n\n\n\n\n");
        for (name, value) in &headers {
            string_to_sign.push_str(&format!("{name}:{value}\n"));
        }
        string_to_sign.push_str(&format!("/{}{raw_path}", self.account));
        for (name, value) in query {
            string_to_sign.push_str(&format!("\n{name}:{value}"));
        }

        let request = self.http.request(method.clone(), &url).query(query);
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.header("authorization", self.authorization(&string_to_sign));
        let response = request.header("content-length", length).body(body).send().await;
        let response = response.map_err(tls::explain);
        let response = response.with_context(|| format!("{} does not answer", endpoints.blob))?;
        Ok(StreamingResponse {
            response: check_status(method, path, response).await?,
            coordinator: endpoints,
        })
    }
}

impl StreamingResponse {
    pub(super) fn etag(&self) -> anyhow::Result<String> {
        let etag = self.response.headers().get(reqwest::header::ETAG);
        Ok(etag.context("the cluster's response has no ETag header")?.to_str()?.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::client_of;
    use indicatif::ProgressBar;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    const CREATED: &str = "HTTP/1.1 201 Created\r\nconnection: close\r\n\r\n";
    const EXISTS: &str = "HTTP/1.1 409 Conflict\r\nx-ms-error-code: BlobAlreadyExists\r\n\
                          connection: close\r\n\r\n";
    const FIRST_HALF: &str =
        "HTTP/1.1 200 OK\r\netag: v1\r\ncontent-length: 4\r\nconnection: close\r\n\r\nab";
    const SECOND_HALF: &str =
        "HTTP/1.1 206 Partial\r\netag: v1\r\ncontent-length: 2\r\nconnection: close\r\n\r\ncd";
    const LOST: &str = "";

    /// Gives these answers in turn, and returns the requests.
    async fn serve(listener: &TcpListener, answers: &[&str]) -> Vec<String> {
        let mut requests = Vec::new();
        while let Some(answer) = answers.get(requests.len()) {
            let (mut connection, _) = listener.accept().await.unwrap();
            let mut bytes = [0; 4_096];
            let length = connection.read(&mut bytes).await.unwrap();

            let request = String::from_utf8_lossy(&bytes[..length]).into_owned();
            if request.contains("authorization") {
                connection.write_all(answer.as_bytes()).await.unwrap();
                requests.push(request);
            }
        }
        requests
    }

    #[tokio::test]
    async fn a_write_whose_answer_is_lost_is_repeated_and_always_names_a_version() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = client_of(&listener).unwrap();
        let upload = async {
            client.ensure_container("box").await.unwrap();
            client.put_blob("box", "a", Vec::new()).await.unwrap();
        };

        let answers = [CREATED, LOST, EXISTS, SECOND_HALF, CREATED];
        let ((), requests) = tokio::join!(upload, serve(&listener, &answers));
        assert!(requests[1..3].iter().all(|request| request.contains("if-none-match: *")));
        assert!(requests[4].contains("if-match: v1"));
    }

    #[tokio::test]
    async fn a_download_that_breaks_off_continues_in_the_same_version() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = client_of(&listener).unwrap();
        let mut content = Vec::new();
        let bar = ProgressBar::hidden();

        let download = client.get_blob_after("box", "a", 0, &mut content, &bar);
        let (result, requests) =
            tokio::join!(download, serve(&listener, &[FIRST_HALF, SECOND_HALF]));
        result.unwrap();
        assert_eq!(content, b"abcd");
        assert!(requests[1].contains("bytes=2-") && requests[1].contains("if-match: v1"));
    }
}
