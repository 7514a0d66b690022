use arqon_proto::{
    limits::VERDICT_TEXT_SIZE_MAX,
    wire::{
        self,
        VerdictOutcome::{Hotfix, Overridden, Passed, Refused},
        VerdictSource::{Promotion as ByPromotion, Release, Undo},
        metadata_command::Command,
    },
};

use super::*;

fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
    state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
}

fn state(format: u32) -> MetadataState {
    let mut state = MetadataState::default();
    let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
    let config =
        wire::TopicConfig { tenant: "acme".into(), name: "a.jobs".into(), retention_ms: 1, ..Default::default() };
    for command in [
        Command::FormCluster(wire::FormClusterCommand { nodes }),
        Command::RaiseFormat(wire::RaiseFormatCommand { format }),
        Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), ..Default::default() }),
    ] {
        run(&mut state, command).unwrap();
    }
    state
}

fn promotion(version: &str) -> Promotion {
    Promotion { topic: "a.jobs".into(), operator_type: "task".into(), version: version.into(), ..Default::default() }
}

fn verdict(version: &str, (outcome, source, job_count): (VerdictOutcome, VerdictSource, u64)) -> VersionVerdict {
    VersionVerdict {
        tenant: "acme".into(),
        outcome: outcome.into(),
        source: source.into(),
        job_count,
        ..VersionVerdict::of_promotion(&promotion(version))
    }
}

fn is_refused(state: &MetadataState, version: &str) -> bool {
    state.check_not_refused("acme", &promotion(version)).is_err()
}

#[test]
fn a_refusal_ends_only_by_as_thorough_a_check_or_an_override() {
    for (earlier, last, stays) in [
        (&[(Refused, Release, 50)][..], (Passed, Release, 20), false),
        (&[(Refused, Release, 50)], (Passed, Release, 0), true),
        (&[(Refused, Release, 50)], (Passed, ByPromotion, 99), true),
        (&[(Refused, Release, 50)], (Hotfix, Release, 0), true),
        (&[(Refused, Release, 50)], (Overridden, ByPromotion, 0), false),
        (&[(Refused, ByPromotion, 50)], (Passed, ByPromotion, 50), false),
        (&[(Refused, ByPromotion, 50)], (Passed, ByPromotion, 49), true),
        (&[(Refused, ByPromotion, 50), (Refused, ByPromotion, 1)], (Passed, ByPromotion, 1), true),
        (&[(Refused, Release, 50), (Refused, ByPromotion, 99)], (Passed, ByPromotion, 99), true),
        (&[(Refused, Undo, 0)], (Passed, Release, 0), false),
        (&[(Refused, Undo, 0)], (Passed, ByPromotion, 99), true),
        (&[(Refused, Release, 50), (Refused, Undo, 0)], (Passed, Release, 0), true),
    ] {
        let mut state = state(Feature::Verdicts.format());
        for &step in earlier {
            run(&mut state, Command::RecordVerdict(verdict("2", step))).unwrap();
        }
        let number = state.verdicts_of("acme")[0].number;
        let recorded = run(&mut state, Command::RecordVerdict(VersionVerdict { number, ..verdict("2", last) }));
        assert_eq!([recorded.is_err(), is_refused(&state, "2")], [stays; 2], "{earlier:?}, then {last:?}");
    }
}

#[test]
fn a_pass_ends_no_refusal_that_came_after_its_check_began() {
    let mut state = state(Feature::Verdicts.format());
    run(&mut state, Command::RecordVerdict(verdict("2", (Refused, Release, 50)))).unwrap();
    run(&mut state, Command::RecordVerdict(verdict("2", (Refused, Undo, 0)))).unwrap();
    let pass = |number| Command::RecordVerdict(VersionVerdict { number, ..verdict("2", (Passed, Release, 50)) });
    assert_eq!(run(&mut state, pass(1)).unwrap_err().kind, ErrorKind::Unready(Unready::Refused));
    let overridden = VersionVerdict { number: 1, ..verdict("2", (Overridden, Release, 50)) };
    run(&mut state, Command::RecordVerdict(overridden)).unwrap_err();
    run(&mut state, pass(2)).unwrap();
}

#[test]
fn the_undo_of_an_operator_ends_its_override() {
    let mut state = state(Feature::Verdicts.format());
    for step in [(Refused, ByPromotion, 50), (Overridden, ByPromotion, 1)] {
        run(&mut state, Command::RecordVerdict(verdict("2", step))).unwrap();
    }
    for undo in [false, true] {
        let command = wire::PromoteCommand { tenant: "acme".into(), promotion: Some(promotion("2")), undo };
        run(&mut state, Command::Promote(command)).unwrap();
    }
    assert_eq!((is_refused(&state, "2"), state.verdicts_of("acme")[0].job_count), (true, 50));
}

#[test]
fn a_refused_operator_gets_no_promotion_or_canary_until_its_queue_is_deleted() {
    let refusal = Command::RecordVerdict(verdict("2", (Refused, ByPromotion, 50)));
    let old = run(&mut state(Feature::Verdicts.format() - 1), refusal.clone());
    assert_eq!(old.unwrap_err().kind, ErrorKind::UpgradeUnfinished);

    let mut state = state(Feature::Verdicts.format());
    run(&mut state, refusal).unwrap();
    let (tenant, promotion) = (|| "acme".to_owned(), Some(promotion("2")));
    let canary = wire::Canary { tenant: tenant(), promotion: promotion.clone(), share: 1, ..Default::default() };
    for command in [
        Command::Promote(wire::PromoteCommand { tenant: tenant(), promotion, undo: false }),
        Command::SetCanary(wire::SetCanaryCommand { canary: Some(canary), retry_of: 0 }),
    ] {
        assert_eq!(run(&mut state, command).unwrap_err().kind, ErrorKind::Unready(Unready::Refused));
    }
    let delete = wire::DeleteTopicCommand { tenant: tenant(), name: "a.jobs".into(), ..Default::default() };
    run(&mut state, Command::DeleteTopic(delete)).unwrap();
    assert_eq!(state.verdicts, Verdicts::default());
}

#[test]
fn the_limits_remove_no_refusal() {
    let mut state = state(Feature::Verdicts.format());
    run(&mut state, Command::RecordVerdict(verdict("bad", (Refused, Release, 50)))).unwrap();
    for version in 0..2 * VERDICT_COUNT_MAX {
        run(&mut state, Command::RecordVerdict(verdict(&version.to_string(), (Passed, Release, 50)))).unwrap();
    }
    assert_eq!(state.verdicts_of("acme").len(), VERDICT_COUNT_MAX + 1);

    let count = VERDICT_SIZE_TOTAL / VERDICT_TEXT_SIZE_MAX;
    for version in 0..count {
        let reason = "x".repeat(VERDICT_TEXT_SIZE_MAX);
        let refusal = VersionVerdict { reason, ..verdict(&format!("bad{version}"), (Refused, Release, 50)) };
        run(&mut state, Command::RecordVerdict(refusal)).unwrap();
    }
    let kept = state.verdicts_of("acme");
    assert!(kept.len() == count + 1 && kept.iter().all(VersionVerdict::is_refusal));
    assert!(kept.iter().map(Message::encoded_len).sum::<usize>() <= VERDICT_SIZE_TOTAL);
    assert_eq!([kept[1].reason.len(), kept[count].reason.len()], [0, VERDICT_TEXT_SIZE_MAX]);
}
