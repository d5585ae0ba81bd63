//! The decision tables row by row, and what holds for unfencing in every state.

use palisade_control::{ConnectionState, DiskState, ResourceStatus};
use palisade_pacemaker::Environment;
use palisade_pacemaker::cib::{Cib, Expression, Location, NodeState};
use proptest::prelude::*;

use super::decision::{
    Facts, Fencing, LocalData, PeerCheck, PeerState, decide, look, when_time_is_over, will_fence,
};
use super::disks::{Disks, Peer, PeerData, Volume};
use super::fence::{Existing, judge};
use super::members::{Ids, Member, Members, MembersError, desired, role_for_schema};
use super::options::Parsed;
use super::unfence::{self, Plan};
use crate::outcome::Outcome;

const STONITH: Fencing = Fencing { stonith_enabled: true, startup_fencing: true, cts_mode: false };
const NO_STONITH: Fencing = Fencing { stonith_enabled: false, ..STONITH };

fn state(in_ccm: bool, online: bool, join: &str, expected: Option<&str>) -> NodeState {
    NodeState {
        in_ccm: Some(in_ccm),
        controller_online: Some(online),
        join: Some(join.to_owned()),
        expected: expected.map(str::to_owned),
        ..NodeState::default()
    }
}

/// Table §3.4; the third column is with stonith, the fourth without.
#[test]
fn table_3_4_row_by_row() {
    use PeerCheck::{Ask, Wait};
    let is = PeerCheck::Is;
    let online = state(true, true, "member", Some("member"));
    let missing = NodeState { in_ccm: None, ..state(true, false, "down", Some("down")) };
    let remote =
        |in_ccm, fenced| NodeState { in_ccm: Some(in_ccm), remote: true, fenced, ..NodeState::default() };
    let rows = [
        ("online", online.clone(), Ask, Ask),
        ("pending with a controller", state(true, true, "pending", Some("member")), Ask, Ask),
        ("pending without", state(true, false, "pending", Some("member")), Wait, is(PeerState::Unreachable)),
        (
            "clean down",
            state(false, false, "down", Some("down")),
            is(PeerState::Fenced),
            is(PeerState::Fenced),
        ),
        (
            "never expected",
            state(false, false, "down", None),
            is(PeerState::Unreachable),
            is(PeerState::Unreachable),
        ),
        ("unclean", state(false, false, "down", Some("member")), Wait, is(PeerState::Unreachable)),
        (
            "down but still a member",
            state(true, false, "down", Some("down")),
            Wait,
            is(PeerState::Unreachable),
        ),
        ("membership not said", missing, Wait, is(PeerState::Unreachable)),
        ("banned, controller answers", state(true, true, "banned", Some("member")), Wait, Wait),
        ("remote, there", remote(true, false), Ask, Ask),
        ("remote, gone", remote(false, false), is(PeerState::Unreachable), is(PeerState::Unreachable)),
        ("remote, fenced", remote(false, true), is(PeerState::Fenced), is(PeerState::Fenced)),
    ];
    for (name, state, with, without) in rows {
        assert_eq!(look(Some(&state), STONITH), with, "{name}");
        assert_eq!(look(Some(&state), NO_STONITH), without, "{name}, no stonith");
    }
    let dead = NodeState { ha_dead: true, ..online };
    assert_eq!(look(Some(&dead), NO_STONITH), is(PeerState::Unreachable));
    assert_eq!(look(Some(&dead), STONITH), Ask);
}

#[test]
fn table_3_4_without_any_state() {
    let late = Fencing { startup_fencing: false, ..STONITH };
    let cts = Fencing { cts_mode: true, ..STONITH };
    assert_eq!(look(None, STONITH), PeerCheck::Wait);
    assert_eq!(look(None, late), PeerCheck::Is(PeerState::Unreachable));
    assert_eq!(look(None, NO_STONITH), PeerCheck::Is(PeerState::Unreachable));
    assert_eq!(look(None, cts), PeerCheck::Is(PeerState::Reachable));
    assert_eq!(when_time_is_over(None), PeerState::Unknown);
    assert_eq!(when_time_is_over(Some(&state(false, false, "down", None))), PeerState::Unreachable);
    assert_eq!(when_time_is_over(Some(&state(true, true, "member", None))), PeerState::Unknown);
    assert!(will_fence(None, STONITH) && !will_fence(None, late));
}

