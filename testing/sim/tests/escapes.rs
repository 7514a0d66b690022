//! Operations that cannot be simulated abort the process with a message. Clocks and randomness are simulated.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

use std::{
    os::unix::process::ExitStatusExt,
    process::{Command, Output},
};

fn escape(way: &str, seed: u64) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_arqon-sim"));
    command.args(["escape", way, "--seed", &seed.to_string()]).output().unwrap()
}

/// Returns the clock readings and random number from a simulation of `seed`.
fn readings(seed: u64) -> Vec<String> {
    let output = escape("ask", seed);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    text.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn unsupported_calls_abort_the_process_with_their_name() {
    for (way, call) in [
        ("thread", "pthread_create"),
        ("blocking", "pthread_create"),
        ("sleep", "nanosleep"),
        ("wait", "futex"),
        ("lookup", "getaddrinfo"),
        ("datagram", "socket"),
    ] {
        let output = escape(way, 1);
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.signal(), Some(libc::SIGABRT), "{way}: {text}");
        let message = text.lines().find(|line| line.starts_with("simulation aborted: "));
        assert!(message.is_some_and(|line| line.contains(call)), "{way}: {text}");
        assert!(output.stdout.is_empty(), "{way} was not stopped");
    }
}

#[test]
fn time_is_simulated_and_randomness_follows_the_seed() {
    let first = readings(1);
    let [is_frozen, wall_ms, passed_ms, number] = first.as_slice() else { panic!("{first:?}") };
    assert_eq!((is_frozen.as_str(), wall_ms.as_str()), ("true", "1800000000000"));
    let passed_ms: u64 = passed_ms.parse().unwrap();
    assert!((250..260).contains(&passed_ms), "a sleep of 250 ms took {passed_ms} ms");
    assert_eq!(readings(1), first, "the same seed");
    assert_ne!(readings(2)[3], *number, "another seed");
}
