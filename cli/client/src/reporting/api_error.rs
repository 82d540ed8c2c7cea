//! Turns the cluster's refusals into messages that name the job, pool or file and suggest a next
//! step.

use crate::Method;
use crate::batch_types::NameValue;
use lote_api::errors::{BLOB_AUTHENTICATION_FAILED, Code, WRONG_SIGNATURE};
use lote_api::file_storage::job_files::COMMAND_LINE_START;
use lote_types::model::pools::pool::POOLS_MAX;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use std::fmt::{self, Display, Formatter};

/// An error response from the cluster.
#[derive(Debug)]
pub struct ApiError {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub status: u16,
    pub code: String,
    pub(crate) message: String,
    /// The id of the resource that the request tried to create.
    pub(crate) new_resource_id: String,
    /// Finds an internal error in the coordinator's log.
    pub(crate) request_id: Option<String>,
}

impl std::error::Error for ApiError {}

impl Display for ApiError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let ApiError { method, path, status, code, message, .. } = self;
        match self.cause() {
            // A command stays last and unchanged, so that its line can be pasted.
            Some(cause) if let Some((_, command)) = message.rsplit_once(COMMAND_LINE_START) => {
                let text = cause.rsplit_once(COMMAND_LINE_START).map_or("", |(text, _)| text);
                write!(f, "{text} ({code}):{COMMAND_LINE_START}{command}")
            }
            Some(cause) => write!(f, "{cause} ({code})"),
            None if let Some(id) = &self.request_id => {
                write!(f, "{message} ({method} {path}: {status} {code}, request {id})")
            }
            None => write!(f, "{message} ({method} {path}: {status} {code})"),
        }
    }
}

/// The body of an error response of the Batch API.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ErrorBody {
    pub code: Option<String>,
    pub message: Option<NameValue>,
    values: Vec<NameValue>,
}

impl ErrorBody {
    /// The message, with the values that the error names.
    pub fn describe(&self) -> String {
        let lines = self.message.iter().flat_map(|message| message.value.lines());
        let lines: Vec<&str> = lines.take_while(|line| !line.starts_with("RequestId:")).collect();
        if let [text @ .., command] = &lines[..]
            && command.starts_with("  lote ")
        {
            return format!("{}\n{command}", text.join(" "));
        }
        if lines.len() > 1 || self.values.is_empty() {
            return lines.join(" ");
        }

        let values: Vec<String> = self
            .values
            .iter()
            .map(|NameValue { name, value }| format!("{name}: {value}"))
            .collect();
        format!("{} ({})", lines.concat(), values.join(", "))
    }
}

/// Returns the part of an error message that follows the standard sentence of its code.
fn detail<'a>(code: &str, message: &'a str) -> &'a str {
    Code::from_name(code)
        .and_then(|known| message.strip_prefix(known.sentence()))
        .unwrap_or(message)
        .trim()
        .trim_end_matches('.')
}

/// The detail of a refusal's message; empty if the error is not a refusal.
pub fn error_detail(error: &anyhow::Error) -> &str {
    error.downcast_ref::<ApiError>().map_or("", |refused| detail(&refused.code, &refused.message))
}

impl ApiError {
    /// Whether the same request may succeed a little later, or at another coordinator.
    pub(crate) fn is_busy(&self) -> bool {
        self.status == 429 || self.status >= 500
    }

    /// Returns the path segment after `kind`, or else the id of the resource that the request tried
    /// to create.
    fn resource_name(&self, kind: &str) -> String {
        let path = self.path.split('?').next().unwrap_or_default();
        // Rewrite the path of a node action to the path of the node itself.
        let path = match path.strip_prefix("/lote/nodes/").and_then(|names| names.split_once('/')) {
            Some((pool, node)) => format!("/pools/{pool}/nodes/{node}"),
            None => path.to_owned(),
        };

        let mut parts = path.split('/').skip_while(|part| *part != kind).skip(1);
        let name = parts.next().filter(|name| !name.is_empty()).unwrap_or(&self.new_resource_id);
        percent_decode_str(name).decode_utf8_lossy().into_owned()
    }

