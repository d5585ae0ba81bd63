//! What this engine does beyond the specification, or where that leaves a choice: one [`Rule`] for each.
//!
//! Code that belongs to a rule asks `Core::follows`. The simulator can leave a rule out (`palisade-sim --without=RULE`).
//! `engine/sim/tests/it/rules.rs` has for most of them something that goes wrong then, and lists the others. Peers see legal
//! packets with any set of rules. What an administrator or a kernel peer notices stands in `docs/kernels.md`.

use enumset::{EnumSet, EnumSetType};
use std::cell::Cell;
use std::fmt;

/// The rules that a node follows.
pub type RuleSet = EnumSet<Rule>;

/// A rule, and what goes wrong without it.
#[derive(EnumSetType, Debug, strum::EnumString, strum::IntoStaticStr, strum::EnumMessage)]
#[strum(serialize_all = "kebab-case")]
pub enum Rule {
    // ----- who has the newer data -----
    /// Bits between two replicas of one generation are resynced, and never dropped (`inference/equal.rs` says who sends).
    /// After a crash they may be the only trace of a write.
    ResyncBetweenEquals,
    /// Nobody becomes current by a replica of its own generation while a Primary is connected that works on another one.
    NotCurrentBesideOtherData,
    /// A replica that was cut off does not count as UpToDate before the bits between it and a current one are resynced.
    /// It may lack completed writes.
    CutOffIsNotUpToDate,
    /// A sync target keeps the bits of its own slot, where DRBD clears them and counts on those of the source. The slot
    /// may hold what a crash left behind.
    TargetKeepsOwnBits,
    /// An Inconsistent disk asks a new source for everything that it has marked for any peer. What an interrupted resync
    /// left open is in the slot of its former source.
    IncompleteAsksForAllMarks,
    /// A target asks each of its sources for what `invalidate` has marked for another, and for what is marked for one of its own
    /// generation. The first resync that ends makes the disk UpToDate and ends the others, and a source's bitmap has only the
    /// writes since the target's generation.
    SourcesShareMarks,
    /// The word of a peer that an area is in sync clears no bits while this node has bits for that peer there. The peer
    /// does not know what another source has written here.
    InSyncNotBesideOwnBits,
    /// Nor does it clear bits for a node that only the peer takes for Primary. That node may have crashed and be back.
    InSyncNotForUnseenPrimary,
    /// Nor does it clear bits for nodes that are away, if this node crashed. They may have writes of which they have told
    /// nobody.
    InSyncNotForAbsentAfterCrash,
    /// Nor for a node that was filled from this disk, while the peer replaces the data here. That node has the blocks
    /// of before.
    InSyncNotForFilledHere,
    /// Nor what a verify has found. The peer has not seen that difference.
    VerifiedStaysMarked,
    /// This node calls an area in sync only for peers that are at rest and keep no bits for it. Others may get data
    /// from yet another source, or have writes that this node lacks.
    TellInSyncOnlyOfPeersAtRest,
    /// A peer that connects with nothing to catch up on is UpToDate for the Primary at once, and gets its writes.
    /// Writes that were left out until the peer says so itself would be missing if the Primary crashed then.
    JoinsWithNothingLacking,
    /// A peer that is Consistent at the Primary's generation gets the writes. It has what the Primary has, and only
    /// waits to be told so.
    ConsistentPeerGetsWrites,
    /// A peer that is Consistent at another generation is not counted into the next one. It missed writes, and would
    /// serve old data as UpToDate.
    ConsistentElsewhereIsWeak,
    /// An attached disk becomes the source of older ones when all peers have answered, unless one of them replaces its
    /// data. Before that nobody knows what it is worth.
    AttachedSourceWaitsForAll,
    /// While a node is resynced from a third one, it is in no split brain with any other: they compare again
    /// later. It shows the generation of its source, and not yet what that descends from.
    NoSplitBrainDuringResync,
    /// A node that is Behind a Primary fills no third one. It shows the generation of that Primary, and has an earlier one.
    BehindFillsNobody,
    /// If every replica is connected and at rest, and none is current, the newest one becomes current. Nobody else can
    /// have gone on, and an administrator would be needed for nothing.
    NewestBecomesCurrent,
    /// That does not hold once a disk that is not current has filled one that replaced another. The lost disk may have
    /// had newer data. Both keep that in mind in the place of the oldest former generation.
    ReplacedDiskMayHaveBeenNewer,
    /// A disk that is made current by force takes over the generation of its Inconsistent peers, if every replica is
    /// there and no other disk is whole. They would look like the other side of a split brain.
    ForcedTakesGenerationOfIncomplete,
    /// A replica that a Primary without a disk left behind is Outdated when that Primary is lost, if another replica is
    /// away. The Primary may come back without its memory, and take the replica for current.
    LeftByDisklessPrimary,
    /// A Primary that crashed and waits for its survivor is not newer than that one. Each of them would wait for the
    /// other.
    WaitingPrimaryIsNoNewer,
    /// A replica that lacks nothing, because it got the blocks from a third one, is told so. It would stay Outdated.
    TellWhoLacksNothing,
    /// A current disk is compared at once with a peer that becomes current with data that went on from it. It would be
    /// promoted with the older data.
    CompareWithWhoWentOn,
    /// Two nodes that connect judge by the disk states and generations that they told each other. If one has changed
    /// since, they begin again. Both could take themselves for the source.
    BeginAgainIfToldOtherwise,
    /// A target whose source turns out to be Inconsistent, before either has begun, compares again. Both could take
    /// themselves for the target.
    TargetOfIncompleteComparesAgain,
    /// An incomplete disk is no source for a node that gets its data from the same Primary. What the two know of each
    /// other changes while they are resynced, and they would disagree about who sends.
    IncompleteIsNoSourceBesidePrimary,
    /// A peer that stays Outdated after a resync without blocks is not resynced again for a second. Each resync would
    /// change as little as the last.
    NotFilledAgainInVain,
    /// Without a Primary, who has just filled a peer does not do so again for a second. Two replicas that do not reach
    /// each other could fill a third one in turns.
    NotFilledInTurns,
    /// Without a Primary, a node that is about to receive blocks does so before it resyncs a peer again. Two versions of a
    /// block could chase each other around three replicas forever.
    ReceiveBeforePassingOn,
    /// A diskless Primary that a connect gives access to data says so before the verdict, so that who cannot reach it
    /// is Outdated from then on. It writes at once, and the others would look current.
    ConnectingPrimaryNamesWhoIsLeft,
    /// Two current replicas that the same Primary writes to forget the bits between them at once, unless the Primary
    /// says that one lacks a write. Each was resynced beside the other, and did not know that the other got the same
    /// blocks.
    FollowersForgetBits,
    /// Blocks that are marked between two idle UpToDate replicas are compared first. A resync would make a replica that
    /// lacks nothing Inconsistent.
    RecheckBeforeResync,
    /// A disk that a Primary attaches is not resynced from a peer whose data is older than what that Primary works on.
    AttachedDiskTakesNoOlderData,
    /// A kernel that is Primary and attaches a disk gets no data from a replica that is behind it. It would take that as
    /// well, and lose completed writes.
    KernelPrimaryGetsNoOlderData,
    /// A Primary gives its writes to the source that it is resynced from, also while that is only Consistent. It would
    /// get its own old blocks back.
    PrimaryWritesToItsSource,
    /// A Primary without a disk begins a generation before a replica connects that lacks writes on their way to others.
    /// The replica got its data from one that those writes do not reach, and names the Primary's generation.
    GenerationBeforeWhoLacksWrites,
    /// Two replicas that the same Primary reaches do not call each other Outdated because they are not connected. Both
    /// get its writes, and one that is cut off later would have quorum alone.
    FollowersDoNotOutdateEachOther,
    /// A disk that a diskless Primary relies on does not become a sync target of a node that cannot reach that Primary,
    /// or that is not current itself. A kernel gives away what is behind itself.
    DataOfDisklessPrimaryStays,
    /// An `invalidate` or `invalidate-remote` that had to wait is refused if the source was left behind meanwhile. The
    /// other disk may have the only copy of the writes since then.
    WaitingInvalidateChecksSource,
    /// Nobody follows a Primary back into a generation that was left. A node that lost its disk may name an old one.
    NoWayBackToLeftGeneration,
    /// A node whose disk fails while it is resynced has seen the source's data. It would work on the generation of its
    /// own disk.
    FailedTargetHasSeenSource,

