//! Compares the artifacts of two results, in the order in which they were attached.

use super::Walk;
use crate::{
    parsed::Parsed,
    path::{ARTIFACTS_FIELD, Step},
    rules::{ARTIFACTS_PATH, DTYPE_PATH, SHAPE_PATH},
};

impl<'v> Walk<'_, 'v> {
    pub(super) fn artifacts(&mut self, [old, new]: &'v [Parsed<'_>; 2]) {
        if self.rule.ignores_artifacts() {
            return;
        }
        if old.contents.is_empty() || old.contents.len() != new.contents.len() || self.rule.is_exact {
            return self.metadata(ARTIFACTS_PATH, false, &old.outcome.artifacts, &new.outcome.artifacts);
        }
        for (index, (old, new)) in old.contents.iter().zip(&new.contents).enumerate() {
            self.steps = vec![Step::Field(ARTIFACTS_FIELD), Step::Index(index)];
            if old.outcome.artifacts != new.outcome.artifacts && !self.rule.ignores(&self.steps) {
                self.artifact(old, new);
            }
        }
        self.steps.clear();
    }

    fn artifact(&mut self, old: &'v Parsed<'_>, new: &'v Parsed<'_>) {
        if let (Some(old), Some(new)) = (&old.outcome.layout, &new.outcome.layout) {
            self.metadata(DTYPE_PATH, self.rule.ignores_dtype, &old.dtype, &new.dtype);
            self.metadata(SHAPE_PATH, self.rule.ignores_shape, &old.shape, &new.shape);
        }
        if let (Some(Ok(old)), Some(Ok(new))) = (old.array(), new.array())
            && let Some(new) = new.view().shaped_like(old.view())
        {
            return self.arrays(old.view(), new);
        }
        if [old.outcome, new.outcome].iter().all(|one| one.failure.is_none() && one.layout.is_none())
            && let (Ok(old), Ok(new)) = (old.json(), new.json())
        {
            return self.values(old, new);
        }
        let [old, new] = [old.outcome, new.outcome].map(|content| match &content.failure {
            Some(reason) => format!("{} ({reason})", content.artifacts),
            None => content.artifacts.clone(),
        });
        self.metadata(ARTIFACTS_PATH, false, &old, &new);
    }
}
