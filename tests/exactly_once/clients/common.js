// What the clients on Node.js share. tests/exactly_once/run.py describes the ledger.
const { existsSync, openSync, writeSync } = require('node:fs');
const { setTimeout } = require('node:timers/promises');

const ledger = openSync(`${process.env.FOLDER}/ledger`, 'a');
const { hostname, port, password } = new URL(process.env.SERVER);

// The options of ioredis.
exports.server = db => ({ host: hostname, port: Number(port), password, db, socketTimeout: 30000 });
exports.note = (event, name, detail) => writeSync(ledger, `${event} ${name} ${JSON.stringify(detail)}\n`);
exports.pause = async () => existsSync(`${process.env.FOLDER}/hurry`) || setTimeout(100);
exports.shouldStop = () => existsSync(`${process.env.FOLDER}/stop`);
