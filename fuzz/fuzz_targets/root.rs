#![no_main]

#[path = "../src/store.rs"]
#[expect(dead_code, reason = "each target uses one function")]
mod store;

libfuzzer_sys::fuzz_target!(|data: &[u8]| store::root(data));
