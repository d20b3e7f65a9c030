//! The tags of tables.

use elastickv_aws::ACCOUNT;
use serde_json::json;

use super::tables::description::without_nulls;
use super::{Operation, TableAccess};
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::request::{RequestReader, is_table_name};
use crate::storage::Database;
use crate::table::Table;

pub const OPERATIONS: &[Operation] = &[
    Operation::new("TagResource", TableAccess::Schema, tag_resource).limits("Only tables have tags."),
    Operation::new("UntagResource", TableAccess::Schema, untag_resource),
    Operation::new("ListTagsOfResource", TableAccess::Read, list_tags),
];

const MAX_TAGS: usize = 50;
const PAGE_TAGS: usize = 10;

fn tag_resource(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let tags = read(&request.structures("Tags", "Tag").required());
    let arn = TableArn::finish(&request)?;
    if tags.is_empty() {
        return Err(Error::validation("Atleast one Tag needs to be provided as Input."));
    }
    let mut table = arn.table(db, &arn.not_found())?;
    add(&mut table, &tags)?;
    db.save_table(&table)?;
    Ok(json!({}))
}

fn untag_resource(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let keys = request.strings("TagKeys").required();
    let arn = TableArn::finish(&request)?;
    if keys.is_empty() {
        return Err(Error::validation("Atleast one Tag Key needs to be provided as Input."));
    }
    let mut table = arn.table(db, "Requested resource not found")?;
    table.settings.tags.retain(|key, _| !keys.contains(&key.as_str()));
    db.save_table(&table)?;
    Ok(json!({}))
}

fn list_tags(db: &Database<'_>, body: &Json) -> Result<Json> {
    let request = RequestReader::new(body);
    let first = request.string("NextToken").optional().unwrap_or_default();
    let arn = TableArn::finish(&request)?;
    let table = arn.table(db, &arn.not_found())?;
    let mut tags = table.settings.tags.iter().filter(|(key, _)| key.as_str() >= first);
    let page: Json =
        tags.by_ref().take(PAGE_TAGS).map(|(key, value)| json!({"Key": key, "Value": value})).collect();
    Ok(without_nulls(json!({"Tags": page, "NextToken": tags.next().map(|(key, _)| key)})))
}

pub fn read<'a>(tags: &[RequestReader<'a>]) -> Vec<(&'a str, &'a str)> {
    let read = |tag: &RequestReader<'a>| {
        (tag.string("Key").length(1..=128).required(), tag.string("Value").length(..=256).required())
    };
    tags.iter().map(read).collect()
}

pub fn add(table: &mut Table, new: &[(&str, &str)]) -> Result<()> {
    let tags = &mut table.settings.tags;
    tags.extend(new.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())));
    if tags.len() > MAX_TAGS {
        Err(Error::invalid_parameter(format_args!("Too many tags: tag limit is {MAX_TAGS}")))
    } else {
        Ok(())
    }
}

/// The member `ResourceArn`.
pub struct TableArn<'a> {
    pub text: &'a str,
    pub table_name: &'a str,
}

impl<'a> TableArn<'a> {
    /// Reads the member, and calls [`RequestReader::finish`].
    pub fn finish(request: &RequestReader<'a>) -> Result<Self> {
        let text = request.string("ResourceArn").optional();
        let text = match (request.finish(), text) {
            (Err(error), _) if error.exception == Exception::Serialization => return Err(error),
            (_, None | Some("")) => return Err(Error::validation("Invalid TableArn")),
            (other_members, Some(text)) => other_members.map(|()| text)?,
        };
        let name = match text.splitn(7, ':').collect::<Vec<_>>()[..] {
            ["arn", _partition, "dynamodb", _region, _account, resource] => resource.strip_prefix("table/"),
            _ => None,
        };
        let message = || format!("Invalid TableArn: Invalid ResourceArn provided as input {text}");
        let table_name =
            name.filter(|name| is_table_name(name)).ok_or_else(|| Error::validation(message()))?;
        Ok(Self { text, table_name })
    }

    /// The misspelling comes from AWS.
    fn not_found(&self) -> String {
        format!("Requested resource not found: ResourcArn: {} not found", self.text)
    }

    fn table(&self, db: &Database<'_>, not_found: &str) -> Result<Table> {
        match db.definition(self.table_name)? {
            Some(table) => Ok(Table::clone(&table)),
            None if self.text.split(':').nth(4) == Some(ACCOUNT) => {
                Err(Error::new(Exception::ResourceNotFound, not_found))
            }
            None => {
                Err(Error::new(Exception::AccessDenied, format!("{} belongs to another account", self.text)))
            }
        }
    }
}
