//! The order of calls to the engine's C interface, and what happens if one fails. The tests compile
//! a small fake engine, because the real one aborts after calls in the wrong order and its calls
//! rarely fail.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Command;

use dqlite_node::engine::{Dialer, Engine, EngineConfig, EngineError, Library};
use libdqlite_sys::Sqlite;
use tempfile::TempDir;

/// The fake engine. It writes the name of each call to a file, and the call named by FAIL fails.
const SOURCE: &str = r#"
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
typedef unsigned long long u64;
static int (*connect_func)(void *, const char *, int *);
static void *connect_arg;
static char message[64];
static void note(const char *call) {
    FILE *file = fopen(LOG, "a"); fprintf(file, "%s\n", call); fclose(file);
}
static int done(const char *call) {
    note(call);
    if (strcmp(call, FAIL) != 0) return 0;
    snprintf(message, sizeof message, "%s", REASON);
    return 1;
}
#define SET(name, type) int dqlite_node_set_##name(void *n, type v) { return done(#name); }
int dqlite_version_number(void) { return 11801; }
int dqlite_node_create(u64 id, const char *a, const char *d, void **n) {
    *n = message; return done("create");
}
void dqlite_node_destroy(void *n) { note("destroy"); }
int dqlite_node_set_bind_address(void *n, const char *a) { note(a); return done("bind"); }
const char *dqlite_node_get_bind_address(void *n) { return "@engine"; }
int dqlite_node_set_connect_func(void *n, int (*f)(void *, const char *, int *), void *arg) {
    connect_func = f; connect_arg = arg; return 0;
}
SET(network_latency_ms, unsigned)
SET(failure_domain, u64)
SET(block_size, unsigned long)
SET(auto_recovery, bool)
SET(snapshot_compression, bool)
int dqlite_node_set_snapshot_params(void *n, unsigned a, unsigned b) {
    return done("snapshot_params");
}
int dqlite_node_start(void *n) {
    int fd = -1;
    int code = connect_func(connect_arg, "peer:1", &fd);
    note(code == 0 && fd >= 0 ? "connected" : code != 0 && fd == -1 ? "not connected" : "?");
    return done("start");
}
int dqlite_node_stop(void *n) { return done("stop"); }
const char *dqlite_node_errmsg(void *n) { note("errmsg"); return message; }
"#;

struct FakeEngine {
    directory: TempDir,
    library: &'static Library,
}

impl FakeEngine {
    fn working() -> Self {
        Self::failing("nothing", "")
    }

    fn failing(call: &str, reason: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let at = |name: &str| directory.path().join(name);
        let (code, library, log) = (at("engine.c"), at("libmade.so"), at("calls"));
        // The loader looks these up, but the tests never call them.
        let unused = Sqlite::NAMES
            .iter()
            .map(|name| format!("void {name}(void) {{}}\n"));
        std::fs::write(&code, SOURCE.to_owned() + &unused.collect::<String>()).unwrap();
        std::fs::write(&log, "").unwrap();
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-w"])
            .arg(format!("-DLOG=\"{}\"", log.display()))
            .arg(format!("-DFAIL=\"{call}\""))
            .arg(format!("-DREASON=\"{reason}\""))
            .arg("-o")
            .args([&library, &code])
            .status()
            .unwrap();
        assert!(status.success());
        let library = Library::open_with(&library, true).unwrap();
        Self { directory, library }
    }

    fn config(&self) -> EngineConfig {
        EngineConfig::new(1, "peer:2", self.directory.path())
    }

    fn run(&self, config: &EngineConfig, dialer: Dialer) -> Result<(), EngineError> {
        let bound = Engine::create(self.library, config, dialer)?.bind()?;
        assert_eq!(bound.abstract_name(), "engine");
        bound.start()?.stop()
    }

    /// The calls after the options have been set.
    fn calls(&self) -> Vec<String> {
        let all = std::fs::read_to_string(self.directory.path().join("calls")).unwrap();
        let after = all
            .rsplit_once("snapshot_params\n")
            .map_or(all.as_str(), |(_, after)| after);
        after.lines().map(str::to_owned).collect()
    }
}

