//! Reports errors and notes to programs. With `--output json`, the text on standard error is
//! followed by one line of JSON with a stable code; standard output stays as it is.

use crate::identity::sign_in::LoginEnded;
use crate::jobs::reference::NameInsteadOfId;
use crate::local_cluster::hidden_queue;
use crate::reporting::api_error::{ApiError, format_error};
use crate::{UnansweredKind, unanswered_kind};
use lote_api::command_codes::CommandCode;
use lote_api::errors::Code;
use lote_terminal::output::OutputFormat;
use lote_terminal::{errln, note};
use serde::Serialize;
use serde_json::json;
use std::fmt;

/// An error that the command has found or reworded itself, with its code.
#[derive(Debug)]
struct CodedError {
    code: &'static str,
    message: String,
}

impl std::error::Error for CodedError {}

impl fmt::Display for CodedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Makes an error with one of the command's own codes.
pub fn command_error(code: CommandCode, message: String) -> anyhow::Error {
    CodedError { code: code.as_str(), message }.into()
}

/// Makes an error for which the cluster has a code already, such as a missing job.
pub fn cluster_error(code: Code, message: String) -> anyhow::Error {
    CodedError { code: code.as_str(), message }.into()
}

/// An error or a note as programs read it.
#[derive(Debug, Serialize)]
pub struct CodedMessage<'a> {
    pub code: &'a str,
    pub message: String,
    /// The job that the error concerns, if the command continues with other jobs or tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<&'a str>,
}

impl<'a> CodedMessage<'a> {
    pub fn new(code: CommandCode, message: String) -> CodedMessage<'a> {
        CodedMessage { code: code.as_str(), message, job: None }
    }

    pub fn from_error(error: &'a anyhow::Error) -> CodedMessage<'a> {
        CodedMessage { code: stable_code(error), message: format_error(error), job: None }
    }

    #[must_use]
    pub fn about_job(self, job: &'a str) -> CodedMessage<'a> {
        CodedMessage { job: Some(job), ..self }
    }

    /// Ends the report of an error, whose text the caller has printed: names a hidden queue, and
    /// prints the line of JSON if `output` asks for it.
    pub fn report_as_error(&self, output: OutputFormat) {
        hidden_queue::point_out();
        if output == OutputFormat::Json {
            errln!("{}", json!({ "error": self }));
        }
    }

    /// Prints the message as a note, and as a line of JSON too if `output` asks for it.
    pub fn print_as_note(&self, output: OutputFormat) {
        note!("{}", self.message);
        if output == OutputFormat::Json {
            errln!("{}", json!({ "note": self }));
        }
    }
}

fn stable_code(error: &anyhow::Error) -> &str {
    if let Some(coded) = error.downcast_ref::<CodedError>() {
        return coded.code;
    }
    if error.is::<NameInsteadOfId>() {
        return Code::JobNotFound.as_str();
    }
    if let Some(refused) = error.downcast_ref::<ApiError>()
        && !refused.specific_code().is_empty()
    {
        return refused.specific_code();
    }

    let code = match unanswered_kind(error) {
        _ if error.is::<LoginEnded>() => CommandCode::LoginEnded,
        Some(UnansweredKind::Absent) => CommandCode::ClusterUnreachable,
        Some(UnansweredKind::Late) => CommandCode::ClusterTimeout,
        None => CommandCode::Failed,
    };
    code.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Method;

    fn refusal(path: &str, status: u16, code: &str) -> anyhow::Error {
        anyhow::Error::new(ApiError {
            method: Method::GET,
            path: path.to_owned(),
            status,
            code: code.to_owned(),
            message: "any words".to_owned(),
            new_resource_id: String::new(),
            request_id: None,
        })
    }

    #[test]
    fn every_error_has_a_code_whatever_its_words_and_context() {
        for (error, code) in [
            (refusal("/jobs/j", 404, "JobNotFound"), "JobNotFound"),
            (refusal("/lote/inspect/jobs/j", 404, "NotFound"), "JobNotFound"),
            (refusal("/lote/inspect/pools/p", 404, "NotFound"), "PoolNotFound"),
            (refusal("/lote/inspect/jobs/j", 403, "AuthenticationFailed"), "AuthenticationFailed"),
            (refusal("/jobs/j", 504, ""), "ClusterTimeout"),
            (refusal("/jobs/j", 400, ""), "Failed"),
            (command_error(CommandCode::NoSnapshot, "any words".to_owned()), "NoSnapshot"),
            (cluster_error(Code::JobNotFound, "any words".to_owned()), "JobNotFound"),
            (anyhow::anyhow!("there is no job"), "Failed"),
        ] {
            assert_eq!(stable_code(&error.context("could not ask the coordinator")), code);
        }
    }
}
