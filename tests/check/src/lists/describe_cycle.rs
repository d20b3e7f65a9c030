//! Descriptions of cycles for test output.

use std::fmt::Write;

use super::dependencies::{Dependency, DependencyEdge};
use super::{Element, Transaction};

/// Only this many elements from the end of a list are shown.
const SHOWN_ELEMENTS: usize = 6;

/// At most this many transactions of a cycle are shown.
const SHOWN_TRANSACTIONS: usize = 8;

pub(super) fn describe(history: &[Transaction], cycle: &[DependencyEdge]) -> String {
    let mut description = format!("a cycle of {} transactions", cycle.len());
    if cycle.len() > SHOWN_TRANSACTIONS {
        let _ = write!(description, ", the first {SHOWN_TRANSACTIONS} of them");
    }
    let cycle = cycle.get(..SHOWN_TRANSACTIONS).unwrap_or(cycle);
    for (number, _, _) in cycle {
        if let Some(transaction) = history.get(*number as usize) {
            let _ = write!(description, "\nT{number}: {}", describe_transaction(transaction));
        }
    }
    for link in cycle {
        let _ =
            write!(description, "\nT{} before T{}: {}", link.0, link.1, describe_dependency(history, link));
    }
    description
}

fn describe_transaction(transaction: &Transaction) -> String {
    let mut text = transaction.call.to_string();
    for (key, list) in &transaction.reads {
        let _ = write!(text, "; read {key} {}", describe_list(list));
    }
    for (key, element) in &transaction.appends {
        let _ = write!(text, "; appended {element} to {key}");
    }
    text
}

fn describe_list(list: &[Element]) -> String {
    let hidden = list.len().saturating_sub(SHOWN_ELEMENTS);
    let last: Vec<_> = list.iter().skip(hidden).map(Element::to_string).collect();
    let dots = if hidden > 0 { format!("… {hidden} more … ") } else { String::new() };
    format!("[{dots}{}]", last.join(" "))
}

fn describe_dependency(history: &[Transaction], (from, to, label): &DependencyEdge) -> String {
    match label {
        Dependency::WriteWrite(key, before, after) => format!("in {key}, its {before} is before {after}"),
        Dependency::WriteRead(key, element) => format!("its {element} in {key} was read"),
        Dependency::ReadWrite(key, element) => format!("it read {key} without {element}"),
        Dependency::Ended | Dependency::Passed | Dependency::Begun | Dependency::RealTime => {
            let call = |number: u32| history.get(number as usize).map(|transaction| transaction.call);
            let gap = call(*from).zip(call(*to)).map_or(0, |(one, other)| other.begun.0 - one.ended.0);
            format!("it ended {} µs before the other began", gap / 1_000)
        }
    }
}
