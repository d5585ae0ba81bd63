//! What a node that leaves knows about the use of a volume by [container engines](crate::volume::plugin).

use anyhow::Result;
use palisade_record::volume::Edit;
use palisade_ui::notice;
use palisade_volume::config::layout::is_for_containers;

use super::Plan;

/// An administrator protects a volume by editing its file on any one node. That must outlast the file.
///
/// The file of a node that is down or was reinstalled may have had that edit, so it counts as well.
pub fn keep_protection(plan: &Plan) -> Result<()> {
    let (view, name) = (&plan.view, plan.view.name());
    if !view.files.iter().any(|(_, text)| is_for_containers(text)) {
        return Ok(());
    }
    let joiners = plan.join.iter().flat_map(|join| join.ousts.iter().chain([&join.host]));
    let changing = plan.leaver.iter().chain(joiners).filter(|host| view.layout.member(host).is_some());
    let allows_deletion =
        |host: &String| view.files.iter().any(|(node, text)| node == host && is_for_containers(text));
    let is_protected = changing.into_iter().any(|host| !allows_deletion(host));
    if is_protected {
        view.edit_entry(Edit::Protect)?;
    }
    let holder = view.facts.iter().find(|(node, facts)| facts.is_held && plan.leaver.as_ref() == Some(node));
    if let Some((node, _)) = holder {
        notice(&format!(
            "{node}: its container engine has '{name}' registered; run 'podman volume reload' there afterwards"
        ));
    }
    if is_protected || holder.is_some() {
        notice(&format!(
            "{name}: container engines will no longer delete its data; 'palisade volume delete' does"
        ));
    }
    Ok(())
}
