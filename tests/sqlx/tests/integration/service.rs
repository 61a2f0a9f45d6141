//! Three instances of the service in `examples/rust/shop`, each only the one file.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dqlite::Node;
use dqlite::testing::free_address;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_mins(1);

struct Instance(Child);

impl Drop for Instance {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Cargo names only the programs of a test's own package. This one lies in the target directory,
/// as does the executable that it embeds.
fn built_program() -> PathBuf {
    let program = Path::new(env!("DQLITE_EXECUTABLE")).with_file_name("debug/shop");
    assert!(program.exists(), "`make test-sqlx` builds the example");
    program
}

/// The program, without any way to find another executable.
fn shop(folder: &Path) -> Command {
    let copy = folder.join("shop");
    if !copy.exists() {
        // A copy by this process could be open for writing in a child of another test.
        let copied = Command::new("cp").arg(built_program()).arg(&copy).status();
        assert!(copied.unwrap().success());
    }
    let mut command = Command::new(copy);
    command.env_clear().current_dir(folder);
    command
}

fn dqlite(folder: &Path, arguments: &[&str]) -> String {
    let output = shop(folder).arg("dqlite").args(arguments).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn until<T>(mut find: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(begun.elapsed() < TIMEOUT);
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn orders_survive_the_instance_that_leads() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, nodes) = (folder.path(), [(); 3].map(|()| free_address().unwrap()));
    let cluster = nodes.join(",");
    dqlite(folder, &["secret", "new", "secret"]);
    let start = |node: &String| {
        let mut command = shop(folder);
        command.args(["127.0.0.1:0", &cluster, node, "secret"]);
        command.env("SHOP_ADDRESS", node);
        Instance(command.stdout(Stdio::piped()).spawn().unwrap())
    };
    let mut instances: Vec<_> = nodes.iter().map(start).collect();
    let url = |it: &mut Instance| BufReader::new(it.0.stdout.take()?).lines().next()?.ok();
    let urls: Vec<_> = instances.iter_mut().map(|it| url(it).unwrap()).collect();
    let order = json!({"item": "tea", "quantity": 2});
    let store = |url: &str, id| {
        let request = ureq::put(format!("{url}/orders/{id}")).content_type("application/json");
        request.send(order.to_string())
    };
    store(&urls[0], 1).unwrap();

    let secret = folder.join("secret");
    let url = format!("dqlite://{cluster}/shop?secret_file={}", secret.display());
    let config = dqlite::Config::parse(&url).unwrap();
    let mut admin = dqlite::admin::blocking::Admin::new(&config);
    let has_voters = |members: &[dqlite::NodeInfo]| {
        members
            .iter()
            .filter(|it| it.role == dqlite::Role::Voter)
            .count()
            == 3
    };
    until(|| admin.cluster().ok().filter(|members| has_voters(members)));
    let leader = dqlite::blocking::Connection::open(&config).unwrap();
    let leader = nodes.iter().position(|it| it == leader.address()).unwrap();
    let stopped = &mut instances[leader].0;
    assert!(
        Command::new("kill")
            .arg(stopped.id().to_string())
            .status()
            .unwrap()
            .success()
    );
    assert!(stopped.wait().unwrap().success());

    let other = &urls[(leader + 1) % 3];
    store(other, 2).unwrap();
    for id in [1, 2] {
        let mut response = ureq::get(format!("{other}/orders/{id}")).call().unwrap();
        let found = response.body_mut().read_to_string().unwrap();
        assert_eq!(serde_json::from_str::<Value>(&found).unwrap(), order);
    }
}

#[test]
fn program_has_the_licences() {
    let folder = tempfile::tempdir().unwrap();
    let text = dqlite(folder.path(), &["licenses"]);
    assert!(text.contains("GNU LESSER GENERAL PUBLIC LICENSE"));
}

#[test]
fn shared_node_runs_from_the_program() {
    let folder = tempfile::tempdir().unwrap();
    let builder = Node::builder(free_address().unwrap(), folder.path().join("node"));
    let builder = builder.executable(dqlite::embedded_executable().unwrap());
    let builder = builder.option("shared", true).option("shared_linger", 0);
    let node = builder.start().unwrap();
    node.wait_ready(TIMEOUT).unwrap();
    let executable = std::fs::read_link(format!("/proc/{}/exe", node.pid().unwrap())).unwrap();
    assert!(executable.to_string_lossy().starts_with("/memfd:dqlite"));
    node.stop().unwrap();
}
