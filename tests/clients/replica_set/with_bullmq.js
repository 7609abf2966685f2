// BullMQ on a replica set. It sends jobs, or with the argument `work` does them.
const { Queue, Worker } = require('bullmq');
const { connection, note, pause } = require('./steady');

const complain = error => console.error(String(error));

(async () => {
  if (process.argv[2] === 'work') {
    return new Worker('jobs', async job => note('began', job.data.number), { connection }).on('error', complain);
  }
  const queue = new Queue('jobs', { connection }).on('error', complain);
  for (let number = 0; ; number++) {
    await queue.add('numbered', { number }).then(() => note('queued', number), error => {
      complain(error);
      note('failed', number);
    });
    await pause(200);
  }
})();
