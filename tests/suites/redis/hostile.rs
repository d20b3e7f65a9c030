//! Hostile clients get clear errors. They cannot exhaust the memory of a node or stop its other clients.

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::Node;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::redis::common::{config, expect, expect_error, strings};

/// The default of `--max-connections`.
const MAX_CLIENTS: u64 = 10_000;
const MIB: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn hostile_clients_get_errors_and_bounded_memory() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    // The server inherits this limit. It uses at most half of its files for Redis clients.
    let files = getrlimit(Resource::Nofile);
    let max_clients = files.maximum.map_or(MAX_CLIENTS, |limit| MAX_CLIENTS.min(limit / 2));
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    // With one worker, a client that blocks the worker would stop all other clients.
    let cluster = config("redis-hostile").nodes(1).setting("worker-threads", 1).start().await?;
    let node = &cluster.nodes()[0];
    let mut target = Target { node, bystander: node.redis().await?, writes: 0 };
    let at_start = node.process.resident_bytes()?;
    // The peak never decreases, so the attacks are ordered by their limits.
    let check_memory = |attack: &str, limit_mib: u64| {
        let growth_mib = node.process.peak_resident_bytes()?.saturating_sub(at_start) / MIB;
        println!("{attack}: the peak memory is {growth_mib} MiB above the start");
        ensure!(growth_mib <= limit_mib, "{attack}: {growth_mib} MiB are more than {limit_mib} MiB");
        Ok(())
    };
    target.send_huge_headers().await.context("huge headers")?;
    check_memory("huge headers", 64)?;
    target.subscribe_to_slow_patterns().await.context("slow patterns")?;
    check_memory("slow patterns", 64)?;
    target.open_idle_connections(max_clients).await.context("idle connections")?;
    check_memory(&format!("{max_clients} idle connections"), 256)?;
    target.read_slowly().await.context("slow readers")?;
    check_memory("slow readers", 512)?;
    target.run_slow_transaction().await.context("a slow transaction")?;
    check_memory("a slow transaction", 1024)?;
    target.run_scripts_that_loop_in_c().await.context("scripts that loop in C")?;
    target.run_endless_scripts().await.context("endless scripts")?;
    check_memory("endless scripts", 1024)?;
    cluster.finish().await
}

struct Target<'a> {
    node: &'a Node,
    /// An ordinary client, which must be served during every attack.
    bystander: Connection,
    writes: i64,
}

