//! Asking by ssh: `drbdadm outdate RESOURCE` on the peer.
//!
//! ssh gets an argument list. The far side hands its words to a shell, so the resource's name is quoted.
//! Nothing is asked interactively (BatchMode): an unknown host key or a missing login is an error at once.
//!
//! ssh ends with 255 both if no host answers and if one refuses. The peer counts as unreachable only if ssh itself says
//! that it could not connect, for a reason that means that no host answered. Any other text means that a host answered.

use palisade_os::Deadline;
use palisade_os::child::{ChildError, Output};
use palisade_os::ssh;

use super::verdict::{Answer, Definite};
use crate::host::Host;

/// Reasons that mean that no host answers. "Network is unreachable" is not among them: it means that this node has no
/// network. Nor is "Connection refused": a host refused.
const NOBODY: [&str; 3] = ["Connection timed out", "No route to host", "Host is down"];

/// Has the host at `address` outdate `resource`.
pub fn ask(host: &Host, address: &str, resource: &str, deadline: Deadline) -> Answer {
    let left = deadline.left();
    // The connection gets half of the time. So a host that cannot be reached is told from one that is connected and
    // silent.
    let Ok(resource) = shlex::try_quote(resource) else {
        return Answer::Undecided("invalid resource name".to_owned());
    };
    let args = ssh::args(address, &format!("drbdadm outdate {resource}"), left / 2);
    match host.run("ssh", &args.each_ref().map(String::as_str), left) {
        Ok(output) => judge(&output),
        Err(ChildError::TimedOut { .. }) => Answer::Undecided(format!(
            "ssh connected, but 'drbdadm outdate' timed out after {} ms",
            left.as_millis()
        )),
        Err(error) => Answer::Undecided(error.to_string()),
    }
}

fn judge(output: &Output) -> Answer {
    if let Some(definite) = Definite::from_drbdadm(output.code) {
        return Answer::Definite(definite);
    }
    let text = format!("exit code {}: {}", output.code, output.reason());
    let nobody = |line: &str| {
        let line = line.trim_end();
        line.starts_with("ssh: connect to host ") && NOBODY.iter().any(|reason| line.ends_with(reason))
    };
    if output.code == ssh::EXIT_FAILED && output.stderr.lines().any(nobody) {
        Answer::Unreachable(text)
    } else {
        Answer::Undecided(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(code: i32, stderr: &str) -> Answer {
        judge(&Output { code, stdout: String::new(), stderr: stderr.to_owned() })
    }

    /// Texts as OpenSSH 9.2 gives them.
    #[test]
    fn nobody_there_is_told_from_somebody_who_refuses() {
        for text in [
            "ssh: connect to host 10.0.0.2 port 22: Connection timed out\r\n",
            "ssh: connect to host 10.0.0.2 port 22: No route to host\r\n",
        ] {
            assert!(matches!(judged(255, text), Answer::Unreachable(_)), "{text}");
        }
        for text in [
            "ssh: connect to host 10.0.0.2 port 22: Connection refused\r\n",
            "ssh: connect to host 10.0.0.2 port 22: Network is unreachable\r\n",
            "ssh: Could not resolve hostname bob: Name or service not known\r\n",
            "Host key verification failed.\r\n",
            "root@10.0.0.2: Permission denied (publickey,password).\r\n",
            "Connection timed out during banner exchange\r\nConnection to 10.0.0.2 port 22 timed out\r\n",
            "kex_exchange_identification: read: Connection reset by peer\r\n",
            "",
        ] {
            assert!(matches!(judged(255, text), Answer::Undecided(_)), "{text}");
        }
        // The far side printed this, not ssh itself.
        let faked = "ssh: connect to host x port 22: No route to host\n";
        assert!(matches!(judged(20, faked), Answer::Undecided(_)));
    }

    #[test]
    fn codes_of_drbdadm_are_definite() {
        assert_eq!(judged(0, ""), Answer::Definite(Definite::Outdated));
        assert_eq!(judged(5, ""), Answer::Definite(Definite::Inconsistent));
        assert_eq!(judged(17, ""), Answer::Definite(Definite::Primary));
        for code in [1, 10, 11, 20, 127, 137] {
            assert!(matches!(judged(code, ""), Answer::Undecided(_)), "{code}");
        }
    }
}
