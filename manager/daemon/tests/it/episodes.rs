//! Seeded sequences of changes that overlap crashes, freezes and forced epochs. The seed fixes the steps, not their timing.
//!
//! What was acknowledged must be everywhere afterwards, and what was refused or deleted nowhere, without any repair.

use std::collections::{BTreeMap, BTreeSet};

use nix::sys::signal::Signal;
use palisade_api::{Code, call};

use crate::node::{Node, converged, group};

/// `PALISADE_EPISODES=FIRST..END` chooses other seeds.
#[test]
fn acknowledged_changes_survive_random_faults() {
    let range = std::env::var("PALISADE_EPISODES").unwrap_or_else(|_| "1..2".to_owned());
    let (first, end) = range.split_once("..").unwrap();
    (first.parse().unwrap()..end.parse().unwrap()).for_each(episode);
}

fn episode(seed: u64) {
    let mut state = seed;
    let mut below = |limit: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % limit
    };
    let mut nodes = group(&["a", "b", "c", "d", "e"][..2 + seed as usize % 4]);
    let (mut down, mut must_exist) = (BTreeSet::new(), BTreeMap::new());
    for step in 0..12 {
        let (at, victim, fault) = (below(nodes.len()), below(nodes.len()), below(5));
        nodes[at].start();
        down.remove(&at);
        let old = must_exist.keys().nth(below(8)).cloned();
        let name = old.clone().unwrap_or_else(|| format!("object-{step}"));
        let result = std::thread::scope(|scope| {
            let request = scope.spawn(|| match old {
                Some(_) => nodes[at].call(&call::delete_token(&name)),
                None => nodes[at].create(&name).map(drop),
            });
            // Varies the moment at which the fault hits.
            std::thread::sleep(std::time::Duration::from_micros(below(30_000) as u64));
            if fault < 3 {
                nodes[victim].signal(if fault == 0 && victim != at {
                    Signal::SIGSTOP
                } else {
                    Signal::SIGKILL
                });
                down.insert(victim);
            }
            request.join().unwrap()
        });
        if fault < 3 && (fault != 0 || victim == at) {
            nodes[victim].kill();
        }
        eprintln!("seed {seed}: {name} (delete: {}) on {at}, {down:?} down: {result:?}", old.is_some());
        match result.as_ref().map_err(|error| error.code) {
            Ok(()) => drop(must_exist.insert(name, old.is_none())),
            Err(Code::Unconfirmed) => drop(must_exist.remove(&name)),
            Err(Code::Unavailable | Code::NotFound) => drop(must_exist.entry(name).or_insert(false)),
            Err(_) => panic!("seed {seed}: {result:?}"),
        }
        if below(3) == 0 && !down.contains(&at) {
            eprintln!("seed {seed}: recover: {:?}", nodes[at].call(&call::recover()));
        }
    }
    nodes.iter_mut().for_each(Node::start);
    let objects = converged(&nodes);
    for (name, expected) in must_exist {
        assert_eq!(objects.contains(&name), expected, "seed {seed}: {name}");
    }
    nodes[0].create("last").unwrap();
    eprintln!("seed {seed}: passed");
}
