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
//!   every 2 s per group (60 s if idle), and immediately
//!   if a `Beats` entry was not recognised:
//!   openraft's own heartbeat ──────────────────────► openraft
//!                                                    on timeout: `election.rs`
//! ```
//!
//! A node that leads nothing sends empty heartbeats, so that every node notices a frozen peer and disconnects from it.
//!
//! None of this affects safety. A coalesced heartbeat changes no Raft state: it only keeps the timer disabled and votes
//! from being granted while the leader is alive. It is sent only while openraft reports that it is the leader, has not
//! stopped, and either sends the heartbeats that are triggered or completes appends.

use std::{
    collections::{BTreeMap, HashMap},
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
    config::{ELECTION_MS_MIN, HEARTBEAT_MS},
    election::{self, Metrics},
    group::Group,
    group_table::Replica,
    liveness::PROBE_MS,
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
/// A group is left out of coalesced heartbeats if openraft has sent none of its own, and completed no append, for this long.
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
    // Before this time no election can be due, unless a node exits or a replica opens.
    let mut stable_until_ms = 0;
    for round in 0_u64.. {
        tokio::select! {
            _ = rounds.tick() => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        let now_ms = shared.clock.now_ms();
        let pause_ms = (now_ms - last_ms).saturating_sub(ROUND_MS_MAX);
        let empty = || shared.peers.nodes().into_iter().map(|node| (node, wire::Beats::default())).collect();
        let mut beats: Option<Beats> = round.is_multiple_of(HEARTBEAT_ROUND_COUNT).then(empty);
        let exited = shared.peers.exited(shared.clock);
        let has_news = shared.groups.take_changed() || !exited.is_empty() || pause_ms > 0;
        if has_news || beats.is_some() || now_ms >= stable_until_ms {
            let is_stable = tick_groups(&shared, &exited, now_ms, pause_ms, beats.as_mut());
            stable_until_ms = if is_stable { now_ms + ELECTION_MS_MIN } else { 0 };
        }
        for (node, beats) in beats.into_iter().flatten() {
            tokio::spawn(send(shared.clone(), shared.peers.get(node), beats, now_ms));
        }
        last_ms = now_ms;
    }
}

type Beats = HashMap<NodeId, wire::Beats>;

/// Returns whether every group has a valid leader lease, or a leader that is its only voter.
fn tick_groups(
    shared: &Shared,
    exited: &BTreeMap<NodeId, u64>,
    now_ms: u64,
    pause_ms: u64,
    mut beats: Option<&mut Beats>,
) -> bool {
    let mut is_stable = true;
    for replica in shared.groups.read().values() {
        let Replica::Running(group) = replica else { continue };
        let liveness = group.liveness();
        if pause_ms > 0 {
            liveness.timer_start_ms.store(liveness.silent_since_ms() + pause_ms, Relaxed);
        }
        let metrics = group.server_metrics().borrow_watched();
        let wants_tick = match metrics.state {
            ServerState::Leader => {
                tick_leader(&shared.peers, group, &metrics, now_ms, beats.as_deref_mut());
                false
            }
            ServerState::Follower | ServerState::Candidate => {
                let may_campaign = liveness.may_campaign.load(Relaxed) && !shared.abstains_in(group.id());
                election::tick(group, &metrics, exited, now_ms, may_campaign)
            }
            ServerState::Learner | ServerState::Shutdown => false,
        };
        let leads_alone = || {
            metrics.state == ServerState::Leader && metrics.membership_config.membership().voter_ids().eq([metrics.id])
        };
        is_stable &= !wants_tick && (liveness.has_lease(now_ms) || leads_alone());
        drop(metrics);
        if liveness.is_ticking.swap(wants_tick, Relaxed) != wants_tick {
            group.raft().runtime_config().elect(wants_tick);
        }
    }
    is_stable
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
        liveness.record_activity();
    }
    let Some(beats) = beats.filter(|_| !liveness.has_resigned(term)) else { return };
    let is_heartbeat_rejected = liveness.is_heartbeat_rejected.swap(false, Relaxed);
    let membership = metrics.membership_config.membership();
    if membership.nodes().all(|(id, _)| *id == metrics.id) {
        // No heartbeat has a recipient, so none is overdue when a learner joins.
        liveness.openraft_heartbeat_sent_ms.store(now_ms, Relaxed);
    }
    if liveness.take_probe(metrics.id, now_ms, is_heartbeat_rejected, || group.is_replicated()) {
        // If the group is too busy, this is retried later; its other messages count as heartbeats.
        drop(group.raft().trigger().heartbeat().now_or_never());
    }
    if now_ms > liveness.openraft_heartbeat_sent_ms.load(Relaxed) + OPENRAFT_HEARTBEAT_AGE_MS_MAX
        || group.stopped().is_some()
    {
        return;
    }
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
    let listed = beats.groups.clone();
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
            return;
        }
        Err(Failure::TimedOut) if was_connected && !was_paused() => peer.control.reset(),
        // A new dial hangs too. Once the network is back, appends on the old connection would wait for TCP's backoff.
        Err(Failure::TimedOut) if !peer.control.is_connected() && !was_paused() => peer.bulk.reset(),
        // The next heartbeats follow soon.
        Ok(_) | Err(_) => {}
    }
    // The peer may be restarting, or a reply that asked for probes was lost.
    let groups = shared.groups.read();
    for group in listed {
        if let Some(Replica::Running(group)) = groups.get(&GroupId(group)) {
            group.liveness().record_activity();
        }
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
                // A reopened replica needs a probe: it has the commit index, and exposes lost entries.
                if running.liveness().heard_ms.swap(now_ms, Relaxed) == 0 {
                    unknown.push(*group);
                }
            }
            _ => unknown.push(*group),
        }
    }
    wire::BeatsReply { unknown, linked: shared.peers.linked() }
}

fn follows(group: &Group, leader: &Vote) -> bool {
    let metrics = group.server_metrics().borrow_watched();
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
    let vote = group.server_metrics().borrow_watched().vote;
    let last = group.log().last().map(|last| wire_log_id(&crate::types::log_id(last)));
    vote.committed.then(|| Message::VoteReply(wire::VoteReply { vote: Some(wire_vote(&vote)), granted: false, last }))
}
