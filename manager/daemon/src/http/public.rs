//! The routes below `/v1`, and the handlers for the group and its tokens. The comments of handlers become the OpenAPI document.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::routing::{delete, get, post, put};
use axum::{Extension, Json, Router};
use palisade_api::types::{Group, NewToken, Secret, TokenInfo};
use palisade_api::{Code, Error};
use palisade_record::operation::{self, Operation};
use palisade_record::token::{self, Role, Token};
use serde_json::Value;
use utoipa::OpenApi;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};

use super::extract::{Body, Name, Result, Shared, User, check_name};
use super::{jobs, volumes};
use crate::group::survey;
use crate::manager::Manager;
use crate::{agree, peer, restored};

#[derive(OpenApi)]
#[openapi(
    info(title = "Palisade", description = "The API of the manager on each node.", version = "1"),
    paths(
        volumes::status, volumes::list_pools, volumes::list_volumes, volumes::find_volumes, volumes::set_tags,
        volumes::list_snapshots,
        jobs::list_jobs, jobs::create_job, jobs::show_job, jobs::wait_for_job, jobs::cancel_job,
        group, history, list_tokens, create_token, delete_token,
    ),
    security(("token" = []))
)]
struct Document;

pub fn routes() -> Router<Arc<Manager>> {
    Router::new()
        .route("/v1/openapi.json", get(document))
        .route("/v1/status", get(volumes::status))
        .route("/v1/pools", get(volumes::list_pools))
        .route("/v1/volumes", get(volumes::list_volumes))
        .route("/v1/volumes/{name}", get(volumes::find_volumes))
        .route("/v1/volumes/{name}/tags", put(volumes::set_tags))
        .route("/v1/volumes/{name}/snapshots", get(volumes::list_snapshots))
        .route("/v1/jobs", get(jobs::list_jobs).post(jobs::create_job))
        .route("/v1/jobs/{id}", get(jobs::show_job))
        .route("/v1/jobs/{id}/wait", get(jobs::wait_for_job))
        .route("/v1/jobs/{id}/cancel", post(jobs::cancel_job))
        .route("/v1/group", get(group))
        .route("/v1/history", get(history))
        .route("/v1/tokens", get(list_tokens).post(create_token))
        .route("/v1/tokens/{name}", delete(delete_token))
}

async fn document() -> Result<Json<Value>> {
    let mut document = Document::openapi();
    let scheme = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document.components.get_or_insert_default().add_security_scheme("token", scheme);
    let mut document = serde_json::to_value(document)?;
    // utoipa ignores `deny_unknown_fields` on an enum.
    let actions = document.pointer_mut("/components/schemas/Action/oneOf").and_then(Value::as_array_mut);
    actions.into_iter().flatten().for_each(|action| action["additionalProperties"] = false.into());
    Ok(Json(document))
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
    let info = |Token { name, role, expires, is_suspended, .. }| TokenInfo {
        name,
        role,
        expires,
        suspended: is_suspended,
    };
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
    // Otherwise it could be suspended with those of a backup.
    agree::writable(manager).await?;
    restored::check_tokens(manager).await?;
    let secret = format!("palisade-{}", palisade_os::random_hex()?);
    let credential = peer::credential(&secret);
    let expires = lifetime.map(|seconds| credential.now.saturating_add_signed(seconds));
    let token = Token { digest: credential.digest, name, role, expires, is_suspended: false };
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
    deleted.await?.ok_or_else(|| no_token(&name))?;
    Ok(StatusCode::NO_CONTENT)
}

pub fn no_token(name: &str) -> Error {
    Code::NotFound.with(format!("token '{}' not found", name.escape_debug()))
}
