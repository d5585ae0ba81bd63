//! Waits for the resyncs of new replicas, and reports how far they are.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};
use palisade_node::state::{is_up_to_date, volume_bytes};
use palisade_node::tool::POLL_INTERVAL;
use palisade_os::{Deadline, human};
use palisade_remote::attempt;
use palisade_remote::nodes::{Node, state};
use palisade_ui::progress::{Progress, Work, resyncs};
use palisade_ui::{journal, notice};

/// How long the replicas may lack data while no resync runs.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns when each of these volumes is UpToDate on its node.
pub fn wait_synced(mut replicas: Vec<(&Node, &str)>) -> Result<()> {
    journal::log("waiting for the resync");
    let shown = Arc::new(Mutex::new(Vec::new()));
    let read = Arc::clone(&shown);
    let progress = Progress::on_terminal(move || read.lock().unwrap_or_else(PoisonError::into_inner).clone());
    let (count, mut finished_bytes, mut reported) = (replicas.len(), 0, 0);
    let mut stall = Deadline::after(STALL_TIMEOUT);
    loop {
        let (mut running, mut waiting): (Vec<Work>, Vec<_>) = (Vec::new(), Vec::new());
        let (mut all, mut left) = (0, 0);
        for (node, name) in replicas {
            let state = state(node, name)?;
            let bytes = state.as_ref().map_or(0, volume_bytes);
            if state.as_ref().is_some_and(is_up_to_date) {
                finished_bytes += bytes;
                continue;
            }
            let own: Vec<Work> = state.iter().flat_map(resyncs::all_running).collect();
            let done = own.iter().filter_map(|work| work.done).map(|(done, all)| all - done.min(all)).min();
            (all, left) = (all + bytes, left + done.unwrap_or(bytes).min(bytes));
            running.extend(own);
            waiting.push((node, name));
        }
        replicas = waiting;
        let Some((node, name)) = replicas.first() else { return Ok(()) };
        if !running.is_empty() {
            stall = Deadline::after(STALL_TIMEOUT);
        } else if stall.is_over() {
            bail!(
                "{}: '{name}' does not resync; see 'palisade explain {name}' there, then repeat the command",
                node.name
            );
        }
        let all = all + finished_bytes;
        let percent = ((all - left) * 100).checked_div(all).unwrap_or(0);
        if percent >= reported + 10 {
            reported = percent / 10 * 10;
            let volumes = format!("{} of {count} volumes done", count - replicas.len());
            progress.beside(|| notice(&format!("{reported} % of {} resynced, {volumes}", human::size(all))));
        }
        *shown.lock().unwrap_or_else(PoisonError::into_inner) = running;
        attempt::check_cancelled()?;
        std::thread::sleep(POLL_INTERVAL);
    }
}
