//! The routes below `/v1`. Their comments become the OpenAPI document.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::routing::{delete, get};
use axum::{Extension, Json, Router};
use palisade_api::types::{Group, NewToken, Secret, TokenInfo};
use palisade_api::{Code, Error};
use palisade_record::operation::{self, Operation};
use palisade_record::token::{self, Role, Token};
use serde_json::Value;
use tokio::sync::Semaphore;
use utoipa::OpenApi;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};

use super::extract::{Body, Name, Result, Shared, User, check_name};
use crate::group::survey;
use crate::manager::Manager;
use crate::{agree, peer, session};

#[derive(OpenApi)]
#[openapi(
    info(title = "Palisade", description = "The API of the manager on each node.", version = "1"),
    paths(status, group, history, list_tokens, create_token, delete_token),
    security(("token" = []))
)]
struct Document;

pub fn routes() -> Router<Arc<Manager>> {
    Router::new()
        .route("/v1/openapi.json", get(document))
        .route("/v1/status", get(status))
        .route("/v1/group", get(group))
        .route("/v1/history", get(history))
        .route("/v1/tokens", get(list_tokens).post(create_token))
        .route("/v1/tokens/{name}", delete(delete_token))
}

async fn document() -> Json<utoipa::openapi::OpenApi> {
    let mut document = Document::openapi();
    let scheme = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document.components.get_or_insert_default().add_security_scheme("token", scheme);
    Json(document)
}

/// Show all nodes, services and volumes
#[utoipa::path(get, path = "/v1/status", responses(
    (status = 200, description = "As 'palisade status --json' prints it", body = Object),
    (status = "default", description = "An error", body = Error),
))]
async fn status() -> Result<Json<Value>> {
    // Each run starts a process on every node.
    static RUNS: Semaphore = Semaphore::const_new(2);
    let _permit = RUNS.acquire().await;
    let output = session::cli(&["status", "--json"])?.output().await?;
    let failed = |_| Code::Internal.with(String::from_utf8_lossy(&output.stderr).trim());
    Ok(Json(serde_json::from_slice(&output.stdout).map_err(failed)?))
}

/// Show the managers
#[utoipa::path(get, path = "/v1/group", responses(
    (status = 200, description = "The members, as this node reaches them", body = Group),
    (status = "default", description = "An error", body = Error),
))]
async fn group(manager: Shared) -> Json<Group> {
    survey::all(&manager).await;
    Json(survey::describe(&manager))
}

/// Show who changed what
#[utoipa::path(get, path = "/v1/history", responses(
    (status = 200, description = "The last 1,000 operations, oldest first", body = [Operation]),
    (status = "default", description = "An error", body = Error),
))]
async fn history(manager: Shared) -> Json<Vec<Operation>> {
    agree::refresh(&manager).await;
    Json(operation::history(&manager.record.borrow()))
}

/// List the tokens
#[utoipa::path(get, path = "/v1/tokens", responses(
    (status = 200, description = "The tokens by name, without their secrets", body = [TokenInfo]),
    (status = "default", description = "An error", body = Error),
))]
async fn list_tokens(manager: Shared) -> Json<Vec<TokenInfo>> {
    agree::refresh(&manager).await;
    let info = |Token { name, role, expires, .. }| TokenInfo { name, role, expires };
    let mut tokens: Vec<TokenInfo> = manager.record.borrow().list().map(info).collect();
    tokens.sort_by(|a, b| a.name.cmp(&b.name));
    Json(tokens)
}

/// Create an API token
#[utoipa::path(post, path = "/v1/tokens", request_body = NewToken, responses(
    (status = 201, description = "The secret, which cannot be read again", body = Secret),
    (status = "default", description = "An error", body = Error),
))]
async fn create_token(
    manager: Shared,
    Extension(user): Extension<User>,
    Body(new): Body<serde_json::Map<String, Value>>,
) -> Result<(StatusCode, Json<Secret>)> {
    // serde would also accept the fields as an array.
    let NewToken { name, admin, lifetime } = serde_json::from_value(new.into())?;
    let command = format!("manager token create {name}{}", if admin { " --admin" } else { "" });
    let role = if admin { Role::Admin } else { Role::ReadOnly };
    let token =
        issue(&manager, &manager.operation(&user.0, command)?, name, role, lifetime.map(i64::from)).await?;
    Ok((StatusCode::CREATED, Json(Secret { token })))
}

/// Stores a new token, and returns its secret.
pub async fn issue(
    manager: &Manager,
    operation: &Operation,
    name: String,
    role: Role,
    lifetime: Option<i64>,
) -> Result<String> {
    check_name(&name)?;
    if lifetime.is_some_and(|seconds| seconds < 1) {
        return Err(Code::Invalid.with("the lifetime must be at least one second").into());
    }
    let secret = format!("palisade-{}", palisade_os::random_hex()?);
    let credential = peer::credential(&secret);
    let expires = lifetime.map(|seconds| credential.now.saturating_add_signed(seconds));
    let token = Token { digest: credential.digest, name, role, expires };
    agree::commit(manager, |draft| token::create(draft, &token).map(|()| operation::begin(draft, operation)))
        .await?;
    Ok(secret)
}

/// Delete a token
#[utoipa::path(delete, path = "/v1/tokens/{name}", params(("name" = String, Path, description = "Name of the token")), responses(
    (status = 204, description = "The token was deleted"),
    (status = "default", description = "An error", body = Error),
))]
async fn delete_token(
    manager: Shared,
    Extension(user): Extension<User>,
    Name(name): Name,
) -> Result<StatusCode> {
    let operation = manager.operation(&user.0, format!("manager token delete {name}"))?;
    let deleted = agree::commit(&manager, |draft| {
        Ok(token::delete(draft, &name).then(|| operation::begin(draft, &operation)))
    });
    deleted
        .await?
        .ok_or_else(|| Code::NotFound.with(format!("token '{}' not found", name.escape_debug())))?;
    Ok(StatusCode::NO_CONTENT)
}
