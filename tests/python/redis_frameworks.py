"""Submits and runs jobs with one framework, until the process is killed.

Usage: python redis_frameworks.py FRAMEWORK PORT|URL EVENT_FILE

The event file gets the line `acknowledged N` when the server has accepted job N, and `done N` when the job has run.
No call is retried here, so a failover must be invisible to the frameworks.
"""

import itertools
import os
import queue
import sys
import threading
import time
import traceback

# Jobs are submitted faster than they run, so this many jobs are always stored in the server.
BACKLOG = 10
JOB_SECONDS = 0.1

framework, server, event_file = sys.argv[1:]
plain_url = f"redis://127.0.0.1:{server}/0" if server.isdigit() else server
# By default, redis-py waits 5 seconds for a reply. On a busy machine, an election can take longer.
url = f"{plain_url}{'&' if '?' in plain_url else '?'}socket_timeout=60"
events = open(event_file, "ab", buffering=0)
free_slots = threading.Semaphore(BACKLOG)


def work(number):
    time.sleep(JOB_SECONDS)
    events.write(f"done {number}\n".encode())
    free_slots.release()


def start_producer(submit):
    def produce():
        for number in itertools.count():
            free_slots.acquire()
            submit(number)
            events.write(f"acknowledged {number}\n".encode())

    threading.Thread(target=produce, daemon=True).start()


def run_celery():
    from celery import Celery

    # Celery replaces the default timeout of redis-py.
    app = Celery(broker=plain_url, backend=plain_url)
    task = app.task(name="work", acks_late=True)(work)
    worker = app.Worker(pool="solo", without_mingle=True, quiet=True)
    start_producer(task.delay)
    worker.start()


def run_rq():
    from redis import Redis
    from rq import Queue, SimpleWorker

    jobs = Queue(connection=Redis.from_url(url))
    start_producer(lambda number: jobs.enqueue("__main__.work", number))
    SimpleWorker([jobs], connection=Redis.from_url(url)).work(logging_level="WARNING")


def run_django():
    from django.conf import settings
    from django.core.cache import cache

    settings.configure(CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}})
    stored = queue.SimpleQueue()

    def store(number):
        cache.set_many({f"job:{number}": {"number": number}})
        assert cache.incr("jobs") == number + 1, "an increment was lost or repeated"
        stored.put(f"job:{number}")

    # By default, an entry expires after five minutes.
    cache.set("jobs", 0, timeout=None)
    start_producer(store)
    for key in iter(stored.get, None):
        work(cache.get_many([key])[key]["number"])
        assert cache.delete(key)


def run_dramatiq():
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=url)
    actor = dramatiq.actor(work, broker=broker)
    dramatiq.Worker(broker, worker_threads=1).start()
    start_producer(actor.send)
    threading.Event().wait()


def run_huey():
    from huey import RedisHuey

    huey = RedisHuey(url=url)
    start_producer(huey.task()(work))
    huey.create_consumer(periodic=False).run()


def exit_on_error(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


threading.excepthook = exit_on_error
{"celery": run_celery, "rq": run_rq, "django": run_django, "dramatiq": run_dramatiq, "huey": run_huey}[framework]()