#[test]
fn weakness_1_10_banned_from_joining_is_not_reachable() {
    let banned = state(true, true, "banned", Some("member"));
    assert!(will_fence(Some(&banned), STONITH));
    assert_eq!(look(Some(&banned), STONITH), PeerCheck::Wait);
}

/// Row, whether the constraint is placed, and the outcome.
fn decided(data: Option<(LocalData, bool)>, peers: &[PeerState]) -> (u8, bool, Outcome) {
    let facts = Facts { data, peers, unreachable_is_outdated: false, require_confirmed: false };
    let decision = decide(&facts);
    (decision.row, decision.place, decision.outcome)
}

#[test]
fn table_3_3_row_by_row() {
    use LocalData::{Consistent, UpToDate, Worse};
    use PeerState::{Banned, DcUnreachable, Fenced, Reachable, Unknown, Unreachable};
    let of = |local, peers: &[PeerState]| decided(Some((local, false)), peers);
    for peers in [&[Reachable][..], &[Fenced], &[Unknown], &[]] {
        assert_eq!(decided(Some((UpToDate, true)), peers), (1, false, Outcome::Undecided));
        assert_eq!(decided(None, peers), (2, false, Outcome::Undecided));
    }
    for peers in [&[Reachable][..], &[Banned], &[Reachable, Banned], &[Reachable, Reachable]] {
        assert_eq!(of(UpToDate, peers), (3, true, Outcome::PeerFenced), "{peers:?}");
        assert_eq!(of(Consistent, peers), (3, true, Outcome::PeerFenced), "{peers:?}");
    }
    for peers in [&[Fenced][..], &[Fenced, Fenced], &[Fenced, Banned]] {
        assert_eq!(of(UpToDate, peers), (4, true, Outcome::PeerShot), "{peers:?}");
        assert_eq!(of(Consistent, peers), (7, false, Outcome::PeerUnreachable), "{peers:?}");
    }
    for peers in
        [&[Unknown][..], &[Unreachable], &[DcUnreachable], &[Fenced, Reachable], &[Reachable, Unknown], &[]]
    {
        assert_eq!(of(UpToDate, peers), (5, true, Outcome::PeerUnreachable), "{peers:?}");
        assert_eq!(of(Consistent, peers), (7, false, Outcome::PeerUnreachable), "{peers:?}");
    }
    for peers in [Reachable, Banned, Fenced, Unknown, Unreachable] {
        assert_eq!(of(Worse, &[peers]), (7, false, Outcome::PeerUnreachable), "{peers:?}");
    }
}

#[test]
fn table_3_3_row_6_is_the_administrators() {
    let with = |local, peer| {
        let peers = [peer];
        let facts = Facts {
            data: Some((local, false)),
            peers: &peers,
            unreachable_is_outdated: true,
            require_confirmed: false,
        };
        let decision = decide(&facts);
        (decision.row, decision.place, decision.outcome)
    };
    let placed = (6, true, Outcome::PeerUnreachable);
    assert_eq!(with(LocalData::Consistent, PeerState::Unreachable), placed);
    assert_eq!(with(LocalData::Consistent, PeerState::Fenced), placed);
    assert_eq!(with(LocalData::Consistent, PeerState::Reachable).0, 3);
    assert_eq!(with(LocalData::Worse, PeerState::Unreachable).0, 7);
    assert_eq!(with(LocalData::UpToDate, PeerState::Unreachable).0, 5);
}

