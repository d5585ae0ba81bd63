//! Thin pools that are full or soon will be, pools that are not mounted or have failed, and backing disks that are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use palisade_conf::HostView;
use palisade_control::ResourceStatus;
use palisade_os::{human, mounts};
use palisade_volume::storage::{self, Usage, pool_mounts};

use crate::problem::{Level, Problem, problem};

pub const NOT_MOUNTED: &str = "pool is not mounted";
const MISSING: &str = "backing disk is missing";
pub const FAILED: &str = "the file system of its pool has shut down";
/// With these problems, a replica is no copy.
pub const LOST: [&str; 2] = [MISSING, FAILED];

const WARNING_PERCENT: u64 = 80;

/// With less, a write of a few extents fails.
const FULL_BYTES: u64 = 32 << 20;

/// The resources of this node, each with a disk of its own.
pub fn disks(views: &[HostView]) -> Vec<(String, PathBuf)> {
    let of = |view: &HostView| {
        let disks = view.volumes.iter().filter_map(|volume| volume.disk.as_ref());
        disks.map(|disk| (view.resource.clone(), PathBuf::from(disk))).collect::<Vec<_>>()
    };
    views.iter().flat_map(of).collect()
}

/// A `pools.toml` that is invalid is reported by the commands that need it.
pub fn usage(disks: &[(String, PathBuf)]) -> Vec<Usage> {
    storage::usage(disks).unwrap_or_default()
}

/// A pool is a problem only if its volumes could still fill it.
pub fn problems(pools: &[Usage], running: &[&ResourceStatus]) -> Vec<Problem> {
    let of = |pool: &Usage| {
        let volumes = BTreeSet::from_iter(&pool.volumes);
        let own =
            running.iter().filter(|state| volumes.contains(&state.name)).flat_map(|state| &state.devices);
        let promised: u64 =
            own.filter_map(|device| device.statistics).map(|statistics| statistics.size * 1024).sum();
        let (name, free) = (&pool.name, human::size(pool.free));
        let remedy = vec![
            "lvextend -L +SIZE VG/POOL   # only for a thin pool; otherwise free space in its file system"
                .to_owned(),
        ];
        if pool.free < FULL_BYTES {
            let text = format!(
                "Pool {name} is full ({free} free). A replica that needs more space fails and is detached; free some, then \
                 run 'palisade drbdadm adjust all'. That of a service is attached again automatically."
            );
            return Some(problem(Level::Bad, &format!("pool {name}"), "pool is full", text, remedy));
        }
        let text = format!(
            "Pool {name} is {} % full ({free} free), and its volumes can fill it.",
            pool.percent_used()
        );
        (pool.percent_used() >= WARNING_PERCENT && promised > pool.free)
            .then(|| problem(Level::Weak, &format!("pool {name}"), "pool is almost full", text, remedy))
    };
    let used = pools.iter().filter(|pool| pool.thin && !pool.volumes.is_empty());
    used.flat_map(|pool| [of(pool), metadata(pool), zeroing(pool)]).flatten().collect()
}

fn zeroing(pool: &Usage) -> Option<Problem> {
    let text = format!(
        "Thin pool {} does not zero new blocks. Old data can appear in unwritten parts of its volumes, and their replicas then \
         differ. It gets no new disks and no restores.",
        pool.name
    );
    let remedy = vec!["lvchange --zero y VG/POOL".to_owned()];
    pool.skips_zeroing.then(|| {
        problem(Level::Weak, &format!("pool {}", pool.name), "pool does not zero new blocks", text, remedy)
    })
}

fn metadata(pool: &Usage) -> Option<Problem> {
    let percent = pool.metadata_percent.filter(|percent| u64::from(*percent) >= WARNING_PERCENT)?;
    let text = format!(
        "The metadata of pool {} is {percent} % full. When it is full, the pool fails and its replicas are detached.",
        pool.name
    );
    let remedy = vec!["lvextend --poolmetadatasize +SIZE VG/POOL".to_owned()];
    Some(problem(Level::Weak, &format!("pool {}", pool.name), "pool metadata is almost full", text, remedy))
}

/// The file systems of pools that are not mounted. They cause most other problems of their volumes.
pub fn unmounted(disks: &[(String, PathBuf)]) -> Vec<Problem> {
    let causes = BTreeSet::from_iter(missing(disks).filter_map(|(_, path)| why_unmounted(path)));
    causes.into_iter().map(|text| not_mounted("pools", text)).collect()
}

/// Whether a disk of the resource is on a file system that is not mounted.
pub fn is_unmounted(view: &HostView) -> bool {
    missing(&disks(std::slice::from_ref(view))).any(|(_, path)| why_unmounted(path).is_some())
}

fn why_unmounted(disk: &Path) -> Option<String> {
    pool_mounts::check_usable(disk).err().map(|why| format!("{why:#}."))
}

