// For the benchmark: sends JOBS empty jobs, one after the other, while a worker does them. Prints their rate.
const { Queue, Worker } = require('bullmq');

const connection = { host: '127.0.0.1', port: Number(process.env.PORTS) };
const jobs = Number(process.env.JOBS);

(async () => {
  const name = `jobs${process.pid}`;
  const [queue, worker] = [new Queue(name, { connection }), new Worker(name, async () => {}, { connection })];
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  const began = performance.now();
  let done = 0;
  worker.on('completed', () => {
    if (++done < jobs) return;
    console.log(`rate ${jobs * 1000 / (performance.now() - began)}`);
    process.exit();
  });
  for (let number = 0; number < jobs; number++) await queue.add('numbered', { number });
})();
