//! Coalesced heartbeats and election timers for all groups of a node, run by one task.
//!
//! openraft has one timer per group, and each tick wakes two tasks. With its per-group, per-follower heartbeats, a
//! thousand idle groups cost more than a core. So those timers are disabled, and each node lists the groups it leads in
//! one coalesced heartbeat (`Beats`):
//!
//! ```text
//!   leader's node                                    follower's node
//!   every 250 ms   Beats [group, term, ..] ────────► if leader and term match, record the time
//!                  ◄──────────── BeatsReply [group]  groups with another leader, or none
//!   every 2 s per group, and immediately
//!   if a `Beats` entry was not recognised:
//!   openraft's own heartbeat ──────────────────────► openraft
//!                                                    on timeout: `election.rs`
//! ```
//!
//! A node that leads nothing sends empty heartbeats, so that every node notices a frozen peer and disconnects from it.
//!
//! None of this affects safety. A coalesced heartbeat changes no Raft state: it only keeps the timer disabled and votes
//! from being granted while the leader is alive. It is sent only while openraft reports that it is the leader, has not
//! stopped, and has recently sent a heartbeat of its own.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::{
    GroupId, NodeId,
    wire::{self, PeerFrame, peer_frame::Body as Message},
};
use futures_util::FutureExt;
use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    config::HEARTBEAT_MS,
    election::{self, Metrics},
    group::Group,
    group_table::Replica,
    liveness::mix,
    peer::{
        Failure,
        framed::Body,
        table::{Peer, PeerTable},
    },
    shared::Shared,
    types::{Vote, wire_log_id, wire_vote},
};

/// Interval between checks of the election timers.
const ROUND_MS: u64 = 50;
/// Rounds between coalesced heartbeats.
const HEARTBEAT_ROUND_COUNT: u64 = HEARTBEAT_MS / ROUND_MS;
/// Interval of openraft's own heartbeats, unless triggered earlier.
const PROBE_MS: u64 = 2_000;
/// A group is left out of coalesced heartbeats if openraft has sent none of its own for this long.
const OPENRAFT_HEARTBEAT_AGE_MS_MAX: u64 = 3 * PROBE_MS;
/// Maximum silence counted per round, so that a local pause is not mistaken for leader failure.
const ROUND_MS_MAX: u64 = 500;
/// A peer that takes longer to reply is disconnected, at about the time when its groups elect new leaders.
const HEARTBEAT_TIMEOUT_MS: u64 = 1_400;
/// Maximum groups per frame.
const GROUP_COUNT_MAX: usize = 16_384;

/// Runs until the host stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut stopping = shared.stopping.subscribe();
    let mut rounds = interval(Duration::from_millis(ROUND_MS));
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_ms = shared.clock.now_ms();
    for round in 0_u64.. {
        tokio::select! {
            _ = rounds.tick() => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        let now_ms = shared.clock.now_ms();
        let pause_ms = (now_ms - last_ms).saturating_sub(ROUND_MS_MAX);
        let empty = || shared.peers.nodes().into_iter().map(|node| (node, wire::Beats::default())).collect();
        let mut beats: Option<Beats> = round.is_multiple_of(HEARTBEAT_ROUND_COUNT).then(empty);
        tick_groups(&shared, now_ms, pause_ms, beats.as_mut());
        for (node, beats) in beats.into_iter().flatten() {
            tokio::spawn(send(shared.clone(), shared.peers.get(node), beats, now_ms));
        }
        last_ms = now_ms;
    }
}

type Beats = HashMap<NodeId, wire::Beats>;

