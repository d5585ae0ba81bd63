//! The configuration's rules, and the example that is installed.

use palisade_pacemaker::Environment;

use super::*;

fn parse(text: &str) -> Result<Config, String> {
    Config::parse(text, Path::new("n.toml")).map_err(|error| error.to_string())
}

fn event(kind: Kind, resource: &str, recipients: &[&str]) -> Event {
    let env = Environment::from_vars([("DRBD_RESOURCE", resource)]);
    let mut event = Event::new(kind, "x", &env, "alpha");
    recipients.iter().for_each(|recipient| event.add_recipients(recipient));
    event
}

#[test]
fn errors_name_file_and_line() {
    for (text, error) in [
        ("[spool]\nevents-maxi = 3\n", "n.toml:2: unknown field `events-maxi`"),
        ("\n[spool]\nevents-max = 0\n", "n.toml:3: events-max is 0; it must be 1 to 100000."),
        ("[[sink]]\nname = \"a\"\n", "n.toml:1: The sink \"a\" needs a type"),
        ("[[sink]]\nname = \"a\"\ntype = \"pager\"\n", "n.toml:3: The sink \"a\" needs a type"),
        ("[[sink]]\ntype = \"syslog\"\n", "n.toml:1: A sink needs a name"),
        ("[[sink]]\nname = \"a b\"\ntype = \"syslog\"\n", "n.toml:2: A sink needs a name"),
        (
            "[[sink]]\nname=\"a\"\ntype=\"syslog\"\nurl=\"http://h\"\n",
            "n.toml:4: Key 'url' is not valid for a syslog sink.",
        ),
        (
            "[[sink]]\nname='a'\ntype='syslog'\n[[sink]]\ntype='syslog'\nname='a'\n",
            "n.toml:6: Sink name \"a\" is already in use",
        ),
        (
            "[[sink]]\nname='arguments'\ntype='syslog'\n",
            "n.toml:2: Sink name \"arguments\" is already in use",
        ),
        (
            "[[sink]]\nname='a'\ntype='syslog'\nevents=['splitbrain']\n",
            "n.toml:4: Unknown event \"splitbrain\"",
        ),
        ("[[sink]]\nname='a'\ntype='mail'\nto=['-x']\n", "n.toml:4: A mail sink needs valid recipients"),
        ("[[sink]]\nname='a'\ntype='command'\nargv=['sh']\n", "n.toml:4: A command sink needs argv"),
        ("[[sink]]\nname='a'\ntype='webhook'\nurl='ftp://h'\n", "n.toml:4: url must start with http://"),
        ("[[sink]]\nname='a'\ntype='webhook'\n", "n.toml:1: A webhook needs either url or url-file."),
        (
            "[[sink]]\nname='a'\ntype='webhook'\nurl='http://h'\ntoken-file='/t'\n",
            "n.toml:5: A bearer token requires HTTPS",
        ),
        ("[mail]\nuser='u'\n", "n.toml:2: user and password-file must be set together."),
        ("[mail]\nuser='u'\npassword-file='/p'\n", "n.toml:2: Password authentication requires TLS"),
        ("[mail]\nto=['a']\n", "n.toml:2: Key 'to' is not valid in [mail]"),
        ("[[sink]]\nname='a'\ntype='syslog'\ntimeout-s=0\n", "n.toml:4: timeout-s must be 1 to 300."),
        ("[[sink]]\nname='a'\ntype='syslog'\nfacility='x'\n", "n.toml:4: facility must be a syslog facility"),
        ("x = [", "n.toml:1: "),
    ] {
        let said = parse(text).unwrap_err();
        assert!(said.starts_with(error), "{text}\nwanted {error}\ngot    {said}");
    }
}

#[test]
fn filters_choose_the_sinks() {
    let config = parse(
        "[[sink]]\nname='all'\ntype='syslog'\n\
         [[sink]]\nname='sb'\ntype='syslog'\nevents=['split-brain']\n\
         [[sink]]\nname='r1'\ntype='syslog'\nresources=['r1']\n",
    )
    .unwrap();
    let names = |kind, resource, to: &[&str]| -> Vec<String> {
        config.sinks_for(&event(kind, resource, to)).into_iter().map(|sink| sink.name).collect()
    };
    assert_eq!(names(Kind::SplitBrain, "r0", &[]), ["all", "sb"]);
    assert_eq!(names(Kind::IoError, "r1", &[]), ["all", "r1"]);
    assert_eq!(names(Kind::IoError, "r0", &["root"]), ["all", ARGUMENT_SINK]);
    assert_eq!(names(Kind::Test, "", &[]), ["all", "sb", "r1"]);
}

#[test]
fn without_a_configuration_root_gets_mail_as_ever() {
    let config = Config::load(Path::new("/nonexistent/notify.toml")).unwrap();
    let to = |recipients: &[&str]| match config
        .sinks_for(&event(Kind::IoError, "r0", recipients))
        .remove(0)
        .target
    {
        Target::Mail { to, .. } => to,
        other => panic!("{other:?}"),
    };
    assert_eq!(to(&[]), ["root"]);
    assert_eq!(to(&["a", "b"]), ["a", "b"]);
}

/// Whatever line ends an editor writes, no sink becomes part of a comment.
#[test]
fn the_file_is_decoded_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify.toml");
    let text = "# who hears\n[[sink]]\nname='a'\ntype='syslog'\n";
    let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for form in
        [text.into(), text.replace('\n', "\r\n").into_bytes(), format!("\u{feff}{text}").into(), utf16]
    {
        std::fs::write(&path, &form).unwrap();
        assert_eq!(Config::load(&path).unwrap().sinks.len(), 1, "{form:?}");
    }
    std::fs::write(&path, text.replace('\n', "\r")).unwrap();
    let error = Config::load(&path).unwrap_err().to_string();
    assert!(error.contains("notify.toml") && error.contains("carriage return"), "{error}");
    std::fs::write(&path, b"# caf\xe9\n").unwrap();
    let error = Config::load(&path).unwrap_err().to_string();
    assert!(error.contains("invalid UTF-8 (line 1)"), "{error}");
}

#[test]
fn a_mail_sink_inherits_from_the_mail_section() {
    let text = "[mail]\ntransport='smtp'\nserver='relay'\nport=25\n\
                [[sink]]\nname='a'\ntype='mail'\nto=['x@y.z']\nport=2525\n";
    let config = parse(text).unwrap();
    let Target::Mail { mail, .. } = &config.sinks[0].target else { panic!() };
    assert_eq!(
        (mail.server.as_deref(), mail.port, mail.transport),
        (Some("relay"), Some(2525), Transport::Smtp)
    );
}

#[test]
fn the_installed_example_is_valid_as_it_is_and_with_every_line_switched_on() {
    let example = include_str!("../../../packaging/notify.toml");
    assert!(parse(example).unwrap().sinks.is_empty(), "the example must not send anything by itself");
    let on: String = example
        .lines()
        .map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line))
        .fold(String::new(), |text, line| text + line + "\n");
    let config = parse(&on).unwrap();
    let types: BTreeSet<&str> = config.sinks.iter().map(Sink::type_name).collect();
    assert_eq!(types.len(), KEYS_OF.len(), "{types:?}");
    for key in KEYS_OF.iter().flat_map(|(_, keys)| *keys).chain(&KEYS_OF_ALL) {
        assert!(on.contains(&format!("\n{key} =")), "the example does not show {key}");
    }
}
