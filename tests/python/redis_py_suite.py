"""Runs the tests of redis-py against a server, and reports in the format of tests/redis/conformance/runner.rs.

Usage, in the source tree of redis-py: python redis_py_suite.py PORT SKIP_FILE
"""

import os
import sys
from pathlib import Path

import pytest

FILES = ["commands", "encoding", "function", "hash", "lock", "monitor", "pipeline", "pubsub", "scripting"]
# These tests need Redis modules, or further servers.
EXCLUDED_MARKS = ["redismod", "onlycluster", "ssl", "replica", "cp_integration", "multidb_integration"]


class Reporter:
    def __init__(self, skipped):
        self.skipped = skipped
        # pytest redirects the standard output while it runs a test.
        self.output = os.fdopen(os.dup(sys.stdout.fileno()), "w", buffering=1)

    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if item.nodeid not in self.skipped]

    def pytest_runtest_logstart(self, nodeid):
        print(f"started\t{nodeid}\t", file=self.output)

    def pytest_runtest_logreport(self, report):
        if report.when == "call" or (report.when == "setup" and not report.passed):
            detail = " ".join(report.longreprtext.split())[-400:]
            print(f"{report.outcome}\t{report.nodeid}\t{detail}", file=self.output)


def main(port, skip_file):
    sys.path.insert(0, os.getcwd())
    arguments = ["-o", "addopts=", "-p", "no:cacheprovider", "--tb=line", "--no-header", "--no-summary", "-qq"]
    arguments += ["--timeout=30", f"--redis-url=redis://127.0.0.1:{port}/0"]
    arguments += ["-m", " and ".join(f"not {mark}" for mark in EXCLUDED_MARKS)]
    arguments += [f"tests/test_{name}.py" for name in FILES]
    reporter = Reporter(set(Path(skip_file).read_text().splitlines()))
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    status = pytest.main(arguments, plugins=[reporter])
    sys.exit(0 if status == pytest.ExitCode.TESTS_FAILED else status)


if __name__ == "__main__":
    main(*sys.argv[1:])
