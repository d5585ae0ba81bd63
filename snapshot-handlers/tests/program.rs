//! The snapshot handlers as whole programs, with stubs in place of LVM, ZFS and drbdsetup.
//! `ocf-tests/vmlab/test-snapshot` shows them with real LVM and real resyncs.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::type_complexity, missing_docs)]

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};

/// Notes how it was called. It prints the file `NAME`, and after an lvcreate `NAME.after`. It ends with the code in
/// `NAME.code`, or hangs if there is `NAME.hang`.
const STUB: &str = r#"#!/bin/sh
d=${0%/*}; n=${0##*/}
echo "$n $*" >>"$d/log"
[ -e "$d/$n.hang" ] && exec sleep infinity
case "$n $*" in "zfs get"*) n=zfs.get;; *"-t snapshot"*) n=zfs.list;; esac
if [ -e "$d/$n.after" ] && grep -qE '^(lvcreate|zfs snapshot)' "$d/log"; then cat "$d/$n.after"
elif [ -e "$d/$n" ] && [ ! -x "$d/$n" ]; then cat "$d/$n"
elif [ -e "$d/$n.out" ]; then cat "$d/$n.out"; fi
[ -e "$d/$n.code" ] && exit "$(cat "$d/$n.code")"
exit 0
"#;

/// The program, called by a name, in an empty environment.
fn program(name: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_palisade-snapshot"));
    command.arg0(name).env_clear();
    command
}

struct Lab {
    dir: tempfile::TempDir,
    disks: &'static str,
}

const CALL: [&str; 2] = ["snapshot-resync-target-lvm.sh", "unsnapshot-resync-target-lvm.sh"];
/// Devices that every machine has, in place of logical volumes.
const LVS: &str = "/dev/null /dev/zero";
const ZVOLS: &str = "/dev/zvol/tank/a /dev/zvol/tank/b";

impl Lab {
    fn new(disks: &'static str, states: [(&str, &str, u64); 2]) -> Self {
        use std::os::unix::fs::PermissionsExt;
        let lab = Self { dir: tempfile::tempdir().unwrap(), disks };
        for name in [
            "lvs",
            "lvcreate",
            "lvchange",
            "lvextend",
            "lvremove",
            "lvmconfig",
            "zfs",
            "drbdsetup",
            "drbdadm",
        ] {
            lab.put(name, STUB);
            let mode = std::fs::Permissions::from_mode(0o755);
            std::fs::set_permissions(lab.path().join(name), mode).unwrap();
        }
        lab.put("lvmconfig.code", "5");
        lab.put("palisade.toml", "engine = \"kernel\"\n");
        lab.put("log", "");
        lab.put("drbdsetup.out", &status(states).to_string());
        lab.put("lvs.out", &lvs(&[], "413696", "linear"));
        lab
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn put(&self, name: &str, text: &str) {
        std::fs::write(self.path().join(name), text).unwrap();
    }

    fn call(&self, name: &str, args: &[&str]) -> (Option<i32>, String) {
        let path = format!("{}:/usr/bin:/bin", self.path().display());
        let out: Output = program(name)
            .args(args)
            .env("PALISADE_NOTIFY_ROOT", self.path())
            .env("PATH", path)
            .env("PALISADE_CONFIG", self.path().join("palisade.toml"))
            .env("PALISADE_RUNTIME_DIR", self.path().join("run"))
            .env("DRBD_RESOURCE", "r0")
            .env("DRBD_VOLUME", "0 1")
            .env("DRBD_MINOR", "0 1")
            .env("DRBD_LL_DISK", self.disks)
            .output()
            .unwrap();
        (out.status.code(), String::from_utf8([out.stderr, out.stdout].concat()).unwrap())
    }

    /// The calls that change something.
    fn changes(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.path().join("log")).unwrap();
        let looks = ["lvs ", "lvmconfig ", "drbd", "zfs list", "zfs get"];
        log.lines().filter(|l| !looks.iter().any(|look| l.starts_with(look))).map(str::to_owned).collect()
    }
}

