// Two Socket.IO servers and two BullMQ workers must find each other, although a load balancer gives each of their
// connections to another node. The program prints what it has found, and ends.
//
// Usage: node balanced.js REDIS_URL

const { once } = require("node:events");
const { createServer } = require("node:http");
const { createAdapter } = require("@socket.io/redis-adapter");
const { Queue, Worker } = require("bullmq");
const { Redis } = require("ioredis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

async function connect() {
  const client = new Redis(process.argv[2], { maxRetriesPerRequest: null });
  await once(client, "ready");
  return client;
}

async function serverWithOneClient() {
  const publisher = await connect();
  const subscriber = await connect();
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  // The answer comes after those of the subscriptions.
  await subscriber.ping();
  io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
  await once(server, "connection");
  return server;
}

async function main() {
  const server = await serverWithOneClient();
  await serverWithOneClient();
  const sockets = await server.fetchSockets();

  for (const name of ["one", "two"]) {
    await new Worker("balanced", async () => {}, { name, connection: await connect() }).waitUntilReady();
  }
  const workers = await new Queue("balanced", { connection: await connect() }).getWorkers();
  console.log(`found ${sockets.length} sockets and ${workers.length} workers`);
  process.exit();
}

main();
