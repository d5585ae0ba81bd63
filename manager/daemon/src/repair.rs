//! Asks this node's engines which nodes they have lost, and commits the rebuilds that [`palisade_plan::repair`] decides on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use palisade_conf::hostnames_equal;
use palisade_plan::repair::Watch;
use palisade_record::volume::Volume;

use crate::agree;
use crate::manager::Manager;

const INTERVAL: Duration = Duration::from_secs(3);
/// The engines are asked less often if there are many, so that the cost does not grow.
const PAUSE_PER_VOLUME: Duration = Duration::from_millis(200);
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn maintain(manager: Arc<Manager>) {
    let (mut watch, mut next) = (Watch::default(), Instant::now());
    let (mut record, mut volumes) = (manager.record.subscribe(), Vec::new());
    record.mark_changed();
    loop {
        tokio::time::sleep(INTERVAL).await;
        if next <= Instant::now() {
            if record.has_changed().unwrap_or(false) {
                let is_watched = |one: &Volume| {
                    one.policy.is_some() && one.nodes.iter().any(|node| hostnames_equal(node, &manager.name))
                };
                volumes = record.borrow_and_update().list().filter(is_watched).collect();
            }
            next = Instant::now()
                + PAUSE_PER_VOLUME.saturating_mul(volumes.len().try_into().unwrap_or(u32::MAX));
            let asked = volumes.clone();
            let losses = tokio::task::spawn_blocking(|| asked.into_iter().filter_map(losses).collect()).await;
            watch.observe(manager.uptime(), losses.unwrap_or_default());
        }
        watch.follow(manager.uptime(), &manager.record.borrow());
        if let Ok(status) = manager.job_status("manager") {
            // The next round retries.
            let _ =
                agree::commit_if_changed(&manager, |draft| watch.submit(draft, manager.uptime(), &status))
                    .await;
        }
    }
}

fn losses(volume: Volume) -> Option<(Volume, BTreeSet<String>)> {
    let lost = palisade_control::bundled_status(&volume.name, ENGINE_TIMEOUT).ok()??.lost_peers()?;
    Some((volume, lost))
}
