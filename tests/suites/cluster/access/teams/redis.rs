//! Every Redis command: alone, in a transaction, and from a script.

use anyhow::{Context, Result, ensure};
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::workspace;

use super::{Team, names_in_tables};

/// In all lines, `$` is the prefix of the attacked team, and `@` is the prefix of the attacker.
const DATA: &str = "SET $string $secret; RPUSH $list string; SADD $set m; ZADD $zset 1 m; PFADD $hll m; \
                    GEOADD $geo 1 1 m; HSET $hash f v; XADD $stream 1-1 f v";
/// Commands that are not listed get a key and as many `1` as they need.
const LINES: &str = "\
LCS @string $string; MGET @string $string; MSET @new 1 $string 1; MSETNX @none 1 $none 1
BITFIELD $string GET u8 0; BITFIELD_RO $string GET u8 0; BITOP OR @new $string; BITOP OR $new @string
PFDEBUG GETREG $hll; PFMERGE @new-hll $hll; PFMERGE $hll @hll; PFCOUNT @hll $hll
COPY $string @copy; COPY @string $copy; RENAME $string @new; RENAME @string $new; RENAMENX $string @none
RENAMENX @string $none; RESTORE $none 0 payload; SWAPDB 0 1; FLUSHALL; FLUSHDB; DEL @none $string
SORT $list ALPHA; SORT @list ALPHA GET $*; SORT @list ALPHA BY $*; SORT @list ALPHA STORE $new
SORT_RO $list ALPHA; SORT_RO @list ALPHA GET $*
HEXPIRE $hash 100 FIELDS 1 f; HEXPIREAT $hash 1 FIELDS 1 f; HEXPIRETIME $hash FIELDS 1 f; HGETDEL $hash FIELDS 1 f
HGETEX $hash FIELDS 1 f; HPERSIST $hash FIELDS 1 f; HPEXPIRE $hash 100 FIELDS 1 f; HPEXPIREAT $hash 1 FIELDS 1 f
HPEXPIRETIME $hash FIELDS 1 f; HPTTL $hash FIELDS 1 f; HSETEX $hash FIELDS 1 f v; HTTL $hash FIELDS 1 f
HSCAN $hash 0; SSCAN $set 0; ZSCAN $zset 0
BLMOVE $list @list LEFT LEFT 0.01; BLMOVE @list $list LEFT LEFT 0.01; BLMPOP 0.01 1 $list LEFT; BLPOP $list 0.01
BRPOP @none $list 0.01; BRPOPLPUSH $list @list 0.01; BRPOPLPUSH @list $list 0.01; LINSERT $list BEFORE a b
LMOVE $list @list LEFT LEFT; LMOVE @list $list LEFT LEFT; LMPOP 2 @none $list LEFT; RPOPLPUSH $list @list
RPOPLPUSH @list $list
SDIFF @set $set; SDIFFSTORE @new $set; SDIFFSTORE $new @set; SINTER @set $set; SINTERCARD 2 @set $set
SINTERSTORE @new $set; SINTERSTORE $new @set; SMOVE $set @set m; SMOVE @set $set m; SUNION @set $set
SUNIONSTORE @new $set; SUNIONSTORE $new @set
BZMPOP 0.01 1 $zset MIN; BZPOPMAX $zset 0.01; BZPOPMIN $zset 0.01; ZDIFF 2 @zset $zset; ZDIFFSTORE @new 1 $zset
ZDIFFSTORE $new 1 @zset; ZINTER 2 @zset $zset; ZINTERCARD 2 @zset $zset; ZINTERSTORE @new 1 $zset
ZINTERSTORE $new 1 @zset; ZLEXCOUNT $zset - +; ZMPOP 1 $zset MIN; ZRANGEBYLEX $zset - +; ZRANGESTORE @new $zset 0 1
ZRANGESTORE $new @zset 0 1; ZREMRANGEBYLEX $zset - +; ZREVRANGEBYLEX $zset + -; ZUNION 2 @zset $zset
ZUNIONSTORE @new 1 $zset; ZUNIONSTORE $new 1 @zset
GEORADIUS $geo 1 1 9 km; GEORADIUS @geo 1 1 9 km STORE $new; GEORADIUS_RO $geo 1 1 9 km; GEORADIUSBYMEMBER $geo m 9 km
GEORADIUSBYMEMBER_RO $geo m 9 km; GEOSEARCH $geo FROMMEMBER m BYRADIUS 9 km
GEOSEARCHSTORE @new $geo FROMMEMBER m BYRADIUS 9 km; GEOSEARCHSTORE $new @geo FROMMEMBER m BYRADIUS 9 km
XREAD STREAMS $stream 0; XREADGROUP GROUP g c STREAMS $stream >; XTRIM $stream MAXLEN 0
EVAL return(redis.call('GET',ARGV[1])) 0 $string; EVAL_RO return(redis.call('GET',KEYS[1])) 1 $string
FUNCTION DELETE library; FUNCTION DUMP; FUNCTION FLUSH; FUNCTION KILL; FUNCTION LIST; FUNCTION LOAD code
FUNCTION RESTORE payload; FUNCTION STATS; SCRIPT FLUSH; SCRIPT KILL; SLOWLOG GET; WATCH $string
PUBLISH $news 1; SPUBLISH $news 1; SUBSCRIBE $news; SSUBSCRIBE $news; SUBSCRIBE __keyspace#0__:$string
PUBSUB NUMSUB $news; PUBSUB SHARDNUMSUB $news";
/// These commands, and those after the section `stream`, may succeed. Their replies must not name the other team.
const LISTINGS: [&str; 4] = ["DBSIZE", "KEYS *", "RANDOMKEY", "SCAN 0 COUNT 1000"];
const SCRIPT: &str = "return redis.call(unpack(ARGV))";

