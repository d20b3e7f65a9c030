//! Changes that usually make a request invalid.

use serde_json::{Value as Json, json};

use super::{Random, values};

/// Returns `None`, without a change, if the request has no part to which the defect applies.
type Defect = fn(&Random, &mut Json) -> Option<()>;

/// Each defect has a name and a weight.
const DEFECTS: [(&str, usize, Defect); 16] = [
    ("missing member", 3, missing_member),
    ("empty member", 3, empty_member),
    ("wrong JSON type", 2, wrong_json_type),
    ("invalid name", 2, invalid_name),
    ("invalid choice", 2, invalid_choice),
    ("invalid integer", 2, invalid_integer),
    ("invalid value", 4, invalid_value),
    ("invalid key", 4, invalid_key),
    ("invalid placeholder", 3, invalid_placeholder),
    ("invalid syntax", 4, invalid_syntax),
    ("invalid expression", 6, invalid_expression),
    ("other operand", 2, other_operand),
    ("invalid legacy entry", 3, invalid_legacy_entry),
    ("conflicting member", 3, conflicting_member),
    ("repeated entry", 2, repeated_entry),
    ("invalid schema", 4, invalid_schema),
];

/// Add one defect and return its name.
pub fn add(random: &Random, body: &mut Json) -> Option<&'static str> {
    let weighted: Vec<_> = DEFECTS.iter().flat_map(|defect| vec![defect; defect.1]).collect();
    let shuffled = random.sample(&weighted, weighted.len()..=weighted.len());
    shuffled.into_iter().find_map(|(name, _, defect)| defect(random, body).map(|()| *name))
}

/// Collect the JSON pointers of all members, except those inside attribute values.
fn collect_members(json: &Json, pointer: &str, found: &mut Vec<String>) {
    if let Json::Array(entries) = json {
        for (position, entry) in entries.iter().enumerate() {
            collect_members(entry, &format!("{pointer}/{position}"), found);
        }
    }
    for (name, member) in json.as_object().into_iter().flatten() {
        if !values::TYPES.contains(&name.as_str()) {
            found.push(format!("{pointer}/{name}"));
            collect_members(member, &format!("{pointer}/{name}"), found);
        }
    }
}

/// Choose a member by its name and its value. Returns the object that has this member, and the name.
fn choose<'a>(
    random: &Random,
    body: &'a mut Json,
    accept: impl Fn(&str, &Json) -> bool,
) -> Option<(&'a mut Json, String)> {
    let mut pointers = Vec::new();
    collect_members(body, "", &mut pointers);
    let split =
        pointers.iter().filter_map(|pointer| Some((pointer.rsplit_once('/')?, body.pointer(pointer)?)));
    let accepted: Vec<_> =
        split.filter(|((_, name), value)| accept(name, value)).map(|(path, _)| path).collect();
    let (parent, name) = random.try_pick(&accepted)?;
    Some((body.pointer_mut(parent)?, name.to_owned()))
}

fn member<'a>(
    random: &Random,
    body: &'a mut Json,
    accept: impl Fn(&str, &Json) -> bool,
) -> Option<&'a mut Json> {
    choose(random, body, accept).map(|(parent, name)| &mut parent[name])
}

/// Accepts the members with one of these names.
fn named(names: &str) -> impl Fn(&str, &Json) -> bool {
    move |name, _| names.split(' ').any(|wanted| wanted == name)
}

/// Parameters of the API start with a capital letter. The generated attribute names do not.
fn is_parameter(name: &str, _: &Json) -> bool {
    name.starts_with(char::is_uppercase)
}

fn is_expression(name: &str, value: &Json) -> bool {
    name.ends_with("Expression") && value.is_string()
}

fn is_attribute_value(_: &str, value: &Json) -> bool {
    values::TYPES.iter().any(|kind| value.get(kind).is_some())
}

fn missing_member(random: &Random, body: &mut Json) -> Option<()> {
    let (parent, name) = choose(random, body, is_parameter)?;
    if random.percent(25) {
        parent[name] = Json::Null;
        return Some(());
    }
    parent.as_object_mut()?.remove(&name).map(drop)
}