fn not_mounted(about: &str, text: String) -> Problem {
    let remedy = vec![
        "mount --all   # or mount only that file system".to_owned(),
        "palisade node catch-up".to_owned(),
        "palisade drbdadm adjust all   # for the volumes that Pacemaker does not manage".to_owned(),
    ];
    problem(Level::Weak, about, NOT_MOUNTED, text, remedy)
}

fn missing(disks: &[(String, PathBuf)]) -> impl Iterator<Item = &(String, PathBuf)> {
    disks.iter().filter(|(_, path)| path.try_exists().is_ok_and(|exists| !exists))
}

/// The resources whose disk is a file in a file system that has shut down. Their engines notice that only at the next I/O.
pub fn failed(disks: &[(String, PathBuf)]) -> Vec<Problem> {
    let mut directories = BTreeMap::new();
    let of = |(name, path): &(String, PathBuf)| {
        let directory = path.parent().filter(|_| !path.starts_with("/dev"))?;
        let has_failed =
            *directories.entry(directory.to_owned()).or_insert_with(|| mounts::has_shut_down(path));
        let text = || {
            format!(
                "The file system of {} has shut down after an error, so this copy is unusable.",
                directory.display()
            )
        };
        let remedy = || {
            vec![
                "journalctl -k -e   # shows the cause".to_owned(),
                format!(
                    "palisade drbdadm detach --force {name}   # and each other volume in that pool, if it is still attached"
                ),
                "umount MOUNTPOINT && mount MOUNTPOINT   # repair the file system in between, if necessary"
                    .to_owned(),
                format!(
                    "palisade drbdadm attach {name}   # if it fails, a process still has the old mount: reboot this node"
                ),
            ]
        };
        has_failed.then(|| problem(Level::Bad, name, FAILED, text(), remedy()))
    };
    disks.iter().filter_map(of).collect()
}

/// The disks that are missing or [failed]. An engine keeps using a file that was deleted, so nothing else shows the loss before
/// the next start.
pub fn lost_disks(disks: &[(String, PathBuf)]) -> Vec<Problem> {
    let of = |(name, path): &(String, PathBuf)| {
        if let Some(text) = why_unmounted(path) {
            return not_mounted(name, text);
        }
        let text = format!(
            "The backing disk {} does not exist. Its pool may not be mounted or active.",
            path.display()
        );
        let remedy = vec![
            format!("palisade drbdadm detach {name}   # only if it is lost for good, and still attached"),
            format!(
                "palisade volume add-replica {name} {}   # only then, for a logical volume, zvol or file: creates it again",
                palisade_os::hostname()
            ),
        ];
        problem(Level::Weak, name, MISSING, text, remedy)
    };
    missing(disks).map(of).chain(failed(disks)).collect()
}

pub fn not_responding() -> Problem {
    let text = "The pools cannot be queried: LVM, ZFS or a file system is not responding.".to_owned();
    problem(Level::Weak, "pools", "pools not responding", text, vec!["journalctl -k -e".to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pool_that_its_volumes_can_fill_is_a_problem() {
        let json = r#"[{"name": "web", "role": "Primary", "devices": [{"volume": 0, "minor": 0, "disk-state": "UpToDate", "size": 10485760}]}]"#;
        let web = ResourceStatus::read_all(json).unwrap().remove(0);
        let level = |size: u64, free: u64, thin| {
            let pool = Usage {
                name: "fast".to_owned(),
                size: size << 30,
                free: free << 20,
                thin,
                metadata_percent: None,
                skips_zeroing: false,
                volumes: vec!["web".to_owned()],
            };
            problems(&[pool], &[&web]).pop().map(|problem| problem.level)
        };
        assert_eq!(
            [level(20, 5000, true), level(20, 4000, true), level(20, 4, true)],
            [None, Some(Level::Weak), Some(Level::Bad)]
        );
        assert_eq!([level(1000, 20_000, true), level(20, 0, false)], [None, None]);
    }

    #[test]
    fn a_thin_pool_must_zero_new_blocks() {
        let json = r#"{"name": "fast", "size": 1000000000, "free": 1000000000, "thin": true, "skips-zeroing": true, "volumes": ["web"]}"#;
        let found = problems(&[serde_json::from_str(json).unwrap()], &[]).pop().unwrap();
        assert!(found.text.starts_with("Thin pool fast does not zero new blocks"));
    }

    #[test]
    fn an_empty_pool_can_run_out_of_metadata() {
        let found = |percent| {
            let (name, volumes) = ("fast".to_owned(), vec!["web".to_owned()]);
            let pool = Usage {
                name,
                size: 1 << 40,
                free: 1 << 40,
                thin: true,
                metadata_percent: Some(percent),
                skips_zeroing: false,
                volumes,
            };
            problems(&[pool], &[]).pop().map(|problem| problem.text)
        };
        assert_eq!(found(79), None);
        assert!(found(80).unwrap().starts_with("The metadata of pool fast is 80 % full"));
    }
}