fn dialer() -> Dialer {
    Box::new(|address| {
        assert_eq!(address, "peer:1");
        File::open("/dev/null").map(OwnedFd::from)
    })
}

#[test]
fn lifecycle_calls_are_ordered() {
    let engine = FakeEngine::working();
    engine.run(&engine.config(), dialer()).unwrap();
    assert_eq!(
        engine.calls(),
        ["@", "bind", "connected", "start", "stop", "destroy"]
    );
}

#[test]
fn failed_create_or_bind_destroys_node() {
    for (call, before) in [("create", &["create"][..]), ("bind", &["@", "bind"])] {
        let engine = FakeEngine::failing(call, "no luck");
        let error = engine.run(&engine.config(), dialer()).unwrap_err();
        assert_eq!(
            (error.step(), error.code(), error.message()),
            (call, 1, "no luck")
        );
        assert_eq!(engine.calls(), [before, &["errmsg", "destroy"]].concat());
    }
}

#[test]
fn failed_start_destroys_node() {
    let engine = FakeEngine::failing("start", "");
    let error = engine.run(&engine.config(), dialer()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "start: the engine gave no reason (code 1)"
    );
    assert_eq!(
        engine.calls(),
        ["@", "bind", "connected", "start", "errmsg", "destroy"]
    );
}

#[test]
fn running_node_is_never_destroyed() {
    let engine = FakeEngine::working();
    let bound = Engine::create(engine.library, &engine.config(), dialer())
        .unwrap()
        .bind()
        .unwrap();
    drop(bound.start().unwrap());
    assert_eq!(engine.calls(), ["@", "bind", "connected", "start"]);
    let engine = FakeEngine::failing("stop", "stuck");
    assert_eq!(
        engine
            .run(&engine.config(), dialer())
            .unwrap_err()
            .to_string(),
        "stop: stuck (code 1)"
    );
    assert_eq!(engine.calls().last().unwrap(), "errmsg");
}

#[test]
fn dialer_errors_and_panics_are_contained() {
    let refusing: Dialer = Box::new(|_| Err(io::Error::other("no route")));
    let panicking: Dialer = Box::new(|_| panic!("a bug in the dialer"));
    for dialer in [refusing, panicking] {
        let engine = FakeEngine::working();
        engine.run(&engine.config(), dialer).unwrap();
        assert_eq!(engine.calls()[2], "not connected");
    }
}

#[test]
fn unsupported_option_is_named() {
    let engine = FakeEngine::working();
    let dynamic = EngineConfig {
        snapshot_trailing_dynamic: true,
        ..engine.config()
    };
    let patient = EngineConfig {
        busy_timeout_ms: 1234,
        ..engine.config()
    };
    let options = [
        (dynamic, "snapshot_trailing_strategy=dynamic"),
        (patient, "busy_timeout_ms"),
    ];
    for (config, option) in options {
        let error = engine.run(&config, dialer()).unwrap_err();
        assert_eq!(error.step(), option);
        let place = engine.library.path().display().to_string();
        for word in ["needs engine >= 1.18.2", "1.18.1", &place] {
            assert!(error.to_string().contains(word), "no {word} in: {error}");
        }
        assert_eq!(engine.calls().last().unwrap(), "destroy");
    }
}

#[test]
fn rejected_option_is_named() {
    let engine = FakeEngine::failing("block_size", "bad size");
    let config = EngineConfig {
        block_size_bytes: Some(3),
        ..engine.config()
    };
    let error = engine.run(&config, dialer()).unwrap_err();
    assert_eq!(error.to_string(), "block_size_bytes: bad size (code 1)");
}

#[test]
fn overlong_values_are_rejected() {
    let engine = FakeEngine::working();
    let long = EngineConfig {
        data_dir: PathBuf::from("d".repeat(895)),
        ..engine.config()
    };
    let cut = EngineConfig {
        address: "peer\0:1".into(),
        ..engine.config()
    };
    for (config, option, reason) in [(long, "data_dir", "894"), (cut, "address", "NUL")] {
        let error = engine.run(&config, dialer()).unwrap_err();
        assert_eq!((error.step(), error.code()), (option, 0));
        assert!(error.message().contains(reason), "{error}");
    }
    assert_eq!(engine.calls(), Vec::<String>::new());
}
