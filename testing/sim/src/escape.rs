//! Operations that would escape the simulation, run on a simulated machine to test that each one is caught.

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    net::{ToSocketAddrs, UdpSocket},
    sync::{Arc, mpsc},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use antidote::Mutex;
use clap::ValueEnum;

use crate::{
    network::{HostState, Network},
    random::Random,
    system::{self, HostId},
    world::World,
};

/// The operation to attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum EscapeKind {
    /// Spawn a thread.
    Thread,
    /// Submit work to tokio's blocking pool.
    Blocking,
    /// Put the thread to sleep.
    Sleep,
    /// Wait for another thread.
    Wait,
    /// Resolve a host name.
    Lookup,
    /// Open a UDP socket.
    Datagram,
    /// Read the clocks and a random number, and print them.
    Ask,
}

/// Attempts the operation and returns its output. The calling thread then belongs to the simulation.
#[must_use]
pub fn attempt(way: EscapeKind, seed: u64) -> String {
    let mut random = Random::new(seed);
    system::activate(random.next(), Network::new(random.fork()));
    let answer = Arc::new(Mutex::new("the operation did not finish".to_owned()));
    let out = answer.clone();
    let mut world = World::default();
    world.boot(HostId(1), async move {
        let output = perform(way).await;
        *out.lock() = output;
    });
    world.run_until(1_000_000_000, &mut |_, _| false);
    world.stop(HostId(1), HostState::Dead);
    answer.lock().clone()
}

async fn perform(way: EscapeKind) -> String {
    match way {
        EscapeKind::Thread => drop(std::thread::spawn(|| {}).join()),
        EscapeKind::Blocking => drop(tokio::task::spawn_blocking(|| {}).await),
        EscapeKind::Sleep => std::thread::sleep(Duration::from_millis(1)),
        EscapeKind::Wait => {
            let (_sender, receiver) = mpsc::channel::<()>();
            let _ = receiver.recv_timeout(Duration::from_millis(1));
        }
        EscapeKind::Lookup => drop(("localhost", 1).to_socket_addrs()),
        EscapeKind::Datagram => drop(UdpSocket::bind("127.0.0.1:0")),
        EscapeKind::Ask => return ask().await,
    }
    "the operation escaped the simulation".to_owned()
}

/// Reports whether time is frozen while code runs, the wall clock in ms, the duration of a 250 ms sleep, and a random
/// number.
async fn ask() -> String {
    let clocks = || (Instant::now(), SystemTime::now());
    let begun = clocks();
    let sum = (0..1_000_000_u64).fold(0, |sum, number| std::hint::black_box(sum ^ number));
    let is_frozen = clocks() == begun;
    tokio::time::sleep(Duration::from_millis(250)).await;
    let passed_ms = begun.0.elapsed().as_millis();
    let wall_ms = begun.1.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let number = RandomState::new().build_hasher().finish() ^ sum;
    format!("{is_frozen} {wall_ms} {passed_ms} {number:016x}")
}
