//! Errors of the Blob interface. One table defines each error's status, code and message.

use super::resolve_target::TargetError;
use crate::auth::blob::Denied;
use crate::chunks::storage;
use crate::engine::Unavailable;
use actix_web::http::StatusCode;
use lote_api::errors::BLOB_AUTHENTICATION_FAILED;
use lote_core::state::blobs::leases::LeaseCode;
use lote_core::state::{Refusal, RefusalCode};
use lote_shared::chunks;

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    pub code: Code,
    pub status: StatusCode,
    /// Details that follow the code's standard sentence; may be empty.
    pub detail: String,
    /// Headers to send in addition to the common response headers.
    pub headers: Vec<(&'static str, String)>,
}

macro_rules! codes {
    ($($code:ident $status:literal $sentence:expr,)*) => {
        /// The error codes that are sent to clients.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code { $($code,)* }

        impl Code {
            #[cfg(test)]
            pub const ALL: &[Code] = &[$(Code::$code,)*];

            pub fn name(self) -> &'static str {
                match self { $(Code::$code => stringify!($code),)* }
            }

            pub fn sentence(self) -> &'static str {
                match self { $(Code::$code => $sentence,)* }
            }

            pub fn status(self) -> StatusCode {
                let number = match self { $(Code::$code => $status,)* };
                StatusCode::from_u16(number).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
            }
        }
    };
}

codes! {
    AppendPositionConditionNotMet 412 "The append position condition specified was not met.",
    AuthenticationFailed 403 BLOB_AUTHENTICATION_FAILED,
    AuthorizationFailure 403 "This request is not authorized to perform this operation.",
    AuthorizationPermissionMismatch 403
        "This request is not authorized to perform this operation using this permission.",
    AuthorizationProtocolMismatch 403
        "This request is not authorized to perform this operation using this protocol.",
    AuthorizationResourceTypeMismatch 403
        "This request is not authorized to perform this operation using this resource type.",
    AuthorizationServiceMismatch 403
        "This request is not authorized to perform this operation using this service.",
    AuthorizationSourceIPMismatch 403
        "This request is not authorized to perform this operation using this source IP.",
    BlobAlreadyExists 409 "The specified blob already exists.",
    BlobLost 410 "The file is lost: a part of it is damaged or missing on every coordinator.",
    BlobNotFound 404 "The specified blob does not exist.",
    BlockCountExceedsLimit 409
        "The committed block count cannot exceed the maximum limit of 50,000 blocks.",
    BlockListTooLong 400 "The block list may not contain more than 50,000 blocks.",
    CannotVerifyCopySource 404 "Could not verify the copy source.",
    ConditionNotMet 412 "The condition specified using HTTP conditional header(s) is not met.",
    ContainerAlreadyExists 409 "The specified container already exists.",
    ContainerNotFound 404 "The specified container does not exist.",
    Crc64Mismatch 400
        "The CRC64 value specified in the request did not match with the CRC64 value calculated by \
         the server.",
    HierarchicalNamespaceNotEnabled 400 "The account has no hierarchical namespace.",
    InternalError 500 "The server encountered an internal error. Please retry the request.",
    InvalidBlobOrBlock 400 "The specified blob or block content is invalid.",
    InvalidBlockList 400 "The specified block list is invalid.",
    InvalidBlobType 409 "The blob type is invalid for this operation.",
    InvalidHeaderValue 400
        "The value provided for one of the HTTP headers was not in the correct format.",
    InvalidInput 400 "One of the request inputs is not valid.",
    InvalidMd5 400
        "The MD5 value specified in the request is invalid. MD5 value must be 128 bits and \
         base64 encoded.",
    InvalidMetadata 400
        "The metadata specified is invalid. It has characters that are not permitted.",
    InvalidQueryParameterValue 400
        "Value for one of the query parameters specified in the request URI is invalid.",
    InvalidRange 416 "The range specified is invalid for the current size of the resource.",
    InvalidResourceName 400 "The specified resource name contains invalid characters.",
    InvalidUri 400 "The requested URI does not represent any resource on the server.",
    InvalidXmlDocument 400 "XML specified is not syntactically valid.",
    LeaseAlreadyPresent 409 "There is already a lease present.",
    LeaseIdMismatchWithBlobOperation 412
        "The lease ID specified did not match the lease ID for the blob.",
    LeaseIdMismatchWithContainerOperation 412
        "The lease ID specified did not match the lease ID for the container.",
    LeaseIdMismatchWithLeaseOperation 409
        "The lease ID specified did not match that of the blob or container.",
    LeaseIdMissing 412
        "There is currently a lease on the blob or container, and no lease ID was specified in \
         the request.",
    LeaseIsBreakingAndCannotBeAcquired 409
        "The lease ID matched, but the lease is being broken and cannot be acquired until it ends.",
    LeaseIsBreakingAndCannotBeChanged 409
        "The lease ID matched, but the lease is being broken and cannot be changed.",
    LeaseIsBrokenAndCannotBeRenewed 409
        "The lease ID matched, but the lease was broken and cannot be renewed.",
    LeaseLost 412 "A lease ID was specified, but the lease has expired.",
    LeaseNotPresentWithBlobOperation 412 "There is currently no lease on the blob.",
    LeaseNotPresentWithContainerOperation 412 "There is currently no lease on the container.",
    LeaseNotPresentWithLeaseOperation 409 "There is currently no lease on the blob or container.",
    MaxBlobSizeConditionNotMet 412 "The max blob size condition specified was not met.",
    Md5Mismatch 400
        "The MD5 value specified in the request did not match with the MD5 value calculated by \
         the server.",
    MetadataTooLarge 400 "The size of the specified metadata exceeds the maximum size permitted.",
    MissingRequiredHeader 400 "An HTTP header that's mandatory for this request is not specified.",
    NoAuthenticationInformation 401
        "Server failed to authenticate the request. Please refer to the information in the \
         www-authenticate header.",
    NoPendingCopyOperation 409 "There is currently no pending copy operation.",
    NotImplemented 501 "The requested operation is not implemented on the specified resource.",
    OutOfRangeInput 400 "One of the request inputs is out of range.",
    OutOfRangeQueryParameterValue 400
        "One of the query parameters specified in the request URI is outside the \
         permissible range.",
    PublicAccessNotPermitted 409 "Public access is not permitted on this storage account.",
    RequestBodyTooLarge 413
        "The request body is too large and exceeds the maximum permissible limit.",
    IncompleteBody 400 "The request body ended before its announced length.",
    ResourceNotFound 404 "The specified resource does not exist.",
    ServerBusy 503 "The server is busy.",
    SourceConditionNotMet 412
        "The source condition specified using HTTP conditional header(s) is not met.",
    TargetConditionNotMet 412
        "The target condition specified using HTTP conditional header(s) is not met.",
    UnsupportedHttpVerb 405 "The resource doesn't support the specified HTTP verb.",
}

