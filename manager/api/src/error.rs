//! The body of every response that is not a success.

use palisade_record::Refusal;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a request failed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// For programs.
    pub code: Code,
    /// For people: what is wrong, and what to do.
    pub message: String,
}

/// The kind of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Code {
    /// The request is malformed.
    Invalid,
    /// The token is missing, unknown, expired or suspended.
    Unauthorized,
    /// The token does not allow the request.
    Forbidden,
    /// There is no such object or path.
    NotFound,
    /// The path does not support the method.
    WrongMethod,
    /// The state of the cluster does not allow the request.
    Conflict,
    /// The body exceeds the limit.
    TooLarge,
    /// The request matches the schema, but its command does not accept those arguments.
    Unprocessable,
    /// No majority, or no manager, is reachable. Nothing was changed.
    Unavailable,
    /// The majority was lost during the request, which may or may not take effect.
    Unconfirmed,
    /// A disk or a program on the node failed.
    Internal,
}

impl Code {
    /// Returns an error of this kind.
    pub fn with(self, message: impl Into<String>) -> Error {
        Error { code: self, message: message.into() }
    }

    /// Returns the HTTP status.
    #[must_use]
    pub fn status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::Unauthorized => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::WrongMethod => 405,
            Self::Conflict => 409,
            Self::TooLarge => 413,
            Self::Unprocessable => 422,
            Self::Internal => 500,
            Self::Unavailable | Self::Unconfirmed => 503,
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::UnknownToken | Refusal::ExpiredToken | Refusal::SuspendedToken => Code::Unauthorized,
            Refusal::IdRequired(_) => Code::Unprocessable,
            _ => Code::Conflict,
        };
        code.with(refusal.to_string())
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Code::Internal.with(error.to_string())
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Code::Invalid.with(format!("invalid message: {error}"))
    }
}
