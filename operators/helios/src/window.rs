//! Runs all steps on the part of the state that a change can affect.
//!
//! A change spreads by the kernel's radius in each step. Recomputing the affected cells needs the input as far again
//! around them, and that margin shrinks with each step:
//!
//! ```text
//!   input    |----------------[changed]----------------|
//!   step 1       |---------------------------------|
//!   output           |--------- affected ------|
//! ```

use std::ops::Range;

use crate::{Boundary, Grid, Model, Pace, Stop};

/// Rows and columns.
pub(crate) type Rectangle = [Range<usize>; 2];

/// The rows or the columns of a window. Positions below 0 or from `size` on are outside the state.
struct Axis {
    size: isize,
    radius: isize,
    boundary: Boundary,
    affected: Range<isize>,
    /// The window ends at the borders of the state. Otherwise it continues across a periodic border.
    is_clipped: bool,
}

impl Axis {
    fn new(model: &Model, size: usize, radius: usize, changed: &Range<usize>) -> Self {
        let size = size as isize;
        let radius = radius as isize;
        let boundary = model.boundary;
        let reach = radius * model.steps as isize;
        let start = changed.start as isize - reach;
        let end = changed.end as isize + reach;
        let (affected, is_clipped) = match boundary {
            Boundary::Periodic if end - start + 2 * reach < size => (start..end, false),
            Boundary::Periodic => (0..size, true),
            _ => (start.max(0)..end.min(size), true),
        };
        Self { size, radius, boundary, affected, is_clipped }
    }

    /// The positions to compute in a step that `steps_left` more will follow.
    fn span(&self, steps_left: u32) -> Range<isize> {
        let margin = self.radius * steps_left as isize;
        let start = self.affected.start - margin;
        let end = self.affected.end + margin;
        if self.is_clipped { start.max(0)..end.min(self.size) } else { start..end }
    }

    /// The positions that the first of `steps` reads.
    fn buffer(&self, steps: u32) -> Range<isize> {
        let first = self.span(steps - 1);
        first.start - self.radius..first.end + self.radius
    }

    /// The index in the state whose value `position` has, or `None` for a fixed value.
    fn index(&self, position: isize) -> Option<usize> {
        let index = match self.boundary {
            Boundary::Fixed(_) => Some(position).filter(|position| (0..self.size).contains(position))?,
            Boundary::Periodic => position.rem_euclid(self.size),
            Boundary::Insulated => {
                let unfolded = position.rem_euclid(2 * self.size);
                unfolded.min(2 * self.size - 1 - unfolded)
            }
        };
        Some(index as usize)
    }

    /// The ghost cells to refresh after each step, as source and destination offsets in `buffer`.
    fn ghosts(&self, buffer: &Range<isize>) -> Vec<(usize, usize)> {
        let outside = buffer.clone().filter(|position| self.is_clipped && !(0..self.size).contains(position));
        let offset = |position: isize| (position - buffer.start) as usize;
        outside.filter_map(|position| Some((offset(self.index(position)? as isize), offset(position)))).collect()
    }
}

/// The cells that a changed rectangle affects.
pub(crate) struct Window<'a> {
    model: &'a Model,
    rows: Axis,
    columns: Axis,
}

impl<'a> Window<'a> {
    pub(crate) fn new(model: &'a Model, shape: [usize; 2], changed: &Rectangle) -> Self {
        let radius = model.kernel.radius();
        let [rows, columns] = [0, 1].map(|axis| Axis::new(model, shape[axis], radius[axis], &changed[axis]));
        Self { model, rows, columns }
    }

    /// The number of cell updates, estimated from the middle step.
    pub(crate) fn cost(&self) -> u64 {
        let middle = self.model.steps / 2;
        (self.rows.span(middle).len() * self.columns.span(middle).len()) as u64 * u64::from(self.model.steps)
    }

    /// Computes the affected cells from `input`. Writes them to `output`, and sets them in the row-major `is_written`.
    pub(crate) fn run(
        &self,
        input: &Grid,
        output: &mut Grid,
        is_written: &mut [bool],
        pace: &mut Pace,
    ) -> Result<(), Stop> {
        let Self { model, rows, columns } = self;
        let buffer_rows = rows.buffer(model.steps);
        let buffer_columns = columns.buffer(model.steps);
        let ghost_rows = rows.ghosts(&buffer_rows);
        let ghost_columns = columns.ghosts(&buffer_columns);
        let stride = buffer_columns.len();
        let offset = |row: isize, column: isize| {
            (row - buffer_rows.start) as usize * stride + (column - buffer_columns.start) as usize
        };

        let mut current = self.read(input);
        let mut next = current.clone();
        for steps_left in (0..model.steps).rev() {
            let span = columns.span(steps_left);
            for row in rows.span(steps_left) {
                let source = &current[offset(row - rows.radius, span.start - columns.radius)..];
                model.kernel.apply(source, stride, &mut next[offset(row, span.start)..][..span.len()]);
                let whole_row = &mut next[offset(row, buffer_columns.start)..];
                for &(from, to) in &ghost_columns {
                    whole_row[to] = whole_row[from];
                }
                pace.advance(span.len())?;
            }
            for &(from, to) in &ghost_rows {
                next.copy_within(from * stride..(from + 1) * stride, to * stride);
            }
            std::mem::swap(&mut current, &mut next);
        }

        let indices: Vec<usize> = columns.affected.clone().filter_map(|column| columns.index(column)).collect();
        for (row, index) in rows.affected.clone().filter_map(|row| Some((row, rows.index(row)?))) {
            let cells = output.row_mut(index);
            let is_written = &mut is_written[index * columns.size as usize..];
            for (&column, &value) in indices.iter().zip(&current[offset(row, columns.affected.start)..]) {
                if !value.is_finite() {
                    return Err(Stop::Diverged);
                }
                (cells[column], is_written[column]) = (value, true);
            }
        }
        Ok(())
    }

    /// The input of the first step, with its ghost cells.
    fn read(&self, input: &Grid) -> Vec<f64> {
        let Self { model, rows, columns } = self;
        let indices: Vec<_> = columns.buffer(model.steps).map(|column| columns.index(column)).collect();
        let fixed = if let Boundary::Fixed(value) = model.boundary { value } else { 0.0 };
        let mut buffer = Vec::with_capacity(rows.buffer(model.steps).len() * indices.len());
        for row in rows.buffer(model.steps) {
            let row = rows.index(row).map(|index| input.row(index));
            buffer.extend(indices.iter().map(|index| row.zip(*index).map_or(fixed, |(row, index)| row[index])));
        }
        buffer
    }
}
