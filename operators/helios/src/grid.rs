//! A 2-D state.

use std::sync::Arc;

const SIDE_MAX: usize = 16_384;
pub(crate) const CELL_COUNT_MAX: usize = 4_096 * 4_096;

/// A cell's index in row-major order, and its new value.
pub(crate) type Change = (u32, f64);

/// A non-empty rectangle of finite numbers. Rows are copy-on-write, so a delta copies only the rows that it changes.
#[derive(Clone, Debug)]
pub struct Grid {
    rows: Vec<Arc<[f64]>>,
}

pub(crate) fn check_shape(row_count: usize, column_count: usize) -> Result<(), String> {
    let is_valid = |side| (1..=SIDE_MAX).contains(&side);
    if is_valid(row_count) && is_valid(column_count) && row_count * column_count <= CELL_COUNT_MAX {
        return Ok(());
    }
    Err(format!(
        "has shape ({row_count}, {column_count}), the limits are 1 to {SIDE_MAX} per side and {CELL_COUNT_MAX} cells"
    ))
}

impl Grid {
    /// # Errors
    /// The rows differ in length, the shape exceeds the limits, or a value is NaN or infinite.
    pub fn new(rows: impl IntoIterator<Item = impl Into<Arc<[f64]>>>) -> Result<Self, String> {
        let rows: Vec<Arc<[f64]>> = rows.into_iter().map(Into::into).collect();
        let column_count = rows.first().map_or(0, |row| row.len());
        check_shape(rows.len(), column_count)?;
        for (index, row) in rows.iter().enumerate() {
            if row.len() != column_count {
                return Err(format!("row {index} has {} values, row 0 has {column_count}", row.len()));
            }
            if let Some(column) = row.iter().position(|value| !value.is_finite()) {
                return Err(format!("row {index}, column {column} is {}, must be finite", row[column]));
            }
        }
        Ok(Self { rows })
    }

    /// The numbers of rows and columns.
    #[must_use]
    pub fn shape(&self) -> [usize; 2] {
        [self.rows.len(), self.rows[0].len()]
    }

    /// The rows, from the top.
    pub fn rows(&self) -> impl Iterator<Item = &[f64]> {
        self.rows.iter().map(|row| &**row)
    }

    pub(crate) fn cell_count(&self) -> usize {
        self.shape().iter().product()
    }

    pub(crate) fn row(&self, index: usize) -> &[f64] {
        &self.rows[index]
    }

    pub(crate) fn row_mut(&mut self, index: usize) -> &mut [f64] {
        Arc::make_mut(&mut self.rows[index])
    }

    /// Overwrites the rectangle whose top left cell is at `row` and `column`.
    ///
    /// # Errors
    /// It does not fit.
    pub fn paste(&mut self, row: usize, column: usize, patch: &Self) -> Result<(), String> {
        let [row_count, column_count] = self.shape();
        let [height, width] = patch.shape();
        if row.saturating_add(height) > row_count || column.saturating_add(width) > column_count {
            return Err(format!(
                "{height} x {width} at row {row}, column {column} is outside the state of {row_count} x {column_count}"
            ));
        }
        for (index, values) in patch.rows().enumerate() {
            self.row_mut(row + index)[column..column + width].copy_from_slice(values);
        }
        Ok(())
    }

    /// The cells whose bits differ from those of `base`, which has the same shape.
    pub(crate) fn changes_since(&self, base: &Self) -> Vec<Change> {
        assert_eq!(self.shape(), base.shape());
        let mut changes = Vec::new();
        for (index, (new, old)) in self.rows.iter().zip(&base.rows).enumerate() {
            if !Arc::ptr_eq(new, old) {
                let cells = ((index * new.len()) as u32..).zip(new.iter().zip(old.iter()));
                let changed = cells.filter(|(_, (new, old))| new.to_bits() != old.to_bits());
                changes.extend(changed.map(|(index, (new, _))| (index, *new)));
            }
        }
        changes
    }

    /// The inverse of [`Self::changes_since`].
    pub(crate) fn apply(&mut self, changes: &[Change]) -> Result<(), String> {
        let cell_count = self.cell_count();
        let [_, column_count] = self.shape();
        for &(index, value) in changes {
            let index = index as usize;
            if index >= cell_count || !value.is_finite() {
                return Err(format!("sets cell {index} of {cell_count} to {value}"));
            }
            self.row_mut(index / column_count)[index % column_count] = value;
        }
        Ok(())
    }
}