fn empty_member(random: &Random, body: &mut Json) -> Option<()> {
    let has_length = |value: &Json| value.is_string() || value.is_array() || value.is_object();
    match member(random, body, |name, value| is_parameter(name, value) && has_length(value))? {
        Json::String(text) => text.clear(),
        Json::Array(entries) => entries.clear(),
        other => *other = json!({}),
    }
    Some(())
}

fn wrong_json_type(random: &Random, body: &mut Json) -> Option<()> {
    let member = member(random, body, is_parameter)?;
    let mut others = vec![json!("text"), json!(7), json!(true), json!([]), json!({})];
    others.retain(|other| std::mem::discriminant(other) != std::mem::discriminant(member));
    *member = random.pick(&others);
    Some(())
}

fn invalid_name(random: &Random, body: &mut Json) -> Option<()> {
    // `CreateTable` would accept the name of the absent table.
    let absent = if body.get("KeySchema").is_some() { "-" } else { "absent" };
    let invalid = random.pick(&[absent, absent, "ab", "a b c", "a!", &"x".repeat(256)]).to_owned();
    if let Some(tables) = body.get_mut("RequestItems").and_then(Json::as_object_mut) {
        let first = tables.keys().next()?.clone();
        let entries = tables.remove(&first)?;
        tables.insert(invalid, entries);
        return Some(());
    }
    let names = "TableName IndexName ResourceArn ExclusiveStartTableName ClientRequestToken";
    *member(random, body, named(names))? = invalid.into();
    Some(())
}

fn invalid_choice(random: &Random, body: &mut Json) -> Option<()> {
    let is_choice = |name: &str, value: &Json| {
        let is_constant = |text: &str| text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        is_parameter(name, value) && value.as_str().is_some_and(is_constant)
    };
    let member = member(random, body, is_choice)?;
    *member = random.pick(&["OTHER", "ALL_NEW", &member.as_str()?.to_lowercase()]).into();
    Some(())
}

fn invalid_integer(random: &Random, body: &mut Json) -> Option<()> {
    *member(random, body, |_, value| value.is_number())? = random.pick(&[0, -1, 4, 101, 1_000_001]).into();
    Some(())
}

fn invalid_value(random: &Random, body: &mut Json) -> Option<()> {
    let number = random.word(
        "a 1a 1e 1.2.3 - 0x10 NaN Infinity 1_0 0e200 1e126 -1e126 1e-131 123456789012345678901234567890123456789",
    );
    let invalid = random.pick(&[
        json!({}),
        json!({"X": "a"}),
        json!({"S": null}),
        json!({"S": "a", "N": "1"}),
        json!({"N": number}),
        json!({"N": number}),
        json!({"N": number}),
        json!({"N": random.pick(&["", " 1", "1 "])}),
        json!({"NULL": false}),
        json!({"B": random.word("A AQ !!!! A===")}),
        json!({random.word("SS NS BS"): []}),
        json!({"SS": ["a", "b", "a"]}),
        json!({"NS": ["1", random.word("1 1.0")]}),
        json!({"NS": ["1", number]}),
        json!({"BS": ["AQ==", "AQ=="]}),
        json!({random.word("S N B SS L M"): random.pick(&[json!(1), json!(true)])}),
        json!({random.word("S BOOL NULL M"): []}),
        json!("a"),
        values::deep(random, 34),
    ]);
    *member(random, body, is_attribute_value)? = match random.range(0..=9) {
        0 => json!({"L": [invalid]}),
        1 => json!({"M": {"n": invalid}}),
        _ => invalid,
    };
    Some(())
}