    /// The cause in the user's terms. `None` for a fault of the service, where the operator needs
    /// to see the failed request.
    fn cause(&self) -> Option<String> {
        // The server's message quotes the signed text, which helps only the author of a client.
        if self.is_wrong_signature() {
            return Some("the cluster does not accept the account's key".to_owned());
        }

        if self.is_unknown_route() {
            let cause = "the coordinator is older than this `lote`; upgrade the coordinator, or \
                         use a `lote` of its release. A personal queue needs `lote down` and `lote \
                         up --detach`";
            return Some(cause.to_owned());
        }

        let detail = detail(&self.code, &self.message);
        if !detail.is_empty() {
            return (self.status < 500).then(|| detail.to_owned());
        }

        let name = |kind| self.resource_name(kind);
        Some(match self.code.as_str() {
            "JobNotFound" => format!("there is no job `{}`", name("jobs")),
            "JobExists" => format!("the job `{}` already exists", name("jobs")),
            "JobBeingDeleted" => format!("the job `{}` is still being deleted", name("jobs")),
            "JobCompleted" | "JobTerminating" => format!("the job `{}` has ended", name("jobs")),
            "JobScheduleNotFound" => format!("there is no schedule `{}`", name("jobschedules")),
            "JobScheduleExists" => {
                format!("the schedule `{}` already exists", name("jobschedules"))
            }
            "JobScheduleCompleted" => format!("the schedule `{}` has ended", name("jobschedules")),
            "TaskNotFound" => format!("the job `{}` has no task `{}`", name("jobs"), name("tasks")),
            "PoolNotFound" => format!("there is no pool `{}`", name("pools")),
            "PoolExists" => format!("the pool `{}` already exists", name("pools")),
            "PoolBeingDeleted" => format!("the pool `{}` is still being deleted", name("pools")),
            "NodeNotFound" => {
                format!("the pool `{}` has no node `{}`", name("pools"), name("nodes"))
            }
            "FileNotFound" => format!("there is no file `{}`", name("files")),
            "TaskFilesUnavailable" => "the task's files are not available".to_owned(),
            "ApplicationNotFound" => format!("there is no application `{}`", name("applications")),
            "ActiveJobAndScheduleQuotaReached" => {
                "the account has reached its limit of active jobs".to_owned()
            }
            "PoolQuotaReached" => {
                format!("the account has reached its limit of {POOLS_MAX} pools")
            }
            "AuthenticationFailed" => {
                "the cluster does not accept the account's key, or this machine's clock differs \
                 from the cluster's by several minutes"
                    .to_owned()
            }
            _ if self.status < 500 && !self.message.is_empty() => {
                self.message.trim_end_matches('.').to_owned()
            }
            _ => return None,
        })
    }

    /// Whether the coordinator lacks one of Lote's own routes.
    fn is_unknown_route(&self) -> bool {
        self.path.starts_with("/lote/")
            && ["InvalidUri", "UnsupportedHttpVerb"].contains(&self.code.as_str())
    }

    /// Whether a failed authentication is due to the key: the message reports a wrong signature in
    /// the words of Batch or Blob Storage, or gives no other reason.
    fn is_about_key(&self) -> bool {
        let detail = detail(&self.code, &self.message);
        detail.is_empty()
            || self.is_wrong_signature()
            || self.message.trim_end().ends_with(BLOB_AUTHENTICATION_FAILED)
    }

    /// Whether the server computed another signature for the request than this client did.
    fn is_wrong_signature(&self) -> bool {
        self.code == Code::AuthenticationFailed.as_str() && self.message.contains(WRONG_SIGNATURE)
    }

    /// The kind of resource that a request below `/lote/inspect` asked for.
    fn inspected_kind(&self) -> Option<&str> {
        self.path.strip_prefix("/lote/inspect/")?.split('/').next()
    }

