//! Full and delta computations.

use std::collections::BTreeMap;

use crate::{
    Grid, Model, Pace, Stop,
    window::{Rectangle, Window},
};

/// Changed cells are first grouped by tile, which bounds the quadratic search for rectangles to merge.
const TILES_PER_SIDE: usize = 64;

/// An input, and the output that a model computes from it.
#[derive(Clone, Debug)]
pub struct Solution {
    /// Has passed [`Model::check`].
    pub model: Model,
    /// The state before the first step.
    pub input: Grid,
    /// The state after the last step.
    pub output: Grid,
}

impl Solution {
    /// Computes every cell.
    ///
    /// # Errors
    /// `pace` stopped the computation, or it diverged.
    pub fn full(model: Model, input: Grid, pace: &mut Pace) -> Result<Self, Stop> {
        let everything = input.shape().map(|size| 0..size);
        let mut solution = Self { model, output: input.clone(), input };
        solution.recompute(&[everything], pace)?;
        Ok(solution)
    }

    /// The same as [`Self::full`] for another `input` of the same shape, but recomputes only around the cells that
    /// differ. Also returns the share of the output that was recomputed.
    ///
    /// # Errors
    /// As [`Self::full`].
    pub fn delta(&self, input: Grid, pace: &mut Pace) -> Result<(Self, f64), Stop> {
        let rectangles = self.merge(self.changed_tiles(&input));
        let mut solution = Self { input, ..self.clone() };
        let share = solution.recompute(&rectangles, pace)?;
        Ok((solution, share))
    }

    /// Windows may overlap: each reads only the input, so they write the same bits.
    fn recompute(&mut self, changed: &[Rectangle], pace: &mut Pace) -> Result<f64, Stop> {
        pace.plan(changed.iter().map(|rectangle| self.cost(rectangle)).sum());
        let mut is_written = vec![false; self.input.cell_count()];
        for rectangle in changed {
            let window = Window::new(&self.model, self.input.shape(), rectangle);
            window.run(&self.input, &mut self.output, &mut is_written, pace)?;
        }
        Ok(is_written.iter().filter(|is_written| **is_written).count() as f64 / is_written.len() as f64)
    }

    fn cost(&self, changed: &Rectangle) -> u64 {
        Window::new(&self.model, self.input.shape(), changed).cost()
    }

    /// The bounding box of the changed cells in each tile.
    fn changed_tiles(&self, input: &Grid) -> Vec<Rectangle> {
        let [_, column_count] = input.shape();
        let [height, width] = input.shape().map(|size| size.div_ceil(TILES_PER_SIDE));
        let mut tiles = BTreeMap::new();
        for (index, _) in input.changes_since(&self.input) {
            let row = index as usize / column_count;
            let column = index as usize % column_count;
            let cell = [row..row + 1, column..column + 1];
            tiles.entry((row / height, column / width)).and_modify(|tile| *tile = union(tile, &cell)).or_insert(cell);
        }
        tiles.into_values().collect()
    }

    /// Merges rectangles wherever one window is cheaper than two, and falls back to the whole state if that is cheaper.
    fn merge(&self, rectangles: Vec<Rectangle>) -> Vec<Rectangle> {
        let mut merged: Vec<(Rectangle, u64)> = Vec::new();
        for mut rectangle in rectangles {
            let mut cost = self.cost(&rectangle);
            while let Some(index) =
                merged.iter().rposition(|(other, other_cost)| self.cost(&union(&rectangle, other)) <= cost + other_cost)
            {
                rectangle = union(&rectangle, &merged.remove(index).0);
                cost = self.cost(&rectangle);
            }
            merged.push((rectangle, cost));
        }
        let everything = self.input.shape().map(|size| 0..size);
        if merged.iter().map(|(_, cost)| cost).sum::<u64>() >= self.cost(&everything) {
            return vec![everything];
        }
        merged.into_iter().map(|(rectangle, _)| rectangle).collect()
    }
}

