// What the applications on Node.js share with their test (system/applications/replica_set.rs).
const { note, pause, ports } = require('../harness');

const sentinels = process.env.SENTINELS.split(' ').filter(Boolean).map(one => one.split(':'))
  .map(([host, port]) => ({ host, port: Number(port) }));
const where = sentinels.length ? { sentinels, name: 'main' } : { host: '127.0.0.1', port: ports[0] };
// What docs/reference/replica-set.md advises against a silent member.
const timeouts = process.env.TIMEOUTS ? { socketTimeout: 15000, connectTimeout: 2000, sentinelCommandTimeout: 3000 } : {};

// `connection` has the options of ioredis.
module.exports = { note, pause, sentinels, connection: { ...where, ...timeouts, db: Number(process.env.DATABASE) } };
