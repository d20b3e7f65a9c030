// An application that uses the AWS SDK for JavaScript with its default retries.
//
// Usage: application.js ROUTE=URL...
//
// The application runs once for each URL, and repeats its round until the process is killed. The process exits after
// the first error.

const assert = require("node:assert/strict");
const sdk = require("@aws-sdk/client-dynamodb");
const { DynamoDBDocument, paginateQuery } = require("@aws-sdk/lib-dynamodb");

async function oneRound(client, TableName) {
  const documents = DynamoDBDocument.from(client);
  const polling = { client, minDelay: 0.05, maxDelay: 1, maxWaitTime: 60 };
  await client.createTable({
    TableName,
    BillingMode: "PAY_PER_REQUEST",
    KeySchema: [{ AttributeName: "customer", KeyType: "HASH" }, { AttributeName: "id", KeyType: "RANGE" }],
    AttributeDefinitions: [
      { AttributeName: "customer", AttributeType: "S" },
      { AttributeName: "id", AttributeType: "N" },
    ],
  });
  await sdk.waitUntilTableExists(polling, { TableName });

  const Key = { customer: "alice", id: 0 };
  const items = [...Array(10).keys()].map((id) => ({ ...Key, id, tags: new Set(["a"]), photo: Uint8Array.of(0, 255) }));
  await documents.batchWrite({ RequestItems: { [TableName]: items.map((Item) => ({ PutRequest: { Item } })) } });
  const put = documents.put({ TableName, Item: Key, ConditionExpression: "attribute_not_exists(id)" });
  await assert.rejects(put, sdk.ConditionalCheckFailedException);
  const Update = { TableName, Key, UpdateExpression: "ADD visits :one", ExpressionAttributeValues: { ":one": 1 } };
  await documents.transactWrite({ TransactItems: [{ Update }] });
  items[0].visits = 1;

  const query = { TableName, KeyConditionExpression: "customer = :c", ExpressionAttributeValues: { ":c": "alice" } };
  const found = [];
  for await (const page of paginateQuery({ client: documents, pageSize: 4 }, query)) {
    found.push(...page.Items);
  }
  assert.deepEqual(found, items);
  await client.deleteTable({ TableName });
  await sdk.waitUntilTableNotExists(polling, { TableName });
}

process.argv.slice(2).forEach(async (argument) => {
  const [route, endpoint] = argument.split("=");
  const [name, client] = [`javascript-${route}`, new sdk.DynamoDB({ endpoint })];
  for (;;) {
    await oneRound(client, name);
    console.log(`${name} has finished a round`);
  }
});
