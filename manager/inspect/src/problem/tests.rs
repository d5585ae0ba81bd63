use palisade_control::{LagStatus, Role, RosterStatus, UndoStatus};

use super::*;

/// The problems of a healthy Primary after a change.
fn told(edit: impl Fn(&mut ResourceStatus)) -> Vec<Problem> {
    let healthy = r#"[{"name": "r0", "node-id": 0, "role": "Primary", "devices": [
        {"volume": 0, "minor": 0, "disk-state": "UpToDate"}], "connections": [{"peer-node-id": 1, "name": "bob",
        "connection-state": "Connected", "peer-role": "Secondary", "peer_devices": [{"volume": 0,
        "replication-state": "Established", "peer-disk-state": "UpToDate"}]}]}]"#;
    let mut resource = ResourceStatus::read_all(healthy).unwrap().remove(0);
    edit(&mut resource);
    of(&resource)
}

#[test]
fn a_healthy_resource_has_no_problem() {
    assert_eq!(told(|_| ()), []);
}

#[test]
fn a_stale_disk_is_reported_before_its_resync_has_begun() {
    use palisade_control::ReplicationState::{Established, StartingSyncT, WFBitMapT};
    for (disk, replication) in [
        (DiskState::Outdated, WFBitMapT),
        (DiskState::UpToDate, WFBitMapT),
        (DiskState::Inconsistent, StartingSyncT),
        (DiskState::Negotiating, Established),
    ] {
        let found = told(|r| {
            (r.role, r.devices[0].disk_state) = (Role::Secondary, disk);
            r.connections[0].peer_devices[0].replication_state = replication;
        });
        assert!(
            matches!(&found[..], [only] if only.text.starts_with(&format!("The local disk is {disk}")) && only.level == Level::Busy),
            "{found:?}"
        );
    }
}

#[test]
fn a_peer_that_resyncs_from_another_node_is_reported() {
    let found = told(|r| r.connections[0].peer_devices[0].peer_disk_state = DiskState::Inconsistent);
    assert_eq!(Vec::from_iter(found.iter().map(|problem| problem.short.as_str())), ["bob is Inconsistent"]);
}

#[test]
fn unrelated_data_and_a_pending_discard_replace_the_advice_to_reconnect() {
    let unrelated = told(|r| {
        r.connections[0].connection_state = ConnectionState::StandAlone;
        r.obstacles.unrelated = vec![1];
    });
    let pending = told(|r| {
        (r.role, r.connections[0].connection_state) = (Role::Secondary, ConnectionState::Connecting);
        r.obstacles.discard_pending = vec![1];
    });
    for (found, short) in [(unrelated, "unrelated data on bob"), (pending, "about to discard changes")] {
        let [found] = &found[..] else { panic!("{found:?}") };
        assert_eq!(found.short, short);
        assert!(found.remedy[..2].iter().all(|command| command.contains("# only to ")), "{found:?}");
    }
}

#[test]
fn the_side_with_quorum_is_the_last_to_be_discarded() {
    let found = told(|r| {
        r.devices[0].guarantee = Some(palisade_control::Guarantee::InForce);
        r.connections[0].connection_state = ConnectionState::StandAlone;
        r.obstacles.unrelated = vec![1];
    });
    assert!(found[0].remedy[0].starts_with("bob# ") && found[0].text.contains("has quorum"), "{found:?}");
}

