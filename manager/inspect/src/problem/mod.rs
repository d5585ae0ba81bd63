//! What is wrong with a resource, why, and which commands end it. [`of`] is the one place that judges a state for people:
//! `palisade explain`, `palisade monitor top` and `palisade doctor` say what it says.

mod connection;
mod disk;
mod display;
mod resource;
mod roster;
mod scrub;
mod site;

/// The disks of a resource that has no problem.
pub fn healthy_disk(status: &ResourceStatus) -> &'static str {
    let is_client = !status.devices.is_empty() && status.devices.iter().all(|device| device.client);
    if is_client { "diskless as configured" } else { "UpToDate" }
}

#[cfg(test)]
mod tests;

use palisade_control::{
    ConnectionState, ConnectionStatus, DeviceStatus, DiskState, PeerDeviceStatus, ReplicationState,
    ResourceStatus,
};
use serde::{Deserialize, Serialize};

pub use display::progress;

/// [`Problem::short`] of I/O that is suspended for fencing.
pub const AWAITS_FENCING: &str = "waiting for fencing";
/// Ends [`Problem::short`] of a peer that is unreachable.
pub const OFFLINE: &str = " offline";

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// How bad it is.
    pub level: Level,
    /// The resource, `r0/0` for a volume, or `r0:bob` for a peer.
    pub about: String,
    /// In a few words, which fit into the last column of `palisade monitor top`.
    pub short: String,
    /// In sentences.
    pub text: String,
    /// When it began, in seconds since 1970, if the engine remembers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// Commands that end it, in this order. Those for another node begin with its name, as in `bob# …`. One that ends in
    /// `# only …` is for that case alone.
    pub remedy: Vec<String>,
}

impl Problem {
    /// The position of the remedy that forces a promotion.
    pub(super) fn forcing_remedy(&self) -> Option<usize> {
        self.remedy.iter().position(|line| line.contains("primary --force"))
    }

    /// Whether it is about a resource, or about one of its volumes or peers.
    pub fn is_about(&self, resource: &str) -> bool {
        self.resource() == resource
    }

    /// What it is about, without the peer and the volume.
    #[must_use]
    pub fn resource(&self) -> &str {
        self.about.split([':', '/']).next().unwrap_or_default()
    }
}

/// All problems of a resource, the worst first. What has one cause is told once.
#[must_use]
pub fn of(resource: &ResourceStatus) -> Vec<Problem> {
    let diagnosis = Diagnosis(resource);
    let causes = [
        diagnosis.by_hand(),
        diagnosis.stale_guest(),
        diagnosis.fencing(),
        diagnosis.split_brain(),
        diagnosis.forked_roster(),
        diagnosis.unrelated_data(),
        diagnosis.pending_discard(),
        diagnosis.pending_stop(),
    ];
    let mut found: Vec<Problem> = causes.into_iter().flatten().collect();
    let blocked = diagnosis.blocked_at_site().map_or_else(|| diagnosis.blocked_by_roster(), |one| vec![one]);
    if blocked.is_empty() {
        found.extend(diagnosis.cut_off());
        found.extend(diagnosis.newer_data());
        found.extend(diagnosis.quorum());
        found.extend(diagnosis.no_data());
        found.extend(diagnosis.declined_promotion());
        found.extend(resource.connections.iter().flat_map(|peer| diagnosis.connection(peer)));
        found.extend(resource.devices.iter().filter_map(|device| diagnosis.disk(device)));
    } else {
        found.extend(resource.devices.iter().filter_map(|device| diagnosis.outgrown(device)));
    }
    found.iter_mut().for_each(|problem| problem.since = began(resource, problem));
    // Not before: the age of a disk's state is not the age of these.
    if blocked.is_empty() {
        found.extend(diagnosis.abstentions());
        found.extend(diagnosis.possibly_stale());
    }
    found.extend(blocked);
    diagnosis.mention_other_site(&mut found);
    found.extend(diagnosis.forced_io_failures());
    found.extend(resource.devices.iter().filter_map(|device| diagnosis.undecided(device)));
    found.extend(resource.devices.iter().filter_map(|device| diagnosis.repaired(device)));
    if found.is_empty() {
        found.extend(resource.devices.iter().filter_map(|device| diagnosis.settling(device)));
    }
    found.extend(diagnosis.only_copy());
    found.sort_by_key(|problem| std::cmp::Reverse(problem.level));
    // They matter least.
    found.extend(diagnosis.readers());
    found
}

/// When the state began that a problem is about. One of the whole resource began when its first peer was lost, but
/// quorum lasted until the last one was.
fn began(resource: &ResourceStatus, problem: &Problem) -> Option<u64> {
    let history = resource.history.as_ref()?;
    let away = |peer: &ConnectionStatus| {
        history.peers.get(&peer.peer_node_id).filter(|known| !known.together).map(|known| known.since)
    };
    match problem.about.strip_prefix(&resource.name)?.split_at_checked(1) {
        Some((":", name)) => away(resource.connections.iter().find(|peer| peer.name == name)?),
        Some(("/", volume)) => {
            // The disk of a client never changes its state.
            let device = resource.device(volume.parse().ok()?).filter(|device| !device.client)?;
            history.disks.get(&device.volume).map(|(_, since)| *since)
        }
        _ if resource.suspended_user => None,
        _ if problem.short == NO_QUORUM => resource.connections.iter().filter_map(away).max(),
        _ => resource.connections.iter().filter_map(away).min(),
    }
}

