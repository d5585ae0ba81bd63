//! What is said about configurations, good and bad: `palisade-tiebreaker check` alone, without any peer.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const GOOD: &str = r#"
global { usage-count no; }
resource r0 {
    options { quorum majority; }
    net { cram-hmac-alg sha256; shared-secret "open sesame"; on-congestion pull-ahead; congestion-fill 1G; }
    device /dev/drbd0 minor 0;
    disk /dev/vg0/r0;
    meta-disk internal;
    on alice { node-id 0; address 10.0.0.1:7789; }
    on bob { node-id 1; address 10.0.0.2:7789; }
    on charlie { node-id 2; address 10.0.0.3:7789; disk none; }
    connection-mesh { hosts alice bob charlie; }
}
"#;

struct ConfigDir(tempfile::TempDir);

impl ConfigDir {
    fn new(text: impl AsRef<[u8]>) -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        site.write("drbd.conf", text);
        site
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        std::fs::write(self.0.path().join(name), text).unwrap();
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("drbd.conf")
    }
}

fn check(config: &Path, host: &str) -> Output {
    let mut program = Command::new(env!("CARGO_BIN_EXE_palisade-tiebreaker"));
    program.args(["check", "--host", host, "--config"]).arg(config).output().unwrap()
}

fn taken(config: &Path, host: &str) -> String {
    let out = check(config, host);
    assert!(out.status.success(), "{out:?}");
    String::from_utf8(out.stdout).unwrap()
}

fn refused(config: &Path, host: &str) -> String {
    let out = check(config, host);
    let text = String::from_utf8(out.stderr).unwrap();
    assert!(!out.status.success(), "{text}");
    assert!(!text.contains("sesame"), "the secret is told: {text}");
    assert!(!text.contains("panicked"), "{text}");
    text
}

/// A change of [`GOOD`], and words that the answer has to have: the place, and what to do.
#[test]
fn each_mistake_has_a_sentence_that_says_what_to_do() {
    let dave = "on dave { node-id 3; address 10.0.0.4:7789; disk none; }\n    connection-mesh";
    for (from, to, words) in [
        ("disk none;", "", &["drbd.conf:3", "charlie", "/dev/vg0/r0", "'disk none;'"][..]),
        ("disk none;", "disk /dev/sdb1;", &["charlie", "/dev/sdb1", "'disk none;'"]),
        ("connection-mesh", dave, &["two tiebreakers, charlie and dave", "'tiebreaker no;'"]),
        ("hosts alice bob charlie", "hosts alice bob", &["no connection is configured", "'connection-mesh"]),
        ("node-id 2", "node-id 32", &["node-id 32", "31"]),
        ("10.0.0.3:7789", "charlie.example:7789", &["charlie.example"]),
        ("cram-hmac-alg sha256", "cram-hmac-alg rot13", &["rot13"]),
        ("cram-hmac-alg sha256", "transport rdma", &["'transport'"]),
        ("quorum majority", "quorum most", &["drbd.conf:4", "quorum"]),
        ("resource r0 {", "resource r0 { {", &["drbd.conf:3"]),
        ("10.0.0.1:7789", "10.0.0.2:7789", &["10.0.0.2"]),
    ] {
        assert!(GOOD.contains(from), "{from}");
        let text = refused(ConfigDir::new(GOOD.replace(from, to)).file().as_path(), "charlie");
        for word in words {
            assert!(text.contains(word), "{to}: no '{word}' in: {text}");
        }
    }
}

#[test]
fn a_host_whose_volume_is_no_tiebreaker_has_no_vote_to_give() {
    let volume = |disk| format!("volume 0 {{ device minor 0; disk {disk}; meta-disk internal; }} }}\n    on");
    let text = GOOD
        .replace("device /dev/drbd0 minor 0;\n    disk /dev/vg0/r0;\n    meta-disk internal;\n", "")
        .replace("}\n    on", &volume("/dev/vg0/r0"))
        .replace("disk none;", "volume 0 { device minor 0; disk none; tiebreaker no; }");
    let said = refused(&ConfigDir::new(text).file(), "charlie");
    assert!(said.contains("so it cannot vote") && said.contains("charlie"), "{said}");
}

