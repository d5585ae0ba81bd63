//! Runs scenarios and seeds of the simulator.
#![forbid(unsafe_code)]

mod prove;

use palisade_core::{Rule, RuleSet};
use palisade_sim::exceptions::{self, Tally};
use palisade_sim::plan::{Family, Op, Plan, Step};
use palisade_sim::search::Small;
use palisade_sim::seeds::orders::{Orders, groups};
use palisade_sim::{scenario, seeds};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use strum::EnumMessage;

/// Failing seeds that are minimised and shown; more are only counted.
const SHOWN_MAX: usize = 12;
/// Of a hundred runs, so many may resync a whole disk needlessly.
const NEEDLESS_PERCENT: u64 = 1;
/// Time for making one failing seed smaller.
const MINIMISE: Duration = Duration::from_secs(10);

const USAGE: &str = "usage: palisade-sim seeds FROM COUNT [--fencing|--resize|--drbd84|--kernel9|--congestion|--clusters|--roster|--lifecycle|--sites] [--offer-roster] [--scrub] [--races] [--faults=MOST] [--all]
       palisade-sim replay SEED [--fencing|--resize|--drbd84|--kernel9|--congestion|--clusters|--roster|--lifecycle|--sites] [--offer-roster] [--scrub] [--races] [--faults=MOST] [--trace] [--minimised] [--write=FILE]
                      --races: add faults right after log lines; for --clusters, --roster, --lifecycle and --sites
       palisade-sim search FAULTS [PART/PARTS] [--world=PREFIX] [--late] [--all]
                      every fault at every moment of small worlds, so many after each other; --late: one is a late packet
       palisade-sim search WORLD NUMBER... [--trace]                                    one of these combinations
       palisade-sim orders TOGETHER write|demote|promote|crash[=NODE]|cut[=NODE-NODE]|heal... [--world=PREFIX] [--way=NUMBER,...]
                      packets in every order, while so many operations at a time happen; --way: one that failed
       palisade-sim scenario FILE... [--trace]     (PALISADE_REWRITE=1 writes the outcome into the files)
       palisade-sim plan FILE... [--trace]         runs plans that were written down
       palisade-sim excuses                        lists the violations that the oracle excuses, and why
       palisade-sim rules                          lists the rules of the core; --without=RULE leaves one out anywhere
       palisade-sim prove FOLDER SECONDS           looks for proofs that FOLDER (engine/sim) lacks: plans that fail without a rule";

/// Where the plans of seeds come from.
#[derive(Clone, Copy)]
struct Source {
    family: Family,
    /// Rules that no node follows.
    without: RuleSet,
    /// Each plan keeps so many of its faults at most.
    faults: Option<usize>,
    /// All nodes offer the roster, whatever the family.
    roster: bool,
    /// Scrubs run, and reads fail.
    scrub: bool,
    /// More faults follow log lines closely.
    races: bool,
}

impl Source {
    fn plan(self, seed: u64) -> Plan {
        let plan = self.plan_without_races(seed);
        if self.races { seeds::run_with_races(&plan).0 } else { plan }
    }

    fn run(self, seed: u64) -> seeds::Outcome {
        let plan = self.plan_without_races(seed);
        if self.races { seeds::run_with_races(&plan).1 } else { seeds::run_caught(&plan) }
    }

    fn plan_without_races(self, seed: u64) -> Plan {
        let plan = self.family.plan(seed).without(self.without);
        let plan = if self.roster { plan.with_roster() } else { plan };
        let plan = if self.scrub { plan.with_scrub() } else { plan };
        match self.faults {
            Some(most) => plan.with_faults(most),
            None => plan,
        }
    }