fn tick_groups(shared: &Shared, now_ms: u64, pause_ms: u64, mut beats: Option<&mut Beats>) {
    let exited = shared.peers.exited(shared.clock);
    for replica in shared.groups.read().values() {
        let Replica::Running(group) = replica else { continue };
        let liveness = group.liveness();
        if pause_ms > 0 {
            liveness.timer_start_ms.store(liveness.silent_since_ms() + pause_ms, Relaxed);
        }
        let metrics = group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let wants_tick = match metrics.state {
            ServerState::Leader => {
                tick_leader(&shared.peers, group, &metrics, now_ms, beats.as_deref_mut());
                false
            }
            ServerState::Follower | ServerState::Candidate => {
                let may_campaign = liveness.may_campaign.load(Relaxed) && !shared.abstains_in(group.id());
                election::tick(group, &metrics, &exited, now_ms, may_campaign)
            }
            ServerState::Learner | ServerState::Shutdown => false,
        };
        drop(metrics);
        if liveness.is_ticking.swap(wants_tick, Relaxed) != wants_tick {
            group.raft().runtime_config().elect(wants_tick);
        }
    }
}

/// One round for a leader: triggers an openraft heartbeat if due, and adds the group to the coalesced heartbeats.
fn tick_leader(peers: &PeerTable, group: &Group, metrics: &Metrics, now_ms: u64, beats: Option<&mut Beats>) {
    let liveness = group.liveness();
    let term = metrics.vote.leader_id.term;
    if liveness.led_term.swap(term, Relaxed) != term {
        // The new leader's first entry counts as a heartbeat.
        liveness.openraft_heartbeat_sent_ms.store(now_ms, Relaxed);
        liveness.openraft_heartbeat_triggered_ms.store(now_ms, Relaxed);
        liveness.is_heartbeat_rejected.store(false, Relaxed);
    }
    let Some(beats) = beats.filter(|_| !liveness.has_resigned(term)) else { return };
    // Each group has its own phase, which spreads the heartbeats over time.
    let phase_ms = mix(metrics.id) % PROBE_MS;
    let period = |at_ms: u64| (at_ms + phase_ms) / PROBE_MS;
    let is_heartbeat_rejected = liveness.is_heartbeat_rejected.swap(false, Relaxed);
    if is_heartbeat_rejected || period(liveness.openraft_heartbeat_triggered_ms.load(Relaxed)) != period(now_ms) {
        liveness.openraft_heartbeat_triggered_ms.store(now_ms, Relaxed);
        // If the group is too busy, this is retried later; its other messages count as heartbeats.
        drop(group.raft().trigger().heartbeat().now_or_never());
    }
    if now_ms > liveness.openraft_heartbeat_sent_ms.load(Relaxed) + OPENRAFT_HEARTBEAT_AGE_MS_MAX
        || group.stopped().is_some()
    {
        return;
    }
    let membership = metrics.membership_config.membership();
    let others = membership.nodes().filter(|(id, _)| **id != metrics.id);
    for (target, at) in others {
        let beats = beats.entry(NodeId(at.node)).or_default();
        if beats.groups.len() < GROUP_COUNT_MAX {
            beats.groups.push(group.id().0);
            beats.targets.push(*target);
            beats.terms.push(term);
            beats.leaders.push(metrics.id);
        }
    }
    let mut acknowledged: Vec<u64> = membership
        .voter_ids()
        .filter_map(|id| {
            if id == metrics.id { Some(now_ms) } else { acknowledged_ms(peers, membership.get_node(&id)?.node) }
        })
        .collect();
    acknowledged.sort_unstable_by_key(|at_ms| std::cmp::Reverse(*at_ms));
    let majority = membership.voter_ids().count() / 2;
    if let (false, Some(at_ms)) = (is_heartbeat_rejected, acknowledged.get(majority)) {
        liveness.heard_ms.fetch_max(*at_ms, Relaxed);
    }
}

fn acknowledged_ms(peers: &PeerTable, node: u64) -> Option<u64> {
    Some(peers.get(NodeId(node)).acknowledged_ms.load(Relaxed)).filter(|at_ms| *at_ms > 0)
}

