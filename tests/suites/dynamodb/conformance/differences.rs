//! Lists of the tests that we do not pass, and the check that a list is complete and current.
//!
//! A list has the format of [`TestList`]. Instead of a suite, each line starts with one of these words:
//!
//! - `fails`: the test must fail.
//! - `wording`: the test must fail, but must pass in a second run that is less strict about error messages.
//! - `random`: the test passes or fails by chance, so it never counts as passed.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use elastickv_tests::conformance::{Results, TestList};

#[derive(Debug)]
pub struct Differences {
    fails: Vec<&'static str>,
    pub wording: Vec<&'static str>,
    random: Vec<&'static str>,
}

#[derive(Debug, Default)]
pub struct OurResults {
    pub unchanged: Results,
    /// From the run that is less strict about error messages.
    pub relaxed: Results,
}

impl Differences {
    pub fn parse(text: &'static str) -> Result<Self> {
        let list = TestList::parse(text, &["fails", "wording", "random"])?;
        Ok(Self { fails: list.of("fails"), wording: list.of("wording"), random: list.of("random") })
    }

    /// Prints the counts. Fails unless each required test has passed or is listed.
    pub fn check(&self, required: &BTreeSet<&str>, ours: &OurResults) -> Result<()> {
        let passed = required
            .iter()
            .filter(|name| has_passed(&ours.unchanged, name) && !self.random.contains(name))
            .count();
        println!(
            "elastickv passes {passed} of {}. Listed: {} fail, {} differ only in wording, {} are random",
            required.len(),
            self.fails.len(),
            self.wording.len(),
            self.random.len()
        );
        let problems = self.problems(required, ours);
        ensure!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
        ensure!(passed > 0, "no test has run");
        Ok(())
    }

    fn problems(&self, required: &BTreeSet<&str>, ours: &OurResults) -> Vec<String> {
        let OurResults { unchanged, relaxed } = ours;
        let listed =
            BTreeSet::from_iter([&self.fails, &self.wording, &self.random].into_iter().flatten().copied());
        let failure = |results: &Results, name: &str| {
            (!has_passed(results, name)).then(|| format!("{name}\n    {}", results.failure(name)))
        };
        let fixed = self.fails.iter().chain(&self.wording).filter(|name| has_passed(unchanged, name));
        let removed = listed.iter().filter(|name| unchanged.of(name).is_empty());

        let mut problems =
            Vec::from_iter([unchanged, relaxed].iter().filter_map(|it| it.interruption.clone()));
        problems.extend(required.difference(&listed).filter_map(|name| failure(unchanged, name)));
        problems.extend(self.wording.iter().filter_map(|name| failure(relaxed, name)));
        problems.extend(fixed.chain(removed).map(|name| format!("{name}\n    is obsolete")));
        problems
    }
}

/// If several tests have this name, all of them must have passed.
pub fn has_passed(results: &Results, name: &str) -> bool {
    !results.of(name).is_empty() && results.of(name).iter().all(Result::is_ok)
}

#[test]
fn unlisted_failures_and_wrong_entries_are_problems() -> Result<()> {
    let list = "# A reason.\nfails: known\nfails: fixed\nfails: removed\nwording: old\nwording: worse\nrandom: lucky\n";
    let mut ours = OurResults::default();
    for name in ["passed", "fixed", "lucky"] {
        ours.unchanged.add(name, Ok(()));
    }
    for name in ["failed", "known", "old", "worse", "not required"] {
        ours.unchanged.add(name, Err("no".to_owned()));
    }
    ours.relaxed.add("old", Ok(()));
    ours.relaxed.add("worse", Err("still no".to_owned()));
    let required = BTreeSet::from(["passed", "fixed", "lucky", "failed", "known", "old", "worse", "missing"]);
    let expected = [
        "failed\n    no",
        "missing\n    has not run",
        "worse\n    still no",
        "fixed\n    is obsolete",
        "removed\n    is obsolete",
    ];
    assert_eq!(Differences::parse(list)?.problems(&required, &ours), expected);
    Ok(())
}
