//! Drives a cluster with the commands of scenarios, and prints them all if a test fails.

use palisade_core::RuleSet;
use palisade_sim::commands::Runner;

pub struct Story {
    pub runner: Runner,
    lines: Vec<String>,
}

impl Story {
    pub fn new() -> Self {
        Self { runner: Runner::new(false, RuleSet::empty()), lines: Vec::new() }
    }

    /// A cluster with a majority quorum whose roster is in force. `clients` have no disk.
    pub fn with_roster(nodes: &[&str], clients: &[&str]) -> Self {
        Self::with_roster_and_size(nodes, clients, "1M")
    }

    pub fn with_roster_and_size(nodes: &[&str], clients: &[&str], size: &str) -> Self {
        let mut story = Self::new();
        story.must(&format!("nodes {}; size all {size}", nodes.join(" ")));
        for client in clients {
            story.must(&format!("diskless {client}"));
        }
        story.must("roster all; option all quorum majority; option all on-no-quorum io-error");
        story.must("up; wait connected; new-current-uuid a clear-bitmap; wait uptodate; run 15s");
        story
    }

    /// Runs a command. Returns whether it succeeded.
    pub fn does(&mut self, line: &str) -> bool {
        let said = self.runner.command(line).unwrap_or_else(|e| panic!("{line}: {e}"));
        self.lines.push(line.to_owned());
        self.lines.extend(said.lines().map(|said| format!("# {said}")));
        if let Some(failure) = self.runner.failure() {
            self.fail(&failure);
        }
        said.is_empty()
    }

    /// Runs commands that are separated by semicolons, and have to succeed.
    pub fn must(&mut self, lines: &str) {
        for line in lines.split("; ") {
            if !self.does(line) {
                self.fail(&format!("'{line}' has failed"));
            }
        }
    }

    pub fn fail(&self, why: &str) -> ! {
        panic!("{why}\n{}\n----\n{}", self.lines.join("\n"), self.runner.status());
    }
}
