//! The simulated clock, randomness and sockets.
//!
//! ```text
//!   storage, raft, spine, sdk, tokio, std, ring, ...      unmodified
//!        │ clock_gettime, getrandom, socket, send, epoll_wait ...
//!   calls.rs      replacements for libc functions, which the linker prefers
//!        │ on the simulation thread                 │ on any other thread
//!   this module, network/                           the kernel
//! ```
//!
//! A simulation runs on one thread. On that thread, time advances only when the world advances it, randomness comes
//! from the seed, and sockets use the simulated network. Anything that cannot be simulated, such as spawning a thread
//! or sleeping, aborts the process with a message that names the call.

pub mod calls;

use std::{
    cell::{Cell, RefCell},
    task::Waker,
};

use crate::{network::Network, random::Random};

/// The initial wall clock, in Unix ms.
pub const WALL_START_MS: u64 = 1_800_000_000_000;
/// The initial monotonic clock, in ns. It is large because code computes instants minutes in the past.
const MONOTONIC_START_NS: u64 = 100_000_000_000_000;

/// Number of a simulated machine; its address is 127.0.0.(number).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId(pub u8);

thread_local! {
    static ACTIVE: Cell<bool> = const { Cell::new(false) };
    static NOW_NS: Cell<u64> = const { Cell::new(0) };
    static HOST: Cell<HostId> = const { Cell::new(HostId(0)) };
    static SKEWS_MS: RefCell<[i64; 256]> = const { RefCell::new([0; 256]) };
    static RANDOM: RefCell<Random> = const { RefCell::new(Random::new(0)) };
    static NETWORK: RefCell<Option<Network>> = const { RefCell::new(None) };
    static PARKING: RefCell<Parking> = const { RefCell::new(Parking { waker: None, parked: None }) };
    /// Bitset of hosts that have not polled the kernel since the last write to a possible waker descriptor.
    static UNSEEN_WAKES: Cell<[u64; 4]> = const { Cell::new([0; 4]) };
}

/// Hands control back to the world when the current host's runtime becomes idle.
struct Parking {
    /// Waker of the runtime's root task.
    waker: Option<Waker>,
    /// Set when the runtime would sleep: until a time in ns, or indefinitely.
    parked: Option<Option<u64>>,
}

/// Makes the calling thread the simulation thread, until the process exits.
pub fn activate(seed: u64, network: Network) {
    calls::keep();
    RANDOM.set(Random::new(seed));
    NETWORK.set(Some(network));
    ACTIVE.set(true);
}

/// Whether the calling thread is the simulation thread.
pub fn is_active() -> bool {
    ACTIVE.try_with(Cell::get).unwrap_or(false)
}

/// Simulated time since the start, in ns.
pub fn now_ns() -> u64 {
    NOW_NS.get()
}

/// Advances the simulated time.
///
/// # Panics
/// `now_ns` is in the past.
pub fn set_now_ns(now_ns: u64) {
    assert!(now_ns >= NOW_NS.get(), "simulated time must not go back");
    NOW_NS.set(now_ns);
}

/// The host whose code is running; 0 is the simulator itself.
pub fn host() -> HostId {
    HOST.get()
}

pub(crate) fn set_host(host: HostId) {
    HOST.set(host);
}

/// Sets the skew of a host's wall clock.
pub fn set_skew_ms(host: HostId, skew_ms: i64) {
    SKEWS_MS.with_borrow_mut(|skews| skews[usize::from(host.0)] = skew_ms);
}

/// The monotonic clock in ns.
pub(crate) fn monotonic_ns() -> u64 {
    MONOTONIC_START_NS + now_ns()
}

/// The current host's wall clock, in Unix ns.
pub(crate) fn wall_ns() -> u64 {
    let skew_ms = SKEWS_MS.with_borrow(|skews| skews[usize::from(host().0)]);
    WALL_START_MS.saturating_add_signed(skew_ms) * 1_000_000 + now_ns()
}

pub(crate) fn fill_random(bytes: &mut [u8]) {
    RANDOM.with_borrow_mut(|random| random.fill(bytes));
}

/// Runs `work` on the simulated network.
///
/// # Panics
/// No simulation is active, or the network is already borrowed.
pub fn with_network<T>(work: impl FnOnce(&mut Network) -> T) -> T {
    NETWORK.with_borrow_mut(|network| work(network.as_mut().expect("no simulation is active")))
}

/// Records a write to a real descriptor that may be a runtime's waker.
pub(crate) fn record_wake() {
    UNSEEN_WAKES.set([u64::MAX; 4]);
}

/// Whether such a write happened since the current host last asked. Only then can the kernel have events for its
/// runtime, so this avoids thousands of useless system calls.
pub(crate) fn may_be_woken() -> bool {
    let mut unseen = UNSEEN_WAKES.get();
    let number = usize::from(host().0);
    let bit = 1 << (number % 64);
    let is_unseen = unseen[number / 64] & bit != 0;
    unseen[number / 64] &= !bit;
    UNSEEN_WAKES.set(unseen);
    is_unseen
}

/// Polled by a runtime's root task. Returns the wake-up time once the runtime is idle.
pub(crate) fn await_park(waker: &Waker) -> Option<Option<u64>> {
    PARKING.with_borrow_mut(|parking| {
        let parked = parking.parked.take();
        parking.waker = if parked.is_some() { None } else { Some(waker.clone()) };
        parked
    })
}

/// Marks the current runtime as idle until `wake_ns`.
///
/// # Panics
/// No runtime is waiting in [`await_park`].
pub(crate) fn park(wake_ns: Option<u64>) {
    let waker = PARKING.with_borrow_mut(|parking| {
        parking.parked = Some(wake_ns);
        parking.waker.take()
    });
    waker.expect("only the world may run a runtime").wake();
}
