//! The lexer against SQLite's own rules.

use dqlite_proto::outcome::Effect;
use dqlite_proto::sql::{
    self, Statement, StatementKind as Kind, TokenKind, Tokens, is_complete, statements,
};

fn one(sql: &str) -> Statement<'_> {
    let mut statements = statements(sql);
    let statement = statements
        .next()
        .unwrap_or_else(|| panic!("no statement in {sql}"));
    assert_eq!(statements.next(), None, "{sql}");
    statement
}

fn split(sql: &str) -> Vec<&str> {
    statements(sql)
        .map(|statement| statement.sql().expect("UTF-8"))
        .collect()
}

#[test]
fn statements_end_at_semicolons() {
    assert_eq!(split(""), [""; 0]);
    assert_eq!(split(" ;; -- x\n ; /* ; */"), [""; 0]);
    assert_eq!(split("SELECT 1"), ["SELECT 1"]);
    assert_eq!(split(" SELECT 1 ; SELECT 2 "), ["SELECT 1 ;", "SELECT 2"]);
    assert_eq!(
        split("SELECT ';' ; SELECT 2;"),
        ["SELECT ';' ;", "SELECT 2;"]
    );
    assert_eq!(
        split("SELECT 'it''s;' AS \";\""),
        ["SELECT 'it''s;' AS \";\""]
    );
    assert_eq!(split("SELECT [a;b], `c;``d`"), ["SELECT [a;b], `c;``d`"]);
    assert_eq!(
        split("SELECT 1 -- ; no\n; SELECT 2"),
        ["SELECT 1 -- ; no\n;", "SELECT 2"]
    );
    assert_eq!(split("/* a; */ SELECT /* ; */ 1"), ["SELECT /* ; */ 1"]);
    assert_eq!(split("SELECT 'open; SELECT 2"), ["SELECT 'open; SELECT 2"]);
    assert_eq!(split("SELECT 1 -- tail"), ["SELECT 1"]);
    assert_eq!(
        split("SELECT \"é\"; SELECT 2"),
        ["SELECT \"é\";", "SELECT 2"]
    );
}

#[test]
fn byte_order_mark_is_a_blank() {
    let script = "\u{feff}BEGIN; \u{feff}INSERT INTO t VALUES('\u{feff}') RETURNING a;\u{feff}";
    let kinds: Vec<_> = statements(script).map(|s| (s.kind, s.returning)).collect();
    assert_eq!(kinds, [(Kind::Begin, false), (Kind::Insert, true)]);
    assert_eq!(split(script)[0], "BEGIN;");
    assert_eq!(split("\u{feff} \u{feff}\n"), [""; 0]);
    // Inside a name it is a part of the name.
    assert_eq!(
        one("SELECT a\u{feff}b").text,
        "SELECT a\u{feff}b".as_bytes()
    );
    assert_eq!(one("SELEC\u{feff}T 1").kind, Kind::Other);
}

#[test]
fn trigger_bodies_stay_whole() {
    let trigger = "CREATE TRIGGER t AFTER INSERT ON a BEGIN \
                   UPDATE b SET c = CASE WHEN 1 THEN 2 ELSE 3 END; DELETE FROM d; END;";
    let text = format!("{trigger} SELECT 1");
    assert_eq!(split(&text), [trigger, "SELECT 1"]);
    for head in [
        "CREATE TEMP TRIGGER",
        "create temporary trigger IF NOT EXISTS",
    ] {
        let trigger = format!("{head} t AFTER INSERT ON a BEGIN SELECT 1; SELECT 2; end;");
        assert_eq!(
            split(&format!("{trigger}SELECT 3;")),
            [trigger.as_str(), "SELECT 3;"]
        );
    }
    let explained = "EXPLAIN QUERY PLAN CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1; END;";
    assert_eq!(split(explained), [explained]);
    // A CASE outside a trigger ends nothing, and BEGIN alone begins no body.
    assert_eq!(split("SELECT CASE WHEN 1 THEN 2 END; SELECT 3").len(), 2);
    assert_eq!(
        split("BEGIN; INSERT INTO a VALUES(1); END; SELECT 1").len(),
        4
    );
    // Only CREATE TRIGGER opens one.
    assert_eq!(
        split("CREATE TABLE trigger_log(a); SELECT 1; SELECT 2").len(),
        3
    );
    assert_eq!(split("DROP TRIGGER t; SELECT 1").len(), 2);
}

