//! Builds Arrow record batches of bounded size from the messages of a result.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow_schema::{Field, Schema, SchemaRef};
use dqlite_proto::{DecodeError, RowsFrame};
use pyo3::prelude::*;

use super::column_builder::{CellError, ColumnBuilder};
use super::column_type::{ColumnType, RequestedType};
use super::table::ArrowTable;
use crate::errors;
use crate::values::result_shape::Types;

/// The size of text and blobs at which a batch is complete, regardless of the number of its rows.
const MAX_BATCH_BYTES: usize = 64 << 20;

/// The messages behind rows that may still be converted to Arrow.
pub(crate) struct RetainedFrames {
    frames: VecDeque<(RowsFrame, usize)>,
    types: Types,
}

impl RetainedFrames {
    /// Creates an empty list for a result with this conversion of values.
    pub(crate) const fn new(types: Types) -> Self {
        let frames = VecDeque::new();
        Self { frames, types }
    }

    /// Retains a message that had `rows` rows.
    pub(crate) fn keep(&mut self, frame: &RowsFrame, rows: usize) {
        self.frames.push_back((frame.clone(), rows));
    }

    /// Drops all messages except those behind the last `rows` rows.
    pub(crate) fn only(&mut self, rows: usize) {
        let mut more = self.rows().saturating_sub(rows);
        while let Some((_, count)) = self.frames.front()
            && *count <= more
        {
            more -= count;
            self.frames.pop_front();
        }
    }

    fn rows(&self) -> usize {
        self.frames.iter().map(|(_, rows)| rows).sum()
    }
}

/// The options of a conversion to Arrow.
pub(crate) struct ArrowOptions {
    pub(crate) batch_rows: usize,
    pub(crate) types: Vec<(String, RequestedType)>,
    /// True for one table with all rows, whose column types follow from all values.
    pub(crate) whole: bool,
}

impl ArrowOptions {
    /// Checks the options from Python.
    pub(crate) fn of(
        py: Python<'_>,
        batch_rows: usize,
        types: Vec<(String, String)>,
        whole: bool,
    ) -> PyResult<Self> {
        if batch_rows == 0 {
            return Err(errors::programming(py, "batch_rows must be at least 1"));
        }
        let types = types.into_iter().map(|(name, word)| {
            let want = RequestedType::of(&word).ok_or_else(|| {
                let words = "int64, float64, utf8, binary, bool, timestamp or date32";
                let text = format!("column {name:?}: the type must be {words}, got {word:?}");
                errors::programming(py, text)
            })?;
            Ok((name, want))
        });
        Ok(Self {
            batch_rows,
            types: types.collect::<PyResult<_>>()?,
            whole,
        })
    }
}

/// The columns of a batch while its rows arrive.
struct PartialBatch {
    columns: Vec<ColumnBuilder>,
    rows: usize,
    /// The number of its first row in the result.
    first: usize,
}

/// Builds the record batches of one result.
pub(crate) struct BatchBuilder {
    options: ArrowOptions,
    types: Types,
    names: Vec<String>,
    wants: Vec<Option<RequestedType>>,
    decided: Option<(SchemaRef, Vec<ColumnType>)>,
    partial: PartialBatch,
    full: VecDeque<PartialBatch>,
    skip: usize,
    /// The number of rows that have arrived, including skipped ones.
    seen: usize,
    failed: Option<(usize, CellError)>,
    /// True after an error was returned; no batch follows it.
    over: bool,
}

impl BatchBuilder {
    /// Starts with the retained messages; of their rows the last `left` are used.
    pub(crate) fn of(
        py: Python<'_>,
        names: Vec<String>,
        options: ArrowOptions,
        kept: &RetainedFrames,
        left: usize,
    ) -> PyResult<Self> {
        for (name, _) in &options.types {
            if !names.contains(name) {
                let text = format!("types names column {name:?}, which the result has not");
                return Err(errors::programming(py, text));
            }
        }

        let want = |name: &String| {
            let found = options.types.iter().find(|(own, _)| own == name);
            found.map(|(_, want)| *want)
        };
        let wants = names.iter().map(want).collect();
        let partial = PartialBatch::new(names.len(), 0);
        let mut made = Self {
            options,
            types: kept.types,
            names,
            wants,
            decided: None,
            partial,
            full: VecDeque::new(),
            skip: kept.rows().saturating_sub(left),
            seen: 0,
            failed: None,
            over: false,
        };

        for (frame, _) in &kept.frames {
            // The message was decoded before, so no error is possible.
            let _ = made.take(frame);
        }
        Ok(made)
    }

    /// The number of rows that have arrived.
    pub(crate) const fn seen(&self) -> usize {
        self.seen
    }

    /// Sets the number of rows that have arrived before.
    pub(crate) const fn begin_at(&mut self, seen: usize) {
        self.seen = seen;
    }

    /// Appends the rows of a message.
    pub(crate) fn take(&mut self, frame: &RowsFrame) -> Result<(), DecodeError> {
        let mut cursor = frame.rows();
        while let Some(row) = cursor.next_row()? {
            self.seen += 1;
            if self.skip > 0 {
                self.skip -= 1;
                continue;
            }
            if self.failed.is_some() || self.over {
                return Ok(());
            }

            let cells = self.partial.columns.iter_mut().zip(&self.wants).enumerate();
            for ((at, (cells, want)), value) in cells.zip(row) {
                if let Err(cell_error) = cells.push(value?, self.types, *want) {
                    self.failed = Some((at, self.partial.cell_error(cell_error)));
                    break;
                }
            }

            self.partial.rows += 1;
            if self.partial.rows >= self.options.batch_rows || self.partial.is_heavy() {
                self.finish_batch();
            }
        }
        Ok(())
    }

