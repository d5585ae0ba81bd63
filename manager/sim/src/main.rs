//! Runs the managers' decisions against virtual nodes, with a virtual clock.
//!
//! The record's rules and the planners are the real ones. The store is one linearizable record whose calls can time out. The
//! commands are a [model](command), and the tests in `ocf-tests` cover the real ones.
//!
//! ```text
//! palisade-manager-sim histories FIRST_SEED COUNT
//! palisade-manager-sim scale NODES VOLUMES
//! ```

mod check;
mod command;
mod world;

use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};

use command::Verb;
use world::{Health, World};

const EVENTS: usize = 250;

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match &args[..] {
        [mode, first, count] if mode == "histories" => {
            histories(first.parse()?..first.parse::<u64>()?.saturating_add(count.parse()?))
        }
        [mode, nodes, volumes] if mode == "scale" => scale(nodes.parse()?, volumes.parse()?),
        _ => bail!("usage: palisade-manager-sim histories FIRST_SEED COUNT | scale NODES VOLUMES"),
    }
}

fn histories(seeds: Range<u64>) -> Result<()> {
    let mut counts = std::collections::BTreeMap::<String, usize>::new();
    for seed in seeds.clone() {
        let mut world = World::new(seed, 3 + seed as usize % 5);
        history(&mut world).with_context(|| format!("seed {seed}:\n{}", world.trace.join("\n")))?;
        for job in palisade_record::job::all(&world.record) {
            let kind = if job.rebuilds.is_some() {
                "rebuild"
            } else if job.status.attempt > 1 {
                "resumed job"
            } else {
                "job"
            };
            *counts.entry(format!("{kind} {}", job.status.state)).or_default() += 1;
        }
    }
    println!("seeds {seeds:?} passed: {counts:?}");
    Ok(())
}

/// Commands on two names overlap faults and each other. Then all nodes but at most one recover.
fn history(world: &mut World) -> Result<()> {
    for _ in 0..EVENTS {
        let node = world.random.usize(..world.nodes.len());
        match world.random.u32(..100) {
            0..9 => {
                let verb = [Verb::Create, Verb::Create, Verb::Delete, Verb::Set][world.random.usize(..4)];
                let (name, is_api) = (if world.random.bool() { "web" } else { "mail" }, world.random.bool());
                world.request(node, verb, name, is_api);
            }
            9..12 => {
                let health = [Health::Off, Health::CutOff, Health::NoManager][world.random.usize(..3)];
                world.set_health(node, health);
            }
            12..22 => world.set_health(node, Health::Up),
            22..25 => world.kill(node),
            25 => world.cancel(node),
            26..36 => world.now += world.random.u64(1..50),
            36..65 => world.run_manager(node)?,
            _ => world.run_commands(node)?,
        }
    }
    let victim = world.random.usize(..2 * world.nodes.len());
    (0..world.nodes.len())
        .for_each(|node| world.set_health(node, if node == victim { Health::Off } else { Health::Up }));
    world.settle(200)
}

/// Places many volumes, and then loses a node.
fn scale(nodes: usize, volumes: usize) -> Result<()> {
    ensure!(nodes > 3, "the simulation needs at least four nodes");
    let mut world = World::new(0, nodes);
    world.has_timeouts = false;
    for number in 0..volumes {
        world.request(number % nodes, Verb::Create, &format!("v{number}"), true);
        for _ in 0..4 {
            world.run_jobs(number % nodes);
            world.run_commands(number % nodes)?;
        }
    }
    ensure!(world.volumes.len() == volumes, "only {} volumes were created", world.volumes.len());
    let (least, most) = world
        .nodes
        .iter()
        .fold((usize::MAX, 0), |(least, most), node| (least.min(node.replicas), most.max(node.replicas)));
    ensure!(most - least <= 2, "the nodes have between {least} and {most} replicas");
    let lost = world.nodes[0].volumes.len();
    world.set_health(0, Health::Off);
    world.settle(200 + 3 * lost)?;
    println!(
        "{volumes} volumes on {nodes} nodes, with {least} to {most} replicas on each; {lost} volumes rebuilt after the loss of a node"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn commands_overlap_faults_and_each_other() {
        super::histories(0..150).unwrap();
    }

    #[test]
    fn volumes_spread_evenly_and_leave_a_lost_node() {
        super::scale(12, 60).unwrap();
    }
}
