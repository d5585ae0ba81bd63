//! Engines on machines where io_uring is switched off.

use crate::support::{Cluster, Setup, until};
use palisade_control::Command;

#[test]
fn a_pair_replicates_resyncs_and_fails_over() {
    for nodes in [&[0][..], &[0, 1]] {
        let setup = Setup::default();
        let mut cluster = Cluster::prepare(&setup);
        nodes.iter().for_each(|n| cluster.nodes[*n].no_uring = true);
        cluster.up(0);
        cluster.up(1);
        cluster.connected();
        cluster.nodes[0].ok(Command::Primary { force: true });
        cluster.in_sync();
        assert!(cluster.nodes[0].log().contains("kernel.io_uring_disabled"));
        let mut nbd = cluster.nodes[0].nbd();
        for n in 0..200_u64 {
            nbd.write(n * 65_536, &vec![n as u8 + 1; 32_768]).unwrap();
        }
        nbd.flush().unwrap();
        // A replica that was away gets what it missed.
        cluster.nodes[1].kill();
        until("the loss of the peer", || {
            (cluster.nodes[0].connection(1).connection_state.as_str() != "Connected").then_some(())
        });
        nbd.write(0, &[77; 8192]).unwrap();
        cluster.nodes[1].apply_al();
        cluster.up(1);
        cluster.connected();
        cluster.in_sync();
        drop(nbd);
        until("no client", || (cluster.nodes[0].status().devices[0].open == Some(false)).then_some(()));
        cluster.nodes[0].ok(Command::Secondary { force: false });
        cluster.nodes[1].ok(Command::Primary { force: false });
        let mut nbd = cluster.nodes[1].nbd();
        assert_eq!(nbd.read(0, 4096).unwrap(), [77; 4096]);
        assert_eq!(nbd.read(199 * 65_536, 4096).unwrap(), [200; 4096]);
        drop(nbd);
        cluster.end_equal(1);
    }
}
