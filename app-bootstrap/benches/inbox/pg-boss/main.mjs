// Queues a backlog in pg-boss, and then posts it as signed webhooks until it is killed.
// Usage: node main.mjs DATABASE_URL RECEIVER_URL EVENTS KEYS BATCH_SIZE WORKERS
import { createHmac } from "node:crypto";
import { Agent, request } from "node:http";
import { PgBoss } from "pg-boss";

const QUEUE = "webhooks";
const [database, receiver, ...sizes] = process.argv.slice(2);
const [events, keys, batchSize, localConcurrency] = sizes.map(Number);
const agent = new Agent({ keepAlive: true, maxSockets: 32 });

function order(key, sequence) {
  const aggregate = { id: `order-${key}`, sequence };
  return { singletonKey: aggregate.id, data: { aggregate, payload: { customer: "Ada", total: "1", lines: [] } } };
}

function post(job) {
  const body = JSON.stringify(job.data);
  const timestamp = Math.floor(Date.now() / 1000);
  const signature = createHmac("sha256", "secret").update(`${job.id}.${timestamp}.${body}`).digest("base64");
  const headers = {
    "content-length": Buffer.byteLength(body),
    "webhook-id": job.id,
    "webhook-timestamp": timestamp,
    "webhook-signature": `v1,${signature}`,
  };

  return new Promise((resolve, reject) => {
    request(receiver, { method: "POST", agent, headers }, (response) => response.resume().on("end", resolve))
      .on("error", reject)
      .end(body);
  });
}

const boss = new PgBoss(database);
boss.on("error", console.error);
await boss.start();
await boss.createQueue(QUEUE, { policy: "key_strict_fifo" });

// A key's jobs are ordered by their creation times, so each needs a statement of its own.
for (let sequence = 1; sequence <= events / keys; sequence++) {
  await boss.insert(QUEUE, Array.from({ length: keys }, (_, key) => order(key, sequence)));
}
await boss.getDb().executeSql("ANALYZE");

await boss.work(QUEUE, { batchSize, localConcurrency, burstWhenBatchFull: true, pollingIntervalSeconds: 0.5 }, async (jobs) => {
  await Promise.all(jobs.map(post));
});