#[test]
fn complete_text_ends_with_a_semicolon() {
    let complete = [
        "SELECT 1;",
        "SELECT 1; -- done",
        "SELECT 1; /* done */ ",
        "BEGIN;",
        "SELECT 1; SELECT 2;",
        "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1; END;",
        "SELECT ';';",
        "SELECT CASE WHEN 1 THEN 2 END;",
    ];
    let open = [
        "",
        "  ",
        "-- x",
        ";",
        "SELECT 1",
        "SELECT ';",
        "SELECT \";",
        "SELECT [;",
        "SELECT 1; /* open",
        "SELECT 1; SELECT 2",
        "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1;",
        "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1; END",
    ];
    for sql in complete {
        assert!(is_complete(sql), "{sql}");
    }
    for sql in open {
        assert!(!is_complete(sql), "{sql}");
    }
}

#[test]
fn kind_follows_from_the_verb() {
    let kinds = [
        ("select 1", Kind::Select),
        ("VALUES(1)", Kind::Values),
        ("INSERT INTO t VALUES(1)", Kind::Insert),
        ("replace into t values(1)", Kind::Replace),
        ("UPDATE t SET a=1", Kind::Update),
        ("DELETE FROM t", Kind::Delete),
        ("/* x */ -- y\n CREATE TABLE t(a)", Kind::Create),
        ("BEGIN IMMEDIATE", Kind::Begin),
        ("COMMIT", Kind::Commit),
        ("END TRANSACTION", Kind::Commit),
        ("ROLLBACK", Kind::Rollback),
        ("ROLLBACK TRANSACTION TO SAVEPOINT s", Kind::RollbackTo),
        ("SAVEPOINT s", Kind::Savepoint),
        ("RELEASE s", Kind::Release),
        ("PRAGMA user_version", Kind::Pragma),
        ("EXPLAIN DELETE FROM t", Kind::Explain),
        ("ATTACH 'x' AS y", Kind::Attach),
        ("VACUUM", Kind::Vacuum),
        ("WITH a AS (SELECT 1) SELECT * FROM a", Kind::Select),
        (
            "WITH RECURSIVE a(x) AS (SELECT 1), b AS NOT MATERIALIZED (VALUES(2)) DELETE FROM t",
            Kind::Delete,
        ),
        ("WITH a AS (INSERT) REPLACE INTO t VALUES(1)", Kind::Replace),
        ("SELEC 1", Kind::Other),
        ("(SELECT 1)", Kind::Other),
    ];
    for (sql, kind) in kinds {
        assert_eq!(one(sql).kind, kind, "{sql}");
    }
}

#[test]
fn writes_and_queries_are_distinguished() {
    let cases = [
        ("SELECT 1", false, true),
        ("EXPLAIN DELETE FROM t", false, true),
        ("INSERT INTO t VALUES(1)", true, false),
        ("INSERT INTO t VALUES(1) RETURNING a", true, true),
        ("PRAGMA table_info", false, true),
        ("PRAGMA foreign_keys = ON", true, true),
        ("PRAGMA optimize", true, true),
        ("CREATE TABLE t(a)", true, false),
        ("WITH x AS (SELECT 1) UPDATE t SET a=1", true, false),
        ("nonsense", true, false),
    ];
    for (sql, writes, rows) in cases {
        assert_eq!(
            (one(sql).may_write(), one(sql).returns_rows()),
            (writes, rows),
            "{sql}"
        );
    }
}

#[test]
fn effect_depends_on_the_kind_and_on_an_outer_transaction() {
    let cases = [
        ("COMMIT", Effect::Commit, Effect::Commit),
        ("END", Effect::Commit, Effect::Commit),
        ("RELEASE s", Effect::Commit, Effect::Write),
        ("SAVEPOINT s", Effect::Write, Effect::Write),
        ("ROLLBACK TO s", Effect::Write, Effect::Write),
        ("ROLLBACK", Effect::Read, Effect::Read),
        ("BEGIN IMMEDIATE", Effect::Read, Effect::Read),
        ("SELECT 1", Effect::Read, Effect::Read),
        ("INSERT INTO t VALUES(1)", Effect::Write, Effect::Write),
        ("PRAGMA user_version = 1", Effect::Write, Effect::Write),
        ("nonsense", Effect::Write, Effect::Write),
    ];
    for (sql, alone, nested) in cases {
        let statement = one(sql);
        assert_eq!(
            (statement.effect(false), statement.effect(true)),
            (alone, nested),
            "{sql}"
        );
    }
}

