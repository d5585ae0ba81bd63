//! Fencing with real Pacemaker: two faults of `ocf-tests/faults/fence-cycles`. The others, and drbd-utils' handlers,
//! are in the step `fencing` of `make soak`.

use palisade_ocf_tests::{Turn, run, staged, top};

#[test]
fn fencing_lets_exactly_one_side_go_on() {
    let _turn = Turn::take().unwrap();
    let stage = staged().unwrap().display().to_string();
    let program = top().join("ocf-tests/faults/fence-cycles").display().to_string();
    let faults = ["--only", "all_replication_links", "--only", "primary_partition"];
    let mut command = vec![program.as_str(), "1", "--seed", "1", "--size", "128M", "--stage", &stage];
    command.extend(faults);
    let ran = run(&command, "").unwrap();
    assert!(ran.success, "{}{}", ran.out, ran.err);
    assert!(ran.out.contains("none lost"), "{}", ran.out);
}
