//! ```text
//! statement = select | "EXISTS" "(" select ")" | "INSERT" "INTO" table "VALUE" map
//!           | "UPDATE" table {"SET" path "=" sum {"," ...} | "REMOVE" path {"," path}} [where] [returning]
//!           | "DELETE" "FROM" table [where] [returning]
//! select    = "SELECT" ("*" | path {"," path}) "FROM" table ["." index] [where] ["ORDER" "BY" ...]
//! ```

use std::sync::Arc;

use elastickv_store::Direction;

use super::scanner::{Scanner, malformed};
use super::{Modification, Returning, Select, Statement, StatementKind, Verb};
use crate::Json;
use crate::error::{Error, Result};
use crate::expression::{
    Comparator, Condition, Operand, Path, PathStep, Update, UpdateAction, UpdateValue, check_in_operands,
};
use crate::value::AttributeValue;

/// The first match wins, so `<=` must come before `<`.
const COMPARATORS: [(&str, Comparator); 7] = [
    ("<>", Comparator::Ne),
    ("!=", Comparator::Ne),
    ("<=", Comparator::Le),
    (">=", Comparator::Ge),
    ("=", Comparator::Eq),
    ("<", Comparator::Lt),
    (">", Comparator::Gt),
];
/// The words after `IS`, with the names of their types in DynamoDB.
const TYPES: [(&str, &str); 8] = [
    ("NULL", "NULL"),
    ("BOOLEAN", "BOOL"),
    ("BLOB", "B"),
    ("STRING", "S"),
    ("NUMERIC", "N"),
    ("STRUCT", "M"),
    ("TUPLE", "M"),
    ("LIST", "L"),
];

/// The check of the roles relies on this: a statement that starts with `SELECT` never writes.
pub fn parse(text: &str, parameters: &[&Json]) -> Result<Statement> {
    let mut scanner = Scanner::new(text, parameters);
    let (table, kind) = match scanner.skip("SELECT") {
        true => scanner.select().map(|(table, select)| (table, StatementKind::Select(select)))?,
        false => scanner.modification().map(|(table, change)| (table, StatementKind::Modify(change)))?,
    };
    scanner.finish()?;
    Ok(Statement { table, kind })
}

