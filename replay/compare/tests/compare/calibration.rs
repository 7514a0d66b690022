//! The error rates of the verdict on simulated operators. The full run also checks the tables in the guide:
//!
//! ```text
//! cargo test --release -p arqon-compare --test compare calibration -- --ignored --nocapture
//! ```

mod families;
mod subgroups;

use std::io::Cursor;

use arqon_compare::{Decision, ScoreSettings, ScoredJob, Scores};
use families::{FAMILIES, Family, OTHERS, Run, Version};
use subgroups::SUBGROUPS;

use super::*;

const CLEAR: [Version; 4] = [Version::Shift, Version::Spread, Version::Labels, Version::Wrong];

fn decide(family: &Family, version: Version, seed: u64) -> Decision {
    let mut comparison = Comparison::with_file(Rules::default(), Cursor::new(Vec::new()));
    let result = |offset, run, version| (family.result)(&mut Run::new(family.name, seed, offset, run, version));
    let input = |offset| subgroups::input(&mut Run::new(family.name, seed, offset, 7, Version::Same), family.group);
    // The other regressions must be found without the help of groups.
    let has_inputs = version == Version::Same || SUBGROUPS.iter().any(|other| other.name == family.name);
    let settings = ScoreSettings { not_worse_by: family.not_worse_by, ..ScoreSettings::default() };
    let mut all_scores = Scores::new(settings, None);
    for offset in 0..family.job_count {
        let input = has_inputs.then(|| input(offset));
        if let Some(input) = input.as_ref().filter(|_| family.not_worse_by.is_some()) {
            let results = &[result(offset, 0, Version::Same), result(offset, 1, version)];
            let scores = results.each_ref().map(|result| result.to_json().unwrap()["v"].as_f64().unwrap());
            all_scores.add(ScoredJob { job: job(offset), id: None, input, group: None, results, scores });
        }
        input.iter().for_each(|input| comparison.put_input(job(offset), input, None));
        comparison.put_new(job(offset), &result(offset, 1, version)).unwrap();
        if offset < family.baseline_count {
            comparison.put_baseline(job(offset), &result(offset, 2, Version::Same)).unwrap();
        }
    }
    for offset in 0..family.job_count {
        comparison.put_old(job(offset), &result(offset, 0, Version::Same)).unwrap();
    }
    let mut summary = comparison.finish().unwrap();
    let Summary { verdict, counts, .. } = &summary;
    match verdict.decision {
        Decision::Pass => assert_eq!(counts.changed, 0, "{}: {verdict:?}", family.name),
        _ => assert!(
            counts.changed + counts.newly_failing + counts.newly_fixed + counts.missing > 0,
            "{}: {verdict:?}",
            family.name
        ),
    }
    summary.set_score(all_scores.finish());
    // The condition `data.run_time_ratio < 1.5`.
    let is_slow = summary.figures().iter().any(|(name, ratio)| *name == "run_time_ratio" && *ratio >= 1.5);
    if is_slow { Decision::Fail } else { summary.verdict.decision }
}

fn run(family: &Family, version: Version) -> Vec<Decision> {
    let applies = version == Version::Same || family.regressions.contains(&version);
    // The thresholds were chosen on seeds below 200.
    (1000..1200).filter(|_| applies).map(|seed| decide(family, version, seed)).collect()
}

fn share(decisions: &[Decision], wanted: Decision) -> f64 {
    decisions.iter().filter(|decision| **decision == wanted).count() as f64 / decisions.len() as f64
}

fn cell(decisions: &[Decision], wanted: Decision) -> String {
    if decisions.is_empty() { String::new() } else { format!("{:.1}%", 100.0 * share(decisions, wanted)) }
}

#[test]
fn one_seed_passes_unchanged_versions_and_no_regression() {
    let refused = FAMILIES.iter().filter(|family| decide(family, Version::Same, 0) != Decision::Pass);
    let refused: Vec<_> = refused.map(|family| family.name).collect();
    assert!(refused.len() <= 2, "{refused:?}");
    for family in FAMILIES.iter().chain(OTHERS).chain(SUBGROUPS.iter().filter(|family| family.job_count <= 400)) {
        // The last regression is the hardest to detect.
        if let Some(version) = family.regressions.last() {
            assert_ne!(decide(family, *version, 0), Decision::Pass, "{}: {version:?}", family.name);
        }
    }
}

#[test]
#[ignore = "takes minutes in a release build"]
fn two_hundred_seeds_give_the_error_rates_in_the_guide() {
    let row = |name: &str, jobs: &str, same: &[Decision], clear: &[Vec<Decision>; 4]| {
        let clear = clear.each_ref().map(|decisions| cell(decisions, Decision::Pass)).join(" | ");
        format!("| {name} | {jobs} | {} | {} | {clear} |", cell(same, Decision::Pass), cell(same, Decision::Fail))
    };
    let mut rows = Vec::new();
    let mut all_same = Vec::new();
    let mut all_clear = CLEAR.map(|_| Vec::new());
    for family in FAMILIES {
        let same = run(family, Version::Same);
        let clear = CLEAR.map(|version| run(family, version));
        rows.push(row(family.name, &family.job_count.to_string(), &same, &clear));
        all_same.extend(same);
        all_clear.iter_mut().zip(clear).for_each(|(all, decisions)| all.extend(decisions));
    }
    rows.push(row("**Pooled**", "", &all_same, &all_clear));
    for family in OTHERS {
        let [same, other] = [Version::Same, Version::Other].map(|version| cell(&run(family, version), Decision::Pass));
        rows.push(format!("| {} | {same} | {other} |", family.name));
    }
    println!("{}", rows.join("\n"));
    assert!(share(&all_same, Decision::Pass) >= 0.95 && share(&all_same, Decision::Fail) <= 0.01);
    assert!(all_clear.iter().all(|decisions| share(decisions, Decision::Pass) <= 0.01));
    assert_in_guide(&rows);
}

#[test]
#[ignore = "takes minutes in a release build"]
fn two_hundred_seeds_give_the_rates_for_groups_and_errors_in_the_guide() {
    let row = |name: &str, jobs: &str, runs: &[Vec<Decision>; 2]| {
        let cells = runs.iter().flat_map(|all| [Decision::Pass, Decision::Fail].map(|wanted| cell(all, wanted)));
        format!("| {name} | {jobs} | {} |", cells.collect::<Vec<_>>().join(" | "))
    };
    let mut rows = Vec::new();
    let mut wholly_wrong = Vec::new();
    let mut pooled = [Vec::new(), Vec::new()];
    for family in SUBGROUPS {
        let runs = [Version::Same, Version::Other].map(|version| run(family, version));
        rows.push(row(family.name, &family.job_count.to_string(), &runs));
        if family.name.starts_with("20 wrong") {
            wholly_wrong.extend_from_slice(&runs[1]);
        }
        pooled.iter_mut().zip(runs).for_each(|(all, decisions)| all.extend(decisions));
    }
    rows.push(row("**Pooled**", "", &pooled));
    println!("{}", rows.join("\n"));
    assert!(share(&wholly_wrong, Decision::Pass) <= 0.01);
    assert!(share(&pooled[0], Decision::Pass) >= 0.95 && share(&pooled[0], Decision::Fail) <= 0.01);
    assert_in_guide(&rows);
}

fn assert_in_guide(rows: &[String]) {
    let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/replay-noise.md");
    let guide = std::fs::read_to_string(guide).unwrap();
    rows.iter().for_each(|row| assert!(guide.contains(row), "the guide lacks {row}"));
}