/// `drbdsetup status --json`: disk, replication, KiB out of sync of two volumes.
fn status(volumes: [(&str, &str, u64); 2]) -> Value {
    let device = |nr: usize| json!({"volume": nr, "minor": nr, "disk-state": volumes[nr].0});
    let peer = |nr: usize| {
        json!({"volume": nr, "replication-state": volumes[nr].1, "peer-disk-state": "UpToDate",
               "out-of-sync": volumes[nr].2})
    };
    json!([{"name": "r0", "node-id": 0, "role": "Secondary", "devices": [device(0), device(1)],
        "connections": [{"peer-node-id": 1, "name": "peer", "connection-state": "Connected",
            "peer-role": "Primary", "peer_devices": [peer(0), peer(1)]}]}])
}

/// A report of lvs: two volumes of 1 GiB, and snapshots of 128 MiB given as (name, origin, tags).
fn lvs(snapshots: &[(&str, &str, &str)], free_kib: &str, segtype: &str) -> String {
    let free = (free_kib.parse::<u64>().unwrap() * 1024).to_string();
    let lv = |name: &str, origin: &str, tags: &str, minor: &str, segtype: &str, percent: &str| {
        json!({"vg_name": "vg", "lv_name": name, "lv_attr": "-wi-a-----", "lv_size": "1073741824", "lv_tags": tags,
            "origin": origin, "pool_lv": "pool", "segtype": segtype, "data_percent": percent, "metadata_percent": "1.0",
            "lv_kernel_major": "1", "lv_kernel_minor": minor, "vg_extent_size": "4194304", "vg_free": free.as_str(),
            "lv_snapshot_invalid": "", "lv_merging": ""})
    };
    let mut all = vec![
        lv("a", "", "", "3", segtype, ""),
        lv("b", "", "", "5", segtype, ""),
        lv("pool", "", "", "-1", "thin-pool", "50.00"),
    ];
    all.extend(snapshots.iter().map(|(name, origin, tags)| {
        let mut snapshot = lv(name, origin, tags, "-1", segtype, "3.0");
        snapshot["lv_size"] = json!("134217728");
        snapshot
    }));
    json!({"report": [{"lv": all}]}).to_string()
}

fn tags(volume: u16, more: &str) -> String {
    format!(
        "palisade-snapshot,palisade-resource=r0,palisade-volume={volume},palisade-group=g,palisade-data=Outdated{more}"
    )
}

const TARGET: [(&str, &str, u64); 2] = [("Outdated", "WFBitMapT", 4096), ("Outdated", "WFBitMapT", 0)];
const DONE: [(&str, &str, u64); 2] = [("UpToDate", "Established", 0), ("UpToDate", "Established", 0)];

/// The stubs cannot show what lvcreate made: the name of the group is not known before.
fn refuses_to_believe(lab: &Lab) {
    lab.put("lvs.after", &lvs(&[], "413696", "linear"));
}

/// DRBD 9 does not print `oos:`, so the script does not count what the resync brings.
#[test]
fn weakness_5_1_sizes_come_from_the_counters_and_lists_are_all_volumes() {
    let lab = Lab::new(LVS, TARGET);
    refuses_to_believe(&lab);
    lab.call(CALL[0], &["-n"]);
    let made: Vec<String> = lab.changes().into_iter().filter(|l| l.starts_with("lvcreate")).collect();
    assert_eq!(made.len(), 2, "{made:?}");
    assert!(
        made[0].contains("-n a-before-resync -L 119193k") && made[0].contains(" vg/a --config"),
        "{made:?}"
    );
    assert!(
        made[1].contains("-n b-before-resync -L 115097k") && made[1].contains(" vg/b --config"),
        "{made:?}"
    );
}

