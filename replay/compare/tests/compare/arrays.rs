//! Results that are raw arrays with a dtype and a shape.

use arqon_compare::Layout;

use super::*;

fn typed(dtype: &str, shape: &str, bytes: Vec<u8>) -> Outcome {
    Outcome {
        payload: bytes.into(),
        layout: Some(Layout { dtype: dtype.into(), shape: shape.into() }),
        ..succeeded("")
    }
}

fn floats(shape: &str, values: &[f32]) -> Outcome {
    typed("<f4", shape, values.iter().flat_map(|value| value.to_le_bytes()).collect())
}

fn doubles(shape: &str, values: &[f64]) -> Outcome {
    typed("<f8", shape, values.iter().flat_map(|value| value.to_le_bytes()).collect())
}

fn retyped(dtype: &str, shape: &str, outcome: &Outcome) -> Outcome {
    typed(dtype, shape, outcome.payload.to_vec())
}

fn untyped(outcome: &Outcome) -> Outcome {
    Outcome { layout: None, ..outcome.clone() }
}

#[test]
fn a_change_of_length_that_a_cosine_rule_accepts_is_reported() {
    let encodings: [fn([f32; 2]) -> Outcome; 2] = [|it| floats("2", &it), |it| succeeded(&format!("{it:?}"))];
    for encode in encodings {
        let jobs = [[0.61, 0.8], [3.0, 4.0], [0.3, 0.4]].map(|new| (Some(encode([0.6, 0.8])), Some(encode(new)), None));
        let summary = compared("[[rule]]\nschema='*'\ncosine=[{path='$',at_least=0.99}]", &jobs);
        let warning = summary.rule_warnings[0].to_string();
        let expected = "in 2 jobs: in job 0/1, the length changes from 1 to 5, so it is no longer normalized";
        assert!(warning.ends_with(expected), "{warning}");
    }
}

#[test]
fn rules_apply_to_the_elements_of_arrays() {
    const COSINE: &str = "cosine=[{path='$',at_least=0.99}]";
    const TOLERANCE: &str = "tolerance=[{path='$',absolute=0.01}]";
    let old = floats("4", &[1.0, 2.0, 3.0, 0.0]);
    let near = floats("4", &[1.0, 2.0, 3.0, 0.005]);
    let far = floats("4", &[3.0, 2.0, 1.0, 0.0]);
    let nan = floats("4", &[1.0, 2.0, 3.0, f32::NAN]);
    let rows = floats("2,2", &[100.0, 0.0, 1.0, 0.0]);
    let turned = floats("2,2", &[100.0, 0.0, 0.0, 1.0]);
    let wide = doubles("4", &[1.0, 2.0, 3.0, 0.0]);
    let large = |value: u64| typed(">u8", "", value.to_be_bytes().into());
    for (rule, old, new, expected) in [
        ("", &old, &near, "changed: [*]"),
        ("", &old, &floats("4", &[1.0, 2.0, 3.0, -0.0]), "equal"),
        ("", &nan, &floats("4", &[1.0, 2.0, 3.0, -f32::NAN]), "equal"),
        ("", &large(u64::MAX), &large(u64::MAX - 1), "changed: $"),
        ("exact=true", &old, &floats("4", &[1.0, 2.0, 3.0, -0.0]), "changed: $"),
        (COSINE, &old, &near, "equal"),
        (COSINE, &old, &far, "changed: $"),
        (COSINE, &old, &nan, "changed: [*]"),
        (COSINE, &old, &floats("4", &[0.0; 4]), "changed: $"),
        (COSINE, &rows, &turned, "equal"),
        ("cosine=[{path='$[*]',at_least=0.99}]", &rows, &turned, "changed: [*]"),
        (TOLERANCE, &old, &near, "equal"),
        (TOLERANCE, &old, &far, "changed: [*]"),
        (TOLERANCE, &old, &nan, "changed: [*]"),
        (TOLERANCE, &retyped("<c8", "2", &old), &retyped("<c8", "2", &near), "equal"),
        ("tolerance=[{path='$[3]',absolute=0.01}]", &old, &near, "equal"),
        ("tolerance=[{path='$[2]',absolute=0.01}]", &old, &near, "changed: [*]"),
        ("ignore=['$[1]']", &rows, &turned, "equal"),
        ("bits=[{path='$',at_most=0.2}]", &old, &near, "equal"),
        ("bits=[{path='$[*]',at_most=0.01}]", &rows, &turned, "changed: [*]"),
        // Another dtype or shape.
        (COSINE, &old, &wide, "changed: (dtype)"),
        ("ignore=['(dtype)']", &old, &wide, "equal"),
        ("ignore=['(dtype)']", &old, &retyped("<i4", "4", &old), "changed: [*]"),
        ("", &old, &retyped("<f4", "2,2", &old), "changed: (shape)"),
        ("ignore=['(shape)']", &old, &retyped("<f4", "1,4", &old), "equal"),
        (COSINE, &old, &floats("1", &[1.0]), "changed: $, (shape)"),
        // Stored by an SDK that sent no layout.
        ("", &untyped(&old), &old, "equal"),
        (COSINE, &untyped(&old), &near, "equal"),
        (COSINE, &untyped(&old), &wide, "changed: $"),
        // Not readable as numbers.
        (COSINE, &retyped("<U1", "4", &old), &retyped("<U1", "4", &near), "changed: $"),
        (COSINE, &retyped("<f4", "5", &old), &retyped("<f4", "5", &near), "changed: $"),
    ] {
        let rules = format!("[[rule]]\nschema='*'\n{rule}");
        assert_eq!(classify(&rules, old, new), expected, "{rule}\n{old:?}\n{new:?}");
        assert_eq!(classify(&rules, new, old), expected, "{rule}\n{new:?}\n{old:?}");
    }
}

