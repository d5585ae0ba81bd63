//! Sizes and durations for people. Programs read JSON or metrics, never these.

use std::time::Duration;

/// Formats a size in binary units with at most one decimal: `512 B`, `64 MiB`, `1.5 TiB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().iec().to_string().replace(".0 ", " ")
}

/// Formats a duration in one unit, rounded down: `90 s`, `5 min`, `47 h`, `3 days`.
#[must_use]
pub fn duration(duration: Duration) -> String {
    // A unit is used from two of it on, so that rounding loses less than half.
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_the_largest_unit() {
        let sizes = [0, 1023, 1024, 64 << 20, 10 << 30, 3 << 39, u64::MAX].map(size);
        assert_eq!(sizes, ["0 B", "1023 B", "1 KiB", "64 MiB", "10 GiB", "1.5 TiB", "16 EiB"]);
    }

    #[test]
    fn durations_change_unit_at_two() {
        let durations = [0, 119, 120, 7199, 7200, 172_799, 259_200].map(Duration::from_secs).map(duration);
        assert_eq!(durations, ["0 s", "119 s", "2 min", "119 min", "2 h", "47 h", "3 days"]);
    }
}