async fn send(shared: Arc<Shared>, peer: Arc<Peer>, beats: wire::Beats, sent_ms: u64) {
    let frame = PeerFrame { body: Some(Message::Beats(beats)), ..Default::default() };
    let was_connected = peer.control.is_connected();
    // If the timeout fires late, this node was paused, and the reply may be waiting to be read.
    let was_paused = || shared.clock.now_ms() > sent_ms + HEARTBEAT_TIMEOUT_MS + HEARTBEAT_MS;
    match peer.control.call(frame, Body::EMPTY, Duration::from_millis(HEARTBEAT_TIMEOUT_MS)).await {
        Ok((Message::BeatsReply(reply), _)) => {
            peer.set_linked(reply.linked);
            let groups = shared.groups.read();
            for group in reply.unknown {
                if let Some(Replica::Running(group)) = groups.get(&GroupId(group)) {
                    group.liveness().is_heartbeat_rejected.store(true, Relaxed);
                }
            }
            peer.acknowledged_ms.fetch_max(sent_ms, Relaxed);
        }
        Err(Failure::TimedOut) if was_connected && !was_paused() => peer.control.reset(),
        // A new dial hangs too. Once the network is back, appends on the old connection would wait for TCP's backoff.
        Err(Failure::TimedOut) if !peer.control.is_connected() && !was_paused() => peer.bulk.reset(),
        // The next heartbeats follow soon.
        Ok(_) | Err(_) => {}
    }
}

/// Handles messages that bypass openraft: coalesced heartbeats, and vote requests while the leader is alive.
pub(crate) fn handle(shared: &Shared, group: GroupId, replica: u64, message: &Message) -> Option<Message> {
    match message {
        Message::Beats(beats) => Some(Message::BeatsReply(receive(shared, beats))),
        // Candidates repeat their request after this error.
        Message::Vote(_) | Message::PreVote(_) if shared.abstains_in(group) => Some(Message::Error(wire::PeerError {
            code: wire::peer_error::Code::NoReplica.into(),
            message: format!("node {} is starting, and does not vote yet", shared.node),
        })),
        Message::Vote(request) | Message::PreVote(request) => reject_vote_during_lease(shared, group, replica, request),
        _ => None,
    }
}

fn receive(shared: &Shared, beats: &wire::Beats) -> wire::BeatsReply {
    let now_ms = shared.clock.now_ms();
    let groups = shared.groups.read();
    let mut unknown = Vec::new();
    let heartbeats = beats.groups.iter().zip(&beats.targets).zip(&beats.terms).zip(&beats.leaders);
    for (((group, target), term), leader) in heartbeats {
        match groups.get(&GroupId(*group)) {
            Some(Replica::Running(running))
                if running.replica().0 == *target && follows(running, &Vote::new_committed(*term, *leader)) =>
            {
                running.liveness().heard_ms.store(now_ms, Relaxed);
            }
            _ => unknown.push(*group),
        }
    }
    wire::BeatsReply { unknown, linked: shared.peers.linked() }
}

fn follows(group: &Group, leader: &Vote) -> bool {
    let metrics = group.raft().server_metrics();
    let metrics = metrics.borrow_watched();
    metrics.vote == *leader && matches!(metrics.state, ServerState::Follower | ServerState::Learner)
}

/// openraft rejects votes during the leader lease, but does not see the coalesced heartbeats that renew it.
fn reject_vote_during_lease(
    shared: &Shared,
    group: GroupId,
    replica: u64,
    request: &wire::VoteRequest,
) -> Option<Message> {
    let groups = shared.groups.read();
    let Some(Replica::Running(group)) = groups.get(&group) else { return None };
    let is_ordinary_vote = group.replica().0 == replica && !request.leader_transfer;
    if !is_ordinary_vote || !group.liveness().has_lease(shared.clock.now_ms()) {
        return None;
    }
    let metrics = group.raft().server_metrics();
    let vote = metrics.borrow_watched().vote;
    let last = group.log().last().map(|last| wire_log_id(&crate::types::log_id(last)));
    vote.committed.then(|| Message::VoteReply(wire::VoteReply { vote: Some(wire_vote(&vote)), granted: false, last }))
}
