//! Checks docs/guides/replay-compare.md and its reference page against the code.

use super::*;

#[test]
fn the_examples_in_the_guide_are_correct() {
    let page = include_str!("../../../../docs/guides/replay-compare.md");
    let mut rules = "";
    let mut example_count = 0;
    for block in page.split("\n```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').unwrap();
        if language == "toml" {
            rules = text;
            continue;
        }
        let [old, new, expected] = text.lines().collect::<Vec<_>>()[..] else { panic!("three lines: {text}") };
        let payload = |line: &str, name| succeeded(line.strip_prefix(name).unwrap());
        assert_eq!(classify(rules, &payload(old, "old: "), &payload(new, "new: ")), expected, "{text}");
        example_count += 1;
    }
    assert_eq!(example_count, 6);
}

#[test]
fn the_guide_lists_all_figures() {
    let page = include_str!("../../../../docs/reference/replay-comparison.md");
    for (name, _) in Summary::default().figures() {
        assert!(page.contains(&format!("| `{name}` |")), "{name}");
    }
}
