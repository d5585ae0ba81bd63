//! Brings the managers of all nodes into one group, through a Secret. Each change of it is a compare-and-swap.
//!
//! | key | written by | value |
//! | --- | --- | --- |
//! | `member.NODE` | that node | its manager's fingerprint |
//! | `join.NODE` | that node, then a member | empty to ask for an invitation, then its token |
//! | `reinstalled.NODE` | that node | empty; a member removes it once the node has its volumes back |

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, Client};
use palisade_api::action::Action;
use palisade_api::call::{self, Call};
use palisade_api::client;
use palisade_api::types::{self, Group, Invite};
use serde::de::DeserializeOwned;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::calls::blocking;
use crate::manager::{self, field};

const MEMBER: &str = "member.";
const JOIN: &str = "join.";
const REINSTALLED: &str = "reinstalled.";
const JOIN_INTERVAL: Duration = Duration::from_secs(1);
const INVITE_INTERVAL: Duration = Duration::from_secs(5);
const REFILL_DELAY_MIN: Duration = Duration::from_secs(30);
const REFILL_DELAY_MAX: Duration = Duration::from_secs(600);
const TOKEN_SECONDS: u32 = 300;

type Entries = BTreeMap<String, ByteString>;

#[derive(Clone)]
pub struct Board {
    api: Api<Secret>,
    name: String,
    node: String,
}

impl Board {
    pub fn new(client: Client, name: String) -> Self {
        Self { api: Api::default_namespaced(client), name, node: palisade_os::hostname() }
    }

    /// Returns once this node has joined.
    pub async fn join(&self) {
        while !self.update(async |entries| self.ask(entries).await).await.unwrap_or(false) {
            sleep(JOIN_INTERVAL).await;
        }
    }

    /// Answers the other nodes for as long as the driver runs.
    pub async fn invite(self, address: IpAddr) {
        let mut refills: BTreeMap<String, JoinHandle<()>> = BTreeMap::new();
        loop {
            refills.retain(|_, task| !task.is_finished());
            let answer =
                async |entries: &mut Entries| self.answer(entries, address).await.map(|()| entries.clone());
            let entries = self.update(answer).await.unwrap_or_default();
            for (node, _) in of_kind(&entries, REINSTALLED).filter(|(node, _)| *node != self.node) {
                refills
                    .entry(node.to_owned())
                    .or_insert_with(|| tokio::spawn(self.clone().refill(node.to_owned())));
            }
            sleep(INVITE_INTERVAL).await;
        }
    }

    /// Returns whether this node has joined.
    async fn ask(&self, entries: &mut Entries) -> Result<bool> {
        let [member, request] = [MEMBER, JOIN].map(|kind| format!("{kind}{}", self.node));
        let group = send(call::known_group()).await?;
        if is_in_group(entries, &self.node, &group) {
            info!("{} has joined", self.node);
            entries.remove(&request);
            let fingerprint = ByteString(group.fingerprint.into());
            if entries.insert(member, fingerprint.clone()).is_some_and(|old| old != fingerprint) {
                entries.insert(format!("{REINSTALLED}{}", self.node), ByteString::default());
            }
            return Ok(true);
        }
        // A token works once, so this asks for another one in case it fails.
        match entries.insert(request, ByteString::default()) {
            None => info!(
                "waiting for an invitation from the driver of a node that Secret '{}' lists as a member",
                self.name
            ),
            Some(ByteString(token)) if token.is_empty() => {}
            Some(ByteString(token)) => {
                let token = String::from_utf8_lossy(&token).into_owned();
                if let Err(why) = send(call::join(&types::Secret { token })).await {
                    warn!("cannot join: {why}");
                }
            }
        }
        Ok(false)
    }

    async fn answer(&self, entries: &mut Entries, address: IpAddr) -> Result<()> {
        let waiting = of_kind(entries, JOIN).filter(|(node, token)| token.is_empty() && *node != self.node);
        let waiting: Vec<String> = waiting.map(|(node, _)| node.to_owned()).collect();
        if waiting.is_empty() {
            return Ok(());
        }
        let group = send(call::group()).await?;
        if !is_in_group(entries, &self.node, &group) {
            return Ok(());
        }
        for node in waiting {
            // Its namesake would take its place.
            if group.members.iter().any(|member| member.name == node && member.error.is_none()) {
                info!("not inviting {node}: a member with that host name is up");
                continue;
            }
            let key = format!("{JOIN}{node}");
            let invite = Invite { node, addresses: vec![address], lifetime: TOKEN_SECONDS };
            entries.insert(key, ByteString(send(call::invite(&invite)).await?.token.into()));
        }
        Ok(())
    }

    /// Gives a reinstalled node its volumes back, until this or another driver has succeeded.
    async fn refill(self, node: String) {
        let (key, mut delay) = (format!("{REINSTALLED}{node}"), REFILL_DELAY_MIN);
        while self.update(async |entries| Ok(entries.contains_key(&key))).await == Some(true) {
            let name = node.clone();
            let Err(why) = blocking(move || replace(name)).await else {
                self.update(async |entries| Ok(entries.remove(&key))).await;
                return;
            };
            warn!(
                "cannot give {node} its volumes back, retrying in {} s: {}",
                delay.as_secs(),
                why.message()
            );
            sleep(delay).await;
            delay = REFILL_DELAY_MAX.min(delay * 2);
        }
    }

    /// `None` if it has to be retried.
    async fn update<T>(&self, change: impl AsyncFnOnce(&mut Entries) -> Result<T>) -> Option<T> {
        let attempt = async {
            let mut secret = self.api.get(&self.name).await?;
            let entries = secret.data.get_or_insert_default();
            let (before, result) = (entries.clone(), change(entries).await?);
            if *entries == before {
                return Ok(Some(result));
            }
            match self.api.replace(&self.name, &PostParams::default(), &secret).await {
                Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
                stored => Ok(stored.map(|_| Some(result))?),
            }
        };
        let result = timeout(client::TIMEOUT, attempt).await.context("timed out").flatten();
        result
            .inspect_err(|why| warn!("Secret '{}': {}", self.name, palisade_os::error::report(&**why)))
            .ok()?
    }
}

fn replace(node: String) -> crate::Result<()> {
    if !manager::send(&call::volumes())?.iter().any(|volume| volume.nodes.contains(&node)) {
        return Ok(());
    }
    manager::run(&Action::ReplaceNode {
        old: field(node)?,
        new: None,
        pool: None,
        network: None,
        force: false,
    })
}

/// Whether a node is the first one, or shares its group with another one that is listed.
fn is_in_group(entries: &Entries, node: &str, group: &Group) -> bool {
    let mut others = of_kind(entries, MEMBER).filter(|(name, _)| *name != node).peekable();
    let is_known =
        |(_, listed): (_, &[u8])| group.members.iter().any(|member| member.fingerprint.as_bytes() == listed);
    !group.removed && (others.peek().is_none() || others.any(is_known))
}

fn of_kind<'e>(entries: &'e Entries, kind: &'e str) -> impl Iterator<Item = (&'e str, &'e [u8])> {
    entries.iter().filter_map(move |(key, value)| Some((key.strip_prefix(kind)?, value.0.as_slice())))
}

async fn send<T: DeserializeOwned + Send + 'static>(call: Call<T>) -> Result<T> {
    let answer = blocking(move || manager::send(&call)).await;
    answer.map_err(|status| anyhow::anyhow!("{}", status.message()))
}
