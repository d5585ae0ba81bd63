//! Small newtypes that must not be mixed, and the time and entropy a caller hands in.

use std::fmt;
use std::ops::{Add, Range, Sub};
use std::time::Duration;

pub use palisade_roster::{NODES_MAX, NodeId, NodeMask};

/// Bytes in a sector; sectors are the unit of positions on the wire and in the metadata.
pub const SECTOR: u64 = 512;
/// Largest payload of one read or write, bytes (`spec/wire-protocol.md` §1.1).
pub const BIO_SIZE_MAX: u32 = 1 << 20;
/// Largest discard or write-zeroes, bytes (`spec/wire-protocol.md` §1.1).
pub const BATCH_SIZE_MAX: u32 = 128 << 20;
/// log2 of the sectors in an activity-log extent of 4 MiB.
pub const AL_EXTENT_SHIFT: u32 = 13;

/// The sectors of a block of `len` bytes.
pub(crate) fn sectors(sector: u64, len: u32) -> Range<u64> {
    sector..sector + u64::from(len) / SECTOR
}

/// A volume of the resource, 0..=65534.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct VolumeNr(pub u16);

impl fmt::Debug for VolumeNr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}", self.0)
    }
}

impl fmt::Display for VolumeNr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A moment on the caller's monotonic clock, nanoseconds since any fixed origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash, Debug)]
pub struct Time(pub u64);

impl Time {
    /// The first of some deadlines. Each turn of an event loop needs it, and chained iterators cost several times as much.
    #[inline]
    #[must_use]
    pub fn earliest<const N: usize>(deadlines: [Option<Self>; N]) -> Option<Self> {
        let first =
            deadlines.iter().fold(u64::MAX, |first, time| time.map_or(first, |time| first.min(time.0)));
        (first < u64::MAX).then_some(Self(first))
    }

    /// Time passed since `earlier`; zero when that is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// The next moment that is a whole number of intervals from the origin.
    pub(crate) fn next_multiple_of(self, interval: Duration) -> Self {
        let past = self.0.checked_rem((Self::default() + interval).0).unwrap_or(0);
        Self(self.0 - past) + interval
    }
}

impl Add<Duration> for Time {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Time {
    type Output = Self;
    fn sub(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Tenths of a second, the unit of many options.
#[must_use]
pub const fn deciseconds(n: u32) -> Duration {
    Duration::from_millis(n as u64 * 100)
}

/// Random numbers from a seed the caller chose: the operating system's entropy in production, the
/// run's seed in the simulator.
#[derive(Clone)]
pub struct Entropy(rand_chacha::ChaCha12Rng);

impl std::fmt::Debug for Entropy {
    /// What comes next is a secret: it may be a challenge.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entropy")
    }
}

impl Entropy {
    /// A generator that depends on nothing but the seed.
    #[must_use]
    pub fn new(seed: [u8; 32]) -> Self {
        use rand_chacha::rand_core::SeedableRng;
        Self(rand_chacha::ChaCha12Rng::from_seed(seed))
    }

    /// 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        use rand_chacha::rand_core::Rng;
        self.0.next_u64()
    }

    /// A random number in `0..=max`.
    pub fn up_to(&mut self, max: u64) -> u64 {
        if max == u64::MAX { self.next_u64() } else { self.next_u64() % (max + 1) }
    }

    /// A random transaction id: not zero.
    pub fn tid(&mut self) -> u32 {
        ((self.next_u64() >> 32) as u32).max(1)
    }

    /// Fills the slice.
    pub fn fill(&mut self, out: &mut [u8]) {
        use rand_chacha::rand_core::Rng;
        self.0.fill_bytes(out);
    }
}
