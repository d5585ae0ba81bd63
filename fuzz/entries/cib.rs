//! What is fuzzed of `palisade-pacemaker`: any text may be refused as a CIB, none may panic or loop; what is
//! read survives being written, and a change never comes without the version it belongs to. Used by the
//! libFuzzer target and by an ordinary test.

use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::cib::{Cib, Location};

/// Reads the text and asks everything of it that handlers ask.
pub fn cib(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let Ok(element) = Element::parse(text) else { return };
    let again = Element::parse(&element.to_xml()).expect("what was written can be read");
    assert_eq!(again, element);
    let Ok(cib) = Cib::parse(text) else { return };
    let _ =
        (cib.feature_set(), cib.schema(), cib.have_quorum(), cib.dc_name(), cib.switch("stonith-enabled"));
    for node in cib.nodes() {
        let _ = (cib.node_state(node.name), cib.node(node.name), node.attribute("site"));
    }
    for found in cib.promotables_of_drbd("r0") {
        assert_eq!(cib.parameter(found.primitive, "drbd_resource"), Some("r0"));
    }
    let constraints = cib.configuration("constraints").map_or_default(|all| all.children.clone());
    for constraint in constraints {
        let Some(have) = Location::read(&constraint) else { continue };
        assert!(have.means_the_same_as(&have));
        let none = have.without(&cib.nodes().collect::<Vec<_>>());
        assert!(none.at_least_as_strict_as(&have), "narrowing never widens");
        for patch in [cib.patch_to(&none), cib.patch_without(&have.id)].into_iter().flatten() {
            let xml = Element::parse(&patch.to_xml()).expect("a patch is XML");
            let source = xml.at(&["version", "source"]).expect("a patch names its version");
            assert_eq!(source.get("epoch"), Some(cib.version().epoch.to_string().as_str()));
            assert!(xml.named("change").next().is_some(), "never an empty change");
        }
    }
}
