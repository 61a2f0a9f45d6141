//! Decodes and validates the body of a request. PURE.
//!
//! Objects with a `type` are read as flat structs. Serde's tagged enums would first copy each
//! object, with all that is nested in it, into a tree of many times its size.

use std::borrow::Cow;
use std::collections::HashSet;
use std::{fmt, slice};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use dqlite_proto::Value;
use dqlite_proto::session_state::Counters;
use dqlite_proto::sql::{TokenKind, Tokens};
use serde::de::{self, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::baton::Baton;
use crate::error::Refusal;
use crate::limits::{MAX_CONDITION_DEPTH, MAX_STEPS};

/// The lexer compares each named parameter with all earlier names of its statement. This allows
/// 10,000 different names in one statement.
const MAX_NAME_COMPARISONS: usize = 100_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Pipeline = 0,
    Cursor = 1,
}

/// A valid body. That of a cursor has one request, which is a batch.
#[derive(Debug)]
pub(crate) struct Body {
    pub(crate) endpoint: Endpoint,
    /// `None` if the request depends on nothing that the leader has.
    pub(crate) baton: Option<Baton>,
    /// The counters of the stream, from its baton.
    pub(crate) counters: Counters,
    pub(crate) requests: Vec<Request>,
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "RawRequest<'de>")]
pub(crate) enum Request {
    Execute(Step),
    Batch(Vec<Step>),
    Sequence(Sql),
    Describe(Sql),
    StoreSql(i32, String),
    CloseSql(i32),
    GetAutocommit,
    Close,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Step {
    pub(crate) condition: Option<Condition>,
    pub(crate) stmt: Stmt,
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "RawStmt")]
pub(crate) struct Stmt {
    pub(crate) sql: Sql,
    pub(crate) args: Vec<Argument>,
    pub(crate) named_args: Vec<NamedArgument>,
    pub(crate) want_rows: bool,
}

#[derive(Debug)]
pub(crate) enum Sql {
    Text(String),
    Stored(i32),
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "RawArgument<'de>")]
pub(crate) struct Argument(pub(crate) Value);

#[derive(Debug, Deserialize)]
pub(crate) struct NamedArgument {
    pub(crate) name: String,
    pub(crate) value: Argument,
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "RawCondition<'de>")]
pub(crate) enum Condition {
    Ok(usize),
    /// The step has run, and has failed.
    Error(usize),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
    IsAutocommit,
}

/// What has become of a step of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepOutcome {
    Succeeded,
    Failed,
    Skipped,
}

impl Body {
    pub(crate) fn decode(endpoint: Endpoint, bytes: &[u8]) -> Result<Self, Refusal> {
        let text = str::from_utf8(bytes).map_err(Refusal::malformed)?;
        let (baton, requests) = match endpoint {
            Endpoint::Pipeline => {
                let raw: RawPipeline = serde_json::from_str(text).map_err(Refusal::malformed)?;
                (raw.baton, raw.requests)
            }
            Endpoint::Cursor => {
                let raw: RawCursor = serde_json::from_str(text).map_err(Refusal::malformed)?;
                (raw.baton, vec![Request::Batch(raw.batch.steps)])
            }
        };

        let body = Self {
            endpoint,
            counters: (baton.as_ref().and_then(Baton::counters)).unwrap_or(Counters::NEW),
            baton: baton.filter(Baton::names_stream),
            requests,
        };
        body.validate().map_err(Refusal::malformed)?;
        Ok(body)
    }

    /// Returns true if the stream ends with this body.
    pub(crate) fn closes(&self) -> bool {
        matches!(self.requests.last(), Some(Request::Close))
    }

    /// Each request, and whether `close` comes next.
    ///
    /// `get_autocommit` is true there, because the close rolls back. Python's `libsql` keeps the
    /// answer, and would send its next transaction without a BEGIN.
    pub(crate) fn requests_with_next_close(&self) -> impl Iterator<Item = (&Request, bool)> {
        self.requests.iter().enumerate().map(|(index, request)| {
            let next = self.requests.get(index + 1);
            (request, matches!(next, Some(Request::Close)))
        })
    }

    fn validate(&self) -> Result<(), String> {
        let sizes = self.requests.iter().map(|it| it.steps().len().max(1));
        if sizes.sum::<usize>() > MAX_STEPS {
            return Err(format!("it has more than {MAX_STEPS} requests and steps"));
        }

        let mut comparisons = 0_usize;
        for (index, request) in self.requests.iter().enumerate() {
            match request {
                Request::Close if index + 1 < self.requests.len() => {
                    return Err("close must be the last request".to_owned());
                }
                Request::Sequence(Sql::Text(text))
                | Request::Describe(Sql::Text(text))
                | Request::StoreSql(_, text) => {
                    comparisons = comparisons.saturating_add(name_comparisons(text));
                }
                _ => {}
            }

            for (number, step) in request.steps().iter().enumerate() {
                if let Some(condition) = &step.condition {
                    condition.validate(number, 1)?;
                }
                if let Sql::Text(text) = &step.stmt.sql {
                    comparisons = comparisons.saturating_add(name_comparisons(text));
                }
            }
        }

        if comparisons > MAX_NAME_COMPARISONS {
            return Err("it has too many named parameters; use ? instead".to_owned());
        }
        Ok(())
    }
}