impl Scanner<'_> {
    fn select(&mut self) -> Result<(String, Select)> {
        let paths = if self.skip("*") { None } else { Some(self.separated(",", Self::path)?) };
        let columns = paths.map(|paths| paths.into_iter().map(|path| (column_name(&path), path)).collect());
        let table = self.require("FROM")?.table_name()?;
        let index = self.skip(".").then(|| self.table_name()).transpose()?;
        let filter = self.filter()?;
        let order = match self.skip("ORDER") {
            true => self.require("BY")?.separated(",", Self::ordering)?,
            false => Vec::new(),
        };
        Ok((table, Select { index, columns, filter, order }))
    }

    fn ordering(&mut self) -> Result<(String, Direction)> {
        let name = self.name()?;
        Ok((
            name,
            if !self.skip("ASC") && self.skip("DESC") { Direction::Backward } else { Direction::Forward },
        ))
    }

    fn modification(&mut self) -> Result<(String, Modification)> {
        if self.skip("INSERT") {
            let table = self.require("INTO")?.written_table()?;
            let verb = Verb::Insert(self.require("VALUE")?.item()?);
            return Ok((table, Modification { verb, filter: None, returning: None }));
        }
        if self.skip_call("EXISTS") {
            let (table, Select { index, filter, .. }) = self.require("SELECT")?.select()?;
            self.require(")")?;
            let check = Modification { verb: Verb::Exists, filter, returning: None };
            return index.map_or(Ok((table, check)), |_| Err(not_on_index()));
        }
        let (table, verb) = if self.skip("UPDATE") {
            (self.written_table()?, Verb::Update(self.update()?))
        } else if self.skip("DELETE") {
            (self.require("FROM")?.written_table()?, Verb::Delete)
        } else {
            return Err(malformed("Expected data manipulation"));
        };
        let filter = self.filter()?;
        let returning = self.skip("RETURNING").then(|| self.returning(&verb)).transpose()?;
        Ok((table, Modification { verb, filter, returning }))
    }

    fn written_table(&mut self) -> Result<String> {
        let table = self.table_name()?;
        if self.skip(".") { Err(not_on_index()) } else { Ok(table) }
    }

    fn returning(&mut self, verb: &Verb) -> Result<Returning> {
        let mut either =
            |first, second| if self.skip(first) { Ok(first) } else { self.require(second).map(|_| second) };
        let scope = either("ALL", "MODIFIED")?;
        let version = either("OLD", "NEW")?;
        self.require("*")?;
        if matches!(verb, Verb::Delete) && (scope, version) != ("ALL", "OLD") {
            return Err(Error::validation(format!(
                "Invalid returning clause: RETURNING {scope} {version} *. Only RETURNING ALL OLD * is allowed in \
                 DELETE statements."
            )));
        }
        Ok(Returning { only_modified: scope == "MODIFIED", is_new: version == "NEW" })
    }

    fn update(&mut self) -> Result<Update> {
        let mut actions = Vec::new();
        loop {
            if self.skip("SET") {
                actions.extend(self.separated(",", Self::assignment)?);
            } else if self.skip("REMOVE") {
                actions.extend(self.separated(",", |scanner| Ok((scanner.path()?, UpdateAction::Remove)))?);
            } else if actions.is_empty() {
                return Err(malformed("Expected SET or REMOVE"));
            } else {
                return Update::new(actions);
            }
        }
    }

    fn assignment(&mut self) -> Result<(Path, UpdateAction)> {
        let path = self.path()?;
        self.require("=")?;
        let Some(function) = ["SET_ADD", "SET_DELETE"].into_iter().find(|name| self.skip_call(name)) else {
            return Ok((path, UpdateAction::Set(self.sum()?)));
        };
        let target = self.path()?;
        let members = self.require(",")?.value()?;
        self.require(")")?;
        let problem = match members.filter(|value| matches!(value.type_name(), "SS" | "NS" | "BS")) {
            _ if target != path => format!("first argument to {function} must equal the assignment value"),
            None => format!("second argument to {function} must be a value with type SET"),
            Some(set) if function == "SET_ADD" => return Ok((path, UpdateAction::Add(set.into()))),
            Some(set) => return Ok((path, UpdateAction::Delete(set.into()))),
        };
        Err(Error::validation(format!("The {problem}")))
    }

    fn sum(&mut self) -> Result<UpdateValue> {
        let left = self.summand()?;
        Ok(if self.skip("+") {
            UpdateValue::Sum(left, self.count_operator()?.summand()?)
        } else if self.skip("-") {
            UpdateValue::Difference(left, self.count_operator()?.summand()?)
        } else {
            *left
        })
    }

    fn summand(&mut self) -> Result<Box<UpdateValue>> {
        Ok(Box::new(if self.skip_call("list_append") {
            self.count_operator()?;
            let left = self.nested(Self::summand)?;
            let right = self.require(",")?.nested(Self::summand)?;
            self.require(")").map(|_| UpdateValue::ListAppend(left, right))?
        } else if let Some(value) = self.value()? {
            UpdateValue::Value(value.into())
        } else {
            UpdateValue::Path(self.path()?)
        }))
    }

    fn filter(&mut self) -> Result<Option<Condition>> {
        self.skip("WHERE").then(|| self.disjunction()).transpose()
    }

    fn disjunction(&mut self) -> Result<Condition> {
        let conjunction = |scanner: &mut Self| scanner.separated("AND", Self::term).map(Condition::And);
        self.separated("OR", conjunction).map(Condition::Or)
    }

    fn term(&mut self) -> Result<Condition> {
        if self.skip("(") {
            let condition = self.nested(Self::disjunction)?;
            return self.require(")").map(|_| condition);
        }
        self.count_operator()?;
        if self.skip("NOT") {
            return self.nested(Self::term).map(|condition| !condition);
        }
        let condition = if self.skip_call("begins_with") {
            Condition::BeginsWith(self.operand()?, self.require(",")?.operand()?)
        } else if self.skip_call("contains") {
            Condition::Contains(self.operand()?, self.require(",")?.operand()?)
        } else if self.skip_call("attribute_type") {
            Condition::HasType(self.path()?, self.require(",")?.operand()?)
        } else if self.skip_call("attribute_exists") {
            Condition::Exists(self.path()?)
        } else if self.skip_call("attribute_not_exists") {
            !Condition::Exists(self.path()?)
        } else {
            return self.comparison();
        };
        self.require(")").map(|_| condition)
    }

    fn comparison(&mut self) -> Result<Condition> {
        let operand = self.operand()?;
        if let Some((_, comparator)) = COMPARATORS.into_iter().find(|(symbol, _)| self.skip(symbol)) {
            return Ok(Condition::Compare(operand, comparator, self.operand()?));
        }
        let has_is = self.skip("IS");
        let is_negated = self.skip("NOT");
        let condition = match operand {
            Operand::Path(path) if has_is => self.type_test(path)?,
            _ if has_is => return Err(malformed("Expected a path before IS")),
            operand if self.skip("BETWEEN") => {
                Condition::Between(operand, self.operand()?, self.require("AND")?.operand()?)
            }
            operand if self.skip("IN") => {
                let end = if self.skip("(") { ")" } else { self.require("[").map(|_| "]")? };
                let list = self.separated(",", Self::operand)?;
                check_in_operands(&list)?;
                self.require(end).map(|_| Condition::In(operand, list))?
            }
            _ => return Err(malformed("Expected a comparison")),
        };
        Ok(if is_negated { !condition } else { condition })
    }

    fn type_test(&mut self, path: Path) -> Result<Condition> {
        if self.skip("MISSING") {
            return Ok(!Condition::Exists(path));
        }
        let (_, name) = TYPES
            .into_iter()
            .find(|(word, _)| self.skip(word))
            .ok_or_else(|| malformed("Expected type name"))?;
        Ok(Condition::HasType(path, Operand::Value(Arc::new(AttributeValue::S(name.to_owned())))))
    }

    fn operand(&mut self) -> Result<Operand> {
        if self.skip_call("size") {
            let path = self.path()?;
            self.require(")").map(|_| Operand::Size(path))
        } else if let Some(value) = self.value()? {
            Ok(Operand::Value(value.into()))
        } else {
            self.path().map(Operand::Path)
        }
    }
}

/// The last name of the path, and the indexes after it.
fn column_name(path: &Path) -> String {
    path.steps.iter().fold(path.attribute.clone(), |name, step| match step {
        PathStep::Name(name) => name.clone(),
        PathStep::Index(index) => format!("{name}[{index}]"),
    })
}

fn not_on_index() -> Error {
    Error::validation("This operation is not supported on an index")
}
