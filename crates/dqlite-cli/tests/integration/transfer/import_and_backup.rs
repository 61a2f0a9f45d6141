//! `dqlite import`, `export`, `backup` and `restore` with real nodes.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dqlite::Config;
use dqlite::blocking::Connection;
use dqlite::transfer::{Transfer, TransferErrorKind};
use dqlite_testkit::{Cluster, sqlite_reader};
use serde_json::Value;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const LONG: Duration = Duration::from_mins(1);

/// A database with every kind of table, index and value.
const EVERYTHING: &str = r#"
import sqlite3, sys
c = sqlite3.connect(sys.argv[1])
c.executescript('''
CREATE TABLE person (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, born DATE, ok BOOLEAN,
  r REAL);
CREATE TABLE "order" (person REFERENCES person (id), "a ""b" NUMERIC, twice AS (total * 2), total);
CREATE TABLE pair (k TEXT, n INT, v BLOB, PRIMARY KEY (n, k)) WITHOUT ROWID;
CREATE INDEX order_person ON "order" (person);
CREATE VIEW named AS SELECT name, total FROM person JOIN "order" ON person = person.id;
CREATE VIRTUAL TABLE doc USING fts5 (title, body);
CREATE VIRTUAL TABLE order_text USING fts5 (total, content='order');
CREATE VIRTUAL TABLE old_doc USING fts4 (x);
CREATE VIRTUAL TABLE box USING rtree (id, x0, x1);
CREATE TRIGGER loud AFTER INSERT ON person WHEN new.name = 'loud' BEGIN
  INSERT INTO pair VALUES ('t', CASE WHEN 1 THEN -1 END, new.name); END;
PRAGMA user_version = 42;
PRAGMA application_id = 7;
''')
values = [None, 1, 2**63 - 1, 0.1, float('inf'), '', 'text', 'a\0b', b'', b'\0\xff']
c.executemany('INSERT INTO person (name, born, ok, r) VALUES (?, ?, ?, ?)',
              [(f'p{n}', '2001-02-03', values[n % 10] if n % 4 else 'x', n / 7)
               for n in range(900)])
c.executemany('INSERT INTO "order" (rowid, person, "a ""b", total) VALUES (?, ?, ?, ?)',
              [(n * 3 + 5, n % 1000, values[n % 10], f'word{n}') for n in range(2000)])
c.executemany('INSERT INTO pair VALUES (?, ?, ?)', [(f'k{n % 7}', n, b'x' * n) for n in range(500)])
c.execute("INSERT INTO pair VALUES ('large', -2, zeroblob(5000000))")
c.execute("INSERT INTO pair VALUES ('no utf-8', -3, CAST(x'ff41' AS TEXT))")
c.executemany('INSERT INTO doc VALUES (?, ?)', [(f't{n}', f'lorem ipsum {n}') for n in range(300)])
c.execute("INSERT INTO order_text (order_text) VALUES ('rebuild')")
c.execute("INSERT INTO doc (doc, rank) VALUES ('automerge', 2)")
c.executemany('INSERT INTO old_doc VALUES (?)', [(f'old {n}',) for n in range(50)])
c.executemany('INSERT INTO box VALUES (?, ?, ?)', [(n, n * 0.3, n * 0.3 + 1) for n in range(100)])
c.execute('DELETE FROM person WHERE id = 900')
c.commit()
"#;

/// A database that takes some seconds to copy.
const LARGE: &str = "
import os, sqlite3, sys
c = sqlite3.connect(sys.argv[1])
c.execute('CREATE TABLE t (n INTEGER PRIMARY KEY, v)')
c.executemany('INSERT INTO t VALUES (?, ?)', ((n, os.urandom(1000)) for n in range(60000)))
c.commit()
";

/// Prints what differs between two databases, apart from the order of boxes in an R-tree.
const DIFFERENCE: &str = r#"
import sqlite3, sys
first, second = (sqlite3.connect(path) for path in sys.argv[1:])
for c in (first, second):
    c.text_factory = bytes
schema = '''SELECT type, name, sql FROM sqlite_master ORDER BY 1, 2'''
assert first.execute(schema).fetchall() == second.execute(schema).fetchall()
tables = '''SELECT name FROM pragma_table_list
  WHERE schema = 'main' AND type <> 'shadow' AND name NOT LIKE 'sqlite%' '''
for name, in first.execute(tables).fetchall():
    rows = f'SELECT * FROM "{name.decode()}"'
    if sorted(first.execute(rows), key=repr) != sorted(second.execute(rows), key=repr):
        print(name.decode())
