//! Option strings become the typed configuration of the core.
//!
//! What this engine acts on stands in `palisade_conf::options::engine`. What it does without is told by name: see
//! [`lacking`].

use palisade_conf::options::engine::{balances, contradiction, done_without};
use palisade_conf::options::{Canonical, Class, find_in, nearest};
use palisade_control::{Options, Refusal, code};
use palisade_core::auth::{DigestAlg, HmacAlg, Secret};
use palisade_core::config::{
    AfterSb, DiskConfig, Fencing, NetConfig, OnCongestion, OnIoError, OnNoData, OnNoQuorum,
    OnSuspendedPrimaryOutdated, PeerDeviceConfig, QuorumOption, RateConfig, ReadBalancing, ResourceConfig,
    RrConflict,
};
use palisade_tls::Keys;
use palisade_wire::enums::WireProtocol;
use std::time::Duration;

/// The options in force after `given` came: on top of `current`, or of the defaults.
#[must_use]
pub fn merge(current: &Options, given: &Options, set_defaults: bool) -> Options {
    let mut out = if set_defaults { Options::new() } else { current.clone() };
    for (name, value) in given.iter() {
        out.set(name, value);
    }
    out
}

fn refuse(why: String) -> Refusal {
    Refusal::new(code::INVALID_REQUEST).with_info(why)
}

/// Checked options of one class, with defaults.
struct Values<'a> {
    class: Class,
    options: &'a Options,
}

impl<'a> Values<'a> {
    /// Checks names, ranges, and whether the engine does what is asked for.
    fn check(class: Class, options: &'a Options) -> Result<Self, Refusal> {
        for (name, value) in options.iter() {
            let Some(spec) = find_in(class, name) else {
                let hint = nearest(name).map_or_default(|n| format!(" Did you mean '{}'?", n.name));
                return Err(refuse(format!("Option '{name}' is not valid here.{hint}")));
            };
            spec.validate(value).map_err(|e| {
                let shown = if spec.is_secret() { "(hidden)" } else { value };
                refuse(format!("The value '{shown}' of option '{name}' is {e}"))
            })?;
            if let Some(why) = spec.unsupported(value) {
                return Err(refuse(why));
            }
        }
        Ok(Self { class, options })
    }

    fn value(&self, name: &str) -> Option<Canonical> {
        let spec = find_in(self.class, name)?;
        Some(self.options.get(name).and_then(|v| spec.validate(v).ok()).unwrap_or_else(|| spec.default()))
    }

    fn text(&self, name: &str) -> String {
        self.value(name).map_or_default(|v| v.to_string())
    }

    fn flag(&self, name: &str) -> bool {
        self.value(name) == Some(Canonical::Bool(true))
    }

    fn number(&self, name: &str) -> u64 {
        match self.value(name) {
            Some(Canonical::Number(n)) => n,
            _ => 0,
        }
    }

    fn small(&self, name: &str) -> u32 {
        u32::try_from(self.number(name)).unwrap_or(u32::MAX)
    }

    fn deciseconds(&self, name: &str) -> Duration {
        Duration::from_millis(100 * self.number(name))
    }

    fn seconds(&self, name: &str) -> Duration {
        Duration::from_secs(self.number(name))
    }
}

fn quorum(text: &str) -> QuorumOption {
    match text {
        "majority" => QuorumOption::Majority,
        "all" => QuorumOption::All,
        _ => text.parse().map_or(QuorumOption::Off, QuorumOption::Nodes),
    }
}

