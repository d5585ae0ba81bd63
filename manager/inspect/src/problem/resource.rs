//! Problems of a whole resource: suspended I/O, split brain, quorum, missing data and blocked promotions.

use palisade_control::{ConnectionStatus, DiskState, Role};

use super::{AWAITS_FENCING, Diagnosis, Level, Problem, is_connected, is_given_up, names, problem};

impl Diagnosis<'_> {
    pub(super) fn by_hand(&self) -> Option<Problem> {
        let name = &self.0.name;
        let text = "I/O was suspended manually and stays blocked until it is resumed.".to_owned();
        let remedy = vec![format!("palisade drbdadm resume-io {name}")];
        self.0.suspended_user.then(|| problem(Level::Bad, name, "I/O suspended manually", text, remedy))
    }

    pub(super) fn pending_stop(&self) -> Option<Problem> {
        let name = &self.0.name;
        let text = "The engine was signalled to stop. It takes the resource down as soon as nothing uses it, \
                    and that cannot be cancelled.";
        let remedy =
            vec![format!("palisade drbdadm up {name}   # after its users and the engine have stopped")];
        self.0
            .obstacles
            .is_stopping
            .then(|| problem(Level::Bad, name, "engine is stopping", text.to_owned(), remedy))
    }

    pub(super) fn stale_guest(&self) -> Option<Problem> {
        let pid = self.0.obstacles.stale_guests.first()?;
        let (which, remedy) = match pid {
            0 => ("in another PID namespace".to_owned(), Vec::new()),
            _ => (format!("with pid {pid}"), vec![format!("kill {pid}   # then start it again")]),
        };
        let text =
            format!("The virtual machine {which} has lost this disk. Its I/O fails until it is restarted.");
        Some(problem(Level::Bad, &self.0.name, "guest has lost its disk", text, remedy))
    }

    pub(super) fn fencing(&self) -> Option<Problem> {
        let (name, missing) = (&self.0.name, names(&self.away()));
        let text = format!(
            "I/O is suspended until the lost peer is fenced or reconnects: {missing}. The fence-peer handler \
             has not fenced it; run 'palisade cluster fence test {name}' to find out why."
        );
        let mut remedy = self.meet(&self.away());
        remedy.push(format!(
            "palisade drbdadm resume-io {name}   # only if it is off, and has not written since: {missing}"
        ));
        self.0.suspended_fencing.then(|| problem(Level::Bad, name, AWAITS_FENCING, text, remedy))
    }

    pub(super) fn split_brain(&self) -> Option<Problem> {
        let name = &self.0.name;
        let split = self.peers(|peer| peer.split_brain);
        let first = split.first()?;
        let (about, short) = (format!("{name}:{}", first.name), format!("split brain with {}", first.name));
        if self.0.devices.iter().any(|device| device.disk_state == DiskState::Inconsistent) {
            let text = format!(
                "Split brain with {}, and the local disk is Inconsistent, as after an interrupted resync. The command \
                 below discards what is left of this node's changes.",
                names(&split)
            );
            let remedy = format!("palisade volume split-brain resolve {name} --keep {}", first.name);
            return Some(problem(Level::Bad, &about, &short, text, vec![remedy]));
        }
        // This node may be the one that was restored, or that was down while its side was given up.
        if self.forked_roster().is_some() {
            let text = format!(
                "Split brain: this node and {} have diverged. Merge their changes, or choose the side to keep.",
                names(&split)
            );
            let remedy = vec![
                format!("palisade volume split-brain show {name}"),
                format!(
                    "palisade volume split-brain resolve {name} --keep NODE   # saves a copy of the other side"
                ),
            ];
            return Some(problem(Level::Bad, &about, &short, text, remedy));
        }
        let text = format!(
            "Split brain: this node and {} have diverged. Unless they can be merged, the changes on one side must \
             be discarded. The commands below keep this node's data. Run 'palisade volume split-brain show {name}' to see \
             what each side wrote, and how to merge or keep the other side instead.",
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
        Some(problem(Level::Bad, &about, &short, text, remedy.collect()))
    }

    /// `--discard-my-data` does not help: the nodes refuse each other before they look at it.
    pub(super) fn unrelated_data(&self) -> Option<Problem> {
        let name = &self.0.name;
        let unrelated = self.peers(|peer| self.0.obstacles.unrelated.contains(&peer.peer_node_id));
        let who = &unrelated.first()?.name;
        let is_majority = self.0.is_guaranteed() && self.has_quorum();
        let quorum = if is_majority { " This node's side has quorum." } else { "" };
        let text = format!(
            "The data on {} is unrelated to this node's: one side was initialized again, or has the disk of \
             another volume.{quorum} Choose the side to discard. If several nodes have its data, stop the resource on all \
             of them first.",
            names(&unrelated)
        );
        let discard =
            ["down", "create-md", "up"].map(|verb| format!("palisade drbdadm {verb} {name}")).join(" && ");
        let mut remedy = vec![format!("{discard}   # only to discard the data on this node")];
        remedy.extend(
            unrelated
                .iter()
                .map(|peer| format!("{0}# {discard}   # only to discard the data on {0}", peer.name)),
        );
        remedy.rotate_left(usize::from(is_majority));
        remedy.extend(self.meet(&unrelated));
        Some(problem(Level::Bad, &format!("{name}:{who}"), &format!("unrelated data on {who}"), text, remedy))
    }

    /// Any command that reconnects the peer would complete the discard.
    pub(super) fn pending_discard(&self) -> Option<Problem> {
        let name = &self.0.name;
        let pending = self.peers(|peer| self.0.obstacles.discard_pending.contains(&peer.peer_node_id));
        let about = format!("{name}:{}", pending.first()?.name);
        let text = format!(
            "This node is connecting with --discard-my-data. It discards its diverging changes as soon as one \
             of these peers connects: {}.",
            names(&pending)
        );
        let complete = pending
            .iter()
            .map(|peer| format!("{}# palisade drbdadm adjust {name}   # only to discard them", peer.name));
        let cancel = pending.iter().map(|peer| {
            format!(
                "palisade drbdadm disconnect {0} && palisade drbdadm connect {0}   # only to keep them",
                format_args!("{name}:{}", peer.name)
            )
        });
        Some(problem(Level::Bad, &about, "about to discard changes", text, complete.chain(cancel).collect()))
    }

    /// The protocol does not carry the peer's reason.
    pub(super) fn declined_promotion(&self) -> Option<Problem> {
        let (name, who) = (&self.0.name, &self.peer(self.0.obstacles.promotion_declined_by?)?.name);
        let text = format!(
            "{who} declined the last promotion of this node. The usual cause is a process reading the device \
             on that node, or a read-only mount; another is that it still reaches a Primary. Stop the reader or demote \
             that Primary, then retry the promotion."
        );
        let remedy = vec![format!("{who}# palisade explain {name}   # shows the reader")];
        let short = format!("{who} declined the promotion");
        Some(problem(Level::Weak, &format!("{name}:{who}"), &short, text, remedy))
    }

    pub(super) fn forced_io_failures(&self) -> Option<Problem> {
        let name = &self.0.name;
        let text = "I/O on this node fails, because another node may have written since the device was opened. \
                    Unmount or close the device, then open it again two seconds later.";
        let remedy = vec![format!("fuser -vm /dev/drbd/by-res/{name}/*   # shows the users")];
        self.0
            .force_io_failures
            .then(|| problem(Level::Weak, name, "device must be reopened", text.into(), remedy))
    }

    pub(super) fn readers(&self) -> impl Iterator<Item = Problem> {
        self.0.obstacles.readers.iter().map(|(volume, users)| {
            let text = format!(
                "No other node can become Primary while the device is open for reading here: {users}."
            );
            let about = format!("{}/{volume}", self.0.name);
            problem(Level::Busy, &about, "reader blocks promotion", text, Vec::new())
        })
    }

    /// A Primary whose data is on no connected disk, but older data is.
    pub(super) fn has_lost_all_data(&self) -> bool {
        self.waiting_for("own-demotion").iter().any(|peer| is_connected(peer))
    }

    /// Others went on without this Primary.
    pub(super) fn cut_off(&self) -> Option<Problem> {
        let name = &self.0.name;
        let others = self.waiting_for("own-demotion");
        let (text, remedy) = if others.is_empty() {
            return None;
        } else if self.has_lost_all_data() {
            let text = format!(
                "All disks with this Primary's data have failed. These peers have older data: {}.",
                names(&others)
            );
            let older = format!(
                "palisade drbdadm secondary {name}   # only if the disk is permanently lost: continues with \
                 older data"
            );
            (text, vec![format!("palisade drbdadm adjust {name}"), older])
        } else {
            let text = format!(
                "This Primary was cut off, and these peers continued without it: {}. Stop everything that \
                 uses the resource on this node and demote it; it will then resync.",
                names(&others)
            );
            // Frozen I/O keeps its users from ending.
            let frozen = self.0.suspended_quorum || self.0.suspended_fencing || self.0.suspended_no_data;
            let force = frozen.then(|| self.give_up_use("if it is still in use"));
            (text, [format!("palisade drbdadm secondary {name}")].into_iter().chain(force).collect())
        };
        Some(problem(Level::Bad, name, "must be demoted", text, remedy))
    }

    pub(super) fn newer_data(&self) -> Option<Problem> {
        let missing = self.waiting_for("peer-data");
        let who = names(&missing);
        let text = format!(
            "No UpToDate data is reachable. A disconnected peer may have newer data than this node: {who}."
        );
        let mut remedy = self.meet(&missing);
        if self.0.devices.iter().all(|device| device.disk_state != DiskState::Inconsistent) {
            remedy.push(self.take_this_data(&missing));
        }
        let short = format!("waiting for data from {who}");
        // Without quorum nobody could be promoted. That comes first.
        (!missing.is_empty() && self.has_quorum())
            .then(|| problem(Level::Bad, &self.0.name, &short, text, remedy))
    }

    pub(super) fn has_quorum(&self) -> bool {
        !self.0.suspended_quorum && self.0.devices.iter().all(|device| device.quorum)
    }

    pub(super) fn quorum(&self) -> Option<Problem> {
        let (name, is_primary) = (&self.0.name, self.0.role == Role::Primary);
        // Enough nodes are there, and wait for the demotion.
        if self.has_quorum() || !self.waiting_for("own-demotion").is_empty() {
            return None;
        }
        let then = match (is_primary, self.0.suspended_quorum) {
            (false, _) => "This node cannot be promoted",
            (true, true) => "I/O is suspended",
            (true, false) => "I/O fails",
        };
        let missing = self.away();
        let mut remedy = self.meet(&missing);
        let text = if is_primary && missing.iter().any(|peer| is_given_up(peer)) {
            remedy.insert(0, self.give_up_use("if the peers took over"));
            format!(
                "No quorum: connections are StandAlone, either after a manual disconnect or because the \
                 peers continued without this Primary. {then}."
            )
        } else {
            remedy.extend(is_primary.then(|| self.give_up_use("to stop using it on this node")));
            if missing.is_empty() {
                format!(
                    "No quorum: all nodes are connected, but too few of them have a current disk. {then}."
                )
            } else {
                remedy.extend(self.force_without_quorum());
                format!(
                    "No quorum: too few nodes are connected, and the others may have taken over. {then} until \
                 enough nodes reconnect. Missing: {}.",
                    names(&missing)
                )
            }
        };
        Some(problem(Level::Bad, name, super::NO_QUORUM, text, remedy))
    }

    /// A Primary that can neither read nor write.
    pub(super) fn no_data(&self) -> Option<Problem> {
        let (name, devices) = (&self.0.name, &self.0.devices);
        let has_none = self.0.role == Role::Primary
            && !devices.is_empty()
            && !devices.iter().any(|device| self.is_current_somewhere(device))
            && self.waiting_for("own-demotion").is_empty();
        if !self.0.suspended_no_data && !has_none {
            return None;
        }
        let then = if self.0.suspended_no_data { "is suspended" } else { "fails" };
        let mut remedy = self.meet(&self.away());
        if devices.iter().any(|device| device.disk_state == DiskState::Diskless && !device.client) {
            remedy.push(format!(
                "palisade drbdadm adjust {name}   # only if the local disk was the last UpToDate one"
            ));
        }
        if self.0.suspended_no_data {
            let resume = format!("palisade drbdadm resume-io {name}");
            remedy.push(format!("{resume}   # only to fail the pending I/O"));
        }
        let text = format!("I/O {then} because no UpToDate disk is reachable.");
        Some(problem(Level::Bad, name, &format!("I/O {then}: no data"), text, remedy))
    }
}