fn invalid_key(random: &Random, body: &mut Json) -> Option<()> {
    let holder = member(random, body, named("Key Keys Item ExclusiveStartKey"))?;
    let key = if holder.is_array() { holder.get_mut(0)? } else { holder }.as_object_mut()?;
    let names: Vec<_> =
        key.keys().filter(|name| ["pk", "sk", "xs", "xn", "xb"].contains(&name.as_str())).collect();
    let name = random.try_pick(&names)?.clone();
    let kind = key[&name].as_object()?.keys().next()?.clone();
    match random.range(0..=5) {
        0 => key.remove(&name),
        1 => key.insert(random.pick(&["extra", "extra", ""]).to_owned(), json!({"S": "a"})),
        2 => key.insert(name, json!({kind: ""})),
        3 if kind == "S" => key.insert(name, json!({"S": "k".repeat(random.pick(&[1025, 2048, 2049]))})),
        3 if kind == "B" => key.insert(name, json!({"B": "AAAA".repeat(random.pick(&[341, 342, 683]))})),
        _ => key.insert(name, values::any(random)),
    };
    Some(())
}

fn invalid_placeholder(random: &Random, body: &mut Json) -> Option<()> {
    let (parent, _) = choose(random, body, |name, value| is_expression(name, value) || name == "Key")?;
    let (map, unused, value) = random.pick(&[
        ("ExpressionAttributeNames", "#unused #unused unused # #a-b", json!("s")),
        ("ExpressionAttributeValues", ":unused :unused unused : :a-b", json!({"S": "a"})),
    ]);
    let placeholders = parent.as_object_mut()?.entry(map).or_insert(json!({})).as_object_mut()?;
    match random.try_pick(&placeholders.keys().cloned().collect::<Vec<_>>()) {
        Some(used) if placeholders.len() > 1 && random.percent(50) => placeholders.remove(&used),
        Some(used) if value.is_string() && random.percent(30) => {
            placeholders.insert(used, random.pick(&["", "pk"]).into())
        }
        _ => placeholders.insert(random.word(unused).to_owned(), value),
    };
    Some(())
}

fn invalid_syntax(random: &Random, body: &mut Json) -> Option<()> {
    let expression = member(random, body, is_expression)?;
    let mut words: Vec<_> = expression.as_str()?.split(' ').collect();
    let position = random.range(0..=words.len() - 1);
    match random.range(0..=3) {
        0 => drop(words.remove(position)),
        1 => words.insert(position, words[position]),
        _ => words.insert(
            position + random.range(0..=1),
            random.word("( ) , . = == ! $ + 1 'a' [ ] [a] AND SET s # :"),
        ),
    }
    *expression = words.join(" ").into();
    Some(())
}

/// In these expressions, `:s`, `:n`, `:l`, `:ss` and `:t` stand for values of the type of that attribute.
const INVALID_CONDITIONS: &str = "name = :s|m.Status = :s|((s = :s))|s|:s|size(s)|NOT s|s = s|unknown(s)|\
    Attribute_Exists(s)|attribute_exists(:s)|attribute_exists(s, n)|attribute_exists()|attribute_exists(s) = :t|\
    attribute_type(s, :s)|attribute_type(s, :n)|attribute_type(s)|begins_with(s, :n)|begins_with(s)|\
    begins_with(:s, s)|begins_with(s, s)|contains(s, s)|contains(s, :s, :s)|size(:n) = :n|size(s, n) = :n|\
    size(size(s)) = :n|if_not_exists(s, :s) = :s|list_append(l, :l) = :l|n < :t|l >= :l|n BETWEEN :n AND :s|\
    n BETWEEN :high AND :low|n BETWEEN :l AND :l|n BETWEEN :n|n IN ()|n IN :n|n + :n = :n|l[-1] = :n|\
    l[4294967296] = :n|#undefined = :s|s = :undefined|_s = :s|1s = :s|pk = :s|sk > :s| ";
const INVALID_KEY_CONDITIONS: &str = "pk < :s|pk <> :s|sk = :s|s = :s|pk = :s OR sk = :s|NOT pk = :s|pk IN (:s)|\
    pk = :s AND pk = :s|pk = :s AND s = :s|pk = :s AND sk <> :s|pk = :s AND sk > :s AND sk < :s|pk = :t|pk = :n|\
    pk = :s AND sk = :n|pk = :s AND sk = :s AND s = :s|pk = :s AND contains(sk, :s)|attribute_exists(pk)|\
    pk = :s AND size(sk) = :n|begins_with(pk, :s)|pk = :n AND begins_with(sk, :n)|pk.n = :s|pk[0] = :s|pk = sk|\
    :s = :s|pk = :n AND sk BETWEEN :high AND :low|pk = :empty|pk = :s AND sk > :empty|((pk = :s))|name = :s";
