//! Shows the plan, and asks about the units that both sides wrote.

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_conf::hostnames_equal;
use palisade_control::render::plain;
use palisade_os::human;
use palisade_ui::Errors;

use super::plan::{METADATA, Unit};

/// The value of `--keep`.
#[derive(Clone, Debug)]
pub struct Keep {
    pub unit: String,
    pub node: String,
}

impl Keep {
    pub fn parse(text: &str) -> Result<Self, String> {
        let (unit, node) = text.rsplit_once('=').ok_or("expected PART=NODE, such as vg/web=alice")?;
        Ok(Self { unit: unit.to_owned(), node: node.to_owned() })
    }
}

pub struct Plan {
    /// The replicas on each side.
    pub sides: [Vec<String>; 2],
    pub units: Vec<Unit>,
    /// For each unit, the side that it comes from.
    pub choices: Vec<Option<usize>>,
}

impl Plan {
    pub fn new(sides: [Vec<String>; 2], units: Vec<Unit>, keep: &[Keep]) -> Result<Self> {
        let mut plan = Self { sides, choices: units.iter().map(Unit::writer).collect(), units };
        Errors::try_collect(keep.iter().map(|keep| plan.keep(keep)))?;
        Ok(plan)
    }

    /// The node that stands for each side.
    pub fn nodes(&self) -> [&str; 2] {
        leaders(&self.sides)
    }

    fn side_of(&self, node: &str) -> Option<usize> {
        self.sides.iter().position(|side| side.iter().any(|member| hostnames_equal(member, node)))
    }

    fn keep(&mut self, Keep { unit, node }: &Keep) -> Result<()> {
        let side = self.side_of(node).with_context(|| {
            format!("--keep: unknown node '{node}'; the replicas are: {}", self.sides.concat().join(", "))
        })?;
        let named = Vec::from_iter((0..self.units.len()).filter(|at| self.units[*at].names.contains(unit)));
        let names = Vec::from_iter(self.units.iter().map(|unit| plain(unit.name()))).join(", ");
        ensure!(!named.is_empty(), "--keep: '{unit}' is not in the plan, which has: {names}");
        for at in named {
            match self.choices[at].replace(side) {
                Some(other) if other == side => {}
                None => {}
                Some(other) if self.units[at].writer().is_some() => {
                    bail!(
                        "--keep: only {} wrote to {unit}, so there is nothing to choose",
                        self.nodes()[other]
                    );
                }
                Some(_) => bail!("--keep: conflicting choices for {}", plain(self.units[at].name())),
            }
        }
        Ok(())
    }

    pub fn render(&self) -> String {
        let nodes = self.nodes();
        let size = |bytes: u64| if bytes == 0 { "-".to_owned() } else { human::size(bytes) };
        let mut rows = Vec::new();
        let mut notes = String::new();
        for (unit, choice) in self.units.iter().zip(&self.choices) {
            let result = match choice {
                None => "conflict".to_owned(),
                Some(side) if unit.writer().is_some() => format!("from {}", nodes[*side]),
                Some(side) => {
                    format!("from {}; the changes on {} are discarded", nodes[*side], nodes[1 - side])
                }
            };
            rows.push([plain(unit.name()).to_string(), size(unit.changed[0]), size(unit.changed[1]), result]);
            notes += &describe(unit, nodes);
        }
        palisade_ui::text::table(["PART", nodes[0], nodes[1], "RESULT"], rows.into_iter()) + &notes
    }

    /// Asks about each conflict. Without a terminal, or with `may_ask` false, a conflict is an error.
    pub fn decide(&mut self, may_ask: bool) -> Result<()> {
        let [one, other] = self.nodes().map(str::to_owned);
        let mut open = Errors::default();
        for at in Vec::from_iter((0..self.units.len()).filter(|at| self.choices[*at].is_none())) {
            let name = plain(self.units[at].name());
            if !may_ask || !palisade_ui::is_interactive() {
                open.push(anyhow!(
                    "both sides wrote to {name}; choose one with --keep {name}={one} or --keep {name}={other}"
                ));
                continue;
            }
            while self.choices[at].is_none() {
                let question =
                    format!("Both sides wrote to {name}. Keep the changes on {one} or on {other}? ");
                let answer = palisade_ui::ask(&question)?;
                ensure!(!answer.is_empty(), "no answer; nothing was changed");
                self.choices[at] = self.side_of(answer.trim());
            }
        }
        open.check()
    }

    /// The units that come from a side.
    pub fn from(&self, side: usize) -> impl Iterator<Item = &Unit> {
        self.units
            .iter()
            .zip(&self.choices)
            .filter(move |(_, choice)| **choice == Some(side))
            .map(|(unit, _)| unit)
    }
}

/// What else a choice for this unit decides.
fn describe(unit: &Unit, nodes: [&str; 2]) -> String {
    let (name, list) = (plain(unit.name()), |names: &[String]| plain(&names.join(", ")).to_string());
    let mut shared = Vec::from_iter(unit.names.iter().skip(1).cloned());
    shared.retain(|name| !unit.exclusive.iter().any(|only| only.contains(name)));
    match &unit.exclusive {
        [one, other] if unit.name() != METADATA && !one.is_empty() => {
            format!("{} on {} is named {} on {}.\n", list(one), nodes[0], list(other), nodes[1])
        }
        exclusive => {
            let own = exclusive.iter().zip(nodes).filter(|(names, _)| !names.is_empty());
            let own = own.map(|(names, node)| {
                format!(
                    "{}: only on {node}, and in the result only if {name} comes from there.\n",
                    list(names)
                )
            });
            let shared = (!shared.is_empty()).then(|| format!("{name} includes {}.\n", list(&shared)));
            shared.into_iter().chain(own).collect()
        }
    }
}

pub fn leaders(sides: &[Vec<String>; 2]) -> [&str; 2] {
    sides.each_ref().map(|side| side.first().map_or("", String::as_str))
}
