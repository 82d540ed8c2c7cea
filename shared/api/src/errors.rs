//! The error codes of the Batch API and of Lote's own routes, each with its HTTP status and
//! message.

/// Azure has one code for all failures of authentication, and marks a wrong key with this sentence.
/// So the sentence is part of the protocol.
pub const WRONG_SIGNATURE: &str =
    "The MAC signature found in the HTTP request is not the same as any computed signature";

/// The same for Blob Storage, where any other cause follows this sentence.
pub const BLOB_AUTHENTICATION_FAILED: &str = "Server failed to authenticate the request. Make sure \
    the value of the Authorization header or the signature is formed correctly.";

macro_rules! codes {
    ($($code:ident $status:literal $sentence:literal)*) => {
        /// Every error code that this service sends. A code is sent as its variant's name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code { $($code,)* }

        impl Code {
            pub const ALL: &[Code] = &[$(Code::$code,)*];

            /// The code's name on the wire.
            pub fn as_str(self) -> &'static str {
                match self { $(Code::$code => stringify!($code),)* }
            }

            /// The code with this name on the wire.
            pub fn from_name(name: &str) -> Option<Code> {
                Code::ALL.iter().copied().find(|code| code.as_str() == name)
            }

            /// HTTP status.
            pub fn status(self) -> u16 {
                match self { $(Code::$code => $status,)* }
            }

            /// The first sentence of the error message.
            pub fn sentence(self) -> &'static str {
                match self { $(Code::$code => $sentence,)* }
            }
        }
    };
}