    /// The error's code. `/lote/inspect` has one code for everything that is missing, so this
    /// gives the code that other routes have for the resource.
    pub(crate) fn specific_code(&self) -> &str {
        match (self.status, self.inspected_kind()) {
            (404, Some("jobs")) => "JobNotFound",
            (404, Some("tasks")) => "TaskNotFound",
            (404, Some("pools")) => "PoolNotFound",
            (404, Some("nodes")) => "NodeNotFound",
            _ => &self.code,
        }
    }

    /// Suggests a next step, if there is one that any user can take.
    pub fn next_step(&self) -> Option<String> {
        let inspected = self.inspected_kind();
        let code = self.specific_code();

        // The name as it appears in a suggested command.
        let name = |kind: &str, placeholder: &str| match self.resource_name(kind) {
            name if name.is_empty() || inspected.is_some() => placeholder.to_owned(),
            name => shell_words::quote(&name).into_owned(),
        };

        Some(match code {
            // A coordinator refuses a request with a member that its build does not know.
            "InvalidRequestBody" if self.path.starts_with("/lote/") => {
                "the cluster may run an older version of Lote than this command; check with `lote \
                 upgrade status`"
                    .to_owned()
            }
            "JobNotFound" => "`lote job list` shows the jobs".to_owned(),
            "JobScheduleNotFound" => "`lote schedule list` shows the schedules".to_owned(),
            "JobScheduleExists" => {
                "choose another name, or use --replace to update the existing schedule".to_owned()
            }
            "PoolNotFound" => "`lote pool list` shows the pools".to_owned(),
            "ApplicationNotFound" => "`lote app list` shows the applications".to_owned(),
            "TaskNotFound" => format!("`lote job tasks {}` shows its tasks", name("jobs", "JOB")),
            "NodeNotFound" => format!("`lote node list {}` shows its nodes", name("pools", "POOL")),
            "FileNotFound" => "a file that a task writes to its working folder is in wd/, as in \
                               wd/result.txt"
                .to_owned(),
            "JobExists" => format!(
                "choose another --id, or remove the job with `lote job delete {}` if it is yours. \
                 To reuse a name, use --name, which need not be unique. To continue the job, use \
                 `lote submit --resume`, which runs only the commands that are new or have failed",
                name("jobs", "JOB")
            ),
            "JobBeingDeleted" => "try again in a moment, or choose another --id".to_owned(),
            "PoolExists" => format!(
                "choose another name, or resize the existing pool with `lote pool resize {} \
                 --nodes N`",
                name("pools", "POOL")
            ),
            "PoolBeingDeleted" => {
                "try again when `lote pool list` no longer shows the pool".to_owned()
            }
            "ActiveJobAndScheduleQuotaReached" => {
                "submit one job with many tasks instead: `--each FILE` creates a task for each \
                 line, and `--array 1-1000` creates a task for each number"
                    .to_owned()
            }
            "TaskFilesUnavailable" if detail(code, &self.message).is_empty() => {
                "the task's node has been removed, for example with its pool, or is not responding \
                 (see `lote node list POOL`). Files on a node are deleted with it, so have your \
                 tasks upload the ones that you need"
                    .to_owned()
            }
            "OperationNotValidOnNode" if self.path.contains("/files") => format!(
                "a node's files can be read only while it is running on a connected worker; `lote \
                 node list {}` shows its state, and why it has failed",
                name("pools", "POOL")
            ),
            "AuthenticationFailed" if self.is_about_key() => {
                "the account's current key is in `lote.env` in the cluster's data folder".to_owned()
            }
            _ => return None,
        })
    }
}

/// Formats an error for people: first the cause, then the context unless that is obvious.
pub fn format_error(error: &anyhow::Error) -> String {
    let Some(refused) = error.downcast_ref::<ApiError>() else { return join_causes(error) };
    let cause = refused.to_string();

    let contexts = error.chain().map(ToString::to_string).take_while(|message| *message != cause);
    let (options, actions): (Vec<String>, Vec<String>) =
        contexts.partition(|message| message.starts_with("--"));

    let prefix: String = options.iter().map(|option| format!("{option}: ")).collect();
    let suffix: String = actions
        .iter()
        .filter(|_| refused.status != 404)
        .map(|actions| format!("; {actions}"))
        .collect();
    format!("{prefix}{cause}{suffix}")
}