/// With several volumes the script makes no snapshot, and the resync goes on although one was demanded.
#[test]
fn weakness_5_1_no_snapshot_is_no_success_when_one_was_demanded() {
    // The backing devices are no logical volumes; lvcreate fails; its snapshots are not there; lvs fails.
    let cases: [(&str, &dyn Fn(&Lab)); 4] = [
        ("/dev/full /dev/full", &|_| {}),
        (LVS, &|lab| lab.put("lvcreate.code", "5")),
        (LVS, &refuses_to_believe),
        (LVS, &|lab| lab.put("lvs.code", "5")),
    ];
    for (disks, spoil) in cases {
        let lab = Lab::new(disks, TARGET);
        spoil(&lab);
        let (code, text) = lab.call(CALL[0], &["-n"]);
        assert!(code.unwrap() > 0 && text.contains("the resync is refused"), "{disks} {text}");
        let (code, text) = lab.call(CALL[0], &[]);
        assert!(code == Some(0) && text.contains("continues without one"), "{disks} {text}");
    }
}

/// A second call of the script finds the snapshot of the first and fails, and the resync is refused.
#[test]
fn weakness_5_2_a_second_call_finds_the_snapshots() {
    let lab = Lab::new(LVS, [("Inconsistent", "SyncTarget", 4096), ("Outdated", "WFBitMapT", 0)]);
    let (a, b) = (tags(0, ",palisade-started"), tags(1, ",palisade-started"));
    lab.put("lvs.out", &lvs(&[("a-before-resync", "a", &a), ("b-before-resync", "b", &b)], "0", "linear"));
    assert_eq!(lab.call(CALL[0], &["-n"]).0, Some(0));
    assert_eq!(lab.changes(), Vec::<String>::new());
}

/// The source wrote more after the resync was interrupted. The only consistent copy must take that as well.
#[test]
fn a_snapshot_that_is_kept_gets_room_for_the_next_resync() {
    let interrupted = [("Inconsistent", "WFBitMapT", 204_800), ("Outdated", "WFBitMapT", 0)];
    let (a, b) = (tags(0, ",palisade-started"), tags(1, ",palisade-started"));
    let with = |free_kib| {
        let lab = Lab::new(LVS, interrupted);
        let made = [("a-before-resync", "a", a.as_str()), ("b-before-resync", "b", b.as_str())];
        lab.put("lvs.out", &lvs(&made, free_kib, "linear"));
        lab
    };
    let lab = with("413696");
    let (code, text) = lab.call(CALL[0], &["-n"]);
    assert_eq!(code, Some(0), "{text}");
    // 3 % of 131072 KiB are used. 204800 KiB, 10240 KiB and 10 % of 1 GiB are added.
    let changes = lab.changes();
    assert!(
        matches!(&changes[..], [one] if one.starts_with("lvextend -L +192758k vg/a-before-resync --config")),
        "{changes:?}"
    );
    let lab = with("98304");
    let (code, text) = lab.call(CALL[0], &["-n"]);
    assert!(code == Some(1) && text.contains("volume group vg has 98304 KiB free"), "{text}");
    let (code, text) = lab.call(CALL[0], &[]);
    assert!(code == Some(0) && text.contains("may overflow"), "{text}");
    assert_eq!(lab.changes(), Vec::<String>::new());
}

#[test]
fn leftovers_are_told_with_age_and_fill() {
    let left = tags(0, ",palisade-due,palisade-created=1");
    for (segtype, fill) in
        [("linear", "lvm-thick 131072 KiB 3.0 % full"), ("thin", "lvm-thin 131072 KiB pool 50.0 % full")]
    {
        let lab = Lab::new(LVS, DONE);
        lab.put("lvs.out", &lvs(&[("a-before-resync", "a", &left)], "0", segtype));
        let (code, text) = lab.call("palisade-snapshot", &["status"]);
        assert_eq!(code, Some(0), "{text}");
        assert!(text.contains(fill) && text.contains(" age ") && text.contains("left-over"), "{text}");
    }
}

