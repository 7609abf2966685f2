// node-redlock with a cluster whose master is killed, and with two single nodes; run by suites/applications.
const assert = require('node:assert');
const { Cluster, Redis } = require('ioredis');
const { default: Redlock } = require('redlock');
const { killServerOf, pause, ports: [clusterPort, ...nodePorts] } = require('./harness');

const [WORKERS, ROUNDS] = [8, 10];
// Longer than a failover takes. A lock can last that long without a holder: when the answer to its holder was lost.
const LASTS_MS = 5000;

(async () => {
  const cluster = new Cluster([{ host: '127.0.0.1', port: clusterPort }]);
  const nodes = nodePorts.map(port => new Redis(port));
  [cluster, ...nodes].forEach(one => one.on('error', () => {}));
  const locks = new Redlock([cluster, ...nodes], { retryCount: -1, retryDelay: 20, retryJitter: 10 });
  const isFree = () => locks.acquire(['{lock}held'], 100000, { retryCount: 10 }).then(() => true, () => false);

  let [users, mostUsers, uses, end] = [0, 0, 0, Infinity];
  const work = async () => {
    while (uses < end) {
      await locks.using(['{lock}contended'], LASTS_MS, async () => {
        mostUsers = Math.max(mostUsers, ++users);
        await pause(1);
        users--;
        uses++;
      });
    }
  };
  const workers = [...Array(WORKERS)].map(work);
  while (uses < WORKERS * ROUNDS) await pause(5);
  // Not earlier: each split vote above costs LASTS_MS, so this lock could have expired by now.
  const held = await locks.acquire(['{lock}held'], 100000);
  // Redlock has waited for only two of the three.
  while (!await cluster.get('{lock}held')) await pause(5);
  // One of Redlock's servers may forget its locks. Then the others are needed, and the cluster is one of them.
  await nodes[0].del('{lock}held');
  await killServerOf('{lock}');
  end = uses + WORKERS * ROUNDS;
  // Until a replica has taken over, the cluster has no say.
  while (!await cluster.get('{lock}held').then(() => true, () => false));
  assert(!await isFree(), 'a lock was forgotten');
  await Promise.all(workers);
  await held.release();
  assert(await isFree(), 'a released lock is still held');
  assert.strictEqual(mostUsers, 1, `${mostUsers} had the lock at once`);
  console.log(`node-redlock: one user at a time, ${uses} times`);
  process.exit(0);
})();
