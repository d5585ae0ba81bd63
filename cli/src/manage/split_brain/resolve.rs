//! `palisade split-brain resolve`.

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use palisade_conf::hostnames_equal;
use palisade_control::{ConnectionState, DiskState};

use super::divide::{Alone, Division, Sides};
use super::show;
use crate::manage::remote::message::Task;
use crate::manage::volume::{LOOK_INTERVAL, Outcome};

/// How long the nodes may take to find each other.
const CONNECT_MAX: Duration = Duration::from_secs(60);

/// Keeps the data of one node; the others give up what they wrote without it
///
/// Each of them keeps a copy of what it gives up, where LVM, ZFS or free space allows that. Their devices must not be in use.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the resource
    name: String,
    /// The node whose data is kept
    #[arg(long, value_name = "NODE")]
    keep: String,
    /// Do not ask
    #[arg(long)]
    yes: bool,
    /// Go on where no copy can be kept
    #[arg(long)]
    no_copy: bool,
}

pub fn run(args: &Args) -> Outcome {
    let (name, keep) = (&args.name, &args.keep);
    let sides = Sides::ask(name, "resolve")?;
    let mut divisions = sides.divisions();
    divisions.retain(|division| division.sides.iter().any(|side| hostnames_equal(&side.node, keep)));
    if divisions.is_empty() {
        let mut reasons = sides.silent;
        reasons.push(format!("{name}: {keep} is in no split brain ('palisade split-brain show {name}')"));
        return Err(reasons);
    }
    check(&sides, &divisions, args)?;
    if !args.yes {
        divisions.iter_mut().for_each(|division| show::find_files(&sides, name, division));
        ask(name, keep, &divisions)?;
    }
    let label = format!("given-up-{}", jiff::ZonedDateTime::now().strftime("%Y%m%d-%H%M%S"));
    for division in &divisions {
        give_up(&sides, division, args, &label)?;
    }
    Ok(())
}

/// The side that stays, and the one that gives way.
fn roles<'d>(division: &'d Division, keep: &str) -> (&'d Alone, &'d Alone) {
    let [one, other] = &division.sides;
    if hostnames_equal(&one.node, keep) { (one, other) } else { (other, one) }
}

/// All that stands in the way, before anything is changed.
fn check(sides: &Sides, divisions: &[Division], args: &Args) -> Outcome {
    let mut reasons = Vec::new();
    for division in divisions {
        let loser = &roles(division, &args.keep).1.node;
        let Some((_, side)) = sides.told.iter().find(|(node, _)| node == loser) else { continue };
        let keeper = &roles(division, &args.keep).0.node;
        let kept =
            sides.told.iter().filter(|(node, _)| node == keeper).flat_map(|(_, side)| &side.state.devices);
        for device in kept.filter(|device| device.disk_state == DiskState::Diskless && !device.client) {
            reasons.push(format!(
                "{keeper}: its disk of volume {} is not attached, so that data cannot be kept; attach it while the nodes \
                 are disconnected",
                device.volume
            ));
        }
        reasons.extend(side.used.iter().map(|used| format!("{loser}: {used}")));
        if !args.no_copy {
            let why = side.copies.iter().filter_map(|copy| copy.as_ref().err());
            reasons.extend(why.map(|why| {
                format!(
                    "{loser}: no copy of what it gives up can be kept: {why}; '--no-copy' goes on without"
                )
            }));
        }
    }
    if reasons.is_empty() { Ok(()) } else { Err(reasons) }
}

/// Names what will be lost, and wants the names of those that give way typed.
fn ask(name: &str, keep: &str, divisions: &[Division]) -> Outcome {
    let refused = |why: &str| Err(vec![format!("{why}; nothing was changed")]);
    if !std::io::stdin().is_terminal() {
        return refused("it asks before data is given up, and this is no terminal ('--yes' for scripts)");
    }
    let mut losers = Vec::new();
    for division in divisions {
        let (keeper, loser) = roles(division, keep);
        eprint!("{name}: given up is\n{}", show::side(loser, &keeper.node));
        losers.push(loser.node.as_str());
    }
    let losers = losers.join(" ");
    eprint!("Type '{losers}' to give that up: ");
    let _ = std::io::stderr().flush();
    let mut answer = String::new();
    let _ = std::io::stdin().lock().read_line(&mut answer);
    if answer.trim() == losers { Ok(()) } else { refused("that was something else") }
}

/// One node takes the data of the other.
fn give_up(sides: &Sides, division: &Division, args: &Args, label: &str) -> Outcome {
    let reasons = |why: String| vec![why];
    let (name, (keeper, loser)) = (&args.name, roles(division, &args.keep));
    let (here, there) = (sides.node(&keeper.node)?, sides.node(&loser.node)?);
    there.ask::<()>(&Task::Demote { name: name.clone() }).map_err(reasons)?;
    let changes = [keeper, loser].iter().flat_map(|side| &side.volumes).map(|volume| volume.bytes).sum();
    let copy = Task::Copy { name: name.clone(), label: label.to_owned(), changes };
    match there.ask::<Vec<String>>(&copy) {
        Ok(commands) => {
            println!(
                "{}: a copy of what it gives up is there. To look at it (XFS wants ro,nouuid,norecovery):",
                loser.node
            );
            commands.iter().for_each(|command| println!("    {}# {command}", loser.node));
        }
        Err(why) if args.no_copy => eprintln!("palisade split-brain: there is no copy: {why}."),
        Err(why) => {
            return Err(vec![why, "nothing was given up; '--no-copy' goes on without a copy".to_owned()]);
        }
    }
    there.ask::<()>(&Task::GiveUp { name: name.clone(), peer: keeper.node.clone() }).map_err(reasons)?;
    here.ask::<()>(&Task::Rejoin { name: name.clone(), peer: loser.node.clone() }).map_err(reasons)?;
    let end = Instant::now() + CONNECT_MAX;
    loop {
        let side: super::side::Side = there.ask(&Task::Side { name: name.clone() }).map_err(reasons)?;
        match side.towards(&keeper.node).map(|peer| peer.connection_state) {
            Some(ConnectionState::Connected) => break,
            _ if Instant::now() < end => std::thread::sleep(LOOK_INTERVAL),
            state => {
                let state = state.map_or_else(String::new, |state| format!(" ({state})"));
                let why = format!("{} does not connect to {}{state}", loser.node, keeper.node);
                return Err(vec![format!("{why}: palisade explain {name}")]);
            }
        }
    }
    println!(
        "{}: connected to {}, and resynced from there ('palisade top' shows it).",
        loser.node, keeper.node
    );
    Ok(())
}