    // ----- states that do not move -----
    /// A state that should pass is helped on when its time is over (`awaited.rs`). Two nodes can disagree about a
    /// resync after packets crossed in an unlucky way.
    HelpStatesOn,
    /// What a peer leaves alone, this node asks for after a while: blocks that only the peer can send. The kernel's
    /// DRBD resyncs no bits between equal generations.
    AskForWhatPeerLeavesAlone,
    /// A node that cannot reach the Primary is left alone: it is neither compared again nor connected anew. What the
    /// others can give would be behind the Primary, again and again.
    LeaveAloneWhoMissesPrimary,

    // ----- after the loss of a Primary -----
    /// Survivors that were apart compare their positions in the lost Primary's stream also while both only call
    /// themselves Consistent. Only the position tells who has the last write.
    ConsistentSurvivorsCompare,
    /// A node names that position to a kernel only after the kernel has named one in the stream of the same Primary. A
    /// kernel resyncs by a position that it is told, also if it still sees the Primary.
    KernelNamesPositionFirst,
    /// Survivors flush before they tell their positions. Equal positions end in cleared bits, and what they promise
    /// must not sit in a volatile cache.
    FlushBeforePosition,
    /// With protocol C a replica that crashed presents itself as a crashed Primary. It may have lost what its cache
    /// held.
    CrashedReplicaSaysSo,
    /// With protocol C a survivor presents itself as one (flag `RECONNECT`), also after its own restart. It has every
    /// write that was completed.
    SurvivorSaysSo,
    /// Who is connected to a Primary agrees to another one only when the first has answered a ping. That one may have
    /// crashed and be back, without the last writes.
    PingBeforeAnotherPrimary,
    /// A crashed Primary that is back before its survivors have settled the loss waits for them. The writes that they
    /// acknowledged win over its disk.
    CrashedPrimaryWaitsForSurvivor,
    /// A crashed Primary counts as crashed until it is resynced, also if it met newer data and crashed again before.
    /// Its disk still lacks what the first crash took.
    CrashedUntilResynced,
    /// A replica that was resynced from the crashed Primary counts as crashed until it has met a survivor. It has the
    /// crash's data, not the survivor's.
    CrashedDataUntilSurvivorIsMet,
    /// Survivors that got equally far clear only the bits that the loss had set. Bits from before say what one of them
    /// lacks.
    ClearOnlyWhatLossSet,
    /// A replica that the others left behind, and that has every completed write of its generation, counts as much as a
    /// crashed disk of the same generation. By the disk states alone the crashed disk would overwrite it.
    LeftBehindEqualsCrashed,
    /// A replica that was left behind stays Outdated beside a crashed disk while a third node is away that was Primary when
    /// it was lost. That node may go on.
    OutdatedWhilePrimaryIsAway,
    /// A survivor that waits for its data from another survivor does not connect to the crashed Primary before it has
    /// them. Nor does an older disk that is connected to a survivor. The crashed disk would overwrite it.
    BetterSourceFirst,
    /// A resync from a crashed Primary does not begin if its survivor has connected since the two were compared.
    BetterSourceMayComeLater,
    /// A node becomes no source of a peer that reaches a Primary which the node itself does not reach. The peer gets that
    /// one's writes, which the resync would overwrite.
    NoSourceCutOffFromPrimary,
    /// A peer that has restarted without saying that it is a survivor gets what its cache may have lost. A kernel says
    /// nothing of a replica's crash.
    RestartedPeerGetsItsCache,
    /// A replica that lost its cache does not serve a diskless Primary while another replica, which did not restart and
    /// was current when it left, may have the writes. They were completed because that one had them.
    LostCacheDoesNotServe,
    /// A Primary without a disk that refuses a replica for its lost cache begins a generation, if it has another
    /// replica. A kernel would take the crashed disk for the source.
    GenerationWithoutLostCache,
    /// A node without a disk that becomes Primary takes the newest data of its peers for what it works on. The former
    /// Primary may have told only others of the last generation.
    NewPrimaryWorksOnNewest,
    /// A node without a disk takes a replica as Outdated while it knows of newer data. It would read old blocks.
    DisklessKnowsWhoIsBehind,
    /// It also tells that replica, which becomes Outdated. The replica could be promoted otherwise.
    DisklessTellsWhoIsBehind,
    /// A write that a lost Primary sent is marked for the others when it ends, not only when the Primary is lost. The
    /// resync of its block may have cleared the mark, with the data of before.
    LateWriteMarksOthers,
    /// The superblock says that there is a Primary until the data is flushed after its last write. A power cut would
    /// take writes from a disk that looks clean.
    PrimaryMarkUntilFlushed,
    /// Before a disk is released, what some peer has not confirmed is marked there. The peer may be lost afterwards,
    /// and the disk looks equal.
    UnconfirmedMarkedAtRelease,

