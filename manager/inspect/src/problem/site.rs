//! The problems of a node at an asynchronous site.

use palisade_control::{ConnectionStatus, DiskState, RosterStatus};
use palisade_metadata::note::undo_of;
use palisade_roster::Roster;

use super::{Diagnosis, Level, Problem, is_connected, problem};
use crate::lag;

impl Diagnosis<'_> {
    /// The loss of the site that has the volume comes first: the image may then be the last copy, and must not be given up.
    pub(super) fn blocked_at_site(&self) -> Option<Problem> {
        self.main_site_lost().or_else(|| self.undo_failure())
    }

    /// After a switch to a site of one node, which a mere mount there can cause.
    pub(super) fn only_copy(&self) -> Option<Problem> {
        let name = &self.0.name;
        let roster = Roster::from(self.0.obstacles.rosters.values().next()?.record?);
        let learners = self.peers(|peer| self.0.lags().any(|lag| lag.node == peer.peer_node_id));
        let [back, _, ..] = learners[..] else { return None };
        let text = "A write is only on this node until it reaches the others, as after a switch of sites.";
        let remedy = vec![format!("palisade volume promote {name} {}   # switches sites", back.name)];
        let voters = roster.voters.iter().map(|n| i32::from(n.get()));
        voters
            .eq([self.0.node_id])
            .then(|| problem(Level::Weak, name, "has the only synchronous copy", text.to_owned(), remedy))
    }

    /// Nothing says whether a stale disk or an asynchronous replica has the newer data.
    pub(super) fn mention_other_site(&self, problems: &mut [Problem]) {
        if self.0.is_asynchronous() {
            return;
        }
        let learners =
            self.peers(|peer| is_connected(peer) && self.0.lags().any(|lag| lag.node == peer.peer_node_id));
        for problem in problems {
            let Some(at) = problem.forcing_remedy() else { continue };
            let Problem { text, remedy, .. } = problem;
            for ConnectionStatus { name, .. } in &learners {
                *text += &format!(" The asynchronous replica {name} may have newer data.");
                remedy.insert(
                    at,
                    format!(
                        "palisade volume promote {} {name}   # only if the current data is lost: first says what {name} has",
                        self.0.name
                    ),
                );
            }
        }
    }

    fn undo_failure(&self) -> Option<Problem> {
        let name = &self.0.name;
        let mut devices = self.0.devices.iter();
        let (device, why) =
            devices.find_map(|one| Some((one, self.0.obstacles.undo.get(&one.volume)?.failure.as_ref()?)))?;
        let text = format!(
            "The resync has stopped, because the last consistent image cannot be kept: {why}. Fix that first. If you delete {} \
             instead, this replica is unusable until the resync ends.",
            undo_of(device.minor).display()
        );
        let remedy = vec![format!("palisade drbdadm adjust {name}")];
        Some(problem(Level::Bad, &format!("{name}/{}", device.volume), "cannot keep the image", text, remedy))
    }

    fn main_site_lost(&self) -> Option<Problem> {
        let (name, rosters) = (&self.0.name, || self.0.obstacles.rosters.values());
        if rosters().all(|roster| !roster.usable.is_empty()) && self.has_quorum() {
            return None;
        }
        let mut remedy = self.meet(&self.away());
        let mut text = "The site that has the volume is unreachable or unavailable.".to_owned();
        if let Some(own) = lag::own(self.0) {
            text += " This is an asynchronous replica. ";
            if self.0.devices.iter().any(|device| device.disk_state < DiskState::Inconsistent) {
                text += "Its disk is detached.";
                remedy.push(format!("palisade drbdadm adjust {name}"));
            } else if self.0.devices.iter().all(|device| lag::has_image(self.0, device)) {
                let node = palisade_os::hostname();
                text += &lag::loss("It", Some(own));
                remedy.push(format!(
                    "palisade volume promote {name} {node} --force   # only if that site is lost"
                ));
            } else {
                text += "It has no consistent image.";
            }
        } else {
            let votes = |roster: &RosterStatus| {
                roster.record.is_none_or(|record| {
                    Roster::from(record).voters.iter().any(|n| self.0.node_id == i32::from(n.get()))
                })
            };
            let replicas = self.peers(|peer| is_connected(peer) && self.is_asynchronous(peer));
            if replicas.is_empty() || rosters().any(votes) {
                return None;
            }
            remedy.extend(replicas.into_iter().flat_map(|peer| self.explain_on(peer)));
        }
        for why in self.0.obstacles.undo.values().filter_map(|undo| undo.failure.as_ref()) {
            text += &format!(" Its undo log has failed: {why}. Do not delete the log.");
        }
        let short = if self.away().is_empty() { "main site unavailable" } else { super::SITE_UNREACHABLE };
        Some(problem(Level::Weak, name, short, text, remedy))
    }

    pub(super) fn is_asynchronous(&self, peer: &ConnectionStatus) -> bool {
        self.0.lags().any(|lag| lag.node == peer.peer_node_id)
    }
}
