//! Random sequences of writes, rot, scrubs, failovers, growth, prunes and power cuts. Afterwards, every backup that is listed
//! as good has to restore to the volume's bytes at its moment, with Palisade and with the stock restic.
//!
//! Those bytes are what was written. The one exception is rot that a resync or `scrub resolve` has copied to a second
//! disk, which has become the volume's data. `PALISADE_SEEDS=FIRST-LAST` selects the sequences.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::*;
use palisade_ocf_tests::{must, staged};

const BLOCK: usize = 4096;
const STEPS: usize = 12;

/// The directory that the test shares with all nodes.
const SHARED: &str = "/srv/shared";

#[derive(Clone, Default)]
struct Model {
    written: Vec<u8>,
    rots: Vec<Rot>,
}

#[derive(Clone)]
struct Rot {
    at: usize,
    data: Vec<u8>,
    node: &'static str,
    is_copied: bool,
}

struct Sequence<'s> {
    lab: &'s Lab,
    shared: &'s Path,
    random: fastrand::Rng,
    replicas: &'static [&'static str],
    primary: &'static str,
    down: Option<&'static str>,
    model: Model,
    /// No disk has rotted since a scrub found them equal.
    is_clean: bool,
    /// The start of each backup command, in milliseconds since 1970.
    moments: Vec<(u64, Model)>,
}

#[test]
fn every_good_backup_restores_to_its_moment() {
    let seeds = std::env::var("PALISADE_SEEDS").unwrap_or_else(|_| "1-3".to_owned());
    let (first, last) = seeds.split_once('-').unwrap();
    let _turn = Turn::take().unwrap();
    let shared = tempfile::tempdir().unwrap();
    fs::write(shared.path().join("password"), "open $esame").unwrap();
    let bind = format!("{}:{SHARED}", shared.path().display());
    let lab = Lab::servers_with(3, &staged().unwrap(), &["--bind", &bind]).unwrap();
    for seed in first.parse::<u64>().unwrap()..=last.parse().unwrap() {
        println!("seed {seed}");
        let mut sequence = Sequence::new(&lab, shared.path(), seed);
        // Without digests, most backups after the first rot would be undecided.
        match seed % 4 {
            0 => {}
            1 => sequence.scrub(false),
            _ => sequence.back_up(),
        }
        (0..STEPS).for_each(|_| sequence.step());
        sequence.check();
    }
}

impl Model {
    #[track_caller]
    fn check(&self, image: &[u8], what: &str) {
        assert_eq!(image.len(), self.written.len(), "{what}");
        for (at, found) in (0..).step_by(BLOCK).zip(image.chunks(BLOCK)) {
            let is_copy = self.rots.iter().any(|rot| rot.is_copied && rot.at == at && rot.data == found);
            assert!(*found == self.written[at..at + BLOCK] || is_copy, "{what} is wrong at byte {at}");
        }
    }
}

impl<'s> Sequence<'s> {
    fn new(lab: &'s Lab, shared: &'s Path, seed: u64) -> Self {
        let (replicas, on) = match seed % 3 {
            0 => (&NODES[..3], "alice,bob,charlie"),
            _ => (&NODES[..2], "alice,bob --tiebreaker charlie"),
        };
        let model = Model { written: vec![0; 4 << 20], rots: Vec::new() };
        let random = fastrand::Rng::with_seed(seed);
        let sequence = Self {
            lab,
            shared,
            random,
            replicas,
            primary: "alice",
            down: None,
            model,
            is_clean: true,
            moments: Vec::new(),
        };
        sequence.run(&new_repository(&format!("{SHARED}/repository")));
        sequence.run(&format!(
            "palisade volume create web --size 4M --on {on} && {SHORT_TIMEOUTS} && palisade volume scrub schedule web off && \
             palisade backup set web --repository {SHARED}/repository --password-file {SHARED}/password"
        ));
        sequence.retry("palisade drbdadm primary web");
        sequence
    }