    // ----- lost quorum -----
    /// A Primary that lost writes together with the quorum says so to exactly the peers concerned, until they are
    /// resynced. It does so after a demotion or a restart too. Equal generations would hide the difference.
    TellWhoMissedLostWrites,
    /// Those peers include the ones that were lost before the quorum, if no generation has begun since. Their
    /// connection ended while the quorum still held.
    LostBeforeQuorumMissedWrites,
    /// A Primary without quorum leaves nobody behind: who cannot reach it stays current. This Primary writes nothing.
    /// If the others became Outdated because of it, it would get quorum, although they may have newer data.
    WithoutQuorumLeavesNobody,
    /// A Primary without quorum that meets data which went on without it gives way. No resync begins under it: its
    /// users may have cached what was overwritten.
    WithoutQuorumGivesWay,
    /// A Primary begins a generation, as its next write would, if its former sync source returns and has missed the end of
    /// the resync. Otherwise the Primary would be the target, and both nodes would become StandAlone.
    IdlePrimaryBeginsGeneration,
    /// A Primary that has worked on a replica's data all along is resynced from it. Its users have seen nothing else.
    ResyncedFromWhatItWorkedOn,
    /// Of two sides that went on from the same generation, the one with quorum does not win if the other completed
    /// writes with quorum as well. After a forced promotion both may have had it, and one would lose its writes in
    /// silence.
    TwoQuorateSidesAreSplit,
    /// Two sides of a split brain judge by the quorum that they told each other in the handshake. Both come to the same
    /// result.
    QuorumAsTold,
    /// A Primary without quorum does not get it from a replica that was current and is incomplete, unless the resync of
    /// that one still runs. Somebody else began to resync it, and may have gone on with it. A kernel that restarts
    /// forgets that.
    NoQuorumFromAbandonedTarget,
    /// Nor does it get quorum from a replica of the other side of a split brain that is not current itself. Both sides
    /// would have written with quorum.
    NoQuorumFromOtherSide,
    /// A node that lacks the data of a replica which went on without a third one is not connected to that third one: to
    /// a Primary until the resync is done, to a Secondary while the newer replica is away. The third node would get
    /// quorum, and its old data would win.
    NoQuorumForWhoIsOlder,
    /// Nor does it stay connected to such a third node when the newer replica is lost.
    LeaveWhoIsOlder,
    /// A disk does not record a peer as Outdated that lacks only what a resize added. The peer may go on, and after a
    /// restart this node would have quorum without it.
    GrowingPeerIsNotOutdated,
    /// A node writes down which peer has data that its own disk lacks, until it has them. After its restart it would
    /// give quorum to an older replica.
    RememberWhoHasNewer,
    /// A disk that was resynced has nothing left of what it wrote without quorum, and does not present itself so. A
    /// third replica would become its target.
    ResyncEndsLostWrites,
    /// With protocol C a crash ends what was withheld for lack of quorum. The survivors have everything that was
    /// completed.
    CrashEndsWithheldWrites,

