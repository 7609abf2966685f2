// BullMQ with JOBS finished jobs and as many waiting ones (system/applications/backlog.rs).
const assert = require('node:assert');
const { existsSync } = require('node:fs');
const { Queue, Worker } = require('bullmq');
const { connection, note, pause } = require('./steady');

const jobs = Number(process.env.JOBS);
const complain = error => console.error(String(error));
const until = async holds => { while (!await holds()) await pause(100); };

(async () => {
  const queue = new Queue('jobs', { connection }).on('error', complain);
  const server = await queue.client;
  let done = 0;
  const work = options => new Worker('jobs', async () => {}, { connection, ...options }).on('error', complain).on('completed', () => done++);
  const workOn = async () => { const goal = done + 100; await until(() => done >= goal); };

  // The backlog consists of copies of two real jobs.
  await queue.add('numbered', { number: 0 }, { jobId: 'finished' });
  let worker = work({});
  await until(() => done === 1);
  await worker.close();
  await queue.add('numbered', { number: 0 }, { jobId: 'waiting' });
  const copy = `for i = ARGV[1], ARGV[2] do
    redis.call('copy', 'bull:jobs:finished', 'bull:jobs:f' .. i) redis.call('zadd', 'bull:jobs:completed', i, 'f' .. i)
    redis.call('copy', 'bull:jobs:waiting', 'bull:jobs:w' .. i) redis.call('lpush', 'bull:jobs:wait', 'w' .. i) end`;
  for (let first = 1; first <= jobs; first += 1000) await server.eval(copy, 0, first, Math.min(first + 999, jobs));

  await queue.pause();
  assert.equal(await server.llen('bull:jobs:paused'), jobs + 1);
  await queue.resume();
  assert.equal(await server.llen('bull:jobs:wait'), jobs + 1);

  // The script that finishes the next job removes all older ones.
  note('trims', 0);
  worker = work({ removeOnComplete: { count: 1000 } });
  await until(() => existsSync(process.env.KILLED));
  await workOn();
  await worker.close();
  assert.equal(await queue.getCompletedCount(), 1000);
  assert.equal(await server.exists('bull:jobs:f1'), 0);
  // The reply for one job may be lost in the kill.
  const missing = jobs + 2 - done - await queue.getJobCountByTypes('waiting', 'active');
  assert(missing === 0 || missing === 1, `${missing} jobs are missing`);

  await queue.drain();
  assert.equal(await queue.getWaitingCount(), 0);
  await queue.addBulk(Array.from({ length: 100 }, (_, number) => ({ name: 'numbered', data: { number } })));
  work({});
  await workOn();
  note('done', done);
  process.exit(0);
})();
