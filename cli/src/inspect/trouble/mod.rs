//! What is wrong with a resource, why, and which commands end it. [`of`] is the one place that judges a state for people:
//! `palisade explain`, `palisade top` and `palisade doctor` say what it says.

mod roster;

use std::time::Duration;

use palisade_control::{
    ConnectionState, ConnectionStatus, DeviceStatus, DiskState, PeerDeviceStatus, ReplicationState,
    ResourceStatus, Role,
    render::{done_of_all, ms_left},
};
use serde::Serialize;

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing to do.
    Good,
    /// It passes by itself.
    Busy,
    /// A copy or a vote is missing.
    Weak,
    /// Somebody has to do something.
    Bad,
}

/// One trouble.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Trouble {
    /// How bad it is.
    pub level: Level,
    /// The resource, `r0/0` for a volume, or `r0:bob` for a peer.
    pub about: String,
    /// In a few words, which fit into the last column of `palisade top`.
    pub short: String,
    /// In sentences.
    pub text: String,
    /// When it began, in seconds since 1970, if the engine remembers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// Commands that end it, in this order. Those for another node begin with its name, as in `bob# …`. One that ends in
    /// `# only …` is for that case alone.
    pub remedy: Vec<String>,
}

/// All troubles of a resource, the worst first. What has one cause is told once.
#[must_use]
pub fn of(resource: &ResourceStatus) -> Vec<Trouble> {
    let look = Look(resource);
    let causes = [look.by_hand(), look.fencing(), look.split_brain()];
    let mut found: Vec<Trouble> = causes.into_iter().flatten().collect();
    let blocked = look.blocked_by_roster();
    if blocked.is_empty() {
        found.extend(
            [look.cut_off(), look.newer_data(), look.quorum(), look.no_data(), look.declined_promotion()]
                .into_iter()
                .flatten(),
        );
        found.extend(resource.connections.iter().flat_map(|peer| look.connection(peer)));
        found.extend(resource.devices.iter().filter_map(|device| look.disk(device)));
        found.extend(look.abstentions());
    }
    found.extend(blocked);
    found.sort_by_key(|trouble| std::cmp::Reverse(trouble.level));
    found.iter_mut().for_each(|trouble| trouble.since = began(resource, &trouble.about));
    // Not before: the age of a disk's state is not the age of these. They matter least.
    found.extend(look.readers());
    found
}

/// When the state began that a trouble is about. One of the whole resource began when its first peer was lost.
fn began(resource: &ResourceStatus, about: &str) -> Option<u64> {
    let history = resource.history.as_ref()?;
    let away = |peer: &ConnectionStatus| {
        history.peers.get(&peer.peer_node_id).filter(|known| !known.together).map(|known| known.since)
    };
    match about.strip_prefix(&resource.name)?.split_at_checked(1) {
        Some((":", name)) => away(resource.connections.iter().find(|peer| peer.name == name)?),
        Some(("/", volume)) => history.disks.get(&volume.parse().ok()?).map(|(_, since)| *since),
        _ if resource.suspended_user => None,
        _ => resource.connections.iter().filter_map(away).min(),
    }
}

/// A resource that is configured for this host, and has no engine. `was_killed`: it had one, which did not end as it
/// should.
#[must_use]
pub fn down(name: &str, was_killed: bool) -> Trouble {
    let (short, text) = if was_killed {
        let text = "Its engine was killed or has crashed. What uses its devices waits, or gets I/O errors.";
        ("its engine died", text)
    } else {
        ("it is down", "It is configured for this node, and does not run.")
    };
    let remedy = vec![format!("palisade drbdadm up {name}")];
    trouble(Level::Bad, name, short, text.to_owned(), remedy)
}

/// The troubles of a resource that `palisade-tiebreaker` serves on this host. It has no disk, no device and no engine, so
/// the remedies of [`of`] do not apply.
#[must_use]
pub fn of_tiebreaker(resource: &ResourceStatus) -> Vec<Trouble> {
    let name = &resource.name;
    let lost = resource.connections.iter().filter(|peer| peer.connection_state != ConnectionState::Connected);
    lost.map(|ConnectionStatus { name: peer, .. }| {
        let text = format!("palisade-tiebreaker runs here, and is not connected to {peer}.");
        let remedy = vec![format!("{peer}# palisade explain {name}")];
        trouble(Level::Weak, &format!("{name}:{peer}"), "not connected", text, remedy)
    })
    .chain(Look(resource).abstentions())
    .collect()
}

/// A `palisade volume` command that was interrupted. `what` names it as the subject of a sentence.
#[must_use]
pub fn interrupted(name: &str, what: &str, remedy: Vec<String>) -> Trouble {
    let text = format!("{what} was interrupted. Repeat the command before you change anything else.");
    trouble(Level::Bad, name, "a command was interrupted", text, remedy)
}

/// An engine that cannot be asked, and why: the words of whoever tried. `process` is its number, if that is known.
#[must_use]
pub fn silent(name: &str, why: &str, process: Option<i32>) -> Trouble {
    let text = format!("Its engine cannot be asked: {why}. While it hangs, what uses its devices waits.");
    let ends = process.map(|process| format!("kill -KILL {process}   # only if it stays so"));
    let remedy = ends.into_iter().chain([format!("palisade drbdadm up {name}")]).collect();
    trouble(Level::Bad, name, "its engine does not answer", text, remedy)
}

/// An engine whose language this program does not speak.
#[must_use]
pub fn other_version(name: &str, version: &str, process: Option<i32>) -> Trouble {
    let text = format!(
        "Its engine is of version {version}, and does not understand this program. End what uses its devices here, then \
         replace it."
    );
    let ends = process.map(|process| format!("kill {process}"));
    let remedy = ends.into_iter().chain([format!("palisade drbdadm up {name}")]).collect();
    trouble(Level::Bad, name, "its engine is of another version", text, remedy)
}

fn trouble(level: Level, about: &str, short: &str, text: String, remedy: Vec<String>) -> Trouble {
    Trouble { level, about: about.to_owned(), short: short.to_owned(), text, since: None, remedy }
}

fn names(peers: &[&ConnectionStatus]) -> String {
    peers.iter().map(|peer| peer.name.as_str()).collect::<Vec<_>>().join(", ")
}

fn is_connected(peer: &ConnectionStatus) -> bool {
    peer.connection_state == ConnectionState::Connected
}

