//! Simulated hosts: what this machine supports, how their network is set up, and how they are cleaned up.

mod claim;
mod machine;
mod mount;
mod network;
mod tool;

pub use claim::{Claim, ClaimGuard, clean, reap};
pub use machine::{Machine, Requirement};
pub(crate) use mount::unmount_everywhere;
pub use network::{Drop as PacketDrop, Network};
pub(crate) use tool::run as run_tool;
