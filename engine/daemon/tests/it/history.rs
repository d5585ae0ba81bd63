//! What an engine remembers outlives it, also when it is killed.

use crate::support::{Cluster, Node, Setup, until};
use palisade_control::{Command, History};

fn history(node: &mut Node) -> History {
    node.status().history.unwrap()
}

#[test]
fn the_next_engine_knows_when_this_one_was_primary_and_together() {
    let mut cluster = Cluster::ready(&Setup::default());
    let begun = history(&mut cluster.nodes[0]).primary.last().unwrap().from;
    assert!(history(&mut cluster.nodes[1]).peers[&0].together);
    // A killed engine remembers what was in its file.
    let file = cluster.nodes[0].dir.join(format!("{}.history", Setup::default().name));
    until("the file", || {
        let kept = History::read(&file)?;
        (kept.peers[&1].together && !kept.primary.is_empty()).then_some(())
    });
    cluster.nodes[0].kill();
    until("the loss", || (!history(&mut cluster.nodes[1]).peers[&0].together).then_some(()));

    cluster.nodes[0].spawn();
    cluster.nodes[0].configure();
    let after = history(&mut cluster.nodes[0]);
    let term = after.primary.last().unwrap();
    assert!(term.from == begun && term.until.is_some() && term.lost, "{term:?}");

    // One that ends as it should tells when.
    cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: false });
    cluster.nodes[1].ok(Command::Primary { force: true });
    cluster.nodes[1].down();
    let kept = History::read(&cluster.nodes[1].dir.join(file.file_name().unwrap())).unwrap();
    let term = kept.primary.last().unwrap();
    assert!(term.until.is_some() && !term.lost, "{term:?}");
}