/// Resource options.
///
/// # Errors
/// An unknown, impossible or unsupported option, by name.
pub fn resource(options: &Options) -> Result<ResourceConfig, Refusal> {
    let v = Values::check(Class::Resource, options)?;
    Ok(ResourceConfig {
        quorum: quorum(&v.text("quorum")),
        quorum_minimum_redundancy: quorum(&v.text("quorum-minimum-redundancy")),
        on_no_quorum: match v.text("on-no-quorum").as_str() {
            "io-error" => OnNoQuorum::IoError,
            _ => OnNoQuorum::SuspendIo,
        },
        on_no_data: match v.text("on-no-data-accessible").as_str() {
            "suspend-io" => OnNoData::SuspendIo,
            _ => OnNoData::IoError,
        },
        on_suspended_primary_outdated: match v.text("on-suspended-primary-outdated").as_str() {
            "force-secondary" => OnSuspendedPrimaryOutdated::ForceSecondary,
            _ => OnSuspendedPrimaryOutdated::Disconnect,
        },
        // Programs for DRBD 8 expect a device that nobody can open before they promote.
        auto_promote: v.flag("auto-promote") && !v.flag("drbd8-api-compatibility"),
        auto_promote_timeout: v.deciseconds("auto-promote-timeout"),
        twopc_timeout: v.deciseconds("twopc-timeout"),
        twopc_retry_timeout: v.deciseconds("twopc-retry-timeout"),
        peer_ack_window_sectors: v.number("peer-ack-window"),
        peer_ack_delay: Duration::from_millis(v.number("peer-ack-delay")),
    })
}

/// The processors that `cpu-mask` names; none: all. It is hexadecimal, in groups of 32 bits with commas between them.
///
/// # Errors
/// That is no mask.
pub fn processors(options: &Options) -> Result<Vec<usize>, Refusal> {
    let text = options.get("cpu-mask").unwrap_or_default();
    let mut processors = Vec::new();
    for (group, digits) in text.rsplit(',').enumerate().filter(|_| !text.is_empty()) {
        let bits = u32::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'));
        let bits = bits.ok_or_else(|| {
            let why = format!(
                "Invalid value '{text}' for 'cpu-mask': expected hexadecimal, with a comma after \
                     every 8 digits."
            );
            Refusal::new(code::INVALID_REQUEST).with_info(why)
        })?;
        processors.extend((0..32).filter(|bit| bits >> bit & 1 == 1).map(|bit| group * 32 + bit));
    }
    Ok(processors)
}

/// What the transport needs from the net options.
#[derive(Clone, Debug)]
pub struct Transport {
    /// `connect-int`.
    pub connect_int: Duration,
    /// `ping-timeout`.
    pub ping_timeout: Duration,
    /// `socket-check-timeout`, or `ping-timeout` when that is 0.
    pub check: Duration,
    /// `timeout`.
    pub timeout: Duration,
    /// `ko-count`.
    pub ko_count: u32,
    /// `sndbuf-size`, bytes; 0 is the system's choice.
    pub sndbuf: u32,
    /// `rcvbuf-size`, bytes; 0 is the system's choice.
    pub rcvbuf: u32,
    /// `tls`, with the keys that replace files.
    pub tls: Option<Keys>,
    /// All paths carry the connection at the same time.
    pub balanced: bool,
    /// `ping-int`.
    pub ping_int: Duration,
}

/// What options name that this engine does without, unless they did so `before`: a sentence for each.
#[must_use]
pub fn lacking(class: Class, before: &Options, options: &Options) -> Vec<String> {
    let new = |name: &str| options.get(name).filter(|value| before.get(name) != Some(value));
    done_without(class, new).into_iter().map(|lacking| lacking.why).collect()
}

/// Why this engine does without what one net option names, if it does.
#[must_use]
pub fn lacks(options: &Options, option: &str) -> Option<String> {
    let lacking = done_without(Class::Net, |name| options.get(name).filter(|_| name == option)).pop();
    lacking.map(|lacking| lacking.why)
}

