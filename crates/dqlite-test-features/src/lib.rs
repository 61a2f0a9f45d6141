//! Gives each crate of the executable the same features in all unoptimized builds.
//!
//! Cargo compiles a crate, and all that depends on it, again for each set of features. The tests
//! and the Python module each add features to crates that the executable uses. Both builds contain
//! this empty crate, whose manifest names all those features. So `make test` takes the crates that
//! `make demo` has compiled. `tests/install/test_shared_crates.py` names a feature that is missing.
