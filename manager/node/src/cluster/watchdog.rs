//! The timeouts of fencing with sbd's watchdog. Pacemaker must wait longer than a lost node takes to reset itself.

use anyhow::{Result, bail};
use palisade_pacemaker::cib::Cib;

/// The default of `SBD_WATCHDOG_TIMEOUT`.
pub const DEFAULT_TIMEOUT_S: u32 = 5;

/// How long Pacemaker waits for a node whose watchdog has this timeout: twice that, as sbd(8) advises.
pub fn wait_s(timeout_s: u32) -> u32 {
    timeout_s.saturating_mul(2)
}

/// A variable in the text of sbd's configuration file.
pub fn setting<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let value =
        text.lines().rev().find_map(|line| line.trim_start().strip_prefix(name)?.strip_prefix('='))?;
    Some(value.trim().trim_matches(['"', '\'']))
}

/// `SBD_WATCHDOG_TIMEOUT` in that text.
pub fn timeout_s(text: &str) -> u32 {
    setting(text, "SBD_WATCHDOG_TIMEOUT").and_then(seconds).unwrap_or(DEFAULT_TIMEOUT_S)
}

fn seconds(text: &str) -> Option<u32> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let number: u32 = text.strip_suffix(unit)?.parse().ok()?;
    Some(match unit.trim() {
        "ms" | "msec" => number / 1000,
        "m" | "min" => number.saturating_mul(60),
        _ => number,
    })
}

/// Fails if the cluster waits too briefly for such a node. With 0 it does not rely on watchdogs, and with a negative value
/// Pacemaker computes the time itself.
pub fn check_wait(cib: &Cib, timeout_s: u32) -> Result<()> {
    let (wait, needed) = (cib.property("stonith-watchdog-timeout").and_then(seconds), wait_s(timeout_s));
    if let Some(wait) = wait.filter(|wait| (1..needed).contains(wait)) {
        bail!(
            "SBD_WATCHDOG_TIMEOUT is {timeout_s} s, but the cluster waits only {wait} s for a node to reset itself; run \
             'crm_attribute -n stonith-watchdog-timeout -v {needed}s'"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_waits_twice_the_configured_timeout() {
        assert_eq!(timeout_s("#SBD_WATCHDOG_TIMEOUT=9\n"), 5);
        let timeout = timeout_s("SBD_WATCHDOG_TIMEOUT=5\nSBD_WATCHDOG_TIMEOUT=\"15\"\n");
        for (wait, is_enough) in
            [("10s", false), ("29000ms", false), ("30", true), ("1min", true), ("0", true), ("-1", true)]
        {
            let cib = format!(
                r#"<cib epoch="1" num_updates="0" admin_epoch="0"><configuration><crm_config><cluster_property_set id="s">
                <nvpair id="p" name="stonith-watchdog-timeout" value="{wait}"/></cluster_property_set></crm_config></configuration></cib>"#
            );
            assert_eq!(check_wait(&Cib::parse(&cib).unwrap(), timeout).is_ok(), is_enough, "{wait}");
        }
    }
}
