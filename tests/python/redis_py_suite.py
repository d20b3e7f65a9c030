"""Runs the tests of redis-py against a server, and reports in the format of tests/harness/conformance/runner.rs.

Usage, in the source tree of redis-py: python redis_py_suite.py PORT SKIP_FILE
"""

import sys
from pathlib import Path

from pytest_reporter import Reporter, run

FILES = ["commands", "encoding", "function", "hash", "lock", "monitor", "pipeline", "pubsub", "scripting"]
# These tests need Redis modules, or further servers.
EXCLUDED_MARKS = ["redismod", "onlycluster", "ssl", "replica", "cp_integration", "multidb_integration"]


def main(port, skip_file):
    arguments = ["--timeout=30", f"--redis-url=redis://127.0.0.1:{port}/0"]
    arguments += ["-m", " and ".join(f"not {mark}" for mark in EXCLUDED_MARKS)]
    arguments += [f"tests/test_{name}.py" for name in FILES]
    run(arguments, [Reporter(set(Path(skip_file).read_text().splitlines()))])


if __name__ == "__main__":
    main(*sys.argv[1:])
