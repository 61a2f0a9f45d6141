//! Statement parameters, by position or by name.

use dqlite_proto::internal::name_index::NameIndex;
use dqlite_proto::sql::Parameters;

use crate::error::{Error, Result};
use crate::types::value::ToParam;

/// The parameters of a call. Positional: `()`, tuples, arrays, slices and vectors. Named:
/// [`named_params!`](crate::named_params).
pub trait Params {
    /// Appends the values in the order that the server expects. Returns an error of kind Usage if
    /// their number or names are wrong, and one of kind Convert if a value cannot be sent.
    fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()>;
}

/// Encoded parameters. They are `Send` even if the values are not.
#[derive(Clone)]
pub(crate) struct EncodedParams(pub(crate) dqlite_proto::Params);

impl EncodedParams {
    /// Encodes the parameters of a statement.
    pub(crate) fn of(sql: &str, params: impl Params) -> Result<Self> {
        let statement = crate::statement::parse::only_statement(sql)?;
        let mut values = dqlite_proto::Params::new();
        params.write(&statement.parameters, &mut values)?;
        Ok(Self(values))
    }
}

impl Params for EncodedParams {
    fn write(self, _: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
        *out = self.0;
        Ok(())
    }
}

/// Positional parameters of different types.
///
/// ```
/// # use dqlite_client::{params, Params};
/// let id = 7;
/// let all: &[&dyn dqlite_client::ToParam] = params![id, "name", None::<f64>];
/// assert_eq!(all.len(), 3);
/// ```
#[macro_export]
macro_rules! params {
    ($($value:expr),* $(,)?) => {
        &[$(&$value as &dyn $crate::ToParam),*] as &[&dyn $crate::ToParam]
    };
}

/// Named parameters. The prefix (`:`, `@` or `$`) is optional.
///
/// ```
/// # use dqlite_client::named_params;
/// let all = named_params! { ":id": 7, "name": "x" };
/// assert_eq!(all[1].0, "name");
/// ```
#[macro_export]
macro_rules! named_params {
    ($($name:literal : $value:expr),* $(,)?) => {
        &[$(($name, &$value as &dyn $crate::ToParam)),*] as &[(&str, &dyn $crate::ToParam)]
    };
}

/// Appends positional values. `$2` takes the second value, wherever it stands in the text.
fn by_position(
    values: &[&dyn ToParam],
    wanted: &Parameters<'_>,
    out: &mut dqlite_proto::Params,
) -> Result<()> {
    let wanted = wanted
        .positional_values()
        .map_err(|mixed| Error::usage(mixed.to_string()))?;
    let given = values.len();
    if u32::try_from(given) != Ok(wanted.count()) {
        let plural = if wanted.count() == 1 { "" } else { "s" };
        return Err(Error::usage(format!(
            "the statement takes {} parameter{plural}, {given} given",
            wanted.count()
        )));
    }

    for index in wanted.indexes() {
        let Some(value) = values.get(index) else {
            continue;
        };
        let pushed = value
            .to_param()
            .and_then(|value| Ok(out.push_any(value.as_ref())?));
        pushed.map_err(|error| {
            Error::new(error.kind(), format!("parameter {}: {error}", index + 1))
        })?;
    }
    Ok(())
}

impl<T: ToParam> Params for &[T] {
    fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
        let values: Vec<&dyn ToParam> = self.iter().map(|value| value as &dyn ToParam).collect();
        by_position(&values, wanted, out)
    }
}

impl<T: ToParam, const N: usize> Params for [T; N] {
    fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
        self.as_slice().write(wanted, out)
    }
}

impl<T: ToParam, const N: usize> Params for &[T; N] {
    fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
        self.as_slice().write(wanted, out)
    }
}

impl<T: ToParam> Params for &Vec<T> {
    fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
        self.as_slice().write(wanted, out)
    }
}

impl<T: ToParam> Params for Vec<T> {
    fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
        self.as_slice().write(wanted, out)
    }
}

impl Params for () {
    fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
        by_position(&[], wanted, out)
    }
}

impl Params for &[(&str, &dyn ToParam)] {
    fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
        if wanted.has_positional || wanted.names.len() as u64 != u64::from(wanted.count) {
            return Err(Error::usage("the statement has parameters without a name"));
        }

        let names = wanted.names.iter().map(|(name, _)| *name);
        let (by_name, by_bare_name) = (NameIndex::default(), NameIndex::default());
        for (key, _) in self {
            let found = by_name.first(names.clone(), key.as_bytes());
            let bare_names = names.clone().map(bare);
            if found.is_none() && by_bare_name.first(bare_names, key.as_bytes()).is_none() {
                return Err(Error::usage(format!(
                    "the statement has no parameter {key:?}"
                )));
            }
        }

        let by_key = NameIndex::default();
        let find = |key| by_key.first(self.iter().map(|(key, _)| key), key);
        for name in names {
            let shown = String::from_utf8_lossy(name);
            let first = [name, bare(name)].into_iter().filter_map(find).min();
            let Some((_, value)) = first.map(|at| self[at]) else {
                return Err(Error::usage(format!(
                    "no value given for the parameter {shown}"
                )));
            };
            let pushed = value
                .to_param()
                .and_then(|value| Ok(out.push_any(value.as_ref())?));
            let named =
                |error: Error| Error::new(error.kind(), format!("parameter {shown}: {error}"));
            pushed.map_err(named)?;
        }
        Ok(())
    }
}

