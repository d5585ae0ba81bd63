//! What one host's view of a resource says, as a flat list that two nodes can compare.

use std::collections::BTreeMap;

use palisade_conf::options::OptionList;
use palisade_conf::view::HostView;

/// Settings by their place, such as `net of bob: protocol`.
pub type Settings = BTreeMap<String, String>;

/// Everything that both nodes have to agree on. What is left at its default counts as set to it.
pub fn of(view: &HostView) -> Settings {
    let mut all = Settings::new();
    all.insert("node-id".to_owned(), view.node_id.to_string());
    add(&mut all, "options", &view.options);
    add(&mut all, "handlers", &view.handlers);
    for volume in &view.volumes {
        let place = format!("volume {}", volume.vnr);
        all.insert(format!("{place}: device"), volume.device.clone());
        all.insert(format!("{place}: disk"), volume.disk.clone().unwrap_or_else(|| "none".to_owned()));
        add(&mut all, &place, &volume.attach_options);
        add(&mut all, &place, &volume.device_options);
    }
    for peer in &view.peers {
        let name = peer.host_name();
        all.insert(format!("{name}: node-id"), peer.node_id.to_string());
        for (number, path) in peer.paths.iter().enumerate() {
            let ends =
                format!("{}:{} to {}:{}", path.own.host, path.own.port, path.peer.host, path.peer.port);
            all.insert(format!("path {number} to {name}"), ends);
        }
        add(&mut all, &format!("net of {name}"), &peer.net);
        for volume in &peer.volumes {
            add(&mut all, &format!("volume {} of {name}", volume.vnr), &volume.options);
        }
    }
    all
}

fn add(all: &mut Settings, place: &str, options: &OptionList) {
    for option in options {
        let value = option.canonical().unwrap_or_else(|_| option.spec.default());
        if value != option.spec.default() {
            all.insert(format!("{place}: {}", option.name()), value.to_string());
        }
    }
}

/// Whether the value at that place must not be shown.
pub fn is_secret(place: &str) -> bool {
    place.ends_with(": shared-secret")
}

/// The places whose values differ, with those of both sides.
pub fn differences<'a>(
    ours: &'a Settings,
    theirs: &'a Settings,
) -> impl Iterator<Item = (&'a str, Option<&'a str>, Option<&'a str>)> {
    let places: std::collections::BTreeSet<&String> = ours.keys().chain(theirs.keys()).collect();
    places.into_iter().filter_map(|place| {
        let (our, their) = (ours.get(place), theirs.get(place));
        (our != their).then(|| (place.as_str(), our.map(String::as_str), their.map(String::as_str)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_conf::{Config, HostIdentity};

    fn settings(net: &str) -> Settings {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("drbd.conf");
        let text = format!(
            "resource r0 {{ net {{ {net} }} device minor 0; disk /dev/sdb; meta-disk internal;
             on alice {{ node-id 0; address 127.0.0.1:7789; }} on bob {{ node-id 1; address 127.0.0.2:7789; }} }}"
        );
        std::fs::write(&file, text).unwrap();
        let config = Config::load(file.to_str().unwrap(), &palisade_conf::FileSource).unwrap();
        let host = HostIdentity { name: "alice".to_owned(), addresses: vec!["127.0.0.1".parse().unwrap()] };
        of(&config.resource("r0").unwrap().view_as(&host).unwrap())
    }

    #[test]
    fn only_what_differs_in_effect_is_told() {
        let ours = settings("max-buffers 8k; protocol C; shared-secret one;");
        let theirs = settings("max-buffers 8192; shared-secret two; ping-int 3;");
        let found: Vec<_> = differences(&ours, &theirs).collect();
        assert_eq!(
            found,
            [
                ("net of bob: ping-int", None, Some("3")),
                ("net of bob: shared-secret", Some("one"), Some("two")),
            ]
        );
        assert!(is_secret(found[1].0));
        assert!(!is_secret(found[0].0));
    }
}
