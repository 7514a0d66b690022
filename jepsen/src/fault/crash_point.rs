//! Crashes a node at a chosen point in its code: during a segment roll, retention, snapshot, truncation, repair,
//! checkpoint, vote or recovery.
//!
//! The victim temporarily runs the binary with crash points (`testing/planted/`), which exits at the chosen point as if
//! by SIGKILL. It then restarts with the normal binary. Half of the time it also loses power, so that data and
//! directory entries that were unsynced at that point are lost.

mod trigger;

use std::{fs, path::Path, time::Duration};

use arqon_proto::planted::{CRASH_POINTS, CRASH_VARIABLE, SEGMENT_VARIABLE};
use rand::{RngExt, seq::IndexedRandom};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Fault,
    active::{Active, Undo},
    nemesis::Nemesis,
    upgrade::Binaries,
};
use trigger::{Scratch, Trigger};

use crate::{
    cluster::{Error, Exit},
    disk::DiskKind,
    history::Line,
};

/// Timeout for reaching the point.
const REACH_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for one run of the trigger, and the time to wait for the node to exit afterwards.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_WAIT: Duration = Duration::from_millis(500);
/// Number of consecutive crashes at circuit points before the normal binary is restored. These points are reached
/// quickly, so the restarts dominate the time.
const CIRCUIT_COUNT: usize = 4;
/// How long the node is down, in milliseconds.
const DOWN_MS: (u64, u64) = (50, 1_000);

/// A crash point and how to reach it.
#[derive(Clone, Copy, Debug)]
struct Point {
    name: &'static str,
    /// Maximum number of times the node passes the point before it crashes there.
    passed_max: u64,
    trigger: Trigger,
}

const fn point(name: &'static str, passed_max: u64, trigger: Trigger) -> Point {
    Point { name, passed_max, trigger }
}

/// Every crash point, with the trigger that reaches it in addition to the workloads.
const POINTS: &[Point] = &[
    point("group-written", 200, Trigger::Load),
    point("group-flushed", 200, Trigger::Load),
    point("mark-written", 200, Trigger::Load),
    point("segment-written", 2, Trigger::Topic),
    point("segment-named", 2, Trigger::Topic),
    point("segment-begun", 2, Trigger::Topic),
    point("segment-in-manifest", 2, Trigger::Topic),
    point("recycle-written", 1, Trigger::Retention),
    point("recycle-named", 1, Trigger::Retention),
    point("manifest-written", 4, Trigger::Retention),
    point("manifest-named", 4, Trigger::Retention),
    point("truncate-marked", 0, Trigger::Truncation),
    point("truncate-in-manifest", 0, Trigger::Truncation),
    point("truncate-removed", 0, Trigger::Truncation),
    point("retention-proposed", 0, Trigger::Retention),
    point("retention-checkpoint", 0, Trigger::Retention),
    point("purge-in-manifest", 0, Trigger::Retention),
    point("purge-removed", 0, Trigger::Retention),
    point("base-part-written", 5, Trigger::Compaction),
    point("base-installed", 1, Trigger::Compaction),
    point("retire-renamed", 0, Trigger::Retention),
    point("retire-removed", 0, Trigger::Retention),
    point("retire-pooled", 1, Trigger::Retention),
    point("snapshot-part-sent", 0, Trigger::LaggingFollower),
    point("snapshot-received", 0, Trigger::Snapshot),
    point("install-checkpoint", 0, Trigger::Snapshot),
    point("install-in-manifest", 0, Trigger::Snapshot),
    point("install-removed", 0, Trigger::Snapshot),
    point("vote-written", 2, Trigger::Elections),
    point("vote-named", 2, Trigger::Elections),
    point("checkpoint-written", 0, Trigger::Stop),
    point("checkpoint-named", 1, Trigger::Retention),
    point("checkpoint-pruned", 0, Trigger::Retention),
    point(INDEX_WRITTEN, 0, Trigger::Retention),
    point("repair-written", 0, Trigger::Damage),
    point("repair-named", 0, Trigger::Damage),
    point("node-file-written", 0, Trigger::Topic),
    point("node-file-named", 0, Trigger::Topic),
    point("outputs-written", 3, Trigger::Circuit),
    point("cursor-written", 3, Trigger::Circuit),
    point("result-unsettled", 20, Trigger::Results),
    point("log-created", 2, Trigger::Topic),
    point("log-deleted", 2, Trigger::Topic),
    point(RECOVERY_MARKED, 0, Trigger::Start),
    point("recovery-cleaned", 2, Trigger::Start),
];