codes! {
    MissingRequiredHeader 400 "A required HTTP header was not specified."
    MissingRequiredProperty 400 "A required property was not specified in the request body."
    MissingRequiredQueryParameter 400
        "A query parameter that's mandatory for this request is not specified."
    UnsupportedProperty 400 "A property in the request body is not supported."
    UnsupportedRequestVersion 400 "The api-version of the request is not supported."
    InvalidHeaderValue 400 "The value for one of the HTTP headers is not in the correct format."
    InvalidPropertyValue 400
        "The value provided for one of the properties in the request body is invalid."
    InvalidQueryParameterValue 400
        "Value for one of the query parameters specified in the request URI is invalid."
    OutOfRangeQueryParameterValue 400
        "A query parameter specified in the request URI is outside the permissible range."
    InvalidUri 400 "The requested URI does not represent any resource on the server."
    InvalidRequestBody 400 "The specified Request Body is not syntactically valid."
    InvalidAuthenticationInfo 400
        "The authentication information was not provided in the correct format."
    InvalidConstraintValue 400 "The value provided for one of the constraints is invalid."
    OutOfRangePriority 400 "The priority must be between -1000 and 1000."
    EmptyMetadataKey 400 "The name of a metadata item is empty."
    InvalidMetadata 400
        "The metadata specified is invalid. It has characters that are not permitted."
    MetadataTooLarge 400 "The size of the specified metadata exceeds the maximum size permitted."
    MultipleConditionHeadersNotSupported 400 "Multiple condition headers are not supported."
    InvalidAutoScalingSettings 400 "The automatic scaling settings are invalid."
    AutoScalingFormulaSyntaxError 400 "The automatic scaling formula has a syntax error."
    AutoScaleFormulaTooLong 400 "The automatic scaling formula is too long."
    AuthenticationFailed 403
        "Server failed to authenticate the request. \
         Make sure the value of Authorization header is formed correctly \
         including the signature."
    ResourceNotFound 404 "The specified resource does not exist."
    PoolNotFound 404 "The specified pool does not exist."
    NodeNotFound 404 "The specified node does not exist."
    NodeUserNotFound 404 "The specified node user does not exist."
    JobNotFound 404 "The specified job does not exist."
    InsufficientAccountPermissions 403
        "The account does not have sufficient permissions to execute this operation."
    CertificateNotFound 404 "The specified certificate does not exist."
    TaskNotFound 404 "The specified task does not exist."
    FileNotFound 404 "The specified file does not exist."
    UnsupportedHttpVerb 405 "The resource doesn't support the specified HTTP verb."
    PoolExists 409 "The specified pool already exists."
    NodeUserExists 409 "The specified node user already exists."
    JobExists 409 "The specified job already exists."
    CertificateExists 409 "The specified certificate already exists."
    JobDependencyFailed 409 "A job that this job depends on did not finish with the required \
                             result."
    CertificateStateActive 409
        "The specified certificate is active, and its deletion has not failed."
    InvalidCertificateReferences 409
        "One or more of the specified certificate references are invalid."
    TaskExists 409 "The specified task already exists."
    PoolBeingDeleted 409 "The specified pool is being deleted."
    PoolBeingResized 409 "The specified pool is being resized."
    OperationNotValidOnPool 409
        "The specified operation is not valid on the pool in its current state."
    OperationInvalidForCurrentState 409
        "The specified operation is not valid for the current state of the resource."
    OperationNotValidOnNode 409
        "The specified operation is not valid on the node in its current state."
    NodeAlreadyInTargetSchedulingState 409
        "The specified node is already in the target scheduling state."
    NodeBeingCreated 409 "The specified node is being created."
    NodeBeingStarted 409 "The specified node is being started."
    NodeBeingRebooted 409 "The specified node is being rebooted."
    NodeBeingReimaged 409 "The specified node is being reimaged."
    NodeStateUnusable 409 "The specified node is unusable."
    JobBeingDeleted 409 "The specified job is being deleted."
    JobBeingTerminated 409 "The specified job is being terminated."
    JobCompleted 409 "The specified job has already completed."
    JobScheduleNotFound 404 "The specified job schedule does not exist."
    JobScheduleExists 409 "The specified job schedule already exists."
    JobScheduleBeingTerminated 409 "The specified job schedule is being terminated."
    JobScheduleBeingDeleted 409 "The specified job schedule is being deleted."
    JobScheduleCompleted 409 "The specified job schedule has already completed."
    JobScheduleWithSameIdExists 409 "A job schedule with the specified id already exists."
    JobWithSameIdExists 409 "A job with the specified id already exists."
    ApplicationNotFound 404 "The specified application does not exist."
    InvalidApplicationPackageReferences 409
        "One or more of the specified application package references are invalid."
    JobPreparationTaskNotSpecified 409 "The specified job has no job preparation task."
    TaskIdSameAsJobPreparationTask 409 "The job's preparation task has the specified task id."
    TaskIdSameAsJobReleaseTask 409 "The job's release task has the specified task id."
    TaskDependenciesNotSpecifiedOnJob 400
        "The job does not use task dependencies; \
         it has to be added with usesTaskDependencies = true."
    TaskDependencyListTooLong 400
        "The combined length of the ids in the task's dependencies exceeds the limit."
    TaskDependencyRangesTooLong 400 "A task depends on too many ranges of tasks."
    TaskCompleted 409 "The specified task has already completed."
    TaskNotCompleted 409 "The specified task has not completed."
    TaskSucceeded 409 "The specified task has already succeeded."
    TaskFilesUnavailable 409
        "The task files are unavailable because the node where the task ran is unavailable."
    TaskFilesCleanedup 409 "The task files have been cleaned up."
    PoolQuotaReached 409 "The pool quota for the account has been reached."
    ActiveJobAndScheduleQuotaReached 409
        "The active job and job schedule quota for the account has been reached."
    RemoteNotFound 404 "The specified remote does not exist."
    RemoteRefused 409 "The remote cannot be added."
    ConditionNotMet 412
        "The condition specified in the conditional header(s) was not met for a write operation."
    RequestBodyTooLarge 413
        "The request body is too large and exceeds the maximum permissible limit."
    InvalidRange 416 "The range specified is invalid for the current size of the resource."
    InternalError 500 "Server encountered an internal error. Please try again after some time."
    NotImplemented 501 "The requested operation is not implemented by this service."
    TooManyEnableAutoScaleRequests 503
        "Automatic scaling of the pool was enabled or changed less than 30 seconds ago."
    ServerBusy 503 "Server is currently unable to receive requests. Please retry your request."
    JobPreparationTaskOrReleaseTaskNotSpecified 409
        "The specified job has no job preparation task or job release task."
}
