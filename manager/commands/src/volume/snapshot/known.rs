//! Binds a confirmation to the snapshot that had the label when the user was asked.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use palisade_remote::nodes::Nodes;
use palisade_remote::view::find_layout;
use palisade_volume::storage::snapshots::Snapshot;

use super::{Named, survey};
use crate::{PROMPT_TIMEOUT, needs_confirmation};

/// The times of the snapshots with a label; `None` if there is no prompt.
pub struct Known(Option<BTreeSet<Option<u64>>>);

impl Known {
    pub fn before_prompt(Named { name, label }: &Named, yes: bool) -> Result<Self> {
        let layout = find_layout(name, &[])?;
        if yes || !needs_confirmation() || !palisade_ui::is_interactive() {
            return Ok(Self(None));
        }
        let hosts = layout.replicas().map(|member| member.host.clone()).collect();
        let (nodes, mut reasons) = Nodes::unlocked(&hosts, PROMPT_TIMEOUT);
        let all = survey(&nodes, name, &mut reasons).into_iter().map(|(_, snapshot)| snapshot);
        Ok(Self(Some(all.filter(|one| one.label == *label).map(|one| one.time_ms).collect())))
    }

    /// Fails for a copy of another point in time.
    pub fn check(&self, copies: &[(String, Snapshot)]) -> Result<()> {
        let is_new = |copy: &Snapshot| self.0.as_ref().is_some_and(|times| !times.contains(&copy.time_ms));
        if let Some((node, Snapshot { label, .. })) = copies.iter().find(|(_, copy)| is_new(copy)) {
            bail!(
                "{node}: another snapshot '{label}' was taken meanwhile, or that node has only now answered; nothing was changed"
            );
        }
        Ok(())
    }
}