    // ----- generations -----
    /// A generation begins only while current data is within reach. An Inconsistent disk with a newer generation would
    /// overwrite whole ones.
    GenerationNeedsCurrentData,
    /// A generation begins only when every connected peer has answered a ping. A Primary that is being cut off loses
    /// its peers one after the other, and a generation of which nobody hears would be a split brain at its return.
    GenerationNeedsAllAnswers,
    /// A replica hears of a new generation before that is on the Primary's disk. A Primary that vanishes in between
    /// would look like the other side of a split brain.
    GenerationIsToldFirst,
    /// A diskless Primary without quorum tells nobody of its generation. Another replica may have gone on meanwhile.
    WithoutQuorumTellsNoGeneration,
    /// A diskless Primary accepts a peer at a generation before its exposed one while no write was completed since. A
    /// peer that was cut off at the wrong moment never heard of the last generation, and lacks nothing.
    UnprovenGenerationMatches,
    /// But not a peer that lacks blocks of it: a Primary was ahead of that peer, or had completed writes by protocol A.
    UnprovenNeedsAllBlocks,
    /// It keeps that generation in mind until the disk is UpToDate, and connects to no replica that is older. The
    /// identifiers of the old disk do not tell that the peer is behind.
    RemembersWhatItWorkedOn,
    /// A disk that is being attached does not become current if its node has seen newer data without it. The peer that
    /// has them may be lost during the attach.
    SeenNewerWhileAttaching,
    /// A flush is done when the lost peers that look equal, and may lack a write, are left behind by a generation.
    /// After a power cut on both sides the data of one that lacks the flush would win.
    FlushLeavesLostPeersBehind,
    /// A flush during which a replica is lost is done when that generation is on disk. After a crash the replica, whose
    /// cache may be lost, would look equal.
    FlushWaitsForGeneration,
    /// A Primary without a disk begins its generation at once, also one that a connect has made necessary. It may not
    /// write for a long time.
    DisklessGenerationAtOnce,
    /// Its writes wait until every connected peer has answered a ping. A write that a lost peer did not confirm is
    /// completed on the word of the others, which may have crashed since.
    DisklessWritesNeedAllAnswers,
    /// It sends a write again that a lost peer did not confirm. An answer from before does not tell whether the others have
    /// recorded the generation that leaves that peer behind.
    DisklessSendsUnconfirmedAgain,
    /// A replica that the Primary leaves out of a new generation is Outdated, also if it has just become current by
    /// connecting. A kernel takes it for current all the same, and would read old blocks from it.
    LeftOutIsOutdated,
    /// A Primary begins a generation also if the nodes that are away were left behind before. One of them may be a
    /// Primary without its disk, which has only the generation to tell it that others went on.
    GenerationForUnseenPrimary,
    /// A Primary whose disk is being filled begins a generation on the disks of its sources only. On its own one the
    /// generation would be lost with them: an incomplete disk fills nobody, and they would not know what it is.
    SourcesBeginGeneration,
    /// A diskless Secondary goes by a connected peer that becomes UpToDate, whatever generation it has seen. The peer
    /// knows of that generation, and others would be refused because of it.
    UpToDatePeerCounts,
    /// If that peer is a kernel that was resynced, the generation that it names next counts. A kernel reports UpToDate
    /// before it sends its new UUIDs, and outdates itself if it is then shown its previous generation.
    NextWordOfKernelCounts,
    /// What is made current by force takes the replicas along that have the very same data. The return of a newer disk
    /// would otherwise overwrite them in silence.
    ForcedTakesEqualsAlong,
    /// A peer that connects at the present generation is not recorded as behind any more: another replica resynced it.
    CaughtUpElsewhere,

