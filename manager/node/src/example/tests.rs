//! Every example in every form, as text. `ocf-tests` loads them into a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use palisade_conf::MemorySource;

use super::params::{Address, Overrides};
use super::{cluster, needs, *};

const FORMS: [(Format, &str); 4] =
    [(Format::Crmsh, "crm"), (Format::Pcs, "pcs"), (Format::Xml, "xml"), (Format::Libvirt, "libvirt.xml")];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crm-examples")
}

fn text(example: &Example, form: Format, volume: Volume, given: Overrides) -> String {
    let params = Params::new(volume, given, RoleNames::of(3, 0));
    printed(example, &params, form).unwrap().text
}

/// Each file is what the command prints. `PALISADE_REWRITE=1` writes them.
#[test]
fn the_files_are_what_the_command_prints() {
    let rewrite = std::env::var_os("PALISADE_REWRITE").is_some();
    let mut expected = vec!["README.md".to_owned(), "conf".to_owned()];
    for example in EXAMPLES {
        for (form, ending) in FORMS {
            if form == Format::Libvirt && example.guest.is_none() {
                continue;
            }
            let name = format!("{}.{ending}", example.name);
            let (path, text) =
                (folder().join(&name), text(example, form, sample(example).unwrap(), Overrides::default()));
            if rewrite {
                fs::write(&path, &text).unwrap();
            }
            let kept = fs::read_to_string(&path).unwrap_or_default();
            assert_eq!(kept, text, "{name}: run this test with PALISADE_REWRITE=1");
            expected.push(name);
        }
    }
    let mut there: Vec<String> = fs::read_dir(folder())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    expected.sort();
    there.sort();
    assert_eq!(there, expected, "a file that no example prints");
}

#[test]
fn the_readme_has_every_example() {
    let readme = fs::read_to_string(folder().join("README.md")).unwrap();
    for example in EXAMPLES {
        let row = format!(
            "| `{}` | {} {} | `{}` |",
            example.name, example.about, example.when, example.sample.file
        );
        assert!(readme.contains(&row), "{row}");
    }
}

#[test]
fn the_samples_have_what_their_examples_need() {
    for example in EXAMPLES {
        let volume = sample(example).unwrap();
        let lines = example.needs.iter().flat_map(|need| need.lines(&volume));
        let missing: Vec<ConfLine> = lines.filter(|line| !line.is_present).collect();
        assert!(missing.is_empty(), "{}: {missing:?}", example.name);
    }
}

/// Pacemaker mounts as soon as the lost node is fenced. An open that fails before the engine knows of that keeps the service
/// down for good.
#[test]
fn a_mount_waits_until_a_lost_primary_is_noticed() {
    let needed = |net: &str, timeout: &str| {
        let conf = format!(
            "resource r0 {{ net {{ {net} }} options {{ {timeout} }} device /dev/drbd0 minor 0; disk /dev/sdx;
            on a {{ node-id 0; address 192.0.2.1:7789; }} on b {{ node-id 1; address 192.0.2.2:7789; }} }}"
        );
        let config = Config::load("test", &MemorySource::new().with("test", conf)).unwrap();
        let line = needs::Need::PromoteTimeout.lines(&Volume::of(&config, "r0", None).unwrap()).remove(0);
        (line.text, line.is_present)
    };
    let line = |tenths: u32| format!("options {{ auto-promote-timeout {tenths}; }}");
    assert_eq!(needed("", ""), (line(125), false));
    assert_eq!(needed("", "auto-promote-timeout 130;"), (line(125), true));
    assert_eq!(needed("ping-int 3; ping-timeout 10;", "auto-promote-timeout 59;"), (line(60), false));
    assert_eq!(needed("ping-int 120;", "auto-promote-timeout 600;"), (line(600), true));
}

