//! The machine and commit of a measurement.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

pub fn describe() -> Value {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let field = |path: &str, name: &str| {
        let text = read(path);
        Some(text.lines().find(|line| line.starts_with(name))?.split_once(':')?.1.trim().to_owned())
    };
    json!({
        "processor": field("/proc/cpuinfo", "model name"),
        "cores": std::thread::available_parallelism().map_or(0, usize::from),
        "memory": field("/proc/meminfo", "MemTotal"),
        "kernel": read("/proc/sys/kernel/osrelease").trim(),
        "commit": commit(),
    })
}

pub fn commit() -> String {
    let root = elastickv_tests::workspace::root();
    let output = Command::new("git").current_dir(root).args(["describe", "--always", "--dirty"]).output();
    output.map_or_default(|out| String::from_utf8_lossy(&out.stdout).trim().to_owned())
}
