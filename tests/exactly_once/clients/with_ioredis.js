// ioredis repeats each kind of request on its own connection.
const { hash, randomUUID } = require('node:crypto');
const { isDeepStrictEqual } = require('node:util');
const Redis = require('ioredis');
const { note, pause, server, shouldStop } = require('./common');

const connect = name => new Redis(server(2))
  .on('close', () => note('closed', name, 'the socket was closed'))
  .on('error', error => note('error', name, String(error)));
const pusher = connect('ioredis/brpop');
const repliesOf = async batch => (await batch.exec()).map(([error, reply]) => error ? String(error) : reply);

// Each function runs the round number `n` on a key, and returns the replies and the expected replies.
const kinds = {
  incr: async (client, key, n) => [await client.incr(key), n],
  'set-nx': async (client, key, n) =>
    [[await client.set(key, n, 'NX'), await client.set(key, 0, 'NX'), await client.getdel(key)], ['OK', null, `${n}`]],
  multi: async (client, key, n) => [await repliesOf(client.multi().incrby(key, 2).decr(key)), [n + 1, n]],
  async evalsha(client, key, n) {
    // Like ioredis's own `defineCommand`, this sends the script once with EVAL, and then relies on its hash.
    const script = `return redis.call('INCR', KEYS[1]) -- ${key}`;
    return [await (n === 1 ? client.eval(script, 1, key) : client.evalsha(hash('sha1', script), 1, key)), n];
  },
  brpop: async (client, key, n) =>
    [await Promise.all([client.brpop(key, 0), pause().then(() => pusher.lpush(key, n))]), [[key, `${n}`], 1]],
  async pipeline(client, key, n) {
    // A read that ran again would see a later write.
    const counts = Array.from({ length: 50 }, (_, index) => 50 * n - 49 + index);
    const batch = client.pipeline(counts.flatMap(() => [['incr', key], ['get', key]]));
    return [await repliesOf(batch), counts.flatMap(count => [count, `${count}`])];
  },
};

async function repeat([kind, runRound]) {
  const name = `ioredis/${kind}`;
  const client = connect(name);
  let key, rounds = 0, n = 0;
  while (!shouldStop()) {
    // After a problem, the rounds start again with a new key.
    if (n === 0) key = `queue:${randomUUID()}`;
    try {
      const [replies, expected] = await runRound(client, key, ++n);
      if (!isDeepStrictEqual(replies, expected)) {
        note('wrong', name, { replies, expected });
        n = 0;
      }
    } catch (error) {
      note('error', name, String(error));
      n = 0;
    }
    note('progress', name, ++rounds);
    await pause();
  }
  note('ended', name, rounds);
}

Promise.all(Object.entries(kinds).map(repeat)).then(() => process.exit());
