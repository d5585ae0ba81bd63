//! Every verb of the reference with every option it takes, on a real engine: each works, or is refused by a
//! sentence that names it. The table is what `drbdsetup xml-help` of 9.22 says.

use palisade_conf::options::{Canonical, Class, Kind, OptionSpec, find_in, table};

use super::lab::Lab;

const TABLE: &str = include_str!("../golden/drbdsetup-9.22-verbs.txt");
/// Options that drbd-utils 9.34 has besides.
const YOUNGER: &[(&str, &str)] = &[
    ("net-options", "tls"),
    ("net-options", "tls-keyring"),
    ("net-options", "tls-privkey"),
    ("net-options", "tls-certificate"),
    ("net-options", "rdma-ctrl-rcvbuf-size"),
    ("net-options", "rdma-ctrl-sndbuf-size"),
    ("peer-device-options", "resync-without-replication"),
    ("peer-device-options", "peer-tiebreaker"),
    ("new-minor", "block-size"),
    ("new-minor", "discard-granularity"),
    ("resource-options", "drbd8-api-compatibility"),
    ("suspend-io", "bdev-freeze"),
];
const CLASSES: &[Class] = &[Class::Net, Class::Attach, Class::Device, Class::PeerDevice, Class::Resource];

/// Values of an option: its default and another one.
fn values(spec: &OptionSpec) -> Vec<String> {
    let default = spec.default().to_string();
    let other = match &spec.kind {
        Kind::Bool { .. } => if default == "yes" { "no" } else { "yes" }.to_owned(),
        Kind::Text { .. } => "sha1".to_owned(),
        _ => match spec.default() {
            Canonical::Number(n) => [n + 1, n - n.min(1)]
                .into_iter()
                .map(|n| n.to_string())
                .find(|n| spec.validate(n).is_ok())
                .unwrap_or_else(|| default.clone()),
            _ => ["A", "io-error", "suspend-io", "pass_on", "consensus", "resource-only", "2", "majority"]
                .into_iter()
                .find(|w| spec.validate(w).is_ok_and(|v| v != spec.default()))
                .map_or_else(|| default.clone(), str::to_owned),
        },
    };
    let mut out = vec![other];
    if !default.is_empty() {
        out.push(default);
    }
    out
}

