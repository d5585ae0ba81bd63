//! `palisade volume scrub` against two real engines with an ext4 file system.

use std::fs;
use std::process::{Command, Stdio};

use crate::support::loop_device::run;
use crate::support::{Cluster, Node, Setup, until};

/// Whether it succeeded, and all that it printed.
fn palisade(node: &Node, line: &str) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_palisade"));
    command.args(line.split(' ')).env("PALISADE_RUNTIME_DIR", &node.dir).env("PALISADE_STATE_DIR", &node.dir);
    let out =
        command.env("PALISADE_CONFIG", node.dir.join("palisade.toml")).stdin(Stdio::null()).output().unwrap();
    (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
}

#[track_caller]
fn check(node: &Node, line: &str, succeeds: bool, parts: &[&str]) {
    let (is_ok, text) = palisade(node, line);
    assert!(is_ok == succeeds && parts.iter().all(|part| text.contains(part)), "{line}: {text}");
}

#[test]
fn an_undecided_difference_is_reported_with_its_file_and_settled_by_hand() {
    let mut cluster = Cluster::ready(&Setup { bytes: 16 << 20, ..Setup::default() });
    let (tree, image) = (cluster.nodes[0].dir.join("tree"), cluster.nodes[0].dir.join("image"));
    fs::create_dir(&tree).unwrap();
    fs::write(tree.join("ledger.db"), vec![0xa7; 3 << 20]).unwrap();
    run("mkfs.ext4", &["-q", "-d", tree.to_str().unwrap(), image.to_str().unwrap(), "12M"]);
    let content = fs::read(image).unwrap();
    let in_file =
        content.chunks(1 << 20).position(|chunk| chunk.iter().all(|byte| *byte == 0xa7)).unwrap() as u64;
    cluster.fill(&content);
    until("both replicas", || cluster.nodes[0].scrub_status().obstacle.is_none().then_some(()));
    let [primary, secondary] = &cluster.nodes[..] else { unreachable!() };

    check(primary, "volume scrub show", true, &["r0/0: never verified\n", "every 7 days, next due"]);
    check(primary, "volume scrub start r0 --wait", true, &[" s ago, equal\n"]);
    check(primary, "volume scrub resolve r0 --keep n1 --yes", false, &["no difference is undecided"]);
    primary.nbd().write(in_file << 20, &[0xa7; 512]).unwrap();
    primary.flip((in_file << 20) + 4096);
    let undecided =
        ["1 MiB undecided", "files:     /ledger.db\n", "palisade volume scrub resolve r0/0 --keep NODE"];
    check(secondary, "volume scrub start r0/0 --wait", false, &undecided);
    let json: serde_json::Value =
        serde_json::from_str(&palisade(primary, "volume scrub show r0 --json").1).unwrap();
    assert_eq!(
        (&json[0]["files"][0], &json[0]["chunks"][0]),
        (&"/ledger.db".into(), &(in_file << 20).into())
    );
    check(
        primary,
        "explain r0",
        false,
        &["cannot tell which copy is right", "palisade volume scrub show r0/0"],
    );
    let metric = "palisade_device_scrub_undecided_bytes{minor=\"900\",name=\"r0\",volume=\"0\"} 1048576";
    check(primary, "monitor metrics --once", true, &[metric]);

    check(primary, "volume scrub resolve r0 --keep n7 --yes", false, &["'n7' is not a node of r0"]);
    check(primary, "volume scrub resolve r0 --keep n1", false, &["nothing was changed"]);
    assert!(primary.stored(content.len()) != content);
    check(primary, "volume scrub resolve r0 --keep n1 --yes", true, &["repaired on"]);
    assert!(primary.stored(content.len()) == content);
    assert!(palisade(primary, "explain r0").1.contains("had wrong or unreadable data"));

    check(primary, "volume scrub schedule r0 30d", true, &["every 30 days"]);
    check(primary, "volume scrub schedule r0 off", true, &[]);
    check(primary, "volume scrub show r0", true, &["schedule:  off\n"]);
    check(primary, "volume scrub stop r0", true, &["no scrub is running"]);
    check(primary, "volume scrub start r0/3", false, &["no such volume"]);
    cluster.nodes[1].down();
    until("the loss", || cluster.nodes[0].scrub_status().obstacle);
    check(
        &cluster.nodes[0],
        "volume scrub start r0",
        false,
        &["cannot scrub: the replica on n1 is disconnected"],
    );
}