    /// What the command line needs besides the seed.
    fn options(self) -> String {
        let faults = self.faults.map(|most| format!(" --faults={most}"));
        let without: String =
            self.without.iter().map(|r| format!(" --without={}", <&str>::from(r))).collect();
        let roster = if self.roster { " --offer-roster" } else { "" };
        let scrub = if self.scrub { " --scrub" } else { "" };
        let races = if self.races { " --races" } else { "" };
        format!("{}{}{without}{roster}{scrub}{races}", self.family.option(), faults.unwrap_or_default())
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let flag = |f: &str| args.iter().any(|a| a == f);
    let words: Vec<&str> = args.iter().map(String::as_str).filter(|a| !a.starts_with("--")).collect();
    let family = Family::ALL.into_iter().find(|f| flag(f.option().trim())).unwrap_or(Family::Faults);
    let faults = match args.iter().find_map(|a| a.strip_prefix("--faults=")).map(str::parse) {
        Some(Err(_)) => return usage(),
        Some(Ok(most)) => Some(most),
        None => None,
    };
    let mut without = RuleSet::empty();
    for name in args.iter().filter_map(|a| a.strip_prefix("--without=")) {
        let Ok(rule) = name.parse::<Rule>() else {
            eprintln!("There is no rule '{name}'; palisade-sim rules lists them.");
            return ExitCode::from(2);
        };
        without.insert(rule);
    }
    let source = Source {
        family,
        without,
        faults,
        roster: flag("--offer-roster"),
        scrub: flag("--scrub"),
        races: flag("--races"),
    };
    let prefix = args.iter().find_map(|a| a.strip_prefix("--world=")).unwrap_or_default();
    let worlds: Vec<_> = Small::all().into_iter().filter(|w| w.name.starts_with(prefix)).collect();
    match words.as_slice() {
        ["seeds", from, count] => match (from.parse(), count.parse()) {
            (Ok(from), Ok(count)) => many(source, from, count, flag("--all")),
            _ => usage(),
        },
        ["replay", seed] => match seed.parse() {
            Ok(seed) => {
                let file = args.iter().find_map(|a| a.strip_prefix("--write="));
                replay(source, seed, flag("--trace"), flag("--minimised"), file)
            }
            Err(_) => usage(),
        },
        ["search", faults, part @ ..] if faults.parse::<u32>().is_ok() => {
            match (faults.parse(), part_of(part)) {
                (Ok(faults @ 1..), Some(part)) if !worlds.is_empty() => {
                    search(&worlds, faults, part, flag("--late"), flag("--all"))
                }
                _ => usage(),
            }
        }
        ["search", world, numbers @ ..] => one_of_search(world, numbers, flag("--trace")),
        ["orders", together, words @ ..] if !words.is_empty() => match (together.parse(), worlds.first()) {
            (Ok(together), Some(world)) => {
                orders(world, together, words, args.iter().find_map(|a| a.strip_prefix("--way=")))
            }
            _ => usage(),
        },
        ["scenario", files @ ..] if !files.is_empty() => {
            let rewrite = std::env::var_os("PALISADE_REWRITE").is_some();
            let mut bad = 0u32;
            for f in files {
                if let Err(e) = scenario::run_file(Path::new(f), rewrite, flag("--trace"), without) {
                    println!("{}", palisade_os::error::report(&*e));
                    bad += 1;
                }
            }
            println!("{} scenarios, {bad} failed", files.len());
            ExitCode::from(u8::from(bad > 0))
        }
        ["rules"] => {
            for rule in RuleSet::all() {
                println!("{}\n    {}\n", <&str>::from(rule), rule.get_documentation().unwrap_or_default());
            }
            ExitCode::SUCCESS
        }
        ["excuses"] => {
            exceptions::excuses().for_each(|(name, reason)| println!("{name}\n    {reason}\n"));
            ExitCode::SUCCESS
        }
        ["prove", folder, seconds] => match seconds.parse() {
            Ok(seconds) => prove::prove(Path::new(folder), Duration::from_secs(seconds)),
            Err(_) => usage(),
        },
        ["plan", files @ ..] if !files.is_empty() => run_plans(files, without, flag("--trace")),
        _ => usage(),
    }
}

/// Threads that run seeds.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn usage() -> ExitCode {
    eprintln!("{USAGE}");
    ExitCode::from(2)
}

