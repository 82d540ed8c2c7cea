//! The error of the routes that administer the cluster. It names refusals of membership by their
//! own codes, which the common [`Error`] lacks.

use crate::api::error::{Code, Error};
use crate::engine::Unavailable;
use crate::membership::members;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use lote_core::state::{MembershipCode, Refusal, RefusalCode};
use serde_json::json;

#[derive(Debug)]
pub struct AdminError {
    status: StatusCode,
    code: String,
    message: String,
}

impl AdminError {
    pub fn new(status: StatusCode, code: &str, message: &str) -> AdminError {
        AdminError { status, code: code.to_owned(), message: message.to_owned() }
    }

    /// The message is sent as it is, without the code's standard sentence.
    pub(crate) fn with_code(code: Code, message: &str) -> AdminError {
        let status =
            StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        AdminError::new(status, code.as_str(), message)
    }
}

impl From<AdminError> for HttpResponse {
    fn from(AdminError { status, code, message }: AdminError) -> HttpResponse {
        HttpResponse::build(status)
            .json(json!({ "code": code, "message": { "lang": "en-US", "value": message } }))
    }
}

/// For the console, which shows only the message.
impl From<AdminError> for Error {
    fn from(error: AdminError) -> Error {
        let is_busy = error.status == StatusCode::SERVICE_UNAVAILABLE;
        let code = if is_busy { Code::ServerBusy } else { Code::OperationInvalidForCurrentState };
        Error::new(code).because(error.message)
    }
}

impl From<Unavailable> for AdminError {
    fn from(error: Unavailable) -> AdminError {
        AdminError::with_code(Code::ServerBusy, &error.to_string())
    }
}

impl From<Refusal> for AdminError {
    fn from(refusal: Refusal) -> AdminError {
        let (status, code) = match refusal.code {
            RefusalCode::Membership(
                code @ (MembershipCode::TokenNotFound | MembershipCode::MemberNotFound),
            ) => (StatusCode::NOT_FOUND, format!("{code:?}")),
            RefusalCode::Membership(_) if members::is_transient(refusal.code) => {
                (StatusCode::SERVICE_UNAVAILABLE, "ServerBusy".to_owned())
            }
            RefusalCode::Membership(code) => (StatusCode::CONFLICT, format!("{code:?}")),
            RefusalCode::InvalidPropertyValue => {
                (StatusCode::BAD_REQUEST, "InvalidPropertyValue".to_owned())
            }
            code @ RefusalCode::OperationInvalidForCurrentState => {
                (StatusCode::CONFLICT, format!("{code:?}"))
            }
            code => (StatusCode::INTERNAL_SERVER_ERROR, format!("{code:?}")),
        };
        AdminError { status, code, message: refusal.detail }
    }
}
