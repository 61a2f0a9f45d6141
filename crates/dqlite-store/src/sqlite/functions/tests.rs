//! The results of the built-in functions, and their limits.

use rusqlite::Connection;

use super::add_functions;

/// The value of an expression as an SQL literal, or its error.
fn evaluated(expression: &str) -> String {
    let sqlite = Connection::open_in_memory().unwrap();
    add_functions(&sqlite).unwrap();
    let sql = format!("SELECT quote(({expression}))");
    let value = sqlite.query_row(&sql, [], |row| row.get(0));
    value.unwrap_or_else(|error| error.to_string())
}

fn check(cases: &[(&str, &str)]) {
    for (expression, expected) in cases {
        assert_eq!(evaluated(expression), *expected, "{expression}");
    }
}

#[test]
fn regular_expressions_match_and_replace() {
    check(&[
        ("'Ärger' REGEXP '(?i)^ä\\w+$'", "1"),
        ("12 REGEXP '^1.$'", "1"),
        ("x'ff61' REGEXP 'a'", "1"),
        ("NULL REGEXP 'a'", "NULL"),
        ("printf('%.5000c!', 'a') REGEXP '^(a+)+$'", "0"),
        ("regexp_substr('a12b', '\\d+')", "'12'"),
        ("regexp_substr('ab', '\\d+')", "NULL"),
        ("regexp_replace('abab', 'a', 'x')", "'xbab'"),
        ("regexp_replace('äb', '', '-', 'g')", "'-ä-b-'"),
        (
            r"regexp_replace('ab', '(a)(b)', '\2\1\&\3\\\ä')",
            r"'baab\\ä'",
        ),
        (
            "SELECT group_concat(regexp_like('A', 'a', column1)) FROM (VALUES ('i'), (''))",
            "'1,0'",
        ),
    ]);
}

#[test]
fn scalar_functions_give_known_results() {
    check(&[
        ("md5('abc')", "'900150983cd24fb0d6963f7d28e17f72'"),
        ("substr(sha1(x'616263'), 1, 8)", "'a9993e36'"),
        ("substr(sha224('abc'), 1, 8)", "'23097d22'"),
        ("substr(sha256(''), 1, 8)", "'e3b0c442'"),
        ("substr(sha384('abc'), 1, 8)", "'cb00753f'"),
        ("substr(sha512('abc'), 1, 8)", "'ddaf35a1'"),
        ("lpad('ä', 4, 'öx') || rpad('abc', 2, '-')", "'öxöäab'"),
        ("rpad('a', 9223372036854775807, '')", "'a'"),
        ("repeat('ab', 2.0) || repeat('c', -1)", "'abab'"),
        ("reverse('äb')", "'bä'"),
        ("dqlite_fold_case('aüßσςıᾳᾼ%')", "'AÜßΣΣıᾳᾳ%'"),
        ("bitxor(6, '3')", "5"),
        ("round(cot(1), 3)", "0.642"),
        ("rand() BETWEEN 0 AND 1", "1"),
        ("uuid() LIKE '________-____-4___-____-____________'", "1"),
        ("substr(uuid7(), 15, 1) || substr(uuidv4(), 13, 1)", "'74'"),
        ("uuidv7() < uuidv7()", "1"),
    ]);
}

#[test]
fn aggregates_skip_null_and_stay_accurate_far_from_zero() {
    let of = |call: &str, rows: &str| evaluated(&format!("SELECT {call} FROM (VALUES {rows})"));
    let far = "(NULL), (1e12 + 1), (1e12 + 3), (1e12 + 5)";
    assert_eq!(of("var_samp(column1)", far), "4.0");
    assert_eq!(of("stddev(column1)", far), "2.0");
    assert_eq!(of("stddev_pop(column1)", "(1), (7)"), "3.0");
    assert_eq!(of("var_samp(column1)", "(1)"), "NULL");
    assert_eq!(of("var_pop(column1)", "(NULL)"), "NULL");
    let bits = "bit_and(column1) || bit_or(column1) || bit_xor(column1) || any_value(column1)";
    assert_eq!(of(bits, "(6), (3), (NULL)"), "'2753'");
}

#[test]
fn aggregates_forget_rows_that_have_left_a_window() {
    let of = |function: &str, rows: &str| {
        let call = format!("{function}(column1) OVER (ROWS 1 PRECEDING)");
        let values = format!("SELECT quote({call}) AS v FROM (VALUES {rows})");
        evaluated(&format!("SELECT group_concat(v) FROM ({values})"))
    };
    let outlier = of("var_pop", "(1e100 / 3), (1), (4), (4), (NULL), (NULL)");
    assert!(outlier.ends_with(",2.25,0.0,0.0,NULL'"), "{outlier}");
    let rows = "(6), (3), (-1), (NULL), (NULL)";
    assert_eq!(of("bit_and", rows), "'6,2,3,-1,NULL'");
    assert_eq!(of("bit_or", rows), "'6,7,-1,-1,NULL'");
    assert_eq!(of("bit_xor", rows), "'6,5,-4,-1,NULL'");
    assert_eq!(of("any_value", rows), "'6,3,-1,-1,NULL'");
}

#[test]
fn bad_and_excessive_arguments_are_errors() {
    for (expression, expected) in [
        ("'a' REGEXP '(?=a)'", "look-around"),
        ("'a' REGEXP '(a{1000}){1000}'", "too large"),
        ("'a' REGEXP repeat('(a)', 101)", "too large"),
        ("zeroblob(2000000) REGEXP '[ab]{1000}'", "bytes at most"),
        ("regexp_like('a', 'a', 'q')", "unknown flag 'q'"),
        ("repeat('ab', 9223372036854775807)", "too big"),
        ("lpad('a', 1 << 40, 'b')", "too big"),
        ("SELECT variance(1e999)", "at most 1e130"),
        (
            "bitxor(1.5, 1)",
            "argument 1 of a function is not an integer",
        ),
    ] {
        let error = evaluated(expression);
        assert!(error.contains(expected), "{expression}: {error}");
    }
}