    fn step(&mut self) {
        match self.random.u8(..28) {
            0..7 => self.write(),
            7..11 => self.rot(),
            11 => self.scrub(false),
            12..14 => self.scrub(true),
            14..16 => self.fail_over(),
            16 => self.grow(),
            17..19 => self.prune(),
            19 => self.power_cut(false),
            20 => self.power_cut(true),
            _ => self.back_up(),
        }
    }

    fn write(&mut self) {
        let at = self.random_block();
        let end = self.model.written.len().min(at + self.random.usize(1..300) * BLOCK);
        println!("  write {at}..{end}");
        self.random.fill(&mut self.model.written[at..end]);
        self.model.rots.retain(|rot| !(at..end).contains(&rot.at));
        self.retry(&self.dd(&self.model.written[at..end], "/dev/drbd100", at));
    }

    fn rot(&mut self) {
        let (node, at, mut data) = (self.random_replica(), self.random_block(), vec![0; BLOCK]);
        println!("  rot at {at} on {node}");
        self.random.fill(&mut data);
        succeeds(self.lab, node, &self.dd(&data, "/var/lib/volumes/web", at));
        self.model.rots.push(Rot { at, data, node, is_copied: false });
        self.is_clean = false;
    }

    fn scrub(&mut self, resolves: bool) {
        self.recover();
        let kept = self.random_replica();
        let mut is_equal = shell(self.lab, self.primary, "palisade volume scrub start web --wait").success;
        println!("  scrub: equal {is_equal}");
        if !is_equal && resolves {
            println!("  keep {kept}");
            self.run(&format!("palisade volume scrub resolve web --keep {kept} --yes"));
            is_equal = true;
        }
        self.find_copies();
        if is_equal {
            // From here on, a backup must not have an older content either.
            let written = self.disk(kept);
            self.model.check(&written, "the scrubbed volume");
            (self.model, self.is_clean) = (Model { written, rots: Vec::new() }, true);
        }
    }

    fn fail_over(&mut self) {
        if self.down != Some(self.primary) {
            self.retry("palisade drbdadm secondary web");
        }
        self.primary = self.up().into_iter().rfind(|node| *node != self.primary).unwrap_or(self.primary);
        println!("  promote {}", self.primary);
        self.retry("palisade drbdadm primary web");
    }

    fn grow(&mut self) {
        self.recover();
        let old = self.model.written.len();
        println!("  grow");
        self.model.written.resize(old + self.random.usize(1..4) * (512 << 10), 0);
        self.run(&format!("palisade volume grow web {}K", self.model.written.len() >> 10));
        self.recover();
        // The new space has no defined content.
        self.retry(&self.dd(&self.model.written[old..], "/dev/drbd100", old));
    }

    fn prune(&mut self) {
        let (all, choice) = (ids(self.lab, self.primary), self.random.usize(..));
        if let Some(id) = all.get(choice % all.len().max(1)) {
            println!("  forget {id}");
            self.run(&format!("palisade backup delete web {id} --yes"));
        }
    }

    fn power_cut(&mut self, is_during_backup: bool) {
        self.recover();
        let (victim, node, delay) = (self.random_replica(), self.random_replica(), self.random.u64(..2000));
        println!("  power cut on {victim}, during a backup: {is_during_backup}");
        let running = is_during_backup.then(|| {
            self.note_moment();
            let running = self.lab.begin(node, &["palisade", "backup", "create", "web"]).unwrap();
            // Any moment is right for the fault.
            std::thread::sleep(Duration::from_millis(delay));
            running
        });
        self.lab.power_cut(victim).unwrap();
        self.down = Some(victim);
        if victim == self.primary {
            self.fail_over();
        }
        if let Some(mut running) = running {
            // A node that has booted resets the connections, which ends the sessions sooner than a timeout.
            self.recover();
            running.wait().unwrap();
            for node in &NODES[..3] {
                until("the end of the sessions", || {
                    !shell(self.lab, node, "pgrep -f '[v]olume serve'").success
                });
            }
            // A prune on another node would have to wait for the victim's lock to become stale.
            self.restic("unlock --remove-all");
        } else if self.random.bool() {
            self.recover();
        }
    }

