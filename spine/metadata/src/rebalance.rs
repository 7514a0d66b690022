//! A rebalance: a stored list of replica moves, which the metadata leader starts in order.
//!
//! ```text
//!   planned ── advance ──► in flight ──► done      the replicas are on the new node
//!      └───────────────────────┴───────► skipped   the move no longer applies, or was reverted
//! ```
//!
//! Each move is checked when it starts, so a plan that has become stale is harmless.

mod plan;
mod search;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arqon_proto::{
    Feature,
    limits::{REBALANCE_MOVE_COUNT_MAX, REBALANCE_RATE_MIN},
    wire,
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use wire::rebalance_command::Change;

pub(super) use self::search::BYTES_SCALE_MIN;
use super::MetadataState;

/// A queue's jobs, results and dead letters.
const GROUP_COUNT_MAX: usize = 3;

fn is_on(replicas: &[wire::ReplicaNode], node: u64) -> bool {
    replicas.iter().any(|at| at.node == node)
}

fn next_move(rebalance: &wire::Rebalance) -> Option<&wire::RebalanceMove> {
    rebalance.moves.get(rebalance.next as usize).filter(|_| !rebalance.cancelled)
}

fn in_flight(rebalance: &wire::Rebalance) -> impl Iterator<Item = (u32, &wire::RebalanceMove)> {
    rebalance.in_flight.iter().filter_map(|index| Some((*index, rebalance.moves.get(*index as usize)?)))
}

impl MetadataState {
    /// The rebalance that has moves in flight or yet to start.
    pub fn running_rebalance(&self) -> Option<&wire::Rebalance> {
        self.rebalance.as_deref().filter(|rebalance| next_move(rebalance).is_some() || !rebalance.in_flight.is_empty())
    }

    pub fn next_rebalance_move(&self) -> Option<&wire::RebalanceMove> {
        next_move(self.rebalance.as_deref()?)
    }

    /// The progress of the latest rebalance, without `balances_leaders`.
    pub fn rebalance_status(&self) -> Option<wire::RebalanceStatus> {
        let rebalance = self.rebalance.as_deref()?;
        Some(wire::RebalanceStatus {
            number: rebalance.number,
            move_count: rebalance.moves.len() as u32,
            done_count: rebalance.next - rebalance.skipped_count - rebalance.in_flight.len() as u32,
            skipped_count: rebalance.skipped_count,
            size: rebalance.moves.iter().map(|planned| planned.size).fold(0, u64::saturating_add),
            done_size: rebalance.done_size,
            running: self.running_rebalance().is_some(),
            cancelled: rebalance.cancelled,
            balances_leaders: false,
            bytes_per_second: rebalance.bytes_per_second,
        })
    }

    /// The throttle in bytes per second, if a rebalance is moving `group` and no repair or decommission waits for that.
    pub fn copy_rate(&self, group: u64) -> Option<u64> {
        let rebalance = self.rebalance.as_deref().filter(|rebalance| !rebalance.cancelled)?;
        let mut moves = in_flight(rebalance).filter(|(_, planned)| planned.groups.contains(&group));
        let is_throttled = moves.any(|(_, planned)| {
            self.optional_move(group, planned).is_some_and(|at| {
                let is_known = |new: &wire::ReplicaNode| at.replicas.iter().any(|old| old.replica == new.replica);
                at.target.iter().all(|new| new.node == planned.to || is_known(new))
            })
        });
        is_throttled.then_some(rebalance.bytes_per_second)
    }

    pub fn group_placement(&self, group: u64) -> Option<&wire::PartitionPlacement> {
        self.topics().flat_map(|topic| &topic.partitions).find(|at| at.group == group)
    }

    /// The placement of `group`, if it is moving as `planned` and could also stay where it is.
    fn optional_move(&self, group: u64, planned: &wire::RebalanceMove) -> Option<&wire::PartitionPlacement> {
        let at = self.group_placement(group)?;
        let stays = |old: &wire::ReplicaNode| self.nodes.iter().any(|info| info.node == old.node && !info.leaving);
        (is_on(&at.target, planned.to) && !is_on(&at.replicas, planned.to) && at.replicas.iter().all(stays))
            .then_some(at)
    }

    /// The number of the latest rebalance; 0 before the first.
    pub fn rebalance_number(&self) -> u64 {
        self.rebalance.as_ref().map_or(0, |rebalance| rebalance.number)
    }

    fn require_no_rebalance(&self) -> Result<(), Error> {
        let Some(running) = self.running_rebalance() else { return Ok(()) };
        let remedy = "follow it with `arqon cluster rebalance`, or stop it with --cancel";
        Err(error(ErrorKind::AlreadyExists, format!("rebalance {} is running; {remedy}", running.number)))
    }