for sql in ('PRAGMA user_version', 'PRAGMA application_id', 'SELECT * FROM sqlite_sequence',
            "SELECT rowid FROM order_text WHERE order_text MATCH 'word77'",
            "SELECT count(*) FROM doc WHERE doc MATCH 'ipsum'", 'SELECT * FROM doc_config'):
    if (found := first.execute(sql).fetchall()) != second.execute(sql).fetchall() or not found:
        print(sql)
"#;

fn python(script: &str, paths: &[&Path]) -> String {
    let mut command = Command::new("python3");
    let output = command
        .args(["-I", "-c", script])
        .args(paths)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

fn command(arguments: &[&str], directory: &Path) -> Command {
    let mut command = Command::new(EXECUTABLE);
    command.args(arguments).current_dir(directory);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn run(arguments: &[&str], directory: &Path) -> (i32, String, String) {
    let output: Output = command(arguments, directory).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (
        output.status.code().unwrap_or(-1),
        text(output.stdout),
        text(output.stderr),
    )
}

fn success(arguments: &[&str], directory: &Path) -> Value {
    let (status, out, err) = run(&[arguments, &["--json"]].concat(), directory);
    assert_eq!(status, 0, "{err}");
    serde_json::from_str(&out).unwrap()
}

fn target(cluster: &Cluster, database: &str) -> String {
    format!("{}/{database}", cluster.addresses().join(","))
}

/// Runs a statement. While a database has a table, imports copy rows instead of pages.
fn execute(target: &str, sql: &str) {
    let mut connection = Connection::open(&Config::parse(target).unwrap()).unwrap();
    connection.execute(sql, ()).unwrap();
}

/// Waits until an import has committed some rows.
fn wait_until_half(target: &str, child: &mut Child) {
    let config = Config::parse(target).unwrap();
    let deadline = Instant::now() + LONG;
    while Instant::now() < deadline {
        assert!(
            child.try_wait().unwrap().is_none(),
            "the import ended too early"
        );
        let rows = Connection::open(&config).and_then(|mut open| {
            open.query_scalar::<i64>("SELECT max(rows) FROM _dqlite_import", ())
        });
        if rows.is_ok_and(|rows| rows > 0) {
            return;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    panic!("no rows arrived");
}

#[test]
fn long_tier_copied_database_is_equal() {
    let folder = tempfile::tempdir().unwrap();
    let here = folder.path();
    python(EVERYTHING, &[&here.join("old.db")]);
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 3).unwrap();
    let app = target(&cluster, "app");
    execute(&app, "CREATE TABLE other (v)");
    let report = success(&["import", "old.db", &app], here);
    execute(&app, "DROP TABLE other");
    assert_eq!(report["method"], "rows");
    assert_eq!(
        (&report["tables"], &report["compared"]),
        (&7.into(), &true.into())
    );
    let backup = success(
        &[
            "backup",
            &app,
            "-o",
            "new.db.lz4",
            "--compress",
            "--from",
            "leader",
        ],
        here,
    );
    assert_eq!(backup["leader"], true);
    let copy = target(&cluster, "copy");
    let restored = success(&["restore", "new.db.lz4", &copy], here);
    assert_eq!(restored["method"], "pages");
    assert_eq!(restored["rows"], report["rows"]);
    success(&["backup", &copy, "-o", "new.db", "--from", "leader"], here);
    assert_eq!(
        python(DIFFERENCE, &[&here.join("old.db"), &here.join("new.db")]),
        ""
    );

    // Existing data is safe.
    let (status, _, error) = run(&["import", "old.db", &app], here);
    assert_eq!(status, 5, "{error}");
    assert!(error.contains("has the table person and"), "{error}");
    let (status, _, error) = run(&["restore", "old.db", &app], here);
    assert!(status == 5 && error.contains("--force"), "{error}");
    let (status, _, error) = run(&["backup", &app, "-o", "new.db"], here);
    assert!(status == 5 && error.contains("exists already"), "{error}");
    let (status, _, error) = run(&["restore", "old.db", &app, "--force"], here);
    assert_eq!(status, 0, "{error}");
    let saved = error.split_whitespace().last().unwrap();
    let count = sqlite_reader::query(&here.join(saved), "SELECT count(*) FROM pair").unwrap();
    assert_eq!(count, "502");
}

#[test]
fn long_tier_import_continues_after_failover_and_kill() {
    let folder = tempfile::tempdir().unwrap();
    let here = folder.path();
    python(LARGE, &[&here.join("old.db")]);
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 3).unwrap();
    let app = target(&cluster, "app");
    let import = ["import", "old.db", &app, "--json"];
    execute(&app, "CREATE TABLE other (v)");

    let mut first = command(&import, here).spawn().unwrap();
    wait_until_half(&app, &mut first);
    first.kill().unwrap();
    first.wait().unwrap();

    let mut second = command(&import, here).spawn().unwrap();
    cluster.kill(cluster.wait_for_leader().unwrap()).unwrap();
    let output = second
        .wait()
        .map(|_| second.wait_with_output().unwrap())
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (&report["rows"], &report["continued"]),
        (&60000.into(), &true.into())
    );

    execute(&app, "DROP TABLE other");
    // A follower may lack the last transaction.
    success(&["backup", &app, "-o", "new.db", "--from", "leader"], here);
    let sql = "SELECT count(*), sum(n), (SELECT count(*) FROM sqlite_master) FROM t";
    let [old, new] = ["old.db", "new.db"].map(|file| sqlite_reader::query(&here.join(file), sql));
    assert_eq!(old.unwrap(), new.unwrap());
}

#[test]
fn damaged_files_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let here = folder.path();
    python(EVERYTHING, &[&here.join("old.db")]);
    let whole = fs::read(here.join("old.db")).unwrap();
    let mut damaged = whole.clone();
    let middle = damaged.len() / 2;
    damaged[4096..middle].fill(7);
    fs::write(here.join("damaged.db"), damaged).unwrap();
    fs::write(here.join("text.db"), "no database").unwrap();
    fs::write(here.join("empty.db"), "").unwrap();
    // Nothing is sent, so no server is needed.
    for (file, status, reason) in [
        ("damaged.db", 2, "damaged.db: the database is corrupt: "),
        ("text.db", 2, "not an SQLite database"),
        ("empty.db", 2, "the file is empty"),
        ("none.db", 1, "No such file"),
    ] {
        let (code, _, error) = run(&["restore", file, "127.0.0.1:1/app"], here);
        assert!(
            code == status && error.contains(reason),
            "{file}: {code} {error}"
        );
    }
    let (code, _, error) = run(
        &["backup", "127.0.0.1:1/app", "-o", "x", "--patience", "1ms"],
        here,
    );
    assert!(code == 3 && error.contains("refused"), "{code} {error}");
    assert_eq!(
        fs::read_dir(here).unwrap().count(),
        4,
        "no unfinished files"
    );
}

