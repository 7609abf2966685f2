//! Numbers at the ends of their ranges are answered as redis-server answers them. Hits, misses and refusals
//! are counted as in Redis.

use holdfast_harness::client::{Client, Reply};
use holdfast_test_support::long_run::is_long_run;

use super::servers::{Kind, Server, servers, servers_of};

/// Numbers at the ends of their ranges, and texts that are no numbers.
pub const EXTREMES: &[&str] = &[
    "-9223372036854775808",
    "-9223372036854775807",
    "-2147483649",
    "-1",
    "0",
    "1",
    "4294967296",
    "9223372036854775807",
    "9223372036854775808",
    "1e400",
    "-inf",
    "nan",
    "",
];

/// Commands with a `#` for each number. Those that take both servers hours, or all the memory they can get,
/// are left out.
pub const GRAMMAR: &str = "\
APPEND s #|GETRANGE s # #|SETRANGE s # x|SETEX s # v|PSETEX s # v|SET s v EX #|SET s v PX #|SET s v EXAT #|SET s v PXAT #
GETEX s EX #|GETEX s PXAT #|INCRBY n #|DECRBY n #|INCRBYFLOAT n #|LCS s s IDX MINMATCHLEN #
EXPIRE s #|PEXPIRE s #|EXPIREAT s #|PEXPIREAT s #|OBJECT ENCODING #|COPY s t DB #|SCAN # COUNT #|SELECT #|MEMORY USAGE s SAMPLES #
LPOP l #|RPOP l #|LINDEX l #|LSET l # v|LRANGE l # #|LREM l # v|LTRIM l2 # #|LPOS l a RANK #|LPOS l a COUNT #|LPOS l a MAXLEN #
LMPOP # l LEFT|LMPOP 1 l LEFT COUNT #|SPOP m2 #|SINTERCARD # m|SINTERCARD 1 m LIMIT #|SSCAN m # COUNT #
HINCRBY h f #|HINCRBYFLOAT h f #|HSCAN h # COUNT #|ZADD z # a|ZINCRBY z # a|ZRANGE z # #|ZRANGE z # # BYSCORE LIMIT # #
ZRANGEBYSCORE z # #|ZCOUNT z # #|ZREMRANGEBYRANK z2 # #|ZREMRANGEBYSCORE z2 # #|ZPOPMIN z2 #|ZMPOP # z MIN|ZMPOP 1 z2 MIN COUNT #
ZUNION # z|ZINTER 1 z WEIGHTS #|ZINTERCARD # z|ZINTERCARD 1 z LIMIT #|ZSCAN z # COUNT #|ZRANDMEMBER z 2 #
CLIENT KILL ID #|CLIENT LIST ID #|CLIENT NO-EVICT #|SLOWLOG GET #|CONFIG SET maxclients #|CONFIG SET timeout #|LATENCY HISTORY #
WAIT 0 #|WAIT # 1|HELLO #|PING #|ECHO #|EXISTS #|DEBUG SLEEP 0|OBJECT FREQ #|TOUCH #|RENAME # #|MSET # #|LOLWUT VERSION #";

fn fill(client: &mut Client) {
    for args in [
        "DEL s t n l l2 m m2 h z z2",
        "SET s text",
        "SET n 5",
        "RPUSH l a b c a",
        "RPUSH l2 a b c",
        "SADD m a b c",
        "SADD m2 a b c",
        "HSET h f 1 g x",
        "ZADD z 1 a 2 b 3 c",
        "ZADD z2 1 a 2 b 3 c",
        "CONFIG SET maxclients 1000 timeout 0",
    ] {
        client.call_line(args);
    }
}

#[test]
fn extreme_numbers_are_answered_as_redis_answers_them() {
    /// Commands that holdfast deliberately answers in another way.
    const OWN: &[&str] = &[
        "LOLWUT",
        "OBJECT FREQ",
        "SCAN",
        "SSCAN",
        "LATENCY",
        "MEMORY USAGE",
        "SLOWLOG",
        "SPOP",
        "LPOS l a RANK",
        // An ID below 1 is refused, as by CLIENT KILL.
        "CLIENT LIST ID",
    ];
    // Only a long run includes a forwarding member: it does not parse numbers, and it slows down each write.
    let servers = if is_long_run() { servers(&[]) } else { servers_of(&[Kind::Lone, Kind::Redis], &[]) };
    compare(&servers, GRAMMAR, OWN);
}

#[test]
fn extreme_numbers_in_cluster_commands_are_answered_as_redis_answers_them() {
    const CLUSTER_GRAMMAR: &str = "CLUSTER COUNTKEYSINSLOT #|CLUSTER GETKEYSINSLOT # #|CLUSTER KEYSLOT #|CLUSTER DELSLOTS #|CLUSTER DELSLOTSRANGE # #\
        |CLUSTER ADDSLOTSRANGE # #|CLUSTER ADDSLOTS #|CLUSTER SETSLOT # NODE x|CLUSTER COUNT-FAILURE-REPORTS #|CLUSTER FORGET #|CLUSTER REPLICATE #\
        |CLUSTER MEET 127.0.0.1 # #|CLUSTER MEET # 7000|CLUSTER FAILOVER #|CLUSTER RESET #|GET #|READONLY|WAIT # 1";
    let servers = servers_of(&[Kind::Lone, Kind::Redis], &["--cluster-enabled", "yes"]);
    compare(&servers, CLUSTER_GRAMMAR, &["WAIT"]);
}

