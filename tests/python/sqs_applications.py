"""Applications that send jobs to a queue and process them. tests/suites/sqs/clients.rs describes their output.

Usage: python sqs_applications.py json|query|celery|celery-default URL STOP_FILE
The format of botocore depends on its version.
"""

import itertools
import os
import sys
import threading
import time
from urllib.parse import quote, urlparse

import botocore.config
import botocore.session

NAME, URL, STOP_FILE = sys.argv[1:]
VISIBILITY_SECONDS = 5
SEND_PAUSE_SECONDS = 0.05
TEXT = "<&> \r\n é 😀"
ATTRIBUTES = {
    "text": {"DataType": "String", "StringValue": TEXT},
    "bytes": {"DataType": "Binary.raw", "BinaryValue": b"\x00\xff"},
}


def report(text):
    # Celery replaces sys.stdout.
    os.write(1, f"{NAME} {text}\n".encode())


def send_jobs(send):
    try:
        for job in itertools.takewhile(lambda _: not os.path.exists(STOP_FILE), itertools.count()):
            send(job)
            report(f"sent {job}")
            time.sleep(SEND_PAUSE_SECONDS)
        report("has stopped sending")
    except Exception as error:
        report(f"cannot send: {error!r}")
        os._exit(1)


def run_botocore():
    # The first retries of the default mode come too soon for an election.
    config = botocore.config.Config(retries={"max_attempts": 10})
    if NAME == "json":
        import boto3

        client = boto3.client("sqs", "us-east-1", endpoint_url=URL, config=config)
    else:
        client = botocore.session.Session().create_client("sqs", "us-east-1", endpoint_url=URL, config=config)
    assert client.meta.service_model.protocol == NAME
    attributes = {"VisibilityTimeout": str(VISIBILITY_SECONDS)}
    queue = {"QueueUrl": client.create_queue(QueueName=NAME, Attributes=attributes, tags={"a": TEXT})["QueueUrl"]}
    assert client.list_queue_tags(**queue)["Tags"] == {"a": TEXT}
    assert client.list_queues(QueueNamePrefix=NAME)["QueueUrls"] == [queue["QueueUrl"]]
    try:
        client.get_queue_url(QueueName="missing")
        raise AssertionError("no error")
    except client.exceptions.QueueDoesNotExist as error:
        assert error.response["Error"]["Code"] == "AWS.SimpleQueueService.NonExistentQueue"

    def send(job):
        good = {"Id": "good", "MessageBody": f"{job} {TEXT}", "MessageAttributes": ATTRIBUTES}
        result = client.send_message_batch(**queue, Entries=[good, {"Id": "bad", "MessageBody": "\x01"}])
        assert [[entry["Id"] for entry in result[kind]] for kind in ("Successful", "Failed")] == [["good"], ["bad"]]

    threading.Thread(target=send_jobs, args=[send]).start()
    while True:
        result = client.receive_message(**queue, WaitTimeSeconds=20, MaxNumberOfMessages=10, MessageAttributeNames=["All"])
        for message in result.get("Messages", []):
            job, text = message["Body"].split(" ", 1)
            assert (text, message["MessageAttributes"]) == (TEXT, ATTRIBUTES), message
            report(f"finished {job}")
            client.delete_message(**queue, ReceiptHandle=message["ReceiptHandle"])


def run_celery():
    from celery import Celery
    from celery.signals import worker_ready

    secret = quote(os.environ["AWS_SECRET_ACCESS_KEY"], safe="")
    app = Celery(broker=f"sqs://{os.environ['AWS_ACCESS_KEY_ID']}:{secret}@{urlparse(URL).netloc}")
    options = {"is_secure": URL.startswith("https:"), "region": "us-east-1", "visibility_timeout": VISIBILITY_SECONDS}
    app.conf.update(task_acks_late=True, broker_transport_options=options)

    @app.task(name="job")
    def job(number):
        report(f"finished {number}")

    @worker_ready.connect(weak=False)
    def start_sending(**_):
        threading.Thread(target=send_jobs, args=[job.delay]).start()

    common = {"concurrency": 4, "loglevel": "warning", "quiet": True}
    if NAME == "celery-default":
        worker = app.Worker(**common)
        assert worker.use_eventloop and worker.pool_cls.__module__ == "celery.concurrency.prefork"
    else:
        # Celery's event loop crashes after a failed poll (docs/sqs.md). The blocking loop repeats the poll.
        worker = app.Worker(**common, pool_cls="threads", prefetch_multiplier=25, use_eventloop=False)
    worker.start()


try:
    run_celery() if NAME.startswith("celery") else run_botocore()
except Exception as error:
    report(f"has failed: {error!r}")
    os._exit(1)
