"""Applications that use boto3 and PynamoDB with their default retries.

Usage: dynamodb_applications.py ROUTE=URL...

Each application runs in one thread for each URL, and repeats its round until the process is killed. A round creates a
table, uses it and deletes it. The process exits after the first error.
"""

import os
import sys
import threading
import traceback
from decimal import Decimal

import boto3
from boto3.dynamodb.conditions import Attr, Key
from boto3.dynamodb.types import Binary
from botocore.exceptions import ClientError
from pynamodb import attributes
from pynamodb.connection import Connection
from pynamodb.exceptions import PutError
from pynamodb.indexes import AllProjection, GlobalSecondaryIndex
from pynamodb.models import Model
from pynamodb.transactions import TransactGet, TransactWrite

REGION = os.environ["AWS_REGION"]
POLLING = {"Delay": 0.05, "MaxAttempts": 1200}
ITEMS = 30


def expect(found, expected):
    assert found == expected, f"expected {expected!r}, got {found!r}"


def error_of(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response
    raise AssertionError(f"no error for {arguments}")


def key_schema(*names):
    return [{"AttributeName": name, "KeyType": kind} for name, kind in zip(names, ["HASH", "RANGE"])]


def definitions(**types):
    return [{"AttributeName": name, "AttributeType": kind} for name, kind in types.items()]


def table_definition(name):
    return {
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": key_schema("customer", "id"),
        "AttributeDefinitions": definitions(customer="S", id="N"),
    }


def resource_application(name, url):
    dynamodb = boto3.resource("dynamodb", endpoint_url=url, region_name=REGION)

    def one_round():
        table = dynamodb.create_table(**table_definition(name))
        table.wait_until_exists(WaiterConfig=POLLING)
        with table.batch_writer() as batch:
            for number in range(ITEMS):
                batch.put_item(Item={"customer": "alice", "id": number, "total": Decimal(number) / 4})
        key = {"customer": "bob", "id": 1}
        item = {**key, "photo": Binary(b"\0\xff"), "tags": {"a", "b"}, "more": [None, True, {"empty": ""}]}
        table.put_item(Item=item, ConditionExpression=Attr("id").not_exists())
        error = error_of(table.put_item, Item=key, ConditionExpression=Attr("id").not_exists())
        expect(error["Error"]["Code"], "ConditionalCheckFailedException")
        expect(table.get_item(Key=key, ConsistentRead=True)["Item"], item)

        add = {"Key": key, "UpdateExpression": "ADD visits :one", "ExpressionAttributeValues": {":one": 1}}
        table.meta.client.transact_write_items(TransactItems=[{"Update": {"TableName": name, **add}}])
        expect(table.update_item(**add, ReturnValues="UPDATED_NEW")["Attributes"], {"visits": 2})
        found = table.query(
            KeyConditionExpression=Key("customer").eq("alice") & Key("id").between(5, 12),
            FilterExpression=Attr("total").gt(Decimal("2.5")),
            ScanIndexForward=False,
        )
        expect(([item["id"] for item in found["Items"]], found["ScannedCount"]), ([12, 11], 8))
        expect(table.scan(Select="COUNT")["Count"], ITEMS + 1)
        table.delete()
        table.wait_until_not_exists(WaiterConfig=POLLING)

    return one_round


def client_application(name, url):
    client = boto3.client("dynamodb", endpoint_url=url, region_name=REGION)
    keys = [{"customer": {"S": f"c{number % 3}"}, "id": {"N": str(number)}} for number in range(20)]

    def transfer(amount):
        def update(key, expression, **more):
            values = {":amount": {"N": str(amount)}}
            request = {"Key": key, "UpdateExpression": expression, "ExpressionAttributeValues": values}
            return {"Update": {"TableName": name, **request, **more}}

        debit = update(keys[0], "SET balance = balance - :amount", ConditionExpression="balance >= :amount")
        client.transact_write_items(TransactItems=[debit, update(keys[1], "ADD balance :amount")])

    def paginate(operation, **arguments):
        pages = client.get_paginator(operation).paginate(**arguments, PaginationConfig={"PageSize": 4})
        return pages.build_full_result()

    def one_round():
        client.create_table(**table_definition(name))
        client.get_waiter("table_exists").wait(TableName=name, WaiterConfig=POLLING)
        assert name in paginate("list_tables")["TableNames"]
        puts = [{"PutRequest": {"Item": {**key, "balance": {"N": "100"}}}} for key in keys]
        expect(client.batch_write_item(RequestItems={name: puts})["UnprocessedItems"], {})

        transfer(30)
        reasons = error_of(transfer, amount=71)["CancellationReasons"]
        expect([reason["Code"] for reason in reasons], ["ConditionalCheckFailed", "None"])
        read = client.transact_get_items(TransactItems=[{"Get": {"TableName": name, "Key": key}} for key in keys[:2]])
        expect([response["Item"]["balance"]["N"] for response in read["Responses"]], ["70", "130"])

        expect(len(client.batch_get_item(RequestItems={name: {"Keys": keys}})["Responses"][name]), len(keys))
        segments = [paginate("scan", TableName=name, Segment=number, TotalSegments=2) for number in range(2)]
        expect(sorted(int(item["id"]["N"]) for segment in segments for item in segment["Items"]), [*range(20)])
        condition = {"KeyConditionExpression": "customer = :c", "ExpressionAttributeValues": {":c": {"S": "c1"}}}
        items = paginate("query", TableName=name, **condition)["Items"]
        expect([int(item["id"]["N"]) for item in items], [*range(1, 20, 3)])
        client.delete_table(TableName=name)
        client.get_waiter("table_not_exists").wait(TableName=name, WaiterConfig=POLLING)

    return one_round


def pynamodb_application(name, url):
    class ByState(GlobalSecondaryIndex):
        class Meta:
            projection = AllProjection()

        state = attributes.UnicodeAttribute(hash_key=True)

    class Order(Model):
        class Meta:
            table_name, host, region, billing_mode = name, url, REGION, "PAY_PER_REQUEST"

        customer = attributes.UnicodeAttribute(hash_key=True)
        id = attributes.NumberAttribute(range_key=True)
        state = attributes.UnicodeAttribute(default="open")
        notes = attributes.ListAttribute(default=list)
        version = attributes.VersionAttribute()
        by_state = ByState()

    connection = Connection(host=url, region=REGION)

    def one_round():
        Order.create_table(wait=True)
        with Order.batch_write() as batch:
            for number in range(ITEMS):
                batch.save(Order("alice", number))
        order = Order("bob", 1)
        order.save()
        stale = Order.get("bob", 1)
        order.update([Order.notes.set(Order.notes.append(["packed"]))])
        try:
            stale.save()
            raise AssertionError("an old version was saved")
        except PutError as error:
            expect(error.cause_response_code, "ConditionalCheckFailedException")

        with TransactWrite(connection=connection) as transaction:
            transaction.update(order, [Order.state.set("paid"), Order.notes.set(Order.notes.append(["paid"]))])
            transaction.delete(Order("alice", 0), add_version_condition=False)
        with TransactGet(connection=connection) as transaction:
            read = transaction.get(Order, "bob", 1)
        expect((read.get().notes, read.get().version), (["packed", "paid"], 3))
        expect([order.id for order in Order.query("alice", Order.id < 9, page_size=3)], [*range(1, 9)])
        expect([order.customer for order in Order.by_state.query("paid")], ["bob"])
        expect(Order.by_state.count("open"), ITEMS - 1)
        Order.delete_table(wait=True)

    return one_round


def provider_application(name, url):
    """Sends the requests of Terraform's AWS provider."""
    client = boto3.client("dynamodb", endpoint_url=url, region_name=REGION)

    def describe_when_active():
        while True:
            table = client.describe_table(TableName=name)["Table"]
            statuses = [index["IndexStatus"] for index in table.get("GlobalSecondaryIndexes", [])]
            if {table["TableStatus"], *statuses} == {"ACTIVE"}:
                return table

    def read_everything():
        table = describe_when_active()
        backups = client.describe_continuous_backups(TableName=name)["ContinuousBackupsDescription"]
        tags = client.list_tags_of_resource(ResourceArn=table["TableArn"])["Tags"]
        return (
            [index["IndexName"] for index in table.get("GlobalSecondaryIndexes", [])],
            backups["PointInTimeRecoveryDescription"]["PointInTimeRecoveryStatus"],
            client.describe_time_to_live(TableName=name)["TimeToLiveDescription"]["TimeToLiveStatus"],
            {tag["Key"]: tag["Value"] for tag in tags},
        )

    def one_round():
        created = client.create_table(**table_definition(name), Tags=[{"Key": "old", "Value": "yes"}])
        arn = created["TableDescription"]["TableArn"]
        expect(read_everything(), ([], "DISABLED", "DISABLED", {"old": "yes"}))
        assert client.describe_limits()["TableMaxReadCapacityUnits"] and client.describe_endpoints()["Endpoints"]
        item = {"customer": {"S": "alice"}, "id": {"N": "1"}, "product": {"S": "tea"}}
        client.put_item(TableName=name, Item=item)

        index = {"IndexName": "new", "KeySchema": key_schema("product"), "Projection": {"ProjectionType": "ALL"}}
        client.update_table(
            TableName=name,
            AttributeDefinitions=definitions(customer="S", id="N", product="S"),
            GlobalSecondaryIndexUpdates=[{"Create": index}],
        )
        client.tag_resource(ResourceArn=arn, Tags=[{"Key": "team", "Value": "shop"}])
        client.untag_resource(ResourceArn=arn, TagKeys=["old"])
        describe_when_active()
        client.update_time_to_live(TableName=name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "end"})
        expect(read_everything(), (["new"], "DISABLED", "ENABLED", {"team": "shop"}))
        expect(client.scan(TableName=name, IndexName="new")["Items"], [item])
        client.delete_table(TableName=name)
        client.get_waiter("table_not_exists").wait(TableName=name, WaiterConfig=POLLING)

    return one_round


APPLICATIONS = {
    "resource": resource_application,
    "client": client_application,
    "pynamodb": pynamodb_application,
    "provider": provider_application,
}


def repeat(name, one_round):
    try:
        while True:
            one_round()
            os.write(sys.stdout.fileno(), f"{name} has finished a round\n".encode())
    except Exception:
        print(f"{name} has failed: {traceback.format_exc()}", flush=True)
        os._exit(1)


for route, url in (argument.split("=") for argument in sys.argv[1:]):
    for application, create in APPLICATIONS.items():
        instance = f"{application}-{route}"
        threading.Thread(target=repeat, args=(instance, create(instance, url))).start()
