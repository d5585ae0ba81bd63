//! The running configuration: from the engine, or from a file in the format of `drbdsetup show`.

use palisade_conf::model::{EndpointName, Volume};
use palisade_conf::options::{OptionList, OptionSpec};
use palisade_conf::{Address, Config, MetaDisk, Resource};
use palisade_control::{
    ConnectionState, Endpoint, MetaIndex, Options, RunningBacking, RunningConnection, RunningPath,
    RunningPeerDevice, RunningResource, RunningVolume,
};
use palisade_ui::Failure;

use super::EXIT_FATAL;
use crate::setup;

/// Names a file that stands for what runs.
const RECORDED: &str = "FAKE_DRBDSETUP_SHOW";

/// Whether what runs is read from a file.
pub fn is_recorded() -> bool {
    std::env::var_os(RECORDED).is_some()
}

/// What runs of a resource; `None` if nothing does.
pub fn running(resource: &str) -> Result<Option<RunningResource>, Failure> {
    if let Some(file) = std::env::var_os(RECORDED) {
        return from_file(std::path::Path::new(&file), resource);
    }
    setup::running(resource)
}

fn from_file(file: &std::path::Path, resource: &str) -> Result<Option<RunningResource>, Failure> {
    let text = std::fs::read_to_string(file)
        .map_err(|e| Failure::new(EXIT_FATAL, format!("Cannot read {}: {e}.", file.display())))?;
    let all = Config::parse_running(&text).map_err(|e| Failure::new(EXIT_FATAL, e.to_string()))?;
    Ok(all.iter().find(|r| r.name == resource).map(convert))
}

fn convert(r: &Resource) -> RunningResource {
    let own = r.body.hosts.first();
    RunningResource {
        name: r.name.to_string(),
        node_id: own.and_then(|h| h.node_id).and_then(|n| i32::try_from(n).ok()).unwrap_or(-1),
        options: canonical(&r.body.options),
        volumes: own.map_or_default(|h| h.volumes.iter().filter_map(volume).collect()),
        connections: r
            .body
            .connections
            .iter()
            .filter_map(|c| {
                Some(RunningConnection {
                    peer_node_id: u8::try_from(c.peer_node_id?).ok()?,
                    name: c.net.value("_name").unwrap_or_default().to_owned(),
                    connection_state: c
                        .cstate
                        .as_deref()
                        .and_then(|s| s.parse().ok())
                        .unwrap_or(ConnectionState::StandAlone),
                    paths: c.paths.iter().filter_map(path).collect(),
                    options: canonical(&c.net),
                    peer_devices: c
                        .volumes
                        .iter()
                        .filter_map(|v| {
                            let volume = u16::try_from(v.vnr).ok()?;
                            Some(RunningPeerDevice { volume, options: canonical(&v.options) })
                        })
                        .collect(),
                })
            })
            .collect(),
        handlers: std::collections::BTreeMap::new(),
    }
}

fn volume(v: &Volume) -> Option<RunningVolume> {
    let disk = v.disk.clone().filter(|_| !v.is_diskless());
    let backing = disk.map(|disk| {
        let (meta_disk, meta_index) = match &v.meta_disk {
            None | Some(MetaDisk::Internal) => (disk.clone(), MetaIndex::Internal),
            Some(MetaDisk::Flexible(device)) => (device.clone(), MetaIndex::FlexExternal),
            Some(MetaDisk::Indexed { device, index }) => {
                (device.clone(), MetaIndex::Index(u8::try_from(*index).unwrap_or(u8::MAX)))
            }
        };
        let (disk, meta_disk) = (disk.into(), meta_disk.into());
        RunningBacking { disk, meta_disk, meta_index, options: canonical(&v.options.attach) }
    });
    Some(RunningVolume {
        volume: u16::try_from(v.vnr).ok()?,
        minor: v.minor?,
        client: v.disk.as_deref() == Some("none"),
        device_options: canonical(&v.options.device),
        backing,
    })
}

fn path(p: &palisade_conf::model::ConnectionPath) -> Option<RunningPath> {
    let end = |name: &EndpointName| {
        p.endpoints.iter().find(|e| e.name == *name).and_then(|e| e.address.as_ref()).and_then(endpoint)
    };
    Some(RunningPath { local: end(&EndpointName::This)?, remote: end(&EndpointName::Remote)? })
}

/// A configured address in binary form; `None` if it is a host name.
pub fn endpoint(address: &Address) -> Option<Endpoint> {
    address.to_string().parse().ok()
}

/// Options in base units, as the engine keeps them.
pub fn canonical(list: &OptionList) -> Options {
    list.iter().filter_map(|o| Some((o.name(), o.canonical().ok()?.to_string()))).collect()
}

/// The value of an option, its default if it is not set.
pub fn value(spec: &OptionSpec, values: &Options) -> String {
    values.get(spec.name).map_or_else(|| spec.default().to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    /// The recording is older than the line `_cstate`.
    #[test]
    fn show_is_read_and_printed_like_the_reference() {
        let recorded = include_str!("../../tests/golden/show-9.2.18.txt");
        let all: Vec<RunningResource> =
            Config::parse_running(recorded).unwrap().iter().map(convert).collect();
        let printed = palisade_control::render::show(&all, false);
        let printed: String =
            printed.split_inclusive('\n').filter(|l| !l.trim_start().starts_with("_cstate ")).collect();
        assert_eq!(printed, recorded);
        let json = palisade_control::render::show_json(&all);
        assert!(json.contains("\"resync-rate\": \"40960k\""), "{json}");
        assert!(json.contains("\"tcp-cork\": true"), "{json}");
    }

    /// What `drbdsetup show` of drbd-utils 9.22 prints as text and as JSON, when it gets the answers of a kernel that
    /// `spec/netlink.md` describes. It gives the index of the metadata under the name of its device.
    #[test]
    fn json_has_the_types_of_the_reference() {
        fn has(ours: &Value, theirs: &Value, place: &str) {
            match (ours, theirs) {
                (Value::Object(ours), Value::Object(theirs)) => {
                    for (name, value) in theirs {
                        let ours = ours.get(if name == "/dev/sdc" { "meta-disk-index" } else { name });
                        has(ours.unwrap_or(&Value::Null), value, &format!("{place}.{name}"));
                    }
                }
                (Value::Array(ours), Value::Array(theirs)) => {
                    for (n, theirs) in theirs.iter().enumerate() {
                        has(ours.get(n).unwrap_or(&Value::Null), theirs, &format!("{place}[{n}]"));
                    }
                }
                _ => assert_eq!(ours, theirs, "{place}"),
            }
        }
        let shown = include_str!("../../tests/golden/show-9.22.txt");
        let all: Vec<RunningResource> = Config::parse_running(shown).unwrap().iter().map(convert).collect();
        let ours: Value = serde_json::from_str(&palisade_control::render::show_json(&all)).unwrap();
        let theirs: Value = serde_json::from_str(include_str!("../../tests/golden/show-9.22.json")).unwrap();
        has(&ours, &theirs, "");
        let volumes = ours[0]["_this_host"]["volumes"].as_array().unwrap();
        let disks: Vec<_> = volumes.iter().map(|volume| volume.get("disk").map(Value::is_string)).collect();
        assert_eq!(disks, [Some(false), Some(false), Some(false), Some(true), None], "none and detached");
        let end = &ours[0]["connections"][0]["paths"][1]["remote_host"];
        assert_eq!(*end, serde_json::json!({ "address": "fd00::2", "port": 7789, "family": "ipv6" }));
    }
}
