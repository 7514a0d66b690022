//! What the edges of a manifest mean for the stored ones. The broker and the clients that plan a change must agree on it.

use crate::wire::EdgeSpec;
use crate::{JOB_ID_HEADER, TopicClass};

impl EdgeSpec {
    /// Whether both read the same topic and write to the same topic.
    #[must_use]
    pub fn has_topics_of(&self, other: &Self) -> bool {
        (&self.from, &self.to) == (&other.from, &other.to)
    }

    /// The edge of `before` that this edge of `after` renames: its name is gone, and it has the same topics. Among
    /// several, only an otherwise identical edge counts.
    #[must_use]
    pub fn renamed_from<'a>(&self, before: &'a [Self], after: &[Self]) -> Option<&'a Self> {
        let lacks = |edges: &[Self], edge: &Self| edges.iter().all(|other| other.name != edge.name);
        if !self.operator.is_empty() || !lacks(before, self) {
            return None;
        }
        let is_parallel = |edge: &&Self| edge.operator.is_empty() && edge.has_topics_of(self);
        let mut removed: Vec<_> = before.iter().filter(is_parallel).filter(|edge| lacks(after, edge)).collect();
        let mut added: Vec<_> = after.iter().filter(is_parallel).filter(|edge| lacks(before, edge)).collect();
        if removed.len() > 1 || added.len() > 1 {
            let is_identical = |edge: &&Self| Self { name: self.name.clone(), ..(*edge).clone() } == *self;
            removed.retain(is_identical);
            added.retain(is_identical);
        }
        removed.pop().filter(|_| removed.is_empty() && added.len() == 1)
    }

    /// Makes the edges between two queues keep the job options, unless they say otherwise.
    pub fn complete_job_options(circuit: &str, edges: &mut [Self], class_of: impl Fn(&str) -> Option<String>) {
        let is_queue = |topic: &str| class_of(topic).is_some_and(|class| class == TopicClass::Jobs.name());
        for edge in edges.iter_mut().filter(|edge| is_queue(&edge.from) && is_queue(&edge.to)) {
            let job = edge.job.get_or_insert_default();
            if !job.others.is_empty() {
                continue;
            }
            "keep".clone_into(&mut job.others);
            // An id is unique only in its own queue. The target's other jobs may use the same ones.
            if job.id.is_empty() {
                let prefix = format!("{circuit}/{}/", edge.name);
                job.id = format!(
                    "{JOB_ID_HEADER:?} in event.headers ? {prefix:?} + event.headers[{JOB_ID_HEADER:?}] : null"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(name: &str, to: &str, when: &str) -> EdgeSpec {
        EdgeSpec { name: name.into(), from: "a".into(), to: to.into(), when: when.into(), ..Default::default() }
    }

    fn old_names(before: &[EdgeSpec], after: &[EdgeSpec]) -> Vec<String> {
        let old_name = |edge: &EdgeSpec| edge.renamed_from(before, after).map(|old| old.name.clone());
        after.iter().map(|edge| old_name(edge).unwrap_or_default()).collect()
    }

    #[test]
    fn a_rename_needs_the_same_topics_and_one_candidate() {
        let before = [edge("one", "b", "x"), edge("two", "b", "y")];
        assert_eq!(old_names(&before, &[edge("one", "b", "x"), edge("new", "b", "z")]), ["", "two"]);
        assert_eq!(old_names(&before, &[edge("p", "b", "y"), edge("q", "b", "x")]), ["two", "one"]);
        assert_eq!(old_names(&before, &[edge("p", "b", "z"), edge("q", "c", "x")]), ["", ""]);
        assert_eq!(old_names(&before[..1], &[edge("p", "b", "x"), edge("q", "b", "x")]), ["", ""]);
    }
}
