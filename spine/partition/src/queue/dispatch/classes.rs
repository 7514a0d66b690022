//! A priority queue in which a worker skips all the items that it cannot take for the same reason in one step.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use super::split::Side;
use crate::queue::{delivery::schema_routing::SchemaRouting, requests::Labels};

/// What decides which workers can take a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class {
    pub side: Side,
    pub needs: Arc<str>,
    /// Empty until it has kept the job from a worker.
    pub schema: Arc<str>,
}

impl Class {
    /// May take the lock of the partition's state.
    pub(super) fn is_for(&self, labels: &Labels, routing: &SchemaRouting<'_>) -> bool {
        self.side == labels.side && labels.meet(&self.needs) && routing.allows(labels, &self.schema)
    }
}

/// Distinct items in ascending order, each of one class.
#[derive(Debug)]
pub(super) struct ClassQueue<T> {
    by_class: BTreeMap<Class, BTreeSet<T>>,
    /// The first item of each class.
    fronts: BTreeMap<T, Class>,
}

impl<T> Default for ClassQueue<T> {
    fn default() -> Self {
        Self { by_class: BTreeMap::new(), fronts: BTreeMap::new() }
    }
}

impl<T: Clone + Ord> ClassQueue<T> {
    pub(super) fn insert(&mut self, class: Class, item: T) {
        let items = self.by_class.entry(class.clone()).or_default();
        if items.first().is_none_or(|front| item < *front) {
            if let Some(front) = items.first() {
                self.fronts.remove(front);
            }
            self.fronts.insert(item.clone(), class);
        }
        items.insert(item);
    }

    pub(super) fn remove(&mut self, class: &Class, item: &T) {
        let Some(items) = self.by_class.get_mut(class) else { return };
        items.remove(item);
        let Some(class) = self.fronts.remove(item) else { return };
        match items.first() {
            Some(front) => _ = self.fronts.insert(front.clone(), class),
            None => _ = self.by_class.remove(&class),
        }
    }

    /// The first item of the classes that `accepts` selects. The caller knows that none is before `from`.
    pub(super) fn first(&self, from: Option<&T>, accepts: impl Fn(&Class) -> bool) -> Option<T> {
        let mut fronts = self.fronts.range::<T, _>((from.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded));
        fronts.find(|(_, class)| accepts(class)).map(|(item, _)| item.clone())
    }
}
