//! Reports stay well-formed for any result content.

use arqon_compare::{About, html, junit, markdown, terminal};
use proptest::{prelude::*, test_runner::RngSeed};
use unicode_width::UnicodeWidthStr;

use super::*;

/// Fragments with a special meaning in a terminal, Markdown, XML or HTML.
const PIECES: [&str; 30] = [
    "<script>alert(1)</script>",
    "</pre>",
    "]]>",
    "<!--",
    "&amp;",
    "&",
    "\"",
    "'",
    "|",
    "\\",
    "\\|",
    "`",
    "```",
    "\n",
    "\r",
    "\t",
    "\u{0}",
    "\u{1b}[2J",
    "\u{9b}31m",
    "\u{202e}",
    "\u{ffff}",
    "\u{feff}",
    "漢字",
    "é",
    "e\u{301}",
    "😀",
    "**",
    "[a](b)",
    " ",
    "word",
];

fn special_text() -> impl Strategy<Value = String> {
    proptest::collection::vec(proptest::sample::select(PIECES.to_vec()), 0..40).prop_map(|pieces| pieces.concat())
}

/// Builds a summary in which every section is populated.
fn summary_of(text: &[String; 4]) -> (Summary, About) {
    let [one, two, three, four] = text;
    let result = |name: &str, value: &str, noise: u32| {
        let payload = serde_json::json!({ name: value, "n": { name: noise }, "vector": [noise, 1], "same": 1 });
        Some(Outcome { schema: four.clone(), payload: payload.to_string().into(), ..Default::default() })
    };
    let mut jobs = vec![
        (result(one, two, 1), result(one, three, 2), result(one, two, 3)),
        (result(one, two, 1), result(two, two, 1), None),
        (result(one, two, 1), Some(failed(three)), None),
        (Some(failed(two)), result(one, two, 1), Some(failed(two))),
        (Some(succeeded(one)), Some(succeeded(&format!("{one}{two}x"))), None),
        (Some(succeeded(one)), None, Some(failed(one))),
        (None, Some(succeeded(one)), None),
    ];
    let fields = |value: u32| {
        succeeded(
            &serde_json::json!(
                (0..40).map(|name| (format!("{name}{one}"), value)).collect::<std::collections::BTreeMap<_, _>>()
            )
            .to_string(),
        )
    };
    jobs.extend((0..5).map(|_| (Some(fields(1)), Some(fields(2)), None)));
    let about = About {
        replay: one.clone(),
        topic: two.clone(),
        old_version: three.clone(),
        new_version: four.clone(),
        from: one.clone(),
        until: two.clone(),
        incomplete: Some(three.clone()),
        warnings: vec![four.clone()],
        steps: Vec::new(),
    };
    let rules = format!("[[rule]]\nschema = {}", serde_json::json!(format!("unused {}", one.replace('\u{9b}', ""))));
    let mut summary = compared(&rules, &jobs);
    for job in summary.shown_jobs() {
        job.id = Some(one.clone());
        job.set_input(&succeeded(two));
    }
    (summary, about)
}

/// Checks that tags are closed, attributes quoted and entities known. Not a full parser, but stricter than HTML.
fn check_markup(text: &str, void_elements: &[&str]) {
    assert!(!text.contains(|character: char| character.is_control() && character != '\n' || character == '\u{ffff}'));
    let mut open = Vec::new();
    let mut rest = text;
    while let Some((before, tag)) = rest.split_once('<') {
        check_text(before);
        let end = tag.char_indices().scan(false, |is_quoted, (at, character)| {
            *is_quoted ^= character == '"';
            Some((at, character == '>' && !*is_quoted))
        });
        let end = end.filter(|(_, is_end)| *is_end).map(|(at, _)| at).next().expect("the tag ends");
        let tag = (&tag[..end], &tag[end + 1..]);
        rest = tag.1;
        if tag.0.starts_with(['?', '!']) {
            continue;
        }
        if let Some(name) = tag.0.strip_prefix('/') {
            assert_eq!(open.pop(), Some(name));
            continue;
        }
        let is_closed = tag.0.ends_with('/');
        let (name, attributes) =
            tag.0.trim_end_matches('/').split_once(' ').unwrap_or((tag.0.trim_end_matches('/'), ""));
        let quoted: Vec<_> = attributes.split('"').collect();
        assert!(quoted.len() % 2 == 1, "quotes are closed: {attributes}");
        for pair in quoted.chunks_exact(2) {
            let attribute = pair[0].trim().strip_suffix('=').expect("an attribute has a value");
            assert!(
                attribute.chars().all(|character| character.is_ascii_lowercase() || character == '-'),
                "{attribute}"
            );
            assert!(!pair[1].contains('<'));
            check_text(pair[1]);
        }
        if !is_closed && !void_elements.contains(&name) {
            open.push(name);
        }
    }
    assert!(open.is_empty(), "{open:?}");
}

fn check_text(text: &str) {
    for entity in text.split('&').skip(1) {
        let (name, _) = entity.split_once(';').expect("an entity ends");
        assert!(["amp", "lt", "gt", "quot", "#39"].contains(&name), "{name}");
    }
}

fn check_terminal(screen: &str) {
    assert!(screen.lines().take_while(|line| !line.starts_with("warning: ")).count() <= 40, "{screen}");
    for line in screen.lines() {
        assert!(line.width() <= 100, "{} columns: {line}", line.width());
        assert!(!line.contains(|character: char| character.is_control() || character == '\u{202e}'), "{line:?}");
    }
}

