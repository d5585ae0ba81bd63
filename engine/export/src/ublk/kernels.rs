//! Kernels whose ublk driver must be left alone.

use palisade_os::kernel::{release, version};
use std::fs;

/// The number of the first PID namespace, which the kernel has fixed.
const FIRST_NAMESPACE: &str = "pid:[4026531836]";

/// Why no device may be made through the driver of the running kernel.
pub(super) fn refusal() -> Option<String> {
    let contained = fs::read_link("/proc/self/ns/pid").is_ok_and(|link| link.as_os_str() != FIRST_NAMESPACE);
    judge(&release(), contained)
}

/// Judges a kernel by its `release`, as `uname -r` shows it. `contained`: this process has a PID namespace that is not
/// the first one.
fn judge(release: &str, contained: bool) -> Option<String> {
    if crashes(release) {
        return Some(format!(
            "creating the first ublk device can crash Linux {release} and take the machine down (fixed in \
             Linux 6.18.6)"
        ));
    }
    // The driver compares the number that a server gives for itself with the one that it has on the host.
    (contained && version(release) >= [6, 17, 0])
        .then(|| "since Linux 6.17, ublk rejects servers in a separate PID namespace".into())
}

/// Whether the driver is one of those that read the map of processors before they make it.
fn crashes(release: &str) -> bool {
    match version(release) {
        [6, 18, 4 | 5] => true,
        // Ubuntu backported the bug, and fixed it in build 41. Its cloud kernels count from 1000, each in its own way.
        [6, 17, 0] => build(release).is_some_and(|(number, _)| !(41..1000).contains(&number)),
        // Proxmox builds these from Ubuntu's 24 to 38.
        [6, 17, 13] => matches!(build(release), Some((4..=13, "pve"))),
        _ => false,
    }
}

/// The build and the flavour of a release such as `6.17.0-1015-azure` or `6.17.13-4-bpo12-pve`.
fn build(release: &str) -> Option<(u32, &str)> {
    let mut parts = release.split('-').skip(1);
    Some((parts.next()?.parse().ok()?, parts.last()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_that_crash_are_left_alone() {
        let crashing = [
            "6.18.4",
            "6.18.5-200.fc43.x86_64",
            "6.18.4-arch1-1",
            "6.17.0-1015-azure",
            "6.17.0-1017-aws",
            "6.17.0-40-generic",
            "6.17.0-35-generic-64k",
            "6.17.13-4-pve",
            "6.17.13-13-pve",
        ];
        for release in crashing {
            let why = judge(release, false).unwrap_or_default();
            assert!(why.contains(release) && why.contains("6.18.6"), "{release}: {why}");
        }
        let sound = [
            "6.18.3",
            "6.18.6",
            "6.18.44-fc",
            "6.18.40",
            "6.17.4",
            "6.17.0-41-generic",
            "6.17.13-3-pve",
            "6.17.13-14-pve",
            "6.17.0-63.fc43.x86_64",
            "6.8.0-1052-azure",
        ];
        for release in
            sound.into_iter().chain(["7.0.0-1006-aws", "6.12.57+deb13-amd64", "6.16.0", "6.18-rc4", ""])
        {
            assert_eq!(judge(release, false), None, "{release}");
        }
    }

    #[test]
    fn servers_in_containers_are_refused_by_new_kernels() {
        assert_eq!(judge("6.16.9", true), None);
        assert!(judge("6.17.1", true).is_some_and(|why| why.contains("PID namespace")));
        assert!(judge("7.0.0", true).is_some());
    }
}
