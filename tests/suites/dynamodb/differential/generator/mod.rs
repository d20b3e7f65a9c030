//! Generates requests. They depend only on the seed, and never on a response.

mod defects;
mod expressions;
mod items;
mod legacy;
mod random;
mod schema;
pub mod tables;
pub mod values;

use serde_json::Value as Json;

use random::Random;

#[derive(Clone)]
pub struct Request {
    pub operation: &'static str,
    pub body: Json,
    /// The defects that were added on purpose. A request without them can be invalid too.
    pub defects: Vec<&'static str>,
    /// The request before the last defect was added.
    pub original: Option<Box<Request>>,
}

impl Request {
    pub fn new(operation: &'static str, body: Json) -> Self {
        Self { operation, body, defects: Vec::new(), original: None }
    }

    pub fn table(&self) -> Option<&'static tables::Table> {
        tables::find(&self.body["TableName"])
    }
}

pub fn requests(seed: u64) -> impl Iterator<Item = Request> {
    let random = Random::new(seed);
    let mut last_with_token: Option<Request> = None;
    std::iter::repeat_with(move || {
        if let Some(earlier) = last_with_token.take_if(|_| random.percent(5)) {
            return reuse_token(&random, earlier);
        }
        let request = new_request(&random);
        if request.body.get("ClientRequestToken").is_some() && request.defects.is_empty() {
            last_with_token = Some(request.clone());
        }
        request
    })
}

fn new_request(random: &Random) -> Request {
    let mut request = if random.percent(6) { schema::request(random) } else { items::request(random) };
    let defects = match random.range(1..=100) {
        1 => 2,
        2..=26 => 1,
        _ => 0,
    };
    for _ in 0..defects {
        let original = request.clone();
        request.defects.extend(defects::add(random, &mut request.body));
        request.original = Some(Box::new(original));
    }
    request
}

/// Repeat a transaction, either unchanged or without its last action.
fn reuse_token(random: &Random, mut request: Request) -> Request {
    let actions = request.body["TransactItems"].as_array_mut();
    if let Some(actions) = actions.filter(|actions| actions.len() > 1 && random.percent(40)) {
        actions.pop();
    }
    request
}