/// As [`net`], for a peer that is not connected. How it is to be reached or to prove itself may be something that this
/// engine cannot do: then it counts as a peer, for quorum too, and [`net`] has to keep it from being connected.
///
/// # Errors
/// As [`net`].
pub fn net_apart(options: &Options, tiebreaker: bool) -> Result<(NetConfig, Transport), Refusal> {
    let is_possible = |(name, value): &(&str, &str)| {
        let refused = find_in(Class::Net, name).and_then(|spec| spec.unsupported(value));
        !["cram-hmac-alg", "tls"].contains(name) && refused.is_none()
    };
    net(options, tiebreaker).or_else(|_| net(&options.iter().filter(is_possible).collect(), tiebreaker))
}

/// Net options. `tiebreaker` comes from the peer-device options. Digests that this engine does not have are left out: see
/// [`lacking`].
///
/// # Errors
/// An unknown, impossible or unsupported option, by name.
pub fn net(options: &Options, tiebreaker: bool) -> Result<(NetConfig, Transport), Refusal> {
    let v = Values::check(Class::Net, options)?;
    if let Some(both) = contradiction(|name| options.get(name)) {
        return Err(refuse(both.why));
    }
    let (alg, secret) = (v.text("cram-hmac-alg"), v.text("shared-secret"));
    let auth = if alg.is_empty() {
        None
    } else {
        let alg = HmacAlg::parse(&alg)
            .map_err(|e| Refusal::new(code::AUTH_ALG).with_info(format!("Option 'cram-hmac-alg': {e}")))?;
        if secret.is_empty() {
            return Err(refuse(
                "'cram-hmac-alg' is set without 'shared-secret'; set both or neither.".to_owned(),
            ));
        }
        Some((alg, Secret::new(secret)))
    };
    // What it does not have it does without (`lacking`).
    let digest = |name: &str| DigestAlg::parse(&v.text(name)).ok();
    let ping_timeout = v.deciseconds("ping-timeout");
    let check = v.deciseconds("socket-check-timeout");
    let transport = Transport {
        connect_int: v.seconds("connect-int"),
        ping_timeout,
        check: if check.is_zero() { ping_timeout } else { check },
        timeout: v.deciseconds("timeout"),
        ko_count: v.small("ko-count"),
        sndbuf: v.small("sndbuf-size"),
        rcvbuf: v.small("rcvbuf-size"),
        tls: v.flag("tls").then(|| {
            let named = |option: &str| Some(v.text(option)).filter(|name| !name.is_empty());
            Keys {
                keyring: named("tls-keyring"),
                private_key: named("tls-privkey"),
                certificate: named("tls-certificate"),
            }
        }),
        balanced: balances(|name| options.get(name)),
        ping_int: v.seconds("ping-int"),
    };
    let config = NetConfig {
        protocol: match v.text("protocol").as_str() {
            "A" => WireProtocol::A,
            "B" => WireProtocol::B,
            _ => WireProtocol::C,
        },
        auth,
        integrity_alg: digest("data-integrity-alg"),
        csums_alg: digest("csums-alg"),
        csums_after_crash_only: v.flag("csums-after-crash-only"),
        verify_alg: digest("verify-alg"),
        two_primaries: v.flag("allow-two-primaries"),
        after_sb_0pri: after_sb(&v.text("after-sb-0pri")),
        after_sb_1pri: after_sb(&v.text("after-sb-1pri")),
        after_sb_2pri: after_sb(&v.text("after-sb-2pri")),
        always_asbp: v.flag("always-asbp"),
        rr_conflict: match v.text("rr-conflict").as_str() {
            "retry-connect" => RrConflict::RetryConnect,
            "call-pri-lost" => RrConflict::CallPriLost,
            "violently" => RrConflict::Violently,
            "auto-discard" => RrConflict::AutoDiscard,
            _ => RrConflict::Disconnect,
        },
        fencing: match v.text("fencing").as_str() {
            "resource-only" => Fencing::ResourceOnly,
            "resource-and-stonith" => Fencing::ResourceAndStonith,
            _ => Fencing::DontCare,
        },
        ping_int: transport.ping_int,
        ping_timeout,
        timeout: transport.timeout,
        ko_count: transport.ko_count,
        max_epoch_size: v.small("max-epoch-size"),
        max_buffers: v.small("max-buffers"),
        on_congestion: match v.text("on-congestion").as_str() {
            "pull-ahead" => OnCongestion::PullAhead,
            "disconnect" => OnCongestion::Disconnect,
            _ => OnCongestion::Block,
        },
        congestion_fill: v.small("congestion-fill"),
        congestion_extents: v.small("congestion-extents"),
        use_rle: v.flag("use-rle"),
        allow_remote_read: v.flag("allow-remote-read"),
        tiebreaker,
    };
    Ok((config, transport))
}

