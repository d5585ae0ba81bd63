//! Replicas whose bitmaps have blocks of different sizes.

use crate::support::{Cluster, Setup, until};
use palisade_control::{Command, ReplicationState};
use palisade_metadata::image::create_md;
use palisade_metadata::{Geometry, Kind, Layout, Superblock, Version};

#[test]
fn what_was_written_apart_is_resynced() {
    for (sizes, rle) in
        [([65_536, 8192], "yes"), ([4096, 1 << 20], "yes"), ([65_536, 4096], "no"), ([4096, 16_384], "no")]
    {
        let setup = Setup {
            bytes: 16 << 20,
            net: vec![("use-rle", rle), ("socket-check-timeout", "1")],
            ..Setup::default()
        };
        let mut cluster = Cluster::prepare(&setup);
        for (n, bytes_per_bit) in sizes.into_iter().enumerate() {
            let disk = std::fs::File::options().read(true).write(true).open(&cluster.nodes[n].disk).unwrap();
            let geometry = Geometry { bytes_per_bit, ..Geometry::new(4) };
            let layout = Layout::compute(Kind::Internal, setup.bytes, None, geometry).unwrap();
            create_md(&disk, &layout, &Superblock::fresh(Version::V09, &layout)).unwrap();
            cluster.up(n);
        }
        cluster.skip_initial_sync();
        cluster.nodes[0].ok(Command::Primary { force: false });
        cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: false });
        let mut nbd = cluster.nodes[0].nbd();
        for block in [1, 255, 256, 700, 3001] {
            nbd.write(block * 4096, &[7; 4096]).unwrap();
        }
        drop(nbd);
        cluster.nodes[1].connect(0);
        cluster.in_sync();
        for (n, peer) in [(0, 1), (1, 0)] {
            until(&format!("an empty bitmap on node {n} with {sizes:?}"), || {
                let device = cluster.nodes[n].connection(peer).peer_devices[0].clone();
                (device.replication_state == ReplicationState::Established && device.out_of_sync == 0)
                    .then_some(())
            });
        }
        cluster.end_equal(0);
    }
}