impl Request {
    /// The steps of a batch, or the one of an `execute`.
    pub(crate) fn steps(&self) -> &[Step] {
        match self {
            Self::Execute(step) => slice::from_ref(step),
            Self::Batch(steps) => steps,
            _ => &[],
        }
    }

    /// The `type` of the request and of its response.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Execute(_) => "execute",
            Self::Batch(_) => "batch",
            Self::Sequence(_) => "sequence",
            Self::Describe(_) => "describe",
            Self::StoreSql(..) => "store_sql",
            Self::CloseSql(_) => "close_sql",
            Self::GetAutocommit => "get_autocommit",
            Self::Close => "close",
        }
    }
}

impl Condition {
    /// `outcomes` has an item for each earlier step.
    pub(crate) fn holds(&self, outcomes: &[StepOutcome], is_autocommit: bool) -> bool {
        let holds = |inner: &Self| inner.holds(outcomes, is_autocommit);
        match self {
            Self::Ok(step) => outcomes[*step] == StepOutcome::Succeeded,
            Self::Error(step) => outcomes[*step] == StepOutcome::Failed,
            Self::Not(inner) => !holds(inner),
            Self::And(all) => all.iter().all(holds),
            Self::Or(all) => all.iter().any(holds),
            Self::IsAutocommit => is_autocommit,
        }
    }

    fn validate(&self, own_step: usize, depth: usize) -> Result<(), String> {
        if depth > MAX_CONDITION_DEPTH {
            return Err(format!(
                "the condition of step {own_step} is deeper than {MAX_CONDITION_DEPTH}"
            ));
        }
        match self {
            Self::Ok(step) | Self::Error(step) if *step >= own_step => Err(format!(
                "the condition of step {own_step} refers to step {step}, which is not earlier"
            )),
            Self::Ok(_) | Self::Error(_) | Self::IsAutocommit => Ok(()),
            Self::Not(inner) => inner.validate(own_step, depth + 1),
            Self::And(all) | Self::Or(all) => all
                .iter()
                .try_for_each(|inner| inner.validate(own_step, depth + 1)),
        }
    }
}

/// The number of requests in a pipeline that may be invalid; `None` if its JSON does not tell.
pub(crate) fn count_requests(bytes: &[u8]) -> Option<usize> {
    let outline: RawOutline = serde_json::from_slice(bytes).ok()?;
    Some(outline.requests.len())
}

fn name_comparisons(text: &str) -> usize {
    if !text
        .bytes()
        .any(|it| matches!(it, b':' | b'@' | b'$' | b'#'))
    {
        return 0;
    }

    let (mut names, mut uses) = (HashSet::new(), 0_usize);
    for token in Tokens::new(text.as_bytes()) {
        if token.kind == TokenKind::Parameter && token.text != b"?" {
            uses += 1;
            if !token.text.starts_with(b"?") {
                names.insert(token.text);
            }
        }
    }
    names.len().saturating_mul(uses)
}

#[derive(Deserialize)]
struct RawPipeline {
    baton: Option<Baton>,
    requests: Vec<Request>,
}

#[derive(Deserialize)]
struct RawOutline {
    requests: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
struct RawCursor {
    baton: Option<Baton>,
    batch: RawBatch,
}

#[derive(Deserialize)]
struct RawBatch {
    steps: Vec<Step>,
}

#[derive(Deserialize)]
struct RawRequest<'a> {
    #[serde(borrow)]
    r#type: Cow<'a, str>,
    stmt: Option<Stmt>,
    batch: Option<RawBatch>,
    sql: Option<Text>,
    sql_id: Option<i32>,
}

#[derive(Deserialize)]
struct RawStmt {
    sql: Option<Text>,
    sql_id: Option<i32>,
    args: Option<Vec<Argument>>,
    named_args: Option<Vec<NamedArgument>>,
    want_rows: Option<bool>,
}

#[derive(Deserialize)]
struct RawArgument<'a> {
    #[serde(borrow)]
    r#type: Cow<'a, str>,
    /// Serde's parser of floats may miss the last bit, so the standard library gets the digits.
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    base64: Option<String>,
}

#[derive(Deserialize)]
struct RawCondition<'a> {
    #[serde(borrow)]
    r#type: Cow<'a, str>,
    step: Option<usize>,
    cond: Option<Box<Condition>>,
    conds: Option<Vec<Condition>>,
}