/// The options given to this node, with the values that the peer has changed since. Those are in force on both sides.
#[must_use]
pub fn with_agreed(options: &Options, config: &NetConfig) -> Options {
    const AFTER_SB: &[&str] = &[
        "disconnect",
        "discard-younger-primary",
        "discard-older-primary",
        "discard-zero-changes",
        "discard-least-changes",
        "discard-local",
        "discard-remote",
        "consensus",
        "discard-secondary",
        "call-pri-lost-after-sb",
        "violently-as0p",
    ];
    let mut out = options.clone();
    let Ok((told, _)) = net(options, config.tiebreaker) else { return out };
    if told.protocol != config.protocol {
        let name = match config.protocol {
            WireProtocol::A => "A",
            WireProtocol::B => "B",
            WireProtocol::C => "C",
        };
        out.set("protocol", name);
    }
    if told.two_primaries != config.two_primaries {
        out.set("allow-two-primaries", if config.two_primaries { "yes" } else { "no" });
    }
    for (name, told, now) in
        [("csums-alg", told.csums_alg, config.csums_alg), ("verify-alg", told.verify_alg, config.verify_alg)]
    {
        if told != now {
            out.set(name, now.map_or("", DigestAlg::name));
        }
    }
    for (name, told, now) in [
        ("after-sb-0pri", told.after_sb_0pri, config.after_sb_0pri),
        ("after-sb-1pri", told.after_sb_1pri, config.after_sb_1pri),
        ("after-sb-2pri", told.after_sb_2pri, config.after_sb_2pri),
    ] {
        if told != now
            && let Some(word) = AFTER_SB.iter().find(|w| after_sb(w) == now)
        {
            out.set(name, *word);
        }
    }
    out
}

fn after_sb(text: &str) -> AfterSb {
    match text {
        "discard-younger-primary" => AfterSb::DiscardYoungerPrimary,
        "discard-older-primary" => AfterSb::DiscardOlderPrimary,
        "discard-zero-changes" => AfterSb::DiscardZeroChanges,
        "discard-least-changes" => AfterSb::DiscardLeastChanges,
        "discard-local" => AfterSb::DiscardLocal,
        "discard-remote" => AfterSb::DiscardRemote,
        "consensus" => AfterSb::Consensus,
        "discard-secondary" => AfterSb::DiscardSecondary,
        "call-pri-lost-after-sb" => AfterSb::CallPriLostAfterSb,
        "violently-as0p" => AfterSb::ViolentlyAs0p,
        _ => AfterSb::Disconnect,
    }
}

