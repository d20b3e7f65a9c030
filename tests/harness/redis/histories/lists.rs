//! Transactions that read lists and append to them. Each Redis type can represent a list of the checker.

use std::time::Instant;

use crate::histories::recorder::{Conflict, Lists, SLOTS, Step};
use crate::redis::Reply;
use anyhow::{Result, ensure};
use elastickv_check::lists::{Element, Key};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::client::{HistoryClient, words};

/// Elements are padded with zeros, so that long lists need several pages.
const ELEMENT_WIDTH: usize = 128;

/// Reads all keys, and then appends each argument that is not empty to its key.
const SCRIPT: &str = "
local reads = {}
for i, key in ipairs(KEYS) do
    local kind, element = key:match('%a+'), ARGV[i]
    local function append(...) if element ~= '' then redis.call(...) end end
    if kind == 'String' then
        reads[i] = redis.call('GET', key)
        append('APPEND', key, element .. ',')
    elseif kind == 'List' then
        reads[i] = redis.call('LRANGE', key, 0, -1)
        append('RPUSH', key, element)
    elseif kind == 'Set' then
        reads[i] = redis.call('SMEMBERS', key)
        append('SADD', key, string.format('%06d:%s', #reads[i], element))
    else
        reads[i] = redis.call('ZRANGE', key, 0, -1)
        append('ZADD', key, #reads[i], element)
    end
end
return reads";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Representation {
    /// Each element ends with a comma.
    String,
    List,
    /// Each member starts with its position.
    Set,
    /// The score is the position.
    SortedSet,
}

impl Representation {
    fn of(key: Key) -> Self {
        [Self::String, Self::List, Self::Set, Self::SortedSet][key.0 as usize % 4]
    }

    /// Whether an append must know the length of the list.
    fn needs_position(self) -> bool {
        matches!(self, Self::Set | Self::SortedSet)
    }
}

/// How a transaction is executed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Method {
    /// One command that either reads or appends.
    Command,
    /// All reads and appends are between `MULTI` and `EXEC`.
    Multi,
    /// The reads are between `WATCH` and `MULTI`.
    Watch,
    Script,
}

impl Method {
    pub const ALL: [Self; 4] = [Self::Command, Self::Multi, Self::Watch, Self::Script];
}

impl HistoryClient {
    pub async fn use_lists(&mut self) -> Result<()> {
        let method = *Method::ALL.choose(&mut self.random).unwrap_or(&Method::Command);
        let steps = self.plan(method);
        self.execute(method, &steps).await
    }

    /// Read all lists, including replaced ones.
    pub async fn read_all_lists(&mut self) -> Result<()> {
        for slot in 0..SLOTS {
            let keys = (slot as u64..=self.shared.current_key(slot).0).step_by(SLOTS);
            self.execute(Method::Multi, &keys.map(|key| (Key(key), None)).collect::<Vec<_>>()).await?;
        }
        Ok(())
    }

    fn plan(&mut self, method: Method) -> Vec<Step> {
        let keys: Vec<_> = (0..SLOTS).map(|slot| self.shared.current_key(slot)).collect();
        let most = if method == Method::Command { 1 } else { 3 };
        let count = self.random.random_range(1..=most);
        let knows_positions = matches!(method, Method::Watch | Method::Script);
        let chosen: Vec<_> = keys.sample(&mut self.random, count).copied().collect();
        let step = |key| {
            let can_append = knows_positions || !Representation::of(key).needs_position();
            let appends = can_append && self.random.random_ratio(2, 3);
            (key, appends.then(|| Element(self.shared.unique_number())))
        };
        chosen.into_iter().map(step).collect()
    }

    async fn execute(&mut self, method: Method, steps: &[Step]) -> Result<()> {
        let begun = Instant::now();
        let result = match method {
            Method::Command => self.run_command(steps[0]).await,
            Method::Multi => self.run_multi(steps).await,
            Method::Watch => self.run_watch(steps).await,
            Method::Script => self.run_script(steps).await,
        };
        let call = self.record_call(begun, &result);
        self.shared.record_transaction(call, method, steps, result.as_ref().cloned().unwrap_or_default());
        result.map(drop)
    }

    async fn run_command(&mut self, step: Step) -> Result<Lists> {
        match append_command(step, 0) {
            Some(append) => self.call(append).await.map(|_| Vec::new()),
            None => decode_all(&[step], &[self.call(read_command(step)).await?]),
        }
    }

    async fn run_multi(&mut self, steps: &[Step]) -> Result<Lists> {
        let reads = steps.iter().copied().map(read_command);
        let appends = steps.iter().filter_map(|step| append_command(*step, 0));
        decode_all(steps, self.exec(reads.chain(appends).collect()).await?.items()?)
    }

    async fn run_watch(&mut self, steps: &[Step]) -> Result<Lists> {
        let mut commands = vec![words("WATCH")];
        commands[0].extend(steps.iter().map(|(key, _)| name(*key)));
        commands.extend(steps.iter().copied().map(read_command));
        let lists = decode_all(steps, &self.pipeline(&commands).await?[1..])?;
        let appends = steps.iter().zip(&lists).filter_map(|(step, list)| append_command(*step, list.len()));
        self.exec(appends.collect()).await?;
        Ok(lists)
    }

    async fn exec(&mut self, commands: Vec<Vec<String>>) -> Result<Reply> {
        let mut replies =
            self.pipeline(&[vec![words("MULTI")], commands, vec![words("EXEC")]].concat()).await?;
        replies.pop().filter(|reply| *reply != Reply::Nil).ok_or_else(|| Conflict.into())
    }

    async fn run_script(&mut self, steps: &[Step]) -> Result<Lists> {
        let mut command = vec!["EVAL".to_owned(), SCRIPT.to_owned(), steps.len().to_string()];
        command.extend(steps.iter().map(|(key, _)| name(*key)));
        command.extend(steps.iter().map(|(_, element)| element.map_or_default(encode)));
        decode_all(steps, self.call(command).await?.items()?)
    }
}

fn name(key: Key) -> String {
    format!("{:?}:{}", Representation::of(key), key.0)
}

fn encode(element: Element) -> String {
    format!("{:0ELEMENT_WIDTH$}", element.0)
}

fn read_command((key, _): Step) -> Vec<String> {
    let name = name(key);
    words(&match Representation::of(key) {
        Representation::String => format!("GET {name}"),
        Representation::List => format!("LRANGE {name} 0 -1"),
        Representation::Set => format!("SMEMBERS {name}"),
        Representation::SortedSet => format!("ZRANGE {name} 0 -1"),
    })
}

fn append_command((key, element): Step, position: usize) -> Option<Vec<String>> {
    let (name, element) = (name(key), encode(element?));
    Some(words(&match Representation::of(key) {
        Representation::String => format!("APPEND {name} {element},"),
        Representation::List => format!("RPUSH {name} {element}"),
        Representation::Set => format!("SADD {name} {position:06}:{element}"),
        Representation::SortedSet => format!("ZADD {name} {position} {element}"),
    }))
}

fn decode_all(steps: &[Step], replies: &[Reply]) -> Result<Lists> {
    ensure!(replies.len() >= steps.len(), "replies are missing");
    steps.iter().zip(replies).map(|((key, _), reply)| decode(*key, reply)).collect()
}

fn decode(key: Key, reply: &Reply) -> Result<Vec<Element>> {
    let mut texts = match reply {
        Reply::Nil => Vec::new(),
        Reply::Bulk(_) => reply.text()?.split_terminator(',').map(str::to_owned).collect(),
        _ => reply.texts()?,
    };
    if Representation::of(key) == Representation::Set {
        texts.sort();
    }
    // An invalid element becomes 0. No client appends 0, so the checker reports the read.
    let number = |text: &String| text.rsplit(':').next()?.parse().ok();
    Ok(texts.iter().map(|text| Element(number(text).unwrap_or(0))).collect())
}