    // ----- changes of the whole cluster -----
    /// The cluster hears of a forced disconnect as of any other loss. The peer may not have noticed, and must not go on
    /// with older data.
    ForcedDisconnectIsALoss,
    /// A node that hears through a third one of a change by its own neighbour ends that connection: the neighbour has
    /// lost it.
    NewsThroughThirdEndsConnection,
    /// A participant repeats its answer to a two-phase commit until the verdict comes. DRBD 9.2 can lose an answer that
    /// comes while it still forwards the question.
    RepeatAnswer,
    /// Who rejects a change because it waits for the verdict of another one asks whether its neighbour on that way is
    /// there. That one may be cut off, and a Primary without a disk counts on the quorum that this node had.
    AskWhoOwesVerdict,
    /// A node that agreed to be outdated by a Primary that disconnects is Outdated, also if the verdict is lost with
    /// the link. The Primary may have committed, and goes on alone.
    AgreedToBeOutdated,

    // ----- writes -----
    /// The activity log of a replica counts until its bitmap is on disk, also when the Primary is gone. A crash in
    /// between would lose the record of what other replicas lack.
    JournalCountsUntilBitmap,
    /// A write completes only if its copy is on a disk that is still there. Another replica may serve the range from
    /// then on.
    CopyMustStillBeThere,
    /// A Primary holds its writes back until a connected peer knows that it is about to be resynced. The peer is only
    /// told of them, and could take over without them.
    WritesWaitForTargetToKnow,
    /// A Primary writes nothing while its disk, which has just been attached, is compared with the peers'. That disk would
    /// miss the write, and count as equal.
    WritesWaitForAttachedDisk,

