//! `#[derive(FromRow)]`, which reads a result row as a struct, and `#[derive(FromValue, ToParam)]`
//! for single values.
//!
//! Use it through the crate `dqlite` or `dqlite-client` with the feature `derive`. Their pages
//! have examples.

mod attributes;
mod expand;
mod value;

use proc_macro::TokenStream;
use syn::{DeriveInput, parse_macro_input};

/// Reads each field from the column with the same name.
///
/// | attribute of a field | effect |
/// |---|---|
/// | `#[dqlite(rename = "id")]` | reads the column `id` |
/// | `#[dqlite(default)]` | uses the default value if the column is missing |
/// | `#[dqlite(skip)]` | always uses the default value |
/// | `#[dqlite(flatten)]` | reads the field's type from the same row |
/// | `#[dqlite(try_from = "i64")]` | reads an `i64` and converts it with `TryFrom` |
///
/// | attribute of the struct | effect |
/// |---|---|
/// | `#[dqlite(rename_all = "camelCase")]` | converts field names to column names |
/// | `#[dqlite(crate = "dqlite_client")]` | sets the path of the client crate; the default is
/// `::dqlite` |
///
/// Cases are `camelCase`, `PascalCase`, `lowercase`, `UPPERCASE`, `SCREAMING_SNAKE_CASE` and
/// `kebab-case`. A tuple struct reads its fields by position.
#[proc_macro_derive(FromRow, attributes(dqlite))]
pub fn derive_from_row(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    expand::from_row(&input)
        .unwrap_or_else(syn::Error::into_compile_error)
        .into()
}

/// Sends a struct with one field as that field, and an enum without fields as the name of its
/// variant.
///
/// | attribute of the type | effect |
/// |---|---|
/// | `#[dqlite(rename_all = "snake_case")]` | converts the names of variants |
/// | `#[dqlite(integer)]` | stores an enum as its discriminant |
/// | `#[dqlite(crate = "dqlite_client")]` | the path of the client crate, by default `::dqlite` |
#[proc_macro_derive(ToParam, attributes(dqlite))]
pub fn derive_to_param(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    value::to_param(&input)
        .unwrap_or_else(syn::Error::into_compile_error)
        .into()
}

/// Reads what [`ToParam`](macro@ToParam) sends, with the same attributes.
#[proc_macro_derive(FromValue, attributes(dqlite))]
pub fn derive_from_value(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    value::from_value(&input)
        .unwrap_or_else(syn::Error::into_compile_error)
        .into()
}
