//! The policy engine under `ulimit -v`. The limit applies to the whole process, so this test has a binary of its own.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

use std::sync::Arc;

use arqon_overseer::{Evaluator, Event, Input, Policy, Settings, Verdict};
use arqon_proto::{
    BatchBuilder, Compression, Record, pack_module,
    wire::{ErrorCode, PolicyInput, PolicyState},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const PULSES: &[u8] = include_bytes!("policies/pulse_limits.wasm");
const GOOD: &str = r#"{"device":"speaker","volts":1,"amperes":0.1,"seconds":1}"#;
const LIMIT: u64 = 8 << 30;

/// A transform that grows its memory by 32 MiB for each event, and then blocks it.
const GROWING: &str = r#"(module
    (import "redpanda_transform" "read_batch_header"
        (func $header (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)))
    (memory (export "memory") 1)
    (func $ask (drop (call $header (i32.const 0) (i32.const 8) (i32.const 16) (i32.const 24) (i32.const 32)
        (i32.const 40) (i32.const 48) (i32.const 56) (i32.const 64) (i32.const 72))))
    (func (export "_start")
        (call $ask)
        (if (i32.lt_s (memory.grow (i32.const 512)) (i32.const 0)) (then unreachable))
        (call $ask)))"#;

fn limit_to(size: u64) {
    setrlimit(Resource::As, Rlimit { current: Some(size), ..getrlimit(Resource::As) }).unwrap();
}

fn leave_free(size: u64) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let used = status.lines().find_map(|line| line.strip_prefix("VmSize:")).unwrap();
    limit_to(used.trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1024 + size);
}

#[tokio::test]
async fn many_instances_fit_and_running_out_of_address_space_is_not_a_verdict() {
    limit_to(LIMIT);
    let event = Event { payload: GOOD.as_bytes(), ..Event::default() };

    // Each tenant gets an instance of its own, which is kept.
    let policy = Policy::new(PULSES, &Settings { input: Input::Payload, ..Settings::default() }).unwrap();
    for tenant in 0..32 {
        assert_eq!(policy.try_evaluate(&format!("tenant-{tenant}"), &event).unwrap().verdict, Verdict::Allow);
    }

    // There is address space for an instance, but not for its memory to grow.
    let growing = Policy::new(&wat::parse_str(GROWING).unwrap(), &Settings::default()).unwrap();
    leave_free(16 << 20);
    let failed = growing.try_evaluate("acme", &event);
    limit_to(LIMIT);
    assert!(failed.unwrap_err().to_string().contains("mmap"));
    assert_eq!(growing.try_evaluate("acme", &event).unwrap().reasons, ["the policy wrote no record"]);

    // There is no address space for an instance.
    let module = pack_module(PULSES).unwrap();
    let state = Arc::new(PolicyState { module, input: PolicyInput::Payload.into(), ..Default::default() });
    let evaluator = Evaluator::default();
    evaluator.check(state.clone()).await.unwrap();
    let mut builder = BatchBuilder::new();
    builder.push(&Record { payload: GOOD.into(), ..Record::default() }).unwrap();
    let batch = builder.build(Compression::None, None);
    leave_free(6 << 20);
    let failed = evaluator.evaluate(state.clone(), "pulses", batch.clone()).await;
    let not_loaded = Policy::new(&wat::parse_str(GROWING).unwrap(), &Settings::default());
    limit_to(LIMIT);
    assert!(not_loaded.unwrap_err().is_engine_failure());
    assert!(failed.verdicts.is_empty() && failed.blocked.is_empty(), "{failed:?}");
    let refusal = failed.refusal("pulses").unwrap();
    assert_eq!(refusal.code(), ErrorCode::Overloaded);
    assert!(refusal.message.contains("the policy engine failed"), "{}", refusal.message);
    assert_eq!(evaluator.evaluate(state, "pulses", batch).await.refusal("pulses"), None);
}
