//! The error of the Batch API, of Lote's own routes and of the console. Each interface writes it in
//! its own format.

use crate::engine::Unavailable;
use lote_core::state::{Refusal, RefusalCode};
use lote_types::spec::properties::PropertyError;

pub use lote_api::errors::Code;

/// An error to send to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    pub code: Code,
    /// The HTTP status. It differs from the code's default only when a read's condition is not met
    /// (304).
    pub status: u16,
    /// Details that follow the code's standard sentence; may be empty.
    pub detail: String,
    pub values: Vec<(String, String)>,
}

impl Error {
    pub fn new(code: Code) -> Error {
        Error { code, status: code.status(), detail: String::new(), values: Vec::new() }
    }

    /// Adds a sentence to the message.
    #[must_use]
    pub fn because(mut self, detail: impl Into<String>) -> Error {
        self.detail = detail.into();
        self
    }

    #[must_use]
    pub fn with(mut self, key: &str, value: impl Into<String>) -> Error {
        self.values.push((key.to_owned(), value.into()));
        self
    }

    /// The error for an invalid value of a property in the request body.
    pub fn property(name: &str, value: &str, reason: impl Into<String>) -> Error {
        Error::property_with_code(Code::InvalidPropertyValue, name, value, reason)
    }

    /// Like [`Error::property`], but with the given error code.
    pub(crate) fn property_with_code(
        code: Code,
        name: &str,
        value: &str,
        reason: impl Into<String>,
    ) -> Error {
        Error::new(code)
            .with("PropertyName", name)
            .with("PropertyValue", truncate(value))
            .with("Reason", reason)
    }

    /// The error for a required property that the request body lacks.
    pub fn missing(name: &str) -> Error {
        Error::new(Code::MissingRequiredProperty).with("PropertyName", name)
    }

    /// The error for an unimplemented property that would change how tasks run. Such a property is
    /// never silently ignored.
    pub(crate) fn not_implemented(name: &str) -> Error {
        Error::new(Code::NotImplemented)
            .because(format!("The property `{name}` is not implemented by this service."))
            .with("PropertyName", name)
    }

    /// The error for an invalid value of a query parameter.
    pub fn query(code: Code, name: &str, value: &str, reason: impl Into<String>) -> Error {
        Error::new(code)
            .with("QueryParameterName", name)
            .with("QueryParameterValue", truncate(value))
            .with("Reason", reason)
    }

    /// The 304 response for a GET or HEAD whose condition is not met.
    pub(crate) fn not_modified() -> Error {
        Error { status: 304, ..Error::new(Code::ConditionNotMet) }
    }

    /// Seconds for `Retry-After`. Set only where a retry is wanted, because some clients retry
    /// every response with this header.
    pub(crate) fn retry_after_s(&self) -> Option<u32> {
        match self.code {
            Code::ServerBusy => Some(1),
            Code::TooManyEnableAutoScaleRequests => Some(30),
            _ => None,
        }
    }

    /// Formats the error's values as a sentence, because many clients print only the message.
    fn describe_values(&self) -> String {
        let value = |keys: &[&str]| {
            let found = self.values.iter().find(|(name, _)| keys.contains(&name.as_str()));
            found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
        };
        match (value(&["PropertyName", "QueryParameterName"]), value(&["Reason"])) {
            // A reason that is a full sentence needs no introduction.
            (Some(_), Some(reason)) if is_sentence(reason) => reason.to_owned(),
            (Some(name), Some(reason)) => format!("Invalid value for {name}: {reason}"),
            (Some(only), None) | (None, Some(only)) => only.to_owned(),
            (None, None) => String::new(),
        }
    }

    /// Returns the code's sentence followed by the details.
    pub fn text(&self) -> String {
        let detail =
            if self.detail.is_empty() { self.describe_values() } else { self.detail.clone() };
        if detail.is_empty() {
            self.code.sentence().to_owned()
        } else {
            // The detail gets its own line, because clients compare the message's first line.
            format!("{}\n{detail}", self.code.sentence())
        }
    }
}

fn is_sentence(text: &str) -> bool {
    text.starts_with(char::is_uppercase) && text.ends_with('.')
}

/// Truncates a value for an error message: the reader only needs to recognise it, and it could be a
/// megabyte long.
fn truncate(value: &str) -> String {
    const SHOWN_MAX: usize = 256;
    if value.chars().count() <= SHOWN_MAX {
        return value.to_owned();
    }
    value.chars().take(SHOWN_MAX).chain("…".chars()).collect()
}