#[test]
fn noise_does_not_widen_the_limits_of_array_rules() {
    let job = (Some(floats("2", &[1.0, 0.0])), Some(floats("2", &[1.0, 0.5])), Some(floats("2", &[1.0, 1.0])));
    for (rule, changed) in
        [("", 0), ("tolerance=[{path='$',absolute=0.1}]", 1), ("cosine=[{path='$',at_least=0.99}]", 1)]
    {
        let summary = compared(&format!("[[rule]]\nschema='*'\n{rule}"), std::slice::from_ref(&job));
        assert_eq!(summary.counts.changed - summary.counts.undecided, changed, "{rule}");
    }
}

#[test]
fn inapplicable_entries_are_reported_for_arrays() {
    let vector = floats("2", &[1.0, 2.0]);
    for (entry, result, expected) in [
        ("cosine=[{path='$',at_least=0.9}]", &vector, None),
        ("tolerance=[{path='$[1]',absolute=1},{path='$',absolute=1}]", &vector, None),
        ("cosine=[{path='$',at_least=0.9}]", &untyped(&vector), Some("has no array dtype")),
        ("cosine=[{path='$',at_least=0.9}]", &floats("1", &[f32::NAN]), Some("NaN")),
        ("cosine=[{path='$',at_least=0.9}]", &retyped("<U1", "2", &vector), Some("unsupported dtype")),
        ("cosine=[{path='$[*]',at_least=0.9}]", &vector, Some("a number, not an array")),
        ("cosine=[{path='embedding',at_least=0.9}]", &vector, Some("matched nothing")),
        ("tolerance=[{path='$[2]',absolute=1}]", &vector, Some("matched nothing")),
        ("unordered=['$']", &vector, Some("compared in order")),
    ] {
        let job = (Some(result.clone()), Some(result.clone()), None);
        let warnings = compared(&format!("[[rule]]\nschema='*'\n{entry}"), &[job]).rule_warnings;
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{entry}: {warnings:?}");
        assert!(expected.is_none_or(|expected| warnings[0].to_string().contains(expected)), "{entry}: {warnings:?}");
    }
}