#[test]
fn weakness_1_03_resuming_without_confirmation_can_be_forbidden() {
    let with = |peers: &[PeerState]| {
        let data = Some((LocalData::UpToDate, false));
        decide(&Facts { data, peers, unreachable_is_outdated: false, require_confirmed: true }).outcome
    };
    assert_eq!(with(&[PeerState::Unreachable]), Outcome::Undecided);
    assert_eq!(with(&[PeerState::Unknown, PeerState::Fenced]), Outcome::Undecided);
    assert_eq!(with(&[PeerState::Reachable, PeerState::Fenced]), Outcome::PeerUnreachable);
    assert_eq!(with(&[PeerState::Fenced]), Outcome::PeerShot);
}

#[test]
fn weakness_1_04_nothing_done_says_so_in_words() {
    let data = Some((LocalData::Consistent, false));
    let peers = [PeerState::Unreachable];
    let facts = Facts { data, peers: &peers, unreachable_is_outdated: false, require_confirmed: false };
    let nothing = decide(&facts);
    let placed = decide(&Facts { data: Some((LocalData::UpToDate, false)), ..facts });
    assert_eq!(nothing.outcome, placed.outcome);
    assert!(nothing.why != placed.why && nothing.why.contains("promotion will be refused"));
}

fn cib(constraints: &str) -> Cib {
    Cib::parse(&format!(
        r#"<cib admin_epoch="0" epoch="1" num_updates="0" validate-with="pacemaker-3.9"><configuration><crm_config/>
        <nodes><node id="1" uname="alice"/><node id="2" uname="bob"/><node id="3" uname="charlie"/><node id="4" uname="dora"/></nodes>
        <resources/><constraints>{constraints}</constraints></configuration></cib>"#
    ))
    .unwrap()
}

fn environment(mask: &str) -> Environment {
    Environment::from_vars([
        ("DRBD_RESOURCE", "r0"),
        ("DRBD_MY_NODE_ID", "0"),
        ("DRBD_NODE_ID_0", "alice"),
        ("DRBD_NODE_ID_1", "bob"),
        ("DRBD_NODE_ID_2", "charlie"),
        ("UP_TO_DATE_NODES", mask),
    ])
}

fn wanted(mask: &str) -> (Members, Location) {
    let options = Parsed::new(&[], &environment(mask), false).options;
    let members = Members::for_fencing(&cib(""), &environment(mask), "alice", 0, || None).unwrap();
    let (location, complaint) = desired(&cib(""), &options, &Ids::new("p", "r0", "ms"), &members);
    assert_eq!(complaint, None);
    (members, location)
}

#[test]
fn weakness_1_03b_table_3_2_by_meaning() {
    let (members, both) = wanted("0x5");
    let (_, own) = wanted("0x1");
    let (_, all) = wanted("0x7");
    let of = |location: &Location| judge(&cib(&location.to_element().to_xml()), &members, &both);
    assert_eq!(judge(&cib(""), &members, &both), Existing::None);
    assert_eq!(of(&both), Existing::Suitable);
    assert_eq!(of(&Location { role: "Promoted".into(), ..both.clone() }), Existing::Suitable);
    assert_eq!(of(&own), Existing::Suitable);
    assert_eq!(of(&all), Existing::Narrow(both.clone()));
    let not_me = Location { admitted: all.admitted[1..2].to_vec(), ..all.clone() };
    assert_eq!(of(&not_me), Existing::Rejects);
    assert_eq!(of(&Location { role: "Slave".into(), ..both.clone() }), Existing::Foreign);
    assert_eq!(of(&Location { resource: "other".into(), ..both.clone() }), Existing::Foreign);
}

#[test]
fn masks_that_make_no_sense_are_errors() {
    let of =
        |mask: &str| Members::for_fencing(&cib(""), &environment(mask), "alice", 0, || None).unwrap_err();
    assert_eq!(of("0x4"), MembersError::NotUpToDate);
    assert_eq!(of("5"), MembersError::Mask("5".into()));
}

