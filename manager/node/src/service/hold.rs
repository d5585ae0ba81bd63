//! Recognises the settings that last only while a command runs.

use palisade_pacemaker::cib::Cib;

/// The ID of the set of meta attributes that holds a resource.
pub fn set_id(resource: &str) -> String {
    format!("hold_{resource}")
}

/// Whether a command that holds the service is running or was interrupted.
pub fn exists(cib: &Cib, group: &str) -> bool {
    cib.resource(group).is_some_and(|found| found.children.iter().any(|set| set.id() == Some(&set_id(group))))
}

pub fn preference_id(resource: &str) -> String {
    format!("{resource}_move")
}
