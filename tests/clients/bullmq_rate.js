// For the benchmark: SENDERS loops send JOBS empty jobs in all, while a worker does as many at a time. Prints their rate.
const { Queue, Worker } = require('bullmq');

const connection = { host: '127.0.0.1', port: Number(process.env.PORTS) };
const [jobs, senders] = [process.env.JOBS, process.env.SENDERS].map(Number);

(async () => {
  const name = `jobs${process.pid}`;
  const [queue, worker] = [new Queue(name, { connection }), new Worker(name, async () => {}, { connection, concurrency: senders })];
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  const began = performance.now();
  let done = 0;
  worker.on('completed', () => {
    if (++done < jobs) return;
    console.log(`rate ${jobs * 1000 / (performance.now() - began)}`);
    process.exit();
  });
  const send = async first => {
    for (let number = first; number < jobs; number += senders) await queue.add('numbered', { number });
  };
  for (let first = 0; first < senders; first++) send(first);
})();
