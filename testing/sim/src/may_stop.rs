//! Tests `/may-stop` as a property: whenever it approves a node, every group that accepted writes before accepts them
//! without that node. All groups here have three or more replicas.
//!
//! Each round injects a few lasting faults, asks one node, stops it if it agrees, and heals everything.

use std::{collections::BTreeSet, time::Duration};

use arqon_proto::wire;
use arqon_sdk::{NewEvent, ProducerOptions};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::{
    cluster::{Access, admin_get},
    random::Random,
    scripted::{Run, STEP_TIMEOUT_NS},
    system::{self, now_ns},
    trace,
    workload::{append::LOG_TOPIC, authorized, call_control, create_topic},
};

const RETENTION_MS: u64 = 86_400_000;
/// A group that accepts no write within this time is unavailable.
const WRITE_TIMEOUT: Duration = Duration::from_secs(12);
/// A fault that no node can have noticed yet is like one that begins after the answer.
const NOTICE_MS: std::ops::Range<u64> = 4_000..9_000;

/// The result of `arqon-sim may-stop`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct MayStopReport {
    /// Rounds in which the node agreed.
    pub approved_count: u64,
    /// Rounds in which it did not.
    pub refused_count: u64,
    /// The approvals that made a group unavailable, and the refusals in a cluster without faults.
    pub violations: Vec<String>,
}

/// Runs the rounds. The process must exit afterwards.
pub fn run(node_count: u8, round_count: u32, seed: u64) -> MayStopReport {
    let mut random = Random::new(seed);
    let folder = tempfile::tempdir().expect("cannot create a temporary directory");
    let run = Run::start(node_count, folder.path(), &mut random);
    let access = run.cluster.access.clone();
    let config = wire::TopicConfig {
        name: LOG_TOPIC.to_owned(),
        partitions: node_count.into(),
        retention_ms: RETENTION_MS,
        ..Default::default()
    };
    run.complete(async move { create_topic(&access, config).await });
    let mut report = MayStopReport::default();
    for round in 0..round_count {
        let faults = Vec::from_iter((0..random.range(0..3)).map(|_| run.inject_lasting_fault(&mut random)));
        run.advance(random.range(NOTICE_MS));
        let before = run.complete(available_groups(run.cluster.access.clone(), node_count));
        let number = random.range(0..node_count.into()) as u8 + 1;
        let answer = run.complete(async move { timeout(WRITE_TIMEOUT, admin_get(number, "/may-stop")).await });
        let answer = answer.ok().and_then(Result::ok).unwrap_or_default();
        let case = format!("round {round}, node {number}, faults {faults:?}");
        trace::event(&format!("{case}: {answer:?}"));
        if answer.contains("this node may be stopped") {
            report.approved_count += 1;
            run.stop(usize::from(number - 1));
            let after = run.complete(available_groups(run.cluster.access.clone(), node_count));
            report.violations.extend(before.difference(&after).map(|group| format!("{case}: {group} is unavailable")));
        } else {
            report.refused_count += 1;
            report.violations.extend(faults.is_empty().then(|| format!("{case}: {answer}")));
        }
        run.heal();
    }
    report
}

impl Run {
    fn inject_lasting_fault(&mut self, random: &mut Random) -> String {
        let count = self.cluster.members.len() as u64;
        let index = random.range(0..count);
        let other = self.cluster.machines[((index + random.range(1..count)) % count) as usize].host();
        let machine = &mut self.cluster.machines[index as usize];
        let host = machine.host();
        let cut = |from, to| system::with_network(|network| network.links.change(from, to, |link| link.is_cut = true));
        let fault = *random.pick(&["cut", "cut", "cut one way", "kill", "pause", "slow disk"]);
        match fault {
            "kill" => machine.kill(&mut self.world),
            "pause" => self.world.pause(host, u64::MAX),
            "slow disk" => machine.set_slow(Duration::from_millis(300)),
            "cut one way" => cut(host, other),
            _ => [(host, other), (other, host)].into_iter().for_each(|(from, to)| cut(from, to)),
        }
        format!("{fault} {} (to {})", host.0, other.0)
    }

    fn heal(&mut self) {
        system::with_network(|network| network.links.heal());
        for machine in &self.cluster.machines {
            machine.set_slow(Duration::ZERO);
            self.world.pause(machine.host(), 0);
        }
        self.cluster.boot_all(&mut self.world);
        self.advance(5_000);
        let cluster = &self.cluster;
        let is_ready = || cluster.members.iter().all(|index| cluster.machines[*index].not_ready().is_none());
        self.world.run_until(now_ns() + STEP_TIMEOUT_NS, &mut |_, _| is_ready());
    }
}

/// The partitions that accept an event, and the metadata group if it accepts a change.
async fn available_groups(access: Access, node_count: u8) -> BTreeSet<String> {
    let client = access.client();
    let publish = async |partition| {
        let options = ProducerOptions { partition: Some(partition), ..Default::default() };
        client.producer(LOG_TOPIC, options).await?.publish(NewEvent::new("event")).await
    };
    let partitions = (0..node_count.into()).map(async |partition| {
        timeout(WRITE_TIMEOUT, publish(partition)).await.ok()?.ok().map(|_| format!("partition {partition}"))
    });
    let alter = async |index| {
        let change = wire::AlterTopicRequest {
            topic: LOG_TOPIC.to_owned(),
            retention_ms: Some(RETENTION_MS),
            ..Default::default()
        };
        let request = || authorized(&access, change.clone());
        while call_control(&access, index, async |mut control| control.alter_topic(request()).await).await.is_err() {
            sleep(Duration::from_millis(300)).await;
        }
    };
    let metadata = futures_util::future::select_all((0..node_count.into()).map(|index| Box::pin(alter(index))));
    let (partitions, metadata) = tokio::join!(join_all(partitions), timeout(WRITE_TIMEOUT, metadata));
    partitions.into_iter().flatten().chain(metadata.is_ok().then(|| "the metadata".to_owned())).collect()
}