fn many(source: Source, from: u64, count: u64, all: bool) -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    let started = Instant::now();
    let next = AtomicU64::new(from);
    let failures: Mutex<Vec<(u64, String)>> = Mutex::new(Vec::new());
    let tally = Mutex::new(Tally::default());
    let totals = Mutex::new((0u64, 0u64, 0u64, 0u64, 0u64));
    let asked = Mutex::new(RuleSet::empty());
    let needless: Mutex<Vec<(u64, String)>> = Mutex::new(Vec::new());
    std::thread::scope(|s| {
        for _ in 0..threads() {
            s.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= from + count {
                        break;
                    }
                    let o = source.run(seed);
                    if let Ok(mut t) = totals.lock() {
                        *t = (
                            t.0 + o.counts.0,
                            t.1 + o.counts.1,
                            t.2 + o.counts.2,
                            t.3 + u64::from(o.administrator),
                            t.4 + o.bypassed_reads,
                        );
                    }
                    if let Ok(mut asked) = asked.lock() {
                        *asked |= o.asked_under_roster;
                    }
                    if let Ok(mut tally) = tally.lock() {
                        tally.add_run(&o.tally);
                    }
                    if let Some(known) = o.failure.as_ref().filter(|_| all && o.known.is_some()) {
                        println!("seed {seed}: {known}");
                    }
                    if let (Some(f), Ok(mut v)) = (o.new_failure(), failures.lock()) {
                        v.push((seed, f));
                    }
                    if let (Some(f), Ok(mut v)) = (o.needless_resync, needless.lock()) {
                        v.push((seed, f));
                    }
                }
            });
        }
    });
    let seconds = started.elapsed().as_secs_f64();
    let mut failures = failures.into_inner().unwrap_or_default();
    failures.sort();
    let (steps, writes, reads, split, bypassed) = totals.into_inner().unwrap_or_default();
    println!(
        "{count} seeds in {seconds:.1} s ({:.1}/s): {steps} events, {writes} acknowledged writes, {reads} reads checked ({bypassed} bypassed the core), {split} split brains left to an administrator, {} failed",
        count as f64 / seconds,
        failures.len()
    );
    print!("runs with exceptions:\n{}", tally.into_inner().unwrap_or_default());
    let asked = asked.into_inner().unwrap_or_default();
    if !asked.is_empty() {
        println!(
            "{} of {} rules were asked while the roster was in force",
            asked.len(),
            RuleSet::all().len()
        );
        if all {
            println!("{}", asked.iter().map(<&str>::from).collect::<Vec<_>>().join(" "));
        }
    }
    let needless = needless.into_inner().unwrap_or_default();
    let many_needless = needless.len() as u64 * 100 > count * NEEDLESS_PERCENT;
    if let Some((seed, text)) = needless.first() {
        println!("{} resynced a whole disk needlessly; seed {seed}: {text}", needless.len());
    }
    let mut kinds: Vec<(String, u64, u64, String)> = Vec::new();
    for (seed, f) in &failures {
        let kind = seeds::kind(f);
        match kinds.iter_mut().find(|k| k.0 == kind) {
            Some(k) => k.1 += 1,
            None => kinds.push((kind, 1, *seed, f.clone())),
        }
        if all {
            println!("seed {seed}: {f}");
        }
    }
    kinds.sort_by_key(|k| std::cmp::Reverse(k.1));
    for (_, times, seed, f) in &kinds {
        println!("{times} x {f}\n    first: palisade-sim replay {seed}{} --trace", source.options());
    }
    if !all {
        for (_, _, seed, f) in kinds.iter().take(SHOWN_MAX) {
            show_minimised(source, *seed, f);
        }
    }
    ExitCode::from(u8::from(!failures.is_empty() || many_needless))
}

