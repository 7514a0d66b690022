//! The summary does not depend on the order of outcomes.

use proptest::{prelude::*, test_runner::RngSeed};

use super::*;

type Outcomes = (Option<Outcome>, Option<Outcome>, Option<Outcome>);

fn outcome() -> impl Strategy<Value = Option<Outcome>> {
    let field =
        prop_oneof![Just(String::new()), (0..9u8, 0..3u8).prop_map(|(name, value)| format!("\"f{name}\":{value}"))];
    let payload = (field.clone(), field).prop_map(|(one, other)| {
        let fields = [one, other].into_iter().filter(|field| !field.is_empty()).collect::<Vec<_>>();
        succeeded(&format!("{{{}}}", fields.join(",")))
    });
    proptest::option::weighted(0.9, prop_oneof![9 => payload, 1 => Just(failed("why"))])
}

fn summary(jobs: &[(Job, Outcomes)], orders: [&[usize]; 3]) -> String {
    let mut comparison = Comparison::new(Rules::default()).unwrap();
    for index in orders[0] {
        let (job, (_, new, _)) = &jobs[*index];
        new.iter().for_each(|new| comparison.put_new(*job, new).unwrap());
    }
    for index in orders[1] {
        let (job, (_, _, baseline)) = &jobs[*index];
        baseline.iter().for_each(|baseline| comparison.put_baseline(*job, baseline).unwrap());
    }
    for index in orders[2] {
        let (job, (old, ..)) = &jobs[*index];
        old.iter().for_each(|old| _ = comparison.put_old(*job, old).unwrap());
    }
    serde_json::to_string(&comparison.finish().unwrap()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_same_outcomes_give_identical_json(
        outcomes in proptest::collection::vec((outcome(), outcome(), proptest::option::weighted(0.2, outcome())), 0..40),
        orders in proptest::array::uniform3(Just((0..40).collect::<Vec<usize>>()).prop_shuffle()),
    ) {
        let jobs: Vec<_> = outcomes.into_iter().zip(0..).map(|((old, new, baseline), number)| {
            (Job { partition: number as u32 % 3, offset: number / 3 }, (old, new, baseline.flatten()))
        }).collect();
        let sorted: Vec<_> = (0..jobs.len()).collect();
        let orders = orders.map(|order| order.into_iter().filter(|index| *index < jobs.len()).collect::<Vec<_>>());
        let expected = summary(&jobs, [&sorted; 3]);
        prop_assert_eq!(&summary(&jobs, [&orders[0], &orders[1], &orders[2]]), &expected);

        let read: Summary = serde_json::from_str(&expected).unwrap();
        let counts = &read.counts;
        let classes = arqon_compare::Class::ALL.map(|class| counts.of(class));
        prop_assert_eq!(classes.iter().sum::<u64>(), counts.jobs);
        prop_assert_eq!(serde_json::to_string(&read).unwrap(), expected);
    }
}

#[test]
fn p_values_and_bounds_do_not_depend_on_job_order() {
    let outcome = |number: u64, run: u64| {
        let noise = xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), run);
        Some(succeeded(&format!(r#"{{"k{number}":0.{},"list":[{},1.{}]}}"#, noise % 997, noise % 50 < run, noise % 7)))
    };
    let outcomes = |number| (outcome(number, 0), outcome(number, 1), outcome(number, 2).filter(|_| number < 400));
    let jobs: Vec<_> = (0..500).map(|number| (job(number), outcomes(number))).collect();
    let [sorted, mixed] = [1, 137].map(|step| (0..500).map(|index| index * step % 500).collect::<Vec<_>>());
    assert_eq!(summary(&jobs, [&mixed; 3]), summary(&jobs, [&sorted; 3]));
}

#[test]
fn path_truncation_does_not_depend_on_job_order() {
    // 2,400 paths, 3 in each job, and each in two jobs.
    let outcome = |job: u64, value: u64| {
        let fields = (0..3).map(|field| format!("\"f{:04}\":{value}", (job * 3 + field) * 7 % 2400));
        Some(succeeded(&format!("{{{}}}", fields.collect::<Vec<_>>().join(","))))
    };
    let jobs: Vec<_> = (0..1600).map(|number| (job(number), (outcome(number, 1), outcome(number, 2), None))).collect();
    let forwards: Vec<_> = (0..jobs.len()).collect();
    let backwards: Vec<_> = forwards.iter().rev().copied().collect();
    let expected = summary(&jobs, [&forwards; 3]);
    assert_eq!(summary(&jobs, [&backwards; 3]), expected);
    let summary: Summary = serde_json::from_str(&expected).unwrap();
    assert_eq!((summary.paths.len(), summary.paths_left_out, summary.paths_are_cut), (100, 900, true));
    assert!(summary.paths.iter().all(|path| path.jobs == 2));
    let names: Vec<_> = (0..100).map(|name| format!("f{name:04}")).collect();
    assert!(summary.paths.iter().map(|path| &path.path).eq(&names), "the first by name");
    assert_eq!(summary.counts.changed, 1600);
}
