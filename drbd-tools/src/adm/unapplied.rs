//! Configuration that `adjust` cannot apply: options that take effect only on a new object or that the engine ignores,
//! and connections that the engine cannot establish as configured.

use palisade_conf::options::engine::{NET_FIXED, done_without, keeps_apart};
use palisade_conf::options::{self, Class, OptionList, OptionSpec};
use palisade_conf::view::{PeerView, VolumeView};
use palisade_control::{ConnectionState, Options, RunningConnection, RunningVolume};

use super::running::{canonical, value};

/// A configuration change that `adjust` cannot apply, and the reason.
pub struct UnappliedChange {
    pub why: String,
    /// Whether that is a failure.
    pub is_failure: bool,
}

/// Options of the device that were changed since it was made.
pub fn device(resource: &str, wanted: &VolumeView, runs: &RunningVolume) -> Vec<UnappliedChange> {
    let place = format!("{resource}: volume {}", wanted.vnr);
    let specs = options::of(Class::Device).filter(|spec| spec.name != "diskless");
    let anew = format!("takes effect after 'drbdadm down {resource}' and 'drbdadm up {resource}'");
    remarks(&place, specs, &wanted.device_options, &runs.device_options, &anew)
}

/// Why a connection is not given the options that are configured. It is left alone if there is a failure among them: another
/// connection than is configured must not be made, and a working one is not given up for that.
pub fn connection(resource: &str, wanted: &PeerView, runs: &RunningConnection) -> Vec<UnappliedChange> {
    let place = format!("{resource}: the connection to {}", wanted.host_name());
    let refused = keeps_apart(&wanted.net);
    if refused.is_empty() {
        let specs = options::of(Class::Net).filter(|spec| NET_FIXED.contains(&spec.name));
        // What matters makes the connection anew.
        return remarks(&place, specs, &wanted.net, &runs.options, "");
    }
    let is_apart = runs.connection_state == ConnectionState::StandAlone;
    let state = if is_apart { "cannot be established" } else { "is left unchanged" };
    let whys = refused.into_iter().map(|set| format!("{place} {state}: {}", set.why));
    whys.map(|why| UnappliedChange { why, is_failure: true }).collect()
}

/// A remark for each option that differs. One that matters to the engine has `anew` behind its name, if there is such a text.
fn remarks<'a>(
    place: &str,
    specs: impl Iterator<Item = &'a OptionSpec>,
    wanted: &OptionList,
    runs: &Options,
    anew: &str,
) -> Vec<UnappliedChange> {
    let wanted = canonical(wanted);
    let remark = |spec: &OptionSpec| {
        let (then, now) = (value(spec, &wanted), value(spec, runs));
        if then == now {
            return None;
        }
        let mut without = done_without(spec.class, |option| wanted.get(option)).into_iter();
        let without = without.find(|set| set.option == spec.name);
        let matters = !anew.is_empty() && !spec.means_the_same(&then, &now);
        without.map(|set| set.why).or_else(|| matters.then(|| format!("Option '{}' {anew}.", spec.name)))
    };
    let whys = specs.filter_map(remark).map(|why| format!("{place}: {why}"));
    whys.map(|why| UnappliedChange { why, is_failure: false }).collect()
}