/// Tries every template with the numbers of [`EXTREMES`], alone and in a transaction, and compares the
/// replies. Replies may differ for templates that begin with an entry of `own`.
fn compare(servers: &[Server], grammar: &str, own: &[&str]) {
    let mut clients: Vec<Client> = servers.iter().map(|server| server.client()).collect();
    let mut different = Vec::new();
    for template in grammar.split(['\n', '|']) {
        clients.iter_mut().for_each(fill);
        let places = template.matches('#').count();
        // In a command with two numbers, both ends of the range meet.
        for (index, first) in EXTREMES.iter().enumerate() {
            let mut numbers = [*first, EXTREMES[(index + 7) % EXTREMES.len()]].into_iter().cycle();
            let args: Vec<&str> = template
                .split(' ')
                .map(|word| if word == "#" { numbers.next().unwrap_or("") } else { word })
                .collect();
            for args in [args.clone(), [&["MULTI"][..], &args[..]].concat()] {
                let is_queued = args[0] == "MULTI";
                let replies: Vec<Reply> = servers
                    .iter()
                    .zip(&mut clients)
                    .map(|(server, client)| {
                        let mut ask = |args: &[&str]| {
                            client.try_call(args).unwrap_or_else(|error| {
                                panic!(
                                    "{} does not answer {args:?}: {error}\n{}",
                                    server.name(),
                                    server.node.log()
                                )
                            })
                        };
                        if !is_queued {
                            return ask(&args);
                        }
                        ask(&["MULTI"]);
                        ask(&args[1..]);
                        ask(&["EXEC"])
                    })
                    .collect();
                // Redis 7.0 takes this count and this timeout. The newest peers refuse them.
                let is_newer = template.starts_with("LREM") && first.parse() == Ok(i64::MIN)
                    || template == "WAIT 0 #" && first.parse() == Ok(i64::MAX);
                let is_own = is_newer || own.iter().any(|start| template.starts_with(start));
                let last = servers.iter().zip(&replies).next_back().filter(|(last, _)| last.is_redis());
                let Some((_, redis)) = last.filter(|_| !is_own) else { continue };
                for (server, ours) in servers.iter().zip(&replies) {
                    // In a replica set, WAIT counts one replica.
                    let has_replica = server.kind == Kind::Forwarded && template.starts_with("WAIT");
                    if !has_replica && !are_alike(ours, redis) {
                        different.push(format!("{}: {args:?}: {ours} instead of {redis}", server.name()));
                    }
                }
            }
            if places == 0 {
                break;
            }
        }
    }
    assert!(different.is_empty(), "{} answers differ:\n{}", different.len(), different.join("\n"));
}

/// Whether both servers refuse, or both answer the same.
fn are_alike(ours: &Reply, redis: &Reply) -> bool {
    match (ours, redis) {
        (Reply::Error(_), Reply::Error(_)) => true,
        (Reply::Array(ours), Reply::Array(redis)) => {
            ours.len() == redis.len() && ours.iter().zip(redis).all(|(ours, redis)| are_alike(ours, redis))
        }
        (Reply::Map(ours), Reply::Map(redis)) => ours.len() == redis.len(),
        (Reply::Bulk(ours), Reply::Bulk(redis)) if ours != redis => {
            // Redis 7.0 prints some numbers with digits that later versions leave out.
            let number = |text: &[u8]| str::from_utf8(text).ok()?.parse::<f64>().ok();
            number(ours).is_some() && number(ours) == number(redis)
        }
        (ours, redis) => ours == redis,
    }
}

#[test]
fn hits_misses_and_refusals_are_counted_as_redis_counts_them() {
    let mut counts = Vec::new();
    for server in servers(&[]) {
        let mut client = server.client();
        fill(&mut client);
        client.call(&["CONFIG", "RESETSTAT"]);
        for request in "GET s|GET none|MGET s none n|EXISTS s none|STRLEN s|TTL none|TYPE s|LRANGE l 0 -1|LLEN none|HGET h f|HGET none f                        |HGETALL h|SMEMBERS m|SISMEMBER none x|SINTER m m2|SUNION m none|ZRANGE z 0 -1|ZSCORE none x|ZCARD z|GETRANGE s 0 1                        |SET s new|INCR n|LPUSH l x|DEL none|GET l|GET|SET s|LPUSH s x|INCR s|NOSUCH x|MULTI|GET s|GET none|GET|EXEC|MULTI|GET s                        |GET none|EXEC|TOUCH s none|LINDEX l 0|HLEN h|SCARD m|ZRANK z a|ZCOUNT z 0 1"
            .split('|')
        {
            client.call_line(request.trim());
        }
        let text = client.call(&["INFO", "everything"]).text();
        let fields = text.lines().filter_map(|line| {
            let (name, value) = line.split_once(':')?;
            match name {
                "keyspace_hits" | "keyspace_misses" => Some(line.to_owned()),
                "cmdstat_get" | "cmdstat_set" | "cmdstat_lpush" | "cmdstat_incr" | "cmdstat_exec"
                | "cmdstat_multi" => {
                    let counts = value.split(',').filter(|count| count.contains("calls"));
                    Some(format!("{name}:{}", counts.collect::<Vec<_>>().join(",")))
                }
                _ => None,
            }
        });
        let mut fields: Vec<String> = fields.collect();
        fields.sort();
        counts.push(fields);
    }
    counts.iter().for_each(|own| assert_eq!(*own, counts[0]));
}
