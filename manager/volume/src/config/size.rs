//! Sizes as people write them.

use anyhow::Result;
use palisade_plan::units::Size;

/// Bytes of a text such as `10G`: powers of 1024, with or without `iB` or `B`.
pub fn parse(text: &str) -> Result<u64> {
    Ok(text.parse::<Size>()?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read() {
        for (text, bytes) in [
            ("10G", 10 << 30),
            ("10GiB", 10 << 30),
            ("1.5g", 3 << 29),
            ("500 MB", 500 << 20),
            ("2T", 2 << 40),
            ("528K", 528 << 10),
        ] {
            assert_eq!(parse(text).unwrap(), bytes, "{text}");
        }
        for text in ["", "10", "G", "-1G", "0G", "1.2.3G", "10X", "99999999T", "ten"] {
            parse(text).unwrap_err();
        }
    }
}
