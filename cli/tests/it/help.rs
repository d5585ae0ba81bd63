//! Help, manual pages and completions name what the tools accept, and nothing else: a word that a tool takes
//! is in all of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

const PALISADE: &str = env!("CARGO_BIN_EXE_palisade");

fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap() + &String::from_utf8_lossy(&output.stderr)
}

fn generated() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for what in ["man", "bash", "zsh", "fish"] {
        run(PALISADE, &["generate", what, folder.path().join(what).to_str().unwrap()]);
    }
    folder
}

/// Commands of a tool, out of its own help.
fn verbs(tool: &str) -> BTreeSet<String> {
    let mut help = run(PALISADE, &[tool, "help"]);
    if tool == "drbdadm" {
        help =
            help.split("COMMANDS:").nth(1).unwrap().to_owned() + &run(PALISADE, &[tool, "hidden-commands"]);
        let columns = help.lines().filter(|line| line.starts_with(' '));
        return columns.flat_map(str::split_whitespace).map(str::to_owned).collect();
    }
    let listed = help.lines().filter(|line| line.starts_with("  ") && !line.contains("v0"));
    let mut all: BTreeSet<String> =
        listed.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect();
    if tool == "drbdmeta" {
        // Not in the usage text of the reference either.
        all.extend(["set-gi", "read-dev-uuid", "write-dev-uuid"].map(str::to_owned));
    }
    all
}

/// Options in a help text of one command, behind the general ones.
fn options(help: &str) -> BTreeSet<String> {
    let own = match help.split_once("GENERAL OPTIONS:") {
        Some((_, rest)) => rest.split_once("OPTIONS FOR").map_or("", |(_, own)| own),
        None => help,
    };
    let words = own.split(|c: char| c.is_whitespace() || matches!(c, '[' | ']' | '=' | ','));
    words.filter(|word| word.starts_with("--")).map(str::to_owned).collect()
}

/// What bash offers for a line.
fn bash(folder: &Path, tool: &str, words: &[&str]) -> BTreeSet<String> {
    let programs = Path::new(PALISADE).parent().unwrap().display();
    let script = format!(
        "PATH={programs}:$PATH; source {}/bash/{tool}; COMP_WORDS=({tool} {}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); \
         fn=$(complete -p {tool} | sed 's/.*-F \\([^ ]*\\).*/\\1/'); \
         \"$fn\" {tool} \"${{COMP_WORDS[COMP_CWORD]}}\" \"${{COMP_WORDS[COMP_CWORD-1]}}\"; \
         printf '%s\\n' \"${{COMPREPLY[@]}}\"",
        folder.display(),
        words.iter().map(|word| format!("'{word}'")).collect::<Vec<_>>().join(" ")
    );
    run("bash", &["-c", &script]).lines().map(str::to_owned).collect()
}

#[test]
fn every_command_is_in_help_manual_and_completions() {
    let folder = generated();
    for tool in ["drbdadm", "drbdsetup", "drbdmeta"] {
        let verbs = verbs(tool);
        assert!(verbs.len() > 15, "{tool}: {verbs:?}");
        let page = fs::read_to_string(folder.path().join(format!("man/man8/{tool}.8"))).unwrap();
        let in_page: BTreeSet<String> = page
            .lines()
            .filter_map(|line| line.strip_prefix(".SS "))
            .map(|name| name.replace('\\', ""))
            .collect();
        assert_eq!(in_page, verbs, "{tool}.8");
        let offered = bash(folder.path(), tool, &[""]);
        let offered: BTreeSet<String> = offered
            .into_iter()
            .filter(|word| !word.starts_with('-') && !word.starts_with(['<', '[']))
            .collect();
        assert_eq!(offered.difference(&verbs).filter(|w| *w != "all").count(), 0, "{tool}: {offered:?}");
        assert_eq!(verbs.difference(&offered).count(), 0, "{tool} in bash");
        for (shell, file) in [("zsh", format!("_{tool}")), ("fish", format!("{tool}.fish"))] {
            let text = fs::read_to_string(folder.path().join(shell).join(file)).unwrap();
            for verb in &verbs {
                assert!(text.contains(verb.as_str()), "{verb} in {shell}");
            }
        }
    }
}

