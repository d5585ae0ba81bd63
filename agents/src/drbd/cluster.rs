//! Writes the promotion score to Pacemaker. Each write wakes Corosync on every node, so frequent monitors omit most of them.

use std::time::Duration;

use palisade_pacemaker::{Environment, Pacemaker, PacemakerError};

use super::Action;
use super::actions::Cluster;
use crate::state::State;

/// State: the score that a frequent monitor has last written.
const WRITTEN: &str = "score";
/// A handler may delete the score, and an attribute daemon that restarts may forget it.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// Monitors with a longer interval always write.
const FREQUENT_MS: u32 = 5000;

pub struct LiveCluster {
    pacemaker: Pacemaker,
    state: State,
    is_frequent: bool,
}

impl LiveCluster {
    pub fn new(env: &Environment, action: Action) -> Self {
        let interval = env.meta("interval").and_then(|text| text.parse().ok()).unwrap_or(0);
        let is_frequent = action == Action::Monitor && (1..FREQUENT_MS).contains(&interval);
        Self { pacemaker: Pacemaker::new(env), state: State::of(env, "drbd"), is_frequent }
    }

    fn is_fresh(&self, score: u32) -> Option<bool> {
        let age = self.state.path(WRITTEN).metadata().ok()?.modified().ok()?.elapsed().ok()?;
        Some(age < REFRESH_INTERVAL && self.state.get(WRITTEN)? == score.to_string())
    }
}

impl Cluster for LiveCluster {
    fn set_score(&self, score: u32, limit: Duration) -> Result<(), PacemakerError> {
        self.state.remove(WRITTEN);
        self.pacemaker.set_promotion_score(score, limit)
    }

    fn confirm_score(&self, score: u32, limit: Duration) -> Result<(), PacemakerError> {
        if !self.is_frequent {
            return self.set_score(score, limit);
        }
        if self.is_fresh(score) != Some(true) {
            self.set_score(score, limit)?;
            self.state.cache(WRITTEN, &score.to_string());
        }
        Ok(())
    }

    fn remove_score(&self, limit: Duration) -> Result<(), PacemakerError> {
        self.state.remove(WRITTEN);
        self.pacemaker.remove_promotion_score(limit)
    }

    fn promoted_nodes(&self, limit: Duration) -> Result<Vec<String>, PacemakerError> {
        self.pacemaker.promoted_nodes(limit)
    }
}