impl From<Code> for Error {
    fn from(code: Code) -> Error {
        Error::new(code)
    }
}

impl From<Unavailable> for Error {
    fn from(error: Unavailable) -> Error {
        match error {
            Unavailable::Busy
            | Unavailable::Full(_)
            | Unavailable::NoQuorum
            | Unavailable::NotYet { .. } => Error::new(Code::ServerBusy).because(error.to_string()),
            Unavailable::TooLarge { .. } => {
                Error::new(Code::RequestBodyTooLarge).because(error.to_string())
            }
        }
    }
}

impl From<crate::sled_store::Error> for Error {
    fn from(error: crate::sled_store::Error) -> Error {
        // Log the cause here, because the client must learn nothing about our disk. The target is
        // the released one, which `--log` filters may name.
        tracing::error!(
            target: "lote_coordinator::api::batch::errors",
            %error,
            "a request failed, because a record could not be read from the state database"
        );
        match error {
            crate::sled_store::Error::Full(_) => Error::new(Code::ServerBusy),
            _ => Error::new(Code::InternalError),
        }
    }
}

impl From<PropertyError> for Error {
    fn from(error: PropertyError) -> Error {
        Refusal::from(error).into()
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        let mut error = Error::new(code_for_refusal(refusal.code));
        error.detail = refusal.detail;
        error.values = refusal.values;
        error
    }
}