pub const ENGINE_DIED: &str = "engine died";
pub const ENGINE_HANGS: &str = "engine not responding";

/// A resource that is configured for this host, and has no engine. `was_killed`: it had one, which did not end as it
/// should.
#[must_use]
pub fn down(name: &str, was_killed: bool) -> Problem {
    let (short, text) = if was_killed {
        let text = "The engine was killed or has crashed. I/O on its devices blocks or fails. If it is not back within seconds, see the journal of palisaded.";
        (ENGINE_DIED, text)
    } else {
        ("down", "The resource is configured for this node but is not running.")
    };
    let remedy = vec![format!("palisade drbdadm up {name}")];
    problem(Level::Bad, name, short, text.to_owned(), remedy)
}

/// The problems of a resource that `palisade-tiebreaker` serves on this host. It has no disk, no device and no engine, so
/// the remedies of [`of`] do not apply.
#[must_use]
pub fn of_tiebreaker(resource: &ResourceStatus) -> Vec<Problem> {
    let name = &resource.name;
    let lost = resource.connections.iter().filter(|peer| peer.connection_state != ConnectionState::Connected);
    lost.map(|ConnectionStatus { name: peer, .. }| {
        let text = format!("palisade-tiebreaker is running on this node but is not connected to {peer}.");
        let remedy = vec![format!("{peer}# palisade explain {name}")];
        problem(Level::Weak, &format!("{name}:{peer}"), "not connected", text, remedy)
    })
    .chain(Diagnosis(resource).abstentions())
    .collect()
}

/// The summary of a resource or volume without quorum.
const NO_QUORUM: &str = "no quorum";

/// The summary on an asynchronous replica that is cut off.
pub const SITE_UNREACHABLE: &str = "main site unreachable";

/// The summary of [`interrupted`].
pub const INTERRUPTED: &str = "command interrupted";

/// A `palisade volume` command that was interrupted. `what` names it as the subject of a sentence.
#[must_use]
pub fn interrupted(name: &str, what: &str, remedy: Vec<String>) -> Problem {
    let text = format!("{what} was interrupted. Run the command again before you change anything else.");
    problem(Level::Bad, name, INTERRUPTED, text, remedy)
}

/// A node that serves a volume while `holder`, at another site, does too.
#[must_use]
pub fn rival_site(name: &str, holder: &str) -> Problem {
    let text = format!(
        "{holder} also serves this volume, and the two are not connected. This node was restored from an older copy, or a \
         site was promoted by force. Connect them before you use the volume here."
    );
    problem(Level::Bad, name, "two sites serve it", text, vec![format!("palisade drbdadm adjust {name}")])
}

/// A `drbd.conf` that cannot be loaded. The error may quote a secret, so only `palisade config lint` shows it.
#[must_use]
pub fn invalid_configuration() -> Problem {
    let text =
        "drbd.conf is invalid, so no resource can start there; run 'palisade config lint' on that node."
            .to_owned();
    problem(Level::Bad, "drbd.conf", "invalid configuration", text, vec!["palisade config lint".to_owned()])
}

/// A `palisade.toml` that cannot be loaded. Running engines keep their settings, so only the next start would show it.
#[must_use]
pub fn invalid_settings() -> Problem {
    let text =
        "palisade.toml is invalid, so no resource can start there; run 'palisade doctor' on that node."
            .to_owned();
    problem(Level::Bad, "palisade.toml", "invalid configuration", text, vec!["palisade doctor".to_owned()])
}

/// An engine that cannot be asked, and why: the words of whoever tried. `process` is its number, if that is known.
#[must_use]
pub fn silent(name: &str, why: &str, process: Option<i32>) -> Problem {
    let text = format!("Cannot query the engine: {why}. I/O on its devices blocks while it hangs.");
    let ends = process.map(|process| format!("kill -KILL {process}   # only if it does not recover"));
    let remedy = ends.into_iter().chain([format!("palisade drbdadm up {name}")]).collect();
    problem(Level::Bad, name, ENGINE_HANGS, text, remedy)
}

/// An engine whose language this program does not speak.
#[must_use]
pub fn other_version(name: &str, version: &str, process: Option<i32>) -> Problem {
    let text = format!(
        "The running engine (version {version}) is incompatible with this command. Stop everything that uses \
         its devices on this node, then restart it."
    );
    let ends = process.map(|process| format!("kill {process}"));
    let remedy = ends.into_iter().chain([format!("palisade drbdadm up {name}")]).collect();
    problem(Level::Bad, name, "engine version mismatch", text, remedy)
}

pub(super) fn problem(level: Level, about: &str, short: &str, text: String, remedy: Vec<String>) -> Problem {
    Problem { level, about: about.to_owned(), short: short.to_owned(), text, since: None, remedy }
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

/// Finds the problems of one resource. The checks are in the submodules; the helpers they share are here.
struct Diagnosis<'r>(&'r ResourceStatus);

impl<'r> Diagnosis<'r> {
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
            "palisade drbdadm primary --force {name}   # only if these peers and their newer data are \
             permanently lost: {lost}"
        )
    }

    /// What still waits gets errors instead.
    fn give_up_use(&self, when: &str) -> String {
        format!("palisade drbdadm secondary --force {}   # only {when}: fails pending I/O", self.0.name)
    }

    fn peer(&self, node_id: i32) -> Option<&'r ConnectionStatus> {
        self.0.connections.iter().find(|peer| peer.peer_node_id == node_id)
    }
}