#[test]
fn what_somebody_else_made_is_never_touched() {
    let lab = Lab::new(LVS, TARGET);
    lab.put("lvs.out", &lvs(&[("b-before-resync", "b", "")], "413696", "linear"));
    let (code, text) = lab.call(CALL[0], &["-n"]);
    assert!(code == Some(1) && text.contains("b-before-resync is already used"), "{text}");
    lab.put("drbdsetup.out", &status(DONE).to_string());
    assert_eq!(lab.call(CALL[1], &[]).0, Some(0));
    assert_eq!(lab.changes(), Vec::<String>::new());
}

/// With a size LVM refuses a thin snapshot, or makes a thick one.
#[test]
fn weakness_5_3_thin_snapshots_have_no_size() {
    let lab = Lab::new(LVS, TARGET);
    lab.put("lvs.out", &lvs(&[], "0", "thin"));
    lab.call(CALL[0], &["-n", "--", "-L", "5G"]);
    let made: Vec<String> = lab.changes().into_iter().filter(|l| l.starts_with("lvcreate")).collect();
    assert_eq!(made.len(), 2, "{made:?}");
    assert!(made.iter().all(|l| !l.contains("-L")), "{made:?}");
}

/// To remove a snapshot the script reads DRBD's own devices, which may hang, and it hides failures.
#[test]
fn weakness_5_4_removal_keeps_away_from_drbd_devices_and_hides_no_failure() {
    let lab = Lab::new(LVS, DONE);
    let (a, b) = (tags(0, ""), tags(1, ""));
    lab.put("lvs.out", &lvs(&[("a-before-resync", "a", &a), ("b-before-resync", "b", &b)], "0", "linear"));
    lab.put("lvremove.code", "5");
    let (code, text) = lab.call(CALL[1], &[]);
    assert!(
        code == Some(0) && text.contains("lvremove") && text.contains("failed with exit code 5"),
        "{text}"
    );
    let removed: Vec<String> = lab.changes().into_iter().filter(|l| l.starts_with("lvremove")).collect();
    assert_eq!(removed.len(), 2, "the second is tried although the first failed: {removed:?}");
    assert!(removed.iter().all(|l| l.contains("r|^/dev/drbd.*|")), "{removed:?}");
}

/// With the script each volume has a snapshot of its own time, which is removed before the others have finished.
#[test]
fn weakness_5_5_the_group_stays_until_every_volume_has_finished() {
    let lab = Lab::new(LVS, [("UpToDate", "Established", 0), ("Inconsistent", "SyncTarget", 8)]);
    let (a, b) = (tags(0, ""), tags(1, ""));
    lab.put("lvs.out", &lvs(&[("a-before-resync", "a", &a), ("b-before-resync", "b", &b)], "0", "linear"));
    let (code, text) = lab.call(CALL[1], &[]);
    assert!(code == Some(0) && text.contains("volume 1 is Inconsistent"), "{text}");
    let changes = lab.changes();
    assert!(
        matches!(&changes[..], [one] if one.starts_with("lvchange --addtag palisade-finished vg/a")),
        "{changes:?}"
    );
}

/// An option without its value makes the script loop for ever.
#[test]
fn weakness_5_6_wrong_options_end_at_once() {
    for args in [&["-n", "-p"][..], &["-n", "--percent"], &["-n", "--bogus"]] {
        let lab = Lab::new(LVS, TARGET);
        let (code, text) = lab.call(CALL[0], args);
        assert!(code.is_some_and(|code| code > 0), "{args:?} {text}");
        assert_eq!(lab.changes(), Vec::<String>::new());
    }
}

#[test]
fn without_room_nothing_is_made_or_less_by_option() {
    let lab = Lab::new(LVS, TARGET);
    // 24 extents; 30 + 29 are wanted.
    lab.put("lvs.out", &lvs(&[], "98304", "linear"));
    let (code, text) = lab.call(CALL[0], &["-n"]);
    assert!(code == Some(1) && text.contains("volume group vg has 98304 KiB free"), "{text}");
    assert_eq!(lab.changes(), Vec::<String>::new());
    refuses_to_believe(&lab);
    let (_, text) = lab.call(CALL[0], &["--low-space=warn"]);
    assert!(text.contains("may overflow"), "{text}");
    let made: Vec<String> = lab.changes().into_iter().filter(|l| l.starts_with("lvcreate")).collect();
    assert!(made[0].contains("-L 49152k") && made[1].contains("-L 45056k"), "{made:?}");
}

