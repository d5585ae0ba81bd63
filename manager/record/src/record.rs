//! Versioned objects, and the transactions that change them.
//!
//! The node that proposes a transaction computes its writes. Applying it only copies them, so nodes of different releases
//! stay identical.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Identifies a transaction, in any record and for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// Random, and new each time that a node opens its store.
    pub writer: u64,
    /// It rises with each transaction of that writer.
    pub counter: u64,
}

/// A version vector: the transactions that a record includes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen(BTreeMap<u64, u64>);

impl Seen {
    /// Whether it includes a transaction.
    #[must_use]
    pub fn has(&self, version: Version) -> bool {
        self.0.get(&version.writer).is_some_and(|counter| *counter >= version.counter)
    }

    /// Whether it includes all transactions of `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.versions().all(|version| self.has(version))
    }

    fn versions(&self) -> impl Iterator<Item = Version> {
        self.0.iter().map(|(&writer, &counter)| Version { writer, counter })
    }

    fn add(&mut self, version: Version) {
        let counter = self.0.entry(version.writer).or_default();
        *counter = version.counter.max(*counter);
    }
}

/// A type of object in the record. A field that is added later needs a default.
pub trait Kind: Serialize + DeserializeOwned {
    /// The start of its keys, with a final slash.
    const PREFIX: &'static str;
    /// Whether each field has a version of its own, so that a merge can combine changes to different fields.
    const HAS_FIELD_VERSIONS: bool = false;

    /// The rest of its key.
    fn id(&self) -> Cow<'_, str>;
}

/// An object of any kind, with its versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub(crate) created: Version,
    pub(crate) modified: Version,
    pub(crate) value: Value,
    /// The fields that have changed since its creation, if its kind [has such versions](Kind::HAS_FIELD_VERSIONS).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) fields: BTreeMap<String, Version>,
}

/// Where a record is in its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The latest transaction.
    pub last: Option<Version>,
    /// All transactions, including those of merged records.
    pub seen: Seen,
}

impl Position {
    /// Moves past a transaction. Returns false, and stays, if the transaction was computed from another state.
    pub fn advance(&mut self, transaction: &Transaction) -> bool {
        if transaction.after != self.last {
            return false;
        }
        self.last = Some(transaction.version);
        transaction.merged.versions().chain(self.last).for_each(|version| self.seen.add(version));
        true
    }
}

/// All objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Where it is in its history.
    pub position: Position,
    /// The objects by key.
    pub objects: BTreeMap<String, Object>,
}

impl Record {
    /// Returns one object.
    #[must_use]
    pub fn get<K: Kind>(&self, id: &str) -> Option<K> {
        K::deserialize(&self.objects.get(&key::<K>(id))?.value).ok()
    }

    /// Returns the transaction that last changed an object.
    #[must_use]
    pub fn version<K: Kind>(&self, id: &str) -> Option<Version> {
        Some(self.objects.get(&key::<K>(id))?.modified)
    }

    /// Returns the objects of one kind, ordered by ID.
    pub fn list<K: Kind>(&self) -> impl Iterator<Item = K> {
        self.list_from("")
    }

    /// Returns the objects of one kind whose ID starts with a text.
    pub fn list_from<K: Kind>(&self, start: &str) -> impl Iterator<Item = K> + use<'_, K> {
        self.with_prefix(key::<K>(start)).filter_map(|(_, object)| K::deserialize(&object.value).ok())
    }

    /// As [`Self::list`], but decodes only the objects whose JSON is chosen.
    pub(crate) fn list_where<K: Kind>(&self, is_chosen: fn(&Value) -> bool) -> impl Iterator<Item = K> {
        let values = self.with_prefix(key::<K>("")).map(|(_, object)| &object.value);
        values.filter(move |value| is_chosen(value)).filter_map(|value| K::deserialize(value).ok())
    }

    /// Returns a copy with the objects of one kind. Merge it only with copies of the same kind.
    #[must_use]
    pub fn only<K: Kind>(&self) -> Self {
        let objects = self.with_prefix(key::<K>("")).map(|(key, object)| (key.clone(), object.clone()));
        Self { position: self.position.clone(), objects: objects.collect() }
    }

    fn with_prefix(&self, prefix: String) -> impl Iterator<Item = (&String, &Object)> {
        self.objects.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix))
    }

    /// Begins a transaction.
    #[must_use]
    pub fn draft(&self, version: Version) -> Draft<'_> {
        let transaction = Transaction {
            after: self.position.last,
            version,
            writes: BTreeMap::new(),
            merged: Seen::default(),
        };
        Draft { record: self, transaction }
    }

    /// Applies a transaction, unless it was computed from another state.
    pub fn apply(&mut self, transaction: Transaction) {
        if !self.position.advance(&transaction) {
            return;
        }
        for (key, object) in transaction.writes {
            match object {
                Some(object) => self.objects.insert(key, object),
                None => self.objects.remove(&key),
            };
        }
    }

    /// Changes a record that is not replicated.
    pub fn update<T>(&mut self, version: Version, change: impl FnOnce(&mut Draft<'_>) -> T) -> T {
        let mut draft = self.draft(version);
        let result = change(&mut draft);
        if let Some(transaction) = draft.finish() {
            self.apply(transaction);
        }
        result
    }
}