/// Writes samples of all text formats, some of them with errors.
fn write_text_files(here: &Path) {
    // As a German spreadsheet saves it: windows-1252, a title, decimal commas, empty rows.
    let german =
        b"Umsatz 2024;;\r\n;;\r\nid;name;preis\r\n1;M\xfcller;1.234,50\r\n\r\n2;=1+1;0,5\r\n";
    fs::write(here.join("german.csv"), german).unwrap();
    fs::write(
        here.join("more.csv"),
        "name,id\n\"a\n\"\"b\"\"\",3\nx,1\n\"\",4\n",
    )
    .unwrap();
    fs::write(here.join("bad.csv"), "id,name\n1,a\n2\n").unwrap();
    fs::write(
        here.join("rows.jsonl"),
        "{\"id\":1}\n{\"id\":2.5,\"v\":[1]}\n",
    )
    .unwrap();
    let dump = "BEGIN; CREATE TABLE u (v); INSERT INTO u VALUES ('a;\n--b'); COMMIT;";
    fs::write(here.join("dump.sql"), dump).unwrap();
    fs::write(here.join("cut.sql"), &dump[..dump.len() - 8]).unwrap();
}

#[test]
fn text_files_are_imported_and_exported() {
    let folder = tempfile::tempdir().unwrap();
    let here = folder.path();
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let app = target(&cluster, "app");
    write_text_files(here);

    assert_eq!(
        success(
            &[
                "import",
                "german.csv",
                &app,
                "--table",
                "t",
                "--encoding=cp1252"
            ],
            here
        )["rows"],
        2
    );
    let query = |sql: &str| {
        let file = here.join("check.db");
        success(&["export", &app, "--force", "-o", "check.db"], here);
        sqlite_reader::query(&file, sql).unwrap()
    };
    assert_eq!(query("SELECT * FROM t"), "1|Müller|1234.5\n2|=1+1|0.5");
    success(&["export", &app, "--table", "t", "-o", "t.csv"], here);
    let text = fs::read_to_string(here.join("t.csv")).unwrap();
    assert!(text.ends_with("\r\n2,\"'=1+1\",0.5\r\n"), "{text}");
    success(&["import", "t.csv", &app, "--table", "back"], here);
    assert_eq!(query("SELECT * FROM t EXCEPT SELECT * FROM back"), "");
    success(&["import", "rows.jsonl", &app], here);
    success(&["import", "dump.sql", &app], here);
    let (status, _, error) = run(&["import", "cut.sql", &app], here);
    assert!(
        status == 2 && error.contains("incomplete"),
        "{status} {error}"
    );
    assert_eq!(query("SELECT id, v FROM rows"), "1|None\n2.5|[1]");
    assert_eq!(query("SELECT * FROM u"), "a;\n--b");
}

