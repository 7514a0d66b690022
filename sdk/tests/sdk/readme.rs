//! The code in the Rust guide is taken from an example, which is compiled.

#[test]
fn the_code_of_the_guide_is_in_the_example() {
    let readme = include_str!("../../../docs/guides/rust.md");
    let example = include_str!("../../examples/orders.rs");
    let shown: Vec<_> = readme.split("```rust\n").skip(1).filter_map(|rest| Some(rest.split_once("```")?.0)).collect();
    assert_eq!(shown.len(), 4, "connect, publish, work and read");
    for code in shown {
        assert!(example.contains(code.trim()), "sdk/examples/orders.rs does not contain this snippet:\n{code}");
        assert!(code.lines().count() <= 10, "the snippet is longer than 10 lines:\n{code}");
    }
}
