//! Compiles the Rust examples of the manual as documentation tests.

macro_rules! pages {
    ($($page:ident = $file:literal;)*) => {
        $(#[doc = include_str!(concat!("../../../docs/", $file))] mod $page {})*
    };
}

pages! {
    backup = "backup.md";
    changes = "changes.md";
    connections = "connections.md";
    errors = "errors.md";
    functions = "functions.md";
    leases = "leases.md";
    monitoring = "monitoring.md";
    nodes = "nodes.md";
    queues = "queues.md";
    rust = "rust.md";
    transactions = "transactions.md";
}
