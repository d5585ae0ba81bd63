//! The HTTP server: authentication, limits and errors. [`public`] and [`local`] have the routes.

mod extract;
mod jobs;
mod local;
mod public;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Method};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use palisade_api::Code;
use palisade_api::call::USER_HEADER;
use palisade_record::token::{self, Role};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::manager::Manager;
use crate::{agree, peer, restored};
use extract::{Result, User, read_body};

const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
const HEADER_BYTES_MAX: usize = 16 << 10;

pub fn socket_router(manager: Arc<Manager>) -> Router {
    let routes =
        public::routes().merge(local::routes()).fallback(not_found).method_not_allowed_fallback(wrong_method);
    routes.layer(from_fn_with_state(Arc::clone(&manager), as_root)).with_state(manager)
}

pub fn network_router(manager: Arc<Manager>) -> Router {
    let routes = public::routes().fallback(not_found).method_not_allowed_fallback(wrong_method);
    routes.layer(from_fn_with_state(Arc::clone(&manager), with_token)).with_state(manager)
}

pub async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, router: Router) {
    let mut server = hyper::server::conn::http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEADER_BYTES_MAX);
    // A client that has gone needs no answer.
    let _ = server.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router)).await;
}

async fn not_found() -> Result<()> {
    Err(Code::NotFound.with("no such path; see /v1/openapi.json").into())
}

async fn wrong_method() -> Result<()> {
    Err(Code::WrongMethod.with("this path does not support the method; see /v1/openapi.json").into())
}

async fn as_root(State(manager): State<Arc<Manager>>, request: Request, next: Next) -> Result<Response> {
    let user = request.headers().get(USER_HEADER).and_then(|name| name.to_str().ok()).unwrap_or("root");
    run(manager, User(user.to_owned()), request, next).await
}

async fn with_token(State(manager): State<Arc<Manager>>, request: Request, next: Next) -> Result<Response> {
    match authorize(&manager, request.method(), request.headers()).await {
        Ok(user) => run(manager, user, request, next).await,
        Err(refusal) => {
            // A stranger's body takes no memory.
            read_body(request.into_body(), |_| ()).await?;
            Err(refusal)
        }
    }
}

async fn authorize(manager: &Arc<Manager>, method: &Method, headers: &HeaderMap) -> Result<User> {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let Some((_, secret)) = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
        return Err(Code::Unauthorized
            .with("send 'Authorization: Bearer TOKEN'; see 'palisade manager token create'")
            .into());
    };
    let credential = peer::credential(secret.trim());
    // Another node may just have created or deleted the token.
    agree::refresh(manager).await;
    let check = || token::check(&manager.record.borrow(), &credential);
    // First, so that a stranger cannot make this node ask the others.
    check()?;
    agree::check_known(manager)?;
    restored::check_tokens(manager).await?;
    let token = check()?;
    if token.role != Role::Admin && !(token.role == Role::ReadOnly && method.is_safe()) {
        return Err(Code::Forbidden.with("this request needs an admin token").into());
    }
    Ok(User(format!("token:{}", token.name)))
}

/// A request runs in a task of its own, so that a client that hangs up does not stop it halfway.
async fn run(manager: Arc<Manager>, user: User, request: Request, next: Next) -> Result<Response> {
    let ((head, body), mut bytes) = (request.into_parts(), Vec::new());
    read_body(body, |part| bytes.extend(part)).await?;
    let mut request = Request::from_parts(head, bytes.into());
    request.extensions_mut().insert(user);
    let task = tokio::spawn(async move {
        let _active = manager.activity.read().await;
        next.run(request).await
    });
    Ok(task.await.map_err(std::io::Error::from)?)
}
