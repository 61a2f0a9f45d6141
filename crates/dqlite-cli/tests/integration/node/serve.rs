//! `dqlite serve` and `dqlite play`, as a service manager and a terminal start them.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite_testkit::ports;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");

fn dqlite(words: &[&str]) -> Command {
    let mut command = Command::new(EXECUTABLE);
    command.args(words);
    command
}

fn serve_file(text: &str) -> (Output, String) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    fs::write(&file, text).unwrap();
    let output = dqlite(&["serve", file.to_str().unwrap()]).output().unwrap();
    let error = String::from_utf8(output.stderr.clone()).unwrap();
    let error = error.replace(directory.path().to_str().unwrap(), "");
    (output, error)
}

#[test]
fn wrong_files_are_explained() {
    let valid = "address = '127.0.0.1:1'\ndata_dir = '/nowhere'\n";
    for (text, reason) in [
        (
            "voter = 3\n",
            "/node.toml:3: voter = 3: unknown option; the nearest known name is voters",
        ),
        ("voters = 2\n", "/node.toml:3: voters = 2: must be odd"),
        ("voters = \n", "/node.toml:3: "),
        (
            "secret = 'a'\ntls_cert = 'b'\n",
            "/node.toml:3: secret and tls_cert exclude each other",
        ),
    ] {
        let (output, error) = serve_file(&format!("{valid}{text}"));
        assert_eq!(output.status.code(), Some(64), "{error}");
        assert!(error.contains(reason), "{error}");
    }
    let (output, error) = serve_file("data_dir = '/nowhere'");
    assert_eq!(output.status.code(), Some(64));
    assert!(error.contains("use --address"), "{error}");
    let (_, error) = serve_file("address = '127.0.0.1:1'\ndata_dri = '/nowhere'");
    assert!(
        error.contains(":2: data_dri") && error.contains("data_dir"),
        "{error}"
    );
}

/// Waits for a message to the service manager that begins like this.
fn await_notice(socket: &UnixDatagram, start: &str) {
    let mut bytes = [0; 4096];
    loop {
        let length = socket.recv(&mut bytes).unwrap();
        if bytes[..length].starts_with(start.as_bytes()) {
            return;
        }
    }
}

/// Returns the message of the next log entry that contains `part`.
fn await_log(lines: &mut impl Iterator<Item = std::io::Result<String>>, part: &str) -> String {
    for line in lines {
        let entry: Value = serde_json::from_str(&line.unwrap()).unwrap();
        assert!(entry["level"].is_string() && entry["timestamp"].is_string());
        let message = entry["message"].as_str().unwrap();
        if message.contains(part) {
            return message.to_owned();
        }
    }
    panic!("no {part:?} in the log");
}

fn start(file: &Path, notices: &Path) -> Child {
    let mut command = dqlite(&["serve", file.to_str().unwrap(), "--log-format", "json"]);
    command.env("NOTIFY_SOCKET", notices).stderr(Stdio::piped());
    command.spawn().unwrap()
}

#[test]
fn service_follows_signals() {
    let directory = tempfile::tempdir().unwrap();
    let (file, notices) = (directory.path().join("n.toml"), directory.path().join("s"));
    let socket = UnixDatagram::bind(&notices).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_mins(1)))
        .unwrap();
    let address = ports::free_address().unwrap();
    let options = format!(
        "address = '{address}'\ndata_dir = '{}/n'\n",
        directory.path().display()
    );
    fs::write(&file, &options).unwrap();
    let mut service = start(&file, &notices);
    let mut lines = BufReader::new(service.stderr.take().unwrap()).lines();
    let send = |signal| kill(Pid::from_raw(service.id().cast_signed()), signal).unwrap();
    await_notice(&socket, "EXTEND_TIMEOUT_USEC=");
    await_notice(&socket, "READY=1");
    await_notice(&socket, &format!("STATUS=ready, leader {address}"));

    fs::write(&file, format!("{options}trace_sql = 'info'\nvoters = 5\n")).unwrap();
    send(Signal::SIGHUP);
    await_log(&mut lines, "the new value of voters needs a restart");
    await_log(&mut lines, "reloaded");
    let config = dqlite::Config::parse(&format!("dqlite://{address}/app")).unwrap();
    let mut connection = Connection::open(&config).unwrap();
    connection.execute("CREATE TABLE t (a)", ()).unwrap();
    await_log(&mut lines, "ms in app: CREATE TABLE t (a)");
    drop(connection);

    send(Signal::SIGTERM);
    await_notice(&socket, "STOPPING=1\nEXTEND_TIMEOUT_USEC=35000000");
    assert!(service.wait().unwrap().success());
}

#[test]
fn unit_hands_private_files_to_the_service() {
    let directory = tempfile::tempdir().unwrap();
    let options = "address = '127.0.0.1:1'\ndata_dir = '/srv/n'\nadmin_address = '127.0.0.1:2'";
    fs::write(directory.path().join("n.toml"), options).unwrap();
    let words = [
        "serve",
        "--admin-token-file",
        "50%",
        "n.toml",
        "--print-unit",
        "--voters=5",
    ];
    let mut command = dqlite(&words);
    command.env("DQLITE_SECRET_FILE", "/etc/dqlite/secret");
    let output = command.current_dir(&directory).output().unwrap();
    let unit = String::from_utf8(output.stdout).unwrap();
    let unit = unit.replace(directory.path().to_str().unwrap(), "/here");
    for line in [
        "LoadCredential=secret_file:/etc/dqlite/secret\n",
        "LoadCredential=admin_token_file:/here/50%%\n",
        "LoadCredential=configuration:/here/n.toml\n",
        " serve ${CREDENTIALS_DIRECTORY}/configuration --voters=5 \
         --secret-file ${CREDENTIALS_DIRECTORY}/secret_file \
         --admin-token-file ${CREDENTIALS_DIRECTORY}/admin_token_file\n",
        "TimeoutStartSec=infinity\n",
    ] {
        assert!(unit.contains(line), "no {line} in {unit}");
    }
    let warnings = String::from_utf8(output.stderr).unwrap();
    assert!(warnings.contains("move data_dir there"), "{warnings}");
}

#[test]
fn playground_runs_statements() {
    let mut play = dqlite(&["play"]);
    let play = play.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut play = play.spawn().unwrap();
    let statements = b"CREATE TABLE t (a); INSERT INTO t VALUES (42); SELECT a FROM t;";
    play.stdin.take().unwrap().write_all(statements).unwrap();
    let output = play.wait_with_output().unwrap();
    assert!(output.status.success());
    assert_eq!(output.stdout, b"42\n");
}
