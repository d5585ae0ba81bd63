//! `palisade backup` with the stock restic. Charlie, the tiebreaker, is also the server that has the repository.

#![allow(clippy::unwrap_used)]

mod commands;
mod damage;
mod faults;
mod postgresql;
mod proof;
mod s3;
mod sequences;
mod sharing;

use crate::servers::{
    LOOP_DEVICES, NODES, SHORT_TIMEOUTS, fails, healthy, interrupt, power_on, shell, shows, some_servers,
    succeeds, until,
};
use palisade_ocf_tests::{Lab, Turn, top};
use serde_json::Value;

const MIB: u64 = 1 << 20;

const SFTP: &str = "--repository sftp:charlie:/srv/backups --password-file /root/password";

/// On charlie, without Palisade.
const RESTIC: &str = "restic --no-cache --repo /srv/backups --password-file /root/password";

fn servers() -> Lab {
    let lab = some_servers(3);
    for node in &NODES[..3] {
        // As Notepad saves it.
        lab.write(node, "/root/password", "\u{feff}open $esame\r\n").unwrap();
        succeeds(&lab, node, LOOP_DEVICES);
    }
    // Its greeting would break SFTP.
    succeeds(&lab, "charlie", "rm /root/.bashrc");
    succeeds(&lab, "charlie", &new_repository("/srv/backups"));
    lab
}

/// A command that creates an empty repository. Its key has a trivial scrypt cost, which saves half a second in each call.
pub fn new_repository(at: &str) -> String {
    let template = top().join("ocf-tests/tests/cluster/backups/repository");
    let archive = palisade_ocf_tests::must(&[
        "sh",
        "-c",
        "tar -C \"$0\" -cz . | base64 -w0",
        template.to_str().unwrap(),
    ])
    .unwrap();
    format!(
        "rm -rf {at} && mkdir {at} && cd {at} && mkdir data index locks snapshots && echo {archive} | base64 -d | tar -xz"
    )
}

/// The servers with a volume of 32 MiB, of which the first 4 have data.
fn configured() -> Lab {
    let lab = servers();
    create_volume(&lab, "");
    scramble(&lab, "alice", 0, 4);
    backup(&lab, "alice", &format!("set web {SFTP}"));
    lab
}

/// Installs a program of conda-forge.
fn install(lab: &Lab, node: &str, program: &str) {
    let programs = std::env::var("PALISADE_CONDA").unwrap();
    lab.must_on(node, &["install", &format!("{programs}/bin/{program}"), "/usr/local/bin"]).unwrap();
}

/// Runs a command that has to finish with damage. Returns all its output.
#[track_caller]
fn flawed(lab: &Lab, node: &str, words: &str) -> String {
    let ran = shell(lab, node, &format!("palisade backup {words} 2>&1"));
    assert_eq!(ran.code, Some(3), "{words}: {}", ran.out);
    ran.out
}

fn create_volume(lab: &Lab, more: &str) {
    succeeds(
        lab,
        "alice",
        &format!("palisade volume create web --size 32M --on alice,bob --tiebreaker charlie {more}"),
    );
}

#[track_caller]
fn backup(lab: &Lab, node: &str, words: &str) -> String {
    succeeds(lab, node, &format!("palisade backup {words}"))
}

#[track_caller]
fn refused(lab: &Lab, node: &str, words: &str, why: &str) {
    fails(lab, node, &format!("palisade backup {words}"), &[why]);
}

struct Created {
    id: String,
    node: String,
    read: u64,
    state: String,
}

#[track_caller]
fn create(lab: &Lab, node: &str, words: &str) -> Created {
    let created: Value = serde_json::from_str(&backup(lab, node, &format!("create {words} --json"))).unwrap();
    let text = |field: &str| created[field].as_str().unwrap().to_owned();
    Created {
        id: text("id"),
        node: text("node"),
        state: text("state"),
        read: created["read"].as_u64().unwrap(),
    }
}

#[track_caller]
fn ids(lab: &Lab, node: &str) -> Vec<String> {
    listed(lab, node, "id")
}

#[track_caller]
fn listed(lab: &Lab, node: &str, field: &str) -> Vec<String> {
    let list: Vec<Value> = serde_json::from_str(&backup(lab, node, "list web --json")).unwrap();
    list.iter().map(|backup| backup[field].as_str().unwrap().to_owned()).collect()
}

/// What `palisade status` reports about the backups.
fn summary(lab: &Lab) -> Value {
    let status: Value =
        serde_json::from_str(&shell(lab, "charlie", "palisade status --json --timeout 30").out).unwrap();
    status["volumes"].as_array().unwrap().iter().find(|volume| volume["name"] == "web").unwrap()["backup"]
        .clone()
}

/// The checksum of the image in a backup, as stock restic and tar restore it.
#[track_caller]
fn stored(lab: &Lab, id: &str) -> String {
    succeeds(lab, "charlie", &format!("{RESTIC} dump {id} / >/tmp/dump && tar -xOf /tmp/dump | md5sum"))
}

/// The checksum of so many MiB of a volume's disk.
#[track_caller]
fn on_disk(lab: &Lab, node: &str, volume: &str, mib: u64) -> String {
    succeeds(
        lab,
        node,
        &format!("dd if=/var/lib/volumes/{volume} bs=1M count={mib} iflag=direct status=none | md5sum"),
    )
}

/// Writes new data to these MiB of the volume.
fn scramble(lab: &Lab, node: &str, start: u64, count: u64) {
    let dd =
        format!("dd if=/dev/urandom of=/dev/drbd100 bs=1M seek={start} count={count} conv=fsync,nocreat");
    until("a write", || shell(lab, node, &dd).success);
}

/// Waits until the three nodes are connected and in sync, whatever a scrub has found.
fn redundant(lab: &Lab) {
    let in_sync = "palisade drbdsetup status web --verbose | grep -cE ' disk:UpToDate|Established peer-disk:(UpToDate|Diskless)'";
    for node in ["alice", "bob"] {
        shows(lab, node, in_sync, "3");
    }
    shows(lab, "alice", "palisade monitor metrics --once | grep ^palisade_device_guaranteed", "} 1");
}
