//! Evaluation of whole batches.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

use std::{sync::Arc, time::Duration};

use arqon_overseer::Evaluator;
use arqon_proto::{
    Batch, BatchBuilder, Compression, ProducerStamp, Record, pack_module, records,
    wire::{PolicyInput, PolicyState, Verdict},
};
use tokio::{task::JoinSet, time::timeout};

const PULSES: &[u8] = include_bytes!("policies/pulse_limits.wasm");
const PROMPTS: &[u8] = include_bytes!("policies/prompts.wasm");
const BUSY: &[u8] = include_bytes!("policies/busy.wasm");

fn policy(tenant: &str, module: &[u8], entrypoint: &str, input: PolicyInput) -> Arc<PolicyState> {
    Arc::new(PolicyState {
        tenant: tenant.into(),
        name: "policy".into(),
        module: pack_module(module).unwrap(),
        hash: vec![module[module.len() / 2]; 32].into(),
        entrypoint: entrypoint.into(),
        input: input.into(),
        ..Default::default()
    })
}

fn batch(payloads: &[&'static str]) -> Batch {
    let mut builder = BatchBuilder::new();
    for payload in payloads {
        builder.push(&Record { payload: (*payload).into(), key: "a".into(), ..Record::default() }).unwrap();
    }
    builder.build(Compression::Lz4, Some(ProducerStamp { id: [7; 16], epoch: 3, base_sequence: 40 }))
}

#[tokio::test]
async fn blocked_batch_lists_the_offending_events_and_reasons() {
    let policy = policy("acme", PULSES, "", PolicyInput::Payload);
    let good = r#"{"device":"speaker","volts":1,"amperes":0.1,"seconds":1}"#;
    let outcome = Evaluator::default().evaluate(policy, "nvm.jobs", batch(&[good, "{}", good, "no json"])).await;
    let blocked: Vec<_> = outcome.blocked.iter().map(|blocked| (blocked.record, &*blocked.reasons[0])).collect();
    assert_eq!(blocked[0], (1, "a pulse names its device"));
    assert_eq!((blocked.len(), blocked[1].0), (2, 3));
    let summary: Vec<_> = outcome.verdicts.iter().map(|verdicts| (verdicts.verdict(), verdicts.count)).collect();
    assert_eq!(summary, [(Verdict::Block, 2)], "allowed events are counted when they are resent");
}

#[tokio::test]
async fn redaction_keeps_the_producer_and_sequence_numbers() {
    let policy = policy("acme", PROMPTS, "studio/prompts/verdict", PolicyInput::Event);
    let sent = batch(&[r#"{"prompt":"a cat"}"#, r#"{"prompt":"card 4111 1111 1111 1111","size":12345678901234567}"#]);
    let outcome = Evaluator::default().evaluate(policy, "x", sent.clone()).await;
    assert!(outcome.blocked.is_empty(), "{outcome:?}");
    let written = outcome.batch.unwrap();
    let identity = |batch: &Batch| {
        let header = &batch.header;
        (header.producer_id, header.producer_epoch, header.base_sequence, header.record_count, header.compression)
    };
    assert_eq!(identity(&written), identity(&sent));
    let mut payloads = Vec::new();
    records(&written, |_, record| {
        assert_eq!(record.key, b"a");
        payloads.push(String::from_utf8(record.payload.to_vec()).unwrap());
        Ok::<_, arqon_proto::DecodeError>(())
    })
    .unwrap();
    assert_eq!(payloads[0], r#"{"prompt":"a cat"}"#);
    assert!(payloads[1].contains("[card]") && payloads[1].contains("12345678901234567"), "{}", payloads[1]);
}

#[tokio::test]
async fn largest_payload_gets_enough_fuel() {
    let policy = policy("acme", PROMPTS, "studio/prompts/verdict", PolicyInput::Event);
    let large = format!(r#"{{"prompt":"{}"}}"#, "a cat ".repeat(170_000));
    let evaluator = Evaluator::default();
    let outcome = evaluator.evaluate(policy.clone(), "x", batch(&[large.leak()])).await;
    assert_eq!(outcome.refusal("prompts"), None);

    // So does an excess header "a" of 1 MiB, and the policy reads it.
    let extension = [&b"\x9a\x01\x86\x80\x40\x02a\x80\x80\x80\x01"[..], &vec![b'x'; 1 << 20][..]].concat().into();
    let mut builder = BatchBuilder::new();
    builder.push(&Record { payload: r#"{"prompt":"a cat"}"#.into(), extension, ..Record::default() }).unwrap();
    let outcome = evaluator.evaluate(policy, "x", builder.build(Compression::None, None)).await;
    assert_eq!(outcome.refusal("prompts"), None);
    assert!(outcome.verdicts[0].fuel > 1 << 20, "{outcome:?}");
}

#[tokio::test]
async fn compilation_finishes_although_every_caller_gives_up_first() {
    let evaluator = Evaluator::default();
    let policy = policy("acme", PULSES, "", PolicyInput::Payload);
    let retries = async {
        loop {
            if let Ok(checked) = timeout(Duration::from_millis(20), evaluator.check(policy.clone())).await {
                return checked;
            }
        }
    };
    assert_eq!(timeout(Duration::from_secs(120), retries).await, Ok(Ok(())));
}

/// While many batches wait for a policy that loops forever, other policies still return verdicts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn looping_policy_blocks_its_events_without_starving_other_policies() {
    let evaluator = Arc::new(Evaluator::default());
    let endless = policy("busy", BUSY, "", PolicyInput::Payload);
    let evaluate = |policy: &Arc<PolicyState>, payload| {
        let evaluator = evaluator.clone();
        let policy = policy.clone();
        async move { evaluator.evaluate(policy, "x", batch(&[payload])).await }
    };
    let good = ["acme", "busy"].map(|tenant| policy(tenant, PULSES, "", PolicyInput::Payload));
    // Compile them first, which takes seconds in a development build.
    tokio::join!(evaluate(&good[0], "{}"), evaluate(&good[1], "{}"), evaluate(&endless, "{}"));
    let mut stuck: JoinSet<_> = (0..20).map(|_| evaluate(&endless, "{}")).collect();
    for policy in good.iter().cycle().take(100) {
        let outcome = timeout(Duration::from_secs(10), evaluate(policy, "{}")).await.unwrap();
        assert_eq!(outcome.blocked.len(), 1);
    }
    let first = stuck.join_next().await.unwrap().unwrap();
    assert!(first.refusal("busy").is_some());
}
