//! CIBs of several releases, and what is read from and changed in them.

use super::*;

const PACEMAKER_1_1_15: &str = include_str!("../../tests/data/cib/1.1.15.xml");
const PACEMAKER_1_1_24: &str = include_str!("../../tests/data/cib/1.1.24.xml");
const PACEMAKER_2_0_5: &str = include_str!("../../tests/data/cib/2.0.5.xml");
const PACEMAKER_2_1_5: &str = include_str!("../../tests/data/cib/2.1.5.xml");
const PACEMAKER_2_1_7: &str = include_str!("../../tests/data/cib/2.1.7.xml");
const PACEMAKER_3_0_0: &str = include_str!("../../tests/data/cib/3.0.0.xml");

fn cib(text: &str) -> Cib {
    Cib::parse(text).unwrap()
}

/// A CIB with these resources, constraints and node attributes.
fn with(resources: &str, constraints: &str) -> Cib {
    cib(&format!(
        r##"<cib admin_epoch="0" epoch="1" num_updates="2" validate-with="pacemaker-3.9"><configuration>
        <crm_config/><nodes><node id="1" uname="alice"/><node id="2" uname="bob.example.org">
        <instance_attributes id="n"><nvpair id="ns" name="site" value="B"/></instance_attributes></node>
        <node id="3" uname="bob.example.com"/><node id="4" uname="Charlie.example.org"/></nodes>
        <resources>{resources}</resources><constraints>{constraints}</constraints></configuration></cib>"##
    ))
}

fn location(values: &[&str], role: &str) -> Location {
    let expression = |value: &&str| Expression {
        id: format!("e-{value}"),
        attribute: "#uname".to_owned(),
        value: (*value).to_owned(),
    };
    Location {
        id: "l".to_owned(),
        rule_id: "r".to_owned(),
        resource: "ms".to_owned(),
        role: role.to_owned(),
        admitted: values.iter().map(expression).collect(),
    }
}

fn drbd(id: &str, resource: &str) -> String {
    format!(
        r#"<primitive id="{id}" class="ocf" provider="linbit" type="drbd"><instance_attributes id="{id}-ia">
        <nvpair value="{resource}" id="{id}-r" name="drbd_resource"/></instance_attributes></primitive>"#
    )
}

fn clones_of(cib: &Cib, resource: &str) -> Vec<String> {
    cib.promotables_of_drbd(resource).iter().map(|found| found.id.to_owned()).collect()
}

#[test]
fn every_release_has_its_shape() {
    let all = [
        (PACEMAKER_1_1_15, &[3, 0, 10][..], "alice"),
        (PACEMAKER_1_1_24, &[3, 0, 14], "alice"),
        (PACEMAKER_2_0_5, &[3, 6, 2], "alice"),
        (PACEMAKER_2_1_5, &[3, 16, 1], "alice"),
        (PACEMAKER_2_1_7, &[3, 19, 0], "alice"),
        (PACEMAKER_3_0_0, &[3, 20, 0], "alice"),
    ];
    for (text, feature_set, dc) in all {
        let cib = cib(text);
        assert_eq!(cib.feature_set(), feature_set);
        assert_eq!(cib.dc_name(), Some(dc), "{feature_set:?}");
        assert!(cib.have_quorum());
        assert_eq!(clones_of(&cib, "r0"), ["ms_drbd_r0"], "{feature_set:?}");
        let me = cib.node_state("alice").unwrap();
        assert_eq!((me.in_ccm, me.controller_online), (Some(true), Some(true)), "{feature_set:?}");
    }
}

#[test]
fn node_states_are_the_same_in_every_spelling() {
    for text in [PACEMAKER_1_1_24, PACEMAKER_2_1_7] {
        let bob = cib(text).node_state("bob").unwrap();
        assert_eq!((bob.in_ccm, bob.controller_online), (Some(false), Some(false)));
        assert_eq!(bob.expected.as_deref(), Some("down"));
    }
    assert_eq!(cib(PACEMAKER_2_0_5).node_state("charlie").unwrap().join.as_deref(), Some("banned"));
    assert_eq!(cib(PACEMAKER_2_1_7).node_state("charlie").unwrap().controller_online, Some(false));
    assert_eq!(cib(PACEMAKER_2_1_5).node_state("nobody"), None);
    let remote = cib(PACEMAKER_3_0_0).node_state("remote2").unwrap();
    assert!(remote.remote && remote.fenced && remote.in_ccm == Some(false));
    assert!(!cib(PACEMAKER_3_0_0).node_state("remote1").unwrap().fenced);
}

