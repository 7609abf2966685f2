// BullMQ with a backlog that is larger than the server's `maxmemory` (system/applications/cold_backlog.rs).
// It sends JOBS jobs of JOB_BYTES each. With the argument `work` it runs them.
const { randomBytes } = require('node:crypto');
const { readFileSync } = require('node:fs');
const { Queue, Worker } = require('bullmq');
const { connection, note, pause } = require('./steady');

const complain = error => console.error(String(error));

async function send() {
  const [jobs, jobBytes] = [process.env.JOBS, process.env.JOB_BYTES].map(Number);
  const queue = new Queue('jobs', { connection }).on('error', complain);
  for (let first = 0; first < jobs; first += 100) {
    const job = (_, index) => ({ name: 'padded', data: { number: first + index, padding: randomBytes(jobBytes / 2).toString('hex') } });
    await queue.addBulk(Array.from({ length: Math.min(100, jobs - first) }, job));
  }
  await queue.close();
}

// The test writes into the file ALLOWED how many jobs may run. So the backlog lasts through all faults, however fast the machine is.
async function perform({ data: { number } }) {
  while (number >= Number(readFileSync(process.env.ALLOWED, 'utf8'))) await pause(50);
  note('began', number);
}

if (process.argv[2] === 'work') new Worker('jobs', perform, { connection, concurrency: 10, removeOnComplete: { count: 0 } }).on('error', complain);
else send();