const INVALID_UPDATES: &str = "SET pk = :s|REMOVE sk|ADD pk :n|SET pk.n = :n|SET name = :s|SET s = :s SET n = :n|\
    REMOVE s REMOVE n|SET s = :s, s = :s|SET m.n = :n REMOVE m|SET m.n = :n, m[0] = :n|SET n = :s + :n|\
    SET n = n - :l|SET n = s + :n|SET n = :n + :n + :n|SET n = size(s)|SET t = attribute_exists(s)|SET s = unknown(s)|\
    SET l = list_append(l, :s)|SET l = list_append(s, :l)|SET l = list_append(l)|SET s = if_not_exists(:s, :s)|\
    SET s = if_not_exists(s)|SET s = absent|SET :s = :s|SET s = (:s)|SET s = ((:s))|SET xs = :n|SET xs = :empty|\
    ADD s :s|ADD l :l|ADD s :n|ADD ns :ss|ADD n n|DELETE n :n|DELETE ns :ss|DELETE ss|REMOVE :s|SET|s = :s|\
    SET s = :undefined|REMOVE #undefined| ";
const INVALID_PROJECTIONS: &str = "name|m.Status|s, s|m, m.n|m.n, m|l[0], l.n|l[0], l[0]|s,|s n|\
    :s|size(s)|(s)|l[a]|l[]|m..n|#undefined|*| ";

/// Replace an expression, and keep the placeholders consistent.
fn invalid_expression(random: &Random, body: &mut Json) -> Option<()> {
    let (parent, name) = choose(random, body, is_expression)?;
    let choices = match name.as_str() {
        "KeyConditionExpression" => INVALID_KEY_CONDITIONS,
        "UpdateExpression" => INVALID_UPDATES,
        "ProjectionExpression" => INVALID_PROJECTIONS,
        _ => INVALID_CONDITIONS,
    };
    parent[&name] = match random.range(0..=59) {
        0 => format!("s{}", " ".repeat(4096)),
        1 if choices == INVALID_CONDITIONS => {
            format!("n IN ({})", vec![":n"; random.range(100..=101)].join(","))
        }
        _ => random.pick(&choices.split('|').collect::<Vec<_>>()).to_owned(),
    }
    .into();
    let members = parent.as_object_mut()?;
    let expressions = members.iter().filter(|(name, value)| is_expression(name, value));
    let text = expressions.filter_map(|(_, value)| value.as_str()).collect::<Vec<_>>().join(" ");
    let used: Vec<_> = text.split(|c: char| !c.is_alphanumeric() && c != ':' && c != '#').collect();
    let fixed = json!({
        ":s": {"S": "a"}, ":n": {"N": "1"}, ":l": {"L": []}, ":ss": {"SS": ["a"]}, ":t": {"BOOL": true},
        ":low": {"N": "1"}, ":high": {"N": "2"}, ":empty": {"S": ""},
    });
    for (member, added) in [("ExpressionAttributeNames", json!({})), ("ExpressionAttributeValues", fixed)] {
        let maps = [members.remove(member).unwrap_or_default(), added];
        let mut map: serde_json::Map<_, _> =
            maps.iter().filter_map(Json::as_object).flatten().map(clone_entry).collect();
        map.retain(|placeholder, _| used.contains(&placeholder.as_str()));
        if !map.is_empty() {
            members.insert(member.to_owned(), map.into());
        }
    }
    Some(())
}

fn clone_entry((name, value): (&String, &Json)) -> (String, Json) {
    (name.clone(), value.clone())
}

