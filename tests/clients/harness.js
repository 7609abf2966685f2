// What applications on Node.js share with the test that runs them (suites/applications).
const { appendFileSync } = require('node:fs');

// The ports of the servers. The first one is a node of the cluster.
exports.ports = process.env.PORTS.split(' ').map(Number);

// Notes an event of a numbered job. The test judges them: see system/applications/ledger.rs.
exports.note = (event, number) => appendFileSync(process.env.LEDGER, `${event} ${number}\n`);

// Asks the test to kill the server that has this key. Resolves when that has happened.
exports.killServerOf = key => new Promise(resolve => {
  process.stdin.once('data', resolve);
  console.log(`kill ${key}`);
});

exports.pause = ms => new Promise(resolve => setTimeout(resolve, ms));
