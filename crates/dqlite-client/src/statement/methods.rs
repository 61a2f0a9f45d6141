//! The methods that run one statement. Connections, transactions, pools and `GenericClient` get
//! them from this table, in both [modes](crate::mode).

/// Defines all methods. `statement_methods!(pub, &mut)` is for a type with the private methods
/// `plan` and `run`: the arguments are the visibility and what precedes `self`.
/// `statement_methods!(trait)` only declares them.
///
/// A row has the name of a method, its return type, and the conversion of the statement's result.
macro_rules! statement_methods {
    ($($arguments:tt)*) => {
        $crate::statement::methods::from_rows! { ($($arguments)*)
            /// Runs one statement and returns the number of changed rows. Result rows are
            /// discarded.
            ///
            /// A wrong number of parameters, or more than one statement, is an error of kind Usage;
            /// nothing is sent. After an error, [`Error::outcome`](crate::Error::outcome) tells
            /// whether the statement may have taken effect.
            fn execute -> $crate::ExecResult = |result| Ok(result.done);

            /// Runs one statement and returns its rows.
            fn query -> Vec<$crate::Row> = |result| Ok(result.rows);

            /// Runs one statement and returns its first row, or `None`.
            fn query_opt -> Option<$crate::Row> = |result| Ok(result.first_row());

            /// Runs one statement and returns its first row. Without a row it returns an error of
            /// kind `NoRows`.
            fn query_one -> $crate::Row = |result| result.only_row();

            /// Runs one statement and returns its rows as values of a type.
            fn query_as<T: $crate::FromRow> -> Vec<T> =
                |result| result.rows.iter().map(T::from_row).collect();

            /// Runs one statement and returns its first row as a value of a type. Without a row it
            /// returns an error of kind `NoRows`.
            fn query_one_as<T: $crate::FromRow> -> T = |result| T::from_row(&result.only_row()?);

            /// Runs one statement and returns its first row as a value of a type, or `None`.
            fn query_opt_as<T: $crate::FromRow> -> Option<T> =
                |result| result.rows.first().map(T::from_row).transpose();

            /// Runs one statement and returns the first column of its first row. Without a row it
            /// returns an error of kind `NoRows`.
            fn query_scalar<T: $crate::FromValue> -> T = |result| result.only_row()?.get(0);
        }
    };
}

/// Expands the table. The caller has imported `Params`, `Result`, `complete` and `output`.
macro_rules! from_rows {
    ($arguments:tt $(
        $(#[$doc:meta])* fn $name:ident $(<T: $bound:path>)? -> $value:ty =
            |$result:ident| $convert:expr;
    )*) => {$(
        $crate::statement::methods::from_row! {
            $arguments $(#[$doc])* $name($($bound)?) $value, $result => $convert
        }
    )*};
}

/// Expands one row.
macro_rules! from_row {
    ((trait) $(#[$doc:meta])* $name:ident($($bound:path)?) $value:ty, $($unused:tt)*) => {
        $(#[$doc])*
        fn $name$(<T: $bound>)?(&mut self, sql: &str, params: impl Params) -> output!($value);
    };
    (
        ($visibility:vis, $($borrow:tt)*)
        $(#[$doc:meta])* $name:ident($($bound:path)?) $value:ty, $result:ident => $convert:expr
    ) => {
        $(#[$doc])*
        $visibility fn $name$(<T: $bound>)?(
            $($borrow)* self,
            sql: &str,
            params: impl Params,
        ) -> output!($value) {
            // The parameters are encoded here, so they need not be `Send`.
            let plan = self.plan(sql, params);
            complete(async move {
                let $result = self.run(plan?).await?;
                $convert
            })
        }
    };
}

pub(crate) use {from_row, from_rows, statement_methods};