#[test]
fn marks_are_not_attributed_to_a_verify_that_never_ran() {
    let found = told(|r| {
        r.connections[0].peer_devices[0].out_of_sync = 16;
        r.history = serde_json::from_str(r#"{"peers": {}}"#).unwrap();
    });
    assert!(found[0].text.starts_with("16 KiB of volume 0 is marked as out of sync with bob."), "{found:?}");
}

#[test]
fn the_engine_remembers_when_a_problem_began() {
    let lost = |r: &mut ResourceStatus| {
        r.connections[0].connection_state = ConnectionState::Connecting;
        r.devices[0].quorum = false;
        r.history =
            serde_json::from_str(r#"{"peers": {"1": {"since": 7}}, "disks": {"0": ["UpToDate", 9]}}"#)
                .unwrap();
    };
    let found = told(lost);
    assert!(!found.is_empty() && found.iter().all(|problem| problem.since == Some(7)), "{found:?}");
}

#[test]
fn quorum_is_missing_since_the_last_peer_was_lost() {
    let found = told(|r| {
        r.connections[0].connection_state = ConnectionState::Connecting;
        r.connections.push(ConnectionStatus {
            name: "charlie".into(),
            peer_node_id: 2,
            ..r.connections[0].clone()
        });
        r.devices[0].quorum = false;
        r.history = serde_json::from_str(r#"{"peers": {"1": {"since": 7}, "2": {"since": 50}}}"#).unwrap();
    });
    assert_eq!((found[0].short.as_str(), found[0].since), ("no quorum", Some(50)));
}

#[test]
fn a_problem_does_not_date_from_the_start_of_a_client() {
    let found = told(|r| {
        (r.devices[0].client, r.devices[0].disk_state) = (true, DiskState::Diskless);
        let roster =
            palisade_control::RosterStatus { holders: vec![1], restored: vec![1], ..Default::default() };
        r.obstacles.rosters.insert(0, roster);
        r.history = serde_json::from_str(r#"{"peers": {}, "disks": {"0": ["Diskless", 9]}}"#).unwrap();
    });
    assert_eq!((found[0].about.as_str(), found[0].since), ("r0/0", None));
}

#[test]
fn each_problem_names_what_ends_it() {
    type Case = (fn(&mut ResourceStatus), Level, &'static str, &'static [&'static str]);
    let cases: [Case; 30] = [
        (
            |r| r.connections[0].peer_devices[0].replication_state = palisade_control::ReplicationState::Off,
            Level::Weak,
            "Volume 0 is not replicated to bob",
            &["bob# palisade drbdadm adjust r0"],
        ),
        (
            |r| {
                r.devices[0].statistics =
                    serde_json::from_str(r#"{"size": 8, "blocked-lower": true}"#).unwrap();
            },
            Level::Bad,
            "The local disk has not completed",
            &["palisade drbdadm detach --force r0/0   # only if it does not recover"],
        ),
        (|r| r.suspended_user = true, Level::Bad, "suspended manually", &["palisade drbdadm resume-io r0"]),
        (|r| r.obstacles.stale_guests = vec![0], Level::Bad, "in another PID namespace", &[]),
        (|r| r.obstacles.is_stopping = true, Level::Bad, "signalled to stop", &["palisade drbdadm up r0"]),
        (
            |r| r.force_io_failures = true,
            Level::Weak,
            "Unmount or close the device",
            &["fuser -vm /dev/drbd/by-res/r0/*   # shows the users"],
        ),
        (
            |r| {
                r.suspended_fencing = true;
                r.connections[0].connection_state = ConnectionState::Connecting;
            },
            Level::Bad,
            "is fenced or reconnects: bob",
            &[
                "bob# palisade drbdadm adjust r0",
                "palisade drbdadm resume-io r0   # only if it is off, and has not written since: bob",
            ],
        ),
        (
            |r| {
                r.suspended_quorum = true;
                r.connections[0].connection_state = ConnectionState::Connecting;
            },
            Level::Bad,
            "I/O is suspended until enough",
            &["bob# palisade drbdadm adjust r0", "palisade drbdadm secondary --force r0   # only to stop"],
        ),
        (
            |r| {
                r.devices[0].quorum = false;
                r.connections[0].connection_state = ConnectionState::Connecting;
            },
            Level::Bad,
            "I/O fails until enough",
            &["bob# palisade drbdadm adjust r0", "palisade drbdadm secondary --force r0   # only to stop"],
        ),
        (
            |r| {
                (r.devices[0].quorum, r.role) = (false, Role::Secondary);
                r.connections[0].connection_state = ConnectionState::StandAlone;
            },
            Level::Bad,
            "This node cannot be promoted until enough",
            &["palisade drbdadm connect r0:bob", "bob# palisade drbdadm adjust r0"],
        ),
        (
            |r| {
                r.suspended_quorum = true;
                r.connections[0].connection_state = ConnectionState::StandAlone;
            },
            Level::Bad,
            "the peers continued without this Primary",
            &[
                "palisade drbdadm secondary --force r0   # only if the peers took over",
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
            "I/O is suspended because no UpToDate disk",
            &[
                "bob# palisade drbdadm adjust r0",
                "palisade drbdadm adjust r0   # only if the local disk",
                "palisade drbdadm resume-io r0   # only to fail the pending",
            ],
        ),
        (
            |r| {
                (r.devices[0].disk_state, r.devices[0].client) = (DiskState::Diskless, true);
                r.connections[0].connection_state = ConnectionState::Connecting;
            },
            Level::Bad,
            "I/O fails because no UpToDate disk",
            &["bob# palisade drbdadm adjust r0"],
        ),
        (
            |r| {
                r.connections[0].connection_state = ConnectionState::StandAlone;
                r.connections[0].split_brain = true;
            },
            Level::Bad,
            "have diverged",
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
            &[
                "palisade drbdadm adjust r0",
                "palisade drbdadm secondary r0   # only if the disk is permanently lost",
            ],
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
            |r| r.connections[0].waits_for = Some("peer-demotion".into()),
            Level::Weak,
            "bob is Primary, but cannot reach any UpToDate disk",
            &["bob# palisade explain r0"],
        ),
        (
            |r| {
                (r.role, r.devices[0].disk_state) = (Role::Secondary, DiskState::Outdated);
                r.connections[0].connection_state = ConnectionState::Connecting;
                r.connections[0].waits_for = Some("peer-data".into());
            },
            Level::Bad,
            "newer data than this node: bob",
            &[
                "bob# palisade drbdadm adjust r0",
                "palisade drbdadm primary --force r0   # only if these peers and their newer data are permanently lost",
            ],
        ),
        (
            |r| r.connections[0].connection_state = ConnectionState::StandAlone,
            Level::Bad,
            "is StandAlone",
            &["palisade drbdadm connect r0:bob", "bob# palisade drbdadm adjust r0"],
        ),
        (
            |r| {
                r.connections[0].connection_state = ConnectionState::Connecting;
                r.connections[0].tls_trouble =
                    Some("rejected the certificate of bob: certificate expired".into());
            },
            Level::Bad,
            "No encrypted connection: rejected the certificate of bob: certificate expired.",
            &["palisade cluster tls show", "bob# palisade cluster tls show"],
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
            "is unreachable",
            &[
                "bob# palisade drbdadm adjust r0",
                "palisade doctor   # only if the resource is up on that node",
            ],
        ),
        (
            |r| r.connections[0].peer_devices[0].out_of_sync = 8,
            Level::Bad,
            "8 KiB of volume 0 out of sync with bob",
            &[
                "bob# palisade drbdadm invalidate r0/0   # only if the replica on bob is the bad one",
                "palisade drbdadm secondary r0 && palisade drbdadm invalidate r0/0   # only if",
            ],
        ),
        (
            |r| r.connections[0].peer_devices[0].peer_disk_state = DiskState::Diskless,
            Level::Weak,
            "The disk on bob",
            &[
                "bob# palisade drbdadm create-md r0/0   # only if the disk is new or has no valid metadata",
                "bob# palisade drbdadm adjust r0",
                "bob# palisade doctor   # only if that fails",
            ],
        ),
        (
            |r| r.devices[0].disk_state = DiskState::Diskless,
            Level::Bad,
            "I/O continues",
            &[
                "palisade drbdadm create-md r0/0   # only if the disk is new or has no valid metadata",
                "palisade drbdadm adjust r0",
                "palisade doctor   # only if that fails",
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
            "An older replica is consistent",
            &["bob# palisade drbdadm primary --force r0"],
        ),
        (
            |r| r.devices[0].disk_state = DiskState::Outdated,
            Level::Weak,
            "The local disk is Outdated and no resync is running",
            &[
                "palisade drbdadm disconnect r0",
                "palisade drbdadm connect r0",
                "palisade drbdadm invalidate r0/0   # only if that did not help",
            ],
        ),
        (
            |r| r.connections[0].peer_devices[0].resync_suspended.user = true,
            Level::Weak,
            "was paused manually",
            &["palisade drbdadm resume-sync r0:bob"],
        ),
    ];
    for (edit, level, text, remedy) in cases {
        let told = told(edit);
        let [problem] = &told[..] else { panic!("{text}: {told:?}") };
        assert_eq!(problem.level, level, "{problem:?}");
        assert!(problem.text.contains(text), "{problem:?}");
        let begin = problem.remedy.iter().zip(remedy).all(|(line, begin)| line.starts_with(begin));
        assert!(begin && problem.remedy.len() == remedy.len(), "{problem:?}");
    }
}

#[test]
fn what_needs_nobody_is_no_problem() {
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
        "Volume 0: resync with bob: 50 %, 0 s left. The local disk is not UpToDate until it finishes."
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
        (found[0].text.clone(), found.into_iter().flat_map(|problem| problem.remedy).collect::<Vec<_>>())
    };
    assert_eq!(
        remedies(0, 99_990).1,
        ["palisade drbdadm disconnect r0:bob", "palisade drbdadm connect r0:bob"]
    );
    assert!(remedies(4, 99_990).0.contains("the local disk is probably the bad one"));
    for (differs, at) in [(4, 99_990), (8, 99_990), (0, 7)] {
        let (_, lines) = remedies(differs, at);
        assert!(!lines.is_empty() && lines.iter().all(|line| line.contains("# only if")), "{lines:?}");
    }
}

#[test]
fn a_secondary_is_outvoted_only_by_a_verify_with_every_peer() {
    let texts = |peer_role: Role, charlie_differed: u64| {
        let found = told(|r| {
            r.role = Role::Secondary;
            r.connections[0].peer_devices[0].out_of_sync = 4;
            r.connections.push(ConnectionStatus {
                name: "charlie".into(),
                peer_node_id: 2,
                peer_role,
                ..r.connections[0].clone()
            });
            let verified = |differed| serde_json::json!({"verified": {"0": {"at": 7, "complete": true, "differed": differed}}});
            let peers = serde_json::json!({"1": verified(4), "2": verified(charlie_differed)});
            r.history = serde_json::from_value(serde_json::json!({ "peers": peers })).unwrap();
        });
        found.into_iter().map(|problem| problem.text).collect::<Vec<_>>().join("\n")
    };
    for role in [Role::Primary, Role::Secondary] {
        assert!(texts(role, 4).contains("the local disk is probably the bad one"));
        let text = texts(role, 0);
        assert!(
            text.contains("out of sync with bob") && !text.contains("charlie") && !text.contains("probably"),
            "{text}"
        );
    }
}

#[test]
fn the_last_writes_of_a_lost_primary_are_not_reported_as_found_by_a_verify() {
    let about_bob = |differed: u64| {
        let found = told(|r| {
            (r.role, r.devices[0].guarantee) = (Role::Secondary, Some(palisade_control::Guarantee::InForce));
            r.connections.push(ConnectionStatus {
                name: "charlie".into(),
                peer_node_id: 2,
                peer_role: Role::Unknown,
                connection_state: ConnectionState::Connecting,
                peer_devices: Vec::new(),
                ..r.connections[0].clone()
            });
            r.connections[0].peer_devices[0].out_of_sync = 16;
            let verified = serde_json::json!({"0": {"at": 7, "complete": true, "differed": differed}});
            r.history =
                serde_json::from_value(serde_json::json!({"peers": {"1": {"verified": verified}}})).unwrap();
        });
        found.into_iter().find(|problem| problem.short.ends_with("with bob")).unwrap()
    };
    let marked = about_bob(0);
    assert_eq!((marked.level, &marked.remedy[..]), (Level::Busy, &[][..]));
    assert!(marked.text.contains("a Primary was lost while writing"), "{marked:?}");
    assert!(about_bob(16).text.starts_with("Online verify found 16 KiB"));
}

#[test]
fn an_isolated_secondary_that_needs_a_fence_may_be_stale() {
    for (role, needs_fence, expected) in
        [(Role::Secondary, true, true), (Role::Secondary, false, false), (Role::Primary, true, false)]
    {
        let found = told(|r| {
            (r.role, r.connections[0].connection_state) = (role, ConnectionState::Connecting);
            let (holders, usable) = (vec![0, 1], vec![0]);
            let roster =
                palisade_control::RosterStatus { holders, usable, needs_fence, ..Default::default() };
            r.obstacles.rosters.insert(0, roster);
        });
        let says = |part: &str| found.iter().any(|problem| problem.text.contains(part));
        assert!(says("bob is unreachable"), "{found:?}");
        assert_eq!(says("whether bob has continued without this node"), expected, "{found:?}");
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
        assert!(found.iter().any(|problem| problem.text.contains("Inconsistent")), "{found:?}");
        assert!(!format!("{found:?}").contains("primary --force"), "{found:?}");
    }
}

#[test]
fn an_absent_diskless_node_is_not_said_to_have_data() {
    let found = told(|r| {
        (r.role, r.devices[0].disk_state) = (Role::Secondary, DiskState::Inconsistent);
        r.connections[0].connection_state = ConnectionState::Connecting;
        r.connections[0].peer_devices[0].peer_client = true;
    });
    assert!(found.iter().any(|problem| problem.text.contains("has no data yet")), "{found:?}");
}

#[test]
fn a_detached_disk_is_tried_before_an_inconsistent_one_is_forced() {
    let found = told(|r| {
        (r.role, r.devices[0].disk_state) = (Role::Secondary, DiskState::Inconsistent);
        r.connections[0].peer_devices[0].peer_disk_state = DiskState::Diskless;
    });
    assert!(found[0].text.contains("may be on a detached disk on bob"), "{found:?}");
    assert_eq!(found[0].remedy[0], "bob# palisade drbdadm adjust r0");
    assert!(found[0].remedy[1].contains("--force r0   # only if"), "{found:?}");
}

#[test]
fn an_inconsistent_side_of_a_split_brain_is_not_the_one_to_keep() {
    let found = told(|r| {
        r.devices[0].disk_state = DiskState::Inconsistent;
        r.connections[0].connection_state = ConnectionState::StandAlone;
        r.connections[0].split_brain = true;
    });
    assert_eq!(found[0].remedy, ["palisade volume split-brain resolve r0 --keep bob"]);
    assert!(!format!("{found:?}").contains("discard-my-data"), "{found:?}");
}

#[test]
fn no_side_of_a_fork_is_offered_for_discarding() {
    let found = told(|r| {
        let diverged = vec![r.connections[0].peer_node_id];
        r.obstacles.rosters.insert(0, RosterStatus { diverged, ..Default::default() });
        r.connections[0].connection_state = ConnectionState::StandAlone;
        r.connections[0].split_brain = true;
    });
    assert_eq!(found[0].remedy[0], "palisade volume split-brain show r0");
    assert!(!format!("{found:?}").contains("discard-my-data"), "{found:?}");
}

#[test]
fn the_last_image_is_not_offered_for_deletion() {
    let advice = |usable: &[i32]| {
        let found = told(|r| {
            let lags = vec![LagStatus { node: r.node_id, ..LagStatus::default() }];
            r.obstacles
                .rosters
                .insert(0, RosterStatus { lags, usable: usable.to_vec(), ..Default::default() });
            r.obstacles.undo.insert(0, UndoStatus { has_image: true, failure: Some("full".to_owned()) });
            r.devices[0].disk_state = DiskState::Diskless;
        });
        assert_eq!(found[0].remedy, ["palisade drbdadm adjust r0"]);
        found[0].text.clone()
    };
    assert!(advice(&[1]).contains("If you delete"));
    assert!(advice(&[]).contains("Do not delete"));
}

#[test]
fn the_only_holder_is_told_to_extend_an_outgrown_disk() {
    let found = told(|r| {
        (r.role, r.devices[0].disk_state) = (Role::Secondary, DiskState::Diskless);
        r.connections[0].peer_devices[0].peer_disk_state = DiskState::Outdated;
        r.obstacles.rosters.insert(0, RosterStatus { holders: vec![0], ..RosterStatus::default() });
        r.obstacles.outgrown.insert(0, 1 << 20);
    });
    assert!(found[0].remedy[0].starts_with("palisade volume grow r0 1024K"), "{found:?}");
    assert!(!format!("{found:?}").contains("with its old disk"), "{found:?}");
}
