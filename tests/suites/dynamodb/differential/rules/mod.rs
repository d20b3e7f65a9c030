//! The known differences between our answers and those of dynoxide. `errors.txt` lists those in which a server rejects
//! the request, and [`results`] has the others.

mod results;

use std::sync::LazyLock;

use serde_json::Value as Json;

use super::answer::{message, outcome};
use super::servers::Comparison;

/// One paragraph of `errors.txt`.
struct ErrorCase {
    rule: &'static str,
    text: &'static str,
}

static ERROR_CASES: LazyLock<Vec<ErrorCase>> = LazyLock::new(|| {
    let cases = |section: &'static str| {
        let (rule, rest) = section.split_once("]\n").unwrap_or_default();
        rest.split("\n\n").map(move |text| ErrorCase { rule, text })
    };
    include_str!("errors.txt").split("\n[").skip(1).flat_map(cases).collect()
});

/// AWS does not specify which of two problems it reports.
const TWO_PROBLEMS: &str = "the request is invalid even without its added defect";

pub fn names() -> Vec<&'static str> {
    let of_errors = ERROR_CASES.iter().map(|case| case.rule).chain([TWO_PROBLEMS]);
    let mut names: Vec<_> = results::RULES.iter().map(|(name, _)| *name).chain(of_errors).collect();
    names.dedup();
    names
}

/// Remove the known differences from the answers. Returns the names of the rules that have applied.
pub fn apply(comparison: &mut Comparison) -> Vec<&'static str> {
    if comparison.ours["status"] != 200 || comparison.theirs["status"] != 200 {
        let rule = explain_error(comparison);
        return rule.inspect(|_| comparison.theirs = comparison.ours.clone()).into_iter().collect();
    }
    let mut applied = Vec::new();
    for (name, rule) in results::RULES {
        let (ours, theirs) = (comparison.ours.clone(), comparison.theirs.clone());
        if ours != theirs {
            rule(comparison);
            applied.extend((ours != comparison.ours || theirs != comparison.theirs).then_some(name));
        }
    }
    applied
}

fn explain_error(Comparison { request, ours, theirs, original, .. }: &Comparison) -> Option<&'static str> {
    let defects = if request.defects.is_empty() { "" } else { "with defects" };
    let request = format!("{} {defects} {}", request.operation, request.body);
    let summaries = [ours, theirs].map(summary);
    if let Some(case) = ERROR_CASES.iter().find(|case| case.matches(&request, &summaries)) {
        return Some(case.rule);
    }
    // One server must report the problem of the original request, which is compared too.
    let original = original.as_ref().filter(|_| ours["status"] == 400 && theirs["status"] == 400)?;
    let is_unchanged = |answer: &Json, before: &Json| {
        answer == before && matches!(outcome(answer), "Validation" | "Serialization" | "ResourceNotFound")
    };
    (is_unchanged(ours, &original.ours) || is_unchanged(theirs, &original.theirs)).then_some(TWO_PROBLEMS)
}

fn summary(answer: &Json) -> String {
    if let Some(error) = answer.get("later page") {
        return format!("on a later page: {}", message(error).unwrap_or_default());
    }
    match answer["status"].as_u64() {
        Some(200) => "Success".to_owned(),
        _ => format!(
            "{}: {} {}",
            outcome(answer),
            message(answer).unwrap_or_default(),
            answer["CancellationReasons"]
        ),
    }
}

impl ErrorCase {
    fn matches(&self, request: &str, [ours, theirs]: &[String; 2]) -> bool {
        let patterns =
            |field: &'static str| self.text.lines().filter_map(move |line| line.strip_prefix(field));
        let any = |field, text| patterns(field).any(|pattern| contains(text, pattern.trim_start()));
        any("elastickv:", ours)
            && any("dynoxide:", theirs)
            && (patterns("request:").count() == 0 || any("request:", request))
    }
}

/// Whether the pattern occurs in the text. A `*` in the pattern stands for any characters.
fn contains(text: &str, pattern: &str) -> bool {
    pattern.split('*').try_fold(text, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}
