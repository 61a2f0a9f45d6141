//! Sends orders from many clients while leaders are killed.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use dqlite_testkit::Cluster;
use dqlite_testkit::cluster::await_that;
use serde_json::{Value, json};
use ureq::Body;
use ureq::http::Response;

const CLIENTS: usize = 16;
/// Each client must get this many answers between two killed leaders.
const ORDERS_EACH: usize = 5;

/// The running service.
struct Service {
    process: Child,
    url: String,
}

impl Service {
    fn start(cluster: &Cluster) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_orders"))
            .arg("127.0.0.1:0")
            .env(
                "DQLITE_URL",
                format!("dqlite://{}/shop", cluster.addresses().join(",")),
            )
            .stdout(Stdio::piped())
            .spawn()
            .expect("the service starts");
        let mut url = String::new();
        let output = process.stdout.take().expect("its output is a pipe");
        BufReader::new(output)
            .read_line(&mut url)
            .expect("it prints its address");
        let url = format!("{}/orders", url.trim());
        Self { process, url }
    }

    fn order(&self, item: &str, quantity: i64) -> Result<Value, ureq::Error> {
        let order = json!({ "item": item, "quantity": quantity }).to_string();
        let request = ureq::post(&self.url).content_type("application/json");
        read(request.send(order)?)
    }

    fn get(&self, path: &str) -> Result<Value, ureq::Error> {
        read(ureq::get(format!("{}{path}", self.url)).call()?)
    }
}

fn read(mut response: Response<Body>) -> Result<Value, ureq::Error> {
    let body = response.body_mut().read_to_string()?;
    Ok(serde_json::from_str(&body).expect("the answer is JSON"))
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Stops the clients, also if the test fails.
struct StopGuard<'s>(&'s AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn long_tier_no_request_is_lost_in_a_failover() {
    let kills = std::env::var("DQLITE_KILLS").map_or(2, |kills| kills.parse().expect("a number"));
    let executable = Path::new(env!("CARGO_BIN_EXE_orders")).with_file_name("dqlite");
    let cluster = Cluster::start(&executable, 3).expect("a cluster");
    let service = Service::start(&cluster);
    let (stop, answered) = (AtomicBool::new(false), AtomicUsize::new(0));

    let stored = thread::scope(|scope| {
        let running = StopGuard(&stop);
        let client = |client: usize| {
            let (service, stop, answered) = (&service, &stop, &answered);
            move || {
                let mut items = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let item = format!("item {client}.{}", items.len());
                    let order = service.order(&item, 1).expect("the order is accepted");
                    assert_eq!(order["item"], item.as_str());
                    let found = service.get(&format!("/{}", order["id"]));
                    assert_eq!(found.expect("the order is found"), order);
                    items.push(item);
                    answered.fetch_add(1, Ordering::Relaxed);
                }
                items
            }
        };
        let clients: Vec<_> = (0..CLIENTS).map(|n| scope.spawn(client(n))).collect();
        let wait_for_orders = || {
            let wanted = answered.load(Ordering::Relaxed) + CLIENTS * ORDERS_EACH;
            let wait = await_that("answers", || {
                let now = answered.load(Ordering::Relaxed);
                let failed = clients.iter().any(thread::ScopedJoinHandle::is_finished);
                if now >= wanted || failed {
                    Ok(())
                } else {
                    Err(now)
                }
            });
            wait.expect("the service continues");
        };
        for _ in 0..kills {
            wait_for_orders();
            let leader = cluster.wait_for_leader().expect("a leader");
            cluster.kill(leader).expect("the leader is killed");
            wait_for_orders();
            cluster.start_node(leader).expect("the node starts again");
            cluster.wait_for_voters(3).expect("all nodes are back");
        }
        drop(running);
        let items = clients
            .into_iter()
            .flat_map(|client| client.join().expect("no error"));
        items.collect::<BTreeSet<String>>()
    });

    let orders = service.get("").expect("all orders");
    let orders = orders.as_array().expect("a list");
    let items = orders
        .iter()
        .map(|order| order["item"].as_str().unwrap_or_default().to_owned());
    assert_eq!(orders.len(), stored.len(), "each order is stored once");
    assert_eq!(items.collect::<BTreeSet<_>>(), stored);
}

#[test]
fn errors_have_a_status() {
    let executable = Path::new(env!("CARGO_BIN_EXE_orders")).with_file_name("dqlite");
    let cluster = Cluster::start(&executable, 1).expect("a node");
    let service = Service::start(&cluster);
    let status = |answer| match answer {
        Err(ureq::Error::StatusCode(status)) => status,
        answer => panic!("{answer:?}"),
    };
    assert_eq!(status(service.get("/4711")), 404);
    assert_eq!(status(service.order("tea", 0)), 422);
}