/// Disk options, and `md-flushes`.
///
/// # Errors
/// An unknown, impossible or unsupported option, by name.
pub fn disk(options: &Options) -> Result<(DiskConfig, bool), Refusal> {
    let v = Values::check(Class::Attach, options)?;
    let config = DiskConfig {
        size_sectors: v.number("size"),
        on_io_error: match v.text("on-io-error").as_str() {
            "pass_on" => OnIoError::PassOn,
            "call-local-io-error" => OnIoError::CallLocalIoError,
            _ => OnIoError::Detach,
        },
        disk_flushes: v.flag("disk-flushes"),
        timeout: v.deciseconds("disk-timeout"),
        al_extents: u16::try_from(v.number("al-extents").clamp(67, 65534)).unwrap_or(65534),
        al_updates: v.flag("al-updates"),
        bitmap: v.flag("bitmap"),
        discard_zeroes_if_aligned: v.flag("discard-zeroes-if-aligned"),
        read_balancing: match v.text("read-balancing").as_str() {
            "prefer-remote" => ReadBalancing::PreferRemote,
            "round-robin" => ReadBalancing::RoundRobin,
            "least-pending" => ReadBalancing::LeastPending,
            // `when-congested-remote` too: the kernel tells of no congestion of a disk.
            text => stripe(text).map_or(ReadBalancing::PreferLocal, ReadBalancing::Striping),
        },
        rs_discard_granularity: v.small("rs-discard-granularity"),
    };
    Ok((config, v.flag("md-flushes")))
}

/// Sectors of a stripe: `32K-striping` to `1M-striping`.
fn stripe(text: &str) -> Option<u32> {
    let (number, unit) = text.strip_suffix("-striping")?.split_at_checked(text.len() - "K-striping".len())?;
    let number: u32 = number.parse().ok()?;
    Some(if unit == "M" { number << 11 } else { number << 1 })
}

/// Requests of the application that a volume works on at a time, reads and writes apart: `max-io-depth`.
#[must_use]
pub fn io_depth(options: &Options) -> u32 {
    Values { class: Class::Resource, options }.small("max-io-depth")
}

/// What the device options say.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Device {
    /// The volume is intentionally diskless.
    pub diskless: bool,
    /// `block-size`, bytes, if it was given: the device has blocks of that size, whatever the disks have.
    pub block_size: Option<u32>,
    /// `discard-granularity`, bytes, if it was given; 0: no discards.
    pub discard_granularity: Option<u32>,
    /// `max-bio-size`, bytes.
    pub largest_request: u32,
}

impl Default for Device {
    fn default() -> Self {
        Self { diskless: false, block_size: None, discard_granularity: None, largest_request: 1 << 20 }
    }
}

/// Device options.
///
/// # Errors
/// An unknown, impossible or unsupported option, by name.
pub fn device(options: &Options) -> Result<Device, Refusal> {
    let v = Values::check(Class::Device, options)?;
    // One that is no power of two is done without (`lacking`).
    let block_size = options.get("block-size").map(|_| v.small("block-size")).filter(|b| b.is_power_of_two());
    let discard_granularity = options.get("discard-granularity").map(|_| v.small("discard-granularity"));
    let largest_request = v.small("max-bio-size");
    Ok(Device { diskless: v.flag("diskless"), block_size, discard_granularity, largest_request })
}

/// What the peer-device options say.
#[derive(Clone, Debug)]
pub struct PeerDevice {
    /// For the core.
    pub config: PeerDeviceConfig,
    /// `bitmap`: the peer has a disk.
    pub diskful: bool,
    /// `peer-tiebreaker`.
    pub tiebreaker: bool,
}

