// Submits and runs jobs with BullMQ, like tests/python/redis_frameworks.py. The clients find the leader through the
// Sentinel commands. The event `connected PORT` shows which node they have chosen.
//
// Usage: node bullmq_jobs.js CLUSTER_NAME PORT,PORT,... EVENT_FILE
// REDIS_HOST replaces 127.0.0.1. If REDIS_PASSWORD is set, the clients use TLS and authenticate.

const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { Redis } = require("ioredis");

const BACKLOG = 10;
const JOB_MS = 100;

const [name, ports, eventFile] = process.argv.slice(2);
const { REDIS_HOST: host = "127.0.0.1", REDIS_PASSWORD: password } = process.env;
const record = (event, number) => appendFileSync(eventFile, `${event} ${number}\n`);

function connect() {
  const sentinels = ports.split(",").map((port) => ({ host, port: Number(port) }));
  const secure = { password, sentinelPassword: password, tls: {}, sentinelTLS: {}, enableTLSForSentinelMode: true };
  const client = new Redis({ name, sentinels, maxRetriesPerRequest: null, ...(password ? secure : {}) });
  return client.on("ready", () => record("connected", client.stream.remotePort));
}

const queue = new Queue("jobs", { connection: connect() }).on("error", console.error);
let submitted = 0;

async function submit() {
  const number = submitted++;
  await queue.add("work", { number }, { removeOnComplete: true });
  record("acknowledged", number);
}

async function work(job) {
  await sleep(JOB_MS);
  record("done", job.data.number);
  submit();
}

// If the leader dies before its reply arrives, a job is active without a worker. It runs after its lock has expired.
const recovery = { lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 100 };
new Worker("jobs", work, { connection: connect(), ...recovery }).on("error", console.error);
Array.from({ length: BACKLOG }, submit);