#[test]
fn documents_that_are_no_cib_are_refused() {
    let cut = &PACEMAKER_2_1_5[..PACEMAKER_2_1_5.len() - 8];
    let without_epoch = PACEMAKER_2_1_5.replacen(" epoch=\"12\"", "", 1);
    for text in ["", "<cib/>", "<other/>", cut, &without_epoch] {
        assert!(Cib::parse(text).is_err());
    }
}

#[test]
fn switches_are_on_unless_they_say_no() {
    let at = |value: &str| {
        let set = format!(
            r#"<crm_config><cluster_property_set id="x"><nvpair id="y" name="stonith_enabled" value="{value}"/>
            </cluster_property_set></crm_config>"#
        );
        cib(&with("", "").root().to_xml().replace("<crm_config/>", &set)).switch("stonith-enabled")
    };
    assert!(["no", "n", "false", "0", "OFF"].iter().all(|value| !at(value)));
    assert!(at("true") && at("") && at("maybe") && with("", "").switch("stonith-enabled"));
}

#[test]
fn options_that_pacemaker_renamed_are_found_by_both_names() {
    let of = |pairs: &[(&str, &str)]| {
        let pairs: String =
            pairs.iter().map(|(n, v)| format!(r#"<nvpair id="{n}" name="{n}" value="{v}"/>"#)).collect();
        let set = format!(
            r#"<crm_config><cluster_property_set id="x">{pairs}</cluster_property_set></crm_config>"#
        );
        let cib = cib(&with("", "").root().to_xml().replace("<crm_config/>", &set));
        ["fencing-timeout", "stonith-timeout"].map(|name| cib.property(name).map(str::to_owned))
    };
    let both = |value: &str| [Some(value.to_owned()), Some(value.to_owned())];
    assert_eq!(of(&[("stonith-timeout", "40")]), both("40"));
    assert_eq!(of(&[("fencing-timeout", "300s")]), both("300s"));
    assert_eq!(of(&[("stonith-timeout", "40"), ("fencing-timeout", "300s")]), both("300s"));
    assert_eq!(of(&[("startup-fencing", "no")]), [None, None]);
}

#[test]
fn weakness_1_06_parameters_come_through_templates_and_references() {
    let template = drbd("t", "r0").replace("<primitive", "<template").replace("primitive>", "template>");
    let by_template =
        with(&format!("{template}<clone id=\"ms\"><primitive id=\"p\" template=\"t\"/></clone>"), "");
    assert_eq!(clones_of(&by_template, "r0"), ["ms"]);
    let own_wins = drbd("p", "r1").replacen("id=\"p\"", "id=\"p\" template=\"t\"", 1);
    let own_wins = with(&format!("{template}<clone id=\"ms\">{own_wins}</clone>"), "");
    assert_eq!((clones_of(&own_wins, "r0").len(), clones_of(&own_wins, "r1").len()), (0, 1));
    let by_set =
        r#"<clone id="ms"><primitive id="q"><instance_attributes id-ref="p-ia"/></primitive></clone>"#;
    assert_eq!(clones_of(&with(&(drbd("p", "r0") + by_set), ""), "r0"), ["ms"]);
    let by_pair = r#"<clone id="ms"><primitive id="q"><instance_attributes id="q-ia">
        <nvpair id-ref="p-r"/></instance_attributes></primitive></clone>"#;
    assert_eq!(clones_of(&with(&(drbd("p", "r0") + by_pair), ""), "r0"), ["ms"]);
}

#[test]
fn groups_bundles_and_masters_hold_primitives() {
    for (open, close) in [
        ("<clone id=\"ms\">", "</clone>"),
        ("<master id=\"ms\">", "</master>"),
        ("<clone id=\"ms\"><group id=\"g\">", "</group></clone>"),
        ("<bundle id=\"ms\"><podman image=\"i\"/>", "</bundle>"),
    ] {
        let cib = with(&format!("{open}<!-- a -- comment -->{}{close}", drbd("p", "r0")), "");
        assert_eq!(clones_of(&cib, "r0"), ["ms"], "{open}");
    }
    assert!(clones_of(&with(&drbd("p", "r0"), ""), "r0").is_empty());
    let two = format!(
        "<clone id=\"a\">{}</clone><clone id=\"b\">{}</clone><clone id=\"c\">{}</clone>",
        drbd("p", "r.0"),
        drbd("q", "rx0"),
        drbd("s", "r.0")
    );
    assert_eq!(clones_of(&with(&two, ""), "r.0"), ["a", "c"]);
    // References in a circle end.
    let circle =
        r#"<clone id="ms"><primitive id="q"><instance_attributes id="x" id-ref="x"/></primitive></clone>"#;
    assert!(clones_of(&with(circle, ""), "r0").is_empty());
}

#[test]
fn names_of_hosts_find_their_nodes() {
    let cib = with("", "");
    let name = |host: &str| cib.node(host).map(|node| node.name.to_owned());
    assert_eq!(name("alice").as_deref(), Some("alice"));
    assert_eq!(name("ALICE").as_deref(), Some("alice"));
    assert_eq!(name("alice.example.org").as_deref(), Some("alice"));
    assert_eq!(name("charlie").as_deref(), Some("Charlie.example.org"));
    assert_eq!(name("bob"), None, "two domains have a bob");
    assert_eq!(name("bobXexample.org"), None);
    assert_eq!(cib.node("bob.example.org").unwrap().attribute("site"), Some("B"));
}

#[test]
fn weakness_1_07_and_03b_constraints_are_compared_by_meaning() {
    let both = location(&["alice", "bob"], "Master");
    assert!(both.means_the_same_as(&location(&["bob", "alice"], "Promoted")));
    let alice = location(&["alice"], "Promoted");
    assert!(alice.at_least_as_strict_as(&both) && !both.at_least_as_strict_as(&alice));
    assert!(location(&["alice"], "Started").at_least_as_strict_as(&alice));
    assert!(!alice.at_least_as_strict_as(&location(&["alice"], "Started")));
    let other = Location { resource: "other".to_owned(), ..alice.clone() };
    assert!(!other.at_least_as_strict_as(&alice));
    let cib = with("", "");
    let node = |name: &str| cib.node(name).unwrap();
    assert!(!alice.bans(&node("alice")) && alice.bans(&node("bob.example.com")));
    assert!(location(&[], "Master").bans(&node("alice")));
}

#[test]
fn only_the_handlers_form_is_judged() {
    let good = location(&["alice"], "Promoted").to_element();
    assert!(Location::read(&good).is_some());
    let text = good.to_xml();
    for (from, to) in [
        ("-INFINITY", "INFINITY"),
        ("\"ne\"", "\"eq\""),
        ("<rule ", "<rule boolean-op=\"or\" "),
        ("Promoted", "Boss"),
        ("</rule>", "</rule><rule id=\"z\"/>"),
        ("<expression", "<date_expression"),
        ("rsc_location", "rsc_order"),
        ("rsc=", "rsc-pattern="),
    ] {
        let changed = text.replace(from, to);
        assert!(Location::read(&Element::parse(&changed).unwrap()).is_none(), "{changed}");
    }
    let reordered = r##"<rsc_location id="l" rsc="ms"><rule boolean-op="and" id="r" score="-INFINITY" role="Promoted">
        <!-- by hand --><expression id="e-alice" value="alice" operation="ne" attribute="#uname" type="string"/>
        </rule></rsc_location>"##;
    let reordered = Location::read(&Element::parse(reordered).unwrap()).unwrap();
    assert!(reordered.means_the_same_as(&location(&["alice"], "Master")));
}

#[test]
fn patches_carry_the_version_and_change_expressions_only() {
    let empty = with("", "");
    let created = empty.patch_to(&location(&["alice"], "Master")).unwrap().to_xml();
    assert!(created.starts_with(
        r#"<diff format="2"><version><source admin_epoch="0" epoch="1" num_updates="2"/><target admin_epoch="0" epoch="2" num_updates="0"/></version><change operation="create" path="/cib/configuration/constraints" position="0"><rsc_location"#
    ), "{created}");
    let have = with("", &location(&["alice", "bob"], "Master").to_element().to_xml());
    assert_eq!(have.patch_to(&location(&["bob", "alice"], "Promoted")), None);
    let narrowed = have.patch_to(&location(&["alice"], "Promoted")).unwrap().to_xml();
    assert!(narrowed.contains(r#"<change operation="delete" path="/cib/configuration/constraints/rsc_location[@id=&apos;l&apos;]/rule[@id=&apos;r&apos;]/expression[@id=&apos;e-bob&apos;]"/></diff>"#), "{narrowed}");
    let widened = have.patch_to(&location(&["alice", "bob", "x"], "Master")).unwrap().to_xml();
    assert!(widened.contains("position=\"2\"><expression"), "{widened}");
    assert!(have.patch_without("l").is_some() && have.patch_without("other").is_none());
    let strange = with("", "<rsc_location id=\"l\" rsc=\"ms\" node=\"alice\" score=\"1\"/>");
    assert_eq!(strange.patch_to(&location(&["alice"], "Master")), None, "a foreign form is left alone");
}
