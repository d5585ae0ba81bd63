//! The table of rules: name, how bad, what it is about and why it hurts. Data only.

/// How bad a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Worth knowing.
    Advice,
    /// Works until the day it matters.
    Warning,
    /// Does not work, or loses data.
    Error,
}

impl Severity {
    /// The word that is printed.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Severity::Advice => "advice",
            Severity::Warning => "warning",
            Severity::Error => "error",
        }
    }
}

/// A rule.
#[derive(Debug, PartialEq, Eq)]
pub struct Rule {
    /// The name it is allowed by.
    pub name: &'static str,
    /// How bad it is.
    pub severity: Severity,
    /// What is wrong, in general.
    pub about: &'static str,
    /// Why it hurts.
    pub why: &'static str,
}

macro_rules! rules {
    ($($id:ident $severity:ident $name:literal $about:literal $why:literal;)*) => {
        $(pub(super) const $id: &Rule =
            &Rule { name: $name, severity: Severity::$severity, about: $about, why: $why };)*
        /// Every rule.
        pub const RULES: &[&Rule] = &[$($id),*];
    };
}

rules! {
    UNREADABLE Error "unreadable" "a file that cannot be read"
        "every command fails as long as the file is named";
    SYNTAX Error "syntax" "text that is not in the language"
        "no resource of the configuration can be used until it is corrected";
    UNKNOWN_WORD Error "unknown-word" "a word nobody knows"
        "no resource of the configuration can be used until it is corrected";
    MISPLACED_OPTION Error "misplaced-option" "an option in the wrong section"
        "the option is refused where it stands, and with it the whole configuration";
    CURLY_QUOTES Error "curly-quotes" "typographic quotation marks"
        "the language knows \" only; these come from copying out of a document";
    BAD_VALUE Error "bad-value" "a value an option does not take"
        "no resource of the configuration can be used until it is corrected";
    DUPLICATE Error "duplicate" "the same minor, disk, address or name twice"
        "two users of one thing overwrite or lock out each other";
    UNDEFINED Error "undefined" "a name that is defined nowhere"
        "what the name stands for cannot be found when the resource is brought up";
    INCOMPLETE Error "incomplete" "statements that do not add up"
        "the resource cannot be brought up";
    NODE_ID_RANGE Error "node-id-range" "node ids above 31"
        "the language accepts 32, engines and metadata have ids 0 to 31";
    VALUE_CLAMPED Warning "value-clamped" "numbers that are changed silently"
        "the value is cut to what is possible when it is used, without a word";
    OLD_NAME Warning "old-name" "names of earlier releases"
        "the old name still works, newer documents and tools know the new one only";
    IGNORED Warning "ignored" "statements without effect"
        "whoever reads the file believes that it does something";
    BY_RES_PATH Error "by-res-path" "links below /dev/drbd/by-res that do not exist"
        "the links are called RESOURCE/VOLUME";
    DUAL_PRIMARY_FENCING Error "dual-primary-fencing" "two primaries without fencing"
        "when the connection breaks both nodes go on writing, and one side's writes are thrown away afterwards";
    DUAL_PRIMARY_PROTOCOL Error "dual-primary-protocol" "two primaries without protocol C"
        "a write is completed before the other primary has it, so the nodes read different data";
    DUAL_PRIMARY_QUORUM Warning "dual-primary-quorum" "two primaries of three nodes without quorum"
        "a partition leaves a primary on each side";
    DUAL_PRIMARY_SPLIT_BRAIN Error "dual-primary-split-brain" "automatic loss of one primary's data"
        "after a split brain the writes of a running primary are discarded without a question";
    FENCING_WITHOUT_HANDLER Error "fencing-without-handler" "fencing without a fence-peer handler"
        "nobody is asked to fence: the peer counts as not fenced, and I/O may freeze for ever";
    FENCING_WITHOUT_UNFENCE Warning "fencing-without-unfence" "constraints that nobody removes"
        "the constraint of the last failure stays and keeps the healthy node from being promoted in the next one";
    HANDLER_WITHOUT_FENCING Warning "handler-without-fencing" "a fence-peer handler that is never called"
        "with fencing dont-care no handler runs";
    HANDLER_MISSING Error "handler-missing" "a handler whose program does not exist"
        "the handler fails at the moment it is needed";
    HANDLER_GENERATION Error "handler-generation" "a handler of the wrong generation"
        "the script for DRBD 8.4 reads an environment that DRBD 9 does not give; fencing fails or fences nobody";
    HANDLER_COMMAND Error "handler-command" "a handler that runs an unknown drbdadm command"
        "the handler fails at the moment it is needed";
    SINGLE_LINK_FENCING Warning "single-link-fencing" "resource-level fencing over one cluster link"
        "the constraint reaches the peer by the link whose failure it is about; with one link both may be gone";
    WFC_ORDER Warning "wfc-order" "waiting times in the wrong order"
        "degr-wfc-timeout is for clusters that were degraded before, and is cut to wfc-timeout";
    TIMEOUT_ORDER Warning "timeout-order" "a timeout not below connect-int and ping-int"
        "a dead peer is noticed later than the next ping or attempt would be due, and connections flap";
    INTEGRITY_LEFT_ON Warning "integrity-left-on" "data-integrity-alg in production"
        "buffers that change while they are sent look like corruption: the connection drops, and with two primaries the data may split";
    SPLIT_BRAIN_DISCARDS Warning "split-brain-discards" "a split-brain policy that throws away data"
        "after a split brain one side's changes are lost without a question";
    SECRET_UNUSED Error "secret-unused" "a shared secret without an algorithm, or the other way round"
        "without both, peers are not authenticated";
    SECRET_READABLE Error "secret-readable" "a secret in a file others may read"
        "every user of this host can take part in the replication as a peer";
    TLS_CERTIFICATE Error "tls-certificate" "'tls yes' without a certificate that holds"
        "no encrypted connection can be made, and there is no other";
    TLS_EXPIRES Warning "tls-expires" "a certificate that ends soon, or a key that others may read"
        "when a certificate ends, connections that break do not come back";
    TLS_NAME Warning "tls-name" "a certificate without the name of a stacked section"
        "the other site refuses it, unless its own file has another name for this one";
    ADDRESS_NOT_HERE Error "address-not-here" "an address this host does not have"
        "the engine cannot listen there, and no peer will reach it";
    LOOPBACK_ADDRESS Warning "loopback-address" "a loopback address between hosts"
        "no other host can reach it";
    DISK_MISSING Warning "disk-missing" "a backing device that does not exist"
        "the volume cannot be attached on this host";
    DISK_TOO_SMALL Error "disk-too-small" "a disk without room for its metadata"
        "metadata cannot be created, or would leave no room for data";
    LVM_SEES_BACKING Warning "lvm-sees-backing" "a backing device that LVM scans"
        "LVM finds its signature below and above the volume, may activate the lower one and write past the replication";
    QUORUM_TWO_NODES Warning "quorum-two-nodes" "quorum of two nodes without a tiebreaker"
        "when either node is gone the other one stops; two nodes have no majority of their own";
    QUORUM_OFF Warning "quorum-off" "settings for lost quorum without quorum"
        "quorum is off, so it is never lost";
    FLUSHES_OFF Warning "flushes-off" "writes that are not flushed"
        "without a battery-backed cache a power failure loses acknowledged writes and metadata";
    PULL_AHEAD_PROTOCOL Warning "pull-ahead-protocol" "pull-ahead without protocol A"
        "protocols B and C wait for the peer on every write, so the send buffer never fills";
    CONGESTION_UNREACHED Warning "congestion-unreached" "a threshold of congestion that is never reached"
        "the connection never counts as congested, and writes wait for it";
    UNSUPPORTED Warning "unsupported" "options that only the kernel's DRBD has"
        "the bundled engine does without them, or does not connect to the peer";
    ALGORITHM_MISSING Warning "algorithm-missing" "an algorithm that the bundled engine does not have"
        "the resource comes up and does without what the option is for";
    RESYNC_AFTER_LOOP Error "resync-after-loop" "resources that wait for each other"
        "none of them is ever resynced";
    NO_GUARANTEE Advice "no-guarantee" "options that rule out the guarantee"
        "without the roster, overlapping failures can lose a flushed write or leave the volume waiting for an administrator";
    STACKED Advice "stacked" "stacked resources"
        "a third node in a connection-mesh replicates without a second layer and without manual failover";
    PROXY_CSUMS Advice "proxy-csums" "a proxy without checksum-based resync"
        "over a slow link a resync sends whole blocks that are equal already";
    EIGHT_THREE Advice "eight-three-section" "sections of release 8.3"
        "they are read, and printed in today's form by drbdadm dump";
}
