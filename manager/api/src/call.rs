//! The requests, each with the type of its response. Those below `/local` are served only on the socket.

use std::marker::PhantomData;

use palisade_record::Record;
use palisade_record::change::Progress;
use palisade_record::deletion::Deletion;
use palisade_record::job::{Job, Status};
use palisade_record::operation::{Operation, Request};
use palisade_record::volume::{Update, Volume};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::action::Action;
use crate::types::{
    End, Group, Invite, NewToken, NodeChange, Pool, Publication, Secret, TagChange, TokenInfo,
};

/// The header in which a client of the socket names its user, for the history.
pub const USER_HEADER: &str = "palisade-user";

/// A request that returns a `T`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Call<T> {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) user: String,
    pub(crate) body: Value,
    #[serde(skip)]
    response: PhantomData<fn() -> T>,
}

impl<T> Call<T> {
    /// Whether it changes nothing.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.method == "GET"
    }

    fn new(method: &str, path: &str, body: impl Serialize) -> Self {
        // Our bodies have only strings as map keys, so this cannot fail.
        let body = serde_json::to_value(body).unwrap_or_default();
        Self { method: method.to_owned(), path: path.to_owned(), user: user(), body, response: PhantomData }
    }

    /// Returns the same request for a node that only passes it on.
    #[must_use]
    pub fn untyped(self) -> Call<Value> {
        Call { method: self.method, path: self.path, user: self.user, body: self.body, response: PhantomData }
    }
}

/// Without the body, which may be secret.
impl<T> std::fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

/// Returns who runs this process, for the history.
#[must_use]
pub fn user() -> String {
    let mut names = ["SUDO_USER", "LOGNAME"].into_iter().filter_map(|name| std::env::var(name).ok());
    let name = names.find(|name| !name.is_empty()).unwrap_or_else(|| "root".to_owned());
    name.chars().take(80).map(|c| if c.is_ascii_graphic() { c } else { '?' }).collect()
}

