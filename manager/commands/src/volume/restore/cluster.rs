//! Keeps Pacemaker from starting the users of a half-restored volume.
//!
//! Pacemaker would take a refused promotion for a failure, and a Primary that it has not promoted for another. So it keeps
//! managing the role, the restore writes on its Primary, and constraints ban what depends on the volume.

use anyhow::{Result, ensure};
use palisade_pacemaker::cib::xml::Element;
use palisade_remote::nodes::Node;
use palisade_remote::pacemaker::Pacemaker;

/// The resources that are colocated with a volume's clone.
pub struct Users<'n> {
    pacemaker: Pacemaker<'n>,
    /// The ID of each resource, after that of its ban.
    bans: Vec<(String, String)>,
}

impl<'n> Users<'n> {
    pub fn find(node: &'n Node, name: &str) -> Result<Self> {
        let pacemaker = Pacemaker(node);
        let cib = pacemaker.cib()?;
        let clones = cib.promotables_of_drbd(name);
        let colocations =
            cib.configuration("constraints").into_iter().flat_map(|all| all.named("rsc_colocation"));
        let bans: Vec<_> = colocations
            .filter(|colocation| clones.iter().any(|clone| colocation.get("with-rsc") == Some(clone.id)))
            .filter_map(|colocation| {
                Some((format!("palisade-restore-{}", colocation.id()?), colocation.get("rsc")?.to_owned()))
            })
            .collect();
        ensure!(
            !bans.is_empty(),
            "cannot tell which resources use '{name}': no colocation has its clone as 'with-rsc'; add one, or restore with --as"
        );
        Ok(Self { pacemaker, bans })
    }

    pub fn ban(&self) -> Result<()> {
        self.bans.iter().try_for_each(|(id, resource)| {
            let everywhere =
                [("id", &*format!("{id}-node")), ("attribute", "#uname"), ("operation", "defined")];
            let rule = Element::new("rule", &[("id", &format!("{id}-rule")), ("score", "-INFINITY")]);
            let rule = rule.with(vec![Element::new("expression", &everywhere)]);
            let ban =
                Element::new("rsc_location", &[("id", id.as_str()), ("rsc", resource)]).with(vec![rule]);
            self.pacemaker.merge("constraints", ban.to_xml())
        })
    }

    pub fn unban(&self) -> Result<()> {
        self.pacemaker.remove(&self.bans.iter().map(|(id, _)| id.as_str()).collect::<Vec<_>>())
    }
}
