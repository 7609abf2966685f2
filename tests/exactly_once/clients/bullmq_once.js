// BullMQ sends numbered jobs, and runs them.
const { Queue, Worker } = require('bullmq');
const { note, pause, server, shouldStop } = require('./common');

const connection = server(4);
const complain = error => note('error', 'BullMQ', String(error));

new Worker('jobs', async job => note('ran', 'BullMQ', job.data.number), { connection, concurrency: 3 }).on('error', complain);

(async () => {
  const queue = new Queue('jobs', { connection, defaultJobOptions: { removeOnComplete: true } }).on('error', complain);
  for (let number = 0; !shouldStop(); number++) {
    await queue.add('numbered', { number }).then(() => note('queued', 'BullMQ', number), complain);
    await pause();
  }
  note('ended', 'BullMQ', 0);
})();