#[test]
fn pragma_optimize_is_executed_not_queried() {
    assert!(one("PRAGMA user_version").is_query());
    assert!(one("INSERT INTO t VALUES(1) RETURNING a").is_query());
    assert!(!one("PRAGMA optimize").is_query());
    assert!(!one("PRAGMA main.Optimize(2)").is_query());
    assert!(!one("INSERT INTO t VALUES(1)").is_query());
}

#[test]
fn returning_clause_is_recognised() {
    let clauses = [
        "INSERT INTO t VALUES(1) RETURNING id",
        "insert into t default values returning *",
        "DELETE FROM t WHERE a IN (1) RETURNING (a + 1)",
        "UPDATE t SET a = 'x' RETURNING a, b",
        "REPLACE INTO t VALUES(1)/**/returning/**/1",
        "WITH x AS (SELECT 1) INSERT INTO t SELECT * FROM x RETURNING id",
        "INSERT INTO t VALUES(1) ON CONFLICT DO NOTHING RETURNING id",
        "UPDATE t SET a = ? RETURNING 'x'",
    ];
    let names = [
        "SELECT returning FROM t",
        "SELECT 1 RETURNING 2",
        "INSERT INTO t(returning) VALUES(1)",
        "INSERT INTO t VALUES('RETURNING id')",
        "INSERT INTO t VALUES(1) -- RETURNING id",
        "INSERT INTO t VALUES(1) /* RETURNING id */",
        "UPDATE t SET \"returning\" = 1",
        "UPDATE t SET returning = 1",
        "UPDATE t SET a = returning",
        "UPDATE t SET a = 1, returning = 2",
        "UPDATE t SET a = t.returning WHERE b",
        "UPDATE returning.t SET a = 1",
        "DELETE FROM t WHERE a IN (SELECT returning FROM u)",
        "DELETE FROM t WHERE a + returning > 1",
        "WITH x AS (SELECT returning FROM t) SELECT * FROM x",
        "EXPLAIN INSERT INTO t VALUES(1) RETURNING id",
        "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1; END",
    ];
    for sql in clauses {
        assert!(one(sql).returning, "{sql}");
    }
    for sql in names {
        assert!(!one(sql).returning, "{sql}");
    }
}

#[test]
fn parameters_are_numbered_as_sqlite_does() {
    let count = |sql| one(sql).parameters.count;
    assert_eq!(count("SELECT 1"), 0);
    assert_eq!(count("SELECT ?, ?"), 2);
    assert_eq!(count("SELECT ?5, :a, ?"), 7);
    assert_eq!(count("SELECT :a, :a, @a, $a"), 3);
    assert_eq!(count("SELECT ?2, ?1, ?2"), 2);
    assert_eq!(count("SELECT '?', \"?\", [?], `?` -- ?\n /* ? */"), 0);
    assert_eq!(count("SELECT a.b, 1.5, x'00', :"), 0);
    assert_eq!(count("SELECT $a::b(c d), ?"), 1);
    assert_eq!(count("SELECT $a::b(c), ?"), 2);
    assert_eq!(count("SELECT :é"), 1);
    assert_eq!(count("SELECT ?99999999999999999999"), u32::MAX);

    let statement = one("SELECT :b, ?, @c, :b, $d::e, ?3");
    let names: [(&[u8], u32); 3] = [(b":b", 1), (b"@c", 3), (b"$d::e", 4)];
    assert_eq!(statement.parameters.names, names);
    assert!(statement.parameters.has_positional);
    assert!(!one("SELECT ?1, :a").parameters.has_positional);
}