#[test]
fn every_option_of_every_command_is_in_help_manual_and_completions() {
    let folder = generated();
    for tool in ["drbdadm", "drbdsetup", "drbdmeta"] {
        let page = fs::read_to_string(folder.path().join(format!("man/man8/{tool}.8"))).unwrap();
        let page = page.replace('\\', "");
        for verb in verbs(tool) {
            let help = options(&run(PALISADE, &[tool, &verb, "--help"]));
            let section = page.split(&format!(".SS {verb}\n")).nth(1).unwrap().split(".SS ").next().unwrap();
            let heads = section
                .lines()
                .filter_map(|line| line.strip_prefix("fB"))
                .filter(|line| line.starts_with("--"));
            let in_page = heads.flat_map(|line| line.trim_end_matches("fR").split(", "));
            let in_page: BTreeSet<String> =
                in_page.filter(|name| name.starts_with("--")).map(str::to_owned).collect();
            let offered: BTreeSet<String> = bash(folder.path(), tool, &[&verb, "--"])
                .into_iter()
                .filter(|word| word.starts_with("--") && word != "--help")
                .collect();
            for (what, listed) in [("manual", &in_page), ("bash", &offered)] {
                let missing: Vec<_> =
                    help.difference(listed).filter(|name| !is_general(tool, name)).collect();
                assert!(missing.is_empty(), "{tool} {verb}: not in {what}: {missing:?}");
                let wrong: Vec<_> = listed
                    .difference(&help)
                    .filter(|name| !is_alias(name) && !is_general(tool, name))
                    .collect();
                assert!(wrong.is_empty(), "{tool} {verb}: only in {what}: {wrong:?}");
            }
        }
    }
}

/// Options that stand in front of the section of commands.
fn is_general(tool: &str, name: &str) -> bool {
    let drbdmeta =
        ["--force", "--quiet", "--verbose", "--ignore-sanity-checks", "--tentative", "--var-lib-drbd"];
    // The name of a connection is set by drbdadm alone.
    name == "--_name" || (tool == "drbdmeta" && drbdmeta.contains(&name))
}

fn is_alias(name: &str) -> bool {
    ["--overwrite-data-of-peer", "--dry-run"].contains(&name)
}

/// What `drbdsetup xml-help` of drbd-utils 9.22 says about every command, without the summaries.
const XML_HELP: &str = include_str!("../golden/xml-help-9.22.txt");

/// Options that 9.34 has and 9.22 has not, and those whose range it changed.
const NEWER: &[(&str, &str)] = &[
    ("attach disk-options", "bitmap"),
    ("new-peer", "load-balance-paths"),
    ("new-peer net-options", "tls"),
    ("new-peer net-options", "tls-keyring"),
    ("new-peer net-options", "tls-privkey"),
    ("new-peer net-options", "tls-certificate"),
    ("new-peer net-options", "rdma-ctrl-rcvbuf-size"),
    ("new-peer net-options", "rdma-ctrl-sndbuf-size"),
    ("new-resource resource-options", "drbd8-api-compatibility"),
    ("peer-device-options", "resync-without-replication"),
    ("peer-device-options", "peer-tiebreaker"),
    ("suspend-io", "bdev-freeze"),
    ("new-minor", "block-size"),
    ("new-minor", "discard-granularity"),
    ("events2", "rcvbuf"),
];
/// The kernel takes buffers of 128 MiB since 9.2; 9.22 still describes 10 MiB.
const WIDER: &[&str] = &["sndbuf-size", "rcvbuf-size"];

/// The head of a description, and its options with what is said about each.
fn described(text: &str) -> (String, Vec<(&str, &str)>) {
    let mut pieces = text.split("\t<option name=\"");
    let head = pieces.next().unwrap().lines().filter(|line| !line.contains("<summary>"));
    let options = pieces.map(|piece| piece.split_once('"').unwrap());
    (head.collect(), options.map(|(name, rest)| (name, rest.trim_end_matches("</command>\n"))).collect())
}

