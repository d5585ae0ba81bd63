//! The form of the CIB: a `configuration` element for `cibadmin`.

use quick_xml::events::attributes::Attribute;

use super::cluster::{Cluster, Constraint, Primitive, Resource, Role, RoleNames};

/// Indents by the depth that an element has.
struct Writer {
    out: String,
    depth: usize,
}

impl Writer {
    fn line(&mut self, text: &str) {
        self.out.push_str(&"  ".repeat(self.depth));
        self.out.push_str(text);
        self.out.push('\n');
    }

    /// An element with attributes and content; without content it is closed at once.
    fn element(&mut self, name: &str, attributes: &[(&str, &str)], content: impl FnOnce(&mut Self)) {
        let attributes: String = attributes
            .iter()
            .map(|(name, value)| format!(" {name}=\"{}\"", Attribute::from((*name, *value)).value))
            .collect();
        let start = self.out.len();
        self.line(&format!("<{name}{attributes}>"));
        let inside = self.out.len();
        self.depth += 1;
        content(self);
        self.depth -= 1;
        if self.out.len() == inside {
            self.out.truncate(start);
            self.line(&format!("<{name}{attributes}/>"));
        } else {
            self.line(&format!("</{name}>"));
        }
    }

    fn empty(&mut self, name: &str, attributes: &[(&str, &str)]) {
        self.element(name, attributes, |_| {});
    }

    fn settings(&mut self, element: &str, id: &str, settings: &[(impl AsRef<str>, String)]) {
        if settings.is_empty() {
            return;
        }
        self.element(element, &[("id", id)], |w| {
            for (name, value) in settings {
                let name = name.as_ref();
                w.empty("nvpair", &[("id", &format!("{id}-{name}")), ("name", name), ("value", value)]);
            }
        });
    }

    fn primitive(&mut self, primitive: &Primitive, roles: RoleNames) {
        let id = primitive.id.as_str();
        let mut agent = primitive.agent.splitn(3, ':');
        let class = agent.next().unwrap_or_default();
        let (provider, kind) = match (agent.next().unwrap_or_default(), agent.next()) {
            (provider, Some(kind)) => (Some(provider), kind),
            (kind, None) => (None, kind),
        };
        let mut attributes = vec![("id", id), ("class", class)];
        attributes.extend(provider.map(|provider| ("provider", provider)));
        attributes.push(("type", kind));
        self.element("primitive", &attributes, |w| {
            w.settings("instance_attributes", &format!("{id}-parameters"), &primitive.parameters);
            w.settings("meta_attributes", &format!("{id}-meta"), &primitive.meta);
            w.element("operations", &[], |w| {
                for operation in primitive.operations() {
                    let op_id = format!("{id}-{}-{}s", operation.name, operation.interval_s);
                    let rest = operation.attributes(roles);
                    let mut attributes = vec![("id", op_id.as_str()), ("name", operation.name)];
                    attributes.extend(rest.iter().map(|(name, value)| (*name, value.as_str())));
                    w.empty("op", &attributes);
                }
            });
        });
    }

    fn resource(&mut self, resource: &Resource, roles: RoleNames) {
        match resource {
            Resource::Primitive(primitive) => self.primitive(primitive, roles),
            Resource::Group { id, members, meta } => self.element("group", &[("id", id)], |w| {
                w.settings("meta_attributes", &format!("{id}-meta"), meta);
                members.iter().for_each(|member| w.primitive(member, roles));
            }),
            Resource::Clone { id, of, meta } => self.element("clone", &[("id", id)], |w| {
                w.settings("meta_attributes", &format!("{id}-meta"), meta);
                w.primitive(of, roles);
            }),
        }
    }

    fn node_is(&mut self, id: &str, operation: &str, node: &str) {
        self.empty(
            "expression",
            &[("id", id), ("attribute", "#uname"), ("operation", operation), ("value", node)],
        );
    }

