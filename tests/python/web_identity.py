"""Uses S3, SQS and DynamoDB with a web identity until it is killed. Only the variables of AWS configure it."""

import itertools
import os
import time

import boto3
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.exceptions import ClientError
from botocore.httpsession import URLLib3Session

NAME = "python"
session = boto3.Session(region_name=os.environ["AWS_REGION"])
s3, sqs, dynamodb, sts = (session.client(name) for name in ("s3", "sqs", "dynamodb", "sts"))
http = URLLib3Session(verify=os.environ["AWS_CA_BUNDLE"])


def send(method, url, **request):
    return http.send(AWSRequest(method, url, **request).prepare())


def use_all(text):
    s3.put_object(Bucket=NAME, Key="round", Body=text)
    assert s3.get_object(Bucket=NAME, Key="round")["Body"].read().decode() == text
    sqs.send_message(QueueUrl=queue, MessageBody=text)
    [message] = sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=5)["Messages"]
    sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])
    assert message["Body"] == text
    dynamodb.put_item(TableName=NAME, Item={"id": {"S": text}})
    assert "Item" in dynamodb.get_item(TableName=NAME, Key={"id": {"S": text}}, ConsistentRead=True)


def presign(version):
    """Returns a link that works now, and that asks for a longer life than its credentials have."""
    client = session.client("s3", config=Config(signature_version=version))
    link = client.generate_presigned_url("get_object", {"Bucket": NAME, "Key": "round"}, ExpiresIn=3600)
    assert send("GET", link).status_code == 200
    return link


def post_form():
    form = s3.generate_presigned_post(NAME, "form")
    parts = [f'name="{name}"\r\n\r\n{value}' for name, value in form["fields"].items()]
    parts.append('name="file"; filename="a"\r\n\r\ntext')
    body = "".join(f"--edge\r\nContent-Disposition: form-data; {part}\r\n" for part in parts) + "--edge--\r\n"
    response = send("POST", form["url"], data=body, headers={"Content-Type": "multipart/form-data; boundary=edge"})
    assert response.status_code == 204, response.text


def error_code(call):
    try:
        call()
    except ClientError as error:
        return error.response["Error"]["Code"]


arn = sts.get_caller_identity()["Arn"]
assert arn.startswith("arn:aws:sts::123456789012:assumed-role/shop/"), arn
s3.create_bucket(Bucket=NAME)
queue = sqs.create_queue(QueueName=NAME)["QueueUrl"]
dynamodb.create_table(
    TableName=NAME,
    KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
    AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    BillingMode="PAY_PER_REQUEST",
)
dynamodb.get_waiter("table_exists").wait(TableName=NAME, WaiterConfig={"Delay": 1})
use_all("first")
post_form()

rounds = itertools.count()
while True:
    links = [presign("s3"), presign("s3v4")]
    frozen = session.get_credentials().get_frozen_credentials()
    old = boto3.Session(frozen.access_key, frozen.secret_key, frozen.token, session.region_name)
    calls = [old.client("s3").list_buckets, old.client("sqs").list_queues, old.client("dynamodb").list_tables]
    while None in (codes := [error_code(call) for call in calls]):
        use_all(str(next(rounds)))
        time.sleep(0.2)
    assert codes == ["ExpiredToken", "ExpiredToken", "ExpiredTokenException"], codes
    assert all("ExpiredToken" in send("GET", link).text for link in links)
    use_all(str(next(rounds)))
    print(f"boto3 has outlived its credentials {frozen.access_key}", flush=True)