/// What `xml-help` says where an engine serves all resources.
fn xml_help(engine: &str, verb: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let settings = folder.path().join("palisade.toml");
    fs::write(&settings, format!("engine = \"{engine}\"\n")).unwrap();
    let mut command = Command::new(PALISADE);
    let output =
        command.args(["drbdsetup", "xml-help", verb]).env("PALISADE_CONFIG", settings).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn xml_help_lists_what_the_engine_acts_on() {
    let names = |text: &str| -> BTreeSet<String> {
        described(text).1.into_iter().map(|(name, _)| name.to_owned()).collect()
    };
    for (verbs, missing) in [
        ("resource-options new-resource", ""),
        ("new-peer", "rdma-ctrl-rcvbuf-size rdma-ctrl-sndbuf-size"),
        ("disk-options attach", "disk-barrier"),
        ("new-minor", ""),
        ("peer-device-options wait-connect-resource status", ""),
    ] {
        for verb in verbs.split(' ') {
            let (bundled, kernel) = (xml_help("bundled", verb), xml_help("kernel", verb));
            let (bundled, kernel) = (names(&bundled), names(&kernel));
            let left_out: BTreeSet<_> = kernel.difference(&bundled).map(String::as_str).collect();
            assert_eq!(left_out, missing.split_whitespace().collect(), "{verb}");
            assert!(bundled.is_subset(&kernel), "{verb}");
        }
    }
}

#[test]
fn xml_help_describes_what_the_reference_describes() {
    let commands: Vec<_> = XML_HELP.split_inclusive("</command>\n").collect();
    assert!(commands.len() > 40, "{}", commands.len());
    for recorded in commands {
        let verb = recorded.split('"').nth(1).unwrap();
        let told = xml_help("kernel", verb);
        let ((head, mut ours), (recorded_head, mut theirs)) = (described(&told), described(recorded));
        assert_eq!(head.trim_end_matches("</command>"), recorded_head.trim_end_matches("</command>"));
        for (_, name) in NEWER.iter().filter(|(verbs, _)| verbs.split(' ').any(|v| v == verb)) {
            let before = ours.len();
            ours.retain(|(option, _)| option != name);
            assert_eq!(ours.len() + 1, before, "{verb} has no --{name}: it is no difference");
        }
        for options in [&mut ours, &mut theirs] {
            for (_, text) in options.iter_mut().filter(|(name, _)| WIDER.contains(name)) {
                *text = text.split("<max>").next().unwrap();
            }
        }
        assert_eq!(ours, theirs, "{verb}");
    }
}

#[test]
fn bash_completes_what_was_begun() {
    let folder = generated();
    let only = |words: &[&str]| bash(folder.path(), "drbdadm", words).into_iter().collect::<Vec<_>>();
    assert_eq!(only(&["secon"]), ["secondary"]);
    assert_eq!(only(&["primary", "--fo"]), ["--force"]);
    assert!(only(&["up", "a"]).contains(&"all".to_owned()));
    let palisade = bash(folder.path(), "palisade", &["config", "lint", "--l"]);
    assert_eq!(palisade.into_iter().collect::<Vec<_>>(), ["--list-rules"]);
    assert_eq!(Vec::from_iter(bash(folder.path(), "palisade", &["s"])), ["service", "snapshots", "status"]);
    assert_eq!(Vec::from_iter(bash(folder.path(), "palisade", &["drbdadm", "secon"])), ["secondary"]);
}

#[test]
fn every_option_of_the_configuration_is_in_its_page() {
    let folder = generated();
    let page = fs::read_to_string(folder.path().join("man/man5/drbd.conf.5")).unwrap().replace('\\', "");
    for spec in palisade_conf::options::table().iter().filter(|spec| !spec.name.starts_with('_')) {
        assert!(page.contains(&format!("fB{}fR fI{}fR", spec.name, spec.values())), "{}", spec.name);
    }
    assert!(page.contains("accepts only tcp and lb-tcp") && !page.contains("Default: 4294967295"));
}

#[test]
fn pages_and_completions_are_well_formed() {
    let folder = generated();
    for section in ["man5", "man8"] {
        for page in fs::read_dir(folder.path().join("man").join(section)).unwrap() {
            let page = page.unwrap().path();
            let output = Command::new("man")
                .args(["--warnings", "-E", "UTF-8", "-l", "-Tutf8", "-Z"])
                .arg(&page)
                .output();
            let output = output.unwrap();
            assert!(output.status.success() && output.stderr.is_empty(), "{}: {output:?}", page.display());
        }
    }
    for shell in ["bash", "zsh", "fish"] {
        for file in fs::read_dir(folder.path().join(shell)).unwrap() {
            run(shell, &["-n", file.unwrap().path().to_str().unwrap()]);
        }
    }
}

#[test]
fn a_wrong_subcommand_is_named_and_the_manual_has_the_right_ones() {
    let palisade = |words: &[&str]| {
        std::process::Command::new(env!("CARGO_BIN_EXE_palisade")).args(words).output().unwrap()
    };
    for (tool, wrong, right) in [
        ("volume split-brain", "r0", "show, resolve, merge"),
        ("volume", "creat", "mean 'create'"),
        ("volume", "remove", "mean 'delete'"),
        ("cluster", "status", "mean 'palisade status'"),
        ("cluster tls", "x", "renew"),
        ("volume", "snapshot", "The commands are"),
    ] {
        let ran = palisade(&Vec::from_iter(tool.split(' ').chain([wrong])));
        let said = String::from_utf8_lossy(&ran.stderr);
        assert!(
            said.contains(&format!("{tool}: unknown command '{wrong}'")) && said.contains(right),
            "{said}"
        );
        assert_eq!(ran.status.code(), Some(20));
    }
    let deep = String::from_utf8(palisade(&["volume", "scrub", "shwo"]).stderr).unwrap();
    assert!(deep.starts_with("palisade volume scrub: unknown command 'shwo'."), "{deep}");
    for (word, right) in [("list", "'palisade volume list'"), ("adjust", "'palisade drbdadm adjust'")] {
        assert!(String::from_utf8_lossy(&palisade(&[word]).stderr).contains(right), "{word}");
    }
    let folder = tempfile::tempdir().unwrap();
    assert!(palisade(&["generate", "man", folder.path().to_str().unwrap()]).status.success());
    let page = std::fs::read_to_string(folder.path().join("man8/palisade.8")).unwrap().replace('\\', "");
    for words in [".SS volume create", "--tiebreaker", ".SS volume split-brain resolve", "--keep", "--days"] {
        assert!(page.contains(words), "{words}");
    }
}

/// The commands that a help text lists.
fn listed(help: &str) -> Vec<&str> {
    let lines = help.lines().skip_while(|line| !line.ends_with(':')).take_while(|line| *line != "Options:");
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| name.starts_with(|c: char| c.is_ascii_lowercase()) && *name != "help").collect()
}

