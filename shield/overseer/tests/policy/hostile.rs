//! A misbehaving module blocks the event with a reason, and cannot crash the host.

use arqon_overseer::{Evaluation, Event, Policy, Settings, Verdict};

/// Uses little fuel, so that infinite loops are stopped quickly.
fn policy(module: &str) -> Result<Policy, String> {
    let settings = Settings { fuel: 1_000_000, memory_size: 4 << 20, ..Settings::default() };
    Policy::new(&wat::parse_str(module).unwrap(), &settings).map_err(|error| error.to_string())
}

/// A module with OPA's ABI, whose rule runs `eval` and returns `true`. `$size` is the size of its input.
fn opa(memory: &str, imports: &str, builtins: &str, eval: &str) -> String {
    let listed = builtins.replace('"', "\\22");
    format!(
        r#"(module
        (import "env" "memory" (memory {memory}))
        (import "env" "opa_abort" (func $abort (param i32)))
        (import "env" "opa_builtin1" (func $builtin1 (param i32 i32 i32) (result i32)))
        {imports}
        (global $size (mut i32) (i32.const 0))
        (global $dumped (mut i32) (i32.const 0))
        (data (i32.const 1024) "{{\22a/allow\22:0}}\00")
        (data (i32.const 2048) "{listed}\00")
        (data (i32.const 3072) "[{{\22result\22:true}}]\00")
        (func (export "entrypoints") (result i32) (i32.const 1024))
        (func (export "builtins") (result i32) (i32.const 2048))
        (func (export "opa_malloc") (param i32) (result i32) (i32.const 4096))
        (func (export "opa_json_parse") (param i32 i32) (result i32) (global.set $size (local.get 1)) (i32.const 1))
        (func (export "opa_value_parse") (param i32 i32) (result i32) (i32.const 1))
        (func (export "opa_json_dump") (param i32) (result i32) (local.get 0))
        (func (export "opa_value_dump") (param i32) (result i32) (local.get 0))
        (func (export "opa_heap_ptr_get") (result i32) (i32.const 4096))
        (func (export "opa_heap_ptr_set") (param i32))
        (func (export "opa_eval_ctx_new") (result i32) (i32.const 0))
        (func (export "opa_eval_ctx_set_input") (param i32 i32))
        (func (export "opa_eval_ctx_set_data") (param i32 i32))
        (func (export "opa_eval_ctx_set_entrypoint") (param i32 i32))
        (func $eval (export "eval") (param i32) (result i32) {eval} (i32.const 0))
        (func (export "opa_eval_ctx_get_result") (param i32) (result i32)
            (select (global.get $dumped) (i32.const 3072) (global.get $dumped))))"#
    )
}

