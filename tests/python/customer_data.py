"""Write and read the data of one customer in Redis, DynamoDB, SQS and S3.

    customer_data.py SETTINGS create NAME DATABASE
    customer_data.py SETTINGS write NAME DATABASE TEXT    each protocol gets TEXT, followed by its own name
    customer_data.py SETTINGS read NAME DATABASE          print the newest values as JSON
    customer_data.py SETTINGS run CODE                    with the clients `dynamodb`, `sqs` and `s3`

SETTINGS is JSON, with the address, the ports and the credentials.
"""

import json
import os
import socket
import ssl
import sys

import boto3

settings = json.loads(sys.argv[1])
dynamodb, sqs, s3 = (
    boto3.client(
        name,
        "us-east-1",
        verify=settings["ca"],
        endpoint_url=f"https://{settings['host']}:{settings[name]}",
        aws_access_key_id=settings["key_id"],
        aws_secret_access_key=settings["secret"],
    )
    for name in ("dynamodb", "sqs", "s3")
)


def redis(database, *commands):
    """Return the last reply, which must be a string."""
    plain = socket.create_connection((settings["host"], settings["redis"]))
    context = ssl.create_default_context(cafile=settings["ca"])
    node = context.wrap_socket(plain, server_hostname=settings["host"]).makefile("rwb")
    for command in (f"AUTH {settings['token']}", f"SELECT {database}", *commands):
        node.write(f"{command}\r\n".encode())
        node.flush()
        reply = node.readline().decode().strip()
        assert not reply.startswith("-"), reply
        if reply.startswith("$") and reply != "$-1":
            reply = node.readline().decode().strip()
    return reply


def queue_url(name):
    return sqs.get_queue_url(QueueName=name)["QueueUrl"]


def create(name, _database):
    index = {
        "IndexName": "by-text",
        "KeySchema": [{"AttributeName": "text", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    }
    dynamodb.create_table(
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": key, "AttributeType": "S"} for key in ("id", "text")],
        GlobalSecondaryIndexes=[index],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
    )
    sqs.create_queue(QueueName=name)
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})


def write(name, database, text):
    fields = " ".join(f"{number} {text}redis" for number in range(400))
    redis(database, f"SET key {text}redis", f"GETSET key {text}redis", f"HSET large {fields}")
    item = {"id": {"S": "key"}, "text": {"S": f"{text}table"}}
    for _ in range(2):
        dynamodb.put_item(TableName=name, Item=item, ReturnValues="ALL_OLD")
    sqs.send_message(QueueUrl=queue_url(name), MessageBody=f"{text}queue")
    body = f"{text}bucket".encode()
    s3.put_object(Bucket=name, Key="key", Body=body)
    s3.put_object(Bucket=name, Key=f"{text}bucket", Body=body + os.urandom(100_000))
    upload = s3.create_multipart_upload(Bucket=name, Key="unfinished")["UploadId"]
    s3.upload_part(Bucket=name, Key="unfinished", UploadId=upload, PartNumber=1, Body=body)


def read(name, database):
    messages = sqs.receive_message(QueueUrl=queue_url(name), MaxNumberOfMessages=10, VisibilityTimeout=0)
    values = {
        "redis": redis(database, "GET key"),
        "table": dynamodb.get_item(TableName=name, Key={"id": {"S": "key"}})["Item"]["text"]["S"],
        "queue": ",".join(message["Body"] for message in messages["Messages"]),
        "bucket": s3.get_object(Bucket=name, Key="key")["Body"].read().decode(),
    }
    json.dump(values, sys.stdout)


def run(code):
    exec(code)


{"create": create, "write": write, "read": read, "run": run}[sys.argv[2]](*sys.argv[3:])
