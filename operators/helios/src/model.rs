//! What is computed: a kernel, a boundary condition and a number of steps.

use serde::{Deserialize, Serialize};

use crate::Grid;

const STEP_COUNT_MAX: u32 = 1_000_000;
const STENCIL_SIDE_MAX: usize = 9;
/// The explicit scheme is unstable above this.
const ALPHA_MAX: f64 = 0.25;
/// Cells times steps times weights.
const WORK_MAX: u64 = 10_000_000_000_000;

/// One step of one cell.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kernel {
    /// Explicit heat diffusion: `u + alpha * ((up + down) + (left + right) - 4 * u)`.
    Heat {
        /// Diffusivity times time step, divided by the squared cell size.
        alpha: f64,
    },
    /// The weighted sum of a cell's neighbourhood, as in `scipy.ndimage.correlate`.
    Stencil {
        /// Rows of weights, centred on the cell. They are summed in row-major order.
        weights: Vec<Vec<f64>>,
    },
}

/// The values outside the state.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Boundary {
    /// A mirror image, so that no heat crosses the border.
    Insulated,
    /// The opposite side.
    Periodic,
    /// A constant.
    Fixed(f64),
}

/// Everything but the state that determines an output.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Model {
    /// The rule for one step.
    pub kernel: Kernel,
    /// The same on all four sides.
    pub boundary: Boundary,
    /// How often the kernel is applied.
    pub steps: u32,
}

impl Model {
    /// # Errors
    /// Names the job field that is out of range.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=STEP_COUNT_MAX).contains(&self.steps) {
            return Err(format!("steps: is {}, must be 1 to {STEP_COUNT_MAX}", self.steps));
        }
        match &self.kernel {
            Kernel::Heat { alpha } if *alpha > 0.0 && *alpha <= ALPHA_MAX => Ok(()),
            Kernel::Heat { alpha } => Err(format!(
                "alpha: is {alpha}, must be above 0 and at most {ALPHA_MAX}; for a longer time, use more steps"
            )),
            Kernel::Stencil { weights } => {
                let grid = Grid::new(weights.iter().map(Vec::as_slice)).map_err(|error| format!("weights: {error}"))?;
                let [height, width] = grid.shape();
                if [height, width].iter().all(|side| side % 2 == 1 && *side <= STENCIL_SIDE_MAX) {
                    return Ok(());
                }
                Err(format!("weights: is {height} x {width}, each side must be odd and at most {STENCIL_SIDE_MAX}"))
            }
        }
    }

    /// Limits the duration of a job on `state`.
    pub(crate) fn check_work(&self, state: &Grid) -> Result<(), String> {
        let weight_count = match &self.kernel {
            Kernel::Heat { .. } => 5,
            Kernel::Stencil { weights } => weights.iter().map(Vec::len).sum(),
        };
        let cell_count = state.cell_count();
        let steps = self.steps;
        let work = cell_count as u64 * u64::from(steps) * weight_count as u64;
        if work <= WORK_MAX {
            return Ok(());
        }
        Err(format!(
            "steps: {steps} steps x {cell_count} cells x {weight_count} weights is {work}, the limit is {WORK_MAX}"
        ))
    }
}

impl Kernel {
    /// How many rows and columns a step reads on each side of a cell.
    pub(crate) fn radius(&self) -> [usize; 2] {
        match self {
            Self::Heat { .. } => [1, 1],
            Self::Stencil { weights } => [weights.len() / 2, weights[0].len() / 2],
        }
    }

    /// Computes consecutive cells of one row. `source` has rows of `stride` values, and starts at the top left corner
    /// of the first cell's neighbourhood.
    ///
    /// A change to this arithmetic needs a new checkpoint format, or deltas would mix old and new bits.
    pub(crate) fn apply(&self, source: &[f64], stride: usize, cells: &mut [f64]) {
        let count = cells.len();
        let shifted = |row: usize, column: usize| &source[row * stride + column..][..count];
        match self {
            &Self::Heat { alpha } => {
                let up = shifted(0, 1);
                let down = shifted(2, 1);
                let left = shifted(1, 0);
                let centre = shifted(1, 1);
                let right = shifted(1, 2);
                for at in 0..count {
                    let neighbours = (up[at] + down[at]) + (left[at] + right[at]);
                    cells[at] = centre[at] + alpha * (neighbours - 4.0 * centre[at]);
                }
            }
            Self::Stencil { weights } => {
                cells.fill(0.0);
                for (row, weights) in weights.iter().enumerate() {
                    for (column, &weight) in weights.iter().enumerate().filter(|(_, weight)| **weight != 0.0) {
                        for (cell, value) in cells.iter_mut().zip(shifted(row, column)) {
                            *cell += weight * value;
                        }
                    }
                }
            }
        }
    }
}
