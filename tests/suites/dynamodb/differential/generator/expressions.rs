//! Expressions and their placeholders.

use std::cell::RefCell;

use serde_json::{Map, Value as Json, json};

use super::Random;
use super::tables::{self, KeyAttribute, Table};
use super::values::{self, ATTRIBUTES, KEY_TYPES, TYPES};

/// Paths below the top level, as attribute and rest, each with its usual type.
const NESTED_PATHS: [(&str, &str, &str); 16] = [
    ("m", ".n", "N"),
    ("m", ".s", "S"),
    ("m", ".ns", "NS"),
    ("m", ".l", "L"),
    ("m", ".m", "M"),
    ("m", ".m.n", "N"),
    ("m", ".l[0]", "N"),
    ("l", "[0]", "N"),
    ("l", "[1]", "S"),
    ("l", "[2]", "M"),
    ("l", "[2].n", "N"),
    ("l", "[3]", "SS"),
    ("l", "[7]", "S"),
    ("l", "[9]", "N"),
    ("s", "[0]", "S"),
    ("absent", ".n", "N"),
];

#[derive(Clone, Copy)]
struct Path {
    attribute: &'static str,
    rest: &'static str,
    kind: &'static str,
}

impl Path {
    fn overlaps(self, other: Self) -> bool {
        self.attribute == other.attribute
            && (self.rest.starts_with(other.rest) || other.rest.starts_with(self.rest))
    }
}

/// Writes the expressions of one request.
pub struct Expressions<'a> {
    random: &'a Random,
    table: &'a Table,
    names: RefCell<Map<String, Json>>,
    values: RefCell<Map<String, Json>>,
}

impl<'a> Expressions<'a> {
    pub fn new(random: &'a Random, table: &'a Table) -> Self {
        Self { random, table, names: RefCell::default(), values: RefCell::default() }
    }

    pub fn add_placeholders(self, request: &mut Json) {
        for (member, map) in
            [("ExpressionAttributeNames", self.names), ("ExpressionAttributeValues", self.values)]
        {
            if !map.borrow().is_empty() {
                request[member] = map.into_inner().into();
            }
        }
    }

    pub fn condition(&self) -> String {
        self.combination(self.random.pick(&[0, 0, 1, 1, 2]))
    }

    pub fn projection(&self) -> String {
        let paths = self.random.repeat(1..=4, || self.path(&TYPES));
        let mut texts: Vec<_> =
            self.disjoint(paths, |path| *path).into_iter().map(|path| self.text(path)).collect();
        if self.random.percent(30) {
            texts.push(self.name("pk"));
        }
        texts.join(self.random.pick(&[", ", ","]))
    }

    pub fn key_condition(&self, key: &[KeyAttribute]) -> String {
        let random = self.random;
        let (equal, last) = tables::key_prefix(random, key);
        let equality =
            |&(name, kind)| format!("{} = {}", self.name(name), self.value(values::key(random, kind, 2)));
        let mut parts: Vec<_> = equal.iter().map(equality).collect();
        if let Some((name, kind)) = last {
            let (name, value) = (self.name(name), || self.value(values::key(random, kind, 8)));
            parts.push(match random.range(0..=9) {
                0 | 1 => self.between(&name, kind),
                2 | 3 if kind != "N" => format!("begins_with({name}, {})", value()),
                4 => format!("{} {} {name}", value(), random.word("= < <= > >=")),
                _ => format!("{name} {} {}", random.word("= < <= > >="), value()),
            });
        }
        let parts = parts.into_iter().map(|part| if random.percent(10) { format!("({part})") } else { part });
        random.sample(&parts.collect::<Vec<_>>(), 4..=4).join(&format!(" {} ", self.keyword("AND")))
    }

    pub fn update(&self) -> String {
        let actions = self.random.repeat(1..=3, || match self.random.word("SET SET SET REMOVE ADD DELETE") {
            "ADD" => ("ADD", self.path(&["N", "SS", "NS", "BS"])),
            "DELETE" => ("DELETE", self.path(&["SS", "NS", "BS"])),
            keyword => (keyword, self.path(&TYPES)),
        });
        let actions = self.disjoint(actions, |(_, path)| *path);
        let clause = |keyword: &str| {
            let paths = actions.iter().filter(|action| action.0 == keyword);
            let texts: Vec<_> = paths.map(|(_, path)| self.action(keyword, *path)).collect();
            (!texts.is_empty()).then(|| format!("{} {}", self.keyword(keyword), texts.join(", ")))
        };
        let keywords = self.random.sample(&["SET", "REMOVE", "ADD", "DELETE"], 4..=4);
        keywords.into_iter().filter_map(clause).collect::<Vec<_>>().join(" ")
    }