/// Joins an error and its causes with colons. Many errors quote their cause, so that a log can show
/// them in one field; such a cause is not repeated.
fn join_causes(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&format!(": {cause}")) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(method: Method, path: &str, made: &str, code: Code, detail: &str) -> ApiError {
        ApiError {
            method,
            path: path.to_owned(),
            status: code.status(),
            code: code.as_str().to_owned(),
            message: format!("{} {detail}", code.sentence()).trim_end().to_owned(),
            new_resource_id: made.to_owned(),
            request_id: None,
        }
    }

    #[test]
    fn the_cause_comes_first_and_names_what_it_is_about() {
        for (refused, cause, next) in [
            (
                refused(Method::POST, "/pools", "mine", Code::PoolExists, ""),
                "the pool `mine` already exists (PoolExists)",
                "`lote pool resize mine",
            ),
            (
                refused(Method::GET, "/jobs/a%20b/tasks/7/files/x?a=b", "", Code::TaskNotFound, ""),
                "the job `a b` has no task `7` (TaskNotFound)",
                "`lote job tasks 'a b'`",
            ),
            (
                refused(Method::POST, "/lote/nodes/p/n1", "", Code::NodeNotFound, ""),
                "the pool `p` has no node `n1` (NodeNotFound)",
                "`lote node list p`",
            ),
            (
                refused(Method::POST, "/jobs", "j", Code::ActiveJobAndScheduleQuotaReached, ""),
                "the account has reached its limit of active jobs",
                "--array",
            ),
            (
                refused(
                    Method::POST,
                    "/jobs",
                    "a b",
                    Code::InvalidPropertyValue,
                    "id: `a b` contains ` `",
                ),
                "id: `a b` contains ` ` (InvalidPropertyValue)",
                "",
            ),
            (
                refused(Method::GET, "/jobs", "", Code::AuthenticationFailed, WRONG_SIGNATURE),
                "the cluster does not accept the account's key (AuthenticationFailed)",
                "`lote.env`",
            ),
            (
                refused(Method::GET, "/jobs", "", Code::InternalError, ""),
                "Server encountered an internal error. Please try again after some time. (GET \
                 /jobs: 500 InternalError)",
                "",
            ),
        ] {
            assert!(refused.to_string().starts_with(cause), "{refused}");
            assert!(
                refused.next_step().unwrap_or_default().contains(next),
                "{:?}",
                refused.next_step()
            );
        }
        let missing =
            || anyhow::Error::new(refused(Method::GET, "/jobs/x", "", Code::JobNotFound, ""));
        assert_eq!(
            format_error(&missing().context("looking")),
            "there is no job `x` (JobNotFound)"
        );
        let busy = refused(Method::POST, "/jobs/x", "", Code::JobBeingTerminated, "");
        assert_eq!(
            format_error(&anyhow::Error::new(busy).context("ending the job")),
            "The specified job is being terminated (JobBeingTerminated); ending the job"
        );
        assert_eq!(
            format_error(&missing().context("--after")),
            "--after: there is no job `x` (JobNotFound)"
        );
        assert_eq!(format_error(&anyhow::anyhow!("a").context("b")), "b: a");
    }

    #[test]
    fn a_cause_that_its_error_quotes_is_not_repeated() {
        let error =
            anyhow::anyhow!("disk full").context("cannot write: disk full; free some space");
        assert_eq!(
            format_error(&error.context("could not start")),
            "could not start: cannot write: disk full; free some space"
        );
    }

    #[test]
    fn the_hint_about_the_key_follows_only_a_refused_key() {
        let hint = |detail| {
            refused(Method::GET, "/jobs", "", Code::AuthenticationFailed, detail).next_step()
        };

        assert!(hint("").is_some_and(|hint| hint.contains("lote.env")));
        assert_eq!(hint("The worker's signature has expired."), None);
    }
}
