//! Computes how large a snapshot must be, and whether there is room for the group.
//!
//! A thick snapshot needs room for what is out of sync, plus `--additional`, plus `--percent` of the volume for what is
//! written meanwhile (`spec/handlers.md` §2). Thin snapshots and those of ZFS need the same free room in their pool.

use std::collections::BTreeMap;

/// What decides a size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Need {
    /// KiB that the resync will overwrite.
    pub out_of_sync_kib: u64,
    /// `--additional`.
    pub additional_kib: u64,
    /// `--percent`.
    pub percent: u64,
    /// The volume.
    pub volume_kib: u64,
}

impl Need {
    /// The room for changes, in KiB, as the reference computes it.
    pub const fn kib(&self) -> u64 {
        let growth = self.volume_kib / 100 * self.percent + self.volume_kib % 100 * self.percent / 100;
        self.out_of_sync_kib.saturating_add(self.additional_kib).saturating_add(growth)
    }

    /// The same, but no more than a snapshot can ever use: each block of 4 KiB with 16 bytes of bookkeeping, and a
    /// header. `lvcreate` has the same limit.
    pub const fn usable_kib(&self) -> u64 {
        let most = self.volume_kib + self.volume_kib / 256 + 16;
        if self.kib() < most { self.kib() } else { most }
    }
}

/// A request for room in one place (a volume group, a thin pool, a ZFS pool).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The place.
    pub place: String,
    /// What is wanted.
    pub kib: u64,
    /// Room is given in units of this many KiB.
    pub unit_kib: u64,
    /// What the place has free.
    pub free_kib: u64,
}

/// The places that have not enough room for all that is wanted of them, as sentences.
pub fn short(requests: &[Request]) -> Vec<String> {
    totals(requests)
        .into_iter()
        .filter(|(_, (wanted, free))| wanted > free)
        .map(|(place, (wanted, free))| {
            format!("{place} has {free} KiB free but the snapshots need {wanted} KiB")
        })
        .collect()
}

/// What each request gets: what it wants, or its share of what is there (whole units).
pub fn shares(requests: &[Request]) -> Vec<u64> {
    let totals = totals(requests);
    requests
        .iter()
        .map(|r| match totals.get(r.place.as_str()) {
            Some((wanted, free)) if wanted > free && *wanted > 0 => {
                let unit = r.unit_kib.max(1);
                let share = u128::from(rounded(r)) * u128::from(*free) / u128::from(*wanted);
                u64::try_from(share).unwrap_or(0) / unit * unit
            }
            _ => r.kib,
        })
        .collect()
}

fn rounded(request: &Request) -> u64 {
    request.kib.next_multiple_of(request.unit_kib.max(1))
}

fn totals(requests: &[Request]) -> BTreeMap<&str, (u64, u64)> {
    let mut totals = BTreeMap::new();
    for request in requests {
        let entry = totals.entry(request.place.as_str()).or_insert((0_u64, request.free_kib));
        entry.0 = entry.0.saturating_add(rounded(request));
    }
    totals
}

#[cfg(test)]
mod tests {
    use super::*;

    fn need(oos: u64, additional: u64, percent: u64) -> Need {
        Need { out_of_sync_kib: oos, additional_kib: additional, percent, volume_kib: 1 << 20 }
    }

    #[test]
    fn sizes_are_those_of_the_reference() {
        assert_eq!(need(4096, 10_240, 10).kib(), 119_193);
        assert_eq!(need(4096, 0, 15).kib(), 161_382);
    }

    #[test]
    fn no_more_than_can_be_used() {
        let all = need(1 << 20, 10_240, 10);
        assert_eq!(all.usable_kib(), (1 << 20) + 4096 + 16);
        assert_eq!(need(0, 10, 0).usable_kib(), 10);
        assert_eq!(need(u64::MAX, u64::MAX, 1000).usable_kib(), (1 << 20) + 4096 + 16);
    }

    fn request(place: &str, kib: u64, free_kib: u64) -> Request {
        Request { place: place.into(), kib, unit_kib: 4096, free_kib }
    }

    #[test]
    fn room_is_counted_per_place_for_the_whole_group() {
        let fits = [request("vg a", 5000, 16_384), request("vg a", 8192, 16_384)];
        assert_eq!(short(&fits), Vec::<String>::new());
        assert_eq!(shares(&fits), [5000, 8192]);
        // 5000 KiB take two extents.
        let tight = [request("vg a", 5000, 12_288), request("vg a", 8192, 12_288), request("vg b", 1, 4096)];
        assert_eq!(short(&tight), ["vg a has 12288 KiB free but the snapshots need 16384 KiB"]);
        assert_eq!(shares(&tight), [4096, 4096, 1]);
        assert_eq!(shares(&[request("vg a", 5000, 0)]), [0]);
    }
}