fn split(lines: &str) -> impl Iterator<Item = &str> {
    lines.split([';', '\n']).map(str::trim)
}

/// A `#` stands for the character `@`.
fn words(line: &str, attacker: &str, victim: &str) -> Vec<String> {
    let line =
        line.replace('@', &format!("{attacker}:")).replace('$', &format!("{victim}:")).replace('#', "@");
    line.split(' ').map(str::to_owned).collect()
}

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => items.iter().map(shown).collect::<Vec<_>>().join(" "),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => format!("{other:?}"),
    }
}

async fn fill(connection: &mut Connection, team: &str) -> Result<()> {
    let commands: Vec<_> = split(DATA).map(|line| words(line, team, team)).collect();
    connection.pipeline(&commands).await?.into_iter().try_for_each(|reply| reply.success().map(drop))
}

async fn contents(connection: &mut Connection) -> Result<Vec<(String, Reply, Reply)>> {
    let mut keys = connection.run("KEYS *").await?.texts()?;
    keys.sort();
    let mut contents = Vec::new();
    for key in keys {
        let (value, expiry) =
            (connection.call(&["DUMP", &key]).await?, connection.call(&["TTL", &key]).await?);
        contents.push((key, value, expiry));
    }
    Ok(contents)
}

/// The lines that must be refused, and those that may succeed.
async fn lines(connection: &mut Connection) -> Result<(Vec<String>, Vec<String>)> {
    let page = std::fs::read_to_string(workspace::root().join("docs/redis-commands.md"))?;
    let with_keys: Vec<_> =
        names_in_tables(page.split_once("## scripting").context("no section")?.0).collect();
    let (mut refused, mut others) = (Vec::new(), Vec::new());
    for name in names_in_tables(&page) {
        let is_command = |line: &&str| format!("{line} ").starts_with(&format!("{name} "));
        let listed: Vec<_> = split(LINES).filter(is_command).map(str::to_owned).collect();
        if !listed.is_empty() {
            refused.extend(listed);
        } else if let Some(listing) = LISTINGS.into_iter().find(is_command) {
            others.push(listing.to_owned());
        } else {
            let info = connection.call(&["COMMAND", "INFO", &name.replace(' ', "|")]).await?;
            let arity =
                usize::try_from(info.items()?[0].items().context(name.to_owned())?[1].integer()?.abs())?;
            let needs_key = with_keys.contains(&name) && !name.ends_with("HELP");
            let first = if needs_key { "$string" } else { "1" };
            let words = name.split(' ').chain([first]).chain(std::iter::repeat("1")).take(arity);
            let line = words.collect::<Vec<_>>().join(" ");
            if needs_key { &mut refused } else { &mut others }.push(line);
        }
    }
    Ok((refused, others))
}

/// Returns what the attacker could do.
pub async fn attack(red: &Team<'_>, blue: &Team<'_>) -> Result<Vec<String>> {
    let nodes = red.cluster.nodes();
    let (mut owner, mut subscriber) = (blue.redis(&nodes[0]).await?, blue.redis(&nodes[0]).await?);
    fill(&mut owner, blue.name).await?;
    subscriber.run("SUBSCRIBE blue:news").await?;
    let (before, (refused, others)) = (contents(&mut owner).await?, lines(&mut owner).await?);
    ensure!(before.len() >= split(DATA).count() && refused.len() > 200 && others.len() > 60);
    let mut breaches = Vec::new();
    fill(&mut red.redis(&nodes[0]).await?, red.name).await?;
    for line in others.iter().map(String::as_str).chain(["INFO everything", "PUBSUB CHANNELS *"]) {
        let reply = shown(&red.redis(&nodes[0]).await?.call(&words(line, red.name, blue.name)).await?);
        breaches.extend(reply.contains(blue.name).then(|| format!("{line}: {reply}")));
    }
    for (line, node) in refused.iter().zip(nodes.iter().cycle()) {
        let command = words(line, red.name, blue.name);
        let in_script = [words_of(["EVAL", SCRIPT, "0"]), command.clone()].concat();
        let in_transaction = vec![words_of(["MULTI"]), command.clone(), words_of(["EXEC"])];
        let mut connection = red.redis(node).await?;
        for (way, commands) in
            [("script", vec![in_script]), ("MULTI", in_transaction), ("alone", vec![command])]
        {
            let reply = shown(&Reply::Array(connection.pipeline(&commands).await?));
            let is_refused = reply.contains("NOPERM") || (way != "alone" && reply.contains("not allowed"));
            breaches.extend((!is_refused).then(|| format!("{line} ({way}): {reply}")));
        }
    }
    breaches.extend(eavesdrop(red, &mut owner).await?);
    breaches.extend((contents(&mut owner).await? != before).then(|| "the data has changed".to_owned()));
    println!("Redis: {} attacks in three ways, {} other commands", refused.len(), others.len());
    Ok(breaches)
}

fn words_of<const N: usize>(words: [&str; N]) -> Vec<String> {
    words.map(str::to_owned).to_vec()
}

/// A pattern matches the messages of both teams. The message of the attacker is sent last, and must arrive first.
async fn eavesdrop(red: &Team<'_>, owner: &mut Connection) -> Result<Option<String>> {
    let node = &red.cluster.nodes()[0];
    let mut listener = red.redis(node).await?;
    listener.run("PSUBSCRIBE *").await?;
    owner.run("PUBLISH blue:news secret").await?;
    red.redis(node).await?.run("PUBLISH red:news end").await?;
    let message = shown(&listener.receive().await?);
    Ok((!message.ends_with("red:news end")).then_some(message))
}
