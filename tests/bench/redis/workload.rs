//! The commands that the clients send.

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_tests::redis::{Connection, Reply};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::server::RedisServer;
use crate::load::{Caller, VALUE_BYTES, key, random_value};

/// Elements per command or pipeline that writes the initial data.
const FILL_BATCH: u64 = 1_000;
const ELEMENT_BYTES: usize = 16;
const RANGE_MEMBERS: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedisOperation {
    Set,
    Get,
    Incr,
    /// `LPUSH`, and after its reply `BRPOP`.
    PushAndPop,
    /// Gives an existing member a random score, so the size of the sorted set does not change.
    Zadd,
    Zrange,
    Hget,
    Xadd,
}

#[derive(Clone, Copy, Debug)]
pub struct RedisLoad {
    pub operation: RedisOperation,
    /// The number of keys, or of members in the collection.
    pub size: u64,
    pub clients: usize,
    pub pipeline: usize,
}

#[derive(Debug)]
pub struct RedisClient {
    connection: Connection,
    load: RedisLoad,
    waits_for_replica: bool,
    number: u64,
    random: StdRng,
}

impl RedisLoad {
    pub fn new(operation: RedisOperation, size: u64, clients: usize) -> Self {
        Self { operation, size, clients, pipeline: 1 }
    }

    pub fn commands_per_call(self) -> usize {
        self.pipeline * if self.operation == RedisOperation::PushAndPop { 2 } else { 1 }
    }

    /// Each round has different random commands. Repeated commands would hit caches, or change nothing.
    pub async fn connect(self, server: &RedisServer, round: u32) -> Result<Vec<RedisClient>> {
        let waits_for_replica = self.operation == RedisOperation::Set && server.needs_wait();
        let mut clients = Vec::new();
        for number in 0..self.clients as u64 {
            let random =
                StdRng::seed_from_u64(u64::from(round) << 32 | (self.operation as u64) << 16 | number);
            let connection = server.connect().await?;
            clients.push(RedisClient { connection, load: self, waits_for_replica, number, random });
        }
        Ok(clients)
    }
}

impl Caller for RedisClient {
    async fn call(&mut self) -> Result<()> {
        let mut commands: Vec<_> = (0..self.load.pipeline).map(|_| self.next_command()).collect();
        if self.waits_for_replica {
            commands.push(vec!["WAIT".into(), "1".into(), "0".into()]);
        }
        execute(&mut self.connection, &commands).await?;
        if self.load.operation == RedisOperation::PushAndPop {
            let pop = vec!["BRPOP".into(), self.own_key("list"), "0".into()];
            execute(&mut self.connection, &vec![pop; self.load.pipeline]).await?;
        }
        Ok(())
    }
}

impl RedisClient {
    fn next_command(&mut self) -> Vec<Bytes> {
        let size = self.load.size;
        let index = self.random.random_range(0..size);
        match self.load.operation {
            RedisOperation::Set => set(index, &mut self.random),
            RedisOperation::Get => vec!["GET".into(), key(index)],
            RedisOperation::Incr => vec!["INCR".into(), self.own_key("counter")],
            RedisOperation::PushAndPop => {
                vec!["LPUSH".into(), self.own_key("list"), random_value(ELEMENT_BYTES, &mut self.random)]
            }
            RedisOperation::Zadd => {
                vec!["ZADD".into(), name("zset", size), number(self.random.random_range(0..size)), key(index)]
            }
            RedisOperation::Zrange => {
                vec!["ZRANGE".into(), name("zset", size), number(index), number(index + RANGE_MEMBERS - 1)]
            }
            RedisOperation::Hget => vec!["HGET".into(), name("hash", size), key(index)],
            RedisOperation::Xadd => {
                let value = random_value(VALUE_BYTES, &mut self.random);
                vec!["XADD".into(), self.own_key("stream"), "*".into(), "field".into(), value]
            }
        }
    }

    /// If there are fewer keys than clients, clients share a key.
    fn own_key(&self, prefix: &str) -> Bytes {
        name(prefix, self.number % self.load.size)
    }
}

pub async fn fill_strings(connection: &mut Connection, keys: u64) -> Result<()> {
    let mut random = StdRng::seed_from_u64(keys);
    for batch in batches(keys) {
        execute(connection, &batch.map(|index| set(index, &mut random)).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// Bring all strings into the caches.
pub async fn read_strings(connection: &mut Connection, keys: u64) -> Result<()> {
    for batch in batches(keys) {
        execute(connection, &batch.map(|index| vec!["GET".into(), key(index)]).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// Create a sorted set and a hash.
pub async fn fill_collections(connection: &mut Connection, members: u64) -> Result<()> {
    let mut random = StdRng::seed_from_u64(members);
    for batch in batches(members) {
        let mut zadd = vec!["ZADD".into(), name("zset", members)];
        let mut hset = vec!["HSET".into(), name("hash", members)];
        for index in batch {
            zadd.extend([number(index), key(index)]);
            hset.extend([key(index), random_value(ELEMENT_BYTES, &mut random)]);
        }
        execute(connection, &[zadd, hset]).await?;
    }
    Ok(())
}

/// Fails if a command fails or finds nothing.
async fn execute(connection: &mut Connection, commands: &[Vec<Bytes>]) -> Result<()> {
    for reply in connection.pipeline(commands).await? {
        let reply = reply.success()?;
        ensure!(reply != Reply::Nil && reply != Reply::Array(Vec::new()), "the reply is empty");
    }
    Ok(())
}

fn batches(count: u64) -> impl Iterator<Item = impl Iterator<Item = u64>> {
    (0..count).step_by(FILL_BATCH as usize).map(move |first| first..count.min(first + FILL_BATCH))
}

fn set(index: u64, random: &mut StdRng) -> Vec<Bytes> {
    vec!["SET".into(), key(index), random_value(VALUE_BYTES, random)]
}

fn name(prefix: &str, number: u64) -> Bytes {
    format!("{prefix}-{number}").into()
}

fn number(number: u64) -> Bytes {
    number.to_string().into()
}
