//! The guards of the demo. `ocf-tests/test-fresh` runs the demo itself.

use palisade_ocf_tests::{must, run, top};

#[test]
fn a_directory_of_the_user_is_not_removed() {
    let directory = must(&["mktemp", "-d"]).unwrap().trim().to_owned();
    let file = format!("{directory}/log");
    std::fs::write(&file, "kept").unwrap();
    let program = top().join("demo/demo").display().to_string();
    let variable = format!("PALISADE_DEMO_DIR={directory}");
    for command in ["down", "run"] {
        let ran = run(&["env", &variable, &program, command], "").unwrap();
        assert!(!ran.success && ran.err.contains("was not created by the demonstration"), "{}", ran.err);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "kept");
    }
    std::fs::remove_dir_all(directory).unwrap();
}