fn is_given_up(peer: &ConnectionStatus) -> bool {
    peer.connection_state == ConnectionState::StandAlone
}

/// Both sides of a resync that does not run.
fn is_paused(device: &PeerDeviceStatus) -> bool {
    matches!(device.replication_state, ReplicationState::PausedSyncS | ReplicationState::PausedSyncT)
}

struct Look<'r>(&'r ResourceStatus);

impl<'r> Look<'r> {
    fn peers(&self, which: impl Fn(&ConnectionStatus) -> bool) -> Vec<&'r ConnectionStatus> {
        self.0.connections.iter().filter(|peer| which(peer)).collect()
    }

    fn away(&self) -> Vec<&'r ConnectionStatus> {
        self.peers(|peer| !is_connected(peer))
    }

    fn waiting_for(&self, what: &str) -> Vec<&'r ConnectionStatus> {
        self.peers(|peer| peer.waits_for.as_deref() == Some(what))
    }

    /// A volume as the connected peers have it.
    fn replicas(&self, volume: u16) -> impl Iterator<Item = (&'r ConnectionStatus, &'r PeerDeviceStatus)> {
        let peers = self.0.connections.iter().filter(|peer| is_connected(peer));
        peers
            .flat_map(|peer| peer.peer_devices.iter().map(move |device| (peer, device)))
            .filter(move |(_, device)| device.volume == volume)
    }

    fn is_current_somewhere(&self, device: &DeviceStatus) -> bool {
        let current = DiskState::UpToDate;
        device.disk_state == current
            || self.replicas(device.volume).any(|(_, replica)| replica.peer_disk_state == current)
    }

    /// What connects this node with some others again.
    fn meet(&self, peers: &[&ConnectionStatus]) -> Vec<String> {
        let name = &self.0.name;
        let here = peers.iter().filter(|peer| is_given_up(peer));
        let there = peers.iter().map(|peer| format!("{}# palisade drbdadm adjust {name}", peer.name));
        here.map(|peer| format!("palisade drbdadm connect {name}:{}", peer.name)).chain(there).collect()
    }

    /// A way out that costs data: what no other node has.
    fn take_this_data(&self, lost: &[&ConnectionStatus]) -> String {
        let name = &self.0.name;
        let lost = names(lost);
        format!(
            "palisade drbdadm primary --force {name}   # only if lost for good, with what it alone had: {lost}"
        )
    }

    /// What still waits gets errors instead.
    fn give_up_use(&self, when: &str) -> String {
        format!("palisade drbdadm secondary --force {}   # only {when}: what waits here fails", self.0.name)
    }

    fn by_hand(&self) -> Option<Trouble> {
        let name = &self.0.name;
        let text = "Its I/O was suspended by hand, and waits until somebody resumes it.".to_owned();
        let remedy = vec![format!("palisade drbdadm resume-io {name}")];
        self.0.suspended_user.then(|| trouble(Level::Bad, name, "I/O was suspended by hand", text, remedy))
    }

    fn fencing(&self) -> Option<Trouble> {
        let (name, missing) = (&self.0.name, names(&self.away()));
        let text = format!(
            "Its I/O waits until a lost node is fenced or back: {missing}. The handler 'fence-peer' has not fenced it. \
             'palisade fence test {name}' looks for the cause."
        );
        let mut remedy = self.meet(&self.away());
        remedy.push(format!("palisade drbdadm resume-io {name}   # only if it is off: {missing}"));
        self.0.suspended_fencing.then(|| trouble(Level::Bad, name, "I/O waits for fencing", text, remedy))
    }

    fn split_brain(&self) -> Option<Trouble> {
        let name = &self.0.name;
        let split = self.peers(|peer| peer.split_brain);
        let first = split.first()?;
        let text = format!(
            "Split brain: this node and {} wrote alone, each without the other, and one side has to be given up. \
             'palisade split-brain show {name}' lists what they wrote. These commands keep the data of this node; those for \
             the opposite are printed there.",
            names(&split)
        );
        // The others that were refused have the data of that side.
        let others = self.peers(|peer| peer.split_brain || is_given_up(peer));
        let give_up = |peer: &&ConnectionStatus| {
            let who = &peer.name;
            format!(
                "{who}# palisade drbdadm secondary {name} && palisade drbdadm connect --discard-my-data {name}"
            )
        };
        let remedy = others
            .iter()
            .map(give_up)
            .chain(others.iter().map(|peer| format!("palisade drbdadm connect {name}:{}", peer.name)));
        let (about, short) = (format!("{name}:{}", first.name), format!("split brain with {}", first.name));
        Some(trouble(Level::Bad, &about, &short, text, remedy.collect()))
    }

    fn peer(&self, node_id: i32) -> Option<&'r ConnectionStatus> {
        self.0.connections.iter().find(|peer| peer.peer_node_id == node_id)
    }

    /// A disk that was detached again, because its attach found a split brain. The nodes have to meet with both disks
    /// attached before one side can be discarded.
    fn split_brain_at_attach(&self, device: &DeviceStatus) -> Option<Trouble> {
        let peer = self.peer(*self.0.obstacles.split_brain_at_attach.get(&device.volume)?)?;
        let (name, who) = (&self.0.name, &peer.name);
        let about = format!("{name}/{}", device.volume);
        let text = format!(
            "Split brain: this disk and that of {who} were written independently, so this one was detached again. These \
             commands discard nothing: they attach it while the nodes are disconnected. Then 'palisade explain {name}' \
             shows how to choose a side."
        );
        let demote = (self.0.role == Role::Primary).then(|| format!("palisade drbdadm secondary {name}"));
        let steps = [
            format!("palisade drbdadm disconnect {name}"),
            format!("palisade drbdadm attach {about}"),
            format!("palisade drbdadm connect {name}"),
        ];
        // Every peer that saw the split brain has dropped its connection, not only the one that is named.
        let peers =
            self.0.connections.iter().map(|peer| format!("{}# palisade drbdadm adjust {name}", peer.name));
        let remedy = demote.into_iter().chain(steps).chain(peers).collect();
        Some(trouble(Level::Bad, &about, &format!("split brain with {who}"), text, remedy))
    }

    /// The protocol does not carry the peer's reason.
    fn declined_promotion(&self) -> Option<Trouble> {
        let (name, who) = (&self.0.name, &self.peer(self.0.obstacles.promotion_declined_by?)?.name);
        let text = format!(
            "{who} declined the last promotion of this node. The usual cause is a program that reads the device there, or a \
             read-only mount. Stop that, and promote again."
        );
        let remedy = vec![format!("{who}# palisade explain {name}   # names the reader")];
        Some(trouble(
            Level::Weak,
            &format!("{name}:{who}"),
            &format!("{who} declined the promotion"),
            text,
            remedy,
        ))
    }

    fn readers(&self) -> impl Iterator<Item = Trouble> {
        self.0.obstacles.readers.iter().map(|(volume, users)| {
            let text =
                format!("No other node can become Primary while the device is read on this one: {users}.");
            let about = format!("{}/{volume}", self.0.name);
            trouble(Level::Busy, &about, "a reader blocks promotions", text, Vec::new())
        })
    }

    /// A Primary whose data is on no connected disk, but older data is.
    fn has_lost_all_data(&self) -> bool {
        self.waiting_for("own-demotion").iter().any(|peer| is_connected(peer))
    }

    /// Others went on without this Primary.
    fn cut_off(&self) -> Option<Trouble> {
        let name = &self.0.name;
        let others = self.waiting_for("own-demotion");
        let (text, remedy) = if others.is_empty() {
            return None;
        } else if self.has_lost_all_data() {
            let text = format!(
                "All disks with the data of this Primary have failed. Those of other nodes have older data: {}.",
                names(&others)
            );
            let older = format!(
                "palisade drbdadm secondary {name}   # only if the disk is lost for good, to go on with older data"
            );
            (text, vec![format!("palisade drbdadm adjust {name}"), older])
        } else {
            let text = format!(
                "This Primary was cut off, and others went on without it: {}. End what uses it here, and demote it: then it is \
                 resynced.",
                names(&others)
            );
            // Frozen I/O keeps its users from ending.
            let frozen = self.0.suspended_quorum || self.0.suspended_fencing || self.0.suspended_no_data;
            let force = frozen.then(|| self.give_up_use("if it is still in use"));
            (text, [format!("palisade drbdadm secondary {name}")].into_iter().chain(force).collect())
        };
        Some(trouble(Level::Bad, name, "has to be demoted", text, remedy))
    }

    fn newer_data(&self) -> Option<Trouble> {
        let missing = self.waiting_for("peer-data");
        let who = names(&missing);
        let text = format!(
            "No current data is within reach. A node that is away may have newer data than this one: {who}."
        );
        let mut remedy = self.meet(&missing);
        if self.0.devices.iter().all(|device| device.disk_state != DiskState::Inconsistent) {
            remedy.push(self.take_this_data(&missing));
        }
        let short = format!("waits for data of {who}");
        // Without quorum nobody could be promoted. That comes first.
        (!missing.is_empty() && self.has_quorum())
            .then(|| trouble(Level::Bad, &self.0.name, &short, text, remedy))
    }

    fn has_quorum(&self) -> bool {
        !self.0.suspended_quorum && self.0.devices.iter().all(|device| device.quorum)
    }

    fn quorum(&self) -> Option<Trouble> {
        let (name, is_primary) = (&self.0.name, self.0.role == Role::Primary);
        // Enough nodes are there, and wait for the demotion.
        if self.has_quorum() || !self.waiting_for("own-demotion").is_empty() {
            return None;
        }
        let then = match (is_primary, self.0.suspended_quorum) {
            (false, _) => "It cannot be promoted",
            (true, true) => "Its I/O waits",
            (true, false) => "Its I/O fails",
        };
        let missing = self.away();
        let mut remedy = self.meet(&missing);
        let text = if is_primary && missing.iter().any(|peer| is_given_up(peer)) {
            remedy.insert(0, self.give_up_use("if others went on"));
            format!(
                "It has no quorum, because connections were given up: by hand, or because others went on without this \
                 Primary. {then}."
            )
        } else {
            remedy.extend(is_primary.then(|| self.give_up_use("to stop its use here")));
            format!(
                "It has no quorum: too few of its nodes are connected, and the others may have gone on. {then} until enough \
                 are back. Missing: {}.",
                names(&missing)
            )
        };
        Some(trouble(Level::Bad, name, "no quorum", text, remedy))
    }

    /// A Primary that can neither read nor write.
    fn no_data(&self) -> Option<Trouble> {
        let (name, devices) = (&self.0.name, &self.0.devices);
        let has_none = self.0.role == Role::Primary
            && !devices.is_empty()
            && !devices.iter().any(|device| self.is_current_somewhere(device))
            && self.waiting_for("own-demotion").is_empty();
        if !self.0.suspended_no_data && !has_none {
            return None;
        }
        let then = if self.0.suspended_no_data { "waits" } else { "fails" };
        let mut remedy = self.meet(&self.away());
        if devices.iter().any(|device| device.disk_state == DiskState::Diskless && !device.client) {
            remedy.push(format!("palisade drbdadm adjust {name}   # only if its own disk was the last one"));
        }
        if self.0.suspended_no_data {
            let resume = format!("palisade drbdadm resume-io {name}");
            remedy.push(format!("{resume}   # only to give up what waits here: it fails"));
        }
        let text = format!("Its I/O {then}, because no disk with current data is connected.");
        Some(trouble(Level::Bad, name, &format!("I/O {then}: no data"), text, remedy))
    }

    /// Whether a trouble of the whole resource names this peer.
    fn is_told(&self, peer: &ConnectionStatus) -> bool {
        let waits = matches!(peer.waits_for.as_deref(), Some("own-demotion" | "peer-data"));
        let all_are = || self.0.suspended_fencing || self.quorum().is_some() || self.no_data().is_some();
        let is_split = || is_given_up(peer) && self.split_brain().is_some();
        let is_split_at_attach =
            self.0.obstacles.split_brain_at_attach.values().any(|id| *id == peer.peer_node_id);
        waits || !is_connected(peer) && (all_are() || is_split() || is_split_at_attach)
    }

    fn connection(&self, peer: &ConnectionStatus) -> Vec<Trouble> {
        let (name, who) = (&self.0.name, &peer.name);
        let about = format!("{name}:{who}");
        if let Some(why) = &peer.tls_trouble {
            let text = format!("There is no encrypted connection: {why}.");
            let remedy = if is_connected(peer) {
                ["disconnect", "connect"].map(|verb| format!("palisade drbdadm {verb} {about}")).to_vec()
            } else {
                let show = "palisade tls show   # until when the certificates hold".to_owned();
                vec![show, format!("{who}# palisade tls show")]
            };
            return vec![trouble(Level::Bad, &about, &format!("no TLS with {who}"), text, remedy)];
        }
        if self.is_told(peer) {
            return Vec::new();
        }
        match (peer.waits_for.as_deref(), peer.connection_state) {
            (Some("peer-demotion"), _) => {
                let text = format!(
                    "{who} was cut off as Primary. End what uses the resource there, and demote it: then it is resynced."
                );
                let remedy = vec![format!("{who}# palisade drbdadm secondary {name}")];
                vec![trouble(Level::Weak, &about, &format!("{who} has to be demoted"), text, remedy)]
            }
            (_, ConnectionState::Connected) => {
                peer.peer_devices.iter().filter_map(|device| self.replica(peer, device)).collect()
            }
            (_, ConnectionState::StandAlone) => {
                let text = format!(
                    "The connection to {who} was given up: by hand, or because one of the two refused the other for its version, \
                     secret or options. The log says which, and 'palisade doctor' compares them."
                );
                let short = format!("{who} is disconnected");
                vec![trouble(Level::Bad, &about, &short, text, self.meet(&[peer]))]
            }
            _ => {
                let behind = |device: &DeviceStatus| {
                    matches!(device.disk_state, DiskState::Outdated | DiskState::Consistent)
                        && !self.is_current_somewhere(device)
                };
                let then = if self.0.devices.iter().any(behind) {
                    "It may have newer data than this node, which is resynced when it is back."
                } else {
                    "There is one copy, or one vote, less until it is back."
                };
                let mut remedy = self.meet(&[peer]);
                remedy.push("palisade doctor   # only if it runs there: looks at the network".to_owned());
                let text = format!("{who} does not answer. {then}");
                vec![trouble(Level::Weak, &about, &format!("{who} away"), text, remedy)]
            }
        }
    }

    /// A volume and its copy on a connected peer.
    fn replica(&self, peer: &ConnectionStatus, device: &PeerDeviceStatus) -> Option<Trouble> {
        let (name, who) = (&self.0.name, &peer.name);
        let about = format!("{name}:{who}");
        let own = self.0.device(device.volume)?;
        if matches!(device.peer_disk_state, DiskState::Diskless | DiskState::Failed) && !device.peer_client {
            let text =
                format!("The disk of {who} has failed, was detached or is new. There is one copy less.");
            let remedy = self.attach(device.volume, &format!("{who}# "));
            return Some(trouble(Level::Weak, &about, &format!("{who} has lost its disk"), text, remedy));
        }
        // The disk says what is missing.
        if is_paused(device) && !self.is_current_somewhere(own) {
            return None;
        }
        if device.resync_suspended.any() {
            return self.pause(peer, device);
        }
        if device.sync.is_some() {
            let then = if device.replication_state == ReplicationState::SyncTarget {
                " Until then this node has no current copy."
            } else {
                ""
            };
            let text = format!("Volume {}: {}.{then}", device.volume, progress(peer, device));
            return Some(trouble(Level::Busy, &about, &progress_short(peer, device), text, Vec::new()));
        }
        self.difference(peer, device)
    }

    /// What a verify has found. A reconnect copies the Primary's blocks, good or bad, so it is advised without a condition
    /// only where a third replica confirms them.
    fn difference(&self, peer: &ConnectionStatus, device: &PeerDeviceStatus) -> Option<Trouble> {
        let (name, who, volume) = (&self.0.name, &peer.name, device.volume);
        let is_comparable = |replica: &PeerDeviceStatus| {
            replica.replication_state == ReplicationState::Established
                && replica.peer_disk_state == DiskState::UpToDate
        };
        // A verify with another peer may still show which side is bad.
        let verifies =
            self.replicas(volume).any(|(_, other)| other.sync.is_some_and(|sync| sync.verify.is_some()));
        let is_current = self.0.device(volume)?.disk_state == DiskState::UpToDate;
        if device.out_of_sync == 0 || !is_comparable(device) || !is_current || verifies {
            return None;
        }
        let others: Vec<_> = self
            .replicas(volume)
            .filter(|(other, replica)| other.name != *who && is_comparable(replica))
            .collect();
        let is_outvoted =
            !others.is_empty() && others.iter().all(|(_, other)| other.out_of_sync == device.out_of_sync);
        let is_confirmed = others.iter().any(|(other, replica)| {
            replica.out_of_sync == 0 && self.was_verified_beside(other, peer, volume)
        });
        let (about, size) = (format!("{name}:{who}"), bytes(device.out_of_sync as f64 * 1024.0));
        let found = format!("Volume {volume} differs from that of {who} in {size}, as a verify has found.");
        // A Primary refuses `invalidate`.
        let overwrite = |on: &str, role: Role, condition: &str| {
            let demote = if role == Role::Primary {
                format!("palisade drbdadm secondary {name} && ")
            } else {
                String::new()
            };
            format!(
                "{on}{demote}palisade drbdadm invalidate {name}/{volume}   # only if {condition}: overwrites it"
            )
        };
        let here = overwrite("", self.0.role, "the copy of this node is the bad one");
        let there =
            overwrite(&format!("{who}# "), peer.peer_role, &format!("the copy of {who} is the bad one"));
        let (text, remedy) = if is_confirmed && self.0.role == Role::Primary {
            let remedy = ["disconnect", "connect"].map(|verb| format!("palisade drbdadm {verb} {about}"));
            (format!("{found} Connecting anew resyncs that; what the Primary has wins."), remedy.into())
        } else if is_outvoted {
            let text = format!(
                "{found} It differs as much from every other replica, so the disk of this node is probably the bad one. Do \
                 not reconnect: that may copy its blocks over the good ones. Stop what uses the resource here, and take the \
                 data of the others."
            );
            (text, vec![here])
        } else {
            let text = format!(
                "{found} The log names the blocks: check which copy is the good one. A reconnect overwrites one copy with \
                 the other, whether that is good or not: the Primary wins, or else the lower node-id."
            );
            (text, vec![there, here])
        };
        Some(trouble(Level::Bad, &about, &format!("differs from {who} in {size}"), text, remedy))
    }

    /// Whether `witness` was verified completely, and at about the same time as `peer` or later.
    fn was_verified_beside(&self, witness: &ConnectionStatus, peer: &ConnectionStatus, volume: u16) -> bool {
        const SAME_RUN_SECONDS: u64 = 3600;
        let last = |peer: &ConnectionStatus| {
            self.0.history.as_ref()?.peers.get(&peer.peer_node_id)?.verified.get(&volume)
        };
        last(witness).zip(last(peer)).is_some_and(|(witness, peer)| {
            witness.complete
                && witness.differed == 0
                && witness.at.saturating_add(SAME_RUN_SECONDS) >= peer.at
        })
    }

    /// A resync that does not go on.
    fn pause(&self, peer: &ConnectionStatus, device: &PeerDeviceStatus) -> Option<Trouble> {
        let (name, who) = (&self.0.name, &peer.name);
        let about = format!("{name}:{who}");
        let short = format!("resync with {who} is paused");
        let why = device.resync_suspended;
        if why.user {
            let text = format!("The resync with {who} was paused by hand.");
            let remedy = vec![format!("palisade drbdadm resume-sync {about}")];
            Some(trouble(Level::Weak, &about, &short, text, remedy))
        } else if why.peer {
            let text = format!(
                "The resync with {who} waits there: it was paused by hand, or another one runs first."
            );
            let remedy =
                vec![format!("{who}# palisade drbdadm resume-sync {name}   # only if it was paused by hand")];
            Some(trouble(Level::Busy, &about, &short, text, remedy))
        } else {
            // The one that runs first is told.
            let runs =
                |(_, other): (_, &PeerDeviceStatus)| other.sync.is_some() && !other.resync_suspended.any();
            let text = format!("The resync with {who} begins when another one is done.");
            (!self.replicas(device.volume).any(runs))
                .then(|| trouble(Level::Busy, &about, &short, text, Vec::new()))
        }
    }

    /// What gives a node its disk back.
    fn attach(&self, volume: u16, on: &str) -> Vec<String> {
        let name = &self.0.name;
        vec![
            format!("{on}palisade drbdadm create-md {name}/{volume}   # only if the disk is new"),
            format!("{on}palisade drbdadm adjust {name}"),
        ]
    }

    fn disk(&self, device: &DeviceStatus) -> Option<Trouble> {
        if let Some(split) = self.split_brain_at_attach(device) {
            return Some(split);
        }
        let (name, volume) = (&self.0.name, device.volume);
        let about = format!("{name}/{volume}");
        let is_told = self.has_lost_all_data() || self.no_data().is_some();
        let hangs = device.statistics.is_some_and(|counters| counters.blocked_lower);
        match device.disk_state {
            state if hangs && !matches!(state, DiskState::Diskless | DiskState::Failed) => {
                let text = "Its disk has not answered a request for seconds, and I/O waits for it. The kernel's log may say \
                            why. The option 'disk-timeout' detaches such a disk automatically.";
                let has_copy =
                    self.replicas(volume).any(|(_, replica)| replica.peer_disk_state == DiskState::UpToDate);
                let detach = has_copy.then(|| {
                    format!("palisade drbdadm detach --force {about}   # only if it stays so: continues on the peers")
                });
                Some(trouble(
                    Level::Bad,
                    &about,
                    "its disk does not answer",
                    text.to_owned(),
                    detach.into_iter().collect(),
                ))
            }
            DiskState::Diskless | DiskState::Failed if !device.client && !is_told => {
                let goes_on = if self.is_current_somewhere(device) {
                    " The service goes on through the peers, with one copy less."
                } else {
                    ""
                };
                let text = format!("Its disk has failed, was detached or is new.{goes_on}");
                Some(trouble(Level::Bad, &about, "its disk is lost", text, self.attach(volume, "")))
            }
            DiskState::Inconsistent if !self.is_current_somewhere(device) => {
                let (text, remedy) = self.no_current_disk(device);
                Some(trouble(Level::Bad, &about, "its disk is Inconsistent", text, remedy))
            }
            DiskState::Inconsistent | DiskState::Outdated | DiskState::Consistent
                if self.is_left_alone(device) =>
            {
                let text = format!(
                    "Its disk is {}, and nobody resyncs it. Connecting anew compares it with the others.",
                    device.disk_state
                );
                let connect = ["disconnect", "connect"].map(|verb| format!("palisade drbdadm {verb} {name}"));
                let mut remedy = Vec::from(connect);
                if self.is_current_somewhere(device) {
                    // Both have writes of their own, and a Primary without a disk works on the other's.
                    remedy.push(format!(
                        "palisade drbdadm invalidate {about}   # only if that did not help: gives up what this disk alone has"
                    ));
                }
                Some(trouble(Level::Weak, &about, "its disk is not current", text, remedy))
            }
            _ => None,
        }
    }

    /// All nodes are connected, and none is a source for this disk.
    fn is_left_alone(&self, device: &DeviceStatus) -> bool {
        let rests = |(_, replica): (_, &PeerDeviceStatus)| {
            replica.replication_state == ReplicationState::Established && !replica.resync_suspended.any()
        };
        self.away().is_empty() && self.replicas(device.volume).all(rests)
    }

    /// An Inconsistent disk, and no current one is connected.
    fn no_current_disk(&self, device: &DeviceStatus) -> (String, Vec<String>) {
        let name = &self.0.name;
        let away = self.away();
        // A disk that is older, but whole: its node says so, or its resync waits for the newer one.
        let is_whole = |replica: &PeerDeviceStatus| {
            matches!(replica.peer_disk_state, DiskState::Outdated | DiskState::Consistent)
                || replica.replication_state == ReplicationState::PausedSyncS
        };
        let theirs = self.replicas(device.volume).find(|(_, replica)| is_whole(replica));
        let own = self.replicas(device.volume).any(|(_, replica)| is_paused(replica));
        let on = theirs.map_or_else(String::new, |(peer, _)| format!("{}# ", peer.name));
        let mut remedy = self.meet(&away);
        // A peer that was refused or disconnected is not lost, and a Primary had its data from there until then.
        let is_alive =
            |peer: &&ConnectionStatus| is_given_up(peer) || peer.waits_for.as_deref() == Some("own-demotion");
        if away.iter().any(is_alive) || !away.is_empty() && self.0.role == Role::Primary {
            let text = format!(
                "Its disk is Inconsistent, and no connected node has a current one. It is resynced when one of these is \
                 connected again: {}.",
                names(&away)
            );
            return (text, remedy);
        }
        let has_lost_disk = |replica: &PeerDeviceStatus| {
            matches!(replica.peer_disk_state, DiskState::Diskless | DiskState::Failed) && !replica.peer_client
        };
        let detached = self.replicas(device.volume).filter(|(_, replica)| has_lost_disk(replica));
        let detached: Vec<&ConnectionStatus> = detached.map(|(peer, _)| peer).collect();
        if !detached.is_empty() {
            let who = names(&detached);
            let text = format!(
                "Its disk is Inconsistent, and no connected node has a current one. A disk that is not attached may have \
                 the data: that of {who}."
            );
            remedy
                .extend(detached.iter().map(|peer| format!("{}# palisade drbdadm adjust {name}", peer.name)));
            let lost = names(&[detached, away].concat());
            remedy.push(format!("{on}palisade drbdadm primary --force {name}   # only if new, or lost for good: the disk of {lost}"));
            return (text, remedy);
        }
        let (text, when) = match (away.is_empty(), theirs.is_some() || own) {
            (true, false) => {
                let text = "Its disk has no data yet, and neither has that of another node.";
                (text.to_owned(), "on one node: the one whose data counts".to_owned())
            }
            (true, true) => {
                let text =
                    "The newest data has holes, and no node has a current disk. An older one is whole.";
                (text.to_owned(), "gives up what is newer".to_owned())
            }
            (false, _) => {
                let text = format!(
                    "Its disk is Inconsistent, and no connected node has a current one. One that is away may have it: {}.",
                    names(&away)
                );
                (text, format!("only if lost for good, with what it alone had: {}", names(&away)))
            }
        };
        remedy.push(format!("{on}palisade drbdadm primary --force {name}   # {when}"));
        (text, remedy)
    }
}

