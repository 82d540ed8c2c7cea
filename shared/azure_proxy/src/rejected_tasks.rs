//! Finds out why the cluster has rejected tasks of an `addtaskcollection` request. The SDKs say
//! only "Multiple client side errors occurred". Pure.

use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use lote_types::format::printable;
use serde_json::Value;

pub(crate) const NOTE_CHARACTERS_MAX: usize = 600;

pub(crate) struct Rejection {
    /// Equal for the tasks of a job that have the same mistake.
    pub cause: String,
    pub text: String,
}

/// The job to which this request adds a collection of tasks, if it does.
pub(crate) fn job_of(request: &Parts) -> Option<String> {
    let segments: Vec<&str> = request.uri.path().split('/').filter(|it| !it.is_empty()).collect();
    let [jobs, job, action] = segments[..] else { return None };

    let is_collection = request.method == Method::POST
        && jobs.eq_ignore_ascii_case("jobs")
        && action.eq_ignore_ascii_case("addtaskcollection");
    is_collection.then(|| job.to_owned())
}

/// Reads the cluster's answer to such a request.
pub(crate) fn find(job: &str, status: StatusCode, body: &[u8]) -> Vec<Rejection> {
    // The SDKs split a request that is too large, and repeat one that the cluster could not serve.
    if status == StatusCode::PAYLOAD_TOO_LARGE || status.is_server_error() {
        return Vec::new();
    }
    let Ok(answer) = serde_json::from_slice::<Value>(body) else { return Vec::new() };
    if !status.is_success() {
        return vec![describe(job, "all tasks of a request", &answer)];
    }

    let results = answer["value"].as_array().into_iter().flatten();
    let rejected = results.filter(|result| result["status"] == "clienterror").map(|result| {
        let id = result["taskId"].as_str().unwrap_or_default();
        describe(job, &format!("tasks, such as `{id}`"), &result["error"])
    });
    rejected.collect()
}

fn describe(job: &str, tasks: &str, error: &Value) -> Rejection {
    let code = error["code"].as_str().unwrap_or_default();
    let mut values = error["values"].as_array().into_iter().flatten();
    let property = values.find(|entry| entry["key"] == "PropertyName");
    let property = property.and_then(|entry| entry["value"].as_str()).unwrap_or_default();

    let message = error["message"]["value"].as_str().unwrap_or_default();
    let lines: Vec<&str> =
        message.lines().take_while(|line| !line.starts_with("RequestId:")).collect();
    let text = format!("job {job}: the cluster has rejected {tasks} ({code}). {}", lines.join(" "));

    Rejection {
        cause: printable(&format!("{job} {code} {property}"), NOTE_CHARACTERS_MAX),
        text: printable(&text, NOTE_CHARACTERS_MAX),
    }
}