impl Error {
    pub fn new(code: Code) -> Error {
        Error { code, status: code.status(), detail: String::new(), headers: Vec::new() }
    }

    /// Overrides the code's default HTTP status.
    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Error {
        Error { status, ..self }
    }

    #[must_use]
    pub fn because(mut self, detail: impl Into<String>) -> Error {
        self.detail = detail.into();
        self
    }

    #[must_use]
    pub fn with_header(mut self, name: &'static str, value: impl Into<String>) -> Error {
        self.headers.push((name, value.into()));
        self
    }

    pub fn not_implemented(feature: &str) -> Error {
        Error::new(Code::NotImplemented)
            .because(format!("{feature} is not implemented by this server."))
    }
}

impl From<Code> for Error {
    fn from(code: Code) -> Error {
        Error::new(code)
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        Error::from(refusal.code).because(refusal.detail)
    }
}

impl From<RefusalCode> for Error {
    fn from(code: RefusalCode) -> Error {
        Error::new(match code {
            RefusalCode::ContainerNotFound => Code::ContainerNotFound,
            RefusalCode::ContainerAlreadyExists => Code::ContainerAlreadyExists,
            RefusalCode::BlobNotFound => Code::BlobNotFound,
            RefusalCode::BlobAlreadyExists => Code::BlobAlreadyExists,
            RefusalCode::InvalidBlockList => Code::InvalidBlockList,
            RefusalCode::InvalidBlobOrBlock => Code::InvalidBlobOrBlock,
            RefusalCode::ConditionNotMet => Code::ConditionNotMet,
            RefusalCode::PersonalLimitReached => Code::AuthorizationFailure,
            RefusalCode::AccountNotFound => Code::ResourceNotFound,
            // Concurrent changes defeated every attempt to commit the block list, so ask the client
            // to retry.
            RefusalCode::Fenced => Code::ServerBusy,
            RefusalCode::Lease(code) => match code {
                LeaseCode::AlreadyPresent => Code::LeaseAlreadyPresent,
                LeaseCode::IdMismatchWithLeaseOperation => Code::LeaseIdMismatchWithLeaseOperation,
                LeaseCode::IdMismatchWithBlobOperation => Code::LeaseIdMismatchWithBlobOperation,
                LeaseCode::IdMismatchWithContainerOperation => {
                    Code::LeaseIdMismatchWithContainerOperation
                }
                LeaseCode::IdMissing => Code::LeaseIdMissing,
                LeaseCode::IsBreakingAndCannotBeAcquired => {
                    Code::LeaseIsBreakingAndCannotBeAcquired
                }
                LeaseCode::IsBreakingAndCannotBeChanged => Code::LeaseIsBreakingAndCannotBeChanged,
                LeaseCode::IsBrokenAndCannotBeRenewed => Code::LeaseIsBrokenAndCannotBeRenewed,
                LeaseCode::Lost => Code::LeaseLost,
                LeaseCode::NotPresentWithLeaseOperation => Code::LeaseNotPresentWithLeaseOperation,
                LeaseCode::NotPresentWithBlobOperation => Code::LeaseNotPresentWithBlobOperation,
                LeaseCode::NotPresentWithContainerOperation => {
                    Code::LeaseNotPresentWithContainerOperation
                }
            },
            _ => Code::InternalError,
        })
    }
}

