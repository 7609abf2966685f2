// Writes and reads through ioredis's cluster client until its input ends: node_through_handovers.js PORT. In
// the meantime masters hand over to their replicas. Exit status 0: no call failed, and every value read was
// the one written.
"use strict";
const assert = require("node:assert");
const { Cluster } = require("ioredis");

const port = Number(process.argv[2]);

async function main() {
  const cluster = new Cluster([{ host: "127.0.0.1", port }]);
  process.stdin.resume();
  let [number, longest] = [0, 0];
  while (!process.stdin.readableEnded) {
    const key = `handover:${number % 500}`;
    const started = Date.now();
    assert.strictEqual(await cluster.set(key, number), "OK");
    assert.strictEqual(await cluster.get(key), String(number), key);
    longest = Math.max(longest, Date.now() - started);
    number += 1;
  }
  console.log(`ioredis: ${number} writes and reads, the slowest pair took ${longest} ms`);
  cluster.disconnect();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