    // ----- resync -----
    /// A source of a generation that this node has passed meanwhile has nothing to give. Its blocks would be older.
    PassedSourceHasNothing,
    /// Between two disks of one generation, a block that arrives equal to the own one is neither written nor marked for
    /// others. Where not all nodes reach one another, the same blocks would go round in a circle.
    EqualBlockIsNotPassedOn,
    /// A block that arrives by resync is reported to the nodes that wait to be resynced from here. They hold this
    /// node's bitmap of before.
    ReportBlocksToWaitingTargets,
    /// A target asks for a block when its own bitmap on disk says that the block is missing. The source forgets the
    /// block as soon as the target has written it, perhaps in a volatile cache.
    AskWhenRecorded,
    /// If the source was behind a Primary when the resync began, but not at its end, both are compared anew then. The
    /// target would stay Outdated for seconds, and a new generation would leave it behind.
    CompareWhenSourceCaughtUp,
    /// A resync by generations of the past uses the bitmaps if the source's slot for the target names a generation that
    /// the target knows. A whole disk takes hours.
    BitmapsOfPastGenerations,
    /// A source does not begin a full resync before the peer has said that it is the target. The peer is current until
    /// then, and can take over.
    FullResyncWhenTargetKnows,
    /// When a resync is over at its target, it counts as over at its source. A kernel does not tell, and the target
    /// would wait for it.
    EndAtTargetEndsSource,
    /// A target is not done before its source has begun. What is written in between arrives as notes only.
    TargetWaitsForSourceToBegin,
    /// What differs between two current replicas of a Primary is marked towards the Primary as well. Its copy is the
    /// right one, and both get it at the next connect. The marks are withdrawn when it is demoted.
    DifferenceMarkedForPrimary,
    /// No verify begins while two nodes compare how far they got in a lost Primary's stream, or while this disk is
    /// resynced. It would end at once on one side only, or mark what is about to be resynced.
    NoVerifyWhileOthersDecide,
    /// After a resync from a kernel that lost a Primary meanwhile, the two reconnect. A kernel marks what that Primary
    /// wrote last, and tells the marks only in a handshake.
    ReconnectIfSourceLostPrimary,
    /// A source that is itself resynced lets the requests of its target wait. The target would take a refusal for a
    /// lost block, and stay Inconsistent.
    ResyncedSourceLetsWait,
    /// The end of a resync does not end those from sources that have gone on from its source. They have newer blocks.
    NewerSourcesGoOn,
    /// A resync from an UpToDate source ends those from Inconsistent ones. They are paused for good, and would keep the disk
    /// Inconsistent.
    CurrentSourceEndsIncompleteOnes,

    // ----- fencing -----
    /// A frozen Primary whose own disk fails stays frozen while UpToDate data can be reached elsewhere. Its writes
    /// would go on there.
    FrozenWhileDataElsewhere,
    /// A promotion fences a peer that was lost as a Primary, also if its disk is known to be outdated. It may find
    /// another disk, and go on.
    PromotionFencesLostPrimary,
    /// unfence-peer waits until bits between equal replicas are resynced. The peer may lack writes before that.
    UnfenceAfterBits,
    /// Two Secondaries call unfence-peer for each other only when no third replica may be writing. A Primary that is
    /// cut off has fenced them.
    UnfenceOnlyIfNobodyWrites,
    /// The superblock stops calling a peer Outdated before that peer connects. Once connected, it can catch up and be
    /// unfenced at any moment, and after a crash this node would be promoted without fencing it.
    OutdatedFlagEndsBeforeConnect,

