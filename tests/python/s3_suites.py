"""Runs the tests of minio-py or s3fs against a server, and reports in the format of tests/harness/conformance/runner.rs.

Usage, in the source tree of the suite: python s3_suites.py minio|s3fs URL [TEST...]
The environment has the access key.
"""

import contextlib
import functools
import os
import runpy
import sys
import tempfile
from unittest import mock

import botocore.client
import botocore.loaders
import botocore.session
import pytest

from pytest_reporter import Reporter, run


def delete_buckets(client):
    for bucket in client.list_buckets().get("Buckets", []):
        name = bucket["Name"]
        # A test may have locked an object.
        with contextlib.suppress(client.exceptions.ClientError):
            for page in client.get_paginator("list_object_versions").paginate(Bucket=name):
                versions = page.get("Versions", []) + page.get("DeleteMarkers", [])
                if objects := [{"Key": it["Key"], "VersionId": it["VersionId"]} for it in versions]:
                    client.delete_objects(Bucket=name, Delete={"Objects": objects}, BypassGovernanceRetention=True)
            client.delete_bucket(Bucket=name)


def minio(url, tests):
    """This suite has its own runner, which would stop at the first failure."""
    reporter = Reporter()
    sys.path.insert(0, os.getcwd())
    main = runpy.run_path("tests/functional/tests.py")["main"]

    def call_test(test):
        if tests and test.__name__ not in tests:
            return
        reporter.pytest_runtest_logstart(test.__name__)
        try:
            test({"name": test.__name__})
            print(f"passed\t{test.__name__}\t", file=reporter.output)
        except Exception as error:
            print(f"failed\t{test.__name__}\t{' '.join(repr(error).split())}", file=reporter.output)

    main.__globals__["_call_test"] = call_test
    os.environ |= {
        "SERVER_ENDPOINT": url.removeprefix("http://"),
        "ENABLE_HTTPS": "0",
        "MINT_MODE": "full",
        "ACCESS_KEY": os.environ["AWS_ACCESS_KEY_ID"],
        "SECRET_KEY": os.environ["AWS_SECRET_ACCESS_KEY"],
    }
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        main()


class S3fsTarget:
    """Replaces the moto server of the suite's fixtures."""

    def __init__(self, url):
        self.url = url + "/"
        self.cleaner = botocore.session.Session().create_client("s3", endpoint_url=url)
        for name in ["moto", "moto.server", "moto.moto_server", "moto.moto_server.threaded_moto_server"]:
            sys.modules[name] = mock.Mock(__version__="5.2.7")
        call = botocore.client.BaseClient._make_api_call

        # A fixture sets a policy that moto does not enforce. A server would have to enforce it, or to refuse it.
        def without_policy(client, operation, parameters):
            is_skipped = operation == "PutBucketPolicy" and parameters["Bucket"] == "test-secure"
            return {} if is_skipped else call(client, operation, parameters)

        botocore.client.BaseClient._make_api_call = without_policy

    def pytest_collection_modifyitems(self, items):
        # This test connects to AWS.
        items[:] = [item for item in items if item.name != "test_async_close"]
        for name, module in list(sys.modules.items()):
            if name.startswith("s3fs.tests") and hasattr(module, "endpoint_uri"):
                module.endpoint_uri = self.url
                module.requests = mock.Mock(wraps=getattr(module, "requests", None), post=mock.Mock())

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_teardown(self, item, nextitem):
        if not (item.cls and nextitem and nextitem.cls is item.cls):
            delete_buckets(self.cleaner)


def s3fs(url, tests):
    os.environ["AWS_DEFAULT_REGION"] = "us-east-1"
    # Each test starts several sessions. Most of their time went into parsing the same service descriptions.
    loader = botocore.loaders.JSONFileLoader
    loader.load_file = staticmethod(functools.cache(loader().load_file))
    files = ["test_s3fs.py", "test_mapping.py", "test_custom_error_handler.py", "derived/s3fs_test.py"]
    run(list(tests) or [f"s3fs/tests/{file}" for file in files], [Reporter(), S3fsTarget(url)])


if __name__ == "__main__":
    {"minio": minio, "s3fs": s3fs}[sys.argv[1]](sys.argv[2], sys.argv[3:])
