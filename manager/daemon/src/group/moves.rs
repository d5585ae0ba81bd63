//! Takes this node into another Raft group. The caller holds [`Manager::moving`].

use std::time::Duration;

use palisade_api::Error;
use palisade_record::Record;
use palisade_record::epoch::{Epoch, Seat, Survey};
use palisade_record::node::Node;
use palisade_record::record::{Seen, Version};
use palisade_record::token;
use tracing::info;

use crate::link::{self, Introduction, Request, Stream};
use crate::manager::{Manager, random_id};

/// The other node may have to wait for an election first.
const JOIN_TIMEOUT: Duration = Duration::from_secs(50);

/// Joins the group of the node at the other end, and brings this node's record along.
pub async fn join(manager: &Manager, mut stream: Stream, secret: Option<String>) -> Result<(), Error> {
    check_replaceable(manager)?;
    let introduction = Introduction { name: manager.name.clone(), port: manager.port, secret };
    let known: Seen = link::ask(&mut stream, &Request::Introduce(introduction), JOIN_TIMEOUT).await?;
    // The old group must not commit anything with this node's vote after the record was sent. If the rest fails, the old
    // store is opened again.
    let mut record = manager.close().await;
    if manager.is_removed() {
        // Otherwise it would lead its former group into the new one.
        record = Record::default();
    } else if manager.state().doubts_tokens {
        // The group cannot confirm a token that it gets from this backup.
        record.update(Version { writer: random_id()?, counter: 1 }, |draft| {
            token::suspend(draft, |version| !known.has(version));
        });
    }
    let (seat, image): (Seat, _) = link::ask(&mut stream, &Request::Join(record), JOIN_TIMEOUT).await?;
    manager.replace(seat, image).await?;
    info!("joined epoch {}", seat.epoch.number);
    // The leader does this by itself too, but until then the group would not survive its loss.
    let _ = link::ask::<()>(&mut stream, &Request::Rebalance, JOIN_TIMEOUT).await;
    Ok(())
}

/// Begins an epoch with this node's record. The other members follow when they find it.
pub async fn found(manager: &Manager, survey: &Survey) -> Result<(), Error> {
    check_replaceable(manager)?;
    let record = manager.close().await;
    // After the loss of the store, only the directory knows the members.
    let nodes = if record.objects.is_empty() { manager.nodes().nodes() } else { Vec::new() };
    begin(manager, survey.founding_seat(random_id()?), record, &nodes).await
}

/// Makes this node a group of its own, with an empty record.
pub async fn start_alone(manager: &Manager) -> Result<(), Error> {
    manager.close().await;
    let id = random_id()?;
    begin(manager, Seat { epoch: Epoch { number: 1, founder: id }, id }, Record::default(), &[]).await
}

async fn begin(manager: &Manager, seat: Seat, mut record: Record, nodes: &[Node]) -> Result<(), Error> {
    let own = Node {
        fingerprint: manager.fingerprint().to_owned(),
        name: manager.name.clone(),
        address: manager.nodes().get(manager.fingerprint()).and_then(|known| known.address),
        seat: Some(seat),
        is_removed: false,
    };
    record.update(Version { writer: seat.id, counter: 1 }, |draft| {
        nodes.iter().chain([&own]).for_each(|node| draft.put(node));
    });
    manager.replace(seat, record.into()).await?;
    info!("began epoch {}", seat.epoch.number);
    Ok(())
}

fn check_replaceable(manager: &Manager) -> Result<(), Error> {
    if manager.is_store_closed() { manager.store().map(drop) } else { Ok(()) }
}
