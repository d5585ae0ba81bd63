//! The command lines of jobs that release 0.3.0 has stored in the record.

/// The commands that could be jobs and have another name now. `cluster add` and `cluster remove` are not among them: the API
/// never queued those, and `node add` and `node remove` also change volumes, which their user has not asked for.
const RENAMED: &[(&[&str], &[&str])] = &[
    (&["backup", "setup"], &["backup", "set"]),
    (&["volume", "snapshot"], &["snapshots", "create"]),
    (&["volume", "snapshots"], &["snapshots"]),
];

/// Returns the arguments of a stored job in today's spelling.
pub fn respell(args: &[String]) -> Vec<String> {
    let found = RENAMED.iter().find(|(old, _)| args.iter().take(old.len()).eq(old.iter()));
    let Some(&(old, new)) = found else { return args.to_vec() };
    new.iter().map(|word| (*word).to_owned()).chain(args.iter().skip(old.len()).cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::respell;
    use crate::commands::syntax_error;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn a_job_with_an_old_spelling_still_runs() {
        for (stored, current) in [
            ("backup setup --every=1d -- web", "backup set --every=1d -- web"),
            ("volume snapshot -- web one", "snapshots create -- web one"),
            ("volume snapshots delete --yes -- web one", "snapshots delete --yes -- web one"),
            ("volume snapshots schedule --off -- web", "snapshots schedule --off -- web"),
            (
                "volume snapshots restore web one --as old --network 10.0.0.0/24",
                "snapshots restore web one --as old --network 10.0.0.0/24",
            ),
        ] {
            assert!(syntax_error(&words(stored)).is_some(), "{stored}");
            assert_eq!(respell(&words(stored)), words(current));
            assert_eq!(syntax_error(&words(current)), None);
        }
    }

    #[test]
    fn other_jobs_are_unchanged() {
        for line in ["cluster remove bob", "volume delete snapshot", "volume", "upgrade"] {
            assert_eq!(respell(&words(line)), words(line));
        }
    }
}
