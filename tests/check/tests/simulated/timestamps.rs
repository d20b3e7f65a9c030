//! Timestamps from a shared counter with concurrent clients.

use elastickv_check::timestamps::{TimestampBatch, check};
use elastickv_check::{ClientCall, ElapsedNanos, Findings};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::{assert_found, assert_no_findings};

const CLIENTS: usize = 6;
const STEPS: u64 = 600;

/// How far the bug sets the counter back. A small step would look like a valid reordering of concurrent calls.
const SET_BACK_BY: u64 = 1_000;

fn run(set_back: bool, mut random: StdRng) -> (Findings, bool) {
    let steps_before_bug = random.random_range(100..STEPS - 100);
    let mut counter = 1_000_000_u64;
    let mut in_flight: Vec<Option<TimestampBatch>> = vec![None; CLIENTS];
    let mut batches = Vec::new();
    for step in 0..STEPS {
        if set_back && step == steps_before_bug {
            counter -= SET_BACK_BY;
        }
        let client = random.random_range(0..CLIENTS);
        match in_flight[client].take() {
            None => {
                let call = ClientCall::committed(client as u32, step, step);
                in_flight[client] = Some(TimestampBatch { call, first: 0, count: random.random_range(1..5) });
            }
            Some(mut batch) if batch.first == 0 => {
                (batch.first, counter) = (counter, counter + batch.count);
                in_flight[client] = Some(batch);
            }
            Some(mut batch) => {
                batch.call.ended = ElapsedNanos(step);
                batches.push(batch);
            }
        }
    }
    (check(&batches), set_back)
}

#[test]
fn correct_counter_has_no_findings() {
    assert_no_findings(|random| run(false, random));
}

#[test]
fn decreasing_counter_is_found() {
    assert_found("set back", 100, |random| run(true, random));
}
