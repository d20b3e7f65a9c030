// Sends jobs to a FIFO queue with the AWS SDK, and processes them with sqs-consumer. tests/suites/sqs/clients.rs describes
// the output. The SDK verifies the MD5 of each body.
//
// Usage: application.js NAME URL STOP_FILE

const { existsSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");
const { SQS } = require("@aws-sdk/client-sqs");
const { Consumer } = require("sqs-consumer");

async function main(name, endpoint, stopFile) {
  // The first retries come too soon for an election.
  const sqs = new SQS({ endpoint, maxAttempts: 10 });
  const Attributes = { FifoQueue: "true", ContentBasedDeduplication: "true", DeduplicationScope: "messageGroup" };
  const { QueueUrl } = await sqs.createQueue({ QueueName: `${name}.fifo`, Attributes });
  const handleMessage = async (message) => {
    console.log(`${name} finished ${message.Body}`);
    return message;
  };
  const options = { sqs, queueUrl: QueueUrl, handleMessage, batchSize: 10, visibilityTimeout: 5, heartbeatInterval: 2 };
  const consumer = Consumer.create(options);
  consumer.on("error", (error) => console.log(error.message));
  consumer.start();
  for (let job = 0; !existsSync(stopFile); job++) {
    await sqs.sendMessage({ QueueUrl, MessageBody: `${job}`, MessageGroupId: `${job % 20}` });
    console.log(`${name} sent ${job}`);
    await setTimeout(50);
  }
  console.log(`${name} has stopped sending`);
}

main(...process.argv.slice(2));