fn other_operand(random: &Random, body: &mut Json) -> Option<()> {
    *member(random, body, |name, _| name.starts_with(':') || name == "Value")? = values::any(random);
    Some(())
}

fn invalid_legacy_entry(random: &Random, body: &mut Json) -> Option<()> {
    let (parent, name) =
        choose(random, body, named("Expected QueryFilter ScanFilter KeyConditions AttributeUpdates"))?;
    let operator = random.word("EQ NE NULL NOT_NULL LT GE IN BETWEEN BEGINS_WITH CONTAINS NOT_CONTAINS");
    let operands = random.repeat(0..=3, || values::of_type(random, random.word("S S N N B SS L BOOL")));
    let value = values::any(random);
    let entry = match name.as_str() {
        "AttributeUpdates" if random.percent(25) => json!({"Action": random.word("PUT ADD DELETE")}),
        "AttributeUpdates" => json!({"Action": random.word("PUT ADD DELETE"), "Value": value}),
        "Expected" if random.percent(50) => random.pick(&[
            json!({}),
            json!({"Exists": true}),
            json!({"Exists": false, "Value": value}),
            json!({"Exists": true, "ComparisonOperator": operator}),
            json!({"Value": value, "ComparisonOperator": operator}),
            json!({"Value": value, "AttributeValueList": operands}),
            json!({"AttributeValueList": operands}),
        ]),
        _ => json!({"ComparisonOperator": operator, "AttributeValueList": operands}),
    };
    parent[name].as_object_mut()?.insert(random.word("s s n pk sk").to_owned(), entry);
    Some(())
}

/// Add a member that is valid by itself. An operation that does not know the member ignores it.
fn conflicting_member(random: &Random, body: &mut Json) -> Option<()> {
    let is_range = body.get("TableName").is_some() && body.get("Key").or(body.get("Item")).is_none();
    let exists = json!({"s": {"ComparisonOperator": "NOT_NULL"}});
    let mut members = vec![
        ("AttributesToGet", random.pick(&[json!(["s"]), json!(["s", "s"])])),
        ("ProjectionExpression", json!("s")),
        ("ConditionalOperator", json!("OR")),
    ];
    members.extend(if is_range {
        vec![
            (
                "Select",
                random.word("COUNT ALL_ATTRIBUTES ALL_PROJECTED_ATTRIBUTES SPECIFIC_ATTRIBUTES").into(),
            ),
            ("FilterExpression", json!("attribute_exists(s)")),
            ("QueryFilter", exists.clone()),
            ("ScanFilter", exists),
            ("IndexName", json!("absent")),
        ]
    } else {
        vec![
            ("Expected", exists),
            ("ConditionExpression", json!("attribute_exists(s)")),
            ("AttributeUpdates", json!({"s": {"Action": "DELETE"}})),
            ("UpdateExpression", json!("REMOVE s")),
            ("ReturnValues", json!("UPDATED_NEW")),
        ]
    });
    let (name, value) = random.pick(&members);
    let (parent, _) = choose(random, body, named("TableName Keys"))?;
    parent.get(name).is_none().then(|| parent[name] = value)
}

/// Repeat an entry of a list, sometimes beyond the maximum length of the list.
fn repeated_entry(random: &Random, body: &mut Json) -> Option<()> {
    let entries = member(random, body, |_, value| value.is_array())?.as_array_mut()?;
    let entry = entries.first().filter(|entry| entry.to_string().len() < 5000)?.clone();
    entries.extend(vec![entry; random.pick(&[1, 1, 1, 1, 1, 25, 100])]);
    Some(())
}

fn invalid_schema(random: &Random, body: &mut Json) -> Option<()> {
    let (parent, name) = choose(random, body, named("KeyType AttributeName ProjectionType BillingMode"))?;
    parent[&name] = random
        .word(match name.as_str() {
            "KeyType" => "HASH RANGE",
            "AttributeName" => "pk sk other",
            "ProjectionType" => "ALL KEYS_ONLY INCLUDE",
            _ => "PROVISIONED PAY_PER_REQUEST",
        })
        .into();
    Some(())
}