#[test]
fn names_of_the_reader_replace_all_others() {
    let conf =
        "resource \"it's $HOME\" { options { auto-promote no; } device /dev/drbd7 minor 7; disk /dev/sdx;
        on north { node-id 0; address 192.0.2.1:7789; } on south { node-id 1; address 192.0.2.2:7789; } }";
    let source = MemorySource::new().with("test", conf);
    let config = Config::load("test", &source).unwrap();
    for example in EXAMPLES
        .iter()
        .filter(|example| !["stacked.res", "floating-peers.res"].contains(&example.sample.file))
    {
        for (form, _) in FORMS {
            if form == Format::Libvirt && example.guest.is_none() {
                continue;
            }
            let given = Overrides {
                postgresql: None,
                disk_ids: None,
                unit: None,
                mount: Some("/srv/a \"b\" `c`".to_owned()),
                fstype: Some("xfs".to_owned()),
                ip: Some(Address::parse("192.0.2.9/28").unwrap()),
            };
            let volume = Volume::of(&config, "it's $HOME", None).unwrap();
            let text = text(example, form, volume, given);
            let text = text.replace("br0", "the bridge");
            for foreign in ["r0", "alice", "bob", "/srv/data", "ext4", "10.0.0", "drbd0", "{}"] {
                assert!(!text.contains(foreign), "{} as {form:?} has {foreign}:\n{text}", example.name);
            }
            let is_left = text.split('{').skip(1).any(|rest| rest.starts_with(char::is_alphabetic));
            assert!(!is_left, "{} as {form:?} has a name that was not filled in:\n{text}", example.name);
        }
    }
}

#[test]
fn each_form_keeps_odd_texts() {
    assert_eq!(shell_word("it's $HOME"), r"'it'\''s $HOME'");
    assert_eq!(shell_word("/srv/data"), "/srv/data");
    assert_eq!(shell_word(""), "''");
}

#[test]
fn a_comment_of_xml_has_no_two_dashes_in_it() {
    let text = comment(&["--a ---- b-".to_owned()], Format::Xml);
    let inside = text.strip_prefix("<!--").unwrap().strip_suffix("-->\n").unwrap();
    assert!(!inside.contains("--"), "{text}");
}

#[test]
fn roles_are_called_as_the_release_calls_them() {
    let promoted = |version| roles(Some(version)).map(|roles| roles.name(cluster::Role::Promoted));
    assert_eq!(promoted("2.0").unwrap(), "Master");
    assert_eq!(promoted("2.0.5").unwrap(), "Master");
    assert_eq!(promoted("2.1.0-8.el8").unwrap(), "Promoted");
    assert_eq!(promoted("3.0").unwrap(), "Promoted");
    assert!(promoted("1.1").unwrap_err().to_string().contains("2.0 or later"));
    assert!(promoted("new").is_err() && promoted("3").is_err());
}

#[test]
fn old_names_are_in_no_example_for_today() {
    for example in EXAMPLES {
        for (form, _) in FORMS.into_iter().take(3) {
            let params = Params::new(sample(example).unwrap(), Overrides::default(), RoleNames::of(2, 0));
            let old = printed(example, &params, form).unwrap().text;
            let new = text(example, form, sample(example).unwrap(), Overrides::default());
            assert!(!new.contains("Master") && !new.contains("Slave"), "{}", example.name);
            assert!(!old.contains("Promoted") && !old.contains("Unpromoted"), "{}", example.name);
        }
    }
}

#[test]
fn the_newest_installed_postgresql_is_used() {
    let usr = tempfile::tempdir().unwrap();
    assert_eq!(super::postgresql_programs(usr.path()), None);
    for directory in ["bin", "lib/postgresql/9/bin", "lib/postgresql/17/bin"] {
        let directory = usr.path().join(directory);
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join("pg_ctl"), "").unwrap();
        assert_eq!(super::postgresql_programs(usr.path()).as_deref(), directory.to_str());
    }
}

/// Initiators know a disk by it, so no release may compute it differently.
#[test]
fn the_id_of_an_iscsi_disk_is_a_hash_of_its_name_and_address() {
    let example = find("iscsi-lio").unwrap();
    let given = Overrides { ip: Some(Address::parse("192.0.2.9/28").unwrap()), ..Overrides::default() };
    // printf 'r0 192.0.2.9' | sha256sum
    assert!(
        text(example, Format::Crmsh, sample(example).unwrap(), given).contains("scsi_sn=81afa0d74dce4491")
    );
}
