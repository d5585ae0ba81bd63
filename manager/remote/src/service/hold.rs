//! Settings that last only while a command runs. They expire, so an interrupted command leaves no service stopped or unmanaged.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use palisade_node::pacemaker::Tool;
use palisade_node::service::hold::{preference_id, set_id};
use palisade_node::service::in_cluster::Service;
use palisade_pacemaker::cib::xml::Element;

use crate::pacemaker::Pacemaker;

/// The name and the value of a meta attribute.
type Meta = (&'static str, &'static str);

/// Meta attributes that override those of a service's group and clone.
pub struct Hold<'a> {
    pacemaker: Pacemaker<'a>,
    service: &'a Service,
    group: Meta,
    clone: Option<Meta>,
    lifetime: Duration,
    renewed: Cell<Option<Instant>>,
}

impl<'a> Hold<'a> {
    pub fn new(
        pacemaker: Pacemaker<'a>,
        service: &'a Service,
        group: Meta,
        clone: Option<Meta>,
        lifetime: Duration,
    ) -> Self {
        Self { pacemaker, service, group, clone, lifetime, renewed: Cell::new(None) }
    }

    /// Puts it in force together with some constraints, for as long as `work` runs.
    pub fn during<T>(&self, constraints: Vec<Element>, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.write(constraints)?;
        let (result, released) = (work(), release(self.pacemaker, self.service));
        result.and_then(|value| released.map(|()| value))
    }

    /// Call this while waiting.
    pub fn renew(&self) -> Result<()> {
        let is_fresh = self.renewed.get().is_some_and(|at| at.elapsed() < self.lifetime / 4);
        if is_fresh { Ok(()) } else { self.write(Vec::new()) }
    }

    fn write(&self, constraints: Vec<Element>) -> Result<()> {
        let mut resources = Vec::new();
        for (tag, resource, meta) in
            [("group", &self.service.group, Some(self.group)), ("clone", &self.service.clone, self.clone)]
        {
            let (id, Some((name, value))) = (set_id(resource), meta) else { continue };
            let rule = Element::new("rule", &[("id", &format!("{id}-rule")), ("score", "0")]);
            let pair =
                Element::new("nvpair", &[("id", &format!("{id}-value")), ("name", name), ("value", value)]);
            let set = Element::new("meta_attributes", &[("id", &id), ("score", "INFINITY")])
                .with(vec![rule.with(vec![expiry(&id, self.lifetime)?]), pair]);
            resources.push(Element::new(tag, &[("id", resource)]).with(vec![set]));
        }
        let sections = vec![
            Element::new("resources", &[]).with(resources),
            Element::new("constraints", &[]).with(constraints),
        ];
        self.renewed.set(Some(Instant::now()));
        self.pacemaker.merge("configuration", Element::new("configuration", &[]).with(sections).to_xml())
    }
}

/// Removes the meta attributes and the [`preference`]s in one change.
pub fn release(pacemaker: Pacemaker<'_>, service: &Service) -> Result<()> {
    let paths = [&service.group, &service.clone].map(|id| {
        format!("//meta_attributes[@id='{}'] | //rsc_location[@id='{}']", set_id(id), preference_id(id))
    });
    pacemaker.run(Tool::Cibadmin, &["--delete-all", "--force", "--xpath", &paths.join(" | ")]).map(drop)
}

/// A constraint that puts a resource, or a role of it, on a node until it expires. A rule for the role `Started` has no effect.
pub fn preference(resource: &str, role: Option<&str>, node: &str, lifetime: Duration) -> Result<Element> {
    let id = preference_id(resource);
    let is_node = Element::new(
        "expression",
        &[("id", &format!("{id}-node")), ("attribute", "#uname"), ("operation", "eq"), ("value", node)],
    );
    let mut rule = Element::new("rule", &[("id", &format!("{id}-rule")), ("score", "INFINITY")])
        .with(vec![is_node, expiry(&id, lifetime)?]);
    rule.attributes.extend(role.map(|role| ("role".to_owned(), role.to_owned())));
    Ok(Element::new("rsc_location", &[("id", &id), ("rsc", resource)]).with(vec![rule]))
}

fn expiry(id: &str, lifetime: Duration) -> Result<Element> {
    let end = jiff::Timestamp::now().checked_add(lifetime)?.strftime("%Y-%m-%d %H:%M:%SZ").to_string();
    Ok(Element::new("date_expression", &[("id", &format!("{id}-end")), ("operation", "lt"), ("end", &end)]))
}
