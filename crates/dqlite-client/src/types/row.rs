//! Result rows.

use std::fmt;
use std::sync::Arc;

use dqlite_proto::{Columns, DecodeError, RowsFrame, ValueRef};

use crate::error::{Error, Result};
use crate::types::value::{self, ColumnType, FromValue};

/// Rows share memory blocks of about this size, so that a row needs no allocation of its own.
const PAGE_BYTES: usize = 32 << 10;

/// A row of a result. It stays valid after the connection is closed.
///
/// Neighbouring rows share memory. A stored row keeps up to 32 KiB alive, or one message, which is
/// 64 KiB with our nodes. Copy the values out of rows that you store for long.
#[derive(Clone)]
pub struct Row {
    page: Arc<Page>,
    /// The index of its first cell in the page.
    first: u32,
}

/// Consecutive rows in one memory block.
#[derive(Debug)]
struct Page {
    columns: Arc<Columns>,
    /// The cells of all rows.
    cells: Vec<Cell>,
    /// The rows in wire format. Values are decoded on access.
    bytes: Vec<u8>,
}

/// The position of a value in the page, in words, and its type in the lowest 4 bits.
#[derive(Clone, Copy, Debug)]
struct Cell(u32);

/// Collects the rows of a result.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    rows: Vec<Row>,
    /// The page that further rows are added to.
    open: Option<Page>,
    seen: u64,
}

impl Pages {
    /// Adds all rows of a frame.
    pub(crate) fn read(&mut self, frame: &RowsFrame) -> Result<(), DecodeError> {
        let bytes = frame.raw_rows();
        let same = |page: &Page| Arc::ptr_eq(&page.columns, frame.columns());
        let mut page = match self.open.take() {
            Some(page) if same(&page) && page.bytes.len() + bytes.len() <= PAGE_BYTES => page,
            full => {
                self.close(full);
                Page::new(frame, bytes.len())
            }
        };

        let mut cursor = frame.rows();
        // Rows before this position are in earlier pages.
        let mut start = 0;
        while let Some(mut row) = cursor.next_row()? {
            loop {
                let at = page.bytes.len() + row.position() - start;
                let tag = row.tag();
                let Some(value) = row.next() else { break };
                value?;
                let cell = Cell::new(tag, at).ok_or(DecodeError {
                    what: "a row of more than 2 GiB",
                    at,
                })?;
                page.cells.push(cell);
            }
            self.seen += 1;

            let end = cursor.position();
            if end - start >= PAGE_BYTES && end < bytes.len() {
                page.bytes.extend_from_slice(&bytes[start..end]);
                let next = Page::new(frame, bytes.len() - end);
                self.close(Some(std::mem::replace(&mut page, next)));
                start = end;
            }
        }

        page.bytes.extend_from_slice(&bytes[start..]);
        self.open = Some(page);
        Ok(())
    }

    /// The number of rows so far.
    pub(crate) const fn seen(&self) -> u64 {
        self.seen
    }

    /// Returns the rows that arrived since the last call.
    pub(crate) fn take(&mut self) -> Vec<Row> {
        let open = self.open.take();
        self.close(open);
        std::mem::take(&mut self.rows)
    }

    fn close(&mut self, page: Option<Page>) {
        let Some(mut page) = page else { return };
        page.cells.shrink_to_fit();
        page.bytes.shrink_to_fit();
        let (cells, width) = (page.cells.len(), page.columns.len().max(1));
        let page = Arc::new(page);
        // A page has fewer cells than bytes, so the number fits.
        let firsts = (0..u32::try_from(cells).unwrap_or(u32::MAX)).step_by(width);
        self.rows.extend(firsts.map(|first| Row {
            page: Arc::clone(&page),
            first,
        }));
    }
}

impl Row {
    /// The column names. They can be empty or repeated.
    pub fn columns(&self) -> &[String] {
        self.page.columns.names()
    }

    /// The number of columns.
    #[inline]
    pub fn len(&self) -> usize {
        self.page.columns.len()
    }

    /// Returns true if the row has no columns.
    pub fn is_empty(&self) -> bool {
        self.page.columns.is_empty()
    }