#[test]
fn bad_rows_stop_an_import_or_are_left_out() {
    let folder = tempfile::tempdir().unwrap();
    let here = folder.path();
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let app = target(&cluster, "app");
    write_text_files(here);
    success(
        &[
            "import",
            "german.csv",
            &app,
            "--table",
            "t",
            "--encoding=cp1252",
        ],
        here,
    );
    let query = |sql: &str| {
        success(&["export", &app, "--force", "-o", "check.db"], here);
        sqlite_reader::query(&here.join("check.db"), sql).unwrap()
    };

    // Rows for an existing table: all of them, or only the good ones.
    Connection::open(&Config::parse(&app).unwrap())
        .unwrap()
        .execute("CREATE UNIQUE INDEX t_id ON t (id)", ())
        .unwrap();
    let more = ["import", "more.csv", &app, "--table", "t"];
    let (status, _, error) = run(&more, here);
    assert!(
        status == 1 && error.contains("line 4: UNIQUE"),
        "{status} {error}"
    );
    assert_eq!(
        query("SELECT count(*), (SELECT count(*) FROM sqlite_master) FROM t"),
        "2|2"
    );
    let skips = ["--on-bad-row", "skip", "--rejects", "rejects.csv"];
    let report = success(&[&more[..], &skips].concat(), here);
    assert_eq!(
        (&report["rows"], &report["skipped"]),
        (&2.into(), &1.into())
    );
    let rejects = fs::read_to_string(here.join("rejects.csv")).unwrap();
    assert!(
        rejects.starts_with("line,reason,name,id\r\n4,") && rejects.ends_with("t.id,x,1\r\n"),
        "{rejects}"
    );
    let added = "SELECT id, quote(name) FROM t WHERE id > 2";
    assert_eq!(query(added), "3|'a\n\"b\"'\n4|''");

    let (status, _, error) = run(&["import", "bad.csv", &app], here);
    assert!(
        status == 2 && error.contains("line 3 has 1"),
        "{status} {error}"
    );
    let bad = ["import", "bad.csv", &app, "--on-bad-row"];
    let skips = ["skip", "--table", "good", "--rejects", "short.csv"];
    success(&[&bad[..], &skips].concat(), here);
    let rejects = fs::read_to_string(here.join("short.csv")).unwrap();
    let expected = "line,reason,id,name\r\n3,1 values instead of 2,2\r\n";
    assert_eq!(rejects, expected);
    success(&[&bad[..], &["pad"]].concat(), here);
    assert_eq!(query("SELECT quote(name) FROM bad"), "'a'\nNULL");
}

#[test]
fn library_reports_progress_and_kind_of_error() {
    let folder = tempfile::tempdir().unwrap();
    let here = folder.path();
    python(EVERYTHING, &[&here.join("old.db")]);
    let cluster = Cluster::start(EXECUTABLE.as_ref(), 1).unwrap();
    let app = target(&cluster, "app");
    let phases = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&phases);
    let import = || Transfer::import(here.join("old.db"), &app).executable(EXECUTABLE);
    let report = import().on_progress(move |progress| {
        seen.lock().unwrap().push(progress.phase.clone());
    });
    assert_eq!(report.run().unwrap().tables, 7);
    let mut phases = phases.lock().unwrap().clone();
    phases.dedup();
    assert_eq!(phases, ["checking", "copying"]);
    assert_eq!(import().run().unwrap_err().kind, TransferErrorKind::Exists);
    let backup = Transfer::backup(&app, here.join("new.db")).executable(EXECUTABLE);
    assert_eq!(backup.run().unwrap().sha256.unwrap().len(), 64);

    // Old backups make room for new ones.
    fs::create_dir(here.join("backups")).unwrap();
    let old = here.join("backups/app-20240101T000000Z.db");
    fs::write(&old, "").unwrap();
    success(&["backup", &app, "-o", "backups", "--keep", "last=1"], here);
    assert!(!old.exists());
    assert_eq!(fs::read_dir(here.join("backups")).unwrap().count(), 2);
}
