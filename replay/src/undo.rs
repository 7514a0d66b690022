//! Which versions serve a queue after a promotion was undone.

use std::collections::BTreeSet;

use arqon_admin::Control;
use arqon_proto::wire::{self, Promotion, WorkerLabels};
use serde_json::{Value, json};

use super::promote::list_promotions;
use super::promotion_document;

/// The state of a queue after [`super::undo_promotion`].
#[derive(Clone, Debug)]
pub struct UndoOutcome {
    /// The versions whose running workers get its live jobs. `None` if that is unknown.
    pub served_by: Option<Vec<String>>,
    /// The same as a sentence, with the remedy if the old version has no worker.
    pub message: String,
}

impl UndoOutcome {
    /// As JSON, with the fields of the promotion.
    pub fn document(&self, undone: &Promotion) -> Value {
        let mut document = promotion_document(undone);
        document["served_by"] = json!(self.served_by);
        document
    }
}

/// Checks the workers after the promotion of the replay `name` was undone. The undo has succeeded, so this cannot fail.
pub async fn undo_outcome(control: &mut Control, name: &str, undone: &Promotion) -> UndoOutcome {
    let served_by = serving_versions(control, name, undone).await;
    let state = queue_state(undone, served_by.as_deref());
    UndoOutcome { served_by, message: format!("promotion undone: {}; {state}", undone.operator()) }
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

async fn serving_versions(control: &mut Control, name: &str, undone: &Promotion) -> Option<Vec<String>> {
    let wire::ListPromotionsResponse { promotions, canaries, .. } =
        list_promotions(control, &undone.topic).await.ok()?;
    let workers = workers(control, name, &undone.topic).await?;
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

/// The workers of the replay's queue. `None` if the replay was deleted or a partition has no leader.
async fn workers(control: &mut Control, name: &str, topic: &str) -> Option<Vec<WorkerLabels>> {
    let request = control.request(wire::DescribeReplayRequest {
        name: name.to_owned(),
        with_labels: true,
        labels_of: topic.to_owned(),
    });
    Some(control.client().describe_replay(request).await.ok()?.into_inner().labels)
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
