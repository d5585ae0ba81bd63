//! Sizes and intervals as people write them. They are printed exactly, so that they parse to the same value.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

const SIZES: [(&str, u64); 4] = [("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)];
const BLOCK_BYTES: u64 = 4096;
const DAY_SECONDS: u64 = 24 * 3600;
const INTERVALS: [(&str, u64); 3] = [("d", DAY_SECONDS), ("h", 3600), ("m", 60)];

/// Bytes, written as `10G`: in powers of 1024, with or without `iB` or `B`, and rounded up to whole blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// Seconds, written as `15m`, `1h` or `1d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval(pub u64);

/// The seconds after which a lost node is replaced, written as an [`Interval`], as `90s`, or as `never`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay(pub Option<u64>);

/// A text that is not a value of its type.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    /// Not a [`Size`].
    #[error("invalid size '{0}'; use a value such as 500M, 10G or 2T")]
    Size(String),
    /// Not an [`Interval`].
    #[error("use a value such as 15m, 1h or 1d, up to 366 days")]
    Interval,
    /// Not a [`Delay`].
    #[error("use a value such as 90s, 15m or 1d, or 'never'")]
    Delay,
}

impl FromStr for Size {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let parse = || {
            let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
            let unit = unit.trim().to_ascii_uppercase();
            let unit = unit.trim_end_matches("IB").trim_end_matches('B');
            let (_, factor) = SIZES.into_iter().find(|(suffix, _)| *suffix == unit)?;
            let bytes = number.parse::<f64>().ok()? * factor as f64;
            // Larger numbers have no exact bytes, and no disk.
            (1.0..9e15).contains(&bytes).then(|| Self((bytes as u64).next_multiple_of(BLOCK_BYTES)))
        };
        parse().ok_or_else(|| Invalid::Size(text.to_owned()))
    }
}

impl FromStr for Interval {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let of = |(suffix, unit)| text.strip_suffix(suffix)?.parse::<u64>().ok()?.checked_mul(unit);
        let seconds = INTERVALS.into_iter().find_map(of);
        seconds.filter(|seconds| (1..=366 * DAY_SECONDS).contains(seconds)).map(Self).ok_or(Invalid::Interval)
    }
}

impl FromStr for Delay {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match text.strip_suffix('s').and_then(|number| number.parse::<u16>().ok()) {
            Some(seconds @ 1..) => Ok(Self(Some(seconds.into()))),
            _ if text == "never" => Ok(Self(None)),
            _ => text.parse().map(|Interval(seconds)| Self(Some(seconds))).map_err(|_| Invalid::Delay),
        }
    }
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(seconds) if seconds.is_multiple_of(60) => Interval(seconds).fmt(f),
            Some(seconds) => write!(f, "{seconds}s"),
            None => f.write_str("never"),
        }
    }
}

macro_rules! as_text {
    ($type:ty, $units:expr) => {
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let [larger @ .., smallest] = $units;
                let exact = larger.into_iter().find(|(_, unit)| self.0.is_multiple_of(*unit));
                let (suffix, unit) = exact.unwrap_or(smallest);
                write!(f, "{}{suffix}", self.0 / unit)
            }
        }

        as_text!($type);
    };
    ($type:ty) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
            }
        }
    };
}

as_text!(Delay);
as_text!(Size, SIZES);
as_text!(Interval, INTERVALS);
