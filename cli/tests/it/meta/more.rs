//! What no recording shows: options of `create-md`, slots of nodes, logs that are damaged, growing
//! devices, dry runs, answers of a terminal. Where the packaged tool can be asked, it is.

use std::process::Command;

use palisade_metadata::{DeviceFlags, Kind, UUID_JUST_CREATED, image};
use palisade_roster::{Ledger, NodeMask, Roster, Voter};

use super::common::{MIB, Workdir, difference, plain, recorded};

const V09: [&str; 5] = ["--force", "-", "v09", "md.img", "internal"];

fn v09(words: &str) -> Vec<&str> {
    V09.into_iter().chain(words.split(' ')).collect()
}

fn field<'a>(dump: &'a str, name: &str) -> &'a str {
    let line = dump.lines().map(str::trim).find(|l| l.starts_with(&format!("{name} ")));
    line.unwrap_or_else(|| panic!("no {name} in {dump}"))[name.len()..].trim().trim_end_matches(';')
}

#[test]
fn options_that_do_not_fit_are_refused_before_anything_is_written() {
    let place = Workdir::with_image(300 * MIB);
    for (words, part) in [
        ("--force - v08 md.img internal create-md --uptodate", "only allowed with v09"),
        ("--force - v08 md.img internal create-md --rotate-uuids", "only allowed with v09"),
        ("--force - v08 md.img internal create-md --bitmap-block-size 64k", "only allowed with v09"),
        ("--force - v09 md.img internal dump-md --peers-outdated", "only allowed with create-md"),
        ("--force - v09 md.img internal outdate -b skip", "only allowed with create-md and check-resize"),
        ("--force - v09 md.img internal create-md -b most 1", "--initialize-bitmap: 'most'"),
        ("--force - v09 md.img internal create-md --bitmap-block-size 5000 1", "power of two"),
        (
            "--force - v09 md.img internal create-md --effective-size 300M 1",
            "--effective-size: 614400 sectors",
        ),
        ("--force - v09 md.img internal create-md --initial-current-uuid 1 1", "not a usable UUID"),
        ("--force - v09 md.img internal create-md --diskful-peers 1,32 1", "not a list of node IDs"),
        // The engines refuse to attach what the reference would make here, or it fails an assertion.
        ("--force - v09 md.img 1 create-md --al-stripes 2 1", "ndexed"),
        ("--force - v09 md.img 1 create-md --bitmap-block-size 64k 1", "ndexed"),
    ] {
        let (code, out, err) = place.run(&words.split(' ').collect::<Vec<_>>());
        assert!(code == 10 && err.contains(part) && out.is_empty(), "{words}: {code} {out} {err}");
    }
    for no_device in ["1048576", ""] {
        let (code, _, err) =
            place.run(&["--force", no_device, "v09", "md.img", "internal", "create-md", "1"]);
        assert!(code == 20 && err.contains(&format!("device '{no_device}'")), "{err}");
    }
    let (code, _, err) = place.run(&["--force", "-", "v07", "md.img", "internal", "dump-md"]);
    assert!(code == 20 && err.contains("v07"), "{err}");
    assert!(place.bytes(0, 300 * MIB) == vec![0; (300 * MIB) as usize]);
}

