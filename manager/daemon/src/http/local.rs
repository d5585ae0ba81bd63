//! The routes below `/local`, for `palisade` itself. [`palisade_api::call`] describes them.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::routing::{delete, get, post};
use axum::{Extension, Json, Router};
use palisade_api::Code;
use palisade_api::types::{End, Group, Invite, NodeChange, Publication, Secret};
use palisade_conf::hostnames_equal;
use palisade_record::change::{self, Change, Progress};
use palisade_record::deletion::{self, Deletion};
use palisade_record::job::{self, Job, Status};
use palisade_record::node::{self, Node, Settings};
use palisade_record::operation::{self, Request};
use palisade_record::token::{self, Role};
use palisade_record::volume::{self, Update, Volume};
use palisade_record::{Record, Refusal};

use super::extract::{Body, Name, Result, Shared, User, check_name};
use super::public;
use crate::group::invitation::Invitation;
use crate::group::{moves, survey, votes};
use crate::link::CONNECT_TIMEOUT;
use crate::manager::Manager;
use crate::{agree, holds, jobs, restored};

pub fn routes() -> Router<Arc<Manager>> {
    Router::new()
        .route("/local/group", get(group))
        .route("/local/invite", post(invite))
        .route("/local/join", post(join))
        .route("/local/remove", post(remove))
        .route("/local/recover", post(recover))
        .route("/local/resume-token", post(resume_token))
        .route("/local/begin", post(begin))
        .route("/local/end", post(end))
        .route("/local/changes", get(changes).post(publish))
        .route("/local/progress", post(advance))
        .route("/local/volumes", get(volumes).post(update_volume))
        .route("/local/deletions", get(deletions))
        .route("/local/deletions/{name}", get(deletions_named))
        .route("/local/current-deletions/{name}", get(current_deletions))
        .route("/local/revoke", post(revoke_deletion))
        .route("/local/holds", post(record_holds))
        .route("/local/holds/{name}", delete(release))
        .route("/local/node", post(set_node))
        .route("/local/jobs", get(unfinished_jobs).post(register_job))
        .route("/local/reconcile", post(reconcile))
}

async fn group(manager: Shared) -> Json<Group> {
    Json(survey::describe(&manager))
}

async fn invite(
    manager: Shared,
    Extension(user): Extension<User>,
    Body(invite): Body<Invite>,
) -> Result<Json<Secret>> {
    check_other(&manager, &invite.node)?;
    let operation = manager.operation(&user.0, format!("manager invite {}", invite.node))?;
    let invitation = Invitation {
        secret: public::issue(&manager, &operation, invite.node, Role::Join, Some(invite.lifetime.into()))
            .await?,
        name: manager.name.clone(),
        fingerprint: manager.fingerprint().to_owned(),
        addresses: invite.addresses.into_iter().map(|ip| SocketAddr::new(ip, manager.port)).collect(),
    };
    Ok(Json(Secret { token: invitation.encode()? }))
}

async fn join(manager: Shared, Body(token): Body<Secret>) -> Result<Json<Group>> {
    let Invitation { name, fingerprint, addresses, secret } = Invitation::decode(&token.token)?;
    if fingerprint == manager.fingerprint() {
        return Err(Code::Conflict
            .with("this node has created the token; use it on the node that is to join")
            .into());
    }
    let _moving = manager.moving.lock().await;
    let found = survey::all(&manager).await;
    if found.peers.iter().all(|peer| peer.fingerprint != fingerprint) {
        let inviter = Node { name, fingerprint, address: addresses.first().copied(), ..Node::default() };
        let stream = manager
            .links
            .connect(&inviter, addresses.get(1..).unwrap_or_default(), 2 * CONNECT_TIMEOUT)
            .await;
        let stream = stream.map_err(|why| {
            why.code.with(format!("{why}; is its manager stopped, or a firewall blocking that port?"))
        })?;
        moves::join(&manager, stream, Some(secret)).await?;
    }
    Ok(Json(survey::describe(&manager)))
}

async fn remove(manager: Shared, Body(name): Body<String>) -> Result<Json<bool>> {
    check_other(&manager, &name)?;
    let was_member = agree::commit(&manager, |draft| Ok(node::remove(draft, &name))).await?;
    // It may have been the leader.
    if was_member && agree::writable(&manager).await.is_ok() {
        votes::rebalance(&manager).await;
    }
    Ok(Json(was_member))
}

fn check_other(manager: &Manager, name: &str) -> Result<()> {
    if hostnames_equal(name, &manager.name) {
        return Err(Code::Conflict
            .with(format!("{name} is this node; run the command on another one"))
            .into());
    }
    Ok(())
}

async fn recover(manager: Shared, Extension(user): Extension<User>) -> Result<Json<bool>> {
    let is_new = agree::recover(&manager).await?;
    if is_new {
        let operation = manager.operation(&user.0, "manager recover".to_owned())?;
        begin(manager, Body(Request { operation, ..Request::default() })).await?;
    }
    Ok(Json(is_new))
}

