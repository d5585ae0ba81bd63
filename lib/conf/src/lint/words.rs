//! Rules about single words: unknown ones, misplaced ones, names of earlier releases, quotation marks.

use super::rules;
use super::tree::{Statement, Tree, Word};
use super::{Edit, Finding, Lint};
use crate::options::{self, Class, OptionSpec};

/// What may stand in a pair of brackets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    Top,
    Resource,
    Host,
    Volume,
    Connection,
    Path,
    PeerVolume,
    Mesh,
    ProxyOn,
    Global,
    Options(&'static [Class]),
    /// Options, `rate` and `after`.
    Syncer,
    Startup,
    /// Anything.
    Free,
}

use Context::{
    Connection, Free, Global, Host, Mesh, Options, Path, PeerVolume, ProxyOn, Resource, Startup, Syncer, Top,
    Volume,
};

const DISK: Context = Options(&[Class::Attach, Class::Device, Class::PeerDevice]);
const NET: Context = Options(&[Class::Net]);
const PEER_DISK: Context = Options(&[Class::PeerDevice]);
const RESOURCE_OPTIONS: Context = Options(&[Class::Resource]);
const PROXY_OPTIONS: Context = Options(&[Class::Proxy]);
const SYNCER: &[Class] = &[Class::Net, Class::Attach, Class::Resource, Class::PeerDevice];

/// Statements of a context, and what their brackets hold.
fn statements(context: Context) -> &'static [(&'static str, Context)] {
    match context {
        Top => &[
            ("global", Global),
            ("common", Resource),
            ("resource", Resource),
            ("include", Free),
            ("skip", Free),
            ("require-drbd-module-version-eq", Free),
            ("require-drbd-module-version-ne", Free),
            ("require-drbd-module-version-gt", Free),
            ("require-drbd-module-version-ge", Free),
            ("require-drbd-module-version-lt", Free),
            ("require-drbd-module-version-le", Free),
        ],
        Resource => &[
            ("protocol", Free),
            ("on", Host),
            ("floating", Host),
            ("stacked-on-top-of", Host),
            ("disk", DISK),
            ("net", NET),
            ("options", RESOURCE_OPTIONS),
            ("startup", Startup),
            ("handlers", Options(&[Class::Handler])),
            ("proxy", PROXY_OPTIONS),
            ("syncer", Syncer),
            ("device", Free),
            ("meta-disk", Free),
            ("flexible-meta-disk", Free),
            ("volume", Volume),
            ("connection", Connection),
            ("connection-mesh", Mesh),
            ("template-file", Free),
            ("skip", Free),
        ],
        Host => &[
            ("node-id", Free),
            ("address", Free),
            ("proxy", ProxyOn),
            ("device", Free),
            ("volume", Volume),
            ("options", RESOURCE_OPTIONS),
            ("disk", DISK),
            ("meta-disk", Free),
            ("flexible-meta-disk", Free),
            ("skip", Free),
        ],
        Volume => &[
            ("device", Free),
            ("disk", DISK),
            ("meta-disk", Free),
            ("flexible-meta-disk", Free),
            ("tiebreaker", Free),
            ("skip", Free),
        ],
        Connection => &[
            ("host", ProxyOn),
            ("address", ProxyOn),
            ("path", Path),
            ("net", NET),
            ("disk", PEER_DISK),
            ("volume", PeerVolume),
            ("skip", Free),
        ],
        Path => &[("host", ProxyOn), ("address", ProxyOn)],
        PeerVolume => &[("disk", PEER_DISK)],
        Mesh => &[("hosts", Free), ("net", NET)],
        ProxyOn => &[("inside", Free), ("outside", Free), ("options", PROXY_OPTIONS)],
        Options(_) => &[("plugin", Free)],
        Startup => &[("become-primary-on", Free), ("stacked-timeouts", Free)],
        Syncer => &[("rate", Free), ("after", Free)],
        Global | Free => &[],
    }
}

fn classes(context: Context) -> &'static [Class] {
    match context {
        Options(classes) => classes,
        Syncer => SYNCER,
        Startup => &[Class::Startup],
        Global => &[Class::Global],
        _ => &[],
    }
}

/// Spellings of well-known guides, and what was meant.
const MEANT: &[(&str, &str)] = &[
    ("allow-two-primitives", "allow-two-primaries"),
    ("outdated-peer", "fence-peer"),
    ("use-rlie", "use-rle"),
    ("sock-check-timeo", "socket-check-timeout"),
    ("ping-timeo", "ping-timeout"),
    ("max_buffers", "max-buffers"),
];

/// What a well-known wrong spelling stands for.
pub(super) fn meant(name: &str) -> Option<&'static str> {
    MEANT.iter().find(|(wrong, _)| *wrong == name).map(|(_, right)| *right)
}

