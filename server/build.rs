//! Adds the git commit to the binary.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=ELASTICKV_BUILD_SHA");
    let sha = std::env::var("ELASTICKV_BUILD_SHA").ok().or_else(head).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo:rustc-env=ELASTICKV_BUILD_SHA={sha}");
}

fn head() -> Option<String> {
    // Git's reflog changes with every commit and checkout, even if HEAD keeps naming the same branch.
    println!("cargo:rerun-if-changed={}", git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !text.is_empty()).then_some(text)
}