/// The code that clients get for a refusal of the state machine.
pub(crate) fn code_for_refusal(code: RefusalCode) -> Code {
    match code {
        RefusalCode::AccountNotFound => Code::AuthenticationFailed,
        RefusalCode::PoolNotFound => Code::PoolNotFound,
        RefusalCode::PoolExists => Code::PoolExists,
        RefusalCode::PoolBeingDeleted => Code::PoolBeingDeleted,
        RefusalCode::PoolBeingResized => Code::PoolBeingResized,
        RefusalCode::OperationNotValidOnPool => Code::OperationNotValidOnPool,
        RefusalCode::OperationInvalidForCurrentState => Code::OperationInvalidForCurrentState,
        RefusalCode::NodeNotFound => Code::NodeNotFound,
        RefusalCode::OperationNotValidOnNode => Code::OperationNotValidOnNode,
        RefusalCode::NodeAlreadyInTargetSchedulingState => Code::NodeAlreadyInTargetSchedulingState,
        RefusalCode::NodeBeingCreated => Code::NodeBeingCreated,
        RefusalCode::NodeBeingStarted => Code::NodeBeingStarted,
        RefusalCode::NodeBeingRebooted => Code::NodeBeingRebooted,
        RefusalCode::NodeBeingReimaged => Code::NodeBeingReimaged,
        RefusalCode::NodeStateUnusable => Code::NodeStateUnusable,
        RefusalCode::InvalidAutoScalingSettings => Code::InvalidAutoScalingSettings,
        RefusalCode::TooManyEnableAutoScaleRequests => Code::TooManyEnableAutoScaleRequests,
        RefusalCode::JobNotFound => Code::JobNotFound,
        RefusalCode::JobExists => Code::JobExists,
        RefusalCode::JobBeingDeleted => Code::JobBeingDeleted,
        RefusalCode::JobBeingTerminated => Code::JobBeingTerminated,
        RefusalCode::JobCompleted => Code::JobCompleted,
        RefusalCode::TaskNotFound => Code::TaskNotFound,
        RefusalCode::TaskExists => Code::TaskExists,
        RefusalCode::TaskCompleted => Code::TaskCompleted,
        RefusalCode::TaskNotCompleted => Code::TaskNotCompleted,
        RefusalCode::TaskDependenciesNotSpecifiedOnJob => Code::TaskDependenciesNotSpecifiedOnJob,
        RefusalCode::ApplicationNotFound => Code::ApplicationNotFound,
        RefusalCode::InvalidApplicationPackageReferences => {
            Code::InvalidApplicationPackageReferences
        }
        RefusalCode::TaskIdSameAsJobPreparationTask => Code::TaskIdSameAsJobPreparationTask,
        RefusalCode::TaskIdSameAsJobReleaseTask => Code::TaskIdSameAsJobReleaseTask,
        RefusalCode::JobScheduleNotFound => Code::JobScheduleNotFound,
        RefusalCode::JobScheduleExists => Code::JobScheduleExists,
        RefusalCode::JobScheduleBeingTerminated => Code::JobScheduleBeingTerminated,
        RefusalCode::JobScheduleBeingDeleted => Code::JobScheduleBeingDeleted,
        RefusalCode::JobScheduleCompleted => Code::JobScheduleCompleted,
        RefusalCode::JobScheduleWithSameIdExists => Code::JobScheduleWithSameIdExists,
        RefusalCode::JobWithSameIdExists => Code::JobWithSameIdExists,
        RefusalCode::TaskSucceeded => Code::TaskSucceeded,
        RefusalCode::CertificateExists => Code::CertificateExists,
        RefusalCode::CertificateNotFound => Code::CertificateNotFound,
        RefusalCode::CertificateStateActive => Code::CertificateStateActive,
        RefusalCode::JobDependencyFailed => Code::JobDependencyFailed,
        RefusalCode::InvalidPropertyValue => Code::InvalidPropertyValue,
        RefusalCode::ConditionNotMet => Code::ConditionNotMet,
        RefusalCode::PersonalLimitReached => Code::InsufficientAccountPermissions,
        RefusalCode::PoolQuotaReached => Code::PoolQuotaReached,
        RefusalCode::ActiveJobAndScheduleQuotaReached => Code::ActiveJobAndScheduleQuotaReached,
        // These refusals concern blobs, hosts and members, so on this interface they indicate a bug
        // in Lote.
        RefusalCode::Fenced
        | RefusalCode::ContainerNotFound
        | RefusalCode::ContainerAlreadyExists
        | RefusalCode::BlobNotFound
        | RefusalCode::BlobAlreadyExists
        | RefusalCode::InvalidBlockList
        | RefusalCode::InvalidBlobOrBlock
        | RefusalCode::Membership(_)
        | RefusalCode::Lease(_)
        | RefusalCode::OtherTerm
        | RefusalCode::InternalError => Code::InternalError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Timestamp;

    /// Splits a camel-case name such as `JobSchedule` into words.
    fn words(name: &str) -> String {
        let spaced = name.chars().enumerate().flat_map(|(at, c)| {
            let gap = (at > 0 && c.is_ascii_uppercase()).then_some(' ');
            gap.into_iter().chain([c.to_ascii_lowercase()])
        });
        spaced.collect()
    }

    #[test]
    fn the_table_keeps_the_patterns_that_callers_compare() {
        for code in Code::ALL {
            let name = code.as_str();
            let sentence = code.sentence();
            assert!(sentence.ends_with('.'), "{name}: {sentence}");
            assert!((400..600).contains(&code.status()), "{name}");
            if let Some(thing) = name.strip_suffix("NotFound") {
                assert_eq!(code.status(), 404, "{name}");
                assert_eq!(sentence, format!("The specified {} does not exist.", words(thing)));
            }
            if let Some(thing) = name.strip_suffix("Exists").filter(|thing| !thing.contains("With"))
            {
                assert_eq!(code.status(), 409, "{name}");
                assert_eq!(sentence, format!("The specified {} already exists.", words(thing)));
            }
        }
    }

    #[test]
    fn bodies_have_the_form_of_the_service() {
        let error = Error::property("vmSize", "", "it is empty");
        let body = error.body("http://h:1", "1-2", Timestamp(1_000));
        let value: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(
            value,
            serde_json::json!({
                "odata.metadata":
                    "http://h:1/$metadata#\
                     Microsoft.Azure.Batch.Protocol.Entities.Container.errors/@Element",
                "code": "InvalidPropertyValue",
                "message": {
                    "lang": "en-US",
                    "value": "The value provided for one of the properties in the request body is \
                              invalid.\n\
                              Invalid value for vmSize: it is empty\n\
                              RequestId:1-2\n\
                              Time:1970-01-01T00:00:01Z"
                },
                "values": [
                    {"key": "PropertyName", "value": "vmSize"},
                    {"key": "PropertyValue", "value": ""},
                    {"key": "Reason", "value": "it is empty"}
                ]
            })
        );
    }

    #[test]
    fn only_a_wanted_retry_is_announced() {
        for code in Code::ALL {
            assert_eq!(
                Error::new(*code).retry_after_s().is_some(),
                code.status() == 503,
                "{}",
                code.as_str()
            );
        }
        assert_eq!(Error::from(Unavailable::NoQuorum).code, Code::ServerBusy);
        assert_eq!(Error::from(Unavailable::TooLarge { size: 2, limit: 1 }).status, 413);
        assert_eq!(Error::not_modified().status, 304);
    }
}
