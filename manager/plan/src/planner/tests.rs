use super::*;

const DB: &str = r#"version = 1
[volumes.db]
size = "1G"
nodes = ["a", "b"]
tiebreakers = ["c"]
async-replicas.far = { pool = "slow" }
options = { tls = true, c-max-rate = "1M" }
snapshots = { every = "1h", keep = 2, keep-daily = 7 }
backup = { repository = "/r", password-file = "/p", schedule = { every = "1d", keep = 3 } }
[services.db]
kind = "postgresql"
ip = "10.0.0.5/24"
"#;

const BARE: &str = "version = 1\nvolumes.db = { size = '1G', nodes = ['b', 'a'] }";

fn observed(change: impl FnOnce(&mut Found)) -> Observed {
    let mut all = Definition::parse(DB).unwrap();
    let (volume, service) = (all.volumes.remove("db").unwrap(), all.services.remove("db"));
    let mut found = Found { all_options: volume.options.clone(), volume, service, ..Found::default() };
    change(&mut found);
    [("db".into(), Resource::Volume(found.into())), ("own".into(), Resource::Foreign("by hand".into()))]
        .into()
}

/// The steps or the refusals.
fn lines(text: &str, observed: &Observed, extras: Extras) -> Vec<String> {
    match plan(&Definition::parse(text).unwrap(), observed, extras) {
        Ok(plan) => plan.steps.iter().map(Step::to_string).collect(),
        Err(refusals) => refusals.0,
    }
}

fn edited(from: &str, to: &str) -> Vec<String> {
    assert!(DB.contains(from));
    lines(&DB.replace(from, to), &observed(|_| ()), Extras::Remove)
}

#[test]
fn a_definition_survives_printing_and_errors_quote_no_line() {
    let definition = Definition::parse(&DB.replace("1G", "1.001G")).unwrap();
    assert_eq!(Definition::parse(&definition.text().unwrap()).unwrap(), definition);
    for (text, why) in [
        (String::new(), "must begin with"),
        ("version = 2\nnew = 1".to_owned(), "version 2"),
        (DB.replace("password-file = \"/p", "password = \"sesame"), "line 9: unknown field `password`"),
        (DB.replace("keep = 2", "keep = 0"), "line 8"),
    ] {
        let error = Definition::parse(&text).unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains("sesame"), "{error}");
    }
}

#[test]
fn a_new_volume_is_encrypted_before_it_leaves_the_site() {
    let steps = [
        "+ db: volume of 1G on a, b, tiebreaker c",
        "~ db: c-max-rate (not set) -> 1M; tls (not set) -> yes",
        "+ db: asynchronous replica far",
        "+ db: service postgresql, ip 10.0.0.5/24",
        "+ db: backups to /r, every 1d, keep 3, password-file /p",
        "+ db: snapshots every 1h, keep 2, keep-daily 7",
    ];
    assert_eq!(lines(DB, &Observed::new(), Extras::Keep), steps);
    assert_eq!(lines(DB, &[("db".into(), Resource::HalfCreated)].into(), Extras::Keep), steps);
}

#[test]
fn other_spellings_and_omitted_keys_change_nothing() {
    for (from, to) in [
        ("1G", "1024 MiB"),
        ("1M", "1024K"),
        ("1h", "60m"),
        ("/24", ""),
        ("keep-daily = 7", "keep-weekly = 0"),
        ("tls = true", "ko-count = ''"),
        ("password-file = \"/p\"", "nodes = ['far', 'b', 'a']"),
    ] {
        assert_eq!(edited(from, to), [""; 0], "{from}");
    }
}

#[test]
fn removal_is_on_request_and_spares_what_is_foreign() {
    let found = observed(|_| ());
    assert_eq!(lines(BARE, &found, Extras::Keep), [""; 0]);
    assert_eq!(lines("version = 1", &found, Extras::Keep), [""; 0]);
    let parts =
        ["service", "asynchronous replica far", "tiebreaker c", "backup settings", "snapshot schedule"];
    assert_eq!(lines(BARE, &found, Extras::Remove), parts.map(|part| format!("- db: {part}")));
    assert_eq!(
        lines("version = 1", &found, Extras::Remove),
        ["- db: service", "- db: volume with all its data"]
    );
    let shared = observed(|found| found.attachment = Some("a constraint".into()));
    assert_eq!(lines("version = 1", &shared, Extras::Remove), [""; 0]);
    assert_eq!(edited("\"b\"", "\"d\""), ["+ db: replica d", "- db: replica b"]);
}

#[test]
fn impossible_changes_are_refused() {
    for (from, to, why) in [
        ("1G", "1M", "cannot shrink"),
        (".db]", ".own]", "by hand"),
        ("services.db", "services.web", "needs a volume"),
        ("0.5", "0.6", "service cannot change"),
        (", \"b\"", "", "fewer than two"),
        ("\"/r\", password-file = \"/p\"", "'/new'", "password-file"),
    ] {
        assert!(matches!(&edited(from, to)[..], [only] if only.contains(why)), "{why}");
    }
}

#[test]
fn unfinished_work_is_repeated() {
    let found = observed(|found| {
        found.unfinished = [Work::Grow, Work::Tls, Work::Service, Work::Join("b".into())].into();
    });
    let steps = [
        "+ db: replica b",
        "~ db: size 1G -> 1G",
        "~ db: tls yes -> yes",
        "+ db: service postgresql, ip 10.0.0.5/24",
    ];
    assert_eq!(lines(DB, &found, Extras::Keep), steps);
}

#[test]
fn the_last_node_that_runs_backups_is_not_removed() {
    let only_on_a = observed(|found| found.volume.backup.as_mut().unwrap().nodes = vec!["a".to_owned()]);
    let moved = DB.replace(r#"["a", "b"]"#, r#"["d", "b"]"#);
    assert_eq!(
        lines(&moved, &only_on_a, Extras::Remove),
        ["db: no replica would run its backups; name one in 'backup.nodes'"]
    );
    assert_eq!(lines(&moved, &only_on_a, Extras::Keep), ["+ db: replica d"]);
}

#[test]
fn replicas_beyond_the_policy_are_named() {
    let wanted = Definition::parse("version = 1\nvolumes.db = { size = '1G', replicas = 2 }").unwrap();
    for (nodes, expected) in [(&["a", "b"][..], false), (&["a", "b", "d"], true)] {
        let observed = observed(|found| found.volume.nodes = nodes.iter().map(|&node| node.into()).collect());
        let notes = plan(&wanted, &observed, Extras::Keep).unwrap().notes;
        assert_eq!(notes.iter().any(|note| note.contains("volume remove-replica db")), expected, "{notes:?}");
    }
}

#[test]
fn the_disks_of_proxmox_ve_are_never_pruned() {
    let found = Resource::Volume(Box::default());
    let names =
        ["fast.vm-100-disk-0", "a.b.base-7-disk-1", "fast.tmp-0a1b-2c", "vm-100-disk-0", "my.vm-of-kim"];
    let observed = names.into_iter().map(|name| (name.to_owned(), found.clone())).collect();
    let pruned = ["my.vm-of-kim", "vm-100-disk-0"].map(|name| format!("- {name}: volume with all its data"));
    assert_eq!(lines("version = 1", &observed, Extras::Remove), pruned);
}
