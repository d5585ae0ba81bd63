//! A disk that does not answer (`disk-timeout`).

use crate::harness::{Cluster, EXTENT, Slow, V, id};
use palisade_core::config::{DiskConfig, PeerDeviceConfig, RateConfig};
use palisade_core::io::{BlockOp, BlockResult, Command};
use palisade_wire::enums::DiskState;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn formed() -> Cluster {
    let mut c = Cluster::formed(2);
    c.write(0, 0, 4096, 1);
    c.advance(SECOND);
    c.ok(0, Command::SetDisk { vnr: V, disk: DiskConfig { timeout: 3 * SECOND, ..DiskConfig::default() } });
    c
}

#[test]
fn a_disk_that_hangs_is_given_up_and_the_peer_serves() {
    let mut c = formed();
    c.slow(0, Slow::Write);
    c.slow(0, Slow::Read);
    let write = c.submit_write(0, 0, 7);
    let read = c.submit(0, BlockOp::Read { sector: 8, len: 4096 });
    c.advance(2 * SECOND);
    assert_eq!((c.result(0, write), c.result(0, read), c.disk(0)), (None, None, DiskState::UpToDate));
    c.advance(2 * SECOND);
    assert_eq!(c.result(0, write), Some(&BlockResult::Done));
    assert!(matches!(c.result(0, read), Some(BlockResult::Data(_))));
    assert_eq!((c.disk(0), c.disk(1)), (DiskState::Diskless, DiskState::UpToDate));
    assert_eq!(c.read(0, 0), 7);

    // Late answers change nothing, and the disk gets what it missed.
    c.release();
    assert_eq!(c.disk(0), DiskState::Diskless);
    c.write(0, 0, 4096, 8);
    c.attach(0);
    c.wait("whole again", Cluster::all_up_to_date);
    c.assert_equal();
}

#[test]
fn hanging_metadata_keeps_no_write_waiting() {
    let mut c = formed();
    c.slow(0, Slow::Meta);
    // An extent that is not in the activity log.
    let write = c.submit_write(0, EXTENT, 7);
    c.advance(4 * SECOND);
    assert_eq!((c.result(0, write), c.disk(0)), (Some(&BlockResult::Done), DiskState::Diskless));
}

#[test]
fn a_replica_whose_disk_hangs_is_not_waited_for() {
    let mut c = formed();
    c.ok(1, Command::SetDisk { vnr: V, disk: DiskConfig { timeout: 3 * SECOND, ..DiskConfig::default() } });
    c.slow(1, Slow::Meta);
    c.slow(1, Slow::Write);
    let write = c.submit_write(0, EXTENT, 7);
    c.advance(4 * SECOND);
    assert_eq!((c.result(0, write), c.disk(1)), (Some(&BlockResult::Done), DiskState::Diskless));
}

#[test]
fn a_replicated_write_into_an_active_extent_times_out() {
    let mut c = formed();
    c.ok(1, Command::SetDisk { vnr: V, disk: DiskConfig { timeout: 3 * SECOND, ..DiskConfig::default() } });
    c.write(0, 0, 4096, 2);
    c.slow(1, Slow::Write);
    let write = c.submit_write(0, 0, 7);
    c.advance(4 * SECOND);
    assert_eq!((c.result(0, write), c.disk(1)), (Some(&BlockResult::Done), DiskState::Diskless));
}

#[test]
fn a_disk_that_takes_no_writes_times_out_under_a_resync() {
    for (slow, differs) in [(Slow::Write, true), (Slow::Meta, false)] {
        let mut c = formed();
        c.ok(
            1,
            Command::SetDisk { vnr: V, disk: DiskConfig { timeout: 3 * SECOND, ..DiskConfig::default() } },
        );
        let rate = RateConfig { plan_ahead: 0, ..RateConfig::default() };
        let opts = PeerDeviceConfig { rate, ..PeerDeviceConfig::default() };
        c.ok(1, Command::SetPeerDevice { vnr: V, peer: id(0), opts });
        if differs {
            c.nodes[1].data.fill(9);
        }
        c.ok(1, Command::Invalidate { vnr: V, from: None, reset_bitmap: true });
        c.advance(SECOND);
        assert_eq!(c.disk(1), DiskState::Inconsistent);
        c.slow(1, slow);
        c.advance(6 * SECOND);
        assert_eq!(c.disk(1), DiskState::Diskless, "blocks differ: {differs}");
    }
}

#[test]
fn a_forced_detach_aborts_what_the_disk_owes() {
    let mut c = Cluster::formed(2);
    c.write(0, 0, 4096, 1);
    c.slow(0, Slow::Write);
    let write = c.submit_write(0, 0, 7);
    c.advance(5 * SECOND);
    assert_eq!(c.result(0, write), None);
    c.ok(0, Command::Detach { vnr: V, force: true });
    c.advance(SECOND);
    assert_eq!((c.result(0, write), c.disk(0)), (Some(&BlockResult::Done), DiskState::Diskless));
    c.release();
    c.attach(0);
    c.wait("whole again", Cluster::all_up_to_date);
    c.assert_equal();
}