#[test]
fn positional_values_follow_the_numbers() {
    let order = |sql| {
        let values = one(sql).parameters.positional_values().expect(sql);
        let indexes: Vec<_> = values.indexes().collect();
        assert!(indexes.iter().all(|index| *index < values.count() as usize));
        (values.count(), indexes)
    };
    let cases: [(&str, u32, &[usize]); 19] = [
        ("SELECT 1", 0, &[]),
        ("SELECT ?, ?", 2, &[0, 1]),
        ("SELECT ?2, ?1, ?2", 2, &[0, 1]),
        ("SELECT ?3, ?", 4, &[0, 1, 2, 3]),
        ("SELECT :b, @a, $c, :b", 3, &[0, 1, 2]),
        ("SELECT $1, $2", 2, &[0, 1]),
        ("SELECT $2, $1", 2, &[1, 0]),
        ("SELECT $2, $3, $1, $2, $3", 3, &[1, 2, 0]),
        ("SELECT $2", 2, &[1]),
        ("SELECT $01, $1", 1, &[0, 0]),
        ("SELECT $2::text, $1::int", 2, &[1, 0]),
        ("SELECT $1::int, $1, $2", 2, &[0, 0, 1]),
        ("SELECT $a::1, $1a::int", 2, &[0, 1]),
        (
            "SELECT '$9', \"$8\", [$7] /* $6 */, $2, -- $5\n $1",
            2,
            &[1, 0],
        ),
        ("SELECT $1, ?, $3, :a", 4, &[0, 1, 2, 3]),
        ("SELECT $1, ?1, ?2", 2, &[0, 1]),
        ("SELECT ?1, $2", 2, &[0, 1]),
        ("SELECT $0, $1a, $b", 3, &[0, 1, 2]),
        (
            "INSERT INTO t VALUES($3, $2, $1) RETURNING $2",
            3,
            &[2, 1, 0],
        ),
    ];
    for (sql, count, indexes) in cases {
        assert_eq!(order(sql), (count, indexes.to_vec()), "{sql}");
    }
    let endless = one("SELECT ?99999999999").parameters.positional_values();
    assert_eq!(endless.map(|values| values.count()), Ok(u32::MAX));
}

#[test]
fn contradicting_parameter_numbers_are_refused() {
    for sql in [
        "SELECT ?, $1",
        "SELECT $2, ?",
        "SELECT $2, ?1",
        "SELECT $2, $1, ?1",
        "SELECT $2, $1, ?3",
        "SELECT :a, $1",
        "SELECT $2, $1, $a",
    ] {
        let values = one(sql).parameters.positional_values();
        assert_eq!(values, Err(sql::MixedParameters), "{sql}");
    }
}

#[test]
fn each_statement_has_its_own_parameters() {
    let counts: Vec<_> = statements("SELECT ?; SELECT ?, ?; SELECT :a")
        .map(|s| s.parameters.count)
        .collect();
    assert_eq!(counts, [1, 2, 1]);
}

#[test]
fn effect_of_a_pragma_follows_from_its_name_and_its_value() {
    use dqlite_proto::sql::PragmaEffect::{
        Other, Reads, ReadsSchema, Refused, SetsSession, Writes,
    };

    let effect = |text: &str| one(&format!("PRAGMA {text}")).pragma.expect(text).effect();
    for (text, expected) in [
        ("main.Table_Info(t)", ReadsSchema),
        ("user_version", Reads),
        ("user_version = 1", Writes),
        ("optimize", Writes),
        ("'query_only'(1)", SetsSession),
        ("journal_mode", Other),
        ("unknown = 1", Other),
    ] {
        assert_eq!(effect(text), expected, "{text}");
    }

    for text in [
        "busy_timeout",
        "busy_timeout = 1",
        "journal_mode = OFF",
        "main.Locking_Mode = EXCLUSIVE",
        "page_size = 4096",
        "synchronous = FULL",
        "wal_checkpoint",
        "writable_schema = ON",
        "hard_heap_limit = 1000",
        "delete_database",
    ] {
        assert!(matches!(effect(text), Refused(_)), "{text}");
    }
}