/// How far a resync or verify is, in per cent, and how long it will take at its speed so far.
fn how_far(device: &PeerDeviceStatus) -> (u64, Option<String>) {
    let (done, all) = done_of_all(device).unwrap_or_default();
    let percent = (done * 100).checked_div(all).unwrap_or(100).min(100);
    (percent, ms_left(device).map(|left| time(Duration::from_millis(left))))
}

fn what_runs(device: &PeerDeviceStatus) -> &'static str {
    if device.sync.is_some_and(|sync| sync.verify.is_some()) { "verify" } else { "resync" }
}

/// A resync or verify in a few words.
#[must_use]
pub fn progress(peer: &ConnectionStatus, device: &PeerDeviceStatus) -> String {
    let (percent, left) = how_far(device);
    let left = left.map_or_else(String::new, |left| format!(", {left} left"));
    format!("{} with {}: {percent} %{left}", what_runs(device), peer.name)
}

/// The same where there is little room.
fn progress_short(peer: &ConnectionStatus, device: &PeerDeviceStatus) -> String {
    let (percent, left) = how_far(device);
    let left = left.map_or_else(String::new, |left| format!(", {left}"));
    format!("{}: {} {percent} %{left}", peer.name, what_runs(device))
}

/// A time in its largest unit.
#[must_use]
pub fn time(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..100 => format!("{seconds} s"),
        seconds @ 100..6000 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

/// Bytes in the unit that fits.
#[must_use]
pub fn bytes(bytes: f64) -> String {
    let (unit, power) = match bytes {
        b if b < 1024.0 * 1024.0 => ("K", 10),
        b if b < 1024.0 * 1024.0 * 1024.0 => ("M", 20),
        _ => ("G", 30),
    };
    format!("{:.1} {unit}", bytes / f64::from(1u32 << power))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The troubles of a healthy Primary after a change.
    fn told(edit: impl Fn(&mut ResourceStatus)) -> Vec<Trouble> {
        let healthy = r#"[{"name": "r0", "node-id": 0, "role": "Primary", "devices": [
            {"volume": 0, "minor": 0, "disk-state": "UpToDate"}], "connections": [{"peer-node-id": 1, "name": "bob",
            "connection-state": "Connected", "peer-role": "Secondary", "peer_devices": [{"volume": 0,
            "replication-state": "Established", "peer-disk-state": "UpToDate"}]}]}]"#;
        let mut resource = ResourceStatus::read_all(healthy).unwrap().remove(0);
        edit(&mut resource);
        of(&resource)
    }

    #[test]
    fn a_healthy_resource_has_no_trouble() {
        assert_eq!(told(|_| ()), []);
    }

    #[test]
    fn the_engine_remembers_when_a_trouble_began() {
        let lost = |r: &mut ResourceStatus| {
            r.connections[0].connection_state = ConnectionState::Connecting;
            r.devices[0].quorum = false;
            r.history =
                serde_json::from_str(r#"{"peers": {"1": {"since": 7}}, "disks": {"0": ["UpToDate", 9]}}"#)
                    .unwrap();
        };
        let found = told(lost);
        assert!(!found.is_empty() && found.iter().all(|trouble| trouble.since == Some(7)), "{found:?}");
    }

    #[test]
    fn each_trouble_names_what_ends_it() {
        type Case = (fn(&mut ResourceStatus), Level, &'static str, &'static [&'static str]);
        let cases: [Case; 25] = [
            (
                |r| {
                    r.devices[0].statistics =
                        serde_json::from_str(r#"{"size": 8, "blocked-lower": true}"#).unwrap();
                },
                Level::Bad,
                "Its disk has not answered",
                &["palisade drbdadm detach --force r0/0   # only if it stays so"],
            ),
            (|r| r.suspended_user = true, Level::Bad, "by hand", &["palisade drbdadm resume-io r0"]),
            (
                |r| {
                    r.suspended_fencing = true;
                    r.connections[0].connection_state = ConnectionState::Connecting;
                },
                Level::Bad,
                "is fenced or back: bob",
                &[
                    "bob# palisade drbdadm adjust r0",
                    "palisade drbdadm resume-io r0   # only if it is off: bob",
                ],
            ),
            (
                |r| {
                    r.suspended_quorum = true;
                    r.connections[0].connection_state = ConnectionState::Connecting;
                },
                Level::Bad,
                "I/O waits until enough",
                &[
                    "bob# palisade drbdadm adjust r0",
                    "palisade drbdadm secondary --force r0   # only to stop",
                ],
            ),
            (
                |r| {
                    r.devices[0].quorum = false;
                    r.connections[0].connection_state = ConnectionState::Connecting;
                },
                Level::Bad,
                "I/O fails until enough",
                &[
                    "bob# palisade drbdadm adjust r0",
                    "palisade drbdadm secondary --force r0   # only to stop",
                ],
            ),
            (
                |r| {
                    (r.devices[0].quorum, r.role) = (false, Role::Secondary);
                    r.connections[0].connection_state = ConnectionState::StandAlone;
                },
                Level::Bad,
                "It cannot be promoted until enough",
                &["palisade drbdadm connect r0:bob", "bob# palisade drbdadm adjust r0"],
            ),
            (
                |r| {
                    r.suspended_quorum = true;
                    r.connections[0].connection_state = ConnectionState::StandAlone;
                },
                Level::Bad,
                "others went on without this Primary",
                &[
                    "palisade drbdadm secondary --force r0   # only if others went on",
                    "palisade drbdadm connect r0:bob",
                    "bob# palisade drbdadm adjust r0",
                ],
            ),
            (
                |r| {
                    (r.suspended_no_data, r.devices[0].disk_state) = (true, DiskState::Diskless);
                    r.connections[0].connection_state = ConnectionState::Connecting;
                },
                Level::Bad,
                "Its I/O waits, because no disk with current data",
                &[
                    "bob# palisade drbdadm adjust r0",
                    "palisade drbdadm adjust r0   # only if its own disk",
                    "palisade drbdadm resume-io r0   # only to give up",
                ],
            ),
            (
                |r| {
                    (r.devices[0].disk_state, r.devices[0].client) = (DiskState::Diskless, true);
                    r.connections[0].connection_state = ConnectionState::Connecting;
                },
                Level::Bad,
                "Its I/O fails, because no disk with current data",
                &["bob# palisade drbdadm adjust r0"],
            ),
            (
                |r| {
                    r.connections[0].connection_state = ConnectionState::StandAlone;
                    r.connections[0].split_brain = true;
                },
                Level::Bad,
                "wrote alone",
                &[
                    "bob# palisade drbdadm secondary r0 && palisade drbdadm connect --discard-my-data r0",
                    "palisade drbdadm connect r0:bob",
                ],
            ),
            (
                |r| {
                    r.devices[0].quorum = false;
                    r.connections[0].connection_state = ConnectionState::Connecting;
                    r.connections[0].waits_for = Some("own-demotion".into());
                },
                Level::Bad,
                "was cut off",
                &["palisade drbdadm secondary r0"],
            ),
            (
                |r| {
                    r.devices[0].disk_state = DiskState::Diskless;
                    r.connections[0].peer_devices[0].peer_disk_state = DiskState::Outdated;
                    r.connections[0].waits_for = Some("own-demotion".into());
                },
                Level::Bad,
                "have older data: bob",
                &["palisade drbdadm adjust r0", "palisade drbdadm secondary r0   # only if the disk is lost"],
            ),
            (
                |r| {
                    r.connections[0].connection_state = ConnectionState::Connecting;
                    r.connections[0].waits_for = Some("peer-demotion".into());
                },
                Level::Weak,
                "bob was cut off as Primary",
                &["bob# palisade drbdadm secondary r0"],
            ),
            (
                |r| {
                    (r.role, r.devices[0].disk_state) = (Role::Secondary, DiskState::Outdated);
                    r.connections[0].connection_state = ConnectionState::Connecting;
                    r.connections[0].waits_for = Some("peer-data".into());
                },
                Level::Bad,
                "newer data than this one: bob",
                &[
                    "bob# palisade drbdadm adjust r0",
                    "palisade drbdadm primary --force r0   # only if lost for good",
                ],
            ),
            (
                |r| r.connections[0].connection_state = ConnectionState::StandAlone,
                Level::Bad,
                "given up",
                &["palisade drbdadm connect r0:bob", "bob# palisade drbdadm adjust r0"],
            ),
            (
                |r| {
                    r.connections[0].connection_state = ConnectionState::Connecting;
                    r.connections[0].tls_trouble =
                        Some("the certificate of bob is refused: it has expired".into());
                },
                Level::Bad,
                "no encrypted connection: the certificate of bob is refused: it has expired.",
                &["palisade tls show", "bob# palisade tls show"],
            ),
            (
                |r| r.connections[0].tls_trouble = Some("it is older than that".into()),
                Level::Bad,
                "it is older than that.",
                &["palisade drbdadm disconnect r0:bob", "palisade drbdadm connect r0:bob"],
            ),
            (
                |r| r.connections[0].connection_state = ConnectionState::Connecting,
                Level::Weak,
                "does not answer",
                &["bob# palisade drbdadm adjust r0", "palisade doctor   # only if it runs there"],
            ),
            (
                |r| r.connections[0].peer_devices[0].out_of_sync = 8,
                Level::Bad,
                "differs from that of bob in 8.0 K",
                &[
                    "bob# palisade drbdadm invalidate r0/0   # only if the copy of bob is the bad one",
                    "palisade drbdadm secondary r0 && palisade drbdadm invalidate r0/0   # only if",
                ],
            ),
            (
                |r| r.connections[0].peer_devices[0].peer_disk_state = DiskState::Diskless,
                Level::Weak,
                "The disk of bob",
                &[
                    "bob# palisade drbdadm create-md r0/0   # only if the disk is new",
                    "bob# palisade drbdadm adjust r0",
                ],
            ),
            (
                |r| r.devices[0].disk_state = DiskState::Diskless,
                Level::Bad,
                "The service goes on",
                &[
                    "palisade drbdadm create-md r0/0   # only if the disk is new",
                    "palisade drbdadm adjust r0",
                ],
            ),
            (
                |r| {
                    r.role = Role::Secondary;
                    r.devices[0].disk_state = DiskState::Inconsistent;
                    r.connections[0].peer_devices[0].peer_disk_state = DiskState::Inconsistent;
                },
                Level::Bad,
                "no data yet",
                &["palisade drbdadm primary --force r0   # on one node"],
            ),
            (
                |r| {
                    (r.role, r.devices[0].disk_state) = (Role::Secondary, DiskState::Inconsistent);
                    let replica = &mut r.connections[0].peer_devices[0];
                    replica.peer_disk_state = DiskState::Inconsistent;
                    replica.replication_state = ReplicationState::PausedSyncS;
                    replica.resync_suspended.dependency = true;
                },
                Level::Bad,
                "An older one is whole",
                &["bob# palisade drbdadm primary --force r0"],
            ),
            (
                |r| r.devices[0].disk_state = DiskState::Outdated,
                Level::Weak,
                "Its disk is Outdated, and nobody resyncs it",
                &[
                    "palisade drbdadm disconnect r0",
                    "palisade drbdadm connect r0",
                    "palisade drbdadm invalidate r0/0   # only if that did not help",
                ],
            ),
            (
                |r| r.connections[0].peer_devices[0].resync_suspended.user = true,
                Level::Weak,
                "was paused by hand",
                &["palisade drbdadm resume-sync r0:bob"],
            ),
        ];
        for (edit, level, text, remedy) in cases {
            let told = told(edit);
            let [trouble] = &told[..] else { panic!("{text}: {told:?}") };
            assert_eq!(trouble.level, level, "{trouble:?}");
            assert!(trouble.text.contains(text), "{trouble:?}");
            let begin = trouble.remedy.iter().zip(remedy).all(|(line, begin)| line.starts_with(begin));
            assert!(begin && trouble.remedy.len() == remedy.len(), "{trouble:?}");
        }
    }

    #[test]
    fn what_needs_nobody_is_no_trouble() {
        let client = |r: &mut ResourceStatus| {
            (r.devices[0].disk_state, r.devices[0].client) = (DiskState::Diskless, true);
        };
        assert_eq!(told(client), [], "without a disk on purpose");
        let peer = |r: &mut ResourceStatus| {
            let replica = &mut r.connections[0].peer_devices[0];
            (replica.peer_disk_state, replica.peer_client) = (DiskState::Diskless, true);
        };
        assert_eq!(told(peer), [], "a peer without a disk on purpose");
        // Two resyncs: one runs, and the other waits for it.
        let resyncs = |r: &mut ResourceStatus| {
            r.devices[0].disk_state = DiskState::Inconsistent;
            let mut second = r.connections[0].clone();
            let waits = &mut second.peer_devices[0];
            waits.replication_state = ReplicationState::PausedSyncT;
            waits.resync_suspended.dependency = true;
            second.name = "charlie".to_owned();
            let runs = &mut r.connections[0].peer_devices[0];
            (runs.replication_state, runs.out_of_sync) = (ReplicationState::SyncTarget, 25);
            let sync = r#"{"rs-total": 100, "rs-dt-start-ms": 1, "rs-paused-ms": 0, "rs-dt0-ms": 1, "rs-db0-sectors": 50,
                "rs-dt1-ms": 1, "rs-db1-sectors": 50}"#;
            runs.sync = Some(serde_json::from_str(sync).unwrap());
            r.connections.push(second);
        };
        let told = told(resyncs);
        let [runs] = &told[..] else { panic!("{told:?}") };
        assert_eq!(runs.short, "bob: resync 50 %, 0 s");
        assert_eq!((runs.level, &runs.remedy[..]), (Level::Busy, &[][..]));
        assert_eq!(
            runs.text,
            "Volume 0: resync with bob: 50 %, 0 s left. Until then this node has no current copy."
        );
    }

    #[test]
    fn a_reconnect_is_advised_only_if_a_third_replica_confirms_the_primary() {
        let remedies = |charlie_differs: u64, charlie_verified_at: u64| {
            let found = told(|r| {
                let mut charlie =
                    ConnectionStatus { name: "charlie".into(), peer_node_id: 2, ..r.connections[0].clone() };
                charlie.peer_devices[0].out_of_sync = charlie_differs;
                r.connections[0].peer_devices[0].out_of_sync = 4;
                r.connections.push(charlie);
                let verified = |at, differed| serde_json::json!({"verified": {"0": {"at": at, "complete": true, "differed": differed}}});
                let peers = serde_json::json!({"1": verified(100_000, 4), "2": verified(charlie_verified_at, charlie_differs)});
                r.history = serde_json::from_value(serde_json::json!({ "peers": peers })).unwrap();
            });
            (found[0].text.clone(), found.into_iter().flat_map(|trouble| trouble.remedy).collect::<Vec<_>>())
        };
        assert_eq!(
            remedies(0, 99_990).1,
            ["palisade drbdadm disconnect r0:bob", "palisade drbdadm connect r0:bob"]
        );
        assert!(remedies(4, 99_990).0.contains("this node is probably the bad one"));
        for (differs, at) in [(4, 99_990), (8, 99_990), (0, 7)] {
            let (_, lines) = remedies(differs, at);
            assert!(!lines.is_empty() && lines.iter().all(|line| line.contains("# only if")), "{lines:?}");
        }
    }

    #[test]
    fn an_inconsistent_disk_is_not_forced_beside_a_peer_that_is_not_lost() {
        for (role, state, waits_for) in [
            (Role::Secondary, ConnectionState::StandAlone, None),
            (Role::Secondary, ConnectionState::StandAlone, Some("peer-data")),
            (Role::Primary, ConnectionState::Connecting, None),
            (Role::Primary, ConnectionState::Connecting, Some("own-demotion")),
        ] {
            let found = told(|r| {
                (r.role, r.devices[0].disk_state) = (role, DiskState::Inconsistent);
                r.connections[0].connection_state = state;
                r.connections[0].waits_for = waits_for.map(str::to_owned);
            });
            assert!(found.iter().any(|trouble| trouble.text.contains("Inconsistent")), "{found:?}");
            assert!(!format!("{found:?}").contains("primary --force"), "{found:?}");
        }
    }

    #[test]
    fn a_detached_disk_is_tried_before_an_inconsistent_one_is_forced() {
        let found = told(|r| {
            (r.role, r.devices[0].disk_state) = (Role::Secondary, DiskState::Inconsistent);
            r.connections[0].peer_devices[0].peer_disk_state = DiskState::Diskless;
        });
        assert!(found[0].text.contains("may have the data: that of bob"), "{found:?}");
        assert_eq!(found[0].remedy[0], "bob# palisade drbdadm adjust r0");
        assert!(found[0].remedy[1].contains("--force r0   # only if"), "{found:?}");
    }
}
