//! Shows and erases keys for operators. It uses the same commands as any client, so the same grants apply.

use bytes::{Buf, Bytes};
use elastickv_access::{Action, Permissions, Resource, ResourceKind, UNRESTRICTED};
use elastickv_store::{
    CallKind, EntryContent, EntryError, EntryName, EntryPage, EntryQuery, ErrorKind, ListedEntry,
    RequestNumber, StoreError,
};
use elastickv_sys::random::SystemRandom;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};

use crate::connection::service::RedisService;
use crate::executor::{Invocation, Outcome, Request, Response};
use crate::grants;
use crate::storage::{DATABASES, database_of_root, split_name};

/// If a pattern matches few keys, a page ends after this many steps of `SCAN`.
const MAX_SCAN_STEPS: usize = 200;
const CONCURRENT_KEYS: usize = 16;

struct EntryReader<'a> {
    service: &'a RedisService,
    permissions: &'a Permissions,
    database: u8,
}

/// A reply in RESP2.
enum Value {
    Text(Bytes),
    List(Vec<Value>),
}

impl Value {
    fn parse(input: &mut Bytes) -> Option<Self> {
        let mut line = input.split_to(input.iter().position(|byte| *byte == b'\r')?);
        input.try_get_u16().ok()?;
        let kind = line.try_get_u8().ok()?;
        let length = str::from_utf8(&line).ok().and_then(|text| text.parse::<usize>().ok());
        match (kind, length) {
            (b'*', Some(length)) => {
                (0..length).map(|_| Self::parse(input)).collect::<Option<_>>().map(Self::List)
            }
            (b'$', Some(length)) if length <= input.len() => {
                let text = input.split_to(length);
                input.try_get_u16().ok().map(|_| Self::Text(text))
            }
            _ => Some(Self::Text(line)),
        }
    }

    fn items(self) -> Vec<Self> {
        match self {
            Self::List(items) => items,
            text => vec![text],
        }
    }

    /// The elements of a list are joined with spaces.
    fn text(self) -> Bytes {
        match self {
            Self::Text(text) => text,
            Self::List(items) => items.into_iter().map(Self::text).collect::<Vec<_>>().join(&b' ').into(),
        }
    }

    fn string(self) -> String {
        String::from_utf8_lossy(&self.text()).into_owned()
    }

    /// The cursor and the elements of a reply to a scan.
    fn page(self) -> (String, Vec<Self>) {
        let mut parts = self.items().into_iter();
        (parts.next().map_or_default(Self::string), parts.flat_map(Self::items).collect())
    }
}

fn pairs(items: Vec<Value>) -> Vec<(Bytes, Bytes)> {
    let mut texts = items.into_iter().map(Value::text);
    std::iter::from_fn(|| texts.next().zip(texts.next())).collect()
}

fn first_reply(response: Response) -> Result<Value, EntryError> {
    let mut reply = response.replies.into_iter().next().unwrap_or_default();
    let is_error = reply.starts_with(b"-");
    let value = Value::parse(&mut reply).ok_or(StoreError::MalformedMessage)?;
    if !is_error {
        return Ok(value);
    }
    let message = value.string();
    let kind = match message.split(' ').next() {
        Some("NOPERM") => ErrorKind::Denied,
        Some("CLUSTERDOWN" | "TRYAGAIN" | "WRONGTYPE") => ErrorKind::Unavailable,
        _ => ErrorKind::Invalid,
    };
    Err(EntryError::Failed(kind, message))
}

impl EntryReader<'_> {
    async fn call(&self, words: &[&[u8]]) -> Result<Value, EntryError> {
        let words = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let commands = vec![Invocation { database: self.database.into(), words }];
        let request = Request { commands, permissions: self.permissions.clone(), ..Request::default() };
        let response = self.service.call_leader(request, CallKind::LongRead).boxed().await?;
        first_reply(response)
    }
}