    /// Returns true if a complete batch or an error is available.
    pub(crate) fn is_ready(&self) -> bool {
        self.failed.is_some() || !self.options.whole && !self.full.is_empty()
    }

    /// Returns the next batch. After the last message it returns the remaining rows, or the whole
    /// table.
    pub(crate) fn next(&mut self, py: Python<'_>, done: bool) -> PyResult<Option<ArrowTable>> {
        if self.over || self.options.whole && !done && self.failed.is_none() {
            return Ok(None);
        }
        let exhausted = self.full.is_empty() || self.options.whole;
        if exhausted && let Some((at, cell_error)) = self.failed.take() {
            self.over = true;
            return Err(self.data_error(py, at, &cell_error));
        }

        if done && self.partial.rows > 0 {
            self.finish_batch();
        }
        if self.full.is_empty() && !(done && self.decided.is_none()) {
            return Ok(None);
        }

        let (schema, kinds) = self.decide();
        let count = if self.options.whole {
            self.full.len()
        } else {
            1
        };

        let mut batches = Vec::new();
        for partial in self.full.drain(..count.min(self.full.len())) {
            let made = partial.into_batch(&schema, &kinds);
            let batch = made.map_err(|(at, cell_error)| {
                self.over = true;
                let name = self.names.get(at).map_or("", String::as_str);
                data_error(py, name, &cell_error)
            })?;
            batches.push(batch);
        }
        Ok(Some(ArrowTable::new(schema, batches)))
    }

    fn finish_batch(&mut self) {
        let first = self.partial.first + self.partial.rows;
        let next = PartialBatch::new(self.names.len(), first);
        self.full
            .push_back(std::mem::replace(&mut self.partial, next));
    }

    /// Determines the schema: from the first batch of a stream, or from all rows of a whole table.
    fn decide(&mut self) -> (SchemaRef, Vec<ColumnType>) {
        if let Some(decided) = &self.decided {
            return decided.clone();
        }

        let count = if self.options.whole {
            self.full.len()
        } else {
            1
        };
        let kinds: Vec<_> = (0..self.names.len())
            .map(|at| {
                let batches = self.full.iter().take(count);
                let mut cells = batches.filter_map(|partial| partial.columns.get(at));
                match self.wants[at] {
                    Some(want) => {
                        let told = cells.clone().find(|cells| cells.kind() != ColumnType::Null);
                        told.map_or_else(
                            || ColumnBuilder::new().wanted(want),
                            |cells| cells.wanted(want),
                        )
                    }
                    None => cells
                        .try_fold(ColumnType::Null, |kind, cells| kind.with(cells.kind()))
                        // The batch with the value that does not fit reports the error.
                        .unwrap_or_else(|| self.full[0].columns[at].kind()),
                }
            })
            .collect();

        let fields = self.names.iter().zip(&kinds);
        let fields: Vec<_> = fields
            .map(|(name, kind)| Field::new(name, kind.data_type(), true))
            .collect();
        let decided = (Arc::new(Schema::new(fields)), kinds);
        self.decided = Some(decided.clone());
        decided
    }

    fn data_error(&self, py: Python<'_>, at: usize, cell_error: &CellError) -> PyErr {
        let name = self.names.get(at).map_or("", String::as_str);
        data_error(py, name, cell_error)
    }
}

impl PartialBatch {
    fn new(columns: usize, first: usize) -> Self {
        Self {
            columns: (0..columns).map(|_| ColumnBuilder::new()).collect(),
            rows: 0,
            first,
        }
    }

    fn is_heavy(&self) -> bool {
        self.columns
            .iter()
            .map(ColumnBuilder::data_len)
            .sum::<usize>()
            >= MAX_BATCH_BYTES
    }

    fn cell_error(&self, cell_error: CellError) -> CellError {
        CellError {
            at: self.first + cell_error.at,
            text: cell_error.text,
        }
    }

    fn into_batch(
        self,
        schema: &SchemaRef,
        kinds: &[ColumnType],
    ) -> Result<RecordBatch, (usize, CellError)> {
        let (first, rows) = (self.first, self.rows);
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(kinds.len());
        for (at, (cells, kind)) in self.columns.into_iter().zip(kinds).enumerate() {
            let array = cells.into_array(*kind).map_err(|cell_error| {
                let cell_error = CellError {
                    at: first + cell_error.at,
                    text: cell_error.text,
                };
                (at, cell_error)
            })?;
            arrays.push(array);
        }

        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let made = RecordBatch::try_new_with_options(Arc::clone(schema), arrays, &options);
        made.map_err(|error| {
            let text = error.to_string();
            (0, CellError { at: first, text })
        })
    }
}

fn data_error(py: Python<'_>, column: &str, cell_error: &CellError) -> PyErr {
    let text = format!(
        "column {column:?}, row {}: {}",
        cell_error.at, cell_error.text
    );
    errors::ExceptionBuilder::new(py, "DataError", text)
        .with("index", cell_error.at)
        .error()
}
