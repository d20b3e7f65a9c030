// Does the same as tests/python/redis_cluster.py, with the Cluster client of ioredis.
//
// Usage: node cluster.js PORT,PORT,... EVENT_FILE

const assert = require("node:assert");
const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Cluster } = require("ioredis");

const [ports, eventFile] = process.argv.slice(2);
const record = (event, number) => appendFileSync(eventFile, `${event} ${number}\n`);
const nodes = ports.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const client = new Cluster(nodes, { retryDelayOnFailover: 500 }).on("error", console.error);

(async () => {
  for (let number = 0; ; number++) {
    const key = `node:${number}`;
    await client.mset(key, number, `{${key}}:twin`, number);
    record("acknowledged", number);
    record("routed", client.slots[await client.cluster("KEYSLOT", key)][0].split(":")[1]);
    if (number > 0) {
      assert.equal(await client.get(`node:${number - 1}`), number - 1);
      record("done", number - 1);
    }
    await sleep(10);
  }
})();