fn check_markdown(page: &str) {
    let mut columns = None;
    for line in page.lines() {
        if !line.starts_with('|') {
            columns = None;
            continue;
        }
        let count = line.matches('|').count();
        assert_eq!(*columns.get_or_insert(count), count, "{line}");
        assert!(line.ends_with('|') && !line.contains('\\'), "{line}");
        assert!(line.matches('`').count() % 2 == 0, "{line}");
        let outside: String = line.split('`').step_by(2).collect();
        assert!(!outside.replace("<code>", "").replace("</code>", "").contains(['<', '[']), "{line}");
    }
    assert!(page.len() < 65_536);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn user_data_cannot_break_a_report(text in proptest::array::uniform4(special_text())) {
        let (summary, about) = summary_of(&text);
        check_markup(&junit(&summary, &about), &[]);
        let page = html(&summary, &about);
        check_markup(&page, &["meta"]);
        prop_assert!(!page.contains("<script"));
        check_terminal(&terminal(&summary, &about, false));
        check_markdown(&markdown(&summary, &about));
    }
}

#[test]
fn the_terminal_report_lists_the_most_serious_first() {
    let both = |old: &str, new: &str| (Some(succeeded(old)), Some(succeeded(new)), None);
    let mut jobs = vec![both(r#"{"total":12,"note":"a"}"#, r#"{"total":12.5,"note":"b"}"#); 2];
    jobs.push(both(r#"{"total":12}"#, r#"{"total":13}"#));
    jobs.push((Some(succeeded("1")), Some(failed("out of memory")), None));
    jobs.extend(vec![both("[]", "[]"); 996]);
    let about = About { replay: "r7".into(), topic: "orders".into(), ..Default::default() };
    let summary = compared("", &jobs);
    let screen = terminal(&summary, &about, false);
    let position = |text: &str| screen.find(text).unwrap_or_else(|| panic!("{text} is in\n{screen}"));
    assert!(position("replay r7") < position("1,000 jobs") && position("1,000 jobs") < position("out of memory"));
    assert!(position("out of memory") < position("12 → 13"));
    assert!(position("12 → 13") < position("12 → 12.5") && position("\ntotal  ") < position("\nnote "));
    assert!(screen.contains("12 → 12.5") && screen.contains("±1 "), "{screen}");
    // Colour adds only escape sequences.
    let coloured = terminal(&summary, &about, true);
    let plain = coloured
        .split('\u{1b}')
        .enumerate()
        .map(|(index, part)| if index == 0 { part } else { part.split_once('m').unwrap().1 });
    assert_eq!(plain.collect::<String>(), screen);
}

#[test]
fn junit_fails_unless_the_verdict_is_pass() {
    let same = (Some(succeeded("1")), Some(succeeded("1")), None);
    assert!(
        junit(&compared("", std::slice::from_ref(&same)), &About::default()).contains("tests=\"1\" failures=\"0\"")
    );
    let fixed = compared("", &[(Some(failed("why")), Some(succeeded("1")), None), same]);
    assert!(junit(&fixed, &About::default()).contains("tests=\"2\" failures=\"2\""));
    let missing =
        compared("", &[(Some(succeeded("1")), None, None), (Some(succeeded("[1]")), Some(succeeded("[2]")), None)]);
    assert!(junit(&missing, &About::default()).contains("tests=\"3\" failures=\"3\""));
}

#[test]
fn an_empty_summary_gives_valid_reports() {
    let summary = Summary::default();
    let about = About::default();
    check_markup(&junit(&summary, &about), &[]);
    check_markup(&html(&summary, &about), &["meta"]);
    check_terminal(&terminal(&summary, &about, false));
    check_markdown(&markdown(&summary, &about));
}

#[test]
fn reports_say_when_no_job_succeeded() {
    let summary = compared("", &[(Some(failed("old")), Some(failed("boom")), None)]);
    let about = About::default();
    assert!(
        junit(&summary, &about).contains("<failure message=\"verdict inconclusive: no job succeeded in both versions")
    );
    assert!(markdown(&summary, &about).starts_with("## Verdict: inconclusive\n\n- `no job succeeded"));
    assert!(html(&summary, &about).contains("<h1>Verdict: inconclusive"));
    let screen = terminal(&summary, &about, false);
    assert!(screen.contains("both failed") && screen.contains("boom") && !screen.contains("equal"), "{screen}");
}

#[test]
fn every_report_shows_the_verdict_and_what_it_could_have_missed() {
    let result = |job: u32, run: u32| {
        let id = format!("{job:08x}-{run:04x}-4000-8000-000000000000");
        let weight = (job + run.min(1)) % 3;
        Some(succeeded(&format!(r#"{{"trace":"{id}","essay":"draft {run} of job {job}","weight":{weight}.5}}"#)))
    };
    let jobs: Vec<_> = (0..300).map(|job| (result(job, 0), result(job, 1), result(job, 2))).collect();
    let summary = compared("", &jobs);
    let about = About::default();
    let [screen, xml] = [terminal(&summary, &about, false), junit(&summary, &about)].map(|it| it.replace("\n  ", " "));
    for report in [screen, markdown(&summary, &about), html(&summary, &about), xml] {
        let missed = summary.verdict.could_have_missed.as_deref().unwrap();
        for part in [" inconclusive", "essay", "score", "ignored", "trace", "weight", missed] {
            assert!(report.contains(part), "{part} is in {report}");
        }
    }
}
