//! Parts of PartiQL that the test suites of other projects do not cover.

use anyhow::Result;
use elastickv_tests::dynamodb::DynamoClient;
use serde_json::{Value as Json, json};

/// Each statement with the values of its rows, or with a part of its error. `items` has the key `pk`, `sk`.
const SCRIPT: &[(&str, &str)] = &[
    ("INSERT INTO items VALUE {'pk': 'x', 'sk': 1, 'm': {'l': [7, 'it''s']}, 's': <<'a'>>}", "[]"),
    ("insert into \"items\" value {'pk': 'x', 'sk': 2, 'team': 'sql', 'n': -1.5e+1}", "[]"),
    ("INSERT INTO items VALUE {'pk': 'y', 'sk': 3, 'n': NULL}; -- comment", "[]"),
    ("INSERT INTO items VALUE {'pk': 'y', 'sk': 3}", "Duplicate primary key"),
    ("SELECT m.l[1] FROM items WHERE pk = 'x' AND sk < 2", "[it's]"),
    ("SELECT m, m.l[0] FROM items WHERE pk = 'x' AND sk = 1", "[7 7 it's]"),
    ("SELECT sk FROM items WHERE pk IN ['x', 'y'] ORDER BY pk DESC, sk DESC", "[3 2 1]"),
    ("SELECT sk FROM items WHERE pk = 'x' AND sk = 2 OR 'y' = pk", "[2 3]"),
    ("SELECT sk FROM items WHERE pk = 'x' AND (sk = 1 OR n < 0)", "[1 2]"),
    ("SELECT sk FROM items WHERE pk IN ('x', 'y') AND n IS NOT MISSING AND NOT n IS NULL", "[2]"),
    ("SELECT sk FROM items WHERE pk = 'x' AND sk BETWEEN 2 AND 1", "[]"),
    ("SELECT n FROM items.teams WHERE team = 'sql'", "[-15]"),
    ("SELECT sk FROM items WHERE pk = 1", "data type should match"),
    ("SELECT sk FROM items WHERE pk = 'x'; DELETE FROM items", "wasn't well formed"),
    ("UPDATE items SET n = n - -5 REMOVE team WHERE pk = 'x' AND sk = 2 RETURNING MODIFIED NEW *", "[-10]"),
    (
        "UPDATE items SET s = set_add(s, <<'b'>>) SET m.l = list_append([0], m.l) WHERE pk = 'x' AND sk = 1",
        "[]",
    ),
    ("SELECT m.l[1] FROM items WHERE pk = 'x' AND size(s) = 2 AND contains(s, 'b') AND m IS TUPLE", "[7]"),
    ("UPDATE items SET n = 1 WHERE pk = 'x' AND sk = 9", "conditional request failed"),
    ("DELETE FROM items WHERE pk = 'x' AND sk IN [1, 2]", "mandatory equality"),
    ("DELETE FROM items WHERE pk = 'x' AND sk = 2 AND n > 0", "conditional request failed"),
    ("DELETE FROM items WHERE pk = 'x' AND sk = 9 AND n > 0", "[]"),
];

pub async fn statements_work_as_documented(client: &mut DynamoClient) -> Result<()> {
    for (statement, expected) in SCRIPT {
        let outcome = execute(client, statement).await?;
        assert!(outcome.contains(expected), "{statement}: {outcome}");
    }
    for opening in ["(", "NOT ", "["] {
        let nested = format!("SELECT * FROM items WHERE {}", opening.repeat(2000));
        assert!(execute(client, &nested).await?.contains("Nesting Levels"));
    }
    for (filter, expected) in [
        (format!("size(s) IN [{}2]", "0, ".repeat(99)), "[1]"),
        (format!("size(s) IN [{}2]", "0, ".repeat(100)), "too many operands"),
        (format!("{}sk = 1", "sk > 0 AND ".repeat(298)), "[1]"),
        (format!("{}sk = 1", "sk > 0 AND ".repeat(299)), "too many operators"),
    ] {
        let outcome = execute(client, &format!("SELECT sk FROM items WHERE pk = 'x' AND {filter}")).await?;
        assert!(outcome.contains(expected), "{outcome}");
    }
    pages_continue_in_the_next_partition(client).await?;
    a_failed_check_cancels_a_transaction(client).await
}

async fn execute(client: &mut DynamoClient, statement: &str) -> Result<String> {
    let response = client.call("ExecuteStatement", &json!({"Statement": statement})).await?;
    Ok(match response.status {
        200 => format!("[{}]", scalars(&response.body["Items"]).join(" ")),
        _ => response.body.to_string(),
    })
}

fn scalars(json: &Json) -> Vec<&str> {
    match json {
        Json::Array(list) => list.iter().flat_map(scalars).collect(),
        Json::Object(map) => map.values().flat_map(scalars).collect(),
        scalar => Vec::from_iter(scalar.as_str()),
    }
}

async fn pages_continue_in_the_next_partition(client: &mut DynamoClient) -> Result<()> {
    let statement = "SELECT sk FROM items WHERE pk IN [?, ?]";
    let mut request = json!({"Statement": statement, "Parameters": [{"S": "y"}, {"S": "x"}], "Limit": 1});
    for expected in ["1", "2", "3"] {
        let page = client.run("ExecuteStatement", request.clone()).await?;
        assert_eq!(scalars(&page["Items"]), [expected]);
        request["NextToken"] = page["NextToken"].clone();
    }
    assert_eq!(client.run("ExecuteStatement", request.clone()).await?, json!({"Items": []}));
    request["Parameters"][0] = json!({"S": "z"});
    assert_eq!(
        client.call("ExecuteStatement", &request).await?.body["message"],
        "NextToken does not match request"
    );
    Ok(())
}

async fn a_failed_check_cancels_a_transaction(client: &mut DynamoClient) -> Result<()> {
    for (guess, status, rows) in [(0, 400, "[3]"), (-10, 200, "[]")] {
        let request = json!({"TransactStatements": [
            {"Statement": "DELETE FROM items WHERE pk = 'y' AND sk = 3"},
            {"Statement": format!("EXISTS(SELECT * FROM items WHERE pk = 'x' AND sk = 2 AND n = {guess})")},
        ]});
        assert_eq!(client.call("ExecuteTransaction", &request).await?.status, status);
        assert_eq!(execute(client, "SELECT sk FROM items WHERE pk = 'y'").await?, rows);
    }
    Ok(())
}
