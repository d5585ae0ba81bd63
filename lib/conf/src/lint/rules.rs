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
        "the configuration cannot be used unless all its files can be read";
    SYNTAX Error "syntax" "a syntax error"
        "no resource in the configuration can be used until this is fixed";
    UNKNOWN_WORD Error "unknown-word" "an unknown keyword"
        "no resource in the configuration can be used until this is fixed";
    MISPLACED_OPTION Error "misplaced-option" "an option in the wrong section"
        "a misplaced option invalidates the whole configuration";
    CURLY_QUOTES Error "curly-quotes" "typographic quotation marks"
        "only \" starts a string; typographic quotes usually come from pasting from a document";
    BAD_VALUE Error "bad-value" "an invalid option value"
        "no resource in the configuration can be used until this is fixed";
    DUPLICATE Error "duplicate" "a duplicate minor, disk, address or name"
        "two users of the same object overwrite each other's data or lock each other out";
    UNDEFINED Error "undefined" "an undefined name"
        "the name cannot be resolved when the resource is brought up";
    INCOMPLETE Error "incomplete" "missing or inconsistent statements"
        "the resource cannot be brought up";
    NODE_ID_RANGE Error "node-id-range" "node IDs above 31"
        "the parser accepts 32, but engines and metadata only support IDs 0 to 31";
    VALUE_CLAMPED Warning "value-clamped" "out-of-range values that are clamped"
        "the value is silently clamped to the valid range when it is applied";
    OLD_NAME Warning "old-name" "names from earlier releases"
        "the old name still works, but newer documentation and tools use only the new one";
    IGNORED Warning "ignored" "statements that have no effect"
        "the statement misleads anyone reading the configuration";
    BY_RES_PATH Error "by-res-path" "nonexistent symlinks under /dev/drbd/by-res"
        "the symlinks are named RESOURCE/VOLUME";
    DUAL_PRIMARY_FENCING Error "dual-primary-fencing" "two primaries without fencing"
        "if the connection fails, both nodes keep writing, and one side's writes must be discarded later";
    DUAL_PRIMARY_PROTOCOL Error "dual-primary-protocol" "two primaries without protocol C"
        "a write completes before the other Primary has it, so the nodes can read different data";
    DUAL_PRIMARY_QUORUM Warning "dual-primary-quorum" "two primaries among three or more nodes without quorum"
        "a network partition can leave a Primary on each side";
    DUAL_PRIMARY_SPLIT_BRAIN Error "dual-primary-split-brain" "a policy that discards a Primary's data automatically"
        "after a split brain, the writes of a running Primary are discarded without confirmation";
    FENCING_WITHOUT_HANDLER Error "fencing-without-handler" "fencing without a fence-peer handler"
        "without a handler the peer is never fenced, and I/O may stay suspended indefinitely";
    FENCING_WITHOUT_UNFENCE Warning "fencing-without-unfence" "fencing constraints that are never removed"
        "the stale constraint from one failure prevents promotion of the healthy node after the next";
    HANDLER_WITHOUT_FENCING Warning "handler-without-fencing" "a fence-peer handler that is never called"
        "the handler never runs with 'fencing dont-care'";
    HANDLER_MISSING Error "handler-missing" "a handler whose program does not exist"
        "the handler will fail when it is needed";
    HANDLER_GENERATION Error "handler-generation" "a handler for the wrong DRBD version"
        "the DRBD 8.4 script needs environment variables that DRBD 9 does not set; fencing fails or has no effect";
    HANDLER_COMMAND Error "handler-command" "a handler that runs an unknown drbdadm command"
        "the handler will fail when it is needed";
    SINGLE_LINK_FENCING Warning "single-link-fencing" "resource-level fencing over one cluster link"
        "the constraint reaches the peer over the cluster link; a single link may fail together with replication";
    WFC_ORDER Warning "wfc-order" "wait-for-connection timeouts in the wrong order"
        "degr-wfc-timeout applies to clusters that were already degraded, and is capped at wfc-timeout";
    TIMEOUT_ORDER Warning "timeout-order" "a timeout that is not shorter than connect-int and ping-int"
        "a dead peer is not detected before the next ping or connection attempt is due, and connections flap";
    INTEGRITY_LEFT_ON Warning "integrity-left-on" "data-integrity-alg in production"
        "buffers modified in flight look like corruption: the connection drops, and with two primaries this can \
         cause a split brain";
    SPLIT_BRAIN_DISCARDS Warning "split-brain-discards" "a split-brain policy that discards data"
        "after a split brain, one side's changes are discarded without confirmation";
    SECRET_UNUSED Error "secret-unused" "a shared secret without an algorithm, or vice versa"
        "without both, peers are not authenticated";
    SECRET_READABLE Error "secret-readable" "a secret in a world-readable file"
        "any local user can read the secret and authenticate as a peer";
    TLS_CERTIFICATE Error "tls-certificate" "'tls yes' without a valid certificate"
        "TLS connections cannot be established, and there is no fallback to plaintext";
    TLS_EXPIRES Warning "tls-expires" "a certificate that expires soon, or a world-readable private key"
        "once a certificate expires, dropped connections cannot be re-established";
    TLS_NAME Warning "tls-name" "a certificate that lacks the name of a stacked section"
        "the remote site rejects it, unless its configuration uses a different name for this site";
    ADDRESS_NOT_HERE Error "address-not-here" "an address that is not configured on this host"
        "the engine cannot listen on the address, so no peer can connect";
    LOOPBACK_ADDRESS Warning "loopback-address" "a loopback address used between hosts"
        "no other host can reach it";
    DISK_MISSING Warning "disk-missing" "a backing device that does not exist"
        "the volume cannot be attached on this host";
    DISK_TOO_SMALL Error "disk-too-small" "a disk that is too small for its metadata"
        "metadata cannot be created, or would leave no space for data";
    LVM_SEES_BACKING Warning "lvm-sees-backing" "a backing device that LVM scans"
        "LVM sees the same PV on the backing device and the DRBD device, and may activate the former and bypass \
         replication";
    QUORUM_TWO_NODES Warning "quorum-two-nodes" "two-node quorum without a tiebreaker"
        "if either node is down, I/O stops on the other; one node out of two is not a majority";
    QUORUM_OFF Warning "quorum-off" "quorum-related options with quorum off"
        "quorum is off, so it is never lost";
    FLUSHES_OFF Warning "flushes-off" "disabled cache flushes"
        "without a battery-backed cache, a power failure loses acknowledged writes and metadata";
    PULL_AHEAD_PROTOCOL Warning "pull-ahead-protocol" "pull-ahead without protocol A"
        "protocols B and C wait for the peer on every write, so the send buffer never fills";
    CONGESTION_UNREACHED Warning "congestion-unreached" "a congestion threshold that can never be reached"
        "the connection is never considered congested, so writes block on it";
    UNSUPPORTED Warning "unsupported" "options that only kernel DRBD supports"
        "the bundled engine ignores them, or does not connect to the peer";
    ALGORITHM_MISSING Warning "algorithm-missing" "an algorithm that the bundled engine does not support"
        "the resource comes up without the feature that the option enables";
    RESYNC_AFTER_LOOP Error "resync-after-loop" "a resync-after dependency cycle"
        "no resource in the cycle is ever resynced";
    NO_GUARANTEE Advice "no-guarantee" "options that are incompatible with the guarantee"
        "overlapping failures can lose a flushed write or leave the volume waiting for an administrator; see docs/guarantee.md";
    STACKED Advice "stacked" "stacked resources"
        "a third node in a connection-mesh replicates without a second layer and without manual failover";
    PROXY_CSUMS Advice "proxy-csums" "a proxy without checksum-based resync"
        "a resync sends full blocks over the WAN link even if they are already identical";
    EIGHT_THREE Advice "eight-three-section" "sections in DRBD 8.3 syntax"
        "they are still accepted, and 'drbdadm dump' prints them in the current syntax";
}