#[test]
fn zfs_volumes_of_one_pool_are_one_command() {
    let lab = Lab::new(ZVOLS, TARGET);
    lab.put("zfs.get.out", "1073741824\n10737418240\n");
    lab.call(CALL[0], &["-n"]);
    let changes = lab.changes();
    assert!(
        changes[0].starts_with("zfs snapshot -o palisade:tags=palisade-snapshot,palisade-resource=r0,"),
        "{changes:?}"
    );
    assert!(changes[0].ends_with(" tank/a@before-resync tank/b@before-resync"), "{changes:?}");
    assert!(
        changes[1].starts_with("zfs set palisade:tags=") && changes[2].contains("palisade-volume=1"),
        "{changes:?}"
    );

    let lab = Lab::new(ZVOLS, DONE);
    let list = |volume, name| format!("tank/{name}@before-resync\t4096\t{}\n", tags(volume, ""));
    lab.put("zfs.list.out", &format!("tank/a@daily\t1\t-\n{}{}", list(0, "a"), list(1, "b")));
    assert_eq!(lab.call(CALL[1], &[]).0, Some(0));
    let changes = lab.changes();
    assert_eq!(
        changes[2..],
        ["zfs destroy tank/a@before-resync", "zfs destroy tank/b@before-resync"],
        "{changes:?}"
    );
}

#[test]
fn no_tool_is_waited_for_longer_than_the_time_out() {
    for name in ["lvs", "drbdsetup", "lvcreate"] {
        let lab = Lab::new(LVS, TARGET);
        lab.put(&format!("{name}.hang"), "");
        let (code, text) = lab.call(CALL[0], &["-n", "--timeout", "2"]);
        assert!(code == Some(1) && text.contains("killed"), "{name} {text}");
        let millis = |rest: &str| rest.split_once(" ms").unwrap().0.parse::<u32>().unwrap();
        let longest = text.split("timed out after ").skip(1).map(millis).max();
        assert!(longest.is_some_and(|millis| millis <= 2000), "{name} {text}");
    }
}

#[test]
fn the_log_has_the_tag_and_the_facility_asked_for() {
    let lab = Lab::new("/dev/full /dev/full", TARGET);
    std::fs::create_dir(lab.path().join("dev")).unwrap();
    let log = std::os::unix::net::UnixDatagram::bind(lab.path().join("dev/log")).unwrap();
    lab.call(CALL[0], &["-l", "daemon"]);
    let mut line = [0; 512];
    log.set_nonblocking(true).unwrap();
    let length = log.recv(&mut line).unwrap();
    let line = String::from_utf8_lossy(&line[..length]);
    // An error (3) of a daemon (3).
    assert!(line.starts_with("<27>snapshot-resync-target-lvm.sh[") && line.contains("]: "), "{line}");
}

#[test]
fn an_empty_environment_is_named() {
    for (args, code) in [(&[][..], 0), (&["-n"], 1)] {
        let out = program(CALL[0]).args(args).output().unwrap();
        assert_eq!(out.status.code(), Some(code));
        assert!(String::from_utf8_lossy(&out.stderr).contains("DRBD_RESOURCE is not set"));
    }
}

#[test]
fn received_copies_of_zfs_snapshots_are_never_touched() {
    let lab = Lab::new(ZVOLS, DONE);
    let list = |volume, name| format!("{name}@before-resync\t4096\t{}\n", tags(volume, ""));
    lab.put("zfs.list.out", &[list(0, "backup/a"), list(0, "tank/a"), list(1, "tank/b")].concat());
    lab.put("zfs.get.out", "backup/a@before-resync\n");
    assert_eq!(lab.call(CALL[1], &[]).0, Some(0));
    let changes = lab.changes().join("\n");
    assert!(changes.contains("zfs destroy tank/a@") && !changes.contains("backup"), "{changes}");
}
