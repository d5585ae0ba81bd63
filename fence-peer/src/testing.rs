//! A machine for tests: recorded states, and programs that note how they were called.

use std::time::Instant;

use palisade_pacemaker::Environment;
use palisade_pacemaker::cib::{Cib, CibError};

use crate::call::Call;
use crate::host::Host;

pub struct Machine {
    pub dir: tempfile::TempDir,
    pub host: Host,
}

impl Machine {
    /// A host `alice` whose resources are those of `volumes::tests`.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut host = Host { name: "alice".into(), programs: Some(dir.path().to_owned()), ..Host::this() };
        host.run = dir.path().join("run");
        host.defaults = dir.path().join("default");
        std::fs::create_dir(&host.run).unwrap();
        std::fs::create_dir(&host.defaults).unwrap();
        host.status = crate::volumes::tests::recorded;
        host.cib = |host, _| {
            let text = std::fs::read_to_string(host.run.join("cib.xml")).unwrap();
            Cib::parse(&text).map_err(CibError::Unreadable)
        };
        Self { dir, host }
    }

    /// What its cluster says from now on.
    pub fn cib(&self, text: &str) {
        // Whole or not at all, as a reader may be at it.
        palisade_os::file::replace_unsynced(&self.host.run.join("cib.xml"), text, 0o644).unwrap();
    }

    /// Puts a program there that notes its call and then runs `script`.
    pub fn program(&self, name: &str, script: &str) {
        let path = self.dir.path().join(name);
        let calls = self.dir.path().join("calls");
        let text = format!("#!/bin/sh\necho \"{name} $*\" >> '{}'\n{script}\n", calls.display());
        // The file of a running program cannot be written, so it is replaced.
        let _ = std::fs::remove_file(&path);
        palisade_testing::write_executable(&path, text);
    }

    /// How programs were called so far.
    pub fn calls(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.dir.path().join("calls")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }
}

pub fn call(name: &str, args: &[&str], environment: Environment) -> Call {
    let args = args.iter().map(|arg| (*arg).to_owned()).collect();
    Call { name: name.to_owned(), args, environment, begun: Instant::now() }
}