#[test]
fn files_are_decoded_or_refused() {
    let windows = GOOD.replace('\n', "\r\n\r\n");
    let marked = [b"\xef\xbb\xbf", windows.as_bytes()].concat();
    let utf16: Vec<u8> = [0xfeff].into_iter().chain(GOOD.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    for text in [GOOD.as_bytes().to_vec(), marked, utf16] {
        assert_eq!(taken(&ConfigDir::new(text).file(), "charlie"), "r0: tiebreaker for alice and bob\n");
    }
    let said = refused(&ConfigDir::new(GOOD.replace('\n', "\r")).file(), "charlie");
    assert!(said.contains("drbd.conf") && said.contains("carriage return"), "{said}");
    assert_eq!(
        taken(&ConfigDir::new(GOOD).file(), "CHARLIE.example.com"),
        "r0: tiebreaker for alice and bob\n"
    );
}

#[test]
fn what_a_vote_cannot_change_is_told_and_served() {
    for (from, to, word) in [
        ("quorum majority;", "", "quorum disabled"),
        ("hosts alice bob charlie", "hosts alice charlie", "odd number"),
    ] {
        let out = check(&ConfigDir::new(GOOD.replace(from, to)).file(), "charlie");
        let text = String::from_utf8(out.stderr).unwrap();
        assert!(out.status.success() && text.contains(word), "{text}");
    }
}

#[test]
fn a_host_without_a_section_learns_how_to_get_one() {
    let text = refused(&ConfigDir::new(GOOD).file(), "mallory");
    assert!(text.contains("'mallory'") && text.contains("disk none;") && text.contains("--host"), "{text}");
    let text = refused(Path::new("/nowhere/drbd.conf"), "charlie");
    assert!(text.contains("/nowhere/drbd.conf"), "{text}");
}

#[test]
fn a_directory_has_one_file_a_cluster_and_names_may_repeat() {
    let site = ConfigDir::new(GOOD);
    std::fs::remove_file(site.file()).unwrap();
    let text = refused(site.0.path(), "charlie");
    assert!(text.contains("No .conf files in"), "{text}");
    site.write("berlin.conf", GOOD);
    site.write("paris.CONF", GOOD.replace("10.0.0.1:", "10.1.0.1:").replace("10.0.0.2:", "10.1.0.2:"));
    site.write(".hidden.conf", "{");
    site.write("notes.txt", "{");
    let out = check(site.0.path(), "charlie");
    assert!(out.status.success(), "{out:?}");
    let names = "r0@berlin: tiebreaker for alice and bob\nr0@paris: tiebreaker for alice and bob\n";
    assert_eq!(String::from_utf8(out.stdout).unwrap(), names);
    assert!(String::from_utf8(out.stderr).unwrap().contains("notes.txt: its name does not end in .conf"));
    // The same peers at the same port: nobody could tell whose call it is.
    site.write("rome.conf", GOOD);
    let text = refused(site.0.path(), "charlie");
    assert!(
        text.contains("r0@berlin") && text.contains("r0@rome") && text.contains("another port"),
        "{text}"
    );
}

#[test]
fn a_mistake_in_many_resources_is_not_told_a_thousand_times() {
    let (global, resource) = GOOD.split_at(GOOD.find("resource").unwrap());
    let many: String = (0..100)
        .map(|n| {
            let named = resource.replace("r0", &format!("r{n}")).replace("7789", &(9000 + n).to_string());
            named
                .replace("disk none;", "")
                .replace("minor 0", &format!("minor {n}"))
                .replace("/dev/drbd0", &format!("/dev/drbd{n}"))
        })
        .collect();
    let text = refused(&ConfigDir::new(format!("{global}{many}")).file(), "charlie");
    assert!(text.lines().count() < 30 && text.contains("more errors not shown"), "{text}");
}
