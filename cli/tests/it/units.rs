//! The systemd units: they verify, and say what a shutdown and a mail need.

use std::path::{Path, PathBuf};
use std::process::Command;

const UNITS: [&str; 16] = [
    "palisaded@.service",
    "palisade-outdater.service",
    "palisade-notify.service",
    "palisade-tiebreaker.service",
    "palisade-proxy.service",
    "palisade.service",
    "palisade@.service",
    "palisade@.target",
    "palisade-configured.target",
    "palisade-demote-or-escalate@.service",
    "palisade-lvchange@.service",
    "palisade-peers@.service",
    "palisade-promote@.service",
    "palisade-reconfigure-suspend-or-error@.service",
    "palisade-services@.target",
    "palisade-wait-promotable@.service",
];

fn unit(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/systemd").join(name);
    std::fs::read_to_string(path).unwrap()
}

/// The words of a setting, of all its lines.
fn words(text: &str, key: &str) -> Vec<String> {
    let lines = text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    lines.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

#[test]
fn the_engine_ends_after_pacemaker_and_without_its_handlers() {
    let engine = unit("palisaded@.service");
    let before = words(&engine, "Before");
    for cluster in ["pacemaker.service", "pacemaker_remote.service"] {
        assert!(before.iter().any(|unit| unit == cluster), "{before:?}");
    }
    assert_eq!(words(&engine, "TimeoutStopSec"), ["30min"]);
    assert_eq!(words(&engine, "KillMode"), ["process"]);
}

/// `ProtectClock=` closes every device below systemd 252 (systemd issue 18142).
#[test]
fn no_unit_loses_its_disks() {
    let diskless = ["palisade-tiebreaker.service", "palisade-proxy.service"];
    for name in UNITS.into_iter().filter(|name| !diskless.contains(name)) {
        let text = unit(name);
        for closes in ["ProtectClock", "PrivateDevices", "DevicePolicy", "DeviceAllow"] {
            assert!(words(&text, closes).is_empty(), "{name}: {closes}");
        }
    }
}

/// Upper limits for the exposure of `docs/security.md`, in tenths. A unit without any setting has 96.
#[test]
fn every_service_has_a_sandbox() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/systemd");
    let services = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    let dir = tempfile::tempdir().unwrap();
    for name in services.filter_map(|name| name.into_string().ok()).filter(|name| name.ends_with(".service"))
    {
        let threshold = match name.trim_end_matches(".service") {
            "palisade-tiebreaker" | "palisade-proxy" | "palisade-metrics" => 25,
            "palisade-outdater" => 60,
            // The engine confines itself, which `packaging/systemd/test-units` checks.
            "palisaded@" => continue,
            "palisade-snapshots" | "palisade-backups@" | "palisade-notify" => 95,
            _ => 85,
        };
        let file = dir.path().join(&name);
        std::fs::write(&file, unit(&name).replace("@SBINDIR@", "/usr/sbin").replace("@LIBDIR@", "/usr/lib"))
            .unwrap();
        let mut analyze = Command::new("systemd-analyze");
        analyze.args(["security", "--offline=true", &format!("--threshold={threshold}")]).arg(file);
        let output = analyze.output().unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stdout));
    }
}

#[test]
fn the_units_verify_and_their_manual_pages_exist() {
    let dir = tempfile::tempdir().unwrap();
    let man = dir.path().join("man");
    let palisade = env!("CARGO_BIN_EXE_palisade");
    assert!(Command::new(palisade).args(["generate", "man"]).arg(&man).status().unwrap().success());
    let mut files: Vec<PathBuf> = Vec::new();
    for name in UNITS {
        let text = unit(name);
        for page in words(&text, "Documentation").iter().filter_map(|word| word.strip_prefix("man:")) {
            let (name, section) = page.trim_end_matches(')').split_once('(').unwrap();
            assert!(man.join(format!("man{section}/{name}.{section}")).exists(), "{page}");
        }
        // The programs are not installed here, and the pages are looked for above.
        let lines = text.lines().filter(|line| !line.starts_with("Documentation="));
        let programs = [
            "@SBINDIR@/palisaded",
            "@SBINDIR@/palisade-tiebreaker",
            "@SBINDIR@/palisade-proxy",
            "@SBINDIR@/palisade",
            "@LIBDIR@/palisade-boot",
            "@LIBDIR@/palisade-fence-peer",
            "@LIBDIR@/palisade-notify",
        ];
        let line = |line: &str| programs.iter().fold(line.to_owned(), |line, p| line.replace(p, "/bin/true"));
        let file = dir.path().join(name);
        std::fs::write(&file, lines.map(|l| line(l) + "\n").collect::<String>()).unwrap();
        files.push(file);
    }
    let output = Command::new("systemd-analyze").arg("verify").args(&files).output();
    let output = output.expect("this test needs systemd-analyze, from the package systemd");
    let said = String::from_utf8_lossy(&output.stderr);
    let about_ours = said.lines().filter(|line| line.contains("palisade")).collect::<Vec<_>>();
    assert!(output.status.success() && about_ours.is_empty(), "{said}");
}
