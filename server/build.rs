//! Adds the git commit to the binary.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=ELASTICKV_BUILD_SHA");
    // Git's reflog changes with every commit and checkout, even if HEAD keeps naming the same branch.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo:rerun-if-changed={log}");
    }
    let from_env = std::env::var("ELASTICKV_BUILD_SHA").ok();
    let from_git = || git(&["rev-parse", "--short=12", "HEAD"]);
    let sha = from_env.or_else(from_git).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo:rustc-env=ELASTICKV_BUILD_SHA={sha}");
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !text.is_empty()).then_some(text)
}
