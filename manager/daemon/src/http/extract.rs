//! What handlers take and return. axum's own extractors would answer bad input with plain text.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::HttpBody;
use axum::extract::{FromRequest, FromRequestParts, Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use palisade_api::{Code, Error};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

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
        // The rest of the body is not read.
        let close = (self.0.code == Code::TooLarge).then_some([(CONNECTION, "close")]);
        (status, challenge, close, Json(self.0)).into_response()
    }
}

/// Passes each part of a body to `consume`.
///
/// Every request is read to its end before it is answered. Otherwise hyper closes the connection without saying so, and
/// the client loses the answer or its next request.
pub async fn read_body(body: axum::body::Body, mut consume: impl FnMut(&[u8])) -> Result<()> {
    let too_large = || Code::TooLarge.with("the request is larger than 1 MiB");
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large().into());
    }
    let read = async {
        let (mut parts, mut length) = (body.into_data_stream(), 0);
        while let Some(part) = parts.next().await {
            let part = part.map_err(|why| Code::Invalid.with(format!("cannot read the request: {why}")))?;
            length += part.len();
            if length > BODY_BYTES_MAX {
                return Err(too_large().into());
            }
            consume(&part);
        }
        Ok(())
    };
    timeout(BODY_TIMEOUT, read).await.map_err(|_| Code::Invalid.with("timed out reading the request"))?
}

/// A JSON body, whatever its declared type.
pub struct Body<T>(pub T);

impl<S: Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, _: &S) -> Result<Self> {
        let mut bytes = Vec::new();
        read_body(request.into_body(), |part| bytes.extend(part)).await?;
        let text = palisade_conf::text::decode(&bytes)
            .map_err(|why| Code::Invalid.with(format!("cannot read the request: {why}")))?;
        Ok(Self(serde_json::from_str(&text)?))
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
