"""Runs moto's DynamoDB, SQS or S3 tests against a server, and reports in the format of tests/harness/conformance/runner.rs.

Usage, in the source tree of moto: python moto_suite.py URL MOTO_URL [TEST...]
MOTO_URL is moto's own server. To test that server, pass its URL twice.
SERVICE=sqs or SERVICE=s3 selects the tests of that service. The tests of S3 find their queues at SQS_URL.
If REMOVE_PREFIX is set, the tests see error messages without their PREFIX.
"""

import itertools
import os
import secrets
import sys
import uuid
from urllib.request import urlopen

import botocore.session
import pytest

from pytest_reporter import Reporter, run
from s3_suites import delete_buckets

SERVICE = os.environ.get("SERVICE", "dynamodb")
# These files test other services of moto together with S3, or the classes of moto itself.
NOT_S3 = """multiple_accounts_server s3_auth s3_cloudformation s3_config s3_cross_account s3_custom_endpoint
    s3_eventbridge_integration s3_file_handles s3_integration s3_utils server"""
DIRECTORIES = {
    "dynamodb": ["tests/test_dynamodb", "tests/test_dynamodbstreams"],
    "sqs": ["tests/test_sqs"],
    "s3": ["tests/test_s3", *(f"--ignore=tests/test_s3/test_{name}.py" for name in NOT_S3.split())],
}[SERVICE]
# moto replaces these variables during a test.
KEY = {name: os.environ.get(name.upper(), "test") for name in ["aws_access_key_id", "aws_secret_access_key"]}
PREFIX = "1 validation error detected: "


def remove_prefix(parsed, **_):
    if "Error" in parsed and os.environ.get("REMOVE_PREFIX"):
        parsed["Error"]["Message"] = parsed["Error"]["Message"].removeprefix(PREFIX)


def wait_for_event(params, **_):
    """moto sends an event before its response. AWS and we send it afterwards."""
    params.setdefault("WaitTimeSeconds", 5)


def use_ascending_uuids():
    """Tests name their tables with UUIDs, and some expect tables in the order of creation. We sort them by name."""
    counter = itertools.count()
    uuid.uuid4 = lambda: uuid.UUID(f"{next(counter):06x}{secrets.token_hex(13)}", version=4)


class Target:
    """Connects the tests to the server, and deletes what they leave there."""

    def __init__(self, url, moto_url):
        self.url, self.moto_url = url, moto_url
        self.clients = {}
        self.changes_clients = False
        self.requests_of_test = self.requests_since_cleanup = 0
        self.cleaner = botocore.session.Session().create_client(SERVICE, endpoint_url=url, **KEY)

    def pytest_configure(self):
        create_client = botocore.session.Session.create_client

        # Creating a client takes longer than most tests, so tests with the same options share one.
        def shared_client(session, service, *arguments, config=None, **options):
            is_tested = service in [SERVICE, "dynamodbstreams"]
            if service == SERVICE == "s3":
                options |= KEY | {"aws_session_token": None}
            # moto serves the other services, such as STS for the account id.
            options["endpoint_url"] = self.url if is_tested else self.moto_url
            gets_events = service == "sqs" and "SQS_URL" in os.environ
            if gets_events:
                options |= KEY | {"aws_session_token": None, "endpoint_url": os.environ["SQS_URL"]}
            key = repr((service, arguments, options, config and vars(config)))
            if key not in self.clients or self.changes_clients:
                self.clients[key] = create_client(session, service, *arguments, config=config, **options)
                if gets_events:
                    self.clients[key].meta.events.register("provide-client-params.sqs.ReceiveMessage", wait_for_event)
                if is_tested:
                    self.clients[key].meta.events.register("before-send", self.count_request)
                    self.clients[key].meta.events.register("after-call", remove_prefix)
            return self.clients.pop(key) if self.changes_clients else self.clients[key]

        botocore.session.Session.create_client = shared_client

    def count_request(self, **_):
        self.requests_of_test += 1
        self.requests_since_cleanup += 1

    def pytest_runtest_call(self, item):
        self.requests_of_test = 0
        # These tests turn off the signatures of a client.
        self.changes_clients = item.name.startswith("test_s3_object_in_")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        # Many tests only call moto's own classes. They say nothing about a server.
        if report.when == "call" and report.passed and not self.requests_of_test:
            report.outcome, report.longrepr = "skipped", ("", 0, "sends no request")
        return report

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_teardown(self, item, nextitem):
        shares_tables = item.cls and nextitem and nextitem.cls is item.cls and hasattr(item.cls, "setup_class")
        if self.requests_since_cleanup and not shares_tables:
            self.requests_since_cleanup = 0
            self.delete_everything()

    def delete_everything(self):
        if self.url == self.moto_url:
            urlopen(f"{self.url}/moto-api/reset", data=b"").close()
            return
        if SERVICE == "s3":
            delete_buckets(self.cleaner)
            return
        if SERVICE == "sqs":
            while urls := self.cleaner.list_queues().get("QueueUrls"):
                for url in urls:
                    self.cleaner.delete_queue(QueueUrl=url)
            return
        for name in self.cleaner.list_tables()["TableNames"]:
            try:
                self.cleaner.delete_table(TableName=name)
            except self.cleaner.exceptions.ClientError:
                self.cleaner.update_table(TableName=name, DeletionProtectionEnabled=False)
                self.cleaner.delete_table(TableName=name)
        for backup in self.cleaner.list_backups()["BackupSummaries"]:
            self.cleaner.delete_backup(BackupArn=backup["BackupArn"])


def main(url, moto_url, *tests):
    os.environ |= {
        "TEST_SERVER_MODE": "true",
        "TEST_SERVER_MODE_ENDPOINT": url,
        "MOTO_CALL_RESET_API": "false",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
    }
    use_ascending_uuids()
    run(list(tests) or DIRECTORIES, [Reporter(), Target(url, moto_url)])


if __name__ == "__main__":
    main(*sys.argv[1:])
