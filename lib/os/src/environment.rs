//! Numbers in environment variables.

/// Returns the variable's value, or `default` if it is unset or empty. A typo must not keep a service from starting, so an
/// invalid value is logged and ignored.
#[must_use]
pub fn number(name: &str, default: u64, max: u64) -> u64 {
    let Some(text) = std::env::var_os(name).filter(|text| !text.is_empty()) else { return default };
    let given = text.to_str().and_then(|text| text.trim().parse::<u64>().ok());
    let used = given.map_or(default, |given| given.min(max));
    if given != Some(used) {
        tracing::warn!(
            "invalid {name} '{}': expected a number from 0 to {max}; using {used}",
            text.display()
        );
    }
    used
}
