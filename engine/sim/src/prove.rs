//! `palisade-sim prove`: plans that show which rules of the core are needed.

use crate::{MINIMISE, threads};
use palisade_core::RuleSet;
use palisade_sim::plan::Family;
use palisade_sim::proof::{self, Proofs};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Looks for a plan for each rule without a proof: leaves out one after the other of those that have a say in a run.
pub fn prove(folder: &Path, budget: Duration) -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    let started = Instant::now();
    let proofs = match Proofs::read(folder) {
        Ok(proofs) => proofs,
        Err(e) => {
            eprintln!("{} has no proofs: {e}", folder.display());
            return ExitCode::from(2);
        }
    };
    let open: RuleSet = RuleSet::all().into_iter().filter(|rule| proofs.objection(*rule).is_some()).collect();
    println!("{} rules without a proof", open.len());
    let open = Mutex::new(open);
    let still_open = || open.lock().map_or(RuleSet::empty(), |open| *open);
    // Another place for each attempt.
    let first = palisade_os::clock::unix_seconds() * 1000;
    let next = AtomicU64::new(first);
    std::thread::scope(|s| {
        for _ in 0..threads() {
            s.spawn(|| {
                while started.elapsed() < budget && !still_open().is_empty() {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let family = Family::ALL[(seed % Family::ALL.len() as u64) as usize];
                    let plan = family.plan(seed);
                    let plan = if (seed / 5).is_multiple_of(2) { plan } else { plan.with_faults(5) };
                    for rule in proof::shown(&plan, still_open()) {
                        let claimed = open.lock().is_ok_and(|mut open| open.remove(rule));
                        if !claimed {
                            continue;
                        }
                        let plan = proof::small(&plan, rule, MINIMISE);
                        let why = proof::fault(&plan.clone().without(rule.into())).unwrap_or_default();
                        println!("{} ({} steps): {why}", <&str>::from(rule), plan.steps.len());
                        let text = plan.written().map(|text| format!("// Without the rule: {why}\n{text}\n"));
                        let written = text.and_then(|t| Ok(std::fs::write(proofs.plan(rule), t)?));
                        if let Err(e) = written {
                            println!("{}: {e}", proofs.plan(rule).display());
                        }
                    }
                }
            });
        }
    });
    let (open, runs) = (still_open(), next.into_inner() - first);
    println!("{runs} seeds; without a plan: {open:?}");
    ExitCode::from(u8::from(!open.is_empty()))
}
