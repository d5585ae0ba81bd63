//! `palisade config lint` as a program: what is underlined, exit statuses, JSON, permissions of files.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

const HOSTS: &str = "    device minor 1; disk /dev/sda7;
    on alpha { node-id 0; address 10.0.0.1:7788; }
    on beta { node-id 1; address 10.0.0.2:7788; }\n";

fn lint(text: &str, args: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("r.conf"), text).unwrap();
    Command::new(env!("CARGO_BIN_EXE_palisade"))
        .args(["config", "lint", "--elsewhere", "--allow", "no-guarantee", "r.conf"])
        .args(args)
        .current_dir(folder.path())
        .env("NO_COLOR", "1")
        .output()
        .unwrap()
}

fn text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn offending_words_are_underlined() {
    let got = text(&lint(&format!("resource r0 {{\n    net {{ use-rlie no; }}\n{HOSTS}}}\n"), &[]));
    let expected = "\
error[unknown-word]

  × unknown keyword 'use-rlie'
   ╭─[r.conf:2:11]
 1 │ resource r0 {
 2 │     net { use-rlie no; }
   ·           ────────
 3 │     device minor 1; disk /dev/sda7;
   ╰────
  help: did you mean 'use-rle'?
        why: no resource in the configuration can be used until this is fixed

files: 1, errors: 1, warnings: 0, advice: 0
";
    assert_eq!(got, expected);
}

#[test]
fn a_resource_name_is_reported_as_a_missing_file() {
    let got = text(&lint("", &["--json", "web"]));
    assert!(got.contains("No such file") && got.contains("not a resource name"), "{got}");
}

/// The renderer gets an excerpt of the file.
#[test]
fn a_place_far_behind_is_shown_as_one_in_front() {
    let far = "\n".repeat(5000);
    let got = text(&lint(&format!("{far}resource r0 {{\n    net {{ use-rlie no; }}\n{HOSTS}}}\n"), &[]));
    let shown = "   ╭─[r.conf:5002:11]\n 5001 │ resource r0 {\n 5002 │     net { use-rlie no; }\n      ·           ────────\n";
    let plain = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(plain(&got).contains(&plain(shown)), "{got}");
}

#[test]
fn half_of_a_large_file_is_not_judged() {
    let large = format!("# {}\n", "x".repeat(100)).repeat(45_000);
    let output = lint(&format!("{large}resource r0 {{\n{HOSTS}}}\n"), &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output).contains("larger than 4194304 bytes"), "{}", text(&output));
}

#[test]
fn exit_statuses_are_for_continuous_integration() {
    let code =
        |body: &str, args: &[&str]| lint(&format!("resource r0 {{ {body}\n{HOSTS}}}\n"), args).status.code();
    let warning = "net { data-integrity-alg sha1; }";
    assert_eq!(code("", &[]), Some(0));
    assert_eq!(code("syncer { rate 1M; }", &["--deny", "warnings"]), Some(0));
    assert_eq!(code(warning, &[]), Some(0));
    assert_eq!(code(warning, &["--deny", "warnings"]), Some(1));
    assert_eq!(code(warning, &["--deny", "warnings", "--allow", "integrity-left-on"]), Some(0));
    assert_eq!(code("frobnicate;", &[]), Some(2));
    assert_eq!(code("", &["--allow", "no-such-rule"]), Some(20));
    assert_eq!(code("", &["missing.conf"]), Some(2));
}

#[test]
fn json_names_the_place() {
    let output = lint(&format!("resource r0 {{ net {{ timeout 60; ping-int 3; }}\n{HOSTS}}}\n"), &["--json"]);
    let found: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let found = &found[0];
    assert_eq!(found["rule"], "timeout-order");
    assert_eq!(found["severity"], "warning");
    assert_eq!((found["file"].as_str(), found["line"].as_u64()), (Some("r.conf"), Some(1)));
    assert_eq!((found["column"].as_u64(), found["text"].as_str()), (Some(21), Some("timeout 60")));
}

#[test]
fn every_rule_is_listed() {
    let output = Command::new(env!("CARGO_BIN_EXE_palisade"))
        .args(["config", "lint", "--list-rules"])
        .output()
        .unwrap();
    let listed = text(&output);
    for rule in palisade_conf::lint::RULES {
        assert!(listed.contains(&format!("{} (", rule.name)) && listed.contains(rule.why), "{}", rule.name);
    }
}

#[test]
fn permissions_and_programs_of_this_host_are_looked_at() {
    let folder = tempfile::tempdir().unwrap();
    let (open, closed) = (folder.path().join("open.conf"), folder.path().join("closed.conf"));
    let body =
        "net { cram-hmac-alg sha1; shared-secret verbatim; } handlers { split-brain /no/such/program; }";
    for (path, mode) in [(&open, 0o644), (&closed, 0o640)] {
        fs::write(path, format!("resource r0 {{ {body} {HOSTS} }}")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    let run = |path: &std::path::Path| {
        let output =
            Command::new(env!("CARGO_BIN_EXE_palisade")).args(["config", "lint"]).arg(path).output().unwrap();
        text(&output)
    };
    assert!(run(&open).contains("[secret-readable]"), "{}", run(&open));
    assert!(!run(&closed).contains("[secret-readable]"));
    assert!(run(&closed).contains("[handler-missing]"));
    assert!(!run(&open).contains("verbatim"));
}

/// The guides say `sh-11-dev`.
#[test]
fn drbdadm_suggests_the_command_that_was_meant() {
    let output =
        Command::new(env!("CARGO_BIN_EXE_palisade")).args(["drbdadm", "sh-11-dev"]).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains("Did you mean 'sh-ll-dev'?"), "{text}");
}
