//! Gives the linker the arguments that executables with `dqlite-raft` need.

fn main() {
    dqlite_build::wrap_replaced_functions();
}