#[test]
fn pragma_name_and_value_are_parsed() {
    let cases: [(&str, &[u8], bool); 7] = [
        ("PRAGMA optimize", b"optimize", false),
        ("pragma main.Optimize;", b"Optimize", false),
        ("PRAGMA optimize(0x10002)", b"optimize", true),
        ("PRAGMA optimize = 2", b"optimize", true),
        ("PRAGMA \"optimize\"", b"optimize", false),
        ("PRAGMA 'main'.[optimize]", b"optimize", false),
        ("PRAGMA /* x */ journal_mode=DELETE", b"journal_mode", true),
    ];
    for (sql, name, has_value) in cases {
        let pragma = one(sql).pragma.expect(sql);
        assert_eq!((pragma.name, pragma.has_value), (name, has_value), "{sql}");
    }
    assert!(
        one("PRAGMA optimize")
            .pragma
            .expect("a pragma")
            .is("OPTIMIZE")
    );
    assert_eq!(one("EXPLAIN PRAGMA optimize").pragma, None);
    assert_eq!(one("PRAGMA").pragma, None);
}

#[test]
fn or_rollback_is_recognised() {
    assert!(one("INSERT OR ROLLBACK INTO t VALUES(1)").or_rollback);
    assert!(one("update or /* x */ rollback t set a = 1").or_rollback);
    assert!(!one("INSERT OR ABORT INTO t VALUES('OR ROLLBACK')").or_rollback);
    assert!(!one("ROLLBACK").or_rollback);
}

#[test]
fn statement_offsets_are_bytes() {
    let text = " SELECT 'é' ; -- x\n UPDATE t SET a = 1 ";
    let places: Vec<_> = statements(text)
        .map(|s| (s.start, s.end(), s.terminated))
        .collect();
    assert_eq!(places, [(1, 14, true), (21, 39, false)]);
    assert_eq!(&text[21..39], "UPDATE t SET a = 1");
}

#[test]
fn invalid_utf8_is_split_as_well() {
    let statement = statements(b"SELECT '\xff\xfe;' ; x".as_slice())
        .next()
        .expect("a statement");
    assert_eq!(statement.text, b"SELECT '\xff\xfe;' ;");
    assert_eq!(statement.sql(), None);
}

#[test]
fn tokens_cover_the_text() {
    let kinds: Vec<_> = Tokens::new(b"a1 \"b\" 'c' .5 5.e3 ?1 ( ) , . ; --x\n=/*y")
        .map(|token| (token.kind, token.open))
        .collect();
    let expected = [
        TokenKind::Word,
        TokenKind::Quoted,
        TokenKind::Text,
        TokenKind::Number,
        TokenKind::Number,
        TokenKind::Parameter,
        TokenKind::Open,
        TokenKind::Close,
        TokenKind::Comma,
        TokenKind::Dot,
        TokenKind::Semicolon,
        TokenKind::Comment,
        TokenKind::Operator,
        TokenKind::Comment,
    ];
    assert_eq!(
        kinds.iter().map(|(kind, _)| *kind).collect::<Vec<_>>(),
        expected
    );
    assert_eq!(kinds.iter().filter(|(_, open)| *open).count(), 1);
}

#[test]
fn invalid_parameter_is_scanned_once() {
    for text in ["$a(".repeat(100), ":".repeat(101)] {
        let tokens: Vec<_> = Tokens::new(text.as_bytes()).collect();
        assert_eq!(tokens.len(), 1, "{text}");
        assert_eq!(tokens[0].kind, TokenKind::Operator);
    }
}

#[test]
fn vertical_tab_is_a_blank_only_after_another_blank() {
    assert_eq!(Tokens::new(b"a \x0b\x0bb").count(), 2);
    assert_eq!(Tokens::new(b"a\x0bb").count(), 3);
}

#[test]
fn star_makes_columns_variable() {
    let fixed = |sql: &str| statements(sql).next().unwrap().has_fixed_columns();
    for sql in [
        "SELECT id, count(*) FROM t",
        "SELECT count(*)",
        "SELECT 2*3, a * ? FROM t",
        "INSERT INTO t SELECT * FROM u",
        "DELETE FROM t RETURNING id",
    ] {
        assert!(fixed(sql), "{sql}");
    }
    for sql in [
        "SELECT * FROM t",
        "SELECT t.* FROM t",
        "SELECT 2*3, * FROM t",
        "SELECT a * b FROM t",
        "SELECT *",
        "DELETE FROM t RETURNING *",
    ] {
        assert!(!fixed(sql), "{sql}");
    }
}
