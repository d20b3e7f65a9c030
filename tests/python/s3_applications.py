"""Applications that use the bucket `apps`. Each repeats a round of work, and exits after the first error.

Usage: python s3_applications.py NAME URL DIRECTORY
The environment has the access key, and SSL_CERT_FILE.
"""

import itertools
import json
import os
import pathlib
import shutil
import subprocess
import sys

NAME, URL, DIRECTORY = sys.argv[1:]
PREFIX = f"apps/{os.path.basename(DIRECTORY)}"
FORM_SCRIPT = pathlib.Path(__file__).resolve().parents[1] / "node/console/submit_form.js"
AUTHORITY = os.environ["SSL_CERT_FILE"]
# The test kills this script. The input of the watchdog then ends, and it kills the programs that we have started.
os.setpgid(0, 0)
WATCHDOG = subprocess.Popen(["sh", "-c", "read line; kill -KILL 0"], stdin=subprocess.PIPE)
os.makedirs(DIRECTORY)
os.chdir(DIRECTORY)
os.environ |= {
    "HOME": DIRECTORY,
    "AWS_REGION": "us-east-1",
    "AWS_DEFAULT_REGION": "us-east-1",
    "AWS_ENDPOINT_URL": URL,
    "AWS_EC2_METADATA_DISABLED": "true",
}


def run(line):
    subprocess.run(line.split(), check=True, stdin=subprocess.DEVNULL)


def change_files(number):
    """The large file needs a multipart upload. One file of the last round is deleted."""
    shutil.rmtree("files", ignore_errors=True)
    files = {"large": 9 << 20, "medium": 200 << 10, "empty": 0, f"round-{number}": 1, "a dir/é +&%.txt": 10 + number}
    for name, size in files.items():
        path = pathlib.Path("files", name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(size))


def aws(number):
    os.environ["AWS_CA_BUNDLE"] = AUTHORITY
    change_files(number)
    shutil.rmtree("copy", ignore_errors=True)
    run(f"aws s3 sync --quiet --delete files s3://{PREFIX}")
    run(f"aws s3 sync --quiet s3://{PREFIX} copy")
    run("diff -r files copy")


def rclone(number):
    os.environ.pop("AWS_CA_BUNDLE", None)
    change_files(number)
    options = f"--s3-provider Other --s3-env-auth --s3-endpoint {URL} --s3-upload-cutoff 5M --quiet"
    run(f"rclone sync files :s3:{PREFIX} {options}")
    run(f"rclone check files :s3:{PREFIX} {options}")
    run(f"rclone check --download files :s3:{PREFIX} {options}")


def restic(number):
    os.environ |= {"RESTIC_REPOSITORY": f"s3:{URL}/{PREFIX}", "RESTIC_PASSWORD": "password"}
    if number == 0:
        run("restic init --quiet")
    change_files(number)
    run("restic backup --quiet files")
    run("restic check --quiet --read-data")


def parquet(number):
    import duckdb
    import duckdb_extension_httpfs
    import pyarrow.fs
    import pyarrow.parquet

    scheme, host = URL.split("://")
    rows = 100_000 + number
    files = pyarrow.fs.S3FileSystem(endpoint_override=host, scheme=scheme, tls_ca_file_path=AUTHORITY)
    table = pyarrow.table({"id": range(rows)})
    pyarrow.parquet.write_table(table, f"{PREFIX}/in/a.parquet", filesystem=files, row_group_size=20_000)
    extension = next(pathlib.Path(duckdb_extension_httpfs.__path__[0]).rglob("*.duckdb_extension"))
    with duckdb.connect() as database:
        database.sql(f"LOAD '{extension}'; SET ca_cert_file = '{AUTHORITY}'; SET threads = 1")
        key = f"KEY_ID '{os.environ['AWS_ACCESS_KEY_ID']}', SECRET '{os.environ['AWS_SECRET_ACCESS_KEY']}'"
        database.sql(f"CREATE SECRET (TYPE s3, {key}, ENDPOINT '{host}', URL_STYLE path, USE_SSL {scheme == 'https'})")
        database.sql(f"COPY (FROM 's3://{PREFIX}/in/*.parquet' WHERE id % 2 = 0) TO 's3://{PREFIX}/even.parquet'")
    found = pyarrow.parquet.read_table(f"{PREFIX}/even.parquet", filesystem=files)
    assert found["id"].to_pylist() == list(range(0, rows, 2))


def chromium(number):
    """The browser uploads through a presigned form. It must refuse the server until it trusts the CA."""
    import botocore.config
    import botocore.session

    config = botocore.config.Config(signature_version="s3v4")
    client = botocore.session.Session().create_client("s3", verify=AUTHORITY, config=config)
    bucket, folder = PREFIX.split("/")
    status = {"success_action_status": "201"}
    form = client.generate_presigned_post(bucket, folder + "/${filename}", Fields=status, Conditions=[status])
    change_files(number)

    def submit():
        return subprocess.check_output(["node", FORM_SCRIPT, json.dumps(form), "files/large"], text=True).strip()

    if number == 0:
        outcome = submit()
        assert outcome == "net::ERR_CERT_AUTHORITY_INVALID", outcome
        # Chromium reads the user's CAs from this database in the home directory.
        os.makedirs(".pki/nssdb")
        run("certutil -d sql:.pki/nssdb -N --empty-password")
        run(f"certutil -d sql:.pki/nssdb -A -n test -t C,, -i {AUTHORITY}")
    outcome = submit()
    assert outcome == "201", outcome
    stored = client.get_object(Bucket=bucket, Key=f"{folder}/large")["Body"].read()
    assert stored == pathlib.Path("files/large").read_bytes()


CONFIGURATION = """
terraform {
  backend "s3" {
    bucket                      = "apps"
    key                         = "%s/state"
    use_lockfile                = true
    encrypt                     = true
    use_path_style              = true
    skip_credentials_validation = true
    skip_requesting_account_id  = true
  }
}
variable "number" {}
resource "terraform_data" "step" {
  triggers_replace = var.number
  provisioner "local-exec" { command = "echo has the lock; cat ../release" }
}
"""


def tofu(number):
    """The first run keeps the lock until the second one has failed to get it."""
    os.environ["AWS_CA_BUNDLE"] = AUTHORITY
    if number == 0:
        os.mkfifo("release")
        for directory in ["first", "second"]:
            os.mkdir(directory)
            pathlib.Path(directory, "main.tf").write_text(CONFIGURATION % PREFIX.removeprefix("apps/"))
            run(f"tofu -chdir={directory} init -input=false")
    apply = f"apply -auto-approve -no-color -var number={number}".split()
    first = subprocess.Popen(["tofu", "-chdir=first", *apply], stdout=subprocess.PIPE, text=True)
    assert any(line.endswith(": has the lock\n") for line in first.stdout)
    second = subprocess.run(["tofu", "-chdir=second", *apply], capture_output=True, text=True)
    assert "Error acquiring the state lock" in second.stderr and "412" in second.stderr, second
    pathlib.Path("release").write_text("")
    first.communicate()
    assert first.returncode == 0
    run(f"tofu -chdir=second plan -detailed-exitcode -no-color -var number={number}")


for round_number in itertools.count():
    globals()[NAME](round_number)
    print(f"{NAME} has finished a round", flush=True)
