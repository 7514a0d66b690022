//! The binary has no planted bugs, and no way to enable one.

use arqon_proto::planted::{BUG_VARIABLE, CRASH_VARIABLE, IS_PLANTED};

#[test]
fn the_binary_does_not_contain_the_variables_that_plant_bugs() {
    // Features are unified across a build, so this would be true if any crate had enabled the feature.
    const { assert!(!IS_PLANTED, "this build has the planted feature") };
    let program = std::fs::read(env!("CARGO_BIN_EXE_arqon")).unwrap();
    assert!(contains(&program, b"ARQON_TOKEN"), "variable names appear verbatim in the binary");
    for name in [BUG_VARIABLE, CRASH_VARIABLE] {
        assert!(!contains(&program, name.as_bytes()), "the binary contains {name}");
    }
}

fn contains(program: &[u8], text: &[u8]) -> bool {
    memchr::memmem::find(program, text).is_some()
}
