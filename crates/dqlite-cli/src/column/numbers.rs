//! Numbers in text: with a decimal point or comma, and with separators between thousands. No I/O.

use std::borrow::Cow;
use std::net::Ipv4Addr;

use clap::ValueEnum;

/// Characters between thousands in every language.
const NEUTRAL: [char; 4] = [' ', '\u{a0}', '\u{202f}', '\''];
/// The number of digits that always come back from a float.
const SAFE_DIGITS: usize = 15;
/// Infinity as programs print it, in lower case.
const INFINITIES: [&str; 4] = ["inf", "infinity", "1e999", "9.0e+999"];

/// The sign before the decimals of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

/// A number that SQLite can store.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Number {
    Integer(i64),
    Real(f64),
}

/// How a number is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notation {
    Plain,
    /// With separators between thousands.
    Grouped,
    /// As names and codes are written, too: `12E4`, `+49`, `5.`, `Inf`.
    Doubtful,
}

/// The number that a text is; `None` if it is none, or if digits would be lost.
pub(crate) type Read = Option<(Number, Notation)>;

/// Reads a number with a decimal point, and with a decimal comma.
pub(crate) fn read_both(text: &str) -> (Read, Read) {
    match read(text, Decimal::Point) {
        whole @ Some((Number::Integer(_), Notation::Plain)) => (whole, whole),
        point => (point, read(text, Decimal::Comma)),
    }
}

/// Reads a number.
pub(crate) fn read(text: &str, decimal: Decimal) -> Read {
    match read_simple(text, decimal) {
        Some(number) => Some((number, Notation::Plain)),
        None => read_any(text, decimal),
    }
}

/// Removes the zeros in front of a number, for a column that cannot hold `007` as a name.
pub(crate) fn unpadded(text: &str) -> Cow<'_, str> {
    let text = text.trim();
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let sign = &text[..text.len() - unsigned.len()];

    let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    let zeros = unsigned.bytes().take_while(|byte| *byte == b'0').count();
    match zeros.min(digits.saturating_sub(1)) {
        0 => text.into(),
        padding => format!("{sign}{}", &unsigned[padding..]).into(),
    }
}

/// Reads the most frequent forms, such as `-12` and `0.25`, without building texts. The result of
/// [`read_any`] would be the same.
fn read_simple(text: &str, decimal: Decimal) -> Option<Number> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let whole_digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, rest) = unsigned.split_at(whole_digits);
    if whole.is_empty() || whole.len() > 1 && whole.starts_with('0') {
        return None;
    }
    if rest.is_empty() {
        return text.parse().ok().map(Number::Integer);
    }

    let fraction = rest.strip_prefix('.')?;
    let is_safe = whole.len() + fraction.len() <= SAFE_DIGITS;
    if decimal != Decimal::Point || fraction.is_empty() || !is_safe || !is_digits(fraction) {
        return None;
    }
    text.parse().ok().map(Number::Real)
}

fn read_any(text: &str, decimal: Decimal) -> Read {
    let (sign, group) = match decimal {
        Decimal::Point => ('.', ','),
        Decimal::Comma => (',', '.'),
    };
    let text = text.trim();
    let unsigned = text.strip_prefix(['-', '−', '+']).unwrap_or(text);
    let minus = if text.starts_with(['-', '−']) {
        "-"
    } else {
        ""
    };
    if INFINITIES
        .iter()
        .any(|word| unsigned.eq_ignore_ascii_case(word))
    {
        return Some((Number::Real(text.parse().ok()?), Notation::Doubtful));
    }

    // Most texts end here, before they are searched for signs.
    if unsigned.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return None;
    }
    let (mantissa, exponent) = split(unsigned, &['e', 'E']);
    let (whole, decimals) = split(mantissa, &[sign]);
    let (whole, is_grouped) = without_groups(whole, group)?;
    let fraction = decimals.unwrap_or_default();
    // Numbers such as 007 are names.
    if !is_digits(fraction) || whole.len() > 1 && whole.starts_with('0') {
        return None;
    }
    let number = if decimals.is_none() && exponent.is_none() {
        Number::Integer(format!("{minus}{whole}").parse().ok()?)
    } else {
        let plain = format!("{minus}{whole}.{fraction}e{}", exponent.unwrap_or("0"));
        let number = plain.parse().ok()?;
        has_digits(number, &(whole + fraction)).then_some(Number::Real(number))?
    };
    let has_bare_exponent = exponent.is_some_and(is_digits);
    let notation = match decimals {
        Some("") if exponent.is_none() => Notation::Doubtful,
        None if has_bare_exponent || text.starts_with('+') => Notation::Doubtful,
        _ if is_grouped => Notation::Grouped,
        _ => Notation::Plain,
    };
    Some((number, notation))
}

