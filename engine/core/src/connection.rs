//! A connection and its volumes' replication bookkeeping: the data, not the rules.

pub(crate) mod pending;

use crate::auth::DigestAlg;
use crate::config::{NetConfig, PeerDeviceConfig};
use crate::inference::told::ReportedUuids;
use crate::io::{CodecCtx, PeerSpec};
use crate::replica::received::Received;
use crate::resync::state::{Grown, LateAck, SourceRequest, TargetState};
use crate::state::PdStates;
use crate::tables::strategy::Strategy;
use crate::types::{NodeId, Time, VolumeNr};
use crate::write::sent::SentEpochs;
use bytes::Bytes;
use palisade_wire::enums::{DiskState, ReplState, Role};
use palisade_wire::{DagtagReq, Features, Packet, StateWord};
use pending::PeerCalls;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How far the handshake of a link got (`spec/wire-protocol.md` §4.4).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Phase {
    /// No link.
    #[default]
    Down,
    /// Features sent, the peer's awaited.
    Features,
    /// Challenge sent, the peer's awaited.
    Challenge,
    /// Response sent, or kept back from an 8.4 peer that has not given its own; the peer's awaited.
    Response,
    /// P_PROTOCOL sent, the peer's awaited (the lower node also starts its transaction).
    Protocol,
    /// Ready for the connect transaction.
    Ready,
}

/// What the handshake decided against a connection; the later one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Veto {
    /// Try again later.
    Retry,
    /// Go StandAlone.
    Disconnect,
}

/// What happens to the bitmap before it is exchanged.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Preparation {
    /// What the comparison wants: with the node whose slot is copied, and the peer's generation.
    Compared { strategy: Strategy, copy_from: Option<u8>, theirs: u64 },
    /// All bits are set: the exchange is for a resync of everything.
    Whole,
}

/// The own bitmap in an exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum OwnBitmap {
    #[default]
    Due,
    Sent,
    /// Everything is resynced: both sides set all bits, and no bitmap travels.
    Whole,
}

/// How far the bitmap exchange is.
#[derive(Clone, Debug, Default)]
pub(crate) struct BitmapExchange {
    /// This learner has asked for its image to be kept.
    pub image_kept: bool,
    /// Tells this exchange from an earlier one.
    pub serial: u64,
    /// Takes the peer's packets.
    pub receiver: Option<palisade_wire::bitmap::Receiver>,
    /// Packets taken so far.
    pub packets: u64,
    /// The generation of the own data as it began.
    pub generation: u64,
    pub own: OwnBitmap,
    pub owed: OwedBits,
}

/// Bits that a kernel announced in its UUIDs, and has not sent. As target it clears its bitmap if it expects the source
/// to copy the bitmap of a third node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwedBits {
    pub count: u64,
    /// The node whose bitmap covers them. `None`: no bitmap does.
    pub covered_by: Option<NodeId>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Left {
    /// The peer had not said that all writes are on its disk. A Primary says nothing of its own disk.
    pub unflushed: bool,
    /// It was UpToDate then.
    pub current: bool,
    /// It was Primary then, and nobody has fenced it since. It may go on when it finds a disk again.
    pub primary: bool,
    /// It has come back without the cache of its disk.
    pub restarted: bool,
}

/// What the handshake of a connect attempt has found out about a volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeHandshake {
    pub sizes_received: bool,
    /// The peer's UUIDs came in this attempt.
    pub identifiers_received: bool,
    /// Own current UUID, own bitmap UUID for the peer, and bits as they were sent last. If they change during a
    /// handshake, it answers "retry".
    pub sent: Option<(u64, u64, u64)>,
    /// The states of the volume as they were told, and heard.
    pub told: Option<StateWord>,
    pub heard: Option<StateWord>,
    /// The peer was shown a generation before the exposed one: writes wait for the end of the handshake.
    pub shown_unproven: bool,
    /// The result, which the connect transaction commits.
    pub negotiated: Option<HandshakeResult>,
    pub veto: Option<Veto>,
    /// What the comparison wants of the bitmap when a resync begins by it.
    pub preparation: Option<Preparation>,
}

/// What an attach has found out with a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum AttachTalk {
    #[default]
    Over,
    /// The comparison is awaited.
    Open,
    /// This node is the source, once all peers have answered.
    Source,
}

/// Which writes of the Primary a peer has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Follows {
    /// All behind this position in the Primary's stream, where the peer became UpToDate.
    From(u64),
    /// It lacks one: the Primary said so, or was lost before it said who has the write.
    WithGaps,
}

impl Default for Follows {
    fn default() -> Self {
        Self::From(0)
    }
}