#[test]
fn ids_are_those_of_the_scripts() {
    let names = |prefix: &str, resource: &str, target: &str| Ids::new(prefix, resource, target).location();
    assert_eq!(names("drbd-fence-by-handler", "r0", "ms_drbd_r0"), "drbd-fence-by-handler-r0-ms_drbd_r0");
    assert_eq!(names("x-r0", "r0", "ms"), "x-r0-ms");
    assert_eq!(names("1 p", "r:0", "ms"), "_1_p-r_0-ms");
}

#[test]
fn weakness_1_07_the_role_is_spelled_as_the_schema_wants_it() {
    for (role, schema, spelled) in [
        ("Master", &[3, 9][..], "Master"),
        ("Promoted", &[3, 9], "Promoted"),
        ("Promoted", &[3, 7], "Promoted"),
        ("Promoted", &[3, 6], "Master"),
        ("Promoted", &[2, 10], "Master"),
        ("Master", &[4, 0], "Promoted"),
        ("Promoted", &[], "Promoted"),
        ("Started", &[4, 0], "Started"),
    ] {
        assert_eq!(role_for_schema(role, schema), spelled, "{role} {schema:?}");
    }
}

const NAMES: [&str; 4] = ["alice", "bob", "charlie", "dora"];

fn expression(id: usize) -> Expression {
    Expression { id: format!("e{id}"), attribute: "#uname".into(), value: NAMES[id].into() }
}

fn peer_data() -> impl Strategy<Value = Option<PeerData>> {
    prop_oneof![
        Just(None),
        Just(Some(PeerData::UpToDate)),
        Just(Some(PeerData::Other)),
        Just(Some(PeerData::Away)),
        Just(Some(PeerData::Client)),
    ]
}

fn peer(id: u8, data: PeerData) -> Peer {
    let up_to_date = if data == PeerData::UpToDate { vec![0] } else { Vec::new() };
    Peer { id: Some(id), data, up_to_date }
}

proptest! {
    /// Whatever the constraint, the mask and the states are, a node that is not UpToDate stays banned. So does a peer
    /// that the engine has no connection to.
    #[test]
    fn unfencing_never_takes_protection_from_a_peer_that_is_not_up_to_date(
        admitted in 0_u8..16,
        mask in 0_u8..16,
        local in 0_u8..3,
        peers in [peer_data(), peer_data(), peer_data()],
        owner_match: bool,
        rejects_own: bool,
        readable: bool,
        holder_away: bool,
    ) {
        let bit = |set: u8, id: usize| set >> id & 1 == 1;
        let have = Location {
            id: "l".into(),
            rule_id: "r".into(),
            resource: "ms".into(),
            role: "Master".into(),
            admitted: (0..4).filter(|id| bit(admitted, *id)).map(expression).collect(),
        };
        let local = [LocalData::Worse, LocalData::Consistent, LocalData::UpToDate][usize::from(local)];
        let connected = (1_u8..).zip(&peers).filter_map(|(id, data)| Some(peer(id, (*data)?)));
        let disks = Disks {
 clients: 0,
            volumes: vec![Volume { number: 0, local, diskless: false }],
            primary: true,
            sees_primary: false,
            peers: connected.collect(),
        };
        let candidates: Vec<_> = (0..4)
            .filter(|id| bit(mask, *id))
            .map(|id| {
                let member = Member { id: u8::try_from(id).ok(), name: NAMES[id].into(), known: true };
                (member, id == 0, expression(id))
            })
            .collect();
        let cib = cib("");
        let nodes: Vec<_> = cib.nodes().collect();
        let plan = unfence::plan(&unfence::Facts {
            have: readable.then_some(&have),
            rejects_own,
            holder_away,
            owner_match,
            disks: &disks,
            others: &[1, 2, 3],
            candidates: &candidates,
            nodes: &nodes,
        });
        let admits = |id: usize| match &plan {
            Plan::Remove => true,
            Plan::Admit(wider) => wider.admitted.contains(&expression(id)),
            Plan::NotOwner | Plan::StillInPlace | Plan::Foreign | Plan::HolderAway => bit(admitted, id),
        };
        for id in 0..4 {
            let good = match id {
                0 => local == LocalData::UpToDate,
                // Without a disk on purpose: no data that could be old.
                _ => matches!(peers[id - 1], Some(PeerData::UpToDate | PeerData::Client)),
            };
            prop_assert!(good || !admits(id) || bit(admitted, id), "{} was admitted by {plan:?}", NAMES[id]);
        }
        if plan == Plan::Remove {
            prop_assert_eq!(local, LocalData::UpToDate, "a node without current data took the constraint away");
        }
        if holder_away {
            prop_assert!(!matches!(plan, Plan::Admit(_)), "a node that may have been left behind was admitted");
        }
        if owner_match && rejects_own {
            prop_assert_eq!(&plan, &Plan::NotOwner);
        }
        if let Plan::Admit(wider) = &plan {
            prop_assert!(nodes.iter().any(|node| wider.bans(node)), "a constraint against nobody is left");
        }
    }
}