/// A string in which half of a surrogate pair stands for U+FFFD. JavaScript's `title.slice(0, n)`
/// can cut an emoji in two, and a local database would store that character.
struct Text(String);

struct TextVisitor;

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Only when it is asked for bytes does the parser accept half of a pair.
        deserializer.deserialize_bytes(TextVisitor)
    }
}

impl Visitor<'_> for TextVisitor {
    type Value = Text;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string")
    }

    /// The body is UTF-8, so only such a half can be invalid. It has three bytes.
    fn visit_bytes<E: de::Error>(self, mut bytes: &[u8]) -> Result<Text, E> {
        let mut text = String::with_capacity(bytes.len());
        while let Some(chunk) = bytes.utf8_chunks().next() {
            text.push_str(chunk.valid());
            if chunk.invalid().is_empty() {
                break;
            }
            text.push(char::REPLACEMENT_CHARACTER);
            bytes = bytes.get(chunk.valid().len() + 3..).unwrap_or_default();
        }
        Ok(Text(text))
    }
}

fn required<T>(field: Option<T>, name: &str) -> Result<T, String> {
    field.ok_or_else(|| format!("missing field `{name}`"))
}

impl Sql {
    fn of(text: Option<Text>, id: Option<i32>) -> Result<Self, String> {
        match (text, id) {
            (Some(Text(text)), None) => Ok(Self::Text(text)),
            (None, Some(id)) => Ok(Self::Stored(id)),
            _ => Err("give either `sql` or `sql_id`".to_owned()),
        }
    }
}

impl TryFrom<RawRequest<'_>> for Request {
    type Error = String;

    fn try_from(raw: RawRequest<'_>) -> Result<Self, String> {
        Ok(match &*raw.r#type {
            "execute" => Self::Execute(Step {
                condition: None,
                stmt: required(raw.stmt, "stmt")?,
            }),
            "batch" => Self::Batch(required(raw.batch, "batch")?.steps),
            "sequence" => Self::Sequence(Sql::of(raw.sql, raw.sql_id)?),
            "describe" => Self::Describe(Sql::of(raw.sql, raw.sql_id)?),
            "store_sql" => {
                Self::StoreSql(required(raw.sql_id, "sql_id")?, required(raw.sql, "sql")?.0)
            }
            "close_sql" => Self::CloseSql(required(raw.sql_id, "sql_id")?),
            "get_autocommit" => Self::GetAutocommit,
            "close" => Self::Close,
            other => return Err(format!("unknown type of request `{other}`")),
        })
    }
}

impl TryFrom<RawStmt> for Stmt {
    type Error = String;

    fn try_from(raw: RawStmt) -> Result<Self, String> {
        Ok(Self {
            sql: Sql::of(raw.sql, raw.sql_id)?,
            args: raw.args.unwrap_or_default(),
            named_args: raw.named_args.unwrap_or_default(),
            want_rows: raw.want_rows.unwrap_or(true),
        })
    }
}

impl TryFrom<RawArgument<'_>> for Argument {
    type Error = String;

    fn try_from(raw: RawArgument<'_>) -> Result<Self, String> {
        let json = || required(raw.value, "value").map(RawValue::get);
        let value = match &*raw.r#type {
            "null" => Value::Null,
            "integer" => {
                let parsed = json()?.trim_matches('"').parse();
                Value::Integer(parsed.map_err(|_| "an integer must be decimal, and fit 64 bits")?)
            }
            "float" => Value::Float(json()?.parse().map_err(|_| "a float must be a number")?),
            "text" => {
                let parsed = serde_json::from_str(json()?);
                let Text(text) = parsed.map_err(|_| "a text must be a string")?;
                Value::Text(text)
            }
            "blob" => {
                let text = required(raw.base64.as_deref(), "base64")?;
                let decoded = BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('='));
                Value::Blob(decoded.map_err(|_| "a blob must be in base64")?)
            }
            other => return Err(format!("unknown type of value `{other}`")),
        };
        Ok(Self(value))
    }
}

impl TryFrom<RawCondition<'_>> for Condition {
    type Error = String;

    fn try_from(raw: RawCondition<'_>) -> Result<Self, String> {
        Ok(match &*raw.r#type {
            "ok" => Self::Ok(required(raw.step, "step")?),
            "error" => Self::Error(required(raw.step, "step")?),
            "not" => Self::Not(required(raw.cond, "cond")?),
            "and" => Self::And(required(raw.conds, "conds")?),
            "or" => Self::Or(required(raw.conds, "conds")?),
            "is_autocommit" => Self::IsAutocommit,
            other => return Err(format!("unknown type of condition `{other}`")),
        })
    }
}
