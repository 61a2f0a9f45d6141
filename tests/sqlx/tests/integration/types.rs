//! Compares how this driver and sqlx's SQLite driver store and read each type.

use std::borrow::Cow;
use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::num::NonZero;
use std::sync::Arc;

use sqlx::types::chrono::{DateTime, FixedOffset, Local, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use sqlx::types::time::{Date, OffsetDateTime, PrimitiveDateTime, Time, UtcOffset};
use sqlx::types::{Json, Text, Uuid};
use sqlx::{AssertSqlSafe, Connection as _, Decode, Encode, Executor as _, Row as _, Type};
use sqlx::{Sqlite, SqliteConnection, query};
use sqlx_dqlite::{Dqlite, DqliteConnection};

use super::{start, url};

/// The protocol treats the last four as types of their own.
const DECLARED: [&str; 9] = [
    "",
    "TEXT",
    "INTEGER",
    "REAL",
    "BLOB",
    "BOOLEAN",
    "DATETIME",
    "TIMESTAMP",
    "DATE",
];
const LITERALS: [&str; 24] = [
    "NULL",
    "0",
    "-1",
    "300",
    "1772375400",
    "9223372036854775807",
    "2.5",
    "2461101.25",
    "''",
    "'ü'",
    "'[1, 2]'",
    "x''",
    "x'000102030405060708090a0b0c0d0eff'",
    "'67e55044-10b1-426f-9247-bb680e5fe0c8'",
    "'2026-03-01'",
    "'2026-03-01 14:30'",
    "'2026-03-01 14:30:59'",
    "'2026-03-01T14:30:59.123456789123Z'",
    "'2026-03-01 14:30:59.5+01:00'",
    "'2026-03-01T14:30-09:30'",
    "'2026-02-30 14:30:00'",
    "'14:30'",
    "'14:30:59.25'",
    "'25:00:00'",
];

trait Readable: Debug + Type<Sqlite> + Type<Dqlite>
where
    Self: for<'r> Decode<'r, Sqlite> + for<'r> Decode<'r, Dqlite>,
{
}

impl<T: Debug + Type<Sqlite> + Type<Dqlite>> Readable for T where
    T: for<'r> Decode<'r, Sqlite> + for<'r> Decode<'r, Dqlite>
{
}

struct Both(SqliteConnection, DqliteConnection);

impl Both {
    async fn open(url: &str) -> Self {
        let sqlite = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        let mut both = Self(sqlite, DqliteConnection::connect(url).await.unwrap());
        let columns = DECLARED.map(|name| format!("c{name} {name}")).join(", ");
        both.execute(&format!("CREATE TABLE v ({columns})")).await;
        both
    }

    async fn execute(&mut self, sql: &str) {
        self.0.execute(AssertSqlSafe(sql)).await.unwrap();
        self.1.execute(AssertSqlSafe(sql)).await.unwrap();
    }

    /// Both drivers store the same value, and read the same from it.
    async fn store<T>(&mut self, value: T)
    where
        T: Readable + for<'q> Encode<'q, Sqlite> + for<'q> Encode<'q, Dqlite>,
    {
        self.execute("DELETE FROM v").await;
        let insert = "INSERT INTO v VALUES (?1, ?1, ?1, ?1, ?1, ?1, ?1, ?1, ?1)";
        query(insert)
            .bind(&value)
            .execute(&mut self.0)
            .await
            .unwrap();
        query(insert)
            .bind(&value)
            .execute(&mut self.1)
            .await
            .unwrap();
        let stored = "SELECT typeof(c) || quote(c) || hex(c) FROM v";
        let theirs: String = query(stored).fetch_one(&mut self.0).await.unwrap().get(0);
        let ours: String = query(stored).fetch_one(&mut self.1).await.unwrap().get(0);
        assert_eq!(ours, theirs, "{value:?}");
        assert!(
            self.read::<T>().await > 0 || ours.starts_with("null"),
            "{value:?}"
        );
    }

    /// Each value that sqlx's driver reads is the same here. Returns their number.
    async fn read<T: Readable>(&mut self) -> usize {
        let select = "SELECT *, quote(c) FROM v ORDER BY rowid";
        let theirs = query(select).fetch_all(&mut self.0).await.unwrap();
        let ours = query(select).fetch_all(&mut self.1).await.unwrap();
        let mut compared = 0;
        for (theirs, ours) in theirs.iter().zip(&ours) {
            for (column, declared) in DECLARED.iter().enumerate() {
                let Ok(wanted) = theirs.try_get::<Option<T>, _>(column) else {
                    continue;
                };
                let found = ours.try_get::<Option<T>, _>(column);
                let (literal, name) = (theirs.get::<&str, _>(9), std::any::type_name::<T>());
                let place = format!("{literal} in a column {declared} as {name}");
                assert_eq!(format!("{found:?}"), format!("Ok({wanted:?})"), "{place}");
                compared += usize::from(wanted.is_some());
            }
        }
        compared
    }
}

macro_rules! store {
    ($both:ident: $($value:expr),* $(,)?) => { $($both.store($value).await;)* };
}

macro_rules! read {
    ($both:ident: $($type:ty),* $(,)?) => { $(assert!($both.read::<$type>().await > 0);)* };
}

#[tokio::test]
async fn each_type_is_stored_as_sqlx_stores_it() {
    #[derive(Debug, sqlx::Type)]
    #[repr(i32)]
    enum Level {
        High = 7,
    }
    let (node, _pool) = start().await;
    let mut both = Both::open(&url(&node)).await;
    store!(both: true, false, i8::MIN, i16::MIN, i32::MIN, i64::MIN, u8::MAX, u16::MAX, u32::MAX);
    store!(both: 0.1_f32, 0.1_f64, -0.0_f64, f64::INFINITY, f64::NAN, None::<i64>, Some(1));
    store!(both: String::new(), "ü\0x".to_owned(), Box::<str>::from("a"), Arc::<str>::from("a"));
    store!(both: Cow::<'static, str>::from("a"), Vec::<u8>::new(), vec![0_u8, 255]);
    store!(both: Box::<[u8]>::from([1]), Arc::<[u8]>::from([1]), NonZero::<u8>::MAX, Level::High);
    store!(both: Json(vec![1, 2]), serde_json::json!({"a": null}), Text(Ipv4Addr::LOCALHOST));
    let id = Uuid::from_u128(0x67e5_5044_10b1_426f_9247_bb68_0e5f_e0c8);
    store!(both: id, id.hyphenated(), id.simple());
    for nanos in [0, 500_000_000, 123_456_000, 1] {
        let utc = DateTime::<Utc>::from_timestamp(1_772_375_400, nanos).unwrap();
        let zoned = utc.with_timezone(&FixedOffset::west_opt(34_200).unwrap());
        store!(both: utc, zoned, DateTime::<Local>::from(utc));
        store!(both: utc.naive_utc(), utc.date_naive(), utc.time());
        let utc = OffsetDateTime::from(std::time::SystemTime::from(utc));
        let zoned = utc.to_offset(UtcOffset::from_hms(-9, -30, 0).unwrap());
        store!(both: utc, zoned, utc.date().with_time(utc.time()), utc.date(), utc.time());
    }
}

#[tokio::test]
async fn each_value_is_read_as_sqlx_reads_it() {
    let (node, _pool) = start().await;
    let mut both = Both::open(&url(&node)).await;
    for literal in LITERALS {
        let values = [literal; DECLARED.len()].join(", ");
        both.execute(&format!("INSERT INTO v VALUES ({values})"))
            .await;
    }
    read!(both: bool, i8, i16, i32, i64, u8, u16, u32, u64, f32, f64, String, Vec<u8>);
    read!(both: Json<Vec<u8>>, Uuid, sqlx::types::uuid::fmt::Hyphenated);
    read!(both: DateTime<Utc>, DateTime<FixedOffset>, NaiveDateTime, NaiveDate, NaiveTime);
    read!(both: OffsetDateTime, PrimitiveDateTime, Date, Time);
}
