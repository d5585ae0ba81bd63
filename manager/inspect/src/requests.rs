//! How many requests programs gave a device, and how long they took: what the kernel counts for every disk, whoever serves
//! it.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;

use palisade_control::ResourceStatus;

/// Requests since the device is there. Times are sums over all requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// How many reads have ended.
    pub reads: u64,
    /// Milliseconds that they took.
    pub read_ms: u64,
    /// How many writes have ended.
    pub writes: u64,
    /// Milliseconds that they took.
    pub write_ms: u64,
}

impl Requests {
    /// Of `/dev/drbd…` with this minor. `None` if there is no such device.
    fn of(minor: u32) -> Option<Self> {
        let number = std::fs::metadata(format!("/dev/drbd{minor}")).ok()?.rdev();
        let (major, minor) = (nix::sys::stat::major(number), nix::sys::stat::minor(number));
        Self::parse(&std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?)
    }

    /// The kernel's `Documentation/block/stat.rst`.
    fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<u64> = text.split_whitespace().map_while(|word| word.parse().ok()).collect();
        let [reads, _, _, read_ms, writes, _, _, write_ms, ..] = numbers[..] else { return None };
        Some(Self { reads, read_ms, writes, write_ms })
    }

    /// Of all devices of these resources, by minor.
    #[must_use]
    pub fn of_all(all: &[ResourceStatus]) -> HashMap<u32, Self> {
        let minors = all.iter().flat_map(|resource| &resource.devices).map(|device| device.minor);
        minors.filter_map(|minor| Some((minor, Self::of(minor)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_line_is_read() {
        let line = "     446        0   10962      120       89      12     1208      354        0      296      474        0        0        0        0        0        0\n";
        let requests = Requests { reads: 446, read_ms: 120, writes: 89, write_ms: 354 };
        assert_eq!(Requests::parse(line), Some(requests));
        assert_eq!(Requests::parse("446 0 x"), None);
    }
}
