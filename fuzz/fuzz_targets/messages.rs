#![no_main]

#[path = "../src/log.rs"]
#[expect(dead_code, reason = "each target uses one function")]
mod log;

libfuzzer_sys::fuzz_target!(|data: &[u8]| log::messages(data));