async fn resume_token(
    manager: Shared,
    Extension(user): Extension<User>,
    Body(name): Body<String>,
) -> Result<Json<bool>> {
    // Otherwise it could be suspended right afterwards.
    agree::writable(&manager).await?;
    restored::check_tokens(&manager).await?;
    let entry = manager.operation(&user.0, format!("manager token resume {name}"))?;
    let resumed = agree::commit(&manager, |draft| {
        let was_suspended = token::resume(draft, &name);
        if was_suspended == Some(true) {
            operation::begin(draft, &entry);
        }
        Ok(was_suspended)
    });
    Ok(Json(resumed.await?.ok_or_else(|| public::no_token(&name))?))
}

async fn begin(manager: Shared, Body(request): Body<Request>) -> Result<()> {
    Ok(agree::commit(&manager, |draft| operation::claim(draft, &request)).await?)
}

async fn end(manager: Shared, Body(end): Body<End>) -> Result<()> {
    Ok(agree::commit_quickly(&manager, |draft| operation::end(draft, &end.operation, end.outcome)).await?)
}

async fn changes(manager: Shared) -> Json<Record> {
    Json(manager.record.borrow().only::<Change>())
}

async fn publish(manager: Shared, Body(new): Body<Publication>) -> Result<()> {
    let published = agree::commit(&manager, |draft| {
        for rest in &new.replaces {
            change::advance(draft, rest);
            deletion::revoke(draft, &rest.id);
        }
        new.volume.iter().try_for_each(|update| volume::update(draft, update))?;
        change::publish(draft, &new.operation, &new.change)
    });
    Ok(published.await?)
}

async fn advance(manager: Shared, Body(progress): Body<Vec<Progress>>) -> Result<()> {
    Ok(agree::commit_quickly(&manager, |draft| progress.iter().for_each(|one| change::advance(draft, one)))
        .await?)
}

async fn volumes(manager: Shared) -> Json<Vec<Volume>> {
    Json(manager.record.borrow().list().collect())
}

async fn update_volume(manager: Shared, Body((operation, update)): Body<(String, Update)>) -> Result<()> {
    Ok(agree::commit(&manager, |draft| operation::update_volume(draft, &operation, &update)).await?)
}

async fn deletions(manager: Shared) -> Json<Vec<Deletion>> {
    Json(deletion::list(&manager.record.borrow(), None))
}

async fn deletions_named(manager: Shared, Name(name): Name) -> Json<Vec<Deletion>> {
    Json(deletion::list(&manager.record.borrow(), Some(&name)))
}

async fn current_deletions(manager: Shared, name: Name) -> Json<Vec<Deletion>> {
    agree::refresh(&manager).await;
    deletions_named(manager, name).await
}

async fn revoke_deletion(manager: Shared, Body(change): Body<String>) -> Result<()> {
    Ok(agree::commit_quickly(&manager, |draft| deletion::revoke(draft, &change)).await?)
}

async fn record_holds(manager: Shared) -> Result<()> {
    Ok(holds::record(&manager).await.inspect_err(|_| manager.unrecorded_hold.notify_one())?)
}

async fn release(manager: Shared, Name(name): Name) -> Result<()> {
    Ok(agree::commit_quickly(&manager, |draft| volume::release(draft, &name, &manager.name)).await?)
}

async fn set_node(
    manager: Shared,
    Extension(user): Extension<User>,
    Body(change): Body<NodeChange>,
) -> Result<()> {
    let domain = change.domain.map(|name| Some(name).filter(|name| !name.is_empty()));
    domain.iter().flatten().try_for_each(|name| check_name(name))?;
    let entry = manager.operation(&user.0, format!("node set {}", change.node))?;
    let stored = agree::commit(&manager, |draft| {
        let member = node::members(draft.record).find(|member| hostnames_equal(&member.name, &change.node));
        let name = member.ok_or_else(|| Refusal::NotMember(change.node.clone()))?.name;
        let old: Settings = draft.record.get(&name).unwrap_or_default();
        let is_excluded = change.placement.map_or(old.is_excluded, |is_allowed| !is_allowed);
        draft.put(&Settings { name, domain: domain.clone().unwrap_or(old.domain), is_excluded });
        operation::begin(draft, &entry);
        Ok(())
    });
    Ok(stored.await?)
}

async fn unfinished_jobs(manager: Shared) -> Json<Vec<Status>> {
    Json(job::unfinished(&manager.record.borrow()).into_iter().map(|job| job.status).collect())
}

async fn register_job(manager: Shared, Body((job, operation)): Body<(Job, String)>) -> Result<()> {
    Ok(agree::commit_quickly(&manager, |draft| job::register(draft, &job, &operation)).await??)
}

async fn reconcile(manager: Shared) {
    jobs::reconcile(&manager).await;
}
