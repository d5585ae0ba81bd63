//! What is said about wrong statements: the words and the place the reference uses (recorded with its
//! release 9.22; spec/drbd-conf.md §9), or ours where it says nothing useful.

use palisade_conf::{Config, Error, FileSource, HostIdentity, MemorySource, ModuleVersion, Source};

const A: &str = "on alpha { node-id 0; address 198.51.100.11:7001; }";
const B: &str = "on beta { node-id 1; address 198.51.100.12:7001; }";
const D: &str = "device minor 1; disk /dev/vg/x; meta-disk internal;";

fn load(text: &str) -> Result<Config, Error> {
    Config::load("c", &MemorySource::new().with("c", text))
}

fn message(text: &str) -> String {
    match load(text) {
        Err(error) => error.to_string(),
        Ok(config) => match config.check(&HostIdentity::from("alpha")) {
            Err(error) => error.to_string(),
            Ok(()) => "accepted".to_owned(),
        },
    }
}

/// `(body of resource x, message)`; `@` stands for a complete two-host resource.
const BODIES: &[(&str, &str)] = &[
    (
        "@ volume 0 { foo; }",
        "c:1: Parse error: 'device | disk | meta-disk | flex-meta-disk | }' expected,\n\tbut got 'foo'",
    ),
    ("@ connection { foo; }", "c:1: Parse error: 'host | net | skip | }' expected,\n\tbut got 'foo'"),
    ("@ connection { path { foo; } }", "c:1: Parse error: 'host | }' expected,\n\tbut got 'foo'"),
    ("@ connection { host alpha foo; }", "c:1: Parse error: 'address | port | ;' expected,\n\tbut got 'foo'"),
    ("@ connection { host alpha via foo; }", "c:1: Parse error: 'TK_PROXY' expected,\n\tbut got 'foo'"),
    ("@ connection { host alpha via proxy foo; }", "c:1: Parse error: 'TK_ON' expected,\n\tbut got 'foo'"),
    (
        "@ connection { host alpha; host beta; volume 0 { foo; } }",
        "c:1: Parse error: 'TK_DISK' expected,\n\tbut got 'foo'",
    ),
    (
        "@ connection { host alpha; host beta; net { } net { } }",
        "c:1: only one 'net' section per connection allowed",
    ),
    (
        "@ connection { host alpha port 70000; host beta; }",
        "c:1: port 70000 => 70000 out of range [1..65535].",
    ),
    (
        "@ connection { path { host alpha; host beta; host alpha; } }",
        "c:1: only two 'host' keywords per path allowed",
    ),
    (
        "@ connection { host alpha address 198.51.100.11:4 foo; }",
        "c:1: Parse error: 'via | ; ' expected,\n\tbut got 'foo'",
    ),
    ("@ connection { host alpha port 4 foo; }", "c:1: Parse error: 'via | ; ' expected,\n\tbut got 'foo'"),
    (
        "on internal { node-id 0; address 198.51.100.11:7001; } on protocol { node-id 1; address 198.51.100.12:7001; }",
        "accepted",
    ),
    (
        "volume 0 { device minor 1; } device minor 2; disk /a; foo",
        "c:1: mixing explicit and implicit volumes is not allowed\nc:1: mixing explicit and implicit volumes is not allowed\n\
         c:1: Parse error: 'protocol | on | disk | net | syncer | startup | handlers | connection | ignore-on | \
         stacked-on-top-of | skip' expected,\n\tbut got 'foo'",
    ),
    ("@ connection connection { }", "c:1: Parse error: '{' expected,\n\tbut got 'connection'"),
    ("@ connection 5 { }", "c:1: Parse error: '{' expected,\n\tbut got '5'"),
    (
        "@ connection { } foo",
        "c:1: connection without a single path (maybe empty?) not allowed\n\
         c:1: Parse error: 'protocol | on | disk | net | syncer | startup | handlers | connection | ignore-on | \
         stacked-on-top-of | skip' expected,\n\tbut got 'foo'",
    ),
    (
        "@ device device;",
        "c:1: conflicting use of device statement 'x:device' ...\nc:1: device statement 'x:device' first used here.",
    ),
    ("@ disk /dev/vg/y; meta-disk /dev/vg/m; flexible-meta-disk internal;", "accepted"),
    (
        "on alpha { disk /dev/a; disk 5; }",
        "c:1: conflicting use of disk statement 'x:alpha:disk' ...\nc:1: disk statement 'x:alpha:disk' first used here.",
    ),
    (
        "on alpha { address 198.51.100.11:70000; foo }",
        "c:1: port 70000 => 70000 out of range [1..65535].\nc:1: port 70000 => 70000 out of range [1..65535].\n\
         c:1: Parse error: 'disk | device | address | meta-disk | flexible-meta-disk | node-id | skip' expected,\n\
         \tbut got 'foo'",
    ),
    (
        "@ connection { host alpha address 198.51.100.11:70000; host beta; }",
        "c:1: port 70000 => 70000 out of range [1..65535].",
    ),
    ("@ connection-mesh { foo; }", "c:1: Parse error: 'hosts | net | }' expected,\n\tbut got 'foo'"),
    ("@ connection-mesh { net { } net { } }", "c:1: only one 'net' section allowed"),
    ("@ connection-mesh { hosts ; }", "c:1: Parse error: 'TK_STRING' expected,\n\tbut got ';'"),
    ("@ connection-mesh { hosts alpha { } }", "c:1: Parse error: 'TK_STRING | ';'' expected,\n\tbut got '{'"),
    (
        "stacked-on-top-of foo { bar; }",
        "c:1: Parse error: 'device | address | proxy | volume | node-id' expected,\n\tbut got 'bar'",
    ),
    ("on { }", "c:1: Parse error: 'TK_STRING' expected,\n\tbut got '{'"),
    ("on alpha disk { }", "c:1: Parse error: 'TK_STRING | '{'' expected,\n\tbut got 'disk'"),
    ("floating 1.2.3.4;", "c:1: Parse error: ':' expected,\n\tbut got ';'"),
    ("floating 1.2.3.4:1 foo", "c:1: Parse error: '{ | ;' expected,\n\tbut got 'foo'"),
    ("floating ipv6 [foo]:1;", "c:1: Parse error: 'TK_IPADDR6' expected,\n\tbut got 'foo'"),
    ("device /dev/drbd1 foo;", "c:1: Parse error: 'minor | ;' expected,\n\tbut got 'foo'"),
    ("meta-disk /dev/a foo;", "c:1: Parse error: '[ | ;' expected,\n\tbut got 'foo'"),
    ("proxy { foo; }", "c:1: expected \"{\" after \"proxy\" keyword"),
    ("proxy { plugin { foo } }", "c:1: Missing \";\" before  \"}\""),
    ("on alpha { proxy on foo { bar; } }", "c:1: Parse error: 'inside | outside' expected,\n\tbut got 'bar'"),
    ("handlers foo;", "c:1: Parse error: '{' expected,\n\tbut got 'foo'"),
    ("on alpha { node-id 1 }", "c:1: Parse error: ';' expected,\n\tbut got '}'"),
    ("@ syncer { foo 1; }", "c:1: Parse error: 'a syncer option keyword' expected,\n\tbut got 'foo'"),
    (
        "@ options { quorum 33; }",
        "c:1: Parse error: while parsing value ('33')\nfor quorum. Value is too big.",
    ),
    (
        "@ startup { wfc-timeout -1; }",
        "c:1: Parse error: while parsing value ('-1')\nfor wfc-timeout. Value is too big.",
    ),
    (
        "@ proxy { memlimit foo; }",
        "c:1: Parse error: while parsing value ('foo')\nfor memlimit. Value is not a number.",
    ),
    ("@ disk { al-extents 1; }", "accepted"),
    // The reference stores `yes` and fails when it uses the value.
    ("@ net { timeout; }", "c:1: Parse error: while parsing value ('')\nfor timeout. Value is not a number."),
    (
        "@ net { discard-my-data; }",
        "c:1: Parse error: 'an option keyword' expected,\n\tbut got 'discard-my-data'",
    ),
    (
        "@ on gamma { node-id 1; address 1.2.3.4:5; }",
        "c:1: conflicting use of node-id 'x:1' ...\nc:1: node-id 'x:1' first used here.",
    ),
    (
        "@ device minor 3;",
        "c:1: conflicting use of device statement 'x:device' ...\nc:1: device statement 'x:device' first used here.",
    ),
    ("volume 1 { device minor 1; } disk /dev/a;", "c:1: mixing explicit and implicit volumes is not allowed"),
    (
        "device minor 1; disk /dev/a; on alpha { address 1.1.1.1:1; }",
        "c:1: in resource x, on alpha { ... }: 'node-id' keyword missing.",
    ),
    (
        "device minor 1; on alpha { address 1.1.1.1:1; } on beta { address 1.1.1.1:2; }",
        "BAD LUCK, equal hashes",
    ),
    (
        "@ connection { host alpha; host alpha; }",
        "c:1: in resource x ipv4:198.51.100.11:7001 is used for both endpoints",
    ),
    (
        "@ connection { host gamma address 1.2.3.4:5; host beta; }",
        "c:1: in resource x a hostname (\"gamma\") is given\nwith a \"host\" keyword, has no \"address\" keyword, and no matching\nhost section (\"on\" keyword)",
    ),
    (
        "@ connection { host alpha; host beta; volume 7 { } }",
        "c:1: Resource x: There is a reference to a volume 7 that is not known in this resource on host alpha\nc:1: Resource x: There is a reference to a volume 7 that is not known in this resource on host beta",
    ),
    (
        "on alpha { node-id 0; } on beta { node-id 1; } connection-mesh { hosts alpha beta; }",
        "\"connection-mesh\" (for \"x\") with a host (\"alpha\") that has no \"address\" defined\n\"connection-mesh\" (for \"x\") with a host (\"beta\") that has no \"address\" defined",
    ),
    // The reference crashes.
    (
        "@ connection { address 1.2.3.4:1; address 198.51.100.12:7001; }",
        "c:1: in resource x the endpoint address ipv4:1.2.3.4:1 does not match any host section; specify the host with a \"host\" keyword or correct the address",
    ),
];