/// The words of a verb that stand for what exists in this test.
fn words(verb: &str, arguments: &[&str], disk: &str) -> String {
    let words = arguments.iter().map(|a| match *a {
        "resource" if verb == "new-resource" => "r9",
        "resource" | "resourceall" => "r0",
        "peer_node_id" if verb == "new-peer" => "5",
        "peer_node_id" => "1",
        "minor" if verb == "new-minor" => "7",
        "minor" => "0",
        "volume" if verb == "new-minor" => "7",
        "volume" | "node_id" => "0",
        "lower_dev" | "meta_data_dev" => disk,
        "meta_data_index" => "internal",
        "local-addr" => "ipv4:10.77.0.1:7799",
        "remote-addr" => "ipv4:10.77.0.2:7799",
        // What follows counts on the name.
        "new_name" => "r0",
        other => panic!("{verb}: {other}"),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// What must not be done in the middle of the test, or ends it.
const LAST: &[&str] = &["del-peer", "detach", "del-minor", "down", "del-resource"];

#[test]
fn every_option_of_every_verb_works_or_is_refused_by_name() {
    let node = "vm1";
    let lab = Lab::new(vec![node.to_owned()], 8 << 20, false);
    let conf = super::recording::Recording::open("01-connect").file("drbd.conf").unwrap().to_owned();
    lab.configure(node, &conf);
    for line in ["drbdadm create-md --force r0", "drbdadm up r0"] {
        assert_eq!(lab.run(node, line).1, 0, "{line}");
    }
    let disk = lab.home(node).join("d0").display().to_string();
    let mut rows: Vec<(String, Vec<String>, Vec<String>)> = TABLE
        .lines()
        .map(|row| {
            let mut columns =
                row.split('|').map(|c| c.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
            let verb = columns.next().unwrap().concat();
            let mut arguments = columns.next().unwrap();
            if arguments.iter().any(|a| a == "all") {
                arguments = vec!["resource".to_owned()];
            }
            let options = columns.next().unwrap();
            let mut options: Vec<String> =
                options.iter().map(|o| o.split(':').next().unwrap().to_owned()).collect();
            options.extend(YOUNGER.iter().filter(|(v, _)| *v == verb).map(|(_, o)| (*o).to_owned()));
            (verb, arguments, options)
        })
        .collect();
    rows.sort_by_key(|(verb, ..)| LAST.iter().position(|l| l == verb).map_or(0, |at| at + 1));
    let mut wrong = Vec::new();
    let mut count = 0;
    for (verb, arguments, options) in &rows {
        let arguments: Vec<&str> = match verb.as_str() {
            "udev" => vec!["minor"],
            "peer-role" => vec!["resource", "peer_node_id"],
            _ => arguments.iter().map(String::as_str).collect(),
        };
        let call = format!("drbdsetup {verb} {}", words(verb, &arguments, &disk));
        let mut lines = vec![(String::new(), call.clone())];
        for option in options.iter().filter(|o| *o != "set-defaults") {
            let spec = CLASSES
                .iter()
                .filter(|c| c.commands().contains(&verb.as_str()))
                .find_map(|c| find_in(*c, option));
            let given = match spec {
                Some(spec) => values(spec),
                None if option.ends_with("timeout") => vec!["1".to_owned()],
                None if option.starts_with("al-stripe") => vec!["4".to_owned()],
                None if ["size", "start", "stop"].contains(&option.as_str()) => vec!["8192s".to_owned()],
                None if option == "sync-from-peer-node-id" => vec!["1".to_owned()],
                None if option == "color" => ["never", "auto", "always"].map(str::to_owned).to_vec(),
                None => vec!["yes".to_owned(), "no".to_owned()],
            };
            let value = |v: &String| {
                let secret = if option == "cram-hmac-alg" { " --shared-secret=x" } else { "" };
                (option.clone(), format!("{call} --{option}={v}{secret}"))
            };
            lines.extend(given.iter().map(value));
        }
        for (option, mut line) in lines {
            count += 1;
            if verb == "events2" {
                line.push_str(" --now");
            }
            // The peer never comes.
            if verb.starts_with("wait-") {
                line.push_str(" --wfc-timeout=1 --degr-wfc-timeout=1 --outdated-wfc-timeout=1");
            }
            let (output, code) = lab.run(node, &line);
            let text = output.join("\n");
            let refused_by_name = code == 20 && (text.contains(verb.as_str()) || text.contains(&option))
                || code == 10 && !option.is_empty() && text.contains(&option)
                || [1, 5, 10, 11, 16, 17].contains(&code)
                    && (text.contains("Failure: (") || text.contains("failed: (-"));
            let unknown = text.contains("unrecognized option") || text.contains("Unknown command");
            if unknown || code != 0 && !refused_by_name && !(verb.starts_with("wait-") && code == 5) {
                wrong.push(format!("{line}\n  = {code} {text}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} of {count}\n{}", wrong.len(), wrong.join("\n"));
    assert!(count > 300, "{count}");
}

/// A resource with these options, each in the section of its class.
fn configuration(options: &[(Class, &str, String)]) -> String {
    let section = |classes: &[Class]| -> String {
        let own = options.iter().filter(|(class, ..)| classes.contains(class));
        own.map(|(_, name, value)| format!("{name} \"{value}\"; ")).collect()
    };
    format!(
        "resource r0 {{ options {{ {} }} net {{ {} }} disk {{ {} }}
           device minor 0; disk /dev/mapper/d0; meta-disk internal;
           on vm1 {{ node-id 0; address 10.77.0.1:7789; }} on vm2 {{ node-id 1; address 10.77.0.2:7789; }} }}",
        section(&[Class::Resource]),
        section(&[Class::Net]),
        section(&[Class::Attach, Class::Device, Class::PeerDevice]),
    )
}

/// A valid value other than the default; `None` for what `drbd.conf` cannot set on a lone resource.
fn unusual(spec: &OptionSpec) -> Option<String> {
    let value = match (spec.name, &spec.kind) {
        ("_name" | "diskless" | "bitmap" | "peer-tiebreaker" | "resync-after", _) => return None,
        ("transport", _) => "lb-tcp".to_owned(),
        ("cpu-mask", _) => "1".to_owned(),
        ("size", _) => "4M".to_owned(),
        ("block-size" | "discard-granularity", _) => "4096".to_owned(),
        (_, Kind::Enum { words, default }) => (*words.iter().find(|word| *word != default)?).to_owned(),
        _ => values(spec).swap_remove(0),
    };
    Some(value)
}

/// `adjust` sends each class of options with `--set-defaults`, which must not reset what it does not send.
#[test]
fn every_option_survives_the_adjustment_of_others() {
    let node = "vm1";
    let lab = Lab::new(vec![node.to_owned()], 8 << 20, false);
    let must = |line: &str| {
        let (output, code) = lab.run(node, line);
        assert_eq!(code, 0, "{line}: {output:?}");
        output
    };
    // Two of each class, because one of them may be the option under test.
    let others = [
        (Class::Net, "ko-count", "9"),
        (Class::Net, "max-buffers", "4000"),
        (Class::Attach, "al-extents", "911"),
        (Class::Attach, "disk-timeout", "3000"),
        (Class::PeerDevice, "c-min-rate", "999"),
        (Class::PeerDevice, "c-fill-target", "999"),
        (Class::Resource, "peer-ack-delay", "99"),
        (Class::Resource, "twopc-timeout", "99"),
    ];
    lab.configure(node, &configuration(&[]));
    let mut count = 0;
    for spec in table().iter().filter(|spec| CLASSES.contains(&spec.class)) {
        let Some(value) = unusual(spec) else { continue };
        let mut options = vec![(spec.class, spec.name, value)];
        if spec.name == "cram-hmac-alg" {
            options.push((Class::Net, "shared-secret", "secret".to_owned()));
        }
        // Without --show-defaults an option is listed only while it differs from its default.
        let shown = || {
            let mut lines = must("drbdsetup show r0");
            lines.retain(|line| line.split_whitespace().next() == Some(spec.name));
            lines
        };
        lab.configure(node, &configuration(&options));
        must("drbdadm create-md --force r0");
        must("drbdadm up r0");
        let before = shown();
        assert!(!before.is_empty() || spec.class == Class::Device, "{} was not applied", spec.name);
        let others = others.iter().filter(|(_, name, _)| *name != spec.name);
        options.extend(others.map(|(class, name, value)| (*class, *name, (*value).to_owned())));
        lab.configure(node, &configuration(&options));
        must("drbdadm adjust r0");
        assert_eq!(shown(), before, "{}", spec.name);
        assert_eq!(must("drbdadm --dry-run adjust r0"), [""; 0], "{}", spec.name);

        // And it returns to its default once it is removed from the file. Device options wait for a restart.
        lab.configure(node, &configuration(&[]));
        must("drbdadm adjust r0");
        let stays = spec.class == Class::Device || spec.name == "transport";
        assert!(stays || shown().is_empty(), "{} was not reset", spec.name);
        must("drbdadm down r0");
        count += 1;
    }
    assert!(count > 70, "{count}");
}