pub(super) fn check(tree: &Tree, lint: &mut Lint<'_>) {
    for statement in &tree.statements {
        check_in(statement, Top, lint);
    }
}

fn check_in(statement: &Statement, context: Context, lint: &mut Lint<'_>) {
    for word in &statement.words {
        curly(word, lint);
    }
    let head = statement.head();
    let known = statements(context).iter().find(|(name, _)| *name == head);
    if known.is_none() && context != Free && spec(context, head).is_none() && !head.starts_with('_') {
        // What is in a section nobody knows cannot be judged.
        return unknown(statement, context, lint);
    }
    old(statement, lint);
    let inner = known.map_or(Free, |(_, inner)| *inner);
    for child in statement.children() {
        check_in(child, inner, lint);
    }
}

/// The option of a name, `no-` in front of switches included.
fn spec(context: Context, name: &str) -> Option<&'static OptionSpec> {
    let find = |name: &str| classes(context).iter().find_map(|class| options::find_in(*class, name));
    let fencing = || options::find_in(Class::Net, "fencing").filter(|_| context == DISK && name == "fencing");
    find(name).or_else(|| find(name.strip_prefix("no-")?).filter(|spec| spec.is_bool())).or_else(fencing)
}

fn unknown(statement: &Statement, context: Context, lint: &mut Lint<'_>) {
    let Some(word) = statement.words.first() else { return };
    let name = word.text.as_str();
    if is_curly(name) {
        return lint.edits.push(Edit::remove(statement));
    }
    let elsewhere = options::table().iter().find(|spec| spec.name == name && !spec.name.starts_with('_'));
    if let (Some(spec), false) = (elsewhere, context == Top) {
        let section = spec.class.section();
        lint.edits.push(Edit::remove(statement));
        return lint.add(
            Finding::new(
                rules::MISPLACED_OPTION,
                &word.place,
                format!("option '{name}' is not allowed here; it belongs in section '{section}'"),
            )
            .help(format!("write it as '{section} {{ {name} ...; }}'")),
        );
    }
    let here = || {
        let words = statements(context).iter().map(|(name, _)| *name);
        words.chain(classes(context).iter().flat_map(|class| options::of(*class)).map(|spec| spec.name))
    };
    let nearest =
        meant(name).or_else(|| options::closest(name, here().filter(|name| !name.starts_with('_'))));
    let anywhere = || options::nearest(name).map(|spec| (spec.name, spec.class.section()));
    let finding = Finding::new(rules::UNKNOWN_WORD, &word.place, format!("unknown keyword '{name}'"));
    lint.edits.push(match nearest {
        Some(right) => Edit::replace(word, right),
        None => Edit::remove(statement),
    });
    let help = match nearest {
        Some(right) => format!("did you mean '{right}'?"),
        None => anywhere().map_or_else(
            || "remove it, or see drbd.conf(5)".to_owned(),
            |(right, section)| format!("did you mean '{right}' in section '{section}'?"),
        ),
    };
    lint.add(finding.help(help));
}

/// Statements that are accepted for old times' sake.
fn old(statement: &Statement, lint: &mut Lint<'_>) {
    let Some(word) = statement.words.first() else { return };
    match statement.head() {
        "outdate-peer" => lint.add(
            Finding::new(
                rules::OLD_NAME,
                &word.place,
                "'outdate-peer' is now called 'fence-peer'".to_owned(),
            )
            .help("rename it to 'fence-peer'".to_owned()),
        ),
        "become-primary-on" => lint.add(
            Finding::new(
                rules::IGNORED,
                &word.place,
                "'become-primary-on' has no effect under Pacemaker".to_owned(),
            )
            .help(
                "it only applies when palisade.service starts the resource; remove it if Pacemaker \
                    manages promotion"
                    .to_owned(),
            ),
        ),
        "syncer" => lint.add(
            Finding::new(
                rules::EIGHT_THREE,
                &word.place,
                "the 'syncer' section is DRBD 8.3 syntax".to_owned(),
            )
            .help("run 'drbdadm dump' to see where its options belong now".to_owned()),
        ),
        _ => {}
    }
}

fn is_curly(text: &str) -> bool {
    text.contains(['“', '”', '„', '‘', '’'])
}

fn curly(word: &Word, lint: &mut Lint<'_>) {
    if !word.quoted && is_curly(&word.text) {
        lint.add(
            Finding::new(
                rules::CURLY_QUOTES,
                &word.place,
                format!("typographic quotation mark in '{}'", word.text),
            )
            .help("use a straight double quote (\")".to_owned()),
        );
    }
}
