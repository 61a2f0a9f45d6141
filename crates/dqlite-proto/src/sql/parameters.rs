//! The parameters of a statement, and the values that they take.

use std::collections::BTreeSet;
use std::str;

use crate::internal::name_index::MAX_SCANNED_NAMES;
use crate::params::PARAMS_MAX;

/// The parameters of a statement, numbered as SQLite does.
///
/// `?` takes the next number, `?5` takes 5, a name takes the next number when it is new and its old
/// one when it is not. `:a`, `@a` and `$a` are three different names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parameters<'a> {
    /// The highest number: the number of values that SQLite expects.
    pub count: u32,
    /// Names with their numbers, in the order of their first appearance; `?5` is no name.
    pub names: Vec<(&'a [u8], u32)>,
    /// True if one of them has neither a name nor a number of its own: a `?`, or a `?1` whose
    /// number SQLite has already given to `$2`.
    pub has_positional: bool,
}

impl<'a> Parameters<'a> {
    /// Adds the next parameter of the text. `later` has the names that are too many to compare.
    pub(super) fn add(&mut self, text: &'a [u8], later: &mut BTreeSet<&'a [u8]>) {
        let next = self.count.saturating_add(1);
        match text {
            b"?" => {
                self.has_positional = true;
                self.count = next;
            }
            [b'?', digits @ ..] => {
                let number = number(digits).unwrap_or(u32::MAX);
                let given = self.name_of(number).and_then(ordinal);
                self.has_positional |= given.is_some_and(|ordinal| ordinal != number);
                self.count = self.count.max(number);
            }
            // The statement is refused for its count, so further names would only take memory.
            _ if self.names.len() > PARAMS_MAX => {}
            name => {
                let mut early = self.names.iter().take(MAX_SCANNED_NAMES);
                let is_new = !early.any(|(known, _)| *known == name)
                    && (self.names.len() < MAX_SCANNED_NAMES || later.insert(name));
                if is_new {
                    self.names.push((name, next));
                    self.count = next;
                }
            }
        }
    }

    /// The name of the parameter with this number, if it has one.
    pub fn name_of(&self, number: u32) -> Option<&'a [u8]> {
        // Each new name takes a higher number than all before it.
        let found = self.names.binary_search_by_key(&number, |(_, own)| *own);
        self.names.get(found.ok()?).map(|(name, _)| *name)
    }

    /// Returns which positional value each parameter takes.
    ///
    /// `$2` takes the second value, wherever it stands, as in PostgreSQL. To SQLite it is a name,
    /// so its own number for it may be another one. All other parameters take the value of their
    /// number. An error if that is ambiguous: `$2` beside `?` or `:a`, unless the numbers agree.
    ///
    /// ```
    /// use dqlite_proto::sql;
    ///
    /// let text = "UPDATE account SET note = $2 WHERE owner = $1";
    /// let statement = sql::statements(text).next().expect("one statement");
    /// let values = statement.parameters.positional_values()?;
    /// assert_eq!(values.count(), 2);
    /// assert_eq!(values.indexes().collect::<Vec<_>>(), [1, 0]);
    /// # Ok::<(), sql::MixedParameters>(())
    /// ```
    pub fn positional_values(&self) -> Result<PositionalValues, MixedParameters> {
        let agrees = |(name, number): &(&[u8], u32)| ordinal(name).is_none_or(|n| n == *number);
        if self.names.iter().all(agrees) {
            return Ok(PositionalValues {
                count: self.count,
                numbers: Vec::new(),
            });
        }
        let numbers: Option<Vec<u32>> = self.names.iter().map(|(name, _)| ordinal(name)).collect();
        let is_all = |numbers: &Vec<u32>| u32::try_from(numbers.len()) == Ok(self.count);
        let numbers = numbers
            .filter(|numbers| !self.has_positional && is_all(numbers))
            .ok_or(MixedParameters)?;
        Ok(PositionalValues {
            count: numbers.iter().copied().max().unwrap_or_default(),
            numbers,
        })
    }
}

/// The positional values of a statement: how many there are, and where each one goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PositionalValues {
    count: u32,
    /// The number of the value for each parameter; empty if each takes the value of its own number.
    numbers: Vec<u32>,
}

impl PositionalValues {
    /// The number of values that have to be given. Compare it before you use
    /// [`indexes`](Self::indexes): a text can ask for billions.
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// The index of the value that each parameter takes, in the order in which SQLite expects
    /// them. All are below [`count`](Self::count).
    pub fn indexes(&self) -> impl Iterator<Item = usize> {
        let in_order = if self.numbers.is_empty() {
            0..self.count
        } else {
            0..0
        };
        let numbered = self.numbers.iter().map(|number| number.saturating_sub(1));
        in_order
            .chain(numbered)
            .map(|index| usize::try_from(index).unwrap_or(usize::MAX))
    }
}

/// The statement has parameters such as `$2` beside others, and their numbers contradict each
/// other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the statement mixes numbered parameters such as $1 with others: number all of them")]
pub struct MixedParameters;

/// Returns the number of a parameter that is written `$1` or `$1::text`, as in PostgreSQL.
///
/// To SQLite, `::text` belongs to the name and converts nothing.
pub fn ordinal(name: &[u8]) -> Option<u32> {
    let digits = name.strip_prefix(b"$")?;
    let cast = digits.windows(2).position(|pair| pair == b"::");
    let digits = digits.get(..cast.unwrap_or(digits.len()))?;
    number(digits).filter(|number| *number > 0)
}

/// The number that digits stand for; the largest one if they stand for more.
fn number(digits: &[u8]) -> Option<u32> {
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let number = is_number.then(|| str::from_utf8(digits).ok()?.parse().ok());
    number.map(|number| number.unwrap_or(u32::MAX))
}