/// Programs that have no minor at hand give the volume a name.
#[test]
fn a_name_stands_in_place_of_the_minor() {
    let place = Workdir::with_image(64 * MIB);
    let named = |words: &str| {
        let all: Vec<&str> =
            ["--force", "pvc/0", "v09", "md.img", "internal"].into_iter().chain(words.split(' ')).collect();
        let (code, out, err) = place.run(&all);
        assert_eq!(code, 0, "{words}: {err}");
        (all.into_iter().map(str::to_owned).collect::<Vec<_>>(), out)
    };
    named("create-md 7");
    named("set-gi --node-id 3 8DB02AAFD615F7E0:::::");
    let (words, gi) = named("get-gi --node-id 3");
    assert!(gi.starts_with("8DB02AAFD615F7E0:"), "{gi}");
    let (code, theirs, _) = place.packaged(&words.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!((code, theirs), (0, gi));
    named("wipe-md");
    assert_eq!(place.run(&["--force", "pvc/0", "v09", "md.img", "internal", "dump-md"]).0, 1);
}

/// The next call goes on, wherever the one before it ended, and takes nothing of its work for somebody's data.
#[test]
fn metadata_that_was_made_by_half_is_made_anew() {
    for (kind, fill, mib) in [
        ("internal", "set-all", 16),
        ("flex-external", "set-all", 4),
        ("flex-external", "zeroout", 4),
        ("0", "zeroout", 128),
    ] {
        let place = Workdir::with_image(mib * MIB);
        let run = |words: &str| {
            let words = words.replace("KIND", kind);
            place.run(&words.split(' ').collect::<Vec<_>>())
        };
        let create = format!("-v -v - v09 md.img KIND create-md --initialize-bitmap={fill} 2");
        let (code, _, told) = run(&create);
        assert_eq!(code, 0, "{told}");
        let mut writes: Vec<(u64, Vec<u8>)> = told
            .lines()
            .filter_map(|line| line.strip_prefix("write ")?.split_once(" bytes at "))
            .map(|(len, at)| (at.parse().unwrap(), place.bytes(at.parse().unwrap(), len.parse().unwrap())))
            .collect();
        let (superblock, _) = writes.pop().unwrap();
        assert_eq!(writes[0].0, superblock, "what was there is invalid first");
        writes[0].1.fill(0);
        // The log was written in part, too.
        let log = writes[1].clone();
        writes.insert(1, (log.0, log.1[..log.1.len() / 2].to_vec()));
        for done in 1..=writes.len() {
            place.fresh(mib * MIB);
            writes[..done].iter().for_each(|(at, bytes)| place.put(*at, bytes));
            assert_eq!(run("- v09 md.img KIND dump-md").0, 1, "{kind}: {done} writes make no metadata");
            let (code, out, err) = run("- v09 md.img KIND create-md 2");
            assert_eq!(code, 0, "{kind}, {fill}: after {done} writes\n{out}{err}");
            assert_eq!(run("- v09 md.img KIND dump-md").0, 0);
        }
    }
}

#[test]
fn metadata_can_be_made_with_a_history() {
    let place = Workdir::with_image(64 * MIB);
    place.ok("create-md --rotate-uuids --initial-current-uuid 0xABCDEF 3");
    let dump = place.ok("dump-md");
    assert_ne!(field(&dump, "current-uuid"), "0x0000000000ABCDEE");
    assert_eq!(dump.matches("bitmap-uuid 0x0000000000ABCDEE;").count(), 32);
    assert!(dump.contains("        0x0000000000ABCDEE; 0x0000000000000000;"), "{dump}");
    let (code, theirs, _) = place.packaged(&v09("dump-md"));
    assert!(code == 0 && theirs.contains(&format!("current-uuid {};", field(&dump, "current-uuid"))));

    place.ok("create-md --consistent --rotate-uuids 3");
    let dump = place.ok("dump-md");
    assert_eq!(field(&dump, "flags"), "0x00000081");
    let (current, old) = (field(&dump, "current-uuid"), field(&dump, "bitmap-uuid"));
    assert!(current != old && old != "0x0000000000000000" && old != "0x0000000000000004", "{current} {old}");
}

#[test]
fn a_new_bitmap_is_filled_as_wanted() {
    let bits = |place: &Workdir| field(&place.ok("dump-md"), "# bits-set").to_owned();
    let place = Workdir::with_image(64 * MIB);
    place.ok("create-md --initialize-bitmap set-all --effective-size 60M 1");
    // 4 KiB of bitmap, padding included.
    assert_eq!(bits(&place), "32768");
    place.ok("create-md --initialize-bitmap skip --effective-size 60M 1");
    assert_eq!(bits(&place), "32768");
    place.ok("create-md -bpwrite --effective-size 60M 1");
    assert_eq!(bits(&place), "0");
}

#[test]
fn a_forgotten_node_leaves_a_slot_that_counts_since_day_0() {
    let files = recorded();
    let dump = std::str::from_utf8(&files["cases/11-v09-flexext-p3-bitmap/expected/dump-md.stdout"]).unwrap();
    let place = Workdir::with_image(300 * MIB);
    std::fs::write(place.path("x.dump"), dump).unwrap();
    let external = |words: &str| -> (i32, String, String) {
        let all = ["--force", "-", "v09", "md.img", "flex-external"].into_iter().chain(words.split(' '));
        place.run(&all.collect::<Vec<_>>())
    };
    assert_eq!(external("restore-md x.dump").0, 0);
    let index = |dump: &str, node: u32| -> String {
        let entry = dump.split(&format!("peer[{node}] {{")).nth(1).unwrap();
        field(entry, "bitmap-index").to_owned()
    };
    let node = (0..32).find(|n| index(dump, *n) == "0").unwrap();
    assert_eq!(external(&format!("forget-peer --node-id {node}")), (0, String::new(), String::new()));
    let after = external("dump-md").1;
    assert_eq!(index(&after, node), "-1");
    let slot = |dump: &str, n: u32| -> String {
        let from = dump.find(&format!("bitmap[{n}] {{")).unwrap();
        dump[from + 11..from + dump[from..].find('}').unwrap()].to_owned()
    };
    let used = |n: u32| (0..32).any(|node| index(dump, node) == n.to_string());
    assert!(used(0) && used(1) && used(2), "no slot is free: everything is to be resynced");
    assert!(slot(dump, 0).contains("0x00000000000000FF; 0x0000000000000000;"));
    assert!(slot(&after, 0).contains("times 0xFFFFFFFFFFFFFFFF;"), "{after}");
    assert!(!slot(&after, 0).contains("0x00000000000000FF"), "{after}");
    assert_eq!((slot(&after, 1), slot(&after, 2)), (slot(dump, 1), slot(dump, 2)));

    let place = Workdir::with_image(64 * MIB);
    place.ok("create-md 1");
    let (code, _, err) = place.run(&["--force", "-", "v08", "md.img", "internal", "forget-peer"]);
    assert!(code != 0, "{err}");
}

#[test]
fn damaged_logs_are_told_as_the_packaged_tool_does() {
    let files = recorded();
    let mut compared = 0;
    for case in ["20-v09-al-basic", "24-v09-al-not-primary"] {
        for damage in ["all", "first", "second", "half", "newest"] {
            let place = damaged(&files, case, damage);
            let copy = damaged(&files, case, damage);
            let (code, out, err) = place.run(&v09("apply-al"));
            let (their_code, their_out, their_err) = copy.packaged(&v09("apply-al"));
            // The older tool fails with 1, the newer one with 1 or 2; advice follows here.
            let expected = match (their_code, damage) {
                (1, "second" | "half") => 2,
                (code, _) => code,
            };
            assert_eq!((code, &out), (expected, &their_out), "{case} {damage}: {err}");
            let theirs = plain(&their_err);
            assert!(err.starts_with(&theirs), "{case} {damage}\nwant {theirs}\ngot {err}");
            if code == 0 {
                assert_eq!(err, theirs, "{case} {damage}");
                let dumps = (place.packaged(&v09("dump-md")).1, copy.packaged(&v09("dump-md")).1);
                assert_eq!(plain(&dumps.0), plain(&dumps.1), "{case} {damage}");
            }
            compared += 1;
        }
    }
    assert_eq!(compared, 10);
}

/// The recorded image of a case with parts of its log overwritten.
fn damaged(files: &std::collections::BTreeMap<String, Vec<u8>>, case: &str, damage: &str) -> Workdir {
    let place = image(files, case);
    let layout = std::str::from_utf8(&files[&format!("cases/{case}/image.layout")]).unwrap();
    let al: u64 = layout.lines().find_map(|l| l.strip_prefix("al_offset=")).unwrap().parse().unwrap();
    let mut empty = vec![0; 4096];
    empty[..16]
        .copy_from_slice(&[0x69, 0xcb, 0x65, 0xa2, 0, 0, 0, 0, 0x70, 0x9c, 0xc6, 0x51, 0xff, 0xff, 0, 0]);
    if damage != "newest" {
        place.put(al, &empty.repeat(8));
    }
    let (at, blocks) = match damage {
        "all" => (0, 8),
        "first" => (0, 1),
        "second" => (1, 1),
        "half" => (0, 4),
        _ => (2, 1),
    };
    place.put(al + at * 4096, &vec![0x5a; blocks * 4096]);
    place
}

fn image(files: &std::collections::BTreeMap<String, Vec<u8>>, case: &str) -> Workdir {
    let layout = std::str::from_utf8(&files[&format!("cases/{case}/image.layout")]).unwrap();
    let number =
        |name: &str| -> u64 { layout.lines().find_map(|l| l.strip_prefix(name)).unwrap().parse().unwrap() };
    let place = Workdir::with_image(number("device_size="));
    let area = zstd::decode_all(&files[&format!("cases/{case}/image.zst")][..]).unwrap();
    place.put(number("area_offset="), &area);
    place
}

#[test]
fn a_very_verbose_dump_shows_the_log() {
    let files = recorded();
    for case in ["20-v09-al-basic", "22-v09-al-torn", "23-v09-al-striped-7x64k"] {
        let place = image(&files, case);
        let words: Vec<&str> = ["-v"; 10].into_iter().chain(v09("dump-md")).collect();
        let log = |text: &str| -> String {
            let lines = text[text.find("# al {").unwrap()..].lines();
            // Advice about slots that were not used for a long time.
            lines.filter(|l| !l.starts_with("###")).map(|l| format!("{l}\n")).collect()
        };
        let (ours, theirs) = (log(&place.run(&words).1), log(&place.packaged(&words).1));
        assert!(ours == theirs, "{case}: {}", difference(&theirs, &ours));
    }
}

#[test]
fn invalidate_under_a_roster_keeps_the_vote_and_drops_the_generation() {
    let place = Workdir::with_image(64 * MIB);
    assert_eq!(place.run(&v09("create-md 2")).0, 0);
    let disk = std::fs::File::options().read(true).write(true).open(place.path("md.img")).unwrap();
    let read = || image::read_superblock(&disk, Kind::Internal, None).unwrap();
    let (mut superblock, layout, _) = read();
    (superblock.current_uuid, superblock.history[0], superblock.peers[1].bitmap_uuid) = (0x30, 0x10, 0x20);
    let vote = Some(Ledger { serial: 7, ..Ledger::default() });
    for (vote, generations) in [(None, (0x30, 0x10, 0x20)), (vote, (UUID_JUST_CREATED, 0, 0))] {
        superblock.vote = vote;
        image::write_superblock(&disk, &layout, &superblock).unwrap();
        assert_eq!(place.run(&v09("invalidate")).0, 0);
        let after = read().0;
        assert_eq!(after.vote, vote);
        assert_eq!((after.current_uuid, after.history[0], after.peers[1].bitmap_uuid), generations);
    }
}

#[test]
fn the_only_holder_is_invalidated_only_after_a_confirmation() {
    let place = Workdir::with_image(64 * MIB);
    assert_eq!(place.run(&v09("create-md 2")).0, 0);
    let disk = std::fs::File::options().read(true).write(true).open(place.path("md.img")).unwrap();
    let read = || image::read_superblock(&disk, Kind::Internal, None).unwrap();
    let (mut superblock, layout, _) = read();
    superblock.node_id = 1;
    superblock.flags.insert(DeviceFlags::CONSISTENT);
    let unforced = &v09("invalidate")[1..];
    for (holders, command, is_done) in
        [(0b011, unforced, true), (0b010, unforced, false), (0b010, &v09("invalidate")[..], true)]
    {
        let mut ledger = Ledger { serial: 7, ..Ledger::default() };
        ledger.set_voter(Voter::new(Roster::first(NodeMask(0b111), NodeMask(holders))));
        superblock.vote = Some(ledger);
        image::write_superblock(&disk, &layout, &superblock).unwrap();
        let (code, _, err) = place.run(command);
        assert_eq!(code == 0, is_done, "{err}");
        assert_eq!(read().0.flags.contains(DeviceFlags::CONSISTENT), !is_done);
        assert_eq!(err.contains("only replica that has every write"), holders == 0b010, "{err}");
    }
}

#[test]
fn a_dry_run_writes_nothing() {
    let files = recorded();
    let place = image(&files, "20-v09-al-basic");
    std::fs::write(place.path("x.dump"), &files["inputs/v09-p31.dump"]).unwrap();
    let before = place.bytes(1008 * MIB, 16 * MIB);
    for words in [
        "apply-al",
        "create-md 5",
        "restore-md x.dump",
        "wipe-md",
        "outdate",
        "invalidate",
        "forget-peer --node-id 2",
        "set-gi --node-id 1 6",
        "write-dev-uuid 77",
        "check-resize",
    ] {
        let all: Vec<&str> = ["--dry-run", "-v", "-v"].into_iter().chain(v09(words)).collect();
        let (code, _, err) = place.run(&all);
        assert_eq!(code, 0, "{words}: {err}");
        assert!(err.contains("SKIPPED DUE TO DRY-RUN") || words == "check-resize", "{words}: {err}");
        assert!(place.bytes(1008 * MIB, 16 * MIB) == before, "{words}");
    }
    assert!(!place.path("state/drbd-minor--1.lkbd").exists());
}

#[test]
fn restoring_asks_before_data_is_lost_and_takes_what_the_reference_cannot() {
    let files = recorded();
    let place = Workdir::with_image(64 * MIB);
    std::fs::write(place.path("x.dump"), &files["inputs/v09-bb256k.dump"]).unwrap();
    place.put(4086, b"SWAPSPACE2");
    let (code, out, _) = place.run(&v09("restore-md x.dump"));
    assert!(code == 40 && out.contains("Found swap space") && out.contains("Operation refused."), "{out}");
    place.put(4086, b"something.");
    let (code, out, err) = place.run(&["-", "v09", "md.img", "internal", "restore-md", "x.dump"]);
    assert!(code == 1 && out.ends_with("Operation canceled.\n") && err.contains("Do you want"), "{out}{err}");
    assert_eq!(place.run(&v09("dump-md")).0, 1);

    // A coarser bitmap beside the default log: the reference computes offsets for 4 KiB and fails.
    let text = std::str::from_utf8(&files["inputs/v09-bb256k.dump"]).unwrap();
    let text = text
        .replace("al-stripes 2;", "al-stripes 1;")
        .replace("al-stripe-size-4k 4;", "al-stripe-size-4k 8;");
    assert_eq!(text.matches("al-stripe-size-4k 8;").count(), 1);
    std::fs::write(place.path("x.dump"), &text).unwrap();
    place.fresh(1024 * MIB);
    // Stale bits that a short section must not leave behind.
    place.ok("create-md --initialize-bitmap set-all --bitmap-block-size 256k 3");
    let short = text.find("bitmap[0]").map(|at| text[..at].to_owned()).unwrap();
    let short = (0..3).fold(short, |text, n| format!("{text}bitmap[{n}] {{ 0x00000000000000F0; }}\n"));
    std::fs::write(place.path("short.dump"), short).unwrap();
    place.ok("restore-md x.dump");
    let dump = place.ok("dump-md");
    assert_eq!(field(&dump, "bm-byte-per-bit"), "262144");
    place.ok("restore-md short.dump");
    let dump = place.ok("dump-md");
    assert_eq!(field(&dump, "# bits-set"), "4", "{dump}");
}

/// The older tool fails an assertion here.
#[test]
fn external_metadata_can_have_a_coarse_bitmap() {
    let place = Workdir::with_image(2 * MIB);
    let run = |words: &str| {
        let all = ["--force", "-", "v09", "md.img", "flex-external"].into_iter().chain(words.split(' '));
        place.run(&all.collect::<Vec<_>>())
    };
    assert_eq!(run("create-md --bitmap-block-size 64k --effective-size 10G 2").0, 0);
    let dump = run("dump-md").1;
    assert_eq!((field(&dump, "bm-byte-per-bit"), field(&dump, "la-size-sect")), ("65536", "20971520"));
    std::fs::write(place.path("x.dump"), &dump).unwrap();
    let before = place.bytes(0, 2 * MIB);
    place.fresh(2 * MIB);
    let (code, _, err) = run("restore-md x.dump");
    assert_eq!(code, 0, "{err}");
    assert!(place.bytes(0, 2 * MIB) == before);
}

#[test]
fn a_dump_is_verified_without_a_device() {
    let place = Workdir::new();
    std::fs::write(place.path("x.dump"), &recorded()["inputs/v09-p31.dump"]).unwrap();
    let (code, out, err) = place.run(&["7", "v09", "/nowhere", "internal", "verify-dump", "x.dump"]);
    assert_eq!((code, out.as_str(), err.as_str()), (0, "input file parsed ok\n", ""));
}

#[test]
fn conversions_say_what_cannot_be_kept() {
    let place = Workdir::with_image(64 * MIB);
    place.ok("create-md 3");
    let v08 = ["--force", "-", "v08", "md.img", "internal"];
    let run = |words: &[&str]| place.run(&[&v08[..], words].concat());
    let (code, _, err) = run(&["create-md"]);
    assert!(code == 0 && err.contains("Cannot preserve the bitmaps of 3 peers"), "{err}");
    // FullSync is bit 3.
    assert!(run(&["dump-md"]).1.contains("    flags 0x00000088;"));
    assert_eq!(run(&["get-gi"]).1, place.packaged(&[&v08[..], &["get-gi"]].concat()).1);
    let out = place.ok("create-md 3");
    assert!(out.starts_with("Warning: setting max_peers to 1 instead of 3\n"), "{out}");

    place.fresh(64 * MIB);
    place.ok("create-md --bitmap-block-size 64k 1");
    let (code, _, err) = run(&["create-md"]);
    assert!(code == 1 && err.contains("one bit per 4096 bytes"), "{err}");

    // What lies before the metadata is looked at.
    place.fresh(64 * MIB);
    assert_eq!(run(&["create-md"]).0, 0);
    place.put(4086, b"SWAPSPACE2");
    let (code, out, _) = place.run(&v09("create-md 1"));
    assert!(code == 40 && out.contains("Operation refused."), "{out}");
}

/// Runs `drbdmeta` with a terminal on stdin that says this; what was seen there, and the exit status.
fn terminal(place: &Workdir, answers: &str, words: &str) -> (i32, String) {
    let line = format!(
        "printf '{answers}' | script -qefc '{} drbdmeta {words}' /dev/null",
        env!("CARGO_BIN_EXE_palisade")
    );
    let output = Command::new("sh")
        .args(["-c", &line])
        .current_dir(place.dir.path())
        .env("PALISADE_RUNTIME_DIR", place.path("run"))
        .env("PALISADE_STATE_DIR", place.path("state"))
        .output()
        .unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stdout).replace('\r', ""))
}