    pub(super) fn change_rebalance(&mut self, command: wire::RebalanceCommand) -> Result<(), Error> {
        self.require_feature(Feature::Rebalance)?;
        let number = command.number;
        match command.change {
            Some(Change::Start(plan)) => self.start_rebalance(number, plan),
            Some(Change::Advance(index)) => self.take_move(number, index, true),
            Some(Change::Skip(index)) => self.take_move(number, index, false),
            Some(Change::Cancel(_)) => self.cancel_rebalance(number),
            None => Err(invalid("change", "the change of the rebalance is missing")),
        }
    }

    fn start_rebalance(&mut self, number: u64, plan: wire::Rebalance) -> Result<(), Error> {
        let wire::Rebalance { moves, bytes_per_second, .. } = plan;
        let is_retry = self.rebalance.as_ref().is_some_and(|latest| {
            latest.number == number && latest.moves == moves && latest.bytes_per_second == bytes_per_second
        });
        if is_retry {
            return Ok(());
        }
        self.require_no_rebalance()?;
        let next = self.rebalance_number() + 1;
        if number != next {
            return Err(invalid(
                "number",
                format!("the plan is for rebalance {number}, but the next is {next}; plan again"),
            ));
        }
        if bytes_per_second < REBALANCE_RATE_MIN {
            let problem = format!(
                "the rate is {bytes_per_second} bytes per second; use at least {}KiB",
                REBALANCE_RATE_MIN >> 10
            );
            return Err(invalid("bytes_per_second", problem));
        }
        if !(1..=REBALANCE_MOVE_COUNT_MAX).contains(&moves.len()) {
            let problem = format!("the plan has {} moves; it must have 1 to {REBALANCE_MOVE_COUNT_MAX}", moves.len());
            return Err(invalid("moves", problem));
        }
        if let Some(planned) = moves.iter().find(|planned| !(1..=GROUP_COUNT_MAX).contains(&planned.groups.len())) {
            let problem = format!("a move has {} groups; it must have 1 to {GROUP_COUNT_MAX}", planned.groups.len());
            return Err(invalid("groups", problem));
        }
        self.rebalance = Some(Arc::new(wire::Rebalance { number, moves, bytes_per_second, ..Default::default() }));
        Ok(())
    }

    /// Starts or skips the move at `index`, if it is the next one.
    fn take_move(&mut self, number: u64, index: u32, should_start: bool) -> Result<(), Error> {
        let current =
            self.rebalance.as_deref().filter(|rebalance| rebalance.number == number && rebalance.next == index);
        let Some(planned) = current.and_then(next_move).cloned() else {
            return Err(error(ErrorKind::AlreadyExists, format!("move {index} of rebalance {number} is not the next")));
        };
        let is_started = should_start && self.start_move(&planned);
        self.update_rebalance(|rebalance| {
            rebalance.next += 1;
            if is_started {
                rebalance.in_flight.push(index);
            } else {
                rebalance.skipped_count += 1;
            }
        });
        Ok(())
    }

    /// Moves all groups of `planned`, or none.
    fn start_move(&mut self, planned: &wire::RebalanceMove) -> bool {
        let wire::RebalanceMove { from, to, .. } = *planned;
        let is_pinned =
            |at: &wire::PartitionPlacement| at.pinned && at.replicas.first().is_some_and(|it| it.node == from);
        let mut next = self.clone();
        for group in planned.groups.iter().copied() {
            let command = wire::MovePartitionCommand { group, from, to };
            if self.group_placement(group).is_some_and(is_pinned) || next.move_partition(&command).is_err() {
                return false;
            }
        }
        *self = next;
        true
    }

    fn cancel_rebalance(&mut self, number: u64) -> Result<(), Error> {
        let Some(rebalance) = self.running_rebalance().filter(|it| it.number == number && !it.cancelled) else {
            return Ok(());
        };
        let mut groups = Vec::<u64>::new();
        for (_, planned) in in_flight(rebalance) {
            groups.extend(planned.groups.iter().filter(|group| self.optional_move(**group, planned).is_some()));
        }
        self.update_rebalance(|rebalance| rebalance.cancelled = true);
        groups.into_iter().try_for_each(|group| self.cancel_move(group))
    }

    /// Records the outcome of the moves that have ended. Many commands can end one, so this follows each command.
    pub(super) fn settle_rebalance(&mut self) {
        let Some(before) = self.rebalance.clone() else { return };
        for (index, planned) in in_flight(&before) {
            let placements: Vec<_> = planned.groups.iter().filter_map(|group| self.group_placement(*group)).collect();
            if placements.iter().any(|at| !at.target.is_empty()) {
                continue;
            }
            let is_done =
                placements.iter().filter(|at| is_on(&at.replicas, planned.to)).count() == planned.groups.len();
            self.update_rebalance(|rebalance| {
                rebalance.in_flight.retain(|other| *other != index);
                if is_done {
                    rebalance.done_size = rebalance.done_size.saturating_add(planned.size);
                } else {
                    rebalance.skipped_count += 1;
                }
            });
        }
    }

    fn update_rebalance(&mut self, update: impl FnOnce(&mut wire::Rebalance)) {
        if let Some(rebalance) = &mut self.rebalance {
            update(Arc::make_mut(rebalance));
        }
    }
}
