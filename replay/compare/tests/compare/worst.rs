//! The worst jobs, the distributions, and the difference of each job.

use arqon_compare::{About, Class, Layout, Measure, terminal};

use super::*;

fn both(old: &str, new: &str) -> (Option<Outcome>, Option<Outcome>, Option<Outcome>) {
    (Some(succeeded(old)), Some(succeeded(new)), None)
}

const COSINE: &str = "[[rule]]\nschema = '*'\ncosine = [{ path = 'v', at_least = 0.9 }]";

#[test]
fn jobs_are_ranked_by_class_then_measure_then_value() {
    let jobs = [
        (Some(failed("old")), Some(succeeded("1")), None),
        (Some(succeeded("1")), None, None),
        both(r#"{"s":"a"}"#, r#"{"s":"b"}"#),
        both(r#"{"n":[1,1]}"#, r#"{"n":[3,1]}"#),
        both(r#"{"n":[1,1,1],"s":"a"}"#, r#"{"n":[2,9,3],"s":"b"}"#),
        both(r#"{"v":[1,0]}"#, r#"{"v":[1,1]}"#),
        both(r#"{"v":[1,0]}"#, r#"{"v":[0,1]}"#),
        both(r#"{"s":"a"}"#, "{}"),
        (None, Some(failed("new")), None),
        (Some(succeeded("1")), Some(failed("new")), None),
        both(r#"{"v":[1,0]}"#, r#"{"v":[1,0.1]}"#),
        (Some(failed("old")), Some(failed("new")), None),
    ];
    let summary = compared(COSINE, &jobs);
    assert!(summary.worst.iter().map(|worst| worst.job.offset).eq((0..10).rev()), "{:#?}", summary.worst);
    let numbers = &summary.worst[5];
    assert_eq!((numbers.measure, numbers.value, numbers.changed_paths), (Some(Measure::Absolute), Some(8.0), 2));
    assert_eq!((numbers.old.as_deref(), numbers.new.as_deref()), (Some("1"), Some("9")));
    let path = summary.paths.iter().find(|path| path.path == "n[*]").unwrap();
    assert_eq!((path.example.job, path.worst.as_ref()), (job(3), Some(numbers)));
}

#[test]
fn a_flipped_label_is_listed_although_its_score_changed_too() {
    let jobs =
        [r#"{"label":"a","p":0.9}"#, r#"{"label":"b","p":0.51}"#].map(|new| both(r#"{"label":"a","p":0.5}"#, new));
    let listed = compared("", &jobs).changed_content;
    assert!(listed.iter().map(|one| (one.job.offset, one.path.as_deref().unwrap())).eq([(1, "label")]));
}

#[test]
fn many_failures_do_not_hide_the_largest_change() {
    let mut jobs = vec![(Some(succeeded("1")), Some(failed("why")), None); 50];
    jobs.extend((1..=50).map(|number| both("[0]", &format!("[{number}]"))));
    let summary = compared("", &jobs);
    assert_eq!(summary.worst.len(), 20);
    let screen = terminal(&summary, &About::default(), false);
    assert!(screen.contains("0/99  absolute difference 50 at [*]: 0 → 50"), "{screen}");
}

#[test]
fn a_failed_path_is_worse_than_an_undecided_one() {
    let [old, new, baseline] = [r#"{"a":0,"b":"x"}"#, r#"{"a":9,"b":"y"}"#, r#"{"a":8,"b":"x"}"#].map(succeeded);
    assert_eq!(compared("", &[(Some(old), Some(new), Some(baseline))]).worst[0].path.as_deref(), Some("b"));
}

#[test]
fn noise_is_never_the_worst_change() {
    let [old, new, baseline] =
        [r#"{"t":1750000000,"n":1}"#, r#"{"t":1750000900,"n":2}"#, r#"{"t":1750000800,"n":1}"#].map(succeeded);
    let summary = compared("", &[(Some(old), Some(new), Some(baseline))]);
    assert_eq!(summary.worst[0].path.as_deref(), Some("n"));
    assert!(summary.distributions.iter().map(|one| (&*one.path, one.changed)).eq([("n", 1), ("t", 0)]));
}

#[test]
fn a_distribution_includes_the_differences_that_a_rule_allows() {
    let jobs: Vec<_> = (0..=1000).map(|number| both("[0,0,0]", &format!("[0.5,{number},0.25]"))).collect();
    let summary = compared("[[rule]]\nschema = '*'\ntolerance = [{ path = '$[*]', absolute = 800 }]", &jobs);
    let [found] = &summary.distributions[..] else { panic!("one path: {:?}", summary.distributions) };
    assert_eq!((found.jobs, found.changed, found.min, found.max), (1001, 200, 0.5, 1000.0));
    for (percentile, exact) in [(found.p50, 500.0), (found.p90, 900.0), (found.p99, 990.0)] {
        assert!((exact..=exact * 1.011).contains(&percentile), "{percentile} for {exact}");
    }
    assert!(found.histogram.len() <= 20);
    let mut values = (1..=1000).map(f64::from).chain([0.5]).collect::<Vec<_>>();
    for bin in &found.histogram {
        let inside = values.extract_if(.., |value| *value >= bin.from && (*value < bin.to || bin.to == found.max));
        assert_eq!(inside.count() as u64, bin.jobs, "{bin:?}");
    }
    assert!(values.is_empty(), "{values:?}");
}

#[test]
fn every_job_is_listed_in_order() {
    let mut comparison = Comparison::new(Rules::parse(COSINE, "").unwrap()).unwrap();
    for (offset, vector) in [(3, "[1,0]"), (2, "[0,1]"), (1, "[24,7]"), (0, "[1,0]")] {
        comparison.put_new(job(offset), &succeeded(&format!("{{\"v\":{vector}}}"))).unwrap();
    }
    for offset in [4, 2, 0, 1] {
        comparison.put_old(job(offset), &succeeded(r#"{"v":[1,0]}"#)).unwrap();
    }
    let jobs = comparison.finish_with_jobs().unwrap().1.map(Result::unwrap);
    let rows: Vec<_> = jobs.map(|job| (job.kind, job.value.map(|value| (100.0 * value).round()))).collect();
    let equal = Class::Equal;
    let changed = Class::Changed;
    assert_eq!(
        rows,
        [(equal, None), (equal, Some(4.0)), (changed, Some(100.0)), (Class::OnlyNew, None), (Class::Missing, None)]
    );
}

#[test]
fn inputs_are_short_and_readable() {
    let mut job = compared("", &[both("1", "2")]).worst.remove(0);
    let mut excerpt = |payload: &[u8], layout| {
        job.set_input(&Outcome { payload: payload.to_vec().into(), layout, ..Outcome::default() });
        job.input.take().unwrap()
    };
    let json = serde_json::json!({ "image": "A".repeat(9000), "tokens": vec![7; 500], "zoom": 2 }).to_string();
    let shown = excerpt(json.as_bytes(), None);
    assert_eq!(shown, r#"{"image": "AAAAAAAAAAAAAAAA…", "tokens": [7, 7, 7, 7, 7, 7, 7, 7, … 492 more], "zoom": 2}"#);
    let shown = excerpt(serde_json::json!({ "text": "word ".repeat(900), "zoom": 2 }).to_string().as_bytes(), None);
    assert!(shown.ends_with(r#"word …", "zoom": 2}"#), "{shown}");
    assert_eq!(excerpt("é".repeat(500).as_bytes(), None), "é".repeat(240) + "…");
    assert_eq!(excerpt(b"\x89PNG\r\n\x1a\n\0", None), "9 bytes: 89 50 4e 47 0d 0a 1a 0a …");
    let layout = Layout { dtype: "|u1".into(), shape: "2,2".into() };
    assert_eq!(excerpt(&[1, 2, 3, 4], Some(layout)), "|u1 (2,2) [1,2,3,4]");
}
