//! The operator `REGEXP`, and the functions `regexp_*` with the arguments of PostgreSQL's.
//!
//! Nothing can interrupt a search. So the matcher never backtracks, which makes its worst time
//! the size of the pattern times the length of the text, and that product has a limit.

use std::sync::Arc;

use regex_automata::meta::Regex;
use regex_automata::util::captures::Captures;
use regex_automata::util::syntax;
use regex_syntax::hir::{Hir, HirKind};
use rusqlite::functions::Context;
use rusqlite::{Connection, Result, ffi};

use super::add_pure;
use super::arguments::{bytes, check_length, failure, invalid, text};

const MAX_PATTERN_BYTES: usize = 64 << 10;
/// The largest product of a pattern's size and a text's length.
const MAX_STEPS: usize = 1 << 30;
/// Each state of the matcher has room for all groups.
const MAX_GROUPS: usize = 100;

pub(super) fn add(
    sqlite: &Connection,
    must_end: impl Fn() -> bool + Clone + Send + 'static,
) -> Result<()> {
    // `text REGEXP pattern` calls this with the pattern first.
    add_pure(sqlite, "regexp", 2, |call| {
        Pattern::of(call, 0, "")?.is_match(&bytes(call, 1))
    })?;
    for flags in 0..=1 {
        add_pure(sqlite, "regexp_like", 2 + flags, |call| {
            Pattern::of(call, 1, &flags_at(call, 2)?)?.is_match(&bytes(call, 0))
        })?;
        let must_end = must_end.clone();
        add_pure(sqlite, "regexp_replace", 3 + flags, move |call| {
            replace(call, &must_end)
        })?;
    }
    add_pure(sqlite, "regexp_substr", 2, |call| {
        let (text, pattern) = (text(call, 0)?, Pattern::of(call, 1, "")?);
        let found = pattern.for_length(text.len())?.find(&*text);
        Ok(found.map(|found| text[found.range()].to_owned()))
    })
}

struct Pattern {
    regex: Regex,
    flags: String,
    size: usize,
}

impl Pattern {
    /// Compiles an argument. SQLite keeps the result for as long as the argument is constant.
    fn of(call: &Context<'_>, index: u8, flags: &str) -> Result<Arc<Self>> {
        match call.get_aux::<Self>(index.into())? {
            Some(kept) if kept.flags == flags => Ok(kept),
            _ => call.set_aux(index.into(), Self::new(&text(call, index.into())?, flags)?),
        }
    }

    fn new(pattern: &str, flags: &str) -> Result<Self> {
        if let Some(flag) = flags.chars().find(|flag| !"gimsx".contains(*flag)) {
            return Err(invalid(format_args!(
                "unknown flag {flag:?} of a regular expression; use g, i, m, s or x"
            )));
        }
        let too_large = || invalid("the regular expression is too large");
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(too_large());
        }
        let options = syntax::Config::new()
            .case_insensitive(flags.contains('i'))
            .multi_line(flags.contains('m'))
            .dot_matches_new_line(flags.contains('s'))
            .ignore_whitespace(flags.contains('x'));
        let parsed = syntax::parse_with(pattern, &options).map_err(invalid)?;
        if parsed.properties().explicit_captures_len() > MAX_GROUPS {
            return Err(too_large());
        }
        let regex = Regex::builder().build_from_hir(&parsed);
        Ok(Self {
            regex: regex.map_err(|_| too_large())?,
            flags: flags.to_owned(),
            size: size(&parsed),
        })
    }

    /// Returns the matcher, if a search in so many bytes is within the limit.
    fn for_length(&self, bytes: usize) -> Result<&Regex> {
        let most = MAX_STEPS / self.size.max(1);
        if bytes > most {
            return Err(invalid(format_args!(
                "this regular expression can search {most} bytes at most, and a text has {bytes}; \
                 use a shorter expression, or smaller counts in it"
            )));
        }
        Ok(&self.regex)
    }

    fn is_match(&self, text: &[u8]) -> Result<bool> {
        Ok(self.for_length(text.len())?.is_match(text))
    }
}

/// Counts the parts of a pattern, with its repetitions written out. The parser limits the depth.
fn size(pattern: &Hir) -> usize {
    match pattern.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(group) => size(&group.sub).saturating_add(1),
        HirKind::Repetition(repeated) => {
            let count = repeated.max.unwrap_or(repeated.min).max(1);
            size(&repeated.sub).saturating_mul(count as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(size).fold(0, usize::saturating_add)
        }
    }
}

fn flags_at(call: &Context<'_>, index: usize) -> Result<String> {
    let flags = (index < call.len()).then(|| text(call, index));
    Ok(flags.transpose()?.unwrap_or_default().into_owned())
}

/// Replaces the first match, or all with the flag `g`.
fn replace(call: &Context<'_>, must_end: &impl Fn() -> bool) -> Result<String> {
    let (text, template, flags) = (text(call, 0)?, text(call, 2)?, flags_at(call, 3)?);
    let pattern = Pattern::of(call, 1, &flags)?;
    let most = if flags.contains('g') { usize::MAX } else { 1 };
    let matches = pattern.for_length(text.len())?.captures_iter(&*text);
    let (mut result, mut copied) = (String::new(), 0);
    for groups in matches.take(most) {
        // Each search may read the whole rest of the text.
        if must_end() {
            return Err(failure(ffi::SQLITE_INTERRUPT, "interrupted"));
        }
        let Some(found) = groups.get_match() else {
            break;
        };
        result.push_str(&text[copied..found.start()]);
        expand(&template, &groups, &text, &mut result)?;
        copied = found.end();
    }
    Ok(result + &text[copied..])
}

/// Appends a template, in which `\1` to `\9` are groups, `\&` is the match and `\\` a backslash.
fn expand(template: &str, groups: &Captures, text: &str, result: &mut String) -> Result<()> {
    let group = |index| groups.get_group(index).map_or("", |span| &text[span]);
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('\\') {
        let (meaning, escaped_bytes) = match after.bytes().next() {
            Some(digit @ b'1'..=b'9') => (group(usize::from(digit - b'0')), 1),
            Some(b'&') => (group(0), 1),
            next => ("\\", usize::from(next == Some(b'\\'))),
        };
        check_length(result.len() + before.len() + meaning.len())?;
        result.extend([before, meaning]);
        rest = &after[escaped_bytes..];
    }
    check_length(result.len() + rest.len())?;
    result.push_str(rest);
    Ok(())
}
