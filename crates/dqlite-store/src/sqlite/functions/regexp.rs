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
use rusqlite::{Connection, Result};

use super::arguments::{bytes, charge, check_interrupt, invalid, reserve_result, text};
use super::{add_pure, search_thread};
use crate::sqlite::limits::memory::Charge;

const MAX_PATTERN_BYTES: usize = 64 << 10;
/// The largest product of a pattern's size and a text's length.
const MAX_STEPS: usize = 1 << 30;
/// A search that may take more steps runs on another thread. These steps take at most about 0.1 s.
const MAX_QUICK_STEPS: usize = 1 << 22;
/// Each state of the matcher has room for all groups.
const MAX_GROUPS: usize = 100;

pub(super) fn add(sqlite: &Connection) -> Result<()> {
    // `text REGEXP pattern` calls this with the pattern first.
    add_pure(sqlite, "regexp", 2, |call| {
        Pattern::of(call, 0, "")?.is_match(&bytes(call, 1))
    })?;
    for flags in 0..=1 {
        add_pure(sqlite, "regexp_like", 2 + flags, |call| {
            Pattern::of(call, 1, &flags_at(call, 2)?)?.is_match(&bytes(call, 0))
        })?;
        add_pure(sqlite, "regexp_replace", 3 + flags, replace)?;
    }
    add_pure(sqlite, "regexp_substr", 2, |call| {
        let (text, pattern) = (text(call, 0)?, Pattern::of(call, 1, "")?);
        let found = pattern.first(text.as_bytes(), |regex, text| regex.find(text))?;
        Ok(found.map(|found| text[found.range()].to_owned()))
    })
}

struct Pattern {
    regex: Arc<Regex>,
    flags: String,
    size: usize,
    _charge: Charge,
}

impl Pattern {
    /// Compiles an argument. SQLite keeps the result for as long as the argument is constant.
    fn of(call: &Context<'_>, index: u8, flags: &str) -> Result<Arc<Self>> {
        if let Some(kept) = call.get_aux::<Self>(index.into())?
            && kept.flags == flags
        {
            return Ok(kept);
        }

        let pattern = Self::new(&text(call, index.into())?, flags)?;
        call.set_aux(index.into(), pattern)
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

        let regex = Regex::builder()
            .build_from_hir(&parsed)
            .map_err(|_| too_large())?;
        Ok(Self {
            // The caches of the matcher are about as large again.
            _charge: charge(2 * regex.memory_usage())?,
            regex: Arc::new(regex),
            flags: flags.to_owned(),
            size: size(&parsed),
        })
    }

    /// Gives `consume` each result that `search` emits. Emitting returns false to end the search.
    fn search<T: Send + 'static>(
        &self,
        text: &[u8],
        search: impl FnOnce(&Regex, &[u8], &mut dyn FnMut(T) -> bool) + Send + 'static,
        mut consume: impl FnMut(T) -> Result<()>,
    ) -> Result<()> {
        let bytes = text.len();
        let most = MAX_STEPS / self.size.max(1);
        if bytes > most {
            return Err(invalid(format_args!(
                "this regular expression can search {most} bytes at most, and a text has {bytes}; \
                 use a shorter expression, or smaller counts in it"
            )));
        }

        if bytes * self.size <= MAX_QUICK_STEPS {
            let mut consumed = Ok(());
            search(&self.regex, text, &mut |found| {
                consumed = consume(found);
                consumed.is_ok()
            });
            return consumed;
        }

        // The thread gets a copy of the text, because it outlives a statement that is cancelled.
        let _charge = charge(bytes)?;
        let (regex, text) = (Arc::clone(&self.regex), text.to_vec());
        search_thread::run(
            move |results| search(&regex, &text, &mut |found| results.send(found).is_ok()),
            consume,
        )
    }

    /// Runs a search that has one result.
    fn first<T: Default + Send + 'static>(
        &self,
        text: &[u8],
        search: fn(&Regex, &[u8]) -> T,
    ) -> Result<T> {
        let mut first = T::default();
        let keep = |found| {
            first = found;
            Ok(())
        };
        self.search(
            text,
            move |regex, text, emit| _ = emit(search(regex, text)),
            keep,
        )?;
        Ok(first)
    }

    fn is_match(&self, text: &[u8]) -> Result<bool> {
        self.first(text, |regex, text| regex.is_match(text))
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

/// The optional argument with the flags.
fn flags_at(call: &Context<'_>, index: usize) -> Result<String> {
    if index >= call.len() {
        return Ok(String::new());
    }
    Ok(text(call, index)?.into_owned())
}

/// Replaces the first match, or all with the flag `g`.
fn replace(call: &Context<'_>) -> Result<String> {
    let (text, template, flags) = (text(call, 0)?, text(call, 2)?, flags_at(call, 3)?);
    let pattern = Pattern::of(call, 1, &flags)?;
    let most = if flags.contains('g') { usize::MAX } else { 1 };

    let mut result = Output::default();
    // The text up to here is in the result, or was replaced.
    let mut copied = 0;

    let append = |groups: Captures| {
        // Each search may read the whole rest of the text.
        check_interrupt()?;
        let found = groups.get_match().expect("the search has matched");
        result.push(&text[copied..found.start()])?;
        copied = found.end();
        expand(&template, &groups, &text, &mut result)
    };

    pattern.search(
        text.as_bytes(),
        move |regex, text, emit| _ = regex.captures_iter(text).take(most).all(emit),
        append,
    )?;

    result.push(&text[copied..])?;
    Ok(result.text)
}

/// A growing result that counts for the memory of the session.
#[derive(Default)]
struct Output {
    text: String,
    charge: Charge,
}

impl Output {
    fn push(&mut self, part: &str) -> Result<()> {
        reserve_result(&mut self.charge, self.text.len() + part.len())?;
        self.text.push_str(part);
        Ok(())
    }
}

/// Appends a template, in which `\1` to `\9` are groups, `\&` is the match and `\\` a backslash.
fn expand(template: &str, groups: &Captures, text: &str, result: &mut Output) -> Result<()> {
    let group = |index| groups.get_group(index).map_or("", |span| &text[span]);
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('\\') {
        let (meaning, escaped_bytes) = match after.bytes().next() {
            Some(digit @ b'1'..=b'9') => (group(usize::from(digit - b'0')), 1),
            Some(b'&') => (group(0), 1),
            next => ("\\", usize::from(next == Some(b'\\'))),
        };
        result.push(before)?;
        result.push(meaning)?;
        rest = &after[escaped_bytes..];
    }
    result.push(rest)
}
