//! Shows other gateways that a pulse still has an output open.
//!
//! A gateway that freezes between its lease check and a write completes that write when it wakes. Its output is therefore
//! not silent until its stream has closed. A claim lasts for as long, and ends if the process dies.

mod lock_file;
mod pulseaudio;

use std::{num::NonZeroU16, os::fd::OwnedFd};

use cpal::HostId;

/// A claim on an output, which lasts until it is dropped.
pub(super) struct Claim {
    _descriptor: OwnedFd,
}

impl Claim {
    pub(super) fn new(host: HostId, output: &str, channel: Option<NonZeroU16>) -> Result<Self, String> {
        let name = claim_name(output, channel);
        let descriptor = if host == HostId::PulseAudio { pulseaudio::claim(&name) } else { lock_file::claim(&name) }?;
        Ok(Self { _descriptor: descriptor })
    }
}

/// Fails if any process has a claim on this output.
pub(super) fn check_unclaimed(host: HostId, output: &str, channel: Option<NonZeroU16>) -> Result<(), String> {
    let name = claim_name(output, channel);
    let is_claimed =
        if host == HostId::PulseAudio { pulseaudio::is_claimed(&name) } else { lock_file::is_claimed(&name) }?;
    if is_claimed {
        return Err(format!("a gateway still has the output {output:?} open; if it is frozen, resume or kill it"));
    }
    Ok(())
}

fn claim_name(output: &str, channel: Option<NonZeroU16>) -> String {
    let channels = channel.map_or_else(|| "all channels".to_owned(), |channel| format!("channel {channel}"));
    format!("ArqonBus pulse on {output}, {channels}")
}