fn split<'t>(text: &'t str, at: &[char]) -> (&'t str, Option<&'t str>) {
    text.split_once(at)
        .map_or((text, None), |(first, rest)| (first, Some(rest)))
}

/// The digits before the decimals, and whether they had separators.
fn without_groups(whole: &str, group: char) -> Option<(String, bool)> {
    let Some(separator) = whole.chars().find(|char| !char.is_ascii_digit()) else {
        return Some((whole.to_owned(), false));
    };
    let mut parts = whole.split(separator);
    let is_grouped = (separator == group || NEUTRAL.contains(&separator))
        && parts
            .next()
            .is_some_and(|first| (1..=3).contains(&first.len()))
        && parts.all(|part| part.len() == 3 && is_digits(part))
        && whole.parse::<Ipv4Addr>().is_err();
    is_grouped.then(|| (whole.replace(separator, ""), true))
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns true if a float prints as these digits: in its shortest form, or with as many digits.
fn has_digits(number: f64, digits: &str) -> bool {
    let digits = digits.trim_matches('0');
    if digits.is_empty() || digits.len() <= SAFE_DIGITS && number.is_normal() {
        return true;
    }
    let is_same = |printed: String| {
        let (mantissa, _) = split(&printed, &['e']);
        mantissa.replace(['-', '.'], "").trim_matches('0') == digits
    };
    let precision = (digits.len() - 1).min(u16::MAX.into());
    is_same(format!("{number:e}")) || is_same(format!("{number:.precision$e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_as_programs_print_them_are_read_exactly() {
        for (text, number) in [
            ("0.30000000000000004", 0.1 + 0.2),
            ("0.10000000000000001", 0.1),
            ("1.000000000000000056e-01", 0.1),
            ("1e-07", 1e-7),
            ("1.0E10", 1e10),
            ("+1.5", 1.5),
            ("-.5", -0.5),
            ("−2.5", -2.5),
            ("4.9E-324", 5e-324),
            ("1.7976931348623157e+308", f64::MAX),
        ] {
            let expected = Some((Number::Real(number), Notation::Plain));
            assert_eq!(read(text, Decimal::Point), expected, "{text}");
        }
        let least = Some((Number::Integer(i64::MIN), Notation::Plain));
        assert_eq!(read("-9223372036854775808", Decimal::Point), least);
    }

    #[test]
    fn simple_forms_are_read_as_all_others() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut simple = 0;
        for _ in 0..20_000 {
            let length = random.usize(1..22);
            let chars =
                (0..length).map(|_| char::from(random.choice(*b"000111234567899.-,e").unwrap()));
            let text: String = chars.collect();

            for decimal in [Decimal::Point, Decimal::Comma] {
                assert_eq!(read(&text, decimal), read_any(&text, decimal), "{text}");
                simple += usize::from(read_simple(&text, decimal).is_some());
            }
        }
        assert!(simple > 1000);
    }

    #[test]
    fn texts_that_would_not_come_back_are_no_numbers() {
        for text in [
            "",
            "-",
            ".",
            "e5",
            "1e",
            "007",
            "0.123.456",
            "+49 30",
            "1,2,3",
            "NaN",
            "192.168.100.200",
            "9223372036854775808",
            "0.12345678901234567891",
            "1e+400",
            "1e-400",
        ] {
            for decimal in [Decimal::Point, Decimal::Comma] {
                assert_eq!(read(text, decimal), None, "{text}");
            }
        }
    }
}