/// `2/10`: the second of ten parts. All, if none is given.
fn part_of(words: &[&str]) -> Option<(u64, u64)> {
    match words {
        [] => Some((1, 1)),
        [word] => {
            let (part, parts) = word.split_once('/')?;
            let (part, parts) = (part.parse().ok()?, parts.parse().ok()?);
            (1..=parts).contains(&part).then_some((part, parts))
        }
        _ => None,
    }
}

/// Runs a combination that a search has shown.
fn one_of_search(world: &str, numbers: &[&str], trace: bool) -> ExitCode {
    let Some(world) = Small::all().into_iter().find(|w| w.name == world) else { return usage() };
    let mut steps = Vec::new();
    for number in numbers {
        let mut all = world.next(&steps, &world.run(&steps));
        match number.parse::<usize>() {
            Ok(n) if n < all.len() => steps = all.swap_remove(n),
            _ => return usage(),
        }
    }
    let outcome = seeds::run(&world.with(&steps), trace);
    println!("{}\n{}", outcome.status, outcome.failure.as_deref().unwrap_or("no violation"));
    ExitCode::from(u8::from(outcome.failure.is_some()))
}

/// Runs all combinations of so many faults; of the last one in each only the given part. With `late` one of the faults is a
/// late packet.
fn search(worlds: &[Small], faults: u32, part: (u64, u64), late: bool, every: bool) -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    let started = Instant::now();
    let first: Vec<(&Small, usize, Vec<Step>)> = worlds
        .iter()
        .flat_map(|w| w.next(&[], &w.run(&[])).into_iter().enumerate().map(move |(n, steps)| (w, n, steps)))
        .collect();
    let next = AtomicUsize::new(0);
    let runs = AtomicU64::new(0);
    let administrators = AtomicU64::new(0);
    let needless = AtomicU64::new(0);
    let failures: Mutex<BTreeMap<String, (u64, String)>> = Mutex::new(BTreeMap::new());
    std::thread::scope(|s| {
        for _ in 0..threads() {
            s.spawn(|| {
                while let Some((world, n, steps)) = first.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let (mut left, mut last_ones) = (vec![(n.to_string(), steps.clone())], *n as u64);
                    while let Some((numbers, steps)) = left.pop() {
                        let last = steps.len() as u32 == faults;
                        if last && late && !steps.iter().any(|s| matches!(s.op, Op::Slow(..))) {
                            continue;
                        }
                        if last {
                            last_ones += 1;
                            if last_ones % part.1 != part.0 - 1 {
                                continue;
                            }
                            runs.fetch_add(1, Ordering::Relaxed);
                        }
                        let outcome = world.run(&steps);
                        administrators.fetch_add(u64::from(last && outcome.administrator), Ordering::Relaxed);
                        if let Some(resync) = outcome.needless_resync.as_ref().filter(|_| last) {
                            needless.fetch_add(1, Ordering::Relaxed);
                            if every {
                                println!(
                                    "{resync}\n    palisade-sim search {} {numbers} --trace",
                                    world.name
                                );
                            }
                        }
                        if let (Some(failure), Ok(mut all)) = (&outcome.failure, failures.lock()) {
                            let text = || {
                                let show =
                                    |s: &Step| format!("\n    {:>12.6} s  {:?}", s.at as f64 / 1e9, s.op);
                                let steps: String = steps.iter().map(show).collect();
                                format!(
                                    "{failure}{steps}\n    palisade-sim search {} {numbers} --trace",
                                    world.name
                                )
                            };
                            let kind = if every { text() } else { seeds::kind(failure) };
                            all.entry(kind).or_insert_with(|| (0, text())).0 += 1;
                        } else if !last {
                            let more = world.next(&steps, &outcome).into_iter().enumerate();
                            left.extend(more.map(|(n, steps)| (format!("{numbers} {n}"), steps)));
                        }
                    }
                }
            });
        }
    });
    let failures = failures.into_inner().unwrap_or_default();
    let failed: u64 = failures.values().map(|f| f.0).sum();
    let (seconds, runs) = (started.elapsed().as_secs_f64(), runs.into_inner());
    println!(
        "{runs} combinations of {faults} faults in {seconds:.0} s, {} left to an administrator, {} resynced a whole disk needlessly, {failed} failed",
        administrators.into_inner(),
        needless.into_inner()
    );
    for (times, text) in failures.values() {
        println!("{times} x {text}");
    }
    ExitCode::from(u8::from(failed > 0))
}

