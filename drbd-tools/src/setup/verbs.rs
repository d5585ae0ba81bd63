//! The table of verbs and the ones that change something.

use palisade_conf::options::{self, Canonical, Class, Kind, Unit};
use palisade_control::{Command, Endpoint, MetaIndex, Options, Refusal, code};
use palisade_ui::{Failure, errln};
use palisade_volume::engines::{self, Server, minors};
use palisade_volume::guard;

use super::shrink::Shrink;
use super::{Call, EXIT_USAGE, events, freeze, hand_over, order, query, resource_of_minor, wait};
use crate::args::{
    Accepts, FORCE, NONE, PRIMARY, RESET, RESIZE, WAIT, class, flags, optional, switch, value,
};

/// Exit status for a state change that was refused.
const EXIT_STATE: i32 = 11;

/// A verb: its words (optional ones in brackets) and options.
pub struct Verb {
    pub name: &'static str,
    pub words: &'static [&'static str],
    pub accepts: Accepts,
    /// Options of the classes that this verb does not take.
    pub without: &'static [&'static str],
    runs: Runs,
}

type OwnFn = fn(&Call<'_>) -> Result<i32, Failure>;
type ResourceFn = fn(&Call<'_>) -> Result<Command, Failure>;
type PeerFn = fn(&Call<'_>, u8) -> Result<Command, Failure>;
type MinorFn = fn(&Call<'_>, u32) -> Result<Command, Failure>;

/// Most verbs only build a command for the engine, about what their first words name.
enum Runs {
    Own(OwnFn),
    Resource(ResourceFn),
    Peer(PeerFn),
    Minor(MinorFn),
}

impl Verb {
    pub fn run(&self, c: &Call<'_>) -> Result<i32, Failure> {
        match self.runs {
            Runs::Own(run) => run(c),
            Runs::Resource(make) => resource(c, make),
            Runs::Peer(make) => peer(c, make),
            Runs::Minor(make) => minor(c, make),
        }
    }

    /// Some options cannot be changed while they are in use.
    const fn without(self, without: &'static [&'static str]) -> Self {
        Self { without, ..self }
    }
}

type Words = &'static [&'static str];

const R: &[&str] = &["resource"];
const ANY: &[&str] = &["[resource|all]"];
const R_N: &[&str] = &["resource", "peer_node_id"];
const R_N_V: &[&str] = &["resource", "peer_node_id", "volume"];
const M: &[&str] = &["minor"];
const PATH: &[&str] = &["resource", "peer_node_id", "local-addr", "remote-addr"];
const ATTACH: &[&str] = &["minor", "lower_dev", "meta_data_dev", "meta_data_index"];

const CONNECT: Accepts = Accepts {
    aliases: &[("dry-run", "tentative")],
    ..flags(&[switch("tentative"), switch("discard-my-data")])
};
const DETACH: Accepts = flags(&[switch("force"), switch("diskless")]);
const NEW_UUID: Accepts = flags(&[switch("clear-bitmap"), switch("force-resync")]);
const INVALIDATE: Accepts = flags(&[value("sync-from-peer-node-id"), switch("reset-bitmap")]);
const STATUS: Accepts = flags(&[switch("verbose"), switch("statistics"), optional("color"), switch("json")]);
const EVENTS: Accepts = flags(&[
    switch("timestamps"),
    switch("statistics"),
    switch("now"),
    switch("poll"),
    switch("full"),
    optional("color"),
    optional("diff"),
    value("rcvbuf"),
]);

/// What a verb accepts that changes options.
const fn changing(classes: &'static [Class]) -> Accepts {
    const SET_DEFAULTS: Accepts = flags(&[switch("set-defaults")]);
    Accepts { classes, ..SET_DEFAULTS }
}

const fn verb(name: &'static str, words: Words, accepts: Accepts, run: OwnFn) -> Verb {
    Verb { name, words, accepts, without: &[], runs: Runs::Own(run) }
}

const fn on_resource(name: &'static str, words: Words, accepts: Accepts, make: ResourceFn) -> Verb {
    Verb { name, words, accepts, without: &[], runs: Runs::Resource(make) }
}

const fn on_peer(name: &'static str, words: Words, accepts: Accepts, make: PeerFn) -> Verb {
    Verb { name, words, accepts, without: &[], runs: Runs::Peer(make) }
}

const fn on_minor(name: &'static str, words: Words, accepts: Accepts, make: MinorFn) -> Verb {
    Verb { name, words, accepts, without: &[], runs: Runs::Minor(make) }
}

pub const VERBS: &[Verb] = &[
    on_resource("primary", R, PRIMARY, |c| {
        let force = c.is_set("force");
        guard::check_promotion(c.word(0), force)
            .map_err(|why| Failure::new(EXIT_STATE, format!("{why:#}.")))?;
        Ok(Command::Primary { force })
    }),
    on_resource("secondary", R, FORCE, |c| Ok(Command::Secondary { force: c.is_set("force") })),
    on_minor("attach", ATTACH, class(&[Class::Attach]), |c, minor| {
        let meta_index =
            c.word(3).parse::<MetaIndex>().map_err(|e| Failure::new(EXIT_USAGE, e.to_string()))?;
        let (backing_device, meta_device) = (absolute(c.word(1)), absolute(c.word(2)));
        Ok(Command::Attach { minor, backing_device, meta_device, meta_index, options: options(c) })
    }),
    on_minor("disk-options", M, changing(&[Class::Attach]), |c, minor| {
        Ok(Command::DiskOptions { minor, options: options(c), set_defaults: c.is_set("set-defaults") })
    })
    .without(&["size"]),
    on_minor("detach", M, DETACH, |c, minor| {
        Ok(Command::Detach { minor, force: c.is_set("force"), diskless: c.is_set("diskless") })
    }),
    on_peer("connect", R_N, CONNECT, |c, peer_node_id| {
        let discard_my_data = c.is_set("discard-my-data");
        Ok(Command::Connect { peer_node_id, discard_my_data, tentative: c.is_set("tentative") })
    }),
    on_peer("new-peer", R_N, class(&[Class::Net]), |c, peer_node_id| {
        let mut options = options(c);
        let name = options.0.remove("_name").unwrap_or_default();
        Ok(Command::NewPeer { peer_node_id, name, options })
    }),
    on_peer("del-peer", R_N, FORCE, |c, peer_node_id| {
        Ok(Command::DelPeer { peer_node_id, force: c.is_set("force") })
    }),
    on_peer("new-path", PATH, NONE, |c, peer_node_id| {
        Ok(Command::NewPath { peer_node_id, local: endpoint(c, 2)?, remote: endpoint(c, 3)? })
    }),
    on_peer("del-path", PATH, NONE, |c, peer_node_id| {
        Ok(Command::DelPath { peer_node_id, local: endpoint(c, 2)?, remote: endpoint(c, 3)? })
    }),
    on_peer("net-options", R_N, changing(&[Class::Net]), |c, peer_node_id| {
        Ok(Command::NetOptions { peer_node_id, options: options(c), set_defaults: c.is_set("set-defaults") })
    })
    .without(&["transport", "load-balance-paths"]),
    on_peer("disconnect", R_N, FORCE, |c, peer_node_id| {
        Ok(Command::Disconnect { peer_node_id, force: c.is_set("force") })
    }),
    verb("resize", M, RESIZE, resize),
    verb("new-resource", &["resource", "node_id"], class(&[Class::Resource]), new_resource),
    on_resource("resource-options", R, changing(&[Class::Resource]), |c| {
        Ok(Command::ResourceOptions { options: resource_options(c), set_defaults: c.is_set("set-defaults") })
    }),
    verb("new-minor", &["resource", "minor", "volume"], class(&[Class::Device]), |c| {
        let minor = c.minor(1)?;
        if let Some(owner) = minors::other_holder(minor, c.word(0))? {
            let refusal = Refusal::new(code::MINOR_OR_VOLUME_EXISTS)
                .with_info(format!("minor {minor} belongs to resource '{owner}'"));
            return Err(Failure::new(refusal.exit_code(), refusal.render(c.word(0))));
        }
        let code = resource(c, |c| {
            Ok(Command::NewMinor { volume: c.volume()?, minor: c.minor(1)?, options: options(c) })
        })?;
        minors::remember(minor, c.word(0));
        Ok(code)
    }),
    verb("del-minor", M, NONE, |c| {
        let code = minor(c, |_, minor| Ok(Command::DelMinor { minor }))?;
        minors::forget(c.minor(0)?);
        Ok(code)
    }),
    on_resource("del-resource", R, NONE, |_| Ok(Command::DelResource)),
    on_peer("peer-device-options", R_N_V, changing(&[Class::PeerDevice]), |c, peer_node_id| {
        let (volume, set_defaults) = (c.volume()?, c.is_set("set-defaults"));
        Ok(Command::PeerDeviceOptions { peer_node_id, volume, options: options(c), set_defaults })
    }),
    on_minor("new-current-uuid", M, NEW_UUID, |c, minor| {
        let (clear_bitmap, force_resync) = (c.is_set("clear-bitmap"), c.is_set("force-resync"));
        Ok(Command::NewCurrentUuid { minor, clear_bitmap, force_resync })
    }),
    on_minor("invalidate", M, INVALIDATE, |c, minor| {
        let sync_from = match c.scanned.flag("sync-from-peer-node-id") {
            None | Some("-1") => None,
            Some(text) => Some(node_id(text)?),
        };
        Ok(Command::Invalidate { minor, reset_bitmap: reset_bitmap(c), sync_from })
    }),
    on_peer("invalidate-remote", R_N_V, RESET, |c, peer_node_id| {
        Ok(Command::InvalidateRemote { peer_node_id, volume: c.volume()?, reset_bitmap: reset_bitmap(c) })
    }),
    on_peer("pause-sync", R_N_V, NONE, |c, peer_node_id| {
        Ok(Command::PauseSync { peer_node_id, volume: c.volume()? })
    }),
    on_peer("resume-sync", R_N_V, NONE, |c, peer_node_id| {
        Ok(Command::ResumeSync { peer_node_id, volume: c.volume()? })
    }),
    verb("suspend-io", M, flags(&[switch("bdev-freeze")]), |c| {
        minor(c, |c, minor| {
            if c.is_set("bdev-freeze") {
                freeze::freeze(minor)?;
            }
            Ok(Command::SuspendIo { minor })
        })
        .inspect_err(|_| {
            // The I/O goes on, so the file systems must too.
            let _ = c.minor(0).and_then(freeze::thaw);
        })
    }),
    verb("resume-io", M, NONE, |c| {
        let code = minor(c, |_, minor| Ok(Command::ResumeIo { minor }))?;
        // Thawing writes to the file system.
        freeze::thaw(c.minor(0)?)?;
        Ok(code)
    }),
    on_minor("outdate", M, NONE, |_, minor| Ok(Command::Outdate { minor })),
    on_peer("verify", R_N_V, flags(&[value("start"), value("stop")]), |c, peer_node_id| {
        let (volume, start_sector, stop_sector) = (c.volume()?, sectors(c, "start")?, sectors(c, "stop")?);
        Ok(Command::Verify { peer_node_id, volume, start_sector, stop_sector })
    }),
    verb("down", &["resource|all"], NONE, down),
    on_peer("forget-peer", R_N, NONE, |_, peer_node_id| Ok(Command::ForgetPeer { peer_node_id })),
    on_resource("rename-resource", &["resource", "new_name"], NONE, |c| {
        Ok(Command::RenameResource { new_name: c.word(1).to_owned() })
    }),
    verb("udev", M, NONE, query::udev),
    verb("role", R, NONE, query::role),
    verb("peer-role", R_N, NONE, query::peer_role),
    verb("cstate", R_N, NONE, query::cstate),
    verb("dstate", M, NONE, query::dstate),
    verb("show-gi", R_N_V, NONE, query::show_gi),
    verb("get-gi", R_N_V, NONE, query::get_gi),
    verb("show", ANY, flags(&[switch("show-defaults"), switch("json")]), query::show),
    verb("status", ANY, STATUS, query::status),
    verb("check-resize", M, NONE, query::check_resize),
    verb("events2", ANY, EVENTS, events::events2),
    verb("wait-connect-resource", R, WAIT, wait::connect),
    verb("wait-connect-connection", R_N, WAIT, wait::connect),
    verb("wait-connect-volume", R_N_V, WAIT, wait::connect),
    verb("wait-sync-resource", R, WAIT, wait::sync),
    verb("wait-sync-connection", R_N, WAIT, wait::sync),
    verb("wait-sync-volume", R_N_V, WAIT, wait::sync),
];

fn options(c: &Call<'_>) -> Options {
    c.scanned.options.clone()
}

/// A half-written volume gets no device that a program could open, whatever the configuration says.
fn resource_options(c: &Call<'_>) -> Options {
    let mut options = options(c);
    if guard::is_set(c.word(0)) {
        options.0.insert("auto-promote".into(), "no".into());
    }
    options
}

/// A command about the resource named first.
fn resource(c: &Call<'_>, make: ResourceFn) -> Result<i32, Failure> {
    let name = c.word(0);
    if let Server::Kernel(kernel) = engines::server_of(name)? {
        return hand_over(&kernel, c.args);
    }
    order(name, name, &make(c)?)
}

/// A command about the connection named first.
fn peer(c: &Call<'_>, make: PeerFn) -> Result<i32, Failure> {
    let name = c.word(0);
    if let Server::Kernel(kernel) = engines::server_of(name)? {
        return hand_over(&kernel, c.args);
    }
    let peer_node_id = node_id(c.word(1))?;
    let command = make(c, peer_node_id)?;
    // Not an error, so that `drbdadm up` succeeds and the merge can continue.
    if matches!(command, Command::Connect { .. }) && guard::merge::blocks_connection(name, peer_node_id) {
        errln!("{name}: not connecting to node {peer_node_id}: {}.", guard::merge::refusal(name));
        return Ok(0);
    }
    order(name, name, &command)
}

/// A command about the minor named first.
fn minor(c: &Call<'_>, make: MinorFn) -> Result<i32, Failure> {
    let minor = c.minor(0)?;
    if let Server::Kernel(kernel) = engines::server_of_minor(minor)? {
        return hand_over(&kernel, c.args);
    }
    let command = make(c, minor)?;
    let (name, _) = resource_of_minor(minor)?;
    order(&name, &minor.to_string(), &command)
}

fn new_resource(c: &Call<'_>) -> Result<i32, Failure> {
    let name = c.word(0).to_owned();
    if let Server::Kernel(kernel) = engines::server_of(&name)? {
        return hand_over(&kernel, c.args);
    }
    if name.is_empty() || name.contains('/') || name.starts_with('.') || name.chars().any(char::is_control) {
        return Err(Failure::new(EXIT_USAGE, format!("invalid resource name '{name}'")));
    }
    let node_id = node_id(c.word(1))?;
    engines::start(&name)?;
    order(&name, &name, &Command::NewResource { name: name.clone(), node_id, options: resource_options(c) })
}

/// An unknown resource is down already.
fn down(c: &Call<'_>) -> Result<i32, Failure> {
    let name = c.word(0);
    if name == "all" {
        let mut worst = 0;
        for r in super::running_resources()? {
            let result = take_down(&r, c).unwrap_or_else(|f| f.report());
            worst = worst.max(result);
        }
        return Ok(worst);
    }
    take_down(name, c)
}

fn take_down(name: &str, c: &Call<'_>) -> Result<i32, Failure> {
    if let Server::Kernel(kernel) = engines::server_of(name)? {
        return hand_over(&kernel, c.args);
    }
    match engines::connect(name) {
        Err(palisade_control::ClientError::NotRunning { .. }) => Ok(0),
        _ => {
            let minors = minors::of(name);
            order(name, name, &Command::Down).inspect(|_| minors.into_iter().for_each(minors::forget))
        }
    }
}

/// The numbers among the verbs' own options.
pub fn number(name: &str) -> Option<Kind> {
    const SECTORS_MAX: u64 = 1 << 41;
    let (min, max, default, unit) = match name {
        "size" | "start" | "stop" => (0, SECTORS_MAX, 0, Unit::Sectors),
        "al-stripes" => (1, 1024, 1, Unit::Plain),
        "al-stripe-size-kB" => (4, 16_777_216, 32, Unit::Plain),
        _ => return None,
    };
    Some(Kind::Number { min, max, default, unit, clamps: false })
}

fn resize(c: &Call<'_>) -> Result<i32, Failure> {
    let minor = c.minor(0)?;
    if let Server::Kernel(kernel) = engines::server_of_minor(minor)? {
        return hand_over(&kernel, c.args);
    }
    let command = resize_command(c, minor)?;
    let (name, _) = resource_of_minor(minor)?;
    let shrink = match command {
        Command::Resize { size_sectors: Some(sectors), .. } => Shrink::check(minor, sectors)?,
        _ => None,
    };
    order(&name, &minor.to_string(), &command).inspect(|_| shrink.iter().for_each(Shrink::announce))
}

fn resize_command(c: &Call<'_>, minor: u32) -> Result<Command, Failure> {
    let number = |name: &str| -> Result<Option<u32>, Failure> {
        let Some(text) = c.scanned.flag(name) else { return Ok(None) };
        let fits = |n: &u32| match number(name) {
            Some(Kind::Number { min, max, .. }) => (min..=max).contains(&u64::from(*n)),
            _ => false,
        };
        text.parse::<u32>().ok().filter(fits).map(Some).ok_or_else(|| invalid(name, text))
    };
    Ok(Command::Resize {
        minor,
        size_sectors: sectors(c, "size")?.filter(|s| *s > 0),
        assume_peer_has_space: c.is_set("assume-peer-has-space"),
        assume_clean: c.is_set("assume-clean"),
        al_stripes: number("al-stripes")?,
        al_stripe_size_kib: number("al-stripe-size-kB")?,
    })
}

fn invalid(option: &str, text: &str) -> Failure {
    Failure::new(EXIT_USAGE, format!("Option --{option}: invalid argument '{text}'"))
}

/// The reference's default is to reset the bitmap.
fn reset_bitmap(c: &Call<'_>) -> bool {
    c.scanned.flag("reset-bitmap") != Some("no")
}

/// A size option in sectors; suffixes as in the configuration.
fn sectors(c: &Call<'_>, name: &str) -> Result<Option<u64>, Failure> {
    let Some(text) = c.scanned.flag(name) else { return Ok(None) };
    let size = options::find_in(Class::Attach, "size").and_then(|spec| spec.validate(text).ok());
    match size {
        Some(Canonical::Number(n)) => Ok(Some(n)),
        _ => Err(invalid(name, text)),
    }
}

pub fn node_id(text: &str) -> Result<u8, Failure> {
    const NODE_ID_MAX: u8 = 31;
    text.parse::<u8>().ok().filter(|n| *n <= NODE_ID_MAX).ok_or_else(|| {
        Failure::new(EXIT_USAGE, format!("invalid node ID '{text}'; expected 0 to {NODE_ID_MAX}"))
    })
}

/// The engine works in another directory.
fn absolute(path: &str) -> String {
    std::path::absolute(path)
        .ok()
        .and_then(|p| p.to_str().map(str::to_owned))
        .unwrap_or_else(|| path.to_owned())
}

fn endpoint(c: &Call<'_>, index: usize) -> Result<Endpoint, Failure> {
    c.word(index).parse().map_err(|e| Failure::new(EXIT_USAGE, format!("{e}")))
}