/// Only segments of at least 1 MiB have an index.
const INDEX_WRITTEN: &str = "index-written";
/// Segment sizes for the victim, in bytes. They are small so that per-segment points are reached quickly.
const SEGMENT_SIZE: u64 = 256 << 10;
const SEGMENT_SIZE_INDEXED: u64 = 2 << 20;
/// Recovery reaches this point only if a group was flushed but its mark was not yet written.
const RECOVERY_MARKED: &str = "recovery-marked";
/// A first crash here sets up the state for [`RECOVERY_MARKED`].
const FLUSHED_UNMARKED: &str = "group-flushed:20";

/// Validates the name of a crash point.
///
/// # Errors
/// The name is unknown. The error lists all names.
pub fn parse_point(name: &str) -> Result<String, String> {
    match CRASH_POINTS.contains(&name) {
        true => Ok(name.to_owned()),
        false => Err(format!("unknown crash point; expected one of {}", CRASH_POINTS.join(", "))),
    }
}

/// The points named in `wanted`, or all points if it is empty.
fn points(wanted: &[String]) -> Vec<Point> {
    let is_wanted = |point: &&Point| wanted.is_empty() || wanted.iter().any(|name| name == point.name);
    POINTS.iter().filter(is_wanted).copied().collect()
}

impl Nemesis<'_> {
    pub(super) async fn fail_point(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::FailPoint;
        let Some(binary) = self.plan.planted.clone() else { return Ok(None) };
        let mut nodes = self.cluster.nodes();
        if let Some(Binaries { after, .. }) = &self.plan.binaries {
            // The binary with crash points is the new version, so using it on an old node would upgrade and downgrade
            // it.
            nodes.retain(|node| self.cluster.binary(*node).is_ok_and(|binary| binary == after.path));
        }
        let Some(node) = self.pick(&nodes) else { return Ok(None) };
        let mut points = points(&self.plan.points);
        points.retain(|point| self.plan.may_partition || !point.trigger.partitions());
        let has_topic = |needed: &str| self.plan.topics.iter().any(|topic| topic == needed);
        points.retain(|point| point.trigger.topic().is_none_or(has_topic));
        let Some(point) = points.choose(&mut self.random).copied() else { return Ok(None) };
        let is_killed = point.trigger == Trigger::Start || self.random.random_bool(0.5);
        self.begins(fault, node, &[node]).await;
        let scratch = self.scratch().await;
        let mut prepared = self.prepare(point.trigger, &scratch).await;
        if is_killed {
            self.cluster.kill(node).await?;
        } else {
            self.cluster.stop(node).await?;
        }
        if prepared.is_ok() {
            prepared = self.prepare_down(point.trigger, node, &scratch).await;
        }
        if point.name == RECOVERY_MARKED {
            self.cluster.begin_with(node, &binary, &[(CRASH_VARIABLE, FLUSHED_UNMARKED)])?;
            if self.cluster.ends(node, REACH_TIMEOUT).await?.is_none() {
                self.cluster.kill(node).await?;
            }
        }
        let mut is_reached = self.crash_at(node, &binary, point, prepared, &scratch).await?;
        if point.trigger == Trigger::Circuit {
            points.retain(|point| point.trigger == Trigger::Circuit);
            for _ in 1..CIRCUIT_COUNT {
                let Some(next) = points.choose(&mut self.random).copied().filter(|_| is_reached) else { break };
                self.history.record(Line::ended(fault.name(), node));
                sleep(self.time(DOWN_MS.0, DOWN_MS.1)).await;
                self.begins(fault, node, &[node]).await;
                is_reached = self.crash_at(node, &binary, next, Ok(()), &scratch).await?;
            }
        }
        let until = Instant::now() + self.time(DOWN_MS.0, DOWN_MS.1);
        Ok(Some(Active { fault, label: node, nodes: vec![node], until, undo: Undo::Start }))
    }

    /// Starts a stopped node with the crash point binary and crashes it at `point`, half of the time with a power cut.
    /// Returns whether the point was reached.
    async fn crash_at(
        &mut self,
        node: u64,
        binary: &Path,
        point: Point,
        prepared: Result<(), Error>,
        scratch: &Scratch,
    ) -> Result<bool, Error> {
        let passed = self.random.random_range(0..=point.passed_max);
        let loses_power = self.random.random_bool(0.5) && self.cluster.disk(node)?.kind() != DiskKind::Plain;
        let log = self.cluster.log(node)?.to_owned();
        let log_before = fs::metadata(&log).map_or(0, |log| log.len());
        self.history.record(Line { node: Some(node), ..Line::nemesis("restart") });
        let segment_size = if point.name == INDEX_WRITTEN { SEGMENT_SIZE_INDEXED } else { SEGMENT_SIZE };
        let variables =
            [(CRASH_VARIABLE, format!("{}:{passed}", point.name)), (SEGMENT_VARIABLE, segment_size.to_string())];
        self.cluster.begin_with(node, binary, &variables.each_ref().map(|(name, value)| (*name, value.as_str())))?;
        let exit = self.trigger_until_exit(node, point, scratch).await?;
        let is_reached = log_has_line(&log, log_before, &format!("crash point {} reached", point.name));
        let mut detail = format!("{} after {passed} times", point.name);
        if let Err(error) = prepared {
            detail.push_str(&format!(" ({error})"));
        }
        match exit {
            Some(_) if is_reached => detail.push_str(": reached"),
            Some(exit) if exit.success => detail.push_str(": not reached before shutdown"),
            // An unplanned crash.
            Some(exit) => {
                self.not_ready(node, exit.description.clone());
                detail.push_str(&format!(": {}", exit.description));
            }
            None => {
                self.cluster.kill(node).await?;
                detail.push_str(&format!(": not reached within {} s", REACH_TIMEOUT.as_secs()));
            }
        }
        if is_reached && loses_power {
            self.lose_power(&[node]).await?;
            let cut = self.restore_power(&[node]).await?;
            detail.push_str(&format!("; then a power cut: {}", cut.detail));
        }
        self.record_proof(Fault::FailPoint, node, is_reached, detail);
        Ok(is_reached)
    }

    /// Runs the point's trigger until the node exits; `None` on timeout.
    async fn trigger_until_exit(&mut self, node: u64, point: Point, scratch: &Scratch) -> Result<Option<Exit>, Error> {
        let deadline = Instant::now() + REACH_TIMEOUT;
        if !matches!(point.trigger, Trigger::Load | Trigger::Start) {
            // The node may crash before it is ready.
            let _ = timeout(REACH_TIMEOUT, self.cluster.ready(node)).await;
        }
        while Instant::now() < deadline {
            if let Some(exit) = self.cluster.ends(node, EXIT_WAIT).await? {
                return Ok(Some(exit));
            }
            if point.trigger == Trigger::Stop {
                self.cluster.signal(node, Signal::TERM)?;
                return self.cluster.ends(node, deadline - Instant::now()).await;
            }
            // The trigger may fail because the node has crashed, which is the goal.
            let _ = timeout(TRIGGER_TIMEOUT, self.trigger(point.trigger, node, scratch)).await;
            if point.trigger.partitions() {
                self.heal_network().await;
            }
        }
        self.cluster.ends(node, EXIT_WAIT).await
    }
}