impl RedisService {
    fn reader<'a>(
        &'a self,
        permissions: &'a Permissions,
        database: &str,
    ) -> Result<EntryReader<'a>, EntryError> {
        let database = database.parse().ok().filter(|number| *number < DATABASES);
        Ok(EntryReader {
            service: self,
            permissions,
            database: database.ok_or(EntryError::NotFound("database"))?,
        })
    }

    pub async fn has_keys(&self, database: u8) -> Result<bool, EntryError> {
        let reader = EntryReader { service: self, permissions: &UNRESTRICTED, database };
        Ok(reader.call(&[b"dbsize"]).await?.string() != "0")
    }

    /// Runs all steps of `FLUSHDB`.
    pub async fn erase_database(&self, database: u8) -> Result<(), EntryError> {
        let mut request = Request {
            commands: vec![Invocation { database: database.into(), words: vec!["flushdb".into()] }],
            number: RequestNumber { session: SystemRandom::shared().bytes16(), sequence: 0, payer: None },
            permissions: UNRESTRICTED.clone(),
            ..Request::default()
        };
        loop {
            request.number.sequence += 1;
            let response = self.call_leader(request.clone(), CallKind::RepeatableWrite).boxed().await?;
            if response.outcome != Outcome::Unfinished {
                return first_reply(response).map(drop);
            }
            request.resume_at = response.resume_at;
        }
    }

    pub async fn list_entries(
        &self,
        permissions: &Permissions,
        query: EntryQuery,
    ) -> Result<EntryPage, EntryError> {
        let reader = &self.reader(permissions, &query.container)?;
        let pattern = if query.filter.is_empty() { "*" } else { &query.filter };
        let mut cursor = if query.after.is_empty() { "0".to_owned() } else { query.after };
        let mut names = Vec::new();
        for _ in 0..MAX_SCAN_STEPS {
            let count = (query.limit - names.len()).to_string();
            let scan = ["scan", &cursor, "match", pattern, "count", &count].map(str::as_bytes);
            let (next, found) = reader.call(&scan).await?.page();
            names.extend(found.into_iter().map(Value::text));
            cursor = if next == "0" { String::new() } else { next };
            if cursor.is_empty() || names.len() >= query.limit {
                break;
            }
        }
        let entries = stream::iter(names).map(|name| async move {
            let kind = reader.call(&[b"type", &name]).await?.string();
            Ok::<_, EntryError>(ListedEntry { name, kind, ..ListedEntry::default() })
        });
        let mut entries: Vec<_> = entries.buffered(CONCURRENT_KEYS).try_collect().await?;
        entries.retain(|entry| entry.kind != "none");
        entries.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(EntryPage { entries, next: cursor })
    }

    pub async fn read_entry(
        &self,
        permissions: &Permissions,
        database: &str,
        key: &[u8],
    ) -> Result<EntryContent, EntryError> {
        let reader = self.reader(permissions, database)?;
        // One element more than fits, so that the content is marked as truncated.
        match Self::read_elements(&reader, key, EntryContent::MAX_FIELDS + 1).await {
            // Large elements exceed the limit for a reply.
            Err(EntryError::Failed(ErrorKind::Invalid, _)) => {
                Ok(EntryContent { is_truncated: true, ..Self::read_elements(&reader, key, 1).await? })
            }
            result => result,
        }
    }

    async fn read_elements(
        reader: &EntryReader<'_>,
        key: &[u8],
        count: usize,
    ) -> Result<EntryContent, EntryError> {
        let limits = [EntryContent::MAX_BYTES, count - 1, count].map(|limit| limit.to_string());
        let [last_byte, last, count] = limits.each_ref().map(String::as_bytes);
        let kind = reader.call(&[b"type", key]).await?.string();
        let unnamed = |items: Vec<Value>| items.into_iter().map(|item| (Bytes::new(), item.text())).collect();
        let mut cursor = "0".to_owned();
        let fields: Vec<_> = match kind.as_str() {
            "string" => unnamed(reader.call(&[b"getrange", key, b"0", last_byte]).await?.items()),
            "list" => {
                let items = reader.call(&[b"lrange", key, b"0", last]).await?.items().into_iter();
                items.enumerate().map(|(index, item)| (index.to_string().into(), item.text())).collect()
            }
            "zset" => pairs(reader.call(&[b"zrange", key, b"0", last, b"withscores"]).await?.items()),
            "stream" => {
                let entries = reader.call(&[b"xrange", key, b"-", b"+", b"count", count]).await?.items();
                pairs(entries.into_iter().flat_map(Value::items).collect())
            }
            "set" | "hash" => {
                let scan = if kind == "set" { b"sscan" } else { b"hscan" };
                let items;
                (cursor, items) = reader.call(&[scan, key, b"0", b"count", count]).await?.page();
                if kind == "set" { unnamed(items) } else { pairs(items) }
            }
            _ => return Err(EntryError::NotFound("key")),
        };
        let mut content = EntryContent::new(kind, fields);
        content.is_truncated |= cursor != "0";
        Ok(content)
    }

    /// `None` if the caller may not read the key of this root row.
    pub async fn name_of(&self, permissions: &Permissions, row: &Bytes) -> Option<EntryName> {
        let database = database_of_root(row)?;
        let name = self.store.kv().peek_row(row).await.and_then(|value| Some(split_name(value).ok()?.0));
        let whole_database = Resource::all(ResourceKind::Redis(Some(database)));
        let resource = name.as_ref().map_or(whole_database, |name| grants::key(database, name));
        permissions
            .allows(Action::Read, resource)
            .then(|| EntryName { container: database.to_string(), name })
    }
}