#[test]
fn every_subcommand_has_a_packaged_manual_page() {
    let generated = generated();
    let page = |name: &str| {
        let path = generated.path().join(format!("man/man8/palisade-{name}.8"));
        fs::read_to_string(path).unwrap_or_else(|_| panic!("{name} has no page")).replace('\\', "")
    };
    let help = run(PALISADE, &["--help"]);
    let commands = listed(&help);
    assert!(commands[0] == "cluster" && commands.len() == 15, "{help}");
    for command in commands.into_iter().filter(|command| !command.starts_with("drbd")) {
        assert!(page(command).contains(&format!(".SH NAME\npalisade-{command} - ")), "{command}");
        let packaged = include_str!("../../../packaging/debian/palisade.install");
        let mut patterns =
            packaged.lines().filter_map(|line| line.split_once("man8/palisade-")?.1.strip_suffix('*'));
        assert!(patterns.any(|start| command.starts_with(start)), "{command} is not packaged");
        let help = run(PALISADE, &["help", command]);
        for verb in help.find("Commands:").map_or_default(|start| listed(&help[start..])) {
            let page = page(&format!("{command}-{verb}"));
            for option in options(&run(PALISADE, &["help", command, verb])) {
                assert!(
                    page.contains(option.trim_end_matches(['.', ')', '\''])),
                    "{command} {verb} {option}"
                );
            }
        }
    }
    assert!(
        page("monitor-notify-test").contains("--to") && page("snapshots-resync-revert").contains("--force")
    );
    assert!(page("upgrade-engine").contains("palisade upgrade engine"));
}

#[test]
fn every_released_command_keeps_its_options_and_its_manual_page() {
    let generated = generated();
    for line in include_str!("../golden/commands.txt").lines() {
        let (released, path): (Vec<&str>, Vec<&str>) =
            line.split(' ').partition(|word| word.starts_with("--"));
        let page = generated.path().join(format!("man/man8/palisade-{}.8", path.join("-")));
        let page = fs::read_to_string(page).unwrap_or_else(|_| panic!("{line}")).replace('\\', "");
        for option in released {
            assert!(page.contains(&format!("fB{option}fR")), "{line}: {option}");
        }
    }
}