    fn constraint(&mut self, constraint: &Constraint, roles: RoleNames) {
        let promoted = roles.name(Role::Promoted);
        match constraint {
            Constraint::Colocation { id, rsc, with, promoted: only_promoted } => {
                let mut attributes =
                    vec![("id", id.as_str()), ("rsc", rsc), ("with-rsc", with), ("score", "INFINITY")];
                if *only_promoted {
                    attributes.push(("with-rsc-role", promoted));
                }
                self.empty("rsc_colocation", &attributes);
            }
            Constraint::Order { id, first: (action, first), then, mandatory } => {
                let kind = if *mandatory { "Mandatory" } else { "Optional" };
                let attributes = [
                    ("id", id.as_str()),
                    ("kind", kind),
                    ("first", first),
                    ("first-action", action.word()),
                    ("then", then),
                    ("then-action", "start"),
                ];
                self.empty("rsc_order", &attributes);
            }
            Constraint::Never { id, rsc, node } => {
                let attributes = [("id", id.as_str()), ("rsc", rsc), ("node", node), ("score", "-INFINITY")];
                self.empty("rsc_location", &attributes);
            }
            Constraint::OnlyOn { id, rsc, nodes } => {
                self.element(
                    "rsc_location",
                    &[("id", id), ("rsc", rsc), ("resource-discovery", "never")],
                    |w| {
                        let rule = format!("{id}-rule");
                        w.element(
                            "rule",
                            &[("id", &rule), ("boolean-op", "and"), ("score", "-INFINITY")],
                            |w| {
                                for (index, node) in nodes.iter().enumerate() {
                                    w.node_is(&format!("{rule}-{index}"), "ne", node);
                                }
                            },
                        );
                    },
                );
            }
            Constraint::PreferPromoted { id, rsc, score, tests } => {
                self.element("rsc_location", &[("id", id), ("rsc", rsc)], |w| {
                    let (rule, score) = (format!("{id}-rule"), score.to_string());
                    let attributes =
                        [("id", &*rule), ("role", promoted), ("boolean-op", "and"), ("score", &score)];
                    w.element("rule", &attributes, |w| {
                        for (index, test) in tests.iter().enumerate() {
                            let (id, value) = (format!("{rule}-{index}"), test.value.to_string());
                            w.empty(
                                "expression",
                                &[
                                    ("id", &id),
                                    ("attribute", &test.attribute),
                                    ("operation", test.operation),
                                    ("value", &value),
                                ],
                            );
                        }
                    });
                });
            }
            Constraint::NeverPromoted { id, rsc, node } => {
                self.element("rsc_location", &[("id", id), ("rsc", rsc)], |w| {
                    let rule = format!("{id}-rule");
                    w.element("rule", &[("id", &rule), ("role", promoted), ("score", "-INFINITY")], |w| {
                        w.node_is(&format!("{rule}-node"), "eq", node);
                    });
                });
            }
        }
    }
}

/// One primitive alone.
pub fn primitive(primitive: &Primitive, roles: RoleNames) -> String {
    let mut writer = Writer { out: String::new(), depth: 0 };
    writer.primitive(primitive, roles);
    writer.out
}

/// One constraint alone.
pub fn constraint(constraint: &Constraint, roles: RoleNames) -> String {
    let mut writer = Writer { out: String::new(), depth: 0 };
    writer.constraint(constraint, roles);
    writer.out
}

/// The element with everything in it.
pub fn text(cluster: &Cluster, roles: RoleNames) -> String {
    let mut writer = Writer { out: String::new(), depth: 0 };
    writer.element("configuration", &[], |w| {
        if !cluster.properties.is_empty() {
            // This set is the one that crmsh and pcs use.
            w.element("crm_config", &[], |w| {
                w.settings("cluster_property_set", "cib-bootstrap-options", &cluster.properties);
            });
        }
        w.element("resources", &[], |w| cluster.resources.iter().for_each(|r| w.resource(r, roles)));
        w.element("constraints", &[], |w| cluster.constraints.iter().for_each(|c| w.constraint(c, roles)));
    });
    writer.out
}
