//! What an event keeps of its handler's environment. It has to fit into the spool, and no value may forge a header or a
//! line of a log.

use palisade_os::log::syslog::one_line;
use palisade_pacemaker::Environment;

/// Most variables: 32 nodes and 32 volumes of several variables each fit.
const VARIABLES_MAX: usize = 512;

/// Most bytes of one value.
const VALUE_BYTES_MAX: usize = 1024;

/// Most bytes of all names and values together.
const TOTAL_BYTES_MAX: usize = 16 * 1024;

/// The engine's variables, each value on one line. What is too much is left out.
pub fn sanitized(environment: &Environment) -> Environment {
    let plain = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let mut found: Vec<(&str, &str)> =
        environment.engine_variables().filter(|(name, _)| plain(name)).collect();
    // Those that exist once per node or volume are the first to be left out.
    found.sort_by_key(|(name, _)| name.ends_with(|c: char| c.is_ascii_digit()));
    let mut bytes = 0;
    let values = found.into_iter().map(|(name, value)| (name, one_line(value, VALUE_BYTES_MAX)));
    Environment::from_vars(values.take(VARIABLES_MAX).take_while(|(name, value)| {
        bytes += name.len() + value.len();
        bytes <= TOTAL_BYTES_MAX
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_variables_and_control_characters_do_not_pass() {
        let variables = [("OCF_ROOT", "x"), ("DRBD_A-B", "x"), ("DRBD_PEER", "a\nBcc: b"), ("DRBD_CONF", "")];
        let sanitized = sanitized(&Environment::from_vars(variables));
        assert_eq!(sanitized.iter().collect::<Vec<_>>(), [("DRBD_PEER", "a Bcc: b")]);
    }

    #[test]
    fn a_huge_environment_is_cut() {
        let huge = "ä".repeat(2_000);
        let many = (0..1000).map(|n| (format!("DRBD_X{n}"), huge.clone()));
        let named = [("DRBD_RESOURCE".to_owned(), "r0".to_owned())];
        let sanitized = sanitized(&Environment::from_vars(many.chain(named)));
        assert_eq!(sanitized.resource(), Some("r0"), "what matters most was left out");
        let bytes: usize = sanitized.iter().map(|(name, value)| name.len() + value.len()).sum();
        assert!(bytes <= TOTAL_BYTES_MAX && sanitized.iter().count() > 1, "{bytes}");
    }
}