    /// Reads a column by index or by name. If a name is repeated, the first column counts.
    ///
    /// A missing column is an error of kind Usage, a wrong type one of kind Convert. NULL can only
    /// be read as an [`Option`].
    #[inline]
    pub fn get<T: FromValue>(&self, column: impl Column) -> Result<T> {
        let at = column.find(self)?;
        let value = self.value(at).ok_or_else(|| no_column(&at, self))?;
        T::from_value(value).ok_or_else(|| self.wrong_type(at, T::NAME))
    }

    #[cold]
    fn wrong_type(&self, at: usize, wanted: &str) -> Error {
        let value = self.value(at).unwrap_or(ValueRef::Null);
        let (name, what) = (
            self.page.columns.get(at).unwrap_or_default(),
            value::name(value),
        );
        let hint = if value == ValueRef::Null {
            "; read it as an Option"
        } else {
            ""
        };
        let text =
            format!("column {at} ({name:?}) holds {what} and cannot be read as {wanted}{hint}");
        Error::convert(text)
    }

    /// Returns true if the column exists.
    pub fn has(&self, column: impl Column) -> bool {
        column.exists_in(self)
    }

    /// The index of the last column with this name, which is the one that sqlx reads.
    #[doc(hidden)]
    pub fn last_position(&self, name: &str) -> Option<usize> {
        self.page.columns.last_position(name)
    }

    /// Returns the type of the value in a column. In SQLite each row can have another one.
    pub fn column_type(&self, column: impl Column) -> Result<ColumnType> {
        self.get_ref(column).map(ColumnType::of)
    }

    /// Returns the value of a column without conversion.
    #[inline]
    pub fn get_ref(&self, column: impl Column) -> Result<ValueRef<'_>> {
        let at = column.find(self)?;
        self.value(at).ok_or_else(|| no_column(&at, self))
    }

    #[expect(
        clippy::inline_always,
        reason = "a caller then decodes only its own type"
    )]
    #[inline(always)]
    fn value(&self, at: usize) -> Option<ValueRef<'_>> {
        if at >= self.len() {
            return None;
        }
        let (tag, start) = self.page.cells.get(self.first as usize + at)?.parts();
        ValueRef::at(tag, self.page.bytes.get(start..)?).ok()
    }

    fn values(&self) -> impl Iterator<Item = Option<ValueRef<'_>>> {
        (0..self.len()).map(|at| self.value(at))
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        self.page.columns == other.page.columns && self.values().eq(other.values())
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = self.values().flatten().map(value::Readable);
        f.debug_map()
            .entries(self.columns().iter().zip(values))
            .finish()
    }
}

impl Page {
    /// Allocates space for the rest of a frame, and for the next one if this is not the last.
    fn new(frame: &RowsFrame, rest: usize) -> Self {
        let full = if frame.is_done() { rest } else { PAGE_BYTES };
        Self {
            columns: Arc::clone(frame.columns()),
            cells: Vec::new(),
            bytes: Vec::with_capacity(full.min(PAGE_BYTES)),
        }
    }
}

impl Cell {
    const TAG_BITS: u32 = 4;

    /// `None` if the position does not fit.
    #[inline]
    fn new(tag: u8, at: usize) -> Option<Self> {
        let word = u32::try_from(at / size_of::<u64>()).ok()?;
        let place = word.checked_mul(1 << Self::TAG_BITS)?;
        Some(Self(place | u32::from(tag)))
    }

    /// The type and the position.
    #[inline]
    const fn parts(self) -> (u8, usize) {
        let at = (self.0 >> Self::TAG_BITS) as usize * size_of::<u64>();
        let tag = self.0 & ((1 << Self::TAG_BITS) - 1);
        (tag.to_le_bytes()[0], at)
    }
}

/// A column: an index from 0, or a name.
pub trait Column {
    /// The index of the column.
    fn find(self, row: &Row) -> Result<usize>;

    /// Returns true if the row has the column.
    #[doc(hidden)]
    fn exists_in(self, row: &Row) -> bool
    where
        Self: Sized,
    {
        self.find(row).is_ok()
    }
}

impl Column for usize {
    #[inline]
    fn find(self, row: &Row) -> Result<usize> {
        if self < row.len() {
            Ok(self)
        } else {
            Err(no_column(&self, row))
        }
    }
}

