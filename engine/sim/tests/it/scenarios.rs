//! Every scenario file has the outcome it states.

use palisade_core::RuleSet;
use palisade_sim::scenario::run_file;
use std::path::{Path, PathBuf};

fn files() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let all = std::fs::read_dir(dir).unwrap().map(|f| f.unwrap().path());
    let mut files: Vec<_> = all.filter(|f| f.extension().is_some_and(|e| e == "txt")).collect();
    files.sort();
    files
}

#[test]
fn all_scenarios() {
    let rewrite = std::env::var_os("PALISADE_REWRITE").is_some();
    let files = files();
    let wrong: Vec<String> = files
        .iter()
        .filter_map(|f| run_file(f, rewrite, false, RuleSet::empty()).err())
        .map(|e| palisade_os::error::report(&*e))
        .collect();
    assert!(files.len() >= 30, "only {} scenarios", files.len());
    assert!(wrong.is_empty(), "{} of {} scenarios:\n{}", wrong.len(), files.len(), wrong.join("\n"));
}
