//! Builds the arguments of `ssh`. It never prompts: an unknown host key or a missing login fails at once.

use std::time::Duration;

/// The exit code of ssh's own failures. Any other one is that of the remote command.
pub const EXIT_FAILED: i32 = 255;

/// Put these before [`args`] for a long session: ssh then exits about ten seconds after the other node has died.
pub const KEEPALIVE: [&str; 4] = ["-o", "ServerAliveInterval=3", "-o", "ServerAliveCountMax=3"];

/// The arguments that run `command` in the login shell of `host`. The timeout is rounded up to whole seconds.
#[must_use]
pub fn args(host: &str, command: &str, connect_timeout: Duration) -> [String; 7] {
    let timeout = format!("ConnectTimeout={}", connect_timeout.as_millis().div_ceil(1000).max(1));
    // After `--`, a host name that starts with a dash is not an option.
    ["-o", "BatchMode=yes", "-o", &timeout, "--", host, command].map(str::to_owned)
}

/// The remote command that runs `palisade ARGUMENTS`. Root's `PATH` may lack the sbin directories there.
#[must_use]
pub fn palisade(arguments: &'static str) -> String {
    format!(r#"PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"; exec palisade {arguments}"#)
}

/// As [`palisade`], through sudo unless the user is root.
#[must_use]
pub fn palisade_as_root(arguments: &'static str) -> String {
    format!(r#"[ "$(id -u)" = 0 ] || exec sudo -n palisade {arguments}; {}"#, palisade(arguments))
}

/// Why ssh or the remote command failed: the last line of standard error, after any banners and warnings.
#[must_use]
pub fn reason(stderr: &str) -> Option<&str> {
    stderr.lines().map(str::trim).rfind(|line| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_is_never_zero_and_the_host_never_an_option() {
        let expected = ["-o", "BatchMode=yes", "-o", "ConnectTimeout=1", "--", "-oProxyCommand=x", "true"];
        assert_eq!(args("-oProxyCommand=x", "true", Duration::ZERO), expected);
        assert_eq!(args("bob", "true", Duration::from_millis(2001))[3], "ConnectTimeout=3");
    }

    #[test]
    fn the_reason_follows_the_banner() {
        assert_eq!(reason("Authorized use only\r\nPermission denied.\r\n\n"), Some("Permission denied."));
        assert_eq!(reason("\n"), None);
    }
}
