"""Writes keys with the Cluster client of redis-py, and reads each of them later. Any error ends the program.

Usage: redis_cluster.py PORT,PORT,... EVENT_FILE

The events are `acknowledged N` after a write, `done N` after its read, and `routed PORT` for the node of its key.
"""

import itertools
import sys
import time

from redis.backoff import ConstantBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry

ports, event_file = sys.argv[1:]
nodes = [ClusterNode("127.0.0.1", int(port)) for port in ports.split(",")]
client = RedisCluster(startup_nodes=nodes, retry=Retry(ConstantBackoff(0.2), 100), socket_timeout=30)

with open(event_file, "a", buffering=1) as events:
    for number in itertools.count():
        key = f"python:{number}"
        client.mset({key: number, f"{{{key}}}:twin": number})
        events.write(f"acknowledged {number}\nrouted {client.get_node_from_key(key).port}\n")
        if number > 0:
            assert int(client.get(f"python:{number - 1}")) == number - 1
            events.write(f"done {number - 1}\n")
        time.sleep(0.01)
