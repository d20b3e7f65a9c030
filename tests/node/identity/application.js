// Uses S3, SQS and DynamoDB with a web identity until it is killed. Only the variables of AWS configure it.

const assert = require("node:assert/strict");
const { setTimeout } = require("node:timers/promises");
const { DynamoDB, waitUntilTableExists } = require("@aws-sdk/client-dynamodb");
const { S3 } = require("@aws-sdk/client-s3");
const { SQS } = require("@aws-sdk/client-sqs");

const NAME = "javascript";
const s3 = new S3();
const sqs = new SQS();
const dynamodb = new DynamoDB();

async function useAll(QueueUrl, text) {
  await s3.putObject({ Bucket: NAME, Key: "round", Body: text });
  const object = await s3.getObject({ Bucket: NAME, Key: "round" });
  assert.equal(await object.Body.transformToString(), text);
  await sqs.sendMessage({ QueueUrl, MessageBody: text });
  const [message] = (await sqs.receiveMessage({ QueueUrl, WaitTimeSeconds: 5 })).Messages;
  await sqs.deleteMessage({ QueueUrl, ReceiptHandle: message.ReceiptHandle });
  assert.equal(message.Body, text);
  const Key = { id: { S: text } };
  await dynamodb.putItem({ TableName: NAME, Item: Key });
  assert.ok((await dynamodb.getItem({ TableName: NAME, Key, ConsistentRead: true })).Item);
}

async function errorNames(credentials) {
  const calls = [
    new S3({ credentials }).listBuckets({}),
    new SQS({ credentials }).listQueues({}),
    new DynamoDB({ credentials }).listTables({}),
  ];
  return (await Promise.allSettled(calls)).map((result) => result.reason?.name);
}

async function main() {
  await s3.createBucket({ Bucket: NAME });
  const { QueueUrl } = await sqs.createQueue({ QueueName: NAME });
  await dynamodb.createTable({
    TableName: NAME,
    KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
    AttributeDefinitions: [{ AttributeName: "id", AttributeType: "S" }],
    BillingMode: "PAY_PER_REQUEST",
  });
  await waitUntilTableExists({ client: dynamodb, minDelay: 1, maxDelay: 1, maxWaitTime: 60 }, { TableName: NAME });

  let round = 0;
  for (;;) {
    const { accessKeyId, secretAccessKey, sessionToken } = await s3.config.credentials();
    let names;
    do {
      names = await errorNames({ accessKeyId, secretAccessKey, sessionToken });
      await useAll(QueueUrl, String(round++));
      await setTimeout(200);
    } while (names.includes(undefined));
    assert.ok(names.every((name) => name.startsWith("ExpiredToken")), names.join());
    console.log(`JavaScript has outlived its credentials ${accessKeyId}`);
  }
}

main();