fn show_minimised(source: Source, seed: u64, failure: &str) -> Plan {
    let plan = seeds::minimise(&source.plan(seed), failure, MINIMISE);
    println!("\nseed {seed}, made smaller ({} nodes):", plan.nodes.len());
    for node in plan.nodes.iter().filter(|node| node.kernel) {
        println!("    {} behaves as the kernel's DRBD 9.2", node.name);
    }
    for s in &plan.steps {
        println!("    {:>9.4} s  {:?}", s.at as f64 / 1e9, s.op);
    }
    let o = seeds::run_caught(&plan);
    println!("  {}\n{}", o.failure.unwrap_or_default(), o.status);
    plan
}

fn replay(source: Source, seed: u64, trace: bool, minimised: bool, file: Option<&str>) -> ExitCode {
    let mut plan = source.plan(seed);
    if minimised && let Some(f) = seeds::run_caught(&plan).failure {
        plan = show_minimised(source, seed, &f);
    }
    if let Some(file) = file
        && let Err(why) = plan.written().and_then(|text| Ok(std::fs::write(file, text + "\n")?))
    {
        eprintln!("cannot write {file}: {why}");
        return ExitCode::from(2);
    }
    let o = seeds::run(&plan, trace);
    println!("{}{}", o.status, o.tally);
    match o.failure {
        None => {
            println!(
                "seed {seed}: {} events, {} writes, {} reads, no violation",
                o.counts.0, o.counts.1, o.counts.2
            );
            ExitCode::SUCCESS
        }
        Some(f) => {
            println!("seed {seed}: {f}");
            ExitCode::from(1)
        }
    }
}

/// Lets operations happen in every order, or goes one way.
fn orders(world: &Small, together: usize, words: &[&str], way: Option<&str>) -> ExitCode {
    let plan = world.at_first();
    let Some(groups) = groups(words, plan.nodes.len()) else { return usage() };
    let orders = Orders { plan: &plan, groups: &groups, together };
    if let Some(way) = way {
        let Ok(way) = way.split(',').map(str::parse).collect::<Result<Vec<usize>, _>>() else {
            return usage();
        };
        let failure = orders.replay(&way);
        println!("{}", failure.as_deref().unwrap_or("no violation"));
        return ExitCode::from(u8::from(failure.is_some()));
    }
    let started = Instant::now();
    let found = orders.search(threads());
    for (count, text) in found.failures.values() {
        println!("{count} x {text}");
    }
    let seconds = started.elapsed().as_secs_f64();
    println!("{} states in {seconds:.1} s, {} of them at rest", found.states, found.rests);
    ExitCode::from(u8::from(!found.failures.is_empty()))
}

/// Runs plans that were written down.
fn run_plans(files: &[&str], without: RuleSet, trace: bool) -> ExitCode {
    let mut bad = 0u32;
    for file in files {
        let text = std::fs::read_to_string(file).map_err(anyhow::Error::new);
        match text.and_then(|text| Plan::read(&text)) {
            Ok(plan) => {
                let outcome = seeds::run(&plan.without(without), trace);
                let failure = outcome.fault();
                bad += u32::from(failure.is_some());
                println!("{file}: {}", failure.as_deref().unwrap_or("no violation"));
            }
            Err(why) => {
                println!("{file} is no plan: {why}");
                bad += 1;
            }
        }
    }
    ExitCode::from(u8::from(bad > 0))
}
