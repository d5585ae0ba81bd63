//! What an example needs in `drbd.conf`, and whether it is there.

use super::volume::Volume;

/// Something that an example relies on.
#[derive(Debug, Clone, Copy)]
pub enum Need {
    /// A value of an option in `options` or `net`.
    Option(&'static str, &'static str, &'static str),
    /// A lost peer cannot go on with older data: quorum decides, or the peer is fenced.
    Protection,
    /// Quorum decides. The fence handler needs a promotable clone, so an example without one cannot use it.
    Quorum,
    /// Lost peers are fenced by a constraint, whatever the quorum says.
    Fencing,
    /// A node that votes and has no disk.
    DisklessNode,
    /// An `auto-promote-timeout` long enough to detect a failed Primary.
    PromoteTimeout,
}

/// A required line of `drbd.conf`, and whether it is present.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfLine {
    pub text: String,
    pub is_present: bool,
}

fn option(volume: &Volume, section: &str, name: &str, value: &str) -> ConfLine {
    ConfLine {
        text: format!("{section} {{ {name} {value}; }}"),
        is_present: volume.has(section, name, value),
    }
}

fn handler(volume: &Volume, name: &str, program: &str) -> ConfLine {
    ConfLine {
        text: format!("handlers {{ {name} \"/usr/lib/palisade/{program}\"; }}"),
        is_present: volume.has_handler(name),
    }
}

/// The guarantee needs a confirmed fence where that is a vote: with two nodes, one Primary and no quorum.
fn fence_handler(volume: &Volume) -> &'static str {
    let is_vote = volume.nodes.len() == 2
        && volume.has("options", "quorum", "off")
        && !volume.has("net", "allow-two-primaries", "yes");
    if is_vote { "crm-fence-peer.9.sh --require-confirmed-peer" } else { "crm-fence-peer.9.sh" }
}

/// How long an open has to wait, in tenths of a second: until a lost Primary has missed its ping, and then for the default
/// time, in which this node becomes Primary.
fn promote_timeout(volume: &Volume) -> u64 {
    const RISE: u64 = 20;
    const LONGEST: u64 = 600;
    (volume.number("net", "ping-int") * 10 + volume.number("net", "ping-timeout") + RISE).min(LONGEST)
}

impl Need {
    /// The lines that meet it.
    pub fn lines(self, volume: &Volume) -> Vec<ConfLine> {
        match self {
            Self::Option(section, name, value) => vec![option(volume, section, name, value)],
            // A Primary that only waits for its quorum cannot be stopped by Pacemaker.
            Self::Protection if !volume.has("options", "quorum", "off") => {
                vec![option(volume, "options", "on-no-quorum", "io-error")]
            }
            Self::Quorum if !volume.has("options", "quorum", "off") => Self::Protection.lines(volume),
            Self::Quorum => {
                let options = [("quorum", "majority"), ("on-no-quorum", "io-error")];
                let options = options.map(|(name, value)| option(volume, "options", name, value));
                let third =
                    if volume.nodes.len() < 3 { Self::DisklessNode.lines(volume) } else { Vec::new() };
                options.into_iter().chain(third).collect()
            }
            Self::Protection | Self::Fencing => vec![
                option(volume, "net", "fencing", "resource-and-stonith"),
                handler(volume, "fence-peer", fence_handler(volume)),
                handler(volume, "unfence-peer", "crm-unfence-peer.9.sh"),
            ],
            Self::DisklessNode => vec![ConfLine {
                text: "on NAME { disk none; }".to_owned(),
                is_present: volume.nodes.iter().any(|node| node.is_diskless),
            }],
            Self::PromoteTimeout => vec![ConfLine {
                text: format!("options {{ auto-promote-timeout {}; }}", promote_timeout(volume)),
                is_present: volume.number("options", "auto-promote-timeout") >= promote_timeout(volume),
            }],
        }
    }
}