pub(crate) fn key<K: Kind>(id: &str) -> String {
    format!("{}{id}", K::PREFIX)
}

/// Writes that take effect together, and only on the state that they were computed from.
#[derive(Clone, Serialize, Deserialize)]
pub struct Transaction {
    /// The transaction before it.
    pub after: Option<Version>,
    /// Its identity.
    pub version: Version,
    /// The new objects by key; `None` deletes one.
    pub writes: BTreeMap<String, Option<Object>>,
    pub(crate) merged: Seen,
}

/// Without the values, which may be secret.
impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.writes.keys()).finish()
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A transaction that is being computed.
pub struct Draft<'r> {
    /// The state before it. Reads do not see the draft's own writes.
    pub record: &'r Record,
    pub(crate) transaction: Transaction,
}

impl Draft<'_> {
    /// Creates or replaces an object.
    pub fn put<K: Kind>(&mut self, object: &K) {
        // Our kinds have only strings as map keys, so this cannot fail.
        let value = serde_json::to_value(object).unwrap_or_default();
        self.put_value(key::<K>(&object.id()), value, K::HAS_FIELD_VERSIONS);
    }

    pub(crate) fn put_value(&mut self, key: String, value: Value, has_field_versions: bool) {
        let (modified, old) = (self.transaction.version, self.record.objects.get(&key));
        let created = old.map_or(modified, |old| old.created);
        let mut fields = BTreeMap::new();
        if let Some((old, new)) = old.filter(|_| has_field_versions).zip(value.as_object()) {
            let changed = new.iter().filter(|(name, value)| old.value.get(name) != Some(value));
            fields.clone_from(&old.fields);
            fields.extend(changed.map(|(name, _)| (name.clone(), modified)));
        }
        self.transaction.writes.insert(key, Some(Object { created, modified, value, fields }));
    }

    /// Returns an ID that no other transaction gets.
    #[must_use]
    pub fn new_id(&self) -> String {
        let Version { writer, counter } = self.transaction.version;
        format!("{writer:016x}{counter:x}")
    }

    /// Deletes an object, if it exists.
    pub fn delete<K: Kind>(&mut self, id: &str) {
        let key = key::<K>(id);
        if self.record.objects.contains_key(&key) {
            self.transaction.writes.insert(key, None);
        }
    }

    /// Returns the transaction, unless it would change nothing.
    #[must_use]
    pub fn finish(self) -> Option<Transaction> {
        Some(self.transaction)
            .filter(|done| !done.writes.is_empty() || !self.record.position.seen.covers(&done.merged))
    }
}

/// Why the record does not allow a change.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A later command has claimed the volume.
    #[error("another command has taken over '{0}'; see 'palisade config history'")]
    ClaimLost(String),
    /// Another client has changed the tags of the volume.
    #[error("the tags of '{0}' have changed; read them again")]
    TagsChanged(String),
    /// A node that was not asked may have a volume of this name.
    #[error(
        "volume '{name}' already exists on {node}, which is unreachable; bring it back, or choose another name"
    )]
    VolumeExists {
        /// The name.
        name: String,
        /// One of its nodes.
        node: String,
    },
    /// The name does not identify a volume.
    #[error("several volumes are named '{0}'; use a node of the one that you mean")]
    Ambiguous(String),
    /// The volume has an unfinished job.
    #[error("job {job} ('{command}') is not finished; wait for it, or cancel it")]
    Busy {
        /// Its ID.
        job: String,
        /// What it does.
        command: String,
    },
    /// The queue is full.
    #[error("{} jobs are not finished; retry later", crate::job::UNFINISHED_MAX)]
    TooManyJobs,
    /// This attempt must stop.
    #[error("job {0} was cancelled, superseded, or taken over by another node")]
    JobStopped(String),
    /// No token has this secret.
    #[error("the token is unknown, was deleted or has been used; create a new one")]
    UnknownToken,
    /// Its time is over.
    #[error("the token has expired; create a new one")]
    ExpiredToken,
    /// It came with a backup of the record.
    #[error("the token is suspended, because the managers were restored from backups; see 'palisade status'")]
    SuspendedToken,
    /// The token admits a node of another name.
    #[error("the token is for {expected}, but this node is {actual} (uname -n)")]
    WrongNode {
        /// The name in the token.
        expected: String,
        /// The name of the node.
        actual: String,
    },
    /// Another token has the name.
    #[error("token '{0}' already exists; delete it, or choose another name")]
    TokenExists(String),
    /// A request to delete a volume does not say which one of that name it means.
    #[error(
        "'{0}' is deleted only by its 'id', so that a late request cannot delete a newer volume; see GET /v1/volumes"
    )]
    IdRequired(String),
    /// Two groups cannot be united.
    #[error("both groups have a node named {0}; rename or remove one of them")]
    NameClash(String),
    /// Servers that were removed have continued on their own, and would bring their changes along.
    #[error(
        "{removed} was removed from the group of {target}, and still has a change for it; reinstall {removed}, or run 'palisade node forget {target} --purge' there"
    )]
    StaleChange {
        /// One of those servers.
        removed: String,
        /// The node that the change waits for.
        target: String,
    },
    /// The node has no token and is not in the group.
    #[error("{0} is not a member of the group; see 'palisade manager status'")]
    NotMember(String),
}
