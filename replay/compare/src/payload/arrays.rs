//! Compares results that are raw arrays. They have the paths of nested JSON lists.

use super::{Walk, example};
use crate::{
    array::{Element, View},
    differences::{Change, Kinds},
    noise::Values,
    number::Distance,
    path::Step,
};

impl Walk<'_, '_> {
    /// Both have the same shape.
    pub(super) fn arrays(&mut self, old: View<'_>, new: View<'_>) {
        if let (Some(old), Some(new)) = (old.scalar(), new.scalar()) {
            return self.elements(old, new);
        }
        if self.rule.ignores(&self.steps) {
            return;
        }
        if let Some(max) = self.rule.bit_errors(&self.steps) {
            return self.bytes_by_bits(old.bytes, new.bytes, max);
        }
        if let Some(min) = self.rule.cosine(&self.steps).filter(|_| old.is_vector() && new.is_vector()) {
            let [one, other] = [old, new].map(|view| view.elements().flat_map(Element::parts));
            if let Some((change, note)) = self.check_cosine(one, other, min) {
                self.add(change, Values::Bytes(old.bytes, new.bytes), |job| {
                    example(job, &old.excerpt(), &new.excerpt(), Some(note))
                });
            }
            return;
        }
        for index in 0..old.row_count() {
            self.steps.push(Step::Index(index));
            self.arrays(old.row(index), new.row(index));
            self.steps.pop();
        }
        if let Some(observer) = &mut self.observer {
            let items = || [old, new].map(|view| view.elements().map(|element| element.parts().iter().sum()).collect());
            observer.add_items(&self.steps, None, true, items);
        }
    }

    fn elements(&mut self, old: Element, new: Element) {
        if old.is_equal(new) {
            return self.confirm();
        }
        if self.rule.ignores(&self.steps) {
            return;
        }
        let distance = old.difference(new).map(|(absolute, largest)| Distance::new(absolute, largest));
        let tolerance = self.rule.array_tolerance(&self.steps);
        if self.is_tolerated(distance, tolerance) {
            return;
        }
        // A number that becomes NaN or infinite is not a small deviation.
        let change = distance.map_or(Kinds::STRUCTURE.into(), |distance| Change::of_numbers(distance, tolerance));
        let [one, other] = [old, new].map(|element| element.parts().iter().sum());
        self.add(change, Values::Numbers(one, other), |job| example(job, &old.to_string(), &new.to_string(), None));
    }
}
