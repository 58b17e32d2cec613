"""Runs `plimsoll fuzz` with its default options against stores on this machine, and writes the table of docs/stores.md.

The servers and `plimsoll` must be in the PATH, and this Python needs the clients of the drivers beside this file.
Only the rows of the stores that are named, or of all installed ones, change.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
PAGE = HERE.parent.parent / "docs" / "stores.md"
PORT = 29100
ADDRESS = f"127.0.0.1:{PORT}"
S3 = f"s3://{ADDRESS}/test"
MOTO = f"moto_server -H 127.0.0.1 -p {PORT}"
MONGOD = f"mongod --bind_ip 127.0.0.1 --port {PORT} --nounixsocket --dbpath {{dir}}"
REDIS = f"redis-server --bind 127.0.0.1 --port {PORT} --dir {{dir}}"
ENVIRONMENT = {
    **{name: value for name, value in os.environ.items() if not name.startswith("AWS_")},
    "AWS_ACCESS_KEY_ID": "dummy",
    "AWS_SECRET_ACCESS_KEY": "dummysecret",
    "AWS_EC2_METADATA_DISABLED": "true",
    "AZURITE_ACCOUNTS": "dummy:ZHVtbXkta2V5",
    "MINIO_ROOT_USER": "dummy",
    "MINIO_ROOT_PASSWORD": "dummysecret",
    "MINIO_UPDATE": "off",
    "MINIO_BROWSER": "off",
    "MINIO_CALLHOME_ENABLE": "off",
}


class Store(NamedTuple):
    target: str
    #: Command that starts the server. Its first word is the program.
    start: str
    #: Command that prints the version, if the server does not tell it.
    version: str = ""


def driver(name: str, *arguments: str) -> str:
    return "exec:" + shlex.join([sys.executable, str(HERE / f"{name}_driver.py"), *arguments])


MOTO_VERSION = shlex.join([sys.executable, "-c", "import moto; print(moto.__version__)"])
STORES = {
    "Azurite": Store(
        driver("azure", "dummy", "ZHVtbXkta2V5"),
        f"azurite-blob --disableTelemetry --silent --skipApiVersionCheck --blobHost 127.0.0.1 --blobPort {PORT} -l {{dir}}",
        "azurite --version",
    ),
    "Consul": Store(
        f"consul://{ADDRESS}",
        f"consul agent -server -bootstrap -bind 127.0.0.1 -data-dir {{dir}} -http-port {PORT} -dns-port -1"
        f" -server-port {PORT + 1} -serf-lan-port {PORT + 2} -serf-wan-port -1"
        " -hcl 'disable_update_check=true performance{raft_multiplier=1}'",
    ),
    "etcd": Store(
        f"etcd://{ADDRESS}",
        f"etcd --data-dir {{dir}} --listen-client-urls http://{ADDRESS} --advertise-client-urls http://{ADDRESS}"
        f" --listen-peer-urls http://127.0.0.1:{PORT + 1}",
    ),
    "memcached": Store(f"memcached://{ADDRESS}", f"memcached -u nobody -l 127.0.0.1 -p {PORT} -U 0"),
    "MinIO": Store(S3, f"minio server --address {ADDRESS} {{dir}}", "minio --version"),
    "MongoDB": Store(driver("mongodb"), MONGOD),
    "MongoDB, `journal=true`": Store(driver("mongodb", "journal=true"), MONGOD),
    "moto, DynamoDB": Store(driver("dynamodb"), MOTO, MOTO_VERSION),
    "moto, S3": Store(S3, MOTO, MOTO_VERSION),
    "NATS": Store(f"nats://{ADDRESS}", f"nats-server -a 127.0.0.1 -p {PORT} --jetstream --store_dir {{dir}}"),
    "Plimsoll, one node": Store("deployments", "plimsoll node --config c/n1/plimsoll.yaml", "plimsoll --version"),
    "PostgreSQL": Store(
        f"postgres://test@{ADDRESS}/postgres",
        f"initdb -N -U test {{dir}}; postgres -D {{dir}} -h 127.0.0.1 -p {PORT} -k ''",
    ),
    "rclone, WebDAV": Store(
        f"http://{ADDRESS}", f"rclone serve webdav --config /dev/null --addr {ADDRESS} {{dir}}", "rclone version"
    ),
    "Redis": Store(f"redis://{ADDRESS}", REDIS),
    "Redis, `appendfsync always`": Store(f"redis://{ADDRESS}", f"{REDIS} --appendonly yes --appendfsync always"),
    "SeaweedFS": Store(
        S3,
        "weed server -dir={dir} -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none"
        f" -master.volumeSizeLimitMB=64 -volume.max=30 -filer -s3 -s3.port={PORT} -s3.port.iceberg=0",
    ),
}


def run(command: list[str], folder: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, check=False)


def fuzz(store: Store) -> dict[str, Any]:
    """Returns the report of one run, with the number of the server's version in `server`."""
    command = ["plimsoll", "fuzz", "--json", store.target, "--start", store.start]
    with tempfile.TemporaryDirectory() as folder:
        if store.target.startswith("exec:"):
            command += ["--endpoint", ADDRESS]
        elif ":" not in store.target:
            run(["plimsoll", "init", "c", "--nodes", "1", "--base-port", str(PORT)], folder).check_returncode()
            command += ["--cluster", f"127.0.0.1:{PORT + 1}", "--secret-file", "c/secret"]
        ended = run(command, folder)
        if not ended.stdout:
            sys.exit(ended.stderr)
        report: dict[str, Any] = json.loads(ended.stdout)
        text = run(shlex.split(store.version), folder).stdout if store.version else report["server"]
    version = re.search(r"\d+(\.\d+)+|\d{4}-\d\d-\d\d", text or "")
    return {**report, "server": version.group() if version else "?"}


def cell(verdicts: Counter[str]) -> str:
    if violations := verdicts["violated"]:
        return "**violated**" + (f" in {violations} of {verdicts.total()}" if violations < verdicts.total() else "")
    return "holds" if verdicts["holds"] else "-"


def write_row(name: str, reports: list[dict[str, Any]]) -> None:
    promises = list(reports[0]["promises"])
    cells = [cell(Counter(report["promises"][promise]["verdict"] for report in reports)) for promise in promises]
    before, _, rest = PAGE.read_text().partition("| store | version |")
    table, _, after = rest.partition("\n\n")
    start = f"| {name} | {reports[0]['server']} |"
    rows = [row for row in table.splitlines()[2:] if not row.startswith(start)]
    rows.append(f"{start} {len(reports)} | {' | '.join(cells)} |")
    head = [f"| store | version | runs | {' | '.join(promises)} |", "|---" * (len(promises) + 3) + "|"]
    PAGE.write_text(before + "\n".join(head + sorted(rows, key=str.lower)) + "\n\n" + after)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="STORE", help=f"some of: {'; '.join(STORES)}")
    parser.add_argument("--runs", type=int, default=1)
    arguments = parser.parse_args()
    for name in arguments.names or [name for name, store in STORES.items() if shutil.which(store.start.split()[0])]:
        reports = []
        for _ in range(arguments.runs):
            reports.append(report := fuzz(STORES[name]))
            print(f"{name}: {report['verdict']} in {report['seconds']:.0f} s", flush=True)
            for promise in [failure["promise"] for failure in report["failures"]] + report["not_tested"]:
                print(f"  {promise}: {report['promises'][promise]['verdict']}: {report['promises'][promise]['evidence']}")
        write_row(name, reports)


if __name__ == "__main__":
    main()