    fn back_up(&mut self) {
        let (node, full) = (self.random_replica(), if self.random.u8(..5) == 0 { "--full" } else { "" });
        self.note_moment();
        let ran = shell(self.lab, node, &format!("palisade backup create web --json {full}"));
        assert!(matches!(ran.code, Some(0 | 3)), "{ran:?}");
        let created: Value = serde_json::from_str(&ran.out).unwrap();
        println!("  backup {} on {node} {full}: {}", created["id"], created["state"]);
        assert!(created["state"] == "good" || !self.is_clean || self.up().len() == 1, "{ran:?}");
    }

    fn check(mut self) {
        self.scrub(true);
        self.back_up();
        self.retry("palisade drbdadm secondary web");
        let all: Vec<Value> = serde_json::from_str(&self.run("palisade backup list web --json")).unwrap();
        for backup in all.iter().filter(|backup| backup["state"] == "good") {
            let (id, time) = (backup["id"].as_str().unwrap(), backup["time-ms"].as_u64().unwrap());
            let (_, model) = self.moments.iter().rfind(|(start, _)| *start <= time).unwrap();
            self.restic(&format!("dump {id} / | tar -xO >image"));
            let image = fs::read(self.shared.join("image")).unwrap();
            model.check(&image, &format!("backup {id}"));
            self.run(&format!("palisade backup restore web {id} --yes"));
            for node in self.replicas {
                assert!(self.disk(node).starts_with(&image), "the restore of {id} differs on {node}");
            }
            println!("  restored {id}, with copied rot: {}", image != model.written);
        }
        self.run("palisade volume delete web --yes");
    }

    /// Boots the node that is down, and waits until all replicas are in sync.
    fn recover(&mut self) {
        if let Some(node) = self.down.take() {
            println!("  boot {node}");
            power_on(self.lab, node);
        }
        redundant(self.lab);
        self.find_copies();
    }

    fn find_copies(&mut self) {
        for node in self.up().into_iter().filter(|_| !self.is_clean) {
            let disk = self.disk(node);
            for rot in self.model.rots.iter_mut().filter(|rot| rot.node != node) {
                rot.is_copied |= disk[rot.at..].starts_with(&rot.data);
            }
        }
    }

    fn note_moment(&mut self) {
        self.find_copies();
        self.moments.push((SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64, self.model.clone()));
    }

    fn disk(&self, node: &str) -> Vec<u8> {
        let bytes = self.model.written.len();
        succeeds(
            self.lab,
            node,
            &format!("dd if=/var/lib/volumes/web of={SHARED}/disk bs={bytes} count=1 iflag=direct"),
        );
        fs::read(self.shared.join("disk")).unwrap()
    }

    /// A command that writes data.
    fn dd(&self, data: &[u8], to: &str, at: usize) -> String {
        fs::write(self.shared.join("data"), data).unwrap();
        format!(
            "dd if={SHARED}/data of={to} bs=1M seek={at} oflag=direct,seek_bytes conv=notrunc,nocreat,fsync"
        )
    }

    fn restic(&self, words: &str) {
        let line = format!("cd \"$0\" && restic --no-cache -r repository -p password {words}");
        must(&["sh", "-c", &line, self.shared.to_str().unwrap()]).unwrap();
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        succeeds(self.lab, self.primary, line)
    }

    /// For a command that fails until the engines have noticed a change.
    #[track_caller]
    fn retry(&self, line: &str) {
        shows(self.lab, self.primary, &format!("{line} && echo done"), "done");
    }

    fn up(&self) -> Vec<&'static str> {
        self.replicas.iter().copied().filter(|node| self.down != Some(node)).collect()
    }

    fn random_replica(&mut self) -> &'static str {
        let up = self.up();
        self.random.choice(up).unwrap()
    }

    fn random_block(&mut self) -> usize {
        self.random.usize(..self.model.written.len() / BLOCK) * BLOCK
    }
}
