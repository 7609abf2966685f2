// node_redis.cjs PORT RESP PACKAGE: runs those tests of a package of node-redis that need a server.
//
// The current folder has the installed packages, and the project's sources in `node-redis/sources`. The project's own
// helper starts its servers with Docker, so this program stands in for that helper.
const fs = require('node:fs');
const Module = require('node:module');
const path = require('node:path');

const [port, resp, name] = process.argv.slice(2);
const installed = Module.createRequire(path.resolve('package.json'));
installed('tsx/cjs');
const Mocha = installed('mocha');
const { createClient } = installed('@redis/client');

/** The version of Redis whose tests are run. */
const VERSION = [8, 6];
const MARK = '[server] ';

function compareWithVersion(version) {
  if (version === 'LATEST') return 1;
  return version.map((part, at) => part - (VERSION[at] ?? 0)).find(difference => difference !== 0) ?? 0;
}

const helper = {
  testWithClient(title, test, options) {
    if (compareWithVersion(options.minimumDockerVersion ?? [0]) > 0) return;
    it(MARK + title, async () => {
      const socket = { host: '127.0.0.1', port: Number(port) };
      const client = await createClient({ ...options.clientOptions, RESP: Number(resp), socket }).connect();
      try {
        await client.flushAll();
        await test(client);
      } finally {
        client.destroy();
      }
    });
  },
  testWithClientIfVersionWithinRange([oldest, newest], ...rest) {
    if (compareWithVersion(oldest) <= 0 && compareWithVersion(newest) >= 0) this.testWithClient(...rest);
  },
  // A sharded cluster has no search.
  testWithCluster() {},
};

const load = Module._load;
Module._load = (request, ...rest) =>
  request === '@redis/test-utils'
    ? { createDefault: () => helper }
    : load(request.replace('@redis/client/lib/', '@redis/client/dist/lib/'), ...rest);

const mocha = new Mocha({ fgrep: MARK, timeout: 60000, reporter: function silent() {} });
const folder = path.resolve(`node-redis/sources/packages/${name}/lib`);
const files = fs.readdirSync(folder, { recursive: true }).filter(file => file.endsWith('.spec.ts'));
mocha.files = files.sort().map(file => path.join(folder, file));
const runner = mocha.run(() => {
  console.log(`${runner.stats.failures} failed, ${runner.stats.passes} passed`);
  process.exit();
});
runner.on('fail', (test, error) => {
  // The line has the same form as pytest's, in which a name has no spaces.
  const title = test.title.replace(MARK, '').replace(/\W+/g, '_');
  console.log(`FAILED ${path.basename(test.file)}::${title} - ${error.message.replace(/\s+/g, ' ')}`);
});
