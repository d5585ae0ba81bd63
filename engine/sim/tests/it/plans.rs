//! Plans that have shown a fault. One whose name, up to the first dot, is a known failure must still show exactly that failure.

use palisade_sim::exceptions::Known;
use palisade_sim::plan::Plan;
use palisade_sim::seeds::run;
use std::path::Path;
use strum::IntoEnumIterator;

#[test]
fn each_plan_passes_or_shows_its_known_failure() {
    let mut count = 0;
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("plans")).unwrap() {
        let path = entry.unwrap().path();
        let file = path.file_name().unwrap().to_str().unwrap();
        let name = file.split('.').next().unwrap();
        let outcome = run(&Plan::read(&std::fs::read_to_string(&path).unwrap()).unwrap(), false);
        assert_eq!(outcome.new_failure(), None, "{file}");
        assert_eq!(outcome.known, Known::iter().find(|known| <&str>::from(known) == name), "{file}");
        count += 1;
    }
    assert!(count > 0);
}
