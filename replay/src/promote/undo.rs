//! Undoes the promotion of an operator, and says which versions serve its queue afterwards.

use std::collections::BTreeSet;

use arqon_admin::{Control, Error};
use arqon_proto::wire::{self, Promotion, WorkerLabels};
use serde_json::{Value, json};

use super::list_promotions;
use super::operator::{change_canary, find_promotion, last_canary, submit};
use crate::promotion_document;

/// A promotion that was undone.
#[derive(Clone, Debug)]
pub struct Undone {
    pub promotion: Promotion,
    /// The versions whose running workers get its queue's live jobs. `None` if that is unknown.
    pub served_by: Option<Vec<String>>,
    /// The same as a sentence, with the remedy if the old version has no worker.
    pub message: String,
}

impl Undone {
    /// As JSON, with the fields of the promotion.
    pub fn document(&self) -> Value {
        let mut document = promotion_document(&self.promotion);
        document["served_by"] = json!(self.served_by);
        document
    }
}

/// Undoes the unfinished canary of the replay `name`, or else the last promotion of its operator and topic.
///
/// # Errors
/// There is no such promotion, or the control plane is unreachable or rejects the request.
pub async fn undo_promotion(control: &mut Control, name: &str) -> Result<Undone, Error> {
    let target = find_promotion(control, name).await?;
    let promotion = if last_canary(control, &target).await?.is_some_and(|it| it.is_running() || it.is_aborted()) {
        let undo = wire::ChangeCanaryRequest { promotion: Some(target), undo: true, ..Default::default() };
        change_canary(control, undo).await?.promotion.unwrap_or_default()
    } else {
        submit(control, target, None, true).await?
    };
    let served_by = serving_versions(control, name, &promotion).await;
    let message =
        format!("promotion undone: {}; {}", promotion.operator(), queue_state(&promotion, served_by.as_deref()));
    Ok(Undone { promotion, served_by, message })
}

fn queue_state(Promotion { topic, retires, .. }: &Promotion, served_by: Option<&[String]>) -> String {
    let Some(served_by) = served_by else {
        return format!("whether {topic} has a worker is unknown; check with `arqon operator list`");
    };
    let old: Vec<_> = served_by.iter().filter(|it| retires.contains(it)).cloned().collect();
    if !old.is_empty() {
        return format!("{topic} is served by version {} again", old.join(", "));
    }
    let missing =
        if retires.is_empty() { "the old version".to_owned() } else { format!("version {}", retires.join(" or ")) };
    let meanwhile = match served_by {
        [] => "its jobs wait".to_owned(),
        others => format!("version {} gets its jobs", others.join(", ")),
    };
    format!("{topic} has no worker of {missing}, so {meanwhile}; start one")
}

/// `None` if the replay was deleted or a partition has no leader.
async fn serving_versions(control: &mut Control, name: &str, undone: &Promotion) -> Option<Vec<String>> {
    let wire::ListPromotionsResponse { promotions, canaries, .. } =
        list_promotions(control, &undone.topic).await.ok()?;
    let request =
        wire::DescribeReplayRequest { name: name.to_owned(), with_labels: true, labels_of: undone.topic.clone() };
    let request = control.request(request);
    let workers = control.client().describe_replay(request).await.ok()?.into_inner().labels;
    let serves = |WorkerLabels { operator_type, operator_id, version, live, .. }: &WorkerLabels, at_first: bool| {
        let is_replaced = undone.retired_operators.iter().any(|it| it.operator_id == *operator_id);
        let mut aborted = canaries.iter().filter(|it| it.is_aborted()).map(wire::Canary::promotion);
        *live
            && (is_replaced || undone.names(operator_type, operator_id))
            && Promotion::admit(&promotions, operator_type, operator_id, version, at_first)
            && !aborted.any(|it| it.version == *version && it.names(operator_type, operator_id))
    };
    let serving = workers.iter().filter(|worker| serves(worker, worker.replays() != wire::WorkReplays::Only));
    let versions: BTreeSet<_> = serving.map(|worker| worker.version.clone()).collect();
    Some(Vec::from_iter(versions))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_with_workers_is_said_to_serve_the_queue() {
        let undone = Promotion { topic: "a.jobs".into(), retires: vec!["0".into(), "1".into()], ..Default::default() };
        assert_eq!(queue_state(&undone, Some(&["1".to_owned()])), "a.jobs is served by version 1 again");
        assert!(queue_state(&undone, Some(&[])).contains("no worker of version 0 or 1, so its jobs wait"));
        assert!(queue_state(&undone, Some(&["2".to_owned()])).contains("so version 2 gets its jobs"));
        assert!(queue_state(&undone, None).contains("unknown"));
    }
}
