//! `make install`: what lies where, and that it runs from there.

use palisade_ocf_tests::{Turn, must, run, staged, top};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Programs below `usr`, and the reference's names for them.
const PROGRAMS: [(&str, &[&str]); 6] = [
    ("sbin/palisade", &["drbdadm", "drbdsetup", "drbdmeta"]),
    ("sbin/palisaded", &[]),
    ("lib/palisade/palisade-agents", &[]),
    (
        "lib/palisade/palisade-fence-peer",
        &[
            "crm-fence-peer.sh",
            "crm-fence-peer.9.sh",
            "crm-unfence-peer.sh",
            "crm-unfence-peer.9.sh",
            "stonith_admin-fence-peer.sh",
            "outdate-peer.sh",
            "rhcs_fence",
            "tnf-drbd-fence.py",
        ],
    ),
    (
        "lib/palisade/palisade-notify",
        &[
            "notify.sh",
            "notify-split-brain.sh",
            "notify-out-of-sync.sh",
            "notify-io-error.sh",
            "notify-pri-lost.sh",
            "notify-pri-lost-after-sb.sh",
            "notify-pri-on-incon-degr.sh",
            "notify-quorum-lost.sh",
            "notify-emergency-reboot.sh",
            "notify-emergency-shutdown.sh",
        ],
    ),
    ("lib/palisade/palisade-snapshot", &["snapshot-resync-target-lvm.sh", "unsnapshot-resync-target-lvm.sh"]),
];

const COMMANDS: [(&str, &str); 3] = [
    ("palisaded@.service", "/usr/sbin/palisaded --resume %I"),
    ("palisade-outdater.service", "/usr/lib/palisade/palisade-fence-peer outdater"),
    ("palisade-notify.service", "/usr/lib/palisade/palisade-notify deliver"),
];

fn assert_leads(link: &Path, program: &Path) {
    assert!(fs::read_link(link).is_ok_and(|to| to.is_relative()), "{link:?} must work below any DESTDIR");
    assert_eq!(fs::canonicalize(link).ok(), fs::canonicalize(program).ok(), "{link:?}");
}

#[test]
fn programs_and_links_are_in_place() {
    let _turn = Turn::take().unwrap();
    let usr = staged().unwrap().join("usr");
    for (path, names) in PROGRAMS {
        let program = usr.join(path);
        let mode = fs::metadata(&program).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o755, "{path}");
        for name in names {
            assert_leads(&usr.join("lib/palisade/compat").join(name), &program);
            // Handlers are named in drbd.conf, also where there is no compatibility package.
            if path.starts_with("lib/palisade/") {
                assert_leads(&usr.join("lib/palisade").join(name), &program);
            }
        }
    }
    for agent in ["drbd", "drbd-attr"] {
        assert_leads(
            &usr.join("lib/ocf/resource.d/palisade").join(agent),
            &usr.join("lib/palisade/palisade-agents"),
        );
    }
    assert_leads(&usr.join("lib/palisade/compat/drbd-proxy-ctl"), &usr.join("sbin/palisade-proxy"));
    for (unit, command) in COMMANDS {
        let text = fs::read_to_string(usr.join("lib/systemd/system").join(unit)).unwrap();
        assert!(text.contains(&format!("\nExecStart={command}\n")), "{text}");
    }
    let wrapper = usr.join("lib/palisade/compat/linbit-drbd");
    assert_eq!(fs::metadata(&wrapper).unwrap().permissions().mode() & 0o7777, 0o755);
    assert!(fs::read_to_string(&wrapper).unwrap().contains("\nexec /usr/sbin/palisade client "));
}

#[test]
fn the_called_name_chooses_the_tool() {
    let _turn = Turn::take().unwrap();
    let usr = staged().unwrap().join("usr");
    let palisade = usr.join("sbin/palisade").display().to_string();
    for name in ["drbdadm", "drbdsetup", "drbdmeta"] {
        let link = usr.join("lib/palisade/compat").join(name).display().to_string();
        let by_name = run(&[link.as_str(), "--help"], "").unwrap();
        let by_verb = run(&[palisade.as_str(), name, "--help"], "").unwrap();
        assert_eq!((by_name.code, &by_name.out), (by_verb.code, &by_verb.out), "{name}");
        assert!(!by_name.out.is_empty() || !by_name.err.is_empty(), "{name} --help says nothing");
    }
    let version = must(&[palisade.as_str(), "drbdadm", "--version"]).unwrap();
    assert!(version.contains("DRBDADM_VERSION"), "{version}");
}

#[test]
fn every_way_to_the_snapshots_is_the_same_program() {
    let _turn = Turn::take().unwrap();
    let usr = staged().unwrap().join("usr");
    let palisade = usr.join("sbin/palisade").display().to_string();
    let notify = usr.join("lib/palisade/palisade-notify").display().to_string();
    let help = must(&[&palisade, "snapshots", "resync", "--help"]).unwrap();
    assert!(help.contains("Usage: palisade snapshots resync"), "{help}");
    assert_eq!(must(&[&notify, "snapshot", "--help"]).unwrap(), help);
    assert_eq!(must(&[&palisade, "monitor", "notify", "snapshot", "--help"]).unwrap(), help);
}

#[test]
fn every_handler_runs_by_its_name() {
    let _turn = Turn::take().unwrap();
    let usr = staged().unwrap().join("usr");
    for name in PROGRAMS[3].1.iter().filter(|name| name.starts_with("crm-")) {
        let link = usr.join("lib/palisade/compat").join(name).display().to_string();
        // Without a resource it says so and ends, under the name it was called by.
        let called = run(&["env", "-i", &link], "").unwrap();
        assert_eq!(called.code, Some(1), "{name}");
        assert!(
            called.err.contains(&format!("{name}[")) && called.err.contains("DRBD_RESOURCE"),
            "{}",
            called.err
        );
    }
}

#[test]
fn every_installed_file_belongs_to_one_package() {
    let _turn = Turn::take().unwrap();
    staged().unwrap();
    let test = top().join("ocf-tests/test-packages").display().to_string();
    must(&["env", "PROFILE=dev", test.as_str(), "split"]).unwrap();
}
