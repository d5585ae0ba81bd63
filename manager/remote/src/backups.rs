//! Collects what the replicas know about the backups of a volume, and passes settings and news on to them.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_node::action::Action;
use palisade_node::backup::damage::Damage;
use palisade_node::backup::identity::Ids;
use palisade_node::backup::record::Record;
use palisade_node::backup::settings::Settings;
use palisade_node::backup::{State, Task};
use palisade_ui::{Errors, notice};

use crate::nodes::Nodes;
use crate::pending;
use crate::view::View;

/// What the replicas of a locked volume know about its backups.
pub struct Survey {
    pub stored: Option<(Settings, Record)>,
    /// The node on which a backup is running.
    pub running: Option<String>,
    pub ids: Ids,
}

impl Survey {
    pub fn of(view: &View) -> Self {
        let mut reasons = Errors::default();
        let states = view
            .replicas()
            .survey::<State>(&Task::Inspect { name: view.name().to_owned() }.into(), &mut reasons);
        // A damaged file must not block the command that replaces it.
        reasons.warn();
        let running = states.iter().find(|(_, state)| state.is_running).map(|(node, _)| node.clone());
        let ids = states.iter().flat_map(|(_, state)| &state.ids).cloned().collect();
        let stored = states.into_iter().filter_map(|(_, state)| state.settings);
        Self {
            stored: stored.reduce(|(settings, record), (_, other)| (settings, record.merge(other))),
            running,
            ids,
        }
    }
}

/// Gives all `nodes` the newest copy that any of them has, and returns it.
pub fn share_damage(nodes: &Nodes, repository_id: &str) -> Damage {
    let offer = |damage| {
        let task = Task::Damage { repository_id: repository_id.to_owned(), damage };
        let copies = nodes.survey::<Damage>(&task.into(), &mut Errors::default());
        copies
            .into_iter()
            .map(|(_, copy)| copy)
            .max_by_key(|copy| (copy.revision, copy.stage.is_some()))
            .unwrap_or_default()
    };
    let newest = offer(Damage::default());
    if newest.revision == 0 { newest } else { offer(newest) }
}

/// A replica that misses it gets it with the next backup, or asks when it finds one due.
pub fn publish(view: &View, record: Record) {
    let task = Task::Record { name: view.name().to_owned(), record };
    view.replicas().survey::<()>(&task.into(), &mut Errors::default());
}

/// Gives a new replica the settings of its volume.
pub fn extend_to(view: &View, host: &str) -> Result<()> {
    let Survey { stored, ids, .. } = Survey::of(view);
    // Otherwise it gets them with the next backup.
    view.replicas()
        .survey::<()>(&Task::Identify { name: view.name().to_owned(), ids }.into(), &mut Errors::default());
    let Some((settings, record)) = stored else { return Ok(()) };
    share_damage(&view.replicas(), &settings.repository_id);
    if settings.is_on(host) {
        notice(&format!(
            "{host}: needs restic, and access to {}, to run backups",
            settings.repository.location
        ));
    }
    distribute(view, Some(settings), [host.to_owned()].into())?;
    publish(view, record);
    Ok(())
}

/// Warns if the only node that can reach the repository leaves the volume.
pub fn warn_of_leaver(view: &View, host: &str) {
    let checked =
        Survey::of(view).stored.map(|(settings, _)| settings.check_has_node(&view.layout, Some(host)));
    Errors::from_iter(checked.and_then(Result::err)).warn();
}

/// A tiebreaker never gets the secrets.
pub fn distribute(view: &View, settings: Option<Settings>, hosts: BTreeSet<String>) -> Result<()> {
    let action = Action::Backups { volume: view.name().to_owned(), settings };
    pending::publish(
        &view.replicas(),
        &format!("change the backup settings of {}", view.name()),
        action,
        hosts,
    )
}
