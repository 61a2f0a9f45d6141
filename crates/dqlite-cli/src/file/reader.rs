//! A database that can be queried: a file of this machine, or one in a cluster.

use rusqlite::types::ValueRef;

use crate::cli::failure::Result;

/// Receives the values of a row.
pub(crate) type OnRow<'f> = &'f mut dyn FnMut(&[ValueRef<'_>]) -> Result<()>;

/// Runs queries. The caller has begun a transaction, if the database can change.
pub(crate) trait Reader {
    /// Passes on each row of a query.
    fn each_row(&mut self, sql: &str, on_row: OnRow<'_>) -> Result<()>;

    /// The first `N` columns of all rows, as by [`text`].
    fn text_rows<const N: usize>(&mut self, sql: &str) -> Result<Vec<[String; N]>> {
        let mut rows = Vec::new();
        self.each_row(sql, &mut |row| {
            let value = |at| row.get(at).copied().map_or_default(text);
            rows.push(std::array::from_fn(value));
            Ok(())
        })?;
        Ok(rows)
    }

    /// The first column of all rows, as by [`text`].
    fn texts(&mut self, sql: &str) -> Result<Vec<String>> {
        Ok(self.text_rows::<1>(sql)?.into_flattened())
    }

    /// The only value of a query as an integer; 0 without a row or for NULL.
    fn integer(&mut self, sql: &str) -> Result<i64> {
        let mut number = 0;
        self.each_row(sql, &mut |row| {
            if let [ValueRef::Integer(value)] = row {
                number = *value;
            }
            Ok(())
        })?;
        Ok(number)
    }
}

/// A text with its invalid bytes replaced. Other values give an empty text.
pub(crate) fn text(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned(),
        _ => String::new(),
    }
}
