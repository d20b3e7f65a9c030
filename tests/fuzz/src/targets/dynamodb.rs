//! Requests of DynamoDB clients, and stored items.

use elastickv_dynamodb::fuzz;

use super::{COSTLY_BYTES, target};
use crate::{FuzzTarget, MemoryLimit};

/// A map with one entry needs a few bytes of input, and a whole node of a B-tree in memory. The tests keep
/// several copies of an item, to compare them.
const MAPS: MemoryLimit = MemoryLimit { factor: 768, fixed: FIXED_BYTES };
const LISTS: MemoryLimit = MemoryLimit { factor: 256, fixed: FIXED_BYTES };
/// Includes the placeholders, the item that expressions read, and the set of reserved words.
const FIXED_BYTES: usize = 64 << 10;
const MAX_EXPRESSION_BYTES: usize = 4096;
const MAX_STATEMENT_BYTES: usize = 8192;

pub const STORED_ITEM: FuzzTarget =
    FuzzTarget { output: lists, ..target("dynamodb-item", fuzz::stored_item, items, costly_items, MAPS) };
pub const REQUEST_BODY: FuzzTarget = FuzzTarget {
    output: lists_and_reserved_words,
    ..target("dynamodb-request", fuzz::request_body, bodies, costly_bodies, MAPS)
};
pub const EXPRESSION: FuzzTarget = FuzzTarget {
    output: lists_and_reserved_words,
    ..target("dynamodb-expression", fuzz::expression, expressions, costly_expressions, LISTS)
};
pub const STATEMENT: FuzzTarget = FuzzTarget {
    output: lists,
    ..target("dynamodb-statement", fuzz::statement, statements, costly_statements, MAPS)
};
pub const SIGNATURE: FuzzTarget = FuzzTarget {
    output: lists,
    ..target("dynamodb-signature", fuzz::signature, signatures, costly_signatures, LISTS)
};

/// Lists grow by doubling, because no decoder trusts a count. One byte of input can become a value or a token.
fn lists(input: &[u8]) -> usize {
    2 * 48 * input.len()
}

/// The first expression also builds the set of reserved words.
fn lists_and_reserved_words(input: &[u8]) -> usize {
    lists(input).max(16 << 10)
}

fn inputs<const N: usize>(texts: [impl Into<Vec<u8>>; N]) -> Vec<Vec<u8>> {
    texts.map(Into::into).into()
}

/// Repeats `part` until the text has about `length` bytes.
fn fill(part: &str, length: usize) -> String {
    part.repeat(length / part.len())
}

fn items() -> Vec<Vec<u8>> {
    inputs([
        &b"\x01\x03\x01b\x05\x02\x00\xff\x01n\x04\xff\x03\x0f\x01s\x03\x02hi"[..],
        b"\x01\x02\x01l\x09\x03\x00\x01\x0a\x01\x01t\x02\x01m\x06\x02\x01a\x01b",
        b"\x01\x02\x01b\x08\x01\x01\x00\x01n\x07\x02\x80\x04\x01\x80\x04\x02",
    ])
}

fn costly_items() -> Vec<Vec<u8>> {
    // An item with a list of 16,385 elements.
    let list =
        |element: &[u8]| [b"\x01\x01\x01l\x09\x81\x80\x01", element.repeat(16_385).as_slice()].concat();
    let maps = |depth| [b"\x0a\x01\x00".repeat(depth), vec![0]].concat();
    inputs([list(b"\x00"), list(&maps(1)), [b"\x01\x01\x00", maps(COSTLY_BYTES / 3).as_slice()].concat()])
}

fn bodies() -> Vec<Vec<u8>> {
    inputs([
        r#"{"Item":{"n":{"N":"-12.50e-7"},"b":{"BS":["AA==","/w=="]},"e":{"NS":["1","9.9E+125"]}}}"#,
        r#"{"Item":{"l":{"L":[{"NULL":true},{"M":{"s":{"S":"\u00e9"},"t":{"BOOL":false}}}]}}}"#,
        r##"{"UpdateExpression":"ADD #n :n","ExpressionAttributeNames":{"#n":"n"},
            "ExpressionAttributeValues":{":n":{"N":"99999999999999999999999999999999999999"}}}"##,
        r#"{"Expected":{"x":{"Exists":false},"s":{"Value":{"S":"S"}}},"ConditionalOperator":"OR"}"#,
        r#"{"AttributeUpdates":{"e":{"Action":"DELETE","Value":{"SS":["S"]}}},"AttributesToGet":["l"]}"#,
        r#"{"KeyConditions":{"s":{"ComparisonOperator":"EQ","AttributeValueList":[{"S":"S"}]}}}"#,
    ])
}