/// Peer-device options.
///
/// # Errors
/// An unknown, impossible or unsupported option, by name.
pub fn peer_device(options: &Options) -> Result<PeerDevice, Refusal> {
    let v = Values::check(Class::PeerDevice, options)?;
    let rate = RateConfig {
        plan_ahead: v.small("c-plan-ahead"),
        delay_target: v.small("c-delay-target"),
        fill_target: v.small("c-fill-target"),
        max_rate: v.small("c-max-rate"),
        min_rate: v.small("c-min-rate"),
        resync_rate: v.small("resync-rate"),
    };
    // DRBD 9.3 does without replication by default, 9.2 never. Here it has to be asked for.
    let named = "resync-without-replication";
    let without_replication = options.get(named).is_some() && v.flag(named);
    let [max_rate_is_set, min_rate_is_set] =
        ["c-max-rate", "c-min-rate"].map(|name| options.get(name).is_some());
    let config = PeerDeviceConfig { rate, max_rate_is_set, min_rate_is_set, without_replication };
    Ok(PeerDevice { config, diskful: v.flag("bitmap"), tiebreaker: v.flag("peer-tiebreaker") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_conf::options::{Kind, OptionSpec, engine, table};
    use std::collections::BTreeMap;

    fn of(pairs: &[(&str, &str)]) -> Options {
        pairs.iter().copied().collect()
    }

    #[test]
    fn nothing_given_is_the_cores_default() {
        let none = Options::new();
        let debug = |x: &dyn std::fmt::Debug| format!("{x:?}");
        assert_eq!(debug(&resource(&none).unwrap()), debug(&ResourceConfig::default()));
        assert_eq!(debug(&net(&none, true).unwrap().0), debug(&NetConfig::default()));
        assert_eq!(debug(&disk(&none).unwrap().0), debug(&DiskConfig::default()));
        assert_eq!(debug(&peer_device(&none).unwrap().config), debug(&PeerDeviceConfig::default()));
    }

    #[test]
    fn every_default_and_every_listed_algorithm_is_taken() {
        for name in engine::HMACS {
            net(&of(&[("cram-hmac-alg", name), ("shared-secret", "s")]), true).unwrap();
        }
        for name in engine::DIGESTS {
            net(&of(&[("verify-alg", name)]), true).unwrap();
        }
        for spec in table() {
            let value = spec.default().to_string();
            if matches!(spec.class, Class::Net) && !value.is_empty() {
                net(&of(&[(spec.name, &value)]), true).unwrap();
            }
        }
    }

    /// Options without effect, and those that other files read or that nobody may see.
    const NOT_HERE: &[&str] = &[
        "_name",
        "disable-write-same",
        "disk-barrier",
        "disk-drain",
        "rdma-ctrl-rcvbuf-size",
        "rdma-ctrl-sndbuf-size",
        "resync-after",
        "shared-secret",
        "tcp-cork",
    ];

    /// What an option needs beside it to have an effect.
    fn beside(name: &str) -> &[(&str, &str)] {
        match name {
            "cram-hmac-alg" => &[("shared-secret", "s")],
            "tls-keyring" | "tls-privkey" | "tls-certificate" => &[("tls", "yes")],
            "transport" => &[("load-balance-paths", "yes")],
            _ => &[],
        }
    }

    /// Values that each mean something else.
    fn values(spec: &OptionSpec) -> Vec<String> {
        let text = match spec.name {
            "cpu-mask" => "1",
            "transport" => "tcp",
            _ => "sha1",
        };
        match spec.kind {
            Kind::Bool { .. } => vec!["yes".into(), "no".into()],
            Kind::Number { min, max, .. } => vec![min.to_string(), max.to_string()],
            Kind::Enum { words, .. } => {
                let same = "when-congested-remote";
                words.iter().filter(|word| **word != same).map(ToString::to_string).collect()
            }
            Kind::NumberOrWord { words, .. } => {
                words.iter().map(ToString::to_string).chain(["2".into()]).collect()
            }
            Kind::Text { .. } | Kind::Dependency => vec![String::new(), text.into()],
        }
    }

    /// Everything that is made of options.
    fn converted(class: Class, options: &Options) -> String {
        match class {
            Class::Resource => {
                let processors = processors(options).unwrap();
                format!("{:?} {processors:?} {}", resource(options).unwrap(), io_depth(options))
            }
            Class::Net => format!("{:?}", net(options, true).unwrap()),
            Class::Attach => format!("{:?}", disk(options).unwrap()),
            Class::Device => format!("{:?}", device(options).unwrap()),
            Class::PeerDevice => format!("{:?}", peer_device(options).unwrap()),
            _ => unreachable!("no option of an engine"),
        }
    }

    #[test]
    fn every_value_of_every_option_arrives() {
        let classes = [Class::Resource, Class::Net, Class::Attach, Class::Device, Class::PeerDevice];
        for spec in table().iter().filter(|s| classes.contains(&s.class) && !NOT_HERE.contains(&s.name)) {
            let mut seen = BTreeMap::new();
            for value in values(spec) {
                let mut options = of(beside(spec.name));
                options.set(spec.name, value.as_str());
                let same = seen.insert(converted(spec.class, &options), value.clone());
                assert_eq!(same, None, "'{}' is the same for {value}", spec.name);
            }
        }
    }

    #[test]
    fn what_is_not_done_is_refused_by_name() {
        for (name, value) in [
            ("fencing", "resource-and-shoot"),
            ("transport", "rdma"),
            ("timeout", "601"),
            ("timeout", "x"),
            ("no-such-option", "1"),
        ] {
            let refusal = net(&of(&[(name, value)]), true).unwrap_err();
            assert!(refusal.info[0].contains(name), "{refusal:?}");
        }
        assert!(net(&of(&[("transport", "tcp")]), true).is_ok());
        let secret = net(&of(&[("shared-secret", &"x".repeat(99))]), true).unwrap_err();
        assert!(!format!("{secret:?}").contains("xxx"));
    }

    #[test]
    fn what_it_does_without_keeps_nobody_down_and_is_told_once() {
        let debug = |x: &dyn std::fmt::Debug| format!("{x:?}");
        let none = Options::new();
        let told = |class, given: &Options| {
            assert_eq!(lacking(class, given, given), [""; 0]);
            lacking(class, &none, given).len()
        };
        let given = of(&[("load-balance-paths", "yes"), ("transport", "tcp")]);
        assert_eq!(debug(&net(&given, true).unwrap().0), debug(&NetConfig::default()));
        assert!(!net(&given, true).unwrap().1.balanced);
        assert_eq!(told(Class::Net, &given), 1);
        let given = of(&[("disk-barrier", "yes")]);
        assert_eq!(debug(&disk(&given).unwrap().0), debug(&DiskConfig::default()));
        assert_eq!(told(Class::Attach, &given), 1);
        let given = of(&[("block-size", "1000")]);
        assert_eq!(device(&given).unwrap(), Device::default());
        assert_eq!(told(Class::Device, &given), 1);
    }

    #[test]
    fn every_word_of_read_balancing_means_something() {
        let of = |word| disk(&of(&[("read-balancing", word)])).unwrap().0.read_balancing;
        assert_eq!(of("least-pending"), ReadBalancing::LeastPending);
        assert_eq!(of("when-congested-remote"), ReadBalancing::PreferLocal);
        for (word, sectors) in [("32K-striping", 64), ("512K-striping", 1024), ("1M-striping", 2048)] {
            assert_eq!(of(word), ReadBalancing::Striping(sectors));
        }
    }

    #[test]
    fn a_mask_names_processors() {
        let named = |mask| processors(&of(&[("cpu-mask", mask)]));
        for (mask, expected) in [
            ("", vec![]),
            ("0", vec![]),
            ("5", vec![0, 2]),
            ("F0", vec![4, 5, 6, 7]),
            ("1,80000000", vec![31, 32]),
        ] {
            assert_eq!(named(mask).unwrap(), expected, "{mask}");
        }
        for mask in ["x", "1,", ",", "123456789", "-1", "+1"] {
            assert_eq!(named(mask).unwrap_err().code, code::INVALID_REQUEST, "{mask}");
        }
    }

    #[test]
    fn device_options_arrive() {
        assert!(device(&of(&[("diskless", "yes")])).unwrap().diskless);
        let given = of(&[("block-size", "512"), ("discard-granularity", "0"), ("max-bio-size", "65536")]);
        let expected = Device {
            diskless: false,
            block_size: Some(512),
            discard_granularity: Some(0),
            largest_request: 65536,
        };
        assert_eq!(device(&given).unwrap(), expected);
        assert_eq!(device(&of(&[])).unwrap(), Device::default());
        assert_eq!((io_depth(&of(&[])), io_depth(&of(&[("max-io-depth", "4")]))), (8000, 4));
    }

    #[test]
    fn an_unknown_algorithm_keeps_nobody_down() {
        let digests = ["verify-alg", "csums-alg", "data-integrity-alg"];
        for option in digests {
            let given = of(&[(option, "rot13")]);
            let (config, _) = net(&given, true).unwrap();
            assert_eq!((config.verify_alg, config.csums_alg, config.integrity_alg), (None, None, None));
            let told = lacking(Class::Net, &Options::new(), &given);
            assert!(matches!(&told[..], [why] if why.contains(option) && why.contains("rot13")));
            // What runs is what is configured, for `adjust`.
            assert_eq!(with_agreed(&given, &config), given);
            let (config, _) = net(&of(&[(option, "sha256-generic")]), true).unwrap();
            let algorithms = [config.verify_alg, config.csums_alg, config.integrity_alg];
            assert!(algorithms.contains(&Some(DigestAlg::Sha256)), "{option}");
        }
        // Without proof nobody is connected.
        let given = of(&[("cram-hmac-alg", "rot13"), ("shared-secret", "s")]);
        assert_eq!(net(&given, true).unwrap_err().code, code::AUTH_ALG);
        assert!(net_apart(&given, true).unwrap().0.auth.is_none());
        let told = lacking(Class::Net, &Options::new(), &given);
        assert!(matches!(&told[..], [why] if why.contains("will not connect")));
    }

    #[test]
    fn a_peer_that_cannot_be_reached_as_configured_is_known_and_not_connected() {
        let both = [("tls", "yes"), ("load-balance-paths", "yes")];
        for given in [&[("transport", "rdma")][..], &[("cram-hmac-alg", "sha1")], &both] {
            assert!(net(&of(given), true).is_err());
            assert!(net_apart(&of(given), true).is_ok(), "{given:?}");
        }
        assert!(net_apart(&of(&[("transport", "rdma"), ("timeout", "601")]), true).is_err());
    }

    #[test]
    fn values_arrive() {
        let given = of(&[("quorum", "majority"), ("on-no-quorum", "io-error"), ("twopc-timeout", "50")]);
        let r = resource(&given).unwrap();
        assert_eq!((r.quorum, r.on_no_quorum), (QuorumOption::Majority, OnNoQuorum::IoError));
        assert_eq!(r.twopc_timeout, Duration::from_secs(5));
        assert_eq!(resource(&of(&[("quorum", "2")])).unwrap().quorum, QuorumOption::Nodes(2));
        let (n, t) =
            net(&of(&[("cram-hmac-alg", "sha256"), ("shared-secret", "s"), ("ping-timeout", "7")]), true)
                .unwrap();
        assert!(n.auth.is_some() && t.tls.is_none());
        let named = [("tls", "yes"), ("tls-keyring", "ring"), ("tls-privkey", "key")];
        let keys = Keys { keyring: Some("ring".into()), private_key: Some("key".into()), certificate: None };
        assert_eq!(net(&of(&named), true).unwrap().1.tls, Some(keys));
        assert_eq!(t.check, Duration::from_millis(700));
        assert!(!t.balanced && net(&of(&[("load-balance-paths", "yes")]), true).unwrap().1.balanced);
        for (value, want) in [
            ("dont-care", Fencing::DontCare),
            ("resource-only", Fencing::ResourceOnly),
            ("resource-and-stonith", Fencing::ResourceAndStonith),
        ] {
            assert_eq!(net(&of(&[("fencing", value)]), true).unwrap().0.fencing, want);
        }
        assert!(net(&of(&[("cram-hmac-alg", "sha256")]), true).is_err());
        assert_eq!(net(&of(&[("cram-hmac-alg", "rot13")]), true).unwrap_err().code, code::AUTH_ALG);
    }
}
