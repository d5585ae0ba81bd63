//! Another name for a resource that is in use.

use crate::support::{self, Cluster, LIMIT, Setup};
use palisade_control::{Client, Command, Event, code};

#[test]
fn users_stay_and_everything_is_found_under_the_new_name() {
    let mut cluster = Cluster::ready(&Setup::default());
    let mut nbd = cluster.nodes[0].nbd();
    nbd.write(0, &[1; 4096]).unwrap();
    let socket = |n: &support::Node, name: &str| n.dir.join(format!("{name}.sock"));
    let follower = Client::connect_path("r0", &socket(&cluster.nodes[0], "r0"), LIMIT).unwrap();
    let mut events = follower.subscribe(LIMIT).unwrap();
    events.next_batch(Some(LIMIT)).unwrap();

    cluster.nodes[0].ok(Command::RenameResource { new_name: "data".into() });
    let told = loop {
        let batch = events.next_batch(Some(LIMIT)).unwrap();
        let rename = batch.events.into_iter().find(|e| matches!(e, Event::Rename { .. }));
        if let Some(Event::Rename { resource, new_name }) = rename {
            break (resource, new_name);
        }
    };
    assert_eq!(told, ("r0".to_owned(), "data".to_owned()));
    nbd.write(4096, &[2; 4096]).unwrap();
    assert_eq!(nbd.read(0, 8192).unwrap()[4095..4097], [1, 2]);
    assert!(!socket(&cluster.nodes[0], "r0").exists() && !cluster.nodes[0].nbd_path().exists());
    let mut client = Client::connect_path("data", &socket(&cluster.nodes[0], "data"), LIMIT).unwrap();
    let status = client.status(LIMIT).unwrap().unwrap();
    assert_eq!(
        (status.name.as_str(), status.connections[0].connection_state.as_str()),
        ("data", "Connected")
    );

    // The old name is free; the new one is taken.
    let mut other = cluster.nodes[0].process(&[]).spawn().unwrap();
    support::until("an engine of the old name", || socket(&cluster.nodes[0], "r0").exists().then_some(()));
    let refused = cluster.nodes[0].refused(Command::RenameResource { new_name: "r0".into() });
    assert_eq!(refused.code, code::ALREADY_EXISTS);
    assert_eq!(client.status(LIMIT).unwrap().unwrap().name, "data");
    assert!(socket(&cluster.nodes[0], "data").exists());
    assert_eq!(nbd.read(0, 4096).unwrap(), [1; 4096]);
    other.kill().unwrap();
    other.wait().unwrap();
    drop(nbd);
    cluster.end_equal(0);
}
