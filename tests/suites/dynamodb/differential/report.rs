//! Counts the outcomes of a run, and groups its differences.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::Value as Json;

use super::answer::{message, outcome};
use super::rules;
use super::servers::Comparison;

#[derive(Default)]
pub struct Report {
    /// By operation and outcome. The outcome is that of dynoxide: `ok` or the type of an exception.
    pub outcomes: BTreeMap<&'static str, BTreeMap<String, usize>>,
    /// The error messages that were equal, without their variable parts.
    pub messages: BTreeSet<String>,
    /// Answers that were equal and had at least one item or attribute.
    pub with_data: usize,
    explained: usize,
    rules: BTreeMap<&'static str, usize>,
    /// Similar differences, with their number and their shortest request.
    unexplained: BTreeMap<String, (usize, Comparison)>,
}

impl Report {
    pub fn add(&mut self, mut comparison: Comparison) {
        let outcomes = self.outcomes.entry(comparison.request.operation).or_default();
        *outcomes.entry(outcome(&comparison.theirs).to_owned()).or_default() += 1;
        if comparison.ours == comparison.theirs {
            self.messages.extend(message(&comparison.ours).map(pattern));
            let places = ["/Item", "/Attributes", "/Items/0", "/pages/0/Items/0"];
            self.with_data +=
                usize::from(places.iter().any(|place| comparison.ours.pointer(place).is_some()));
            return;
        }
        let applied = rules::apply(&mut comparison);
        if let Some(original) = comparison.original.take() {
            self.add(*original);
        }
        let Some((place, ours, theirs)) = first_difference(&comparison.ours, &comparison.theirs) else {
            self.explained += 1;
            applied.into_iter().for_each(|rule| *self.rules.entry(rule).or_default() += 1);
            return;
        };
        let group = match [&comparison.ours, &comparison.theirs].map(message) {
            [None, None] => format!("{} {}", comparison.request.operation, pattern(&place)),
            [a, b] if a == b => pattern(&format!("{place} {ours} {theirs}")),
            messages => format!("{:?}", messages.map(|message| message.map(pattern))),
        };
        let length = |comparison: &Comparison| comparison.request.body.to_string().len();
        let (count, shortest) = match self.unexplained.remove(&group) {
            Some((count, earlier)) if length(&earlier) <= length(&comparison) => (count, earlier),
            Some((count, _)) => (count, comparison),
            None => (0, comparison),
        };
        self.unexplained.insert(group, (count + 1, shortest));
    }

    pub fn requests(&self) -> usize {
        self.outcomes.values().flat_map(BTreeMap::values).sum()
    }

    pub fn count(&self, outcome: &str) -> usize {
        self.outcomes.values().filter_map(|outcomes| outcomes.get(outcome)).sum()
    }

    pub fn explained(&self) -> usize {
        self.explained
    }

    pub fn unexplained(&self) -> usize {
        self.unexplained.values().map(|(count, _)| count).sum()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups: Vec<_> = self.unexplained.values().collect();
        groups.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
        for (count, Comparison { request, ours, theirs, .. }) in groups {
            writeln!(f, "{count} x {} {:?} {}", request.operation, request.defects, shorten(&request.body))?;
            let (place, ours, theirs) = match (message(ours), message(theirs)) {
                (a, b) if a != b => (String::new(), ours, theirs),
                _ => first_difference(ours, theirs).unwrap_or((String::new(), ours, theirs)),
            };
            writeln!(f, "  elastickv{place}: {}\n  dynoxide{place}: {}", shorten(ours), shorten(theirs))?;
        }
        for (operation, outcomes) in &self.outcomes {
            let counts: Vec<_> =
                outcomes.iter().rev().map(|(outcome, count)| format!("{count} {outcome}")).collect();
            writeln!(f, "{operation:<19} {}", counts.join(", "))?;
        }
        for rule in rules::names() {
            writeln!(f, "{:>6} x {rule}", self.rules.get(rule).unwrap_or(&0))?;
        }
        let (requests, explained, unexplained) = (self.requests(), self.explained, self.unexplained());
        let equal = requests - explained - unexplained;
        writeln!(f, "{requests} requests: {equal} equal, {explained} explained, {unexplained} unexplained")?;
        write!(
            f,
            "equal answers: {} with items, {} distinct error messages",
            self.with_data,
            self.messages.len()
        )
    }
}

/// A text without its digits, and without the parts in quotes and brackets.
fn pattern(text: &str) -> String {
    let (mut depth, mut quoted) = (0_usize, false);
    let text = text.split("; token:").next().unwrap_or(text);
    let keep = |c: &char| {
        match c {
            '[' | '{' => depth += 1,
            ']' | '}' => depth = depth.saturating_sub(1),
            '\'' => quoted = !quoted,
            _ => {}
        }
        depth == 0 && !quoted && !c.is_ascii_digit()
    };
    text.chars().filter(keep).take(200).collect()
}

fn shorten(json: &Json) -> String {
    let text = json.to_string();
    let characters: Vec<_> = text.chars().collect();
    let runs = characters.chunk_by(|a, b| a == b);
    let short = |run: &[char]| {
        if run.len() > 50 { format!("<{} x {}>", run.len(), run[0]) } else { run.iter().collect() }
    };
    runs.map(short).collect::<String>().chars().take(1500).collect()
}

/// The path of the first difference, and the two values there.
fn first_difference<'a>(ours: &'a Json, theirs: &'a Json) -> Option<(String, &'a Json, &'a Json)> {
    let below = |step: String, ours: &'a Json, theirs: &'a Json| {
        first_difference(ours, theirs).map(|(path, ours, theirs)| (format!("/{step}{path}"), ours, theirs))
    };
    let nested = match (ours, theirs) {
        _ if ours == theirs => return None,
        (Json::Object(a), Json::Object(b)) => {
            a.keys().chain(b.keys()).find_map(|name| below(name.clone(), &ours[name], &theirs[name]))
        }
        (Json::Array(a), Json::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).enumerate().find_map(|(position, (a, b))| below(position.to_string(), a, b))
        }
        _ => None,
    };
    nested.or(Some((String::new(), ours, theirs)))
}