/// Whether a log has the exact line `what` after its first `skip` bytes.
fn log_has_line(log: &Path, skip: u64, what: &str) -> bool {
    let bytes = fs::read(log).unwrap_or_default();
    let rest = bytes.get(skip as usize..).unwrap_or_default();
    String::from_utf8_lossy(rest).lines().any(|line| line == what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_crash_point_has_a_trigger_and_can_be_selected() {
        let listed: Vec<_> = points(&[]).iter().map(|point| point.name).collect();
        assert_eq!(listed, CRASH_POINTS, "every crash point needs a trigger");
        let named = points(&["truncate-marked".to_owned(), "vote-named".to_owned()]);
        let found: Vec<_> = named.iter().map(|point| (point.name, point.trigger)).collect();
        assert_eq!(found, [("truncate-marked", Trigger::Truncation), ("vote-named", Trigger::Elections)]);
        assert!(parse_point("vote-lost").unwrap_err().contains("vote-named"));
    }

    #[test]
    fn proof_must_be_a_whole_log_line_from_this_start() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        fs::write(&log, "crash point vote-named reached\nINFO ready\n").unwrap();
        assert!(log_has_line(&log, 0, "crash point vote-named reached"));
        assert!(!log_has_line(&log, 1, "crash point vote-named reached"));
        assert!(!log_has_line(&log, 0, "crash point vote reached"));
    }
}