/// What is true of a volume while one link lasts.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeLink {
    pub handshake: VolumeHandshake,
    /// The peer wrote blocks since a resync from another one began here, and only told of them.
    pub noted: bool,
    pub follows: Follows,
    /// The last resync of the peer came from here.
    pub filled_here: bool,
    /// The peer is a kernel Primary that had bits for this disk when they connected, and no resync has ended since.
    pub joined_behind: bool,
    pub attach: AttachTalk,
    pub recheck: crate::inference::state::Recheck,
    pub bitmap: BitmapExchange,
    /// What is not in order with this peer.
    pub awaited: Option<crate::connection::pending::Awaited>,
    /// Sequence number of packets sent for this volume.
    pub tx_seq: u32,
    /// Numbers of the packets that arrived for it.
    pub sequence: crate::connection::pending::Sequence,
    /// Replication state the peer told last.
    pub peer_repl: ReplState,
    /// This node was resynced from the peer.
    pub was_filled: bool,
    /// The peer is a kernel that has reported UpToDate after a resync. Its new UUIDs have not arrived yet.
    pub uuids_due: bool,
    /// It says that its disk is UpToDate, and is taken as outdated.
    pub distrusted: bool,
    /// As source: the target was done before this side had left WFBitMapS; its disk then.
    pub target_done: Option<DiskState>,
    /// The resync of what a resize added, until it has begun on both sides.
    pub grown: Option<Grown>,
    pub target: Option<TargetState>,
    /// Requests of the target, by this node's own names.
    pub source: BTreeMap<u64, SourceRequest>,
    /// Acknowledgements that are outstanding for ranges that are no longer locked, oldest first.
    pub late_acks: Vec<LateAck>,
    /// Requests that were unacknowledged when their resync ended. The end travels on the other stream, and can come first.
    pub void_acks: Vec<DagtagReq>,
    /// Counters of the status: own writes that the peer has not acknowledged, and its writes that this node has not.
    pub pending: u32,
    pub unacked: u32,
    /// A reconciliation with this peer is pending.
    pub reconciliation: bool,
    pub seat: crate::roster::peer::Seat,
}

/// A volume towards a peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerDevice {
    pub cfg: PeerDeviceConfig,
    pub link: VolumeLink,
    pub told: ReportedUuids,
    /// How the last connection ended.
    pub left: Option<Left>,
    /// The peer, a Primary that crashed, connects as soon as this survivor is current.
    pub awaits_survivor: bool,
    /// Sizes the peer announced, sectors.
    pub d_size: u64,
    pub u_size: u64,
    pub c_size: u64,
    /// What the peer's disk can do, as told last.
    pub limits: Option<palisade_wire::QueueLimits>,
    /// Counters of the status: sectors received and sent.
    pub received: u64,
    pub sent_sectors: u64,
    pub resync_total_bits: u64,
    pub resync_start: Time,
    pub resync_failed_bits: u64,
    /// Sectors that the target has written in the last or running resync.
    pub resync_done_sectors: u64,
    /// Sectors of it that were equal by their checksums.
    pub resync_equal_sectors: u64,
    /// The bitmap UUID for this peer as it was last sent. It shows the end of a resync that one side missed.
    pub sent_slot: u64,
    /// Writes of this node were lost on the way to the peer and no new generation tells so (no quorum): until they
    /// are resynced this node presents itself to the peer as a Primary that lost quorum.
    pub lost_writes: bool,
    pub verify: crate::verify::state::Verify,
}

/// What the own side of a connect attempt has done.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handshake {
    /// The own per-volume packets were sent.
    pub params_sent: bool,
    /// The own packets wait for the peer's identifiers.
    pub params_held: bool,
    /// How long they wait for a peer that was behind, which may wait as well.
    pub held_until: Option<Time>,
    /// When the peer's last per-volume packets came, or the own ones were sent.
    pub params_seen: Time,
    /// Positions in the stream of a lost Primary as told in this handshake, by self and by the peer.
    pub position_named: Option<(NodeId, u64)>,
    pub position_received: Option<(NodeId, u64)>,
}

