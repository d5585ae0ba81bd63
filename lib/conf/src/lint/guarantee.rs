//! Whether a resource's options allow the guarantee (`docs/guarantee.md`). The engine asks the same of a running resource.

use super::Lint;
use super::resources::ExpandedResource;
use super::rules;

pub(super) fn check(seen: &ExpandedResource<'_>, lint: &mut Lint<'_>) {
    if seen.body.hosts.len() < 2 {
        return;
    }
    if let Some((option, help)) = obstacle(seen) {
        seen.add(lint, rules::NO_GUARANTEE, option, "the guarantee does not apply with these options", help);
    }
}

/// The first option that is in the way, and what to change.
fn obstacle(seen: &ExpandedResource<'_>) -> Option<(&'static str, &'static str)> {
    let options = &seen.body.options;
    let net = |option, values| seen.net_is(option, values).is_some();
    let pair = seen.body.hosts.len() == 2 && seen.volumes().all(|(_, volume)| !volume.is_diskless());
    let protected = match options.value("quorum").unwrap_or("off") {
        "majority" => true,
        "off" => pair && net("fencing", &["resource-and-stonith"]),
        _ => false,
    };
    let protection = match pair {
        true => {
            "add a third node and set 'quorum majority;', or set 'fencing resource-and-stonith;' with quorum off"
        }
        false => "set 'quorum majority;' in 'options'",
    };
    let redundancy = options.value("quorum-minimum-redundancy").is_some_and(|value| value != "off");
    let abstains = seen.volumes().any(|(_, volume)| volume.tiebreaker == Some(false));
    let obstacles = [
        (net("protocol", &["A", "B", "a", "b"]), "protocol", "set 'protocol C;' in 'net'"),
        (
            net("allow-two-primaries", &["yes"]),
            "allow-two-primaries",
            "enable 'allow-two-primaries' only while it is needed",
        ),
        (!protected, "quorum", protection),
        (redundancy, "quorum-minimum-redundancy", "remove 'quorum-minimum-redundancy'"),
        (abstains || net("tiebreaker", &["no"]), "tiebreaker", "remove 'tiebreaker no'"),
        (net("allow-remote-read", &["no"]), "allow-remote-read", "remove 'allow-remote-read no'"),
    ];
    obstacles.into_iter().find(|(applies, ..)| *applies).map(|(_, option, help)| (option, help))
}
