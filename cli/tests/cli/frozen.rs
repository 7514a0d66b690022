//! Servers that accept connections and never answer, as the kernel does for a frozen process.

use std::net::TcpListener;

use crate::running::{arqon, fail, own_host};

/// Any certificate will do: no handshake gets as far as checking it.
const CA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/frozen.ca.pem");

#[test]
fn commands_with_tls_try_the_next_server_after_a_frozen_one() {
    let host = own_host();
    let _frozen = [7800, 7805].map(|port| TcpListener::bind((host, port)).unwrap());
    let servers = format!("{host}:7800,{host}:7700");
    std::thread::scope(|scope| {
        for (command, port) in [(["cluster", "status"], 7705), (["consume", "a.events"], 7700)] {
            let mut command = arqon(&command);
            command.args(["--server", &servers, "--ca", CA]).env("ARQON_TOKEN", "token");
            scope.spawn(move || {
                let error = fail(&mut command, b"", 1);
                assert!(error.contains(&format!("{host}:{port}")) && error.contains("refused"), "{error}");
            });
        }
    });
}