#[test]
fn resource_bodies() {
    let mut wrong = Vec::new();
    for (body, expected) in BODIES {
        let text = format!("resource x {{ {} }}", body.replace('@', &format!("{D} {A} {B}")));
        let got = message(&text);
        if got != *expected {
            wrong.push(format!("{body}\n  got  {got:?}\n  want {expected:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn files() {
    for (text, expected) in [
        ("resource", "c:1: Parse error: 'TK_STRING' expected,\n\tbut got ''"),
        ("resource x\n", "c:2: Parse error: '{' expected,\n\tbut got ''"),
        ("resource on { }", "c:1: Parse error: 'TK_STRING' expected,\n\tbut got 'on'"),
        ("resource \"\" { }", "Resource name is empty."),
        (
            "common { } common { }",
            "c:1: conflicting use of resource section 'common' ...\nc:1: resource section 'common' first used here.",
        ),
        ("skip ;", "c:1: reached eof while parsing this skip block."),
        ("common { template-file t; }", "c:1: Failed to open template file 't'."),
        ("include c;", "accepted"),
        ("include d;", "c:1: Failed to open include file 'd'."),
        ("include \"d*\";", "accepted"),
        (
            "require-drbd-module-version-lt 9.0.0;",
            "c:1: Validation error: drbd-module-version 9.3.0 < 9.0.0 not true",
        ),
        ("resource x {", "accepted"),
        ("resource \"caf\u{e9}\" { }", "accepted"),
        ("\u{feff}global { }", "accepted"),
    ] {
        assert_eq!(message(text), expected, "{text}");
    }
    let error =
        Config::load("c", &MemorySource::new().with("c", b"resource \"\xff\" { }".to_vec())).unwrap_err();
    assert_eq!(
        error.to_string(),
        "Cannot read configuration file 'c': invalid UTF-8 (line 1); save the file as UTF-8."
    );
    assert_eq!(load("resource \"\" { }").unwrap_err().exit_code(), 1);
    assert_eq!(load("x").unwrap_err().exit_code(), 10);
    let missing = Config::load("absent", &MemorySource::new()).unwrap_err();
    assert_eq!((missing.to_string().as_str(), missing.exit_code()), ("Can not open 'absent'.", 20));
    let folder = Config::load(env!("CARGO_MANIFEST_DIR"), &FileSource).unwrap_err();
    assert_eq!(folder.exit_code(), 20);
    assert!(folder.to_string().starts_with("Cannot parse directory '"));
}

#[test]
fn include_loops_and_chains_end() {
    let loops = MemorySource::new().with("a", "include b;").with("b", "include a; include b;");
    assert!(Config::load("a", &loops).is_ok());
    let mut chain = MemorySource::new();
    for index in 0..200 {
        chain = chain.with(&format!("f{index}"), format!("include f{};", index + 1));
    }
    let error = Config::load("f0", &chain).unwrap_err();
    assert!(error.to_string().contains("nested more than 64 levels deep"), "{error}");
    assert!(chain.read("f3").is_ok());
}

/// Sizes that would hurt are refused, and soon.
#[test]
fn enormous_input_is_refused() {
    let cpu_time = || nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap();
    let started = cpu_time();
    let many = |piece: &str, count: usize| format!("resource x {{ {D} {A} {B} {} }}", piece.repeat(count));
    for text in [
        many(&format!("net {{ {} }}", "timeout 5; ".repeat(300_000)), 1),
        many("connection-mesh { hosts alpha beta; } ", 50_000),
        many("connection { host alpha; host beta; } ", 50_000),
        many(&"skip { ".repeat(500_000), 1),
        format!(
            "resource x {{ {} {A} {B} }}",
            (0..50_000).fold(String::new(), |t, n| t + &format!("volume {n} {{ device minor {n}; }} "))
        ),
        format!("resource x {{ on {} {{ }} }}", "a ".repeat(500_000)),
        "[".repeat(2_000_000),
        "global { }".repeat(100_000),
        "#".repeat(5 << 20),
    ] {
        assert!(load(&text).is_err());
    }
    let used = cpu_time() - started;
    assert!(used.tv_sec() < 10, "{used}");
}

#[test]
fn secrets_stay_out_of_debug_output() {
    let long = "s3cret".repeat(40);
    for text in [
        format!("resource x {{ {D} {A} {B} net {{ shared-secret s3cret; }} }}"),
        "resource x { net { shared-secret s3cret; } connection { } }".to_owned(),
        format!("resource x {{ net {{ shared-secret \"{long}\"; }} }}"),
        format!("resource x {{ net {{ shared-secret \"{long}{long}\"; }} }}"),
        "resource x { net { shared-secret my s3cret; } }".to_owned(),
        "resource x { net { shared-secret \"s3cret; } }".to_owned(),
        format!(
            "common {{ net {{ shared-secret s3cretA; }} }} resource x {{ {D} {A} {B} connection-mesh {{ hosts alpha beta; net {{ shared-secret s3cretB; }} }} }}"
        ),
    ] {
        let loaded = load(&text);
        let checked = loaded.as_ref().map(|config| config.check(&HostIdentity::from("alpha")));
        assert!(!format!("{loaded:?} {checked:?}").contains("s3cret"), "{text}");
    }
}

#[test]
fn suggestions_for_unknown_words() {
    let error = load("resource x { net { ping-timeuot 5; } }").unwrap_err();
    assert_eq!(error.problems()[0].suggestion().map(|spec| spec.name), Some("ping-timeout"));
    assert_eq!(ModuleVersion(9, 2, 1).to_string(), "9.2.1");
}

/// The reference crashes here, because the list of options does not fit its message.
#[test]
fn two_semicolons_are_a_parse_error() {
    for text in ["options { on-no-data-accessible suspend-io;; }", "net { timeout 6;; }", "handlers { ;; }"] {
        let error = load(&format!("resource x {{ {text} {D} {A} {B} }}")).unwrap_err();
        assert_eq!(error.exit_code(), 10);
        assert!(error.to_string().starts_with("c:1: Parse error: '"), "{error}");
        assert!(error.to_string().ends_with("' expected,\n\tbut got ';'"), "{error}");
    }
}

#[test]
fn templates_that_name_themselves_end() {
    let source = MemorySource::new().with("c", "common { template-file c; }");
    let error = Config::load("c", &source).unwrap_err();
    assert!(error.to_string().contains("nested more than 64 levels deep"), "{error}");
    // Each is named twice by the one before it: 2^40 files.
    let mut twice = MemorySource::new();
    for index in 0..40 {
        let next = format!("template-file t{};", index + 1);
        twice = twice.with(&format!("t{index}"), format!("common {{ {next} {next} }}"));
    }
    let error = Config::load("t0", &twice.with("t40", "common { }")).unwrap_err();
    assert!(error.to_string().contains("more than 16384 included files and templates"), "{error}");
}

/// The reference says no more than "BAD LUCK, equal hashes" here.
#[test]
fn one_address_for_both_hosts_is_named() {
    let text = message(&format!(
        "resource x {{ {D} on alpha {{ address 198.51.100.11:7001; }} on beta {{ address 198.51.100.11:7001; }} }}"
    ));
    assert!(text.contains("198.51.100.11:7001 is used for both endpoints"), "{text}");
}

/// Only descriptions of running resources have `_peer_node_id`, and connections without a path.
#[test]
fn a_connection_needs_a_path_also_with_words_of_running_resources() {
    let text = message(&format!("resource x {{ {D} {A} {B} connection {{ _peer_node_id 1; }} }}"));
    assert!(text.ends_with("connection without a single path (maybe empty?) not allowed"), "{text}");
    assert!(Config::parse_running("resource x { connection { _peer_node_id 1; } }").is_ok());
}

/// The expanded dump of a stacked volume with options has such a section, and has to load again.
#[test]
fn stacked_sections_take_the_disk_section_of_their_dump() {
    let text = message(&format!(
        "resource low {{ {D} {A} {B} }} resource x {{ stacked-on-top-of low {{ device minor 9; \
         disk {{ c-max-rate 1M; }} address 198.51.100.13:7001; node-id 4; }} \
         on gamma {{ node-id 5; device minor 9; disk /dev/q; address 198.51.100.14:7001; }} }}"
    ));
    assert_eq!(text, "accepted");
}

/// An expanded dump leaves empty meshes out, so they must not change which hosts are connected.
#[test]
fn a_mesh_of_nobody_counts_as_none() {
    for mesh in ["", "connection-mesh { }", "connection-mesh { hosts alpha; }"] {
        let config = load(&format!("resource x {{ {D} {A} {B} {mesh} }}")).unwrap();
        let view = config.resource("x").unwrap().view("alpha").unwrap();
        assert_eq!(view.peers.len(), 1, "{mesh}");
    }
}

/// With a byte order mark, and with CR LF.
#[test]
fn a_configuration_loads_in_every_form() {
    let text = format!("# ä\nresource x {{\n {D}\n {A}\n {B}\n}}\ninclude \"more\";\n");
    let more =
        format!("resource y {{ {D} {A} {B} }}\n").replace("minor 1", "minor 2").replace(":7001", ":7002");
    let more = more.replace("/dev/vg/x", "/dev/vg/y");
    let utf16 = |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    let forms = |text: &str| -> [Vec<u8>; 4] {
        [
            text.into(),
            format!("\u{feff}{text}").into(),
            text.replace('\n', "\r\n").into(),
            utf16(&format!("\u{feff}{text}")),
        ]
    };
    for (text, more) in forms(&text).into_iter().zip(forms(&more)) {
        let config = Config::load("c", &MemorySource::new().with("c", text).with("more", more));
        let names: Vec<String> = config.unwrap().resources().iter().map(|r| r.name.to_string()).collect();
        assert_eq!(names, ["x", "y"]);
    }
    for (form, cause) in [
        (text.replace('\n', "\r").into_bytes(), "carriage return without a line feed (line 1)"),
        (utf16(&text), "UTF-16 without a byte order mark (line 1)"),
        (b"\n# M\xfcller\n".into(), "invalid UTF-8 (line 2)"),
    ] {
        let source = MemorySource::new().with("c", "include \"more\";").with("more", form);
        let error = Config::load("c", &source).unwrap_err().to_string();
        assert!(
            error.starts_with("Cannot read configuration file 'more': ") && error.contains(cause),
            "{error}"
        );
        let report = palisade_conf::lint::lint("c", &source, &palisade_conf::lint::NoFacts);
        assert!(report.findings.iter().any(|found| found.message.contains(cause)), "{cause}");
    }
    let damaged = Config::load("c", &MemorySource::new().with("c", b"\xff\xfea".as_slice())).unwrap_err();
    assert_eq!(
        (damaged.to_string().as_str(), damaged.exit_code()),
        ("Cannot read configuration file 'c': invalid UTF-16LE (line 1); save the file as UTF-8.", 20)
    );
}

/// What is wrong in files about other resources is a remark.
#[test]
fn a_command_on_one_resource_needs_its_files_alone() {
    let options = palisade_conf::LoadOptions::default();
    let load = |broken: &str| {
        let source = MemorySource::new()
            .with("c", "global { usage-count no; }\ninclude \"*.res\";\n")
            .with("a.res", broken)
            .with("x.res", format!("resource x {{ {D} {A} {B} }}"));
        Config::load_for(&["x"], "c", &source, &options)
    };
    for broken in [
        "resource a {\n on alpha {\n",
        "resource a { on alpha { node-id 0; }\n foo; }",
        "resource a { device minor 7; on alpha { address 198.51.100.11:7009; } on beta { node-id 1; } }",
        "\" unterminated",
    ] {
        let config = load(broken).unwrap();
        let notices: String = config.notices.iter().map(ToString::to_string).collect();
        assert!(
            notices.contains("a.res:") && notices.contains("a.res because this command applies to other"),
            "{broken}: {notices}"
        );
    }
    for needed in ["common { net {", "resource x { foo", "resource a {\n include \"b\""] {
        assert!(load(needed).unwrap_err().to_string().starts_with("a.res:"), "{needed}");
    }
    let twice = load(&format!("resource a {{ {D} {A} {B} }}")).unwrap_err().to_string();
    assert!(twice.starts_with("x.res:"), "who comes second is the one in question: {twice}");
}

#[test]
fn an_undecodable_file_stops_only_the_resources_that_it_may_concern() {
    let load = |bytes: &[u8]| {
        let source = MemorySource::new()
            .with("c", "include \"*.res\";\n")
            .with("a.res", bytes)
            .with("x.res", format!("resource x {{ {D} {A} {B} }}"));
        Config::load_for(&["x"], "c", &source, &palisade_conf::LoadOptions::default())
    };
    let notices: String =
        load(b"# M\xfcller\nresource a { }").unwrap().notices.iter().map(ToString::to_string).collect();
    assert!(notices.contains("'a.res': invalid UTF-8 (line 1)"), "{notices}");
    for needed in [&b"# M\xfcller\ncommon { }"[..], b"# a\rcommon { }", b"c\0o\0m\0m\0o\0n\0"] {
        assert!(load(needed).unwrap_err().to_string().contains("'a.res'"), "{needed:?}");
    }
}