#[test]
fn everybody_up_to_date_needs_somebody() {
    let of = |peers: &[(u8, PeerData)]| Disks {
        clients: 0,
        volumes: vec![Volume { number: 0, local: LocalData::UpToDate, diskless: false }],
        primary: true,
        sees_primary: false,
        peers: peers.iter().map(|(id, data)| peer(*id, *data)).collect(),
    };
    assert!(!of(&[]).all_peers_up_to_date(&[]));
    assert!(!of(&[(1, PeerData::Client)]).all_peers_up_to_date(&[1]));
    assert!(of(&[(1, PeerData::UpToDate), (2, PeerData::Client)]).all_peers_up_to_date(&[1, 2]));
    assert!(!of(&[(1, PeerData::UpToDate)]).all_peers_up_to_date(&[1, 2]), "2 has no connection");
    assert!(!of(&[(1, PeerData::UpToDate), (2, PeerData::Other)]).all_peers_up_to_date(&[]));
}

/// Another node may have resynced it since, and it may go on as Primary.
#[test]
fn a_peer_that_is_away_counts_as_away_whatever_its_disk_was() {
    let text = include_str!("../../../lib/control/tests/data/status-9.2.18.json");
    let mut status = ResourceStatus::read_all(text).unwrap().remove(0);
    status.connections[0].connection_state = ConnectionState::Connecting;
    for disk in [DiskState::DUnknown, DiskState::Outdated, DiskState::Inconsistent, DiskState::UpToDate] {
        status.connections[0].peer_devices[0].peer_disk_state = disk;
        assert_eq!(Disks::of(&status).peers[0].data, PeerData::Away, "{disk}");
    }
}

#[test]
fn data_of_a_connected_peer_are_reached_volume_by_volume() {
    use LocalData::{Consistent, UpToDate, Worse};
    let reached_with = |diskless, local: &[LocalData], peers: &[&[u16]]| {
        let peers = peers.iter().map(|good| Peer { up_to_date: good.to_vec(), ..Peer::lost(None) });
        let volumes = (0..).zip(local).map(|(number, local)| Volume { number, local: *local, diskless });
        Disks {
            volumes: volumes.collect(),
            primary: true,
            sees_primary: false,
            peers: peers.collect(),
            clients: 0,
        }
        .reached()
    };
    let reached = |local: &[LocalData], peers: &[&[u16]]| reached_with(true, local, peers);
    assert_eq!(
        reached_with(false, &[UpToDate, Worse], &[&[0, 1]]),
        Worse,
        "the own disk is old or incomplete"
    );
    assert_eq!(reached(&[Worse], &[&[0]]), UpToDate);
    assert_eq!(reached(&[Worse], &[&[], &[0]]), UpToDate);
    assert_eq!(reached(&[Worse], &[&[1]]), Worse);
    assert_eq!(reached(&[UpToDate, Worse], &[&[1]]), UpToDate);
    assert_eq!(reached(&[Consistent, Worse], &[&[1]]), Consistent);
    assert_eq!(reached(&[Worse, Worse], &[&[0], &[1]]), UpToDate);
    assert_eq!(reached(&[], &[&[0]]), Worse);
}
