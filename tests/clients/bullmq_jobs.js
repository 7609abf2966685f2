// BullMQ in a cluster whose master is killed; run by suites/applications.
const assert = require('node:assert');
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');
const { Cluster } = require('ioredis');
const { killServerOf, note, pause, ports } = require('./harness');

const JOBS = 200;
const ONCE_MORE = 'once more';
const connection = new Cluster([{ host: '127.0.0.1', port: ports[0] }], {
  redisOptions: { maxRetriesPerRequest: null },
});
// The braces put all keys into one slot.
const options = { connection, prefix: '{jobs}' };

const handle = async job => {
  const { number } = job.data;
  note('began', number);
  await pause(5);
  if (job.name === 'flaky' && job.attemptsMade === 0) {
    note('repeat', number);
    throw new Error(ONCE_MORE);
  }
  return number * 2;
};

// Adds jobs, half of them after the master was killed. In the meantime others are on their way.
const addJobs = async queue => {
  let [next, end] = [0, Infinity];
  const add = async () => {
    while (next < end) {
      const number = next++;
      const job = [number % 10 ? 'plain' : 'flaky', { number }, { jobId: `job${number}`, attempts: 5 }];
      // A job with the same identifier is not added again.
      while (!await queue.add(...job).catch(() => false));
      note('queued', number);
      if (number === JOBS / 2) killServerOf('{jobs}').then(() => { end = next + JOBS / 2; });
    }
  };
  await Promise.all([add(), add(), add()]);
  return end;
};

// The children run first, then their parent. An event reports the parent's end.
const runFamily = async () => {
  // By default it reads from `$` on, and misses the event if its first XREAD comes after the parent's end.
  const events = new QueueEvents('jobs', { ...options, lastEventId: '0' });
  await events.waitUntilReady();
  const of = (name, number) => ({ name, queueName: 'jobs', data: { number } });
  const family = { ...of('parent', 'NaN'), children: [of('child', -1), of('child', -2)] };
  const { job } = await new FlowProducer(options).add(family);
  await job.waitUntilFinished(events, 60000);
  assert.deepStrictEqual(Object.values(await job.getChildrenValues()).sort(), [-2, -4]);
};

(async () => {
  const queue = new Queue('jobs', options);
  // Short times, so that a job whose worker has lost its connection soon runs again.
  const times = { lockDuration: 3000, stalledInterval: 1000, maxStalledCount: 10 };
  const worker = new Worker('jobs', handle, { ...options, ...times, concurrency: 5 });
  worker.on('completed', job => note('finished', job.data.number));
  // BullMQ repeats jobs whose result it could not store, and those whose worker could not renew its lock in time.
  worker.on('failed', (job, error) => error.message === ONCE_MORE || note('repeat', job.data.number));
  worker.on('stalled', id => note('repeat', id.slice('job'.length)));
  [connection, queue, worker].forEach(one => one.on('error', () => {}));
  const added = await addJobs(queue);
  // Not for ever: the test finds what is missing then.
  const end = Date.now() + 30000;
  let completed;
  do {
    await pause(50);
    completed = await queue.getCompleted(0, -1);
  } while (completed.length + await queue.getFailedCount() < added && Date.now() < end);
  completed.filter(job => job.returnvalue === job.data.number * 2).forEach(job => note('answered', job.data.number));
  await runFamily();
  console.log(`${added} jobs`);
  process.exit(0);
})();