fn segment(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Asks all members how they are.
#[must_use]
pub fn group() -> Call<Group> {
    Call::new("GET", "/v1/group", ())
}

/// As [`group`], but returns at once what this node knows.
#[must_use]
pub fn known_group() -> Call<Group> {
    Call::new("GET", "/local/group", ())
}

/// Returns the operations, oldest first.
#[must_use]
pub fn history() -> Call<Vec<Operation>> {
    Call::new("GET", "/v1/history", ())
}

/// Lists the tokens.
#[must_use]
pub fn tokens() -> Call<Vec<TokenInfo>> {
    Call::new("GET", "/v1/tokens", ())
}

/// Creates an API token.
#[must_use]
pub fn create_token(token: &NewToken) -> Call<Secret> {
    Call::new("POST", "/v1/tokens", token)
}

/// Deletes a token.
#[must_use]
pub fn delete_token(name: &str) -> Call<()> {
    Call::new("DELETE", &format!("/v1/tokens/{}", segment(name)), ())
}

/// Makes a suspended token valid again. Returns whether it was suspended.
#[must_use]
pub fn resume_token(name: &str) -> Call<bool> {
    Call::new("POST", "/local/resume-token", name)
}

/// Creates a join token.
#[must_use]
pub fn invite(invite: &Invite) -> Call<Secret> {
    Call::new("POST", "/local/invite", invite)
}

/// Joins the group that has created the token. The other nodes of this node's group follow.
#[must_use]
pub fn join(token: &Secret) -> Call<Group> {
    Call::new("POST", "/local/join", token)
}

/// Ends the access of a node. Returns whether it was a member.
#[must_use]
pub fn remove_node(name: &str) -> Call<bool> {
    Call::new("POST", "/local/remove", name)
}

/// Begins a new epoch, unless there is a majority. Returns whether it did.
#[must_use]
pub fn recover() -> Call<bool> {
    Call::new("POST", "/local/recover", ())
}

/// Returns this node's copy of the changes. It needs no majority.
#[must_use]
pub fn changes() -> Call<Record> {
    Call::new("GET", "/local/changes", ())
}

/// Records an operation and claims its volumes.
#[must_use]
pub fn begin(request: &Request) -> Call<()> {
    Call::new("POST", "/local/begin", request)
}

/// Records how an operation ended.
#[must_use]
pub fn end(end: &End) -> Call<()> {
    Call::new("POST", "/local/end", end)
}

/// Records a change.
#[must_use]
pub fn publish(publication: &Publication) -> Call<()> {
    Call::new("POST", "/local/changes", publication)
}

/// Records which nodes still lack some changes. Without a majority it fails quickly, because a boot may be waiting.
#[must_use]
pub fn advance(progress: &[Progress]) -> Call<()> {
    Call::new("POST", "/local/progress", progress)
}

/// Lists the volumes in the record.
#[must_use]
pub fn volumes() -> Call<Vec<Volume>> {
    Call::new("GET", "/v1/volumes", ())
}

/// Lists the volumes with a name. It needs a majority, so an empty list proves that there is none.
#[must_use]
pub fn volumes_named(name: &str) -> Call<Vec<Volume>> {
    Call::new("GET", &format!("/v1/volumes/{}", segment(name)), ())
}

/// Replaces the tags of a volume.
#[must_use]
pub fn set_tags(name: &str, change: &TagChange) -> Call<Volume> {
    Call::new("PUT", &format!("/v1/volumes/{}/tags", segment(name)), change)
}

/// Lists the pools of the members that are up.
#[must_use]
pub fn pools() -> Call<Vec<Pool>> {
    Call::new("GET", "/v1/pools", ())
}

/// Returns the fields of `palisade status --json` that a `T` has.
#[must_use]
pub fn status<T>() -> Call<T> {
    Call::new("GET", "/v1/status", ())
}

/// As [`volumes`], but returns at once what this node knows.
#[must_use]
pub fn known_volumes() -> Call<Vec<Volume>> {
    Call::new("GET", "/local/volumes", ())
}

/// Lists the deleted volumes with a name, as the majority has them if it answers.
#[must_use]
pub fn deletions(name: &str) -> Call<Vec<Deletion>> {
    Call::new("GET", &format!("/local/current-deletions/{}", segment(name)), ())
}

/// Returns at once the deleted volumes that this node knows: those with a name, or all.
#[must_use]
pub fn known_deletions(name: Option<&str>) -> Call<Vec<Deletion>> {
    let name = name.map_or_default(|name| format!("/{}", segment(name)));
    Call::new("GET", &format!("/local/deletions{name}"), ())
}

/// Forgets the deletion that the change with this ID was to carry out.
#[must_use]
pub fn revoke_deletion(change: &str) -> Call<()> {
    Call::new("POST", "/local/revoke", change)
}

/// Changes the entry of a volume that an operation has claimed.
#[must_use]
pub fn update_volume(operation: &str, update: &Update) -> Call<()> {
    Call::new("POST", "/local/volumes", (operation, update))
}

/// Has the manager copy this node's [holds](crate::holders) into the record now. It retries by itself if that fails.
#[must_use]
pub fn record_holds() -> Call<()> {
    Call::new("POST", "/local/holds", ())
}

/// Removes this node's hold on a volume from the record.
#[must_use]
pub fn release(name: &str) -> Call<()> {
    Call::new("DELETE", &format!("/local/holds/{}", segment(name)), ())
}

/// Changes the settings of a member.
#[must_use]
pub fn set_node(change: &NodeChange) -> Call<()> {
    Call::new("POST", "/local/node", change)
}

/// Queues a job.
#[must_use]
pub fn create_job(action: &Action) -> Call<Status> {
    Call::new("POST", "/v1/jobs", action)
}

/// Lists the jobs, oldest first.
#[must_use]
pub fn jobs() -> Call<Vec<Status>> {
    Call::new("GET", "/v1/jobs", ())
}

/// Returns at once the unfinished jobs that this node knows.
#[must_use]
pub fn known_jobs() -> Call<Vec<Status>> {
    Call::new("GET", "/local/jobs", ())
}

/// Returns a job.
#[must_use]
pub fn job(id: &str) -> Call<Status> {
    Call::new("GET", &format!("/v1/jobs/{}", segment(id)), ())
}

/// Returns a job once it has ended or changed, or after some seconds.
#[must_use]
pub fn wait_for_job(id: &str) -> Call<Status> {
    Call::new("GET", &format!("/v1/jobs/{}/wait", segment(id)), ())
}

/// Asks a job to stop.
#[must_use]
pub fn cancel_job(id: &str) -> Call<Status> {
    Call::new("POST", &format!("/v1/jobs/{}/cancel", segment(id)), ())
}

/// Stores the job of a command that runs on this node.
#[must_use]
pub fn register_job(job: &Job, operation: &str) -> Call<()> {
    Call::new("POST", "/local/jobs", (job, operation))
}

/// Has the manager read the journals now.
#[must_use]
pub fn reconcile() -> Call<()> {
    Call::new("POST", "/local/reconcile", ())
}