/// The name of a parameter without its prefix.
fn bare(name: &[u8]) -> &[u8] {
    name.get(1..).unwrap_or_default()
}

macro_rules! tuples {
    ($($name:ident)*) => {
        impl<$($name: ToParam),*> Params for ($($name,)*) {
            fn write(self, wanted: &Parameters<'_>, out: &mut dqlite_proto::Params) -> Result<()> {
                #[expect(non_snake_case, reason = "one name for the type and its value")]
                let ($($name,)*) = &self;
                by_position(&[$($name as &dyn ToParam),*], wanted, out)
            }
        }
    };
}

tuples!(A);
tuples!(A B);
tuples!(A B C);
tuples!(A B C D);
tuples!(A B C D E);
tuples!(A B C D E F);
tuples!(A B C D E F G);
tuples!(A B C D E F G H);
tuples!(A B C D E F G H I);
tuples!(A B C D E F G H I J);
tuples!(A B C D E F G H I J K);
tuples!(A B C D E F G H I J K L);
tuples!(A B C D E F G H I J K L M);
tuples!(A B C D E F G H I J K L M N);
tuples!(A B C D E F G H I J K L M N O);
tuples!(A B C D E F G H I J K L M N O P);

#[cfg(test)]
mod tests {
    use dqlite_proto::sql;

    use super::*;
    use crate::error::ErrorKind;

    fn bind(text: &str, params: impl Params) -> Result<Vec<dqlite_proto::Value>> {
        let statement = sql::statements(text).next().unwrap();
        let mut out = dqlite_proto::Params::new();
        params.write(&statement.parameters, &mut out)?;
        Ok(out.as_ref().values().map(Into::into).collect())
    }

    #[test]
    fn each_of_very_many_names_gets_its_value() {
        let numbers: Vec<i64> = (0..100_000).collect();
        let keys: Vec<String> = numbers.iter().map(|number| format!("p{number}")).collect();
        let names = keys.join(", :");
        let values = numbers.iter().map(|number| number as &dyn ToParam);
        let given: Vec<_> = keys.iter().map(String::as_str).zip(values).rev().collect();

        let bound = bind(&format!("SELECT :{names}, :{names}"), given.as_slice()).unwrap();
        let expected = numbers.into_iter().map(dqlite_proto::Value::Integer);
        assert!(bound.into_iter().eq(expected));
    }

    #[test]
    fn wrong_parameter_count_is_rejected() {
        assert_eq!(bind("SELECT ?, ?", (1, "a")).unwrap().len(), 2);
        assert_eq!(bind("SELECT ?", vec![1]).unwrap().len(), 1);
        assert_eq!(bind("SELECT ?1, ?1", [1]).unwrap().len(), 1);
        let error = bind("SELECT ?, ?", params![1]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Usage);
        assert_eq!(
            error.to_string(),
            "the statement takes 2 parameters, 1 given"
        );
        assert!(bind("SELECT '?'", ()).unwrap().is_empty());
    }

    #[test]
    fn dollar_numbers_select_the_value() {
        let text = |value: &str| dqlite_proto::Value::Text(value.to_owned());
        let sql = "UPDATE account SET note = $2 WHERE owner = $1";
        let wanted = [text("new"), text("ada")];
        assert_eq!(bind(sql, ("ada", "new")).unwrap(), wanted);
        assert_eq!(bind(sql, params!["ada", "new"]).unwrap(), wanted);
        let values = &["ada", "new"];
        assert_eq!(bind(sql, values).unwrap(), wanted);
        let error = bind("SELECT $2, ?", (1, 2)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Usage);
    }

    #[test]
    fn invalid_values_name_the_parameter() {
        let error = bind("SELECT ?, ?", (1, f64::NAN)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Convert);
        assert!(error.to_string().starts_with("parameter 2: NaN"), "{error}");
        let error = bind("SELECT ?", [u64::MAX]).unwrap_err();
        assert!(error.to_string().contains("does not fit"), "{error}");
    }

    #[test]
    fn parameter_prefix_is_optional() {
        let bound = bind("SELECT :b, @a, :b", named_params! { "a": 1, ":b": 2 }).unwrap();
        assert_eq!(
            bound,
            [
                dqlite_proto::Value::Integer(2),
                dqlite_proto::Value::Integer(1)
            ]
        );
        let missing = bind("SELECT :a, :b", named_params! { "a": 1 }).unwrap_err();
        assert!(
            missing
                .to_string()
                .contains("no value given for the parameter :b")
        );
        let unknown = bind("SELECT :a", named_params! { "a": 1, "z": 2 }).unwrap_err();
        assert!(unknown.to_string().contains("no parameter \"z\""));
        assert!(bind("SELECT ?, :a", named_params! { "a": 1 }).is_err());
    }
}