impl From<Unavailable> for Error {
    fn from(unavailable: Unavailable) -> Error {
        match unavailable {
            Unavailable::TooLarge { .. } => Code::RequestBodyTooLarge.into(),
            Unavailable::NotYet { .. } => {
                Error::new(Code::NotImplemented).because(unavailable.to_string())
            }
            Unavailable::Full(reason) => Error::new(Code::ServerBusy).because(reason),
            Unavailable::Busy | Unavailable::NoQuorum => Code::ServerBusy.into(),
        }
    }
}

impl From<TargetError> for Error {
    fn from(error: TargetError) -> Error {
        match error {
            TargetError::NotText => {
                Error::new(Code::InvalidUri).because("The path is not valid UTF-8.")
            }
            TargetError::NoAccount(_) => {
                Error::new(Code::AuthenticationFailed).because(error.to_string())
            }
            TargetError::Unavailable(unavailable) => unavailable.into(),
        }
    }
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Error {
        let detail = denied.to_string();
        match denied {
            Denied::Failed(_) => Error::new(Code::AuthenticationFailed).because(detail),
            Denied::Missing => Error::new(Code::NoAuthenticationInformation)
                .because(detail)
                .with_header("www-authenticate", "SharedKey"),
            Denied::Permission => Code::AuthorizationPermissionMismatch.into(),
            Denied::Container(_) | Denied::Others(_) => {
                Error::new(Code::AuthorizationPermissionMismatch).because(detail)
            }
            Denied::AccountOnly => Error::new(Code::AuthorizationFailure).because(detail),
            Denied::ResourceType => Code::AuthorizationResourceTypeMismatch.into(),
            Denied::Service => Code::AuthorizationServiceMismatch.into(),
            Denied::Protocol => Code::AuthorizationProtocolMismatch.into(),
            Denied::SourceAddress => Code::AuthorizationSourceIPMismatch.into(),
        }
    }
}

impl From<storage::Error> for Error {
    fn from(error: storage::Error) -> Error {
        match error {
            storage::Error::Copies(error) => {
                Error::new(Code::ServerBusy).because(error.to_string())
            }
            storage::Error::Unavailable(unavailable) => unavailable.into(),
        }
    }
}

impl From<chunks::Error> for Error {
    fn from(error: chunks::Error) -> Error {
        if matches!(error, chunks::Error::Full(_)) {
            tracing::warn!(%error, "refused an upload, because the file storage is full; the \
                                    client may try again");
            return Error::new(Code::ServerBusy).because(error.to_string());
        }

        tracing::error!(%error, "a request failed because of an error in the file storage");
        match error {
            // The disk may recover, and another coordinator may serve the next try.
            chunks::Error::Io { .. } => Error::new(Code::ServerBusy).because(error.to_string()),
            _ => Code::InternalError.into(),
        }
    }
}
