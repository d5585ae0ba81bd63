//! What handlers take and return. axum's own extractors would answer bad input with plain text.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::HttpBody;
use axum::extract::{FromRequest, FromRequestParts, Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::WWW_AUTHENTICATE;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use palisade_api::{Code, Error};
use serde::de::DeserializeOwned;

use crate::manager::Manager;

const BODY_BYTES_MAX: usize = 1 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub type Shared = State<Arc<Manager>>;
pub type Result<T> = std::result::Result<T, Failure>;

/// Who has sent the request.
#[derive(Clone)]
pub struct User(pub String);

pub struct Failure(Error);

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let challenge = (self.0.code == Code::Unauthorized).then_some([(WWW_AUTHENTICATE, "Bearer")]);
        (status, challenge, Json(self.0)).into_response()
    }
}

/// A JSON body, whatever its declared type.
pub struct Body<T>(pub T);

impl<S: Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, _: &S) -> Result<Self> {
        let too_large = || Code::TooLarge.with("the request is larger than 1 MiB");
        if request.body().size_hint().lower() > BODY_BYTES_MAX as u64 {
            return Err(too_large().into());
        }
        let read =
            tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX))
                .await;
        let bytes = read
            .map_err(|_| Code::Invalid.with("timed out reading the request"))?
            .map_err(|_| too_large())?;
        Ok(Self(serde_json::from_slice(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes))?))
    }
}

/// The one parameter of a path.
pub struct Name(pub String);

impl<S: Send + Sync> FromRequestParts<S> for Name {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self> {
        let Path(name) = Path::from_request_parts(parts, state)
            .await
            .map_err(|why| Code::Invalid.with(why.body_text()))?;
        Ok(Self(name))
    }
}

/// Checks the name of a token or a node.
pub fn check_name(name: &str) -> Result<()> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    if name.len() <= 64
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
    {
        return Ok(());
    }
    Err(Code::Invalid
        .with(
            "invalid name: use up to 64 letters, digits, '_', '.' and '-', and start with a letter or digit",
        )
        .into())
}