fn costly_bodies() -> Vec<Vec<u8>> {
    let nested = format!("{}0{},", r#"{"":"#.repeat(100), "}".repeat(100));
    inputs([
        format!("[{}0]", fill(&nested, COSTLY_BYTES)),
        format!(r#"{{"AttributesToGet":[{}""]}}"#, fill(r#""","#, COSTLY_BYTES)),
        format!(
            r#"{{"Item":{{"l":{{"L":[{}{{"S":""}}]}}}}}}"#,
            fill(r#"{"M":{"a":{"S":""}}},"#, COSTLY_BYTES)
        ),
    ])
}

fn expressions() -> Vec<Vec<u8>> {
    inputs([
        "CNOT (n BETWEEN :n AND l[0] OR size(#m.s) <= :n) AND s IN (:s, b)",
        "Ccontains(e, :s) OR attribute_type(l[1], :s) AND begins_with(b, :b)",
        "USET n = l[0] + :n, x = list_append(if_not_exists(y, :l), l) REMOVE l[1]",
        "UADD #m.n :n, l[7] :e DELETE e :e",
        "Pl[1][0], l[0], #m.s, n",
        "Ks = :s AND (:n = n AND b > :b)",
    ])
}

fn costly_expressions() -> Vec<Vec<u8>> {
    let repeated =
        |start: &str, part, end: &str| [start, &fill(part, MAX_EXPRESSION_BYTES - 16), end].concat();
    inputs([
        repeated("C", "(", ""),
        repeated("C", "n=n OR ", "n=n"),
        repeated("P", "a.a,", "a"),
        repeated("UREMOVE ", "a,", "a"),
    ])
}

fn statements() -> Vec<Vec<u8>> {
    inputs([
        r#"SELECT a.b[0], "c" FROM "t"."i" WHERE k IN [?, 'it''s'] AND NOT (n BETWEEN -1 AND 2e3) ORDER BY n DESC"#,
        "SELECT * FROM t WHERE begins_with(s, ?) OR size(l) > 1 OR x IS NOT MISSING",
        "INSERT INTO t VALUE {'k': ?, 'l': [1.5, true, NULL], 'e': <<'a', 'b'>>}",
        "UPDATE t SET n = n + 1 SET l = list_append(l, [?]) REMOVE m.x WHERE k = ? RETURNING MODIFIED NEW *",
        "DELETE FROM t WHERE k = 1 RETURNING ALL OLD *",
        "EXISTS(SELECT * FROM t WHERE k = 1)",
    ])
}

fn costly_statements() -> Vec<Vec<u8>> {
    let repeated =
        |start: &str, part, end: &str| [start, &fill(part, MAX_STATEMENT_BYTES - 32), end].concat();
    inputs([
        repeated("SELECT * FROM t WHERE ", "(", ""),
        repeated("SELECT * FROM t WHERE ", "NOT ", ""),
        repeated("SELECT ", "a.a,", "a FROM t"),
        repeated("INSERT INTO t VALUE {'k':", "[", ""),
        repeated("INSERT INTO t VALUE {'k':[", "{'a':1},", "1]}"),
        repeated("UPDATE t SET n = ", "n+", "n"),
    ])
}

const CREDENTIAL: &str = "key/20260101/us-east-1/dynamodb/aws4_request";

fn header_signature(query: &str, more_headers: &str) -> String {
    format!(
        "/{query}\nAWS4-HMAC-SHA256 Credential={CREDENTIAL}, SignedHeaders=host;x-amz-target{more_headers}, \
         Signature=00ff\n20260101T000000Z"
    )
}

fn signatures() -> Vec<Vec<u8>> {
    let presigned = format!(
        "/?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={CREDENTIAL}&X-Amz-Date=20260101T000000Z\
         &X-Amz-Expires=60&X-Amz-SignedHeaders=host%3Bx-amz-target&X-Amz-Signature=00ff"
    );
    inputs([header_signature("", ";x-amz-date"), presigned])
}

fn costly_signatures() -> Vec<Vec<u8>> {
    let length = COSTLY_BYTES / 10;
    inputs([
        header_signature(&format!("?{}", fill("a&", length)), ""),
        header_signature("", &fill(";authorization;", length)),
        header_signature("", "").replace("key", &fill("/", length)),
    ])
}
