"""Runs pytest in the current directory, and reports in the format of tests/harness/conformance/runner.rs."""

import os
import sys

import pytest


class Reporter:
    def __init__(self, skipped=()):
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


def run(arguments, plugins):
    """Exits with 0 if pytest has run all tests, even if some have failed."""
    sys.path.insert(0, os.getcwd())
    quiet = ["-o", "addopts=", "-p", "no:cacheprovider", "--tb=line", "--no-header", "--no-summary", "-qq"]
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    status = pytest.main(quiet + arguments, plugins=plugins)
    sys.exit(0 if status == pytest.ExitCode.TESTS_FAILED else status)