    // ----- size -----
    /// A replica that only lacks what a resize added counts as before when it loses the source. It has all that was
    /// written, and a crashed Primary would overwrite it otherwise.
    LacksOnlyGrowth,
    /// A node tells its neighbours of a new size, unless the verdict comes or went that way. The initiator may die
    /// before all have its verdict.
    EveryNodeTellsSize,
    /// A peer that is lost while it lacks only what a resize added, or has got the last block of its resync, does not
    /// count as Inconsistent. It may have all data, and be promoted.
    LostWholePeerIsUnknown,
    /// A lost peer that another node has resynced counts as unknown, not as Outdated. It may be promoted.
    FilledElsewhereIsUnknown,

    // ----- peers of DRBD 8.4 -----
    /// With protocol C a crashed Primary yields to its survivor of 8.4, or the survivor of an 8.4 begins a generation.
    /// 8.4 alone would take the crashed disk for the source.
    CrashedYieldsBeside84,
    /// A Primary that was alone begins its new generation before it is compared with 8.4, also if it did not write. At
    /// equal generations 8.4 would believe that it has everything, or take its crashed disk for the source.
    GenerationBefore84Compares,
}

/// The rules of a node.
#[derive(Clone)]
pub struct Rules {
    pub(crate) followed: RuleSet,
    /// Those that had a say so far.
    pub(crate) asked: Cell<RuleSet>,
}

impl Rules {
    pub(crate) fn of(followed: RuleSet) -> Self {
        Self { followed, asked: Cell::default() }
    }

    pub(crate) fn follows(&self, rule: Rule) -> bool {
        self.asked.set(self.asked.get() | rule);
        self.followed.contains(rule)
    }
}

/// The simulator tells states apart by their text. Nothing here makes a difference to what comes next.
impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Rules")
    }
}

/// What the kernel's DRBD 9.2 does as well, or what its peers cannot notice.
pub(crate) fn of_kernels() -> RuleSet {
    let missing = [
        Rule::ResyncBetweenEquals,
        Rule::TargetKeepsOwnBits,
        Rule::IncompleteAsksForAllMarks,
        Rule::SourcesShareMarks,
        Rule::InSyncNotBesideOwnBits,
        Rule::InSyncNotForUnseenPrimary,
        Rule::InSyncNotForAbsentAfterCrash,
        Rule::InSyncNotForFilledHere,
        Rule::JoinsWithNothingLacking,
        Rule::NoSplitBrainDuringResync,
        Rule::NewestBecomesCurrent,
        Rule::CompareWithWhoWentOn,
        Rule::TargetOfIncompleteComparesAgain,
        Rule::IncompleteIsNoSourceBesidePrimary,
        Rule::ConnectingPrimaryNamesWhoIsLeft,
        Rule::FollowersForgetBits,
        Rule::AttachedDiskTakesNoOlderData,
        Rule::GenerationBeforeWhoLacksWrites,
        Rule::FollowersDoNotOutdateEachOther,
        Rule::HelpStatesOn,
        Rule::KernelNamesPositionFirst,
        Rule::CrashedReplicaSaysSo,
        Rule::SurvivorSaysSo,
        Rule::PingBeforeAnotherPrimary,
        Rule::NewPrimaryWorksOnNewest,
        Rule::DisklessKnowsWhoIsBehind,
        Rule::DisklessTellsWhoIsBehind,
        Rule::RecheckBeforeResync,
        Rule::TwoQuorateSidesAreSplit,
        Rule::NoQuorumFromAbandonedTarget,
        Rule::RememberWhoHasNewer,
        Rule::LeaveWhoIsOlder,
        Rule::NotCurrentBesideOtherData,
        Rule::CrashEndsWithheldWrites,
        Rule::GenerationNeedsAllAnswers,
        Rule::GenerationIsToldFirst,
        Rule::DisklessGenerationAtOnce,
        Rule::DisklessWritesNeedAllAnswers,
        Rule::DisklessSendsUnconfirmedAgain,
        Rule::GenerationForUnseenPrimary,
        Rule::SourcesBeginGeneration,
        Rule::FilledElsewhereIsUnknown,
        Rule::CaughtUpElsewhere,
        Rule::EqualBlockIsNotPassedOn,
        Rule::CompareWhenSourceCaughtUp,
        Rule::BitmapsOfPastGenerations,
        Rule::ReconnectIfSourceLostPrimary,
        Rule::EveryNodeTellsSize,
        Rule::OutdatedFlagEndsBeforeConnect,
    ];
    RuleSet::all() - missing.into_iter().collect::<RuleSet>()
}