impl Column for &str {
    fn find(self, row: &Row) -> Result<usize> {
        row.page
            .columns
            .position(self)
            .ok_or_else(|| no_column(&self, row))
    }

    /// The error of `find` would list all columns.
    fn exists_in(self, row: &Row) -> bool {
        row.page.columns.position(self).is_some()
    }
}

#[cold]
fn no_column(column: &dyn fmt::Debug, row: &Row) -> Error {
    Error::usage(format!("no column {column:?} among {:?}", row.columns()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    fn read(frames: &[RowsFrame]) -> Vec<Row> {
        let mut pages = Pages::default();
        for frame in frames {
            pages.read(frame).unwrap();
        }
        let rows = pages.take();
        assert_eq!(pages.seen(), rows.len() as u64);
        assert!(pages.take().is_empty());
        rows
    }

    fn row() -> Row {
        let columns = Arc::new(Columns::new(&["id", "name", "id"]));
        let values = vec![ValueRef::Integer(7), ValueRef::Null, ValueRef::Text(b"x")];
        read(&[RowsFrame::build(columns, &[values], true)]).remove(0)
    }

    #[test]
    fn columns_are_read_by_index_or_name() {
        let row = row();
        assert_eq!(row.get::<i64>(0).unwrap(), 7);
        assert_eq!(
            row.get::<i64>("id").unwrap(),
            7,
            "of equal names, the first"
        );
        assert_eq!(row.get::<String>(2).unwrap(), "x");
        assert_eq!(row.get::<Option<String>>("name").unwrap(), None);
    }

    #[test]
    fn debug_output_is_readable() {
        let row = row();
        assert_eq!(format!("{row:?}"), r#"{"id": 7, "name": NULL, "id": "x"}"#);
        assert_eq!(row.column_type("id").unwrap(), ColumnType::Integer);
        assert_eq!(row.column_type(1).unwrap(), ColumnType::Null);
        assert_eq!(row.column_type(2).unwrap().to_string(), "TEXT");
    }

    #[test]
    fn column_errors_name_the_column() {
        let row = row();
        let error = row.get::<String>("name").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Convert);
        let text =
            "column 1 (\"name\") holds NULL and cannot be read as String; read it as an Option";
        assert_eq!(error.to_string(), text);
        assert_eq!(row.get::<i64>("none").unwrap_err().kind(), ErrorKind::Usage);
        assert_eq!(row.get::<i64>(3).unwrap_err().kind(), ErrorKind::Usage);
    }

    #[test]
    fn rows_span_pages_correctly() {
        let columns = Arc::new(Columns::new(&["id", "name", "bytes"]));
        let names: Vec<String> = (0..5000).map(|id| "n".repeat(id % 50)).collect();
        let long = vec![7; 2 * PAGE_BYTES];
        let values: Vec<_> = (0..)
            .zip(&names)
            .map(|(id, name)| {
                let blob = if id == 9 { &long[..] } else { &[] };
                vec![
                    ValueRef::Integer(id),
                    ValueRef::Text(name.as_bytes()),
                    ValueRef::Blob(blob),
                ]
            })
            .collect();
        let one = [RowsFrame::build(Arc::clone(&columns), &values, true)];
        let parts = values.chunks(70);
        let many = parts.map(|part| RowsFrame::build(Arc::clone(&columns), part, false));
        let [one, many] = [read(&one), read(&many.collect::<Vec<_>>())];
        assert_eq!(one, many);
        for rows in [&one, &many] {
            assert_eq!(rows.len(), values.len());
            for (row, values) in rows.iter().zip(&values) {
                let read: Vec<_> = row.values().flatten().collect();
                assert_eq!(read, *values);
                let page = &row.page;
                assert!(page.bytes.len() < PAGE_BYTES + long.len() + 200);
                assert!(page.bytes.capacity() < page.bytes.len() + 100);
            }
            assert!(!Arc::ptr_eq(&rows[0].page, &rows[4999].page));
            assert!(Arc::ptr_eq(&rows[80].page, &rows[81].page));
        }
        let rows = one;
        assert_eq!(rows[3], rows[3].clone());
        assert_ne!(rows[3], rows[4]);
    }
}