#[test]
fn only_the_whole_word_yes_is_a_yes() {
    let place = Workdir::with_image(64 * MIB);
    place.ok("create-md 1");
    let wipe = |answer: &str| terminal(&place, &format!("{answer}\\n"), "- v09 md.img internal wipe-md");
    for answer in ["no", "y", "yes please", "YES"] {
        let (code, seen) = wipe(answer);
        assert!(code == 1 && seen.ends_with("Operation cancelled.\n"), "{answer}: {seen}");
        assert!(seen.contains(
            "\nDo you really want to wipe out the DRBD meta data?\n[need to type 'yes' to confirm] "
        ));
    }
    let (code, seen) = wipe("yes");
    assert!(code == 0 && seen.ends_with("DRBD meta data block successfully wiped out.\n"), "{seen}");
}

#[test]
fn metadata_of_a_grown_device_is_offered_to_be_moved() {
    let grown = || {
        let place = Workdir::with_image(64 * MIB);
        place.ok("create-md 1");
        place.ok("write-dev-uuid 0123456789ABCDEF");
        place.image().set_len(96 * MIB).unwrap();
        place
    };
    let create = "- v09 md.img internal create-md 1";
    let place = grown();
    let (code, seen) = terminal(&place, "no\\nno\\n", create);
    assert!(code == 1 && seen.ends_with("Operation cancelled.\n"), "{seen}");
    let (code, seen) = terminal(&place, "yes\\n", create);
    assert!(code == 0 && seen.contains("successfully moved"), "{seen}");
    assert_eq!(place.ok("read-dev-uuid"), "0123456789ABCDEF\n");
    assert_eq!(place.packaged(&v09("read-dev-uuid")).1, "0123456789ABCDEF\n");

    // Nobody there to ask: nothing is done. With --force new metadata is made.
    let place = grown();
    assert_eq!(place.run(&["-", "v09", "md.img", "internal", "create-md", "1"]).0, 1);
    place.ok("create-md 1");
    assert_eq!(place.ok("read-dev-uuid"), "0000000000000000\n");

    // Another device of that size: the UUID tells.
    let place = grown();
    let note = place.path("state/drbd-minor--1.lkbd");
    std::fs::write(&note, "67108864\tmd.img\nuuid:\t00000000000000FF\n").unwrap();
    let (code, _, err) = place.run(&["-", "v09", "md.img", "internal", "check-resize"]);
    assert!(code == 1 && err.contains("no suitable meta data"), "{err}");

    // A directory of one's own.
    let place = grown();
    let own = ["--var-lib-drbd", "elsewhere", "-", "v09", "md.img", "internal", "check-resize"];
    assert_eq!(place.run(&own).0, 1);
    std::fs::rename(place.path("state"), place.path("elsewhere")).unwrap();
    assert_eq!(place.run(&own).0, 0);
}

#[test]
fn suppressed_questions_are_counted() {
    let place = Workdir::with_image(64 * MIB);
    place.ok("create-md 1");
    let (code, _, err) = place.run(&["-fq", "-", "v09", "md.img", "internal", "wipe-md"]);
    assert_eq!(code, 0);
    assert_eq!(err, "# --force --quiet: 1 confirmation(s) suppressed and auto-confirmed\n");
}

#[test]
fn blkid_knows_what_is_written_here() {
    let place = Workdir::with_image(64 * MIB);
    for (format, words) in [("v08", "create-md"), ("v09", "create-md 1")] {
        place.fresh(64 * MIB);
        let all: Vec<&str> =
            ["--force", "-", format, "md.img", "internal"].into_iter().chain(words.split(' ')).collect();
        assert_eq!(place.run(&all).0, 0);
        let out = Command::new("blkid")
            .args(["-p", "-o", "value", "-s", "TYPE"])
            .arg(place.path("md.img"))
            .output();
        let out = out.unwrap_or_else(|e| panic!("blkid must be installed (package util-linux): {e}"));
        assert_eq!(String::from_utf8_lossy(&out.stdout), "drbd\n", "{format}");
    }
}
