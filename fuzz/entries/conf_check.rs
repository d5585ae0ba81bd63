//! What is fuzzed of `palisade-conf`: any text may be refused, none may panic, and what loads is dumped in
//! a form that loads and dumps the same. Used by the libFuzzer targets and ordinary tests.

use palisade_conf::dump::DumpOptions;
use palisade_conf::lint::{NoFacts, lint};
use palisade_conf::{Config, HostIdentity, MemorySource};

/// The name of the file that is fuzzed; it may include itself and whatever else `files` holds.
pub const MAIN: &str = "input.conf";

/// Everything that is done with a configuration: load, check, look at it from a host, dump, dump as XML,
/// lint.
///
/// # Panics
/// If a dump does not load, or dumps as something else.
pub fn check(files: &MemorySource, input: &[u8]) {
    let source = files.clone().with(MAIN, input);
    for expanded in [false, true] {
        let Some(first) = dump(&source, expanded) else { continue };
        if loses_volumes(&first) && !expanded {
            continue;
        }
        let again = files.clone().with(MAIN, first.as_bytes());
        if let Err(error) = Config::load(MAIN, &again) {
            panic!("the dump does not load: {error}\n{first}");
        }
        let second = dump(&again, loses_volumes(&first));
        assert!(second.as_ref() == Some(&first), "dumps differ:\n{first}\n--\n{second:?}");
    }
    let report = lint(MAIN, &source, &NoFacts);
    for place in report.findings.iter().filter_map(|found| found.place.as_ref()) {
        assert!(report.files[&place.file].get(place.bytes.clone()).is_some(), "{place:?}");
    }
    if Config::load(MAIN, &source).is_err() {
        assert!(!report.findings.is_empty(), "lint finds nothing where nothing loads");
    }
    if let Ok(text) = std::str::from_utf8(input) {
        let _ = Config::parse_running(text);
    }
}

/// Dumps without the lines that name places.
fn dump(source: &MemorySource, expanded: bool) -> Option<String> {
    let config = match Config::load(MAIN, source) {
        Ok(config) => config,
        Err(error) => {
            assert!(!error.to_string().is_empty() && error.exit_code() != 0);
            return None;
        }
    };
    let host = HostIdentity::from("alpha");
    for resource in config.resources() {
        let _ = resource.view_as(&host);
        let _ = resource.resync_after_problems(&host);
        let _ = resource.check_address(&host);
    }
    let _ = config.check(&host);
    let _ = config.dump_xml(&host, DumpOptions { expanded });
    let text = config.dump(&host, DumpOptions { expanded }).ok()?;
    let text: String =
        text.lines().filter(|line| !line.starts_with("# ")).map(|line| format!("{line}\n")).collect();
    // Shown when verbose only.
    Some(text.replace("global {\n}\n\n", ""))
}

/// The reference's plain format loses the volumes of stacked sections: only the expanded dump can be read
/// again, and has to be dumped expanded again.
fn loses_volumes(dump: &str) -> bool {
    dump.contains("stacked-on-top-of")
}