/// A module with the transform ABI, which runs `start`.
fn transform(start: &str) -> String {
    format!(
        r#"(module
        (import "redpanda_transform" "read_batch_header"
            (func $header (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)))
        (import "redpanda_transform" "read_next_record" (func $next (param i32 i32 i32 i32 i32) (result i32)))
        (import "redpanda_transform" "write_record" (func $write (param i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_write" (func $print (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        (memory (export "memory") 1)
        (func $ask (drop (call $header (i32.const 0) (i32.const 8) (i32.const 16) (i32.const 24) (i32.const 32)
            (i32.const 40) (i32.const 48) (i32.const 56) (i32.const 64) (i32.const 72))))
        (func (export "_start") {start}))"#
    )
}

fn evaluate(policy: &Policy, payload: &str) -> Evaluation {
    policy.evaluate("acme", &Event { topic: "jobs", payload: payload.as_bytes(), ..Event::default() })
}

fn blocks(module: &str, reason: &str) {
    let evaluation = evaluate(&policy(module).unwrap(), "{}");
    assert_eq!(evaluation.verdict, Verdict::Block, "{reason}");
    assert!(evaluation.reasons[0].contains(reason), "{:?} for {reason}", evaluation.reasons);
}

#[test]
fn misbehaving_opa_policy_blocks_the_event() {
    let bad_address = "(i32.const 0xfffffff0)";
    for (eval, reason) in [
        ("(loop (br 0))", "steps"),
        ("(loop (drop (memory.grow (i32.const 1))) (br 0))", "4 MiB of memory"),
        ("unreachable", "unreachable"),
        ("(drop (call $eval (i32.const 0)))", "stack"),
        (&format!("(drop (i32.load {bad_address}))"), "out of bounds"),
        (&format!("(global.set $dumped {bad_address})"), "outside"),
        (&format!("(call $abort {bad_address})"), "aborted"),
        (&format!("(drop (call $builtin1 (i32.const 0) (i32.const 0) {bad_address}))"), "builtin argument is outside"),
        ("(drop (call $builtin1 (i32.const 7) (i32.const 0) (i32.const 0)))", "does not declare"),
        ("(global.set $dumped (i32.const 2048))", "not valid JSON"),
    ] {
        blocks(&opa("1", "", r#"{"hex.encode":0}"#, eval), reason);
    }
    assert_eq!(evaluate(&policy(&opa("1", "", "{}", "")).unwrap(), "{}").verdict, Verdict::Allow);
}

#[test]
fn a_transform_cannot_turn_a_tombstone_into_a_value_or_drop_its_key() {
    // It writes a record with no key, the value "x" and no headers.
    let start = "(call $ask) (i32.store (i32.const 100) (i32.const 0x00780201))
        (drop (call $write (i32.const 100) (i32.const 4))) (call $ask)";
    let policy = policy(&transform(start)).unwrap();
    assert_eq!(evaluate(&policy, "").verdict, Verdict::Redact(b"x".to_vec()));
    let tombstone = Event { is_tombstone: true, ..Event::default() };
    assert_eq!(policy.evaluate("acme", &tombstone).verdict, Verdict::Allow);
    assert_eq!(policy.evaluate("acme", &Event { key: b"ada", ..tombstone }).verdict, Verdict::Block);
}

#[test]
fn aborted_evaluation_does_not_affect_the_next_event() {
    let policy = policy(&opa("1", "", "{}", "(if (i32.gt_u (global.get $size) (i32.const 500)) (then (loop (br 0))))"));
    let policy = policy.unwrap();
    for _ in 0..3 {
        assert_eq!(evaluate(&policy, "{}").verdict, Verdict::Allow);
        assert_eq!(evaluate(&policy, &format!("\"{}\"", "x".repeat(500))).verdict, Verdict::Block);
    }
}

#[test]
fn a_module_with_json_is_valid_gets_a_fresh_instance_for_each_event() {
    let once = "(if (global.get $used) (then unreachable)) (global.set $used (i32.const 1))";
    for (function, second) in [("$opa_json_is_valid", Verdict::Allow), ("$other", Verdict::Block)] {
        let parts = format!("(global $used (mut i32) (i32.const 0)) (func {function})");
        let policy = policy(&opa("1", &parts, "{}", once)).unwrap();
        assert_eq!(evaluate(&policy, "{}").verdict, Verdict::Allow);
        assert_eq!(evaluate(&policy, "{}").verdict, second, "{function}");
    }
}

/// Some instructions, such as `memory.fill`, can take much longer than others.
#[test]
fn time_limit_applies_when_fuel_is_unlimited() {
    let fill = "(loop (memory.fill (i32.const 0) (i32.const 0) (i32.const 4000000)) (br 0))";
    let settings = Settings { fuel: u64::MAX, time_ms: 50, ..Settings::default() };
    let policy = Policy::new(&wat::parse_str(opa("64", "", "{}", fill)).unwrap(), &settings).unwrap();
    let evaluation = evaluate(&policy, "{}");
    assert_eq!(evaluation.verdict, Verdict::Block);
    assert!(evaluation.reasons[0].contains("50 ms"), "{:?}", evaluation.reasons);
}

#[test]
fn unusable_module_is_rejected_with_the_reason() {
    for (module, reason) in [
        (opa("1", r#"(import "env" "open" (func))"#, "{}", ""), "env.open"),
        (opa("1", "", r#"{"http.send":0}"#, ""), "http.send"),
        (opa("1", "(func $init (loop (br 0))) (start $init)", "{}", ""), "steps"),
        (opa("65536", "", "{}", ""), "4 MiB of memory"),
        (opa("1", "", "{", ""), "builtins"),
        (transform("(loop (br 0))"), "steps"),
        (transform("(call $exit (i32.const 3))"), "code 3"),
        (transform(""), "exited"),
        ("(module)".to_owned(), "opa build"),
    ] {
        let error = policy(&module).map(|_| ()).unwrap_err();
        assert!(error.contains(reason), "{error} for {reason}");
    }
    for (bytes, reason) in [
        (&b""[..], "empty"),
        (b"\0asm\x01\0\0\0\x01", "invalid"),
        (b"\x1f\x8b\x08", "bundle"),
        (b"package a\n", "Rego"),
        (b"hello", "not a WebAssembly"),
        (&vec![0; 5 << 20], "bytes"),
    ] {
        let error = Policy::new(bytes, &Settings::default()).unwrap_err().to_string();
        assert!(error.contains(reason), "{error} for {reason}");
    }
}

#[test]
fn misbehaving_transform_blocks_the_event() {
    let bad_address = "(i32.const 0xfffffff0)";
    for (start, reason) in [
        ("(call $ask) (loop (br 0))", "steps"),
        ("(call $ask) unreachable", "unreachable"),
        ("(call $ask) (call $ask)", "no record"),
        ("(call $ask) (loop (drop (call $random (i32.const 0) (i32.const 60000))) (br 0))", "steps"),
        (&format!("(call $ask) (drop (call $write {bad_address} (i32.const 9)))"), "outside"),
        (
            &format!("(call $ask) (drop (call $print (i32.const 2) {bad_address} (i32.const 9) (i32.const 0)))"),
            "outside",
        ),
        (&format!("(call $ask) (drop (call $random {bad_address} (i32.const 99)))"), "outside"),
        (
            &format!(
                "(call $ask)
                (drop (call $next (i32.const 0) (i32.const 0) (i32.const 0) {bad_address} (i32.const 99999)))"
            ),
            "out of bounds",
        ),
        // Two records, each without key, value and headers.
        (
            "(call $ask) (i32.store (i32.const 0) (i32.const 0))
            (drop (call $write (i32.const 0) (i32.const 3))) (drop (call $write (i32.const 0) (i32.const 3)))
            (call $ask)",
            "more than one",
        ),
    ] {
        blocks(&transform(start), reason);
    }
}
