//! Problems with one peer: its connection, its replicas, resyncs and verify results.

use palisade_control::{
    ConnectionState, ConnectionStatus, DeviceStatus, DiskState, Obstacles, PeerDeviceStatus,
    ReplicationState, Role, Verified,
};
use palisade_os::human;

use super::display::{progress, progress_short};
use super::{Diagnosis, Level, Problem, is_connected, is_given_up, is_paused, problem};

impl Diagnosis<'_> {
    /// Whether a problem of the whole resource names this peer.
    fn is_told(&self, peer: &ConnectionStatus) -> bool {
        let waits = matches!(peer.waits_for.as_deref(), Some("own-demotion" | "peer-data"));
        let all_are = || self.0.suspended_fencing || self.quorum().is_some() || self.no_data().is_some();
        let is_split = || is_given_up(peer) && self.split_brain().is_some();
        let is_split_at_attach =
            self.0.obstacles.split_brain_at_attach.values().any(|id| *id == peer.peer_node_id);
        let Obstacles { unrelated, discard_pending, .. } = &*self.0.obstacles;
        let diverged = self.0.obstacles.rosters.values().flat_map(|roster| &roster.diverged);
        let diverged = diverged.filter(|_| peer.connection_state == ConnectionState::Connecting);
        let is_named =
            unrelated.iter().chain(discard_pending).chain(diverged).any(|id| *id == peer.peer_node_id);
        waits || is_named || !is_connected(peer) && (all_are() || is_split() || is_split_at_attach)
    }

    pub(super) fn connection(&self, peer: &ConnectionStatus) -> Vec<Problem> {
        let (name, who) = (&self.0.name, &peer.name);
        let about = format!("{name}:{who}");
        if let Some(why) = &peer.tls_trouble {
            let text = format!("No encrypted connection: {why}.");
            let remedy = if is_connected(peer) {
                ["disconnect", "connect"].map(|verb| format!("palisade drbdadm {verb} {about}")).to_vec()
            } else {
                let show = "palisade cluster tls show   # shows when the certificates expire".to_owned();
                vec![show, format!("{who}# palisade cluster tls show")]
            };
            return vec![problem(Level::Bad, &about, &format!("no TLS with {who}"), text, remedy)];
        }
        if is_given_up(peer) && self.0.obstacles.fenced.contains(&peer.peer_node_id) {
            let text = format!(
                "{who} was fenced by fence_palisade, so this node does not replicate with it. Pacemaker \
                 unfences it when it rejoins the cluster."
            );
            let remedy = vec![
                format!("{who}# systemctl start pacemaker"),
                format!("palisade node replace {who}   # only if it was reinstalled"),
                format!("palisade node replace {who} NEW   # only if it is dead"),
                format!(
                    "fence_palisade --action on --plug {who}   # only if it is not to rejoin the cluster"
                ),
            ];
            return vec![problem(Level::Weak, &about, &format!("{who} is fenced"), text, remedy)];
        }
        if self.is_told(peer) {
            return Vec::new();
        }
        match (peer.waits_for.as_deref(), peer.connection_state) {
            (Some("peer-demotion"), ConnectionState::Connected) => {
                let text = format!("{who} is Primary, but cannot reach any UpToDate disk.");
                vec![problem(Level::Weak, &about, &format!("{who} has no data"), text, self.explain_on(peer))]
            }
            (Some("peer-demotion"), _) => {
                let text = format!(
                    "{who} was cut off as Primary. Stop everything that uses the resource on that node and \
                     demote it; it will then resync."
                );
                let remedy = vec![format!("{who}# palisade drbdadm secondary {name}")];
                vec![problem(Level::Weak, &about, &format!("{who} must be demoted"), text, remedy)]
            }
            (_, ConnectionState::Connected) => {
                peer.peer_devices.iter().filter_map(|device| self.replica(peer, device)).collect()
            }
            (_, ConnectionState::StandAlone) => {
                let text = format!(
                    "The connection to {who} is StandAlone: it was disconnected manually, or one node \
                     rejected the other's version, shared secret, options or unrelated data. Check the log for the reason, \
                     or run 'palisade doctor' to compare the nodes. If the data is unrelated, first run 'palisade drbdadm down', \
                     'create-md' and 'up' on the node whose data you want to discard."
                );
                let short = format!("{who} is disconnected");
                vec![problem(Level::Bad, &about, &short, text, self.meet(&[peer]))]
            }
            _ => {
                let behind = |device: &DeviceStatus| {
                    matches!(device.disk_state, DiskState::Outdated | DiskState::Consistent)
                        && !self.is_current_somewhere(device)
                };
                let is_behind = self.0.devices.iter().any(behind);
                let then = if is_behind {
                    "It may have newer data, so this node cannot be promoted until it reconnects."
                } else {
                    "Redundancy is reduced until it reconnects."
                };
                let mut remedy = self.meet(&[peer]);
                remedy.push(
                    "palisade doctor   # only if the resource is up on that node: checks the network"
                        .to_owned(),
                );
                if is_behind
                    && self.has_quorum()
                    && !self.0.is_asynchronous()
                    && self.waiting_for("peer-data").is_empty()
                {
                    remedy.push(self.take_this_data(&self.away()));
                }
                let text = format!(
                    "{who} is unreachable or does not accept the connection. {then} If {who} is up, it may be \
                     StandAlone; run 'palisade explain {}' there.",
                    self.0.name
                );
                vec![problem(Level::Weak, &about, &format!("{who}{}", super::OFFLINE), text, remedy)]
            }
        }
    }

    /// A volume and its copy on a connected peer.
    fn replica(&self, peer: &ConnectionStatus, device: &PeerDeviceStatus) -> Option<Problem> {
        let (name, who) = (&self.0.name, &peer.name);
        let about = format!("{name}:{who}");
        let own = self.0.device(device.volume)?;
        if device.replication_state == ReplicationState::Off {
            let text = format!(
                "Volume {} is not replicated to {who}: it is not configured there, or its handshake has not finished.",
                device.volume
            );
            let remedy = vec![format!("{who}# palisade drbdadm adjust {name}")];
            return Some(problem(Level::Weak, &about, &format!("not replicated to {who}"), text, remedy));
        }
        if matches!(device.peer_disk_state, DiskState::Diskless | DiskState::Failed) && !device.peer_client {
            let text =
                format!("The disk on {who} has failed, was detached or is new. One replica is missing.");
            // Its undo log may be full, which only that node knows.
            let remedy = if self.is_asynchronous(peer) {
                self.explain_on(peer)
            } else {
                self.attach(device.volume, &format!("{who}# "))
            };
            return Some(problem(Level::Weak, &about, &format!("{who} lost its disk"), text, remedy));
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
                " The local disk is not UpToDate until it finishes."
            } else {
                ""
            };
            let text = format!("Volume {}: {}.{then}", device.volume, progress(peer, device));
            return Some(problem(Level::Busy, &about, &progress_short(peer, device), text, Vec::new()));
        }
        // Any other local disk is reported itself.
        if device.peer_disk_state == DiskState::Outdated
            && (own.client || own.disk_state == DiskState::UpToDate)
        {
            let text = format!("Volume {} is Outdated on {who}.", device.volume);
            return Some(problem(
                Level::Weak,
                &about,
                &format!("{who} is Outdated"),
                text,
                self.explain_on(peer),
            ));
        }
        if device.peer_disk_state == DiskState::Inconsistent
            && device.replication_state == ReplicationState::Established
            && own.disk_state == DiskState::UpToDate
        {
            let text = format!(
                "Volume {} is Inconsistent on {who}, which is not being resynced from this node.",
                device.volume
            );
            let short = format!("{who} is Inconsistent");
            return Some(problem(Level::Busy, &about, &short, text, self.explain_on(peer)));
        }
        self.difference(peer, device)
    }

    pub(super) fn explain_on(&self, peer: &ConnectionStatus) -> Vec<String> {
        vec![format!("{}# palisade explain {}", peer.name, self.0.name)]
    }

    /// What a verify has found. A scrub is the safe repair. A reconnect copies the Primary's blocks, good or bad, so it is
    /// advised without a condition only where a third replica confirms them.
    fn difference(&self, peer: &ConnectionStatus, device: &PeerDeviceStatus) -> Option<Problem> {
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
        // Two Secondaries that differ also mark the blocks for their Primary, which says nothing about its disk. The marks
        // outlast a Primary that fails.
        let has_found = self.0.connections.iter().any(|peer| self.verify_found_difference(peer, volume));
        let is_inferred = |peer: &ConnectionStatus| {
            (peer.peer_role == Role::Primary && self.0.history.is_some() || has_found)
                && !self.verify_found_difference(peer, volume)
        };
        let agrees = |(other, replica): &(&ConnectionStatus, &PeerDeviceStatus)| {
            replica.out_of_sync == device.out_of_sync && !is_inferred(other)
        };
        if is_inferred(peer) && others.iter().any(|(_, other)| other.out_of_sync > 0) {
            return None;
        }
        let is_outvoted = !others.is_empty() && others.iter().all(agrees);
        let is_confirmed = others.iter().any(|(other, replica)| {
            replica.out_of_sync == 0 && self.was_verified_beside(other, peer, volume)
        });
        let (about, size) = (format!("{name}:{who}"), human::size(device.out_of_sync.saturating_mul(1024)));
        if self.awaits_lost_primary(peer, volume) {
            let text = format!(
                "{size} of volume {volume} may differ on {who}, because a Primary was lost while writing. These \
                 blocks are resynced when a node is promoted, or 30 s after the loss."
            );
            return Some(problem(
                Level::Busy,
                &about,
                &format!("{size} to resync with {who}"),
                text,
                Vec::new(),
            ));
        }
        // Only an engine has a history, and knows whether a verify has set the marks.
        let found =
            if self.0.history.is_none() || has_found || !self.0.obstacles.verify_differences.is_empty() {
                format!("Online verify found {size} of volume {volume} out of sync with {who}.")
            } else {
                format!("{size} of volume {volume} is marked as out of sync with {who}.")
            };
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
        let here = overwrite("", self.0.role, "the local replica is the bad one");
        let there =
            overwrite(&format!("{who}# "), peer.peer_role, &format!("the replica on {who} is the bad one"));
        let scrub = self.0.device(volume)?.scrub.as_ref().filter(|scrub| scrub.obstacle.is_none());
        if scrub.is_some_and(|scrub| scrub.progress.undecided_bytes() > 0) {
            // That is reported as a problem of its own.
            return None;
        }
        let (text, remedy) = if scrub.is_some() {
            let text = format!(
                "{found} A scrub determines which copy is right and repairs the others. Until then, \
                 reconnecting or restarting a node may overwrite a good copy."
            );
            (text, vec![format!("palisade volume scrub start {name}/{volume} --wait")])
        } else if is_confirmed && self.0.role == Role::Primary {
            let remedy = ["disconnect", "connect"].map(|verb| format!("palisade drbdadm {verb} {about}"));
            (format!("{found} Reconnect to resync those blocks from the Primary."), remedy.into())
        } else if is_outvoted {
            let text = format!(
                "{found} The same amount differs from every other replica, so the local disk is probably the \
                 bad one. Do not reconnect: that may copy its blocks over the good ones. Stop everything \
                 that uses the resource on this node, then resync from the peers."
            );
            (text, vec![here])
        } else {
            let text = format!(
                "{found} The log lists the blocks; check which replica is correct. Reconnecting may overwrite \
                 one replica with the other, correct or not."
            );
            (text, vec![there, here])
        };
        Some(problem(Level::Bad, &about, &format!("{size} out of sync with {who}"), text, remedy))
    }

    /// Under the guarantee, the survivors of a Primary keep its last writes marked while it may still return.
    fn awaits_lost_primary(&self, peer: &ConnectionStatus, volume: u16) -> bool {
        let mut roles = self.0.connections.iter().map(|peer| peer.peer_role).chain([self.0.role]);
        self.0.is_guaranteed()
            && roles.clone().any(|role| role == Role::Unknown)
            && roles.all(|role| role != Role::Primary)
            && !self.verify_found_difference(peer, volume)
    }

    /// Whether `witness` was verified completely, and at about the same time as `peer` or later.
    fn was_verified_beside(&self, witness: &ConnectionStatus, peer: &ConnectionStatus, volume: u16) -> bool {
        const SAME_RUN_SECONDS: u64 = 3600;
        self.last_verify(witness, volume).zip(self.last_verify(peer, volume)).is_some_and(
            |(witness, peer)| {
                witness.complete
                    && witness.differed == 0
                    && witness.at.saturating_add(SAME_RUN_SECONDS) >= peer.at
            },
        )
    }

    fn verify_found_difference(&self, peer: &ConnectionStatus, volume: u16) -> bool {
        self.last_verify(peer, volume).is_some_and(|last| last.differed > 0)
    }

    fn last_verify(&self, peer: &ConnectionStatus, volume: u16) -> Option<&Verified> {
        self.0.history.as_ref()?.peers.get(&peer.peer_node_id)?.verified.get(&volume)
    }

    /// A resync that does not go on.
    fn pause(&self, peer: &ConnectionStatus, device: &PeerDeviceStatus) -> Option<Problem> {
        let (name, who) = (&self.0.name, &peer.name);
        let about = format!("{name}:{who}");
        let short = format!("resync with {who} paused");
        let why = device.resync_suspended;
        if why.user {
            let text = format!("The resync with {who} was paused manually.");
            let remedy = vec![format!("palisade drbdadm resume-sync {about}")];
            Some(problem(Level::Weak, &about, &short, text, remedy))
        } else if why.peer {
            let text = format!(
                "The resync with {who} is paused on that node, either manually or until another resync \
                 finishes."
            );
            let remedy = vec![format!(
                "{who}# palisade drbdadm resume-sync {name}   # only if it was paused manually"
            )];
            Some(problem(Level::Busy, &about, &short, text, remedy))
        } else {
            // The one that runs first is told.
            let runs =
                |(_, other): (_, &PeerDeviceStatus)| other.sync.is_some() && !other.resync_suspended.any();
            let text = format!("The resync with {who} will start when another resync finishes.");
            (!self.replicas(device.volume).any(runs))
                .then(|| problem(Level::Busy, &about, &short, text, Vec::new()))
        }
    }
}