fn union(a: &Rectangle, b: &Rectangle) -> Rectangle {
    [0, 1].map(|axis| a[axis].start.min(b[axis].start)..a[axis].end.max(b[axis].end))
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::AtomicBool};

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::{Boundary, Kernel};

    fn pace() -> Pace {
        Pace::new(None, Arc::default())
    }

    fn heat(steps: u32) -> Model {
        Model { kernel: Kernel::Heat { alpha: 0.2 }, boundary: Boundary::Insulated, steps }
    }

    fn constant(height: usize, width: usize, value: f64) -> Grid {
        Grid::new(vec![vec![value; width]; height]).unwrap()
    }

    /// Includes both zeros and subnormal numbers.
    fn random_rows(random: &mut StdRng, height: usize, width: usize) -> Vec<Vec<f64>> {
        let mut value = || random.random_range(-1.0..1.0) * [0.0, 1e-310, 1.0, 1.0, 3.0][random.random_range(0..5)];
        (0..height).map(|_| (0..width).map(|_| value()).collect()).collect()
    }

    fn random_model(random: &mut StdRng) -> Model {
        let [height, width] = [(); 2].map(|()| [1, 3, 3, 5, 9][random.random_range(0..5)]);
        let kernel = match random.random_bool(0.4) {
            true => Kernel::Heat { alpha: random.random_range(0.01..=0.25) },
            false => Kernel::Stencil { weights: random_rows(random, height, width) },
        };
        let boundary = [Boundary::Insulated, Boundary::Periodic, Boundary::Fixed(0.7)][random.random_range(0..3)];
        Model { kernel, boundary, steps: random.random_range(1..=5) }
    }

    /// Pastes a patch that touches a border half of the time on each axis.
    fn paste_randomly(random: &mut StdRng, grid: &mut Grid) {
        let [(row, height), (column, width)] = grid.shape().map(|size| {
            let length = random.random_range(1..=size.min(5));
            let anywhere = random.random_range(0..=size - length);
            ([0, size - length, anywhere, anywhere][random.random_range(0..4)], length)
        });
        grid.paste(row, column, &Grid::new(random_rows(random, height, width)).unwrap()).unwrap();
    }

    #[test]
    fn chains_of_deltas_equal_the_full_computation_bit_for_bit() {
        let mut partial_count = 0;
        for seed in 0..400 {
            let random = &mut StdRng::seed_from_u64(seed);
            let model = random_model(random);
            model.check().unwrap();
            let [height, width] = [(); 2].map(|()| {
                let size_max = [4, 40, 90, 90][random.random_range(0..4)];
                random.random_range(1..=size_max)
            });
            let input = Grid::new(random_rows(random, height, width)).unwrap();
            let mut solution = Solution::full(model.clone(), input, &mut pace()).unwrap();
            for link in 0..4 {
                let mut input = solution.input.clone();
                for _ in 0..random.random_range(1..=6) {
                    paste_randomly(random, &mut input);
                }
                let full = Solution::full(model.clone(), input.clone(), &mut pace()).unwrap();
                let (delta, share) = solution.delta(input, &mut pace()).unwrap();
                assert_eq!(delta.output.changes_since(&full.output), [], "seed {seed}, delta {link}, {model:?}");
                partial_count += usize::from(share > 0.0 && share < 1.0);
                solution = delta;
            }
        }
        assert!(partial_count > 800, "only {partial_count} of 1600 deltas avoided a full computation");
    }

    #[test]
    fn a_delta_costs_in_proportion_to_the_area_that_it_affects() {
        let mut full = pace();
        let base = Solution::full(heat(10), constant(200, 200, 1.0), &mut full).unwrap();
        let measure = |side: usize, corners: &[(usize, usize)]| {
            let mut input = base.input.clone();
            let mut pace = pace();
            for &(row, column) in corners {
                input.paste(row, column, &constant(side, side, 2.0)).unwrap();
            }
            let (_, share) = base.delta(input, &mut pace).unwrap();
            (share, pace.done() as f64 / full.done() as f64)
        };
        assert_eq!(measure(1, &[]), (0.0, 0.0));
        let (share, work) = measure(20, &[(90, 90)]);
        assert!(share == 0.04 && work < 0.07, "{share}, {work}");
        let (share, work) = measure(10, &[(30, 30), (30, 160), (160, 30), (160, 160)]);
        assert!(share == 0.09 && work < 0.16, "{share}, {work}");
        let everywhere: Vec<_> = (0..400).map(|index| (index / 20 * 10, index % 20 * 10)).collect();
        assert_eq!(measure(1, &everywhere), (1.0, 1.0));
    }

    #[test]
    fn a_cancelled_computation_stops_at_the_next_check() {
        let mut pace = Pace::new(None, Arc::new(AtomicBool::new(true)));
        let stop = Solution::full(heat(1_000_000), constant(64, 64, 1.0), &mut pace).unwrap_err();
        assert_eq!((stop, pace.done()), (Stop::Cancelled, 1 << 16));
    }

    #[test]
    fn overflow_is_an_error_in_full_and_delta_computations() {
        let model = Model { kernel: Kernel::Stencil { weights: vec![vec![1e200]] }, ..heat(2) };
        let base = Solution::full(model.clone(), constant(3, 3, 0.0), &mut pace()).unwrap();
        assert_eq!(base.delta(constant(3, 3, 1.0), &mut pace()).unwrap_err(), Stop::Diverged);
        assert_eq!(Solution::full(model, constant(3, 3, 1.0), &mut pace()).unwrap_err(), Stop::Diverged);
    }
}
