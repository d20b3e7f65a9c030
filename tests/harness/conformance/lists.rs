//! Files that list tests.
//!
//! Empty lines separate groups. A group starts with its reason, in lines that begin with `#`. Each other line is
//! `SUITE: NAME OF THE TEST`.

use anyhow::{Context, Result, ensure};

#[derive(Debug)]
pub struct TestList(Vec<(&'static str, &'static str)>);

impl TestList {
    pub fn parse(text: &'static str, suites: &[&str]) -> Result<Self> {
        let mut tests = Vec::new();
        for group in text.split_terminator("\n\n") {
            ensure!(group.starts_with('#'), "this group has no reason:\n{group}");
            for line in group.lines().filter(|line| !line.starts_with('#')) {
                let test = line.split_once(": ").filter(|(suite, _)| suites.contains(suite));
                tests.push(test.with_context(|| format!("this line does not start with a suite: {line}"))?);
            }
        }
        Ok(Self(tests))
    }

    pub fn of(&self, suite: &str) -> Vec<&'static str> {
        self.0.iter().filter(|(its_suite, _)| *its_suite == suite).map(|(_, name)| *name).collect()
    }
}
