//! Checks the fields of a message that Python passes.

use std::fmt;

use dqlite_proto::{Role, Violation};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyInt, PyList, PyString, PyTuple};

use crate::errors;

/// The fields that were passed for one message, and the names that it knows.
pub(super) struct Fields<'a, 'py> {
    message: &'a str,
    given: &'a Bound<'py, PyDict>,
    known: Vec<&'static str>,
}

impl<'a, 'py> Fields<'a, 'py> {
    /// Starts with the passed fields.
    pub(super) const fn new(message: &'a str, given: &'a Bound<'py, PyDict>) -> Self {
        Self {
            message,
            given,
            known: Vec::new(),
        }
    }

    /// Returns true if a field was passed.
    pub(super) fn has(&self, field: &str) -> PyResult<bool> {
        self.given.contains(field)
    }

    /// Returns the value of a field, or its default.
    pub(super) fn take<F: Field>(
        &mut self,
        field: &'static str,
        default: Option<F>,
    ) -> PyResult<F> {
        self.known.push(field);
        match (self.given.get_item(field)?, default) {
            (Some(value), _) => F::read(&value, self.path(field)),
            (None, Some(default)) => Ok(default),
            (None, None) => Err(self.missing(field)),
        }
    }

    /// Marks a field as known that was not passed.
    pub(super) fn allow(&mut self, field: &'static str) {
        self.known.push(field);
    }

    /// Returns the items of a field that is a list or tuple.
    pub(super) fn list(&mut self, field: &'static str) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.known.push(field);
        let Some(value) = self.given.get_item(field)? else {
            return Err(self.missing(field));
        };
        items(&value, self.path(field))
    }

    fn missing(&self, field: &str) -> PyErr {
        let text = format!("{} needs the field {field}", self.message);
        errors::programming(self.given.py(), text)
    }

    /// Returns an error if there are unknown fields.
    pub(super) fn finish(&self) -> PyResult<()> {
        for field in self.given.keys() {
            let field: String = field.extract()?;
            if !self.known.contains(&field.as_str()) {
                let known = match self.known.as_slice() {
                    [] => "it has none".to_owned(),
                    known => format!("it has {}", known.join(", ")),
                };
                let text = format!("{} has no field {field}: {known}", self.message);
                return Err(errors::programming(self.given.py(), text));
            }
        }
        Ok(())
    }

    /// The error for a message that the protocol cannot carry.
    pub(super) fn refuse(&self, reason: &str) -> PyErr {
        errors::data(self.given.py(), format!("{}: {reason}", self.message))
    }

    /// The path of a field, for errors.
    pub(super) fn path(&self, field: &'static str) -> FieldPath<'a, 'py> {
        FieldPath {
            py: self.given.py(),
            message: self.message,
            field,
            index: None,
            column: None,
        }
    }
}

/// The path of a value within the fields, for errors.
#[derive(Clone, Copy)]
pub(super) struct FieldPath<'a, 'py> {
    py: Python<'py>,
    message: &'a str,
    field: &'static str,
    index: Option<usize>,
    column: Option<usize>,
}

impl FieldPath<'_, '_> {
    /// The path of an item of this list.
    pub(super) const fn at(self, index: usize) -> Self {
        if self.index.is_none() {
            return Self {
                index: Some(index),
                ..self
            };
        }
        Self {
            column: Some(index),
            ..self
        }
    }

    /// The error for a value of the wrong type.
    pub(super) fn wrong(self, needed: &str, value: &Bound<'_, PyAny>) -> PyErr {
        let kind = value
            .get_type()
            .name()
            .map_or_else(|_| "this".to_owned(), |name| name.to_string());
        errors::programming(self.py, format!("{self}: {needed} is needed, not {kind}"))
    }

    /// The error for a value that the protocol cannot carry.
    pub(super) fn refuse(self, reason: &str) -> PyErr {
        errors::data(self.py, format!("{self}: {reason}"))
    }
}

impl fmt::Display for FieldPath<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, field {}", self.message, self.field)?;
        for index in [self.index, self.column].into_iter().flatten() {
            write!(f, "[{index}]")?;
        }
        Ok(())
    }
}

/// Returns the items of a list or tuple.
pub(super) fn items<'py>(
    value: &Bound<'py, PyAny>,
    path: FieldPath<'_, 'py>,
) -> PyResult<Vec<Bound<'py, PyAny>>> {
    if let Ok(list) = value.cast::<PyList>() {
        return Ok(list.iter().collect());
    }
    match value.cast::<PyTuple>() {
        Ok(tuple) => Ok(tuple.iter().collect()),
        Err(_) => Err(path.wrong("a list or tuple", value)),
    }
}

/// A type that a field can have.
pub(super) trait Field: Sized {
    /// Converts the value from Python.
    fn read<'py>(value: &Bound<'py, PyAny>, path: FieldPath<'_, 'py>) -> PyResult<Self>;
}

macro_rules! numbers {
    ($($type:ty)*) => {$(
        impl Field for $type {
            fn read<'py>(value: &Bound<'py, PyAny>, path: FieldPath<'_, 'py>) -> PyResult<Self> {
                let Ok(number) = value.cast::<PyInt>() else {
                    return Err(path.wrong("an int", value));
                };
                number.extract().map_err(|_| {
                    let (min, max) = (Self::MIN, Self::MAX);
                    path.refuse(&format!("{number} is not between {min} and {max}"))
                })
            }
        }
    )*};
}

numbers! { u32 u64 i64 }

impl Field for bool {
    fn read<'py>(value: &Bound<'py, PyAny>, path: FieldPath<'_, 'py>) -> PyResult<Self> {
        value.extract().map_err(|_| path.wrong("a bool", value))
    }
}

impl Field for String {
    fn read<'py>(value: &Bound<'py, PyAny>, path: FieldPath<'_, 'py>) -> PyResult<Self> {
        let Ok(text) = value.cast::<PyString>() else {
            return Err(path.wrong("a str", value));
        };
        match text.to_str() {
            Ok(text) if text.contains('\0') => Err(path.refuse(&Violation::Nul.to_string())),
            Ok(text) => Ok(text.to_owned()),
            Err(_) => Err(path.refuse(&Violation::NotUtf8.to_string())),
        }
    }
}

impl Field for Role {
    fn read<'py>(value: &Bound<'py, PyAny>, path: FieldPath<'_, 'py>) -> PyResult<Self> {
        let name = String::read(value, path)?;
        let roles = [Self::Voter, Self::StandBy, Self::Spare];
        let found = roles.into_iter().find(|role| role.name() == name);
        found.ok_or_else(|| {
            let names = roles.map(Self::name).join(", ");
            path.refuse(&format!("{name:?} is none of {names}"))
        })
    }
}

impl<F: Field> Field for Option<F> {
    fn read<'py>(value: &Bound<'py, PyAny>, path: FieldPath<'_, 'py>) -> PyResult<Self> {
        if value.is_none() {
            return Ok(None);
        }
        F::read(value, path).map(Some)
    }
}
