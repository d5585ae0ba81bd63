//! Asking by ssh: `drbdadm outdate RESOURCE` on the peer.
//!
//! ssh gets an argument list. The far side hands its words to a shell, so the resource's name is quoted.
//! Nothing is asked interactively (BatchMode): an unknown host key or a missing login is an error at once.
//!
//! ssh ends with 255 both if no host answers and if one refuses. The peer counts as unreachable only if ssh itself says
//! that it could not connect, for a reason that means that no host answered. Any other text means that a host answered.

use palisade_os::Deadline;
use palisade_os::child::{ChildError, Output};

use super::verdict::{Answer, Definite};
use crate::host::Host;

/// ssh's own failures.
const SSH_FAILED: i32 = 255;

/// Reasons that mean that no host answers. "Network is unreachable" is not among them: it means that this node has no
/// network. Nor is "Connection refused": a host refused.
const NOBODY: [&str; 3] = ["Connection timed out", "No route to host", "Host is down"];

/// Has the host at `address` outdate `resource`.
pub fn ask(host: &Host, address: &str, resource: &str, deadline: Deadline) -> Answer {
    let left = deadline.left();
    // The connection gets half of the time. So a host that cannot be reached is told from one that is connected and
    // silent.
    let half = left.as_millis().div_ceil(1000).div_ceil(2).max(1);
    let connect = format!("ConnectTimeout={half}");
    let command = format!("drbdadm outdate {}", quoted(resource));
    let args = ["-o", "BatchMode=yes", "-o", &connect, "--", address, &command];
    match host.run("ssh", &args, left) {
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
    if output.code == SSH_FAILED && output.stderr.lines().any(nobody) {
        Answer::Unreachable(text)
    } else {
        Answer::Undecided(text)
    }
}

/// `word` as the far side's shell reads it back as one word.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(50))]
        #[test]
        fn a_shell_reads_the_name_back(word in "[^\0\r\n]{1,12}") {
            let script = format!("printf %s {}", quoted(&word));
            let ran = std::process::Command::new("/bin/sh").args(["-c", &script]).output().unwrap();
            prop_assert_eq!(String::from_utf8(ran.stdout).unwrap(), word);
        }
    }
}
