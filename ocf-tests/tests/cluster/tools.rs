//! The capture checker, the citation checker and the cache of clean systems themselves, and that labs can run side by
//! side. The other checks of the lab are in the step `lab` of `make soak`.

use palisade_ocf_tests::{Turn, must, top};

#[test]
fn capture_checker() {
    let directory = top().join("ocf-tests/drbdwire").display().to_string();
    must(&["env", "-C", &directory, "python3", "-B", "-m", "unittest", "discover", "-s", "tests", "-t", "."])
        .unwrap();
}

#[test]
fn citation_checker() {
    let tests = top().join("ocf-tests/tests/check_citations.py").display().to_string();
    must(&["python3", &tests]).unwrap();
}

#[test]
fn cache_of_clean_systems() {
    let tests = top().join("ocf-tests/tests/test_clean_system.py").display().to_string();
    must(&["python3", &tests]).unwrap();
}

#[test]
fn a_lab_leaves_the_loop_devices_of_others_alone() {
    let _turn = Turn::take().unwrap();
    must(&[top().join("ocf-tests/lab/test-lab.sh").display().to_string().as_str(), "loops"]).unwrap();
}