/// A link to the peer. Writes in flight outlive it: they are settled when the state changes (`Core::connection_lost`).
#[derive(Clone, Debug, Default)]
pub(crate) struct Link {
    pub phase: Phase,
    /// Both sides have offered the roster.
    pub roster: bool,
    /// Their orders and reports have an annex.
    pub annex: bool,
    /// Both sides have offered scrubs.
    pub scrub: bool,
    pub restart: crate::restart::RestartLink,
    /// What the peer has to sign.
    pub challenge: Bytes,
    pub handshake: Handshake,
    /// A P_PING is out since.
    pub ping_sent: Option<Time>,
    /// P_PINGs requested, and how many of them are answered. Towards a kernel one is in flight, and at most one queued.
    pub pings: u64,
    pub pings_answered: u64,
    /// The peer is Primary and another node wants to be: the ping that tells whether the peer is there.
    pub asked_for_promotion: Option<u64>,
    /// The peer sent a P_PING, and waits for the answer.
    pub owes_ping_ack: bool,
    pub features_deadline: Option<Time>,
    pub tx_dagtag: Option<u64>,
    /// The highest position in the peer's stream that it was told to be awaited here.
    pub awaited_dagtag: u64,
    pub reads_served: BTreeMap<u64, (u64, u32, u64)>,
    /// Bytes received and not yet written or answered.
    pub buffered: u64,
    /// P_FLUSH_REQUESTS of this peer that wait for peer-acks: sequence, dagtag.
    pub flush_requests: VecDeque<(u64, u64)>,
    /// P_FLUSH_FORWARDs for the peer, which connected a moment before this node knew: number and Primary.
    pub flush_forwards: Vec<(u64, NodeId)>,
    /// The peer's position in a lost Primary's stream, as it told since it is connected.
    pub peer_dagtag: Option<(NodeId, u64)>,
    /// Volumes are Ahead, and nothing is on its way: their resync begins then.
    pub free_at: Option<Time>,
    /// The peer is a learner that gets no writes until then.
    pub congested: bool,
    /// Since when something has waited for this learner to confirm its writes.
    pub hurried: Option<Time>,
    /// The own position in the lost Primary's stream was sent.
    pub position_told: bool,
    /// Volumes that were deleted here and that the peer still takes for connected.
    pub deleted: BTreeMap<VolumeNr, Deleted>,
    /// With a peer that runs DRBD 8.4.
    pub old: crate::drbd84::dialogue::Dialogue,
}

impl Link {
    /// `LinkUp` came, and since then neither `LinkDown` nor an own `CloseLink`.
    pub fn is_up(&self) -> bool {
        self.phase > Phase::Down
    }
}

/// A connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connection {
    pub peer: NodeId,
    pub name: String,
    pub net: NetConfig,
    /// The peer may have a disk (`bitmap yes`).
    pub diskful: bool,
    pub link: Link,
    pub discard_my_data: bool,
    pub tentative: bool,
    /// The last attempt to connect has found unrelated data.
    pub unrelated: bool,
    /// `Connect` was asked of the caller and neither a link came nor `CloseLink` was asked.
    pub dialing: bool,
    pub apv: u32,
    /// The peer has spoken DRBD 9 since the administrator last had it connected: it does not fall back to 8.4.
    pub spoke_9: bool,
    /// Handshakes refused in a row before the peer was authenticated.
    pub refusals: u32,
    pub features: Features,
    /// The peer is an engine of this version. A kernel offers older protocols, unless an administrator has forbidden them.
    pub alike: bool,
    pub codec: CodecCtx,
    pub resolve_conflicts: bool,
    /// Data integrity algorithm of the peer's direction.
    pub peer_integrity: Option<DigestAlg>,
    /// `verify-alg` as the peer named it last.
    pub peer_verify_alg: String,
    pub ping_due: Time,
    /// When the peer's last packet arrived.
    pub heard: Time,
    pub connect_started: Time,
    /// Writer's side.
    pub sent_epochs: SentEpochs,
    /// Replica's side.
    pub received: Received,
    /// Reads that the peer was asked for.
    pub reads: BTreeSet<u64>,
    pub was_connected: bool,
    /// Times the connection was established: tells what was begun for an earlier loss of it.
    pub connects: u64,
    pub fence: crate::roster::peer::Fence,
    /// fence-peer and unfence-peer.
    pub calls: PeerCalls,
    pub peer_role_hint: Role,
    /// When the restart that the peer has announced last should be over.
    pub restart_deadline: Option<Time>,
}

/// Who has the lower node id asks for a sign of life earlier, by this part of `ping-int`. Two nodes that ask at the same
/// moment would do so every time, and wake each other twice as often as need be.
const ASKS_EARLIER: u32 = 16;

impl Connection {
    /// The peer has just shown that it is there. It is asked again when nothing has come from it for some time.
    pub fn is_there(&mut self, now: Time, me: NodeId) {
        let earlier = if me < self.peer { self.net.ping_int / ASKS_EARLIER } else { Duration::ZERO };
        self.heard = now;
        self.ping_due = now + (self.net.ping_int - earlier);
    }

    pub fn new(spec: PeerSpec) -> Self {
        Self { peer: spec.id, name: spec.name, net: spec.net, diskful: spec.diskful, ..Self::default() }
    }
}

/// Result of the handshake of one volume.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandshakeResult {
    pub repl: ReplState,
    pub pdsk: Option<DiskState>,
    /// The peer has seen newer data than the own disk has.
    pub own_disk: Option<DiskState>,
}

impl HandshakeResult {
    pub(crate) fn established() -> Self {
        Self { repl: ReplState::Established, pdsk: None, own_disk: None }
    }
}

/// The peer's side of a deleted volume. It lasts as long as the link.
#[derive(Clone, Debug)]
pub(crate) struct Deleted {
    pub device: PeerDevice,
    pub states: PdStates,
    /// What the peer told since, the last packet of each kind.
    pub sizes: Option<Packet>,
    pub identifiers: Option<Packet>,
    pub state: Option<Packet>,
}