impl Target<'_> {
    async fn check_bystander(&mut self) -> Result<()> {
        for _ in 0..50 {
            self.writes += 1;
            expect(&mut self.bystander, "INCR bystander", Reply::Integer(self.writes)).await?;
            expect(&mut self.bystander, "GET bystander", Reply::bulk(self.writes.to_string())).await?;
        }
        Ok(())
    }

    async fn send_raw(&self, bytes: &[u8]) -> Result<Connection> {
        let mut connection = self.node.redis().await?;
        connection.send_raw(bytes).await?;
        Ok(connection)
    }

    async fn send_huge_headers(&mut self) -> Result<()> {
        let endless_line = "x".repeat(100_000);
        for (request, problem) in [
            ("*1\r\n$536870912\r\n", "invalid bulk length"),
            ("*1\r\n$99999999999999999999\r\n", "invalid bulk length"),
            ("*2147483647\r\n", "invalid multibulk length"),
            (&endless_line, "too big inline request"),
        ] {
            let mut connection = self.send_raw(request.as_bytes()).await?;
            let reply = connection.receive().await?;
            ensure!(reply.is_error(&format!("ERR Protocol error: {problem}")), "{request:.30}: {reply:?}");
            ensure!(connection.run("PING").await.is_err(), "the connection is still open");
        }
        // These headers are valid, but their data never arrives. The reply to `PING` shows that they were read.
        let mut incomplete = Vec::new();
        for _ in 0..200 {
            let mut connection = self.send_raw(b"PING\r\n*1000000\r\n$16000000\r\nx").await?;
            connection.receive().await?;
            incomplete.push(connection);
        }
        self.check_bystander().await
    }

    async fn subscribe_to_slow_patterns(&mut self) -> Result<()> {
        // Each byte of a channel is compared with the whole pattern. 16 such patterns reach the limit of the node.
        let slow = |number: usize| format!("*[{number:01021}]");
        let mut attackers = Vec::new();
        for number in 0..16 {
            let mut attacker = self.node.redis().await?;
            attacker.run(&format!("PSUBSCRIBE {}", slow(number))).await?;
            expect_error(&mut attacker, &["PSUBSCRIBE", "*x"], "ERR the patterns of a client").await?;
            attackers.push(attacker);
        }
        let mut subscriber = self.node.redis().await?;
        expect_error(&mut subscriber, &["PSUBSCRIBE", "*x"], "ERR the patterns on a node").await?;
        subscriber.run("PSUBSCRIBE news.*").await?;
        expect(&mut self.bystander, "PUBLISH news.today hello", Reply::Integer(1)).await?;
        let message = subscriber.receive().await?;
        ensure!(message == strings(&["pmessage", "news.*", "news.today", "hello"]), "{message:?}");

        drop(attackers);
        self.wait_for("PUBSUB NUMPAT", |count| *count == Reply::Integer(1)).await?;
        subscriber.run("PSUBSCRIBE *x").await.map(drop)
    }

    async fn open_idle_connections(&mut self, max_clients: u64) -> Result<()> {
        self.wait_until_alone().await?;
        let mut idle = Vec::new();
        for number in 1..max_clients {
            let mut connection = self.node.redis().await?;
            connection.run("PING").await.with_context(|| format!("connection {number}"))?;
            idle.push(connection);
        }
        let reply = self.node.redis().await?.receive().await?;
        ensure!(
            reply.is_error("ERR max number of clients reached"),
            "a surplus client has received {reply:?}"
        );
        self.check_bystander().await?;
        self.node.new_client()?.describe().await.context("a new gRPC client")?;
        drop(idle);
        self.wait_until_alone().await
    }

    async fn wait_until_alone(&mut self) -> Result<()> {
        self.wait_for("INFO clients", |reply| {
            reply.text().is_ok_and(|text| text.contains("connected_clients:1\r"))
        })
        .await
    }

    /// Let the bystander repeat a command until its reply fulfils the condition.
    async fn wait_for(&mut self, line: &str, condition: impl Fn(&Reply) -> bool) -> Result<()> {
        let bystander = tokio::sync::Mutex::new(&mut self.bystander);
        wait::until(&format!("the expected reply to {line:.30}"), TIMEOUT, || async {
            let reply = bystander.lock().await.run(line).await?;
            ensure!(condition(&reply), "the reply is {reply:?}");
            Ok(())
        })
        .await
    }

    async fn read_slowly(&mut self) -> Result<()> {
        let value = "x".repeat(MIB as usize);
        self.bystander.run(&format!("SET large {value}")).await?;
        let mut readers = Vec::new();
        for _ in 0..20 {
            // Each reader asks for 10 GiB.
            readers.push(self.send_raw("GET large\r\n".repeat(10_000).as_bytes()).await?);
        }
        self.check_bystander().await?;
        for reader in &mut readers {
            ensure!(
                reader.receive().await? == Reply::bulk(&value),
                "a slow reader has received a wrong reply"
            );
        }

        let mut subscriber = self.node.redis().await?;
        subscriber.run("SUBSCRIBE news").await?;
        let publish = format!("PUBLISH news {value}");
        self.wait_for(&publish, |receivers| *receivers == Reply::Integer(0))
            .await
            .context("a slow subscriber")?;
        self.check_bystander().await
    }

    /// Each command copies a page of 8 MiB. Without a time limit, the transaction would stop all writes for minutes.
    async fn run_slow_transaction(&mut self) -> Result<()> {
        let mut attacker = self.node.redis().await?;
        attacker.call(&["RPUSH", "list", &"x".repeat(8 * MIB as usize)]).await?.success()?;
        let mut commands = vec![vec!["MULTI"], vec!["SET", "bystander", "wrong"]];
        commands.extend((0..20_000).flat_map(|_| [vec!["LPUSH", "list", "x"], vec!["LPOP", "list"]]));
        attacker.pipeline(&commands).await?;
        let error = "EXECABORT Transaction discarded because of: ERR the request exceeded its time limit";
        tokio::try_join!(expect_error(&mut attacker, &["EXEC"], error), self.check_bystander())?;
        self.check_bystander().await
    }

    /// Each script would spend minutes in one call of a C function. `SCRIPT KILL` finds a script only after the
    /// previous one has left the thread for slow scripts.
    async fn run_scripts_that_loop_in_c(&mut self) -> Result<()> {
        // Lua 5.1 hashes only every second byte of these strings.
        let colliding =
            |number: usize| format!("{number:020}").chars().flat_map(|digit| [digit, 'x']).collect();
        let colliding: Vec<String> = (0..150_000).map(colliding).collect();
        let quoted = format!("\"{}\"", colliding.join("\",\""));
        let packed = colliding.iter().flat_map(|text| [b"\xd9\x28", text.as_bytes()].concat());
        let packed: Vec<u8> = [0xdd].into_iter().chain(150_000_u32.to_be_bytes()).chain(packed).collect();
        let attacks: [(&str, Vec<Vec<u8>>); 7] = [
            ("local t={('x'):rep(7000):byte(1,-1)} t[0.5]=1 table.insert(t,-16777216,1)", vec![]),
            ("return #ARGV", colliding.iter().cloned().map(Vec::from).collect()),
            (&format!("return #{{{quoted}}}"), vec![]),
            ("loadstring('return ' .. ('x and '):rep(1e6) .. 'x')", vec![]),
            ("cjson.decode(ARGV[1])", vec![format!("[{quoted}]").into()]),
            ("cmsgpack.unpack(ARGV[1])", vec![packed]),
            ("while true do end", vec![]),
        ];
        let mut attacker = self.node.redis().await?;
        for (script, arguments) in attacks {
            attacker.send(&[vec!["EVAL_RO".into(), script.into(), "0".into()], arguments].concat()).await?;
            self.wait_for("SCRIPT KILL", |_| true).await.with_context(|| format!("{script:.80}"))?;
            let reply = attacker.receive().await?;
            ensure!(reply.is_error("ERR Script killed"), "{script:.80}: {reply:?}");
        }
        // The replacements of the C functions have the same results. On a busy machine, this takes several seconds.
        attacker.run("CONFIG SET busy-reply-threshold 3600000").await?;
        let script = "local t, u = {}, setmetatable({}, {__index = error, __newindex = error})
            for i = 1, 3000 do table.insert(t, 1, i) table.insert(u, '1', i) end
            for i = 1, 500 do assert(table.remove(t, 2) == 3000 - i and table.remove(u, 2.5) == 3000 - i) end
            return {table.concat(t, ','), table.concat(u, ',', 1, #u)}";
        let numbers: Vec<_> =
            [3000].into_iter().chain((1..2500).rev()).map(|number| number.to_string()).collect();
        let (reply, joined) = (attacker.call(&["EVAL_RO", script, "0"]).await?, numbers.join(","));
        ensure!(reply == strings(&[&joined, &joined]), "{reply:?}");
        self.check_bystander().await
    }

    async fn run_endless_scripts(&mut self) -> Result<()> {
        let mut attacker = self.node.redis().await?;
        attacker.run("CONFIG SET busy-reply-threshold 3600000").await?;
        attacker.send(&["EVAL", "while true do pcall(function() while true do end end) end", "0"]).await?;
        self.check_bystander().await?;
        self.wait_for("SCRIPT KILL", |_| true).await?;
        let reply = attacker.receive().await?;
        ensure!(reply.is_error("ERR Script killed"), "a killed script has returned {reply:?}");

        let hoarder = "local all = {} for i = 1, 1e9 do all[i] = string.rep('x', 1e6) .. i end";
        let reply = attacker.call(&["EVAL", hoarder, "0"]).await?;
        ensure!(matches!(&reply, Reply::Error(text) if text.contains("memory")), "{reply:?}");

        attacker.run("CONFIG SET busy-reply-threshold 5000").await?;
        let writer = "redis.call('SET', 'bystander', 'wrong') while true do end";
        expect_error(&mut attacker, &["EVAL", writer, "0"], "ERR the script exceeded its time limit").await?;
        self.check_bystander().await
    }
}