    fn action(&self, keyword: &str, path: Path) -> String {
        let target = self.text(path);
        let operand = || match self.random.range(0..=9) {
            0 => self.text(self.path(&[path.kind])),
            1 => self.text(path),
            2 | 3 => format!("if_not_exists({}, {})", self.text(path), self.literal(path.kind)),
            _ => self.literal(path.kind),
        };
        match (keyword, path.kind) {
            ("REMOVE", _) => target,
            ("SET", "N") if self.random.percent(50) => {
                format!("{target} = {} {} {}", operand(), self.random.word("+ -"), operand())
            }
            ("SET", "L") if self.random.percent(60) => {
                format!("{target} = list_append({}, {})", operand(), operand())
            }
            ("SET", _) => format!("{target} = {}", operand()),
            _ => format!("{target} {}", self.literal(path.kind)),
        }
    }

    fn combination(&self, depth: usize) -> String {
        let operand = || {
            let text = self.combination(depth - 1);
            if self.random.percent(40) { format!("({text})") } else { text }
        };
        match depth {
            0 => self.predicate(),
            _ if self.random.percent(25) => format!("{} {}", self.keyword("NOT"), operand()),
            _ => format!("{} {} {}", operand(), self.keyword(self.random.word("AND OR OR")), operand()),
        }
    }

    fn predicate(&self) -> String {
        let random = self.random;
        let choice = random.range(0..=12);
        if choice == 10 {
            return format!("{}({})", random.word("attribute_exists attribute_not_exists"), self.name("pk"));
        }
        let path = self.path(match choice {
            0..=2 => &KEY_TYPES,
            3 => &["S", "B"],
            4 | 5 => &["S", "B", "SS", "NS", "BS", "L", "M"],
            _ => &TYPES,
        });
        let (text, kind) = (self.text(path), path.kind);
        let operand = |kind: &'static str| {
            if random.percent(12) { self.text(self.path(&[kind])) } else { self.literal(kind) }
        };
        match choice {
            0 => format!("{text} {} {}", random.word("< <= > >="), operand(kind)),
            1 => format!("{} {} {text}", operand(kind), random.word("< <= > >= = <>")),
            2 => self.between(&text, kind),
            3 => format!("begins_with({text}, {})", operand(kind)),
            4 if kind == "L" || kind == "M" => {
                format!("contains({text}, {})", operand(random.word("N S M SS")))
            }
            4 => format!("contains({text}, {})", operand(&kind[..1])),
            5 => format!("size({text}) {} {}", random.word("= <> < <= > >="), operand("N")),
            6 => format!(
                "{text} {} ({})",
                self.keyword("IN"),
                random.repeat(1..=4, || operand(kind)).join(", ")
            ),
            7 => {
                let name = if random.percent(60) { kind } else { random.pick(&TYPES) };
                format!("attribute_type({text}, {})", self.value(json!({"S": name})))
            }
            8 => format!("attribute_exists({text})"),
            9 => format!("attribute_not_exists ( {text} )"),

            _ => format!("{text}{}{}", random.pick(&[" = ", " <> ", "=", "<>"]), operand(kind)),
        }
    }

    fn between(&self, operand: &str, kind: &str) -> String {
        let [low, high] = values::bounds(self.random, kind).map(|value| self.value(value));
        format!("{operand} {} {low} {} {high}", self.keyword("BETWEEN"), self.keyword("AND"))
    }

    /// A path whose usual type is one of `kinds`.
    fn path(&self, kinds: &[&str]) -> Path {
        let top = ATTRIBUTES.into_iter().chain(self.table.index_keys()).map(|(name, kind)| (name, "", kind));
        let nested = NESTED_PATHS.into_iter().take(if self.random.percent(40) { usize::MAX } else { 0 });
        let paths: Vec<_> = top.chain(nested).filter(|(_, _, kind)| kinds.contains(kind)).collect();
        let (attribute, rest, kind) = self.random.pick(&paths);
        Path { attribute, rest, kind }
    }

    /// Usually removes the paths that overlap with an earlier one.
    fn disjoint<T>(&self, all: Vec<T>, path: impl Fn(&T) -> Path) -> Vec<T> {
        let mut kept = Vec::new();
        for next in all {
            if self.random.percent(20) || !kept.iter().any(|earlier| path(earlier).overlaps(path(&next))) {
                kept.push(next);
            }
        }
        kept
    }

    fn text(&self, path: Path) -> String {
        match path.rest.strip_suffix(".n").filter(|_| self.random.percent(30)) {
            Some(middle) => format!("{}{middle}.{}", self.name(path.attribute), self.name("n")),
            None => format!("{}{}", self.name(path.attribute), path.rest),
        }
    }

    fn name(&self, name: &str) -> String {
        if name != "name" && name.bytes().all(|byte| byte.is_ascii_lowercase()) && self.random.percent(70) {
            return name.to_owned();
        }
        let placeholder = format!("#n{}", self.names.borrow().len());
        self.names.borrow_mut().insert(placeholder.clone(), name.into());
        placeholder
    }

    fn literal(&self, kind: &str) -> String {
        self.value(values::mostly(self.random, kind))
    }

    fn value(&self, value: Json) -> String {
        let placeholder = format!(":v{}", self.values.borrow().len());
        self.values.borrow_mut().insert(placeholder.clone(), value);
        placeholder
    }

    fn keyword(&self, keyword: &str) -> String {
        if self.random.percent(85) { keyword.to_owned() } else { keyword.to_lowercase() }
    }
}
