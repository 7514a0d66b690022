//! Tracks the step and memory budget of one evaluation.

use crate::{
    EvalError,
    limits::{OUTPUT_SIZE_MAX, STEP_COUNT_MAX, STEP_READ_SIZE},
};

pub(crate) struct Meter {
    steps_left: u32,
    bytes_left: usize,
}

impl Meter {
    pub(crate) fn new() -> Self {
        Self { steps_left: STEP_COUNT_MAX, bytes_left: OUTPUT_SIZE_MAX }
    }

    /// # Errors
    /// The step budget is exhausted. All later calls fail as well.
    pub(crate) fn step(&mut self, count: usize) -> Result<(), EvalError> {
        let left = u32::try_from(count).ok().and_then(|count| self.steps_left.checked_sub(count));
        self.steps_left = left.unwrap_or(0);
        match left {
            Some(_) => Ok(()),
            None => Err(EvalError(format!("evaluation exceeded the limit of {STEP_COUNT_MAX} steps"))),
        }
    }

    /// Charges for reading `size` bytes.
    pub(crate) fn read(&mut self, size: usize) -> Result<(), EvalError> {
        self.step(size / STEP_READ_SIZE)
    }

    /// Charges for creating a value of `size` bytes.
    pub(crate) fn allocate(&mut self, size: usize) -> Result<(), EvalError> {
        match self.bytes_left.checked_sub(size) {
            Some(left) => self.bytes_left = left,
            None => {
                self.steps_left = 0;
                return Err(EvalError(format!("evaluation exceeded the size limit of {OUTPUT_SIZE_MAX} bytes")));
            }
        }
        self.read(size)
    }

    /// Whether the budget is exhausted. No operator may ignore the error in that case.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.steps_left == 0
    }
}
