// ioredis or node-redis, as the argument says, counts on the master that the Sentinels name.
const { connection, note, pause, sentinels } = require('./steady');

const complain = error => console.error(String(error));
// By default node-redis tries for ever to reach a master that has died just after a Sentinel named it.
const nodeClientOptions = { database: connection.db, socket: { reconnectStrategy: false } };
const connect = {
  ioredis: async () => {
    const Redis = require('ioredis');
    // It checks the role in INFO.
    const replica = new Redis({ ...connection, name: 'main-replicas', role: 'slave' });
    await replica.get('count').finally(() => replica.disconnect());
    return new Redis(connection).on('error', complain);
  },
  'node-redis': () => require('redis')
    .createSentinel({ name: 'main', sentinelRootNodes: sentinels, nodeClientOptions })
    .on('error', complain).connect(),
};

(async () => {
  const master = await connect[process.argv[2]]();
  for (;;) {
    await master.incr('count').then(count => note('counted', count), complain);
    await pause(100);
  }
})();
