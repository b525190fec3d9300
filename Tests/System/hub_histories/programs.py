"""Runs real clients, each in a process forked from this one, so that the libraries are imported once.

It takes a job as a line of JSON, and answers with the ID of its process group. A job writes `output`, and then `result`, to its
directory. The result is empty, or the client's error.
"""

import json
import os
import re
import signal
import subprocess
import sys
import traceback
from pathlib import Path
from types import SimpleNamespace as Job

import huggingface_hub as hf
from huggingface_hub import HfFileSystem, constants, hf_hub_download

if sys.argv[1:] == ["datasets"]:
    import datasets as library

# With the usual 10 MiB, a file would need 50 MiB for hf_transfer to be used, and more for a killed client to leave a part.
constants.DOWNLOAD_CHUNK_SIZE = 1 << 20


def download(job: Job) -> None:
    os.link(Path(hf_hub_download(job.repository, job.name, repo_type="dataset", endpoint=job.endpoint, token=job.token or False,
                                 cache_dir="cache")).resolve(), "output")


def opened(job: Job, **options: object):
    return HfFileSystem(endpoint=job.endpoint, token=job.token or False).open(f"datasets/{job.repository}/{job.name}", "rb", **options)


def stream(job: Job) -> None:
    with opened(job, block_size=0) as file, open("output", "wb") as output:
        while data := file.read(200_000):
            output.write(data)


def seek(job: Job) -> None:
    with opened(job, block_size=1 << 16) as file:
        file.seek(job.part[0])
        Path("output").write_bytes(file.read(job.part[1]))


def datasets(job: Job) -> None:
    library.config.HF_ENDPOINT = hf.hf_api.api.endpoint = job.endpoint
    rows = library.load_dataset("text", data_files=f"hf://datasets/{job.repository}/{job.name}", split="train", streaming=True,
                                keep_linebreaks=True, token=job.token or False, cache_dir="cache")
    Path("output").write_text("".join(row["text"] for row in rows))


def command(job: Job, *words: str) -> str:
    token = ["--header", f"Authorization: Bearer {job.token}"] if job.token else []
    result = subprocess.run([*words, *token, f"{job.endpoint}/datasets/{job.repository}/resolve/main/{job.name}"], check=False,
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if result.returncode:
        raise OSError(f"status {result.returncode}: {' '.join(result.stdout.split())[-250:]}")
    return result.stdout


def curl(job: Job) -> None:
    """Repeats a download that breaks, as scripts do."""
    for attempts_left in (2, 1, 0):
        try:
            command(job, "curl", "-fsSL", "--continue-at", "-", "--output", "output")
            return
        except OSError as error:
            if not attempts_left or not re.match("status (18|52|56):", str(error)):
                raise


def curl_range(job: Job) -> None:
    """The output is the status and the Content-Range, and on the next line the body, or for HEAD its length."""
    first, length = job.part
    wanted = {"open": f"{first}-", "suffix": f"-{length}", "beyond": f"{1 << 40}-"}.get(job.form, f"{first}-{first + length - 1}")
    options = {"stale": ["--header", 'If-Range: "other"'], "head": ["--head"]}.get(job.form, [])
    if job.form == "current":
        options = ["--header", "If-Range: " + command(job, "curl", "-fsSLI", "--output", "head", "--write-out", "%header{etag}")]
    head, size = command(job, "curl", "-sSL", "--range", wanted, "--output", "body", *options,
                         "--write-out", "%{http_code} %header{content-range}\n%header{content-length}").split("\n")
    if head[:3] not in ("200", "206", "416"):
        raise OSError(f"status {head}")
    body = size.encode() if job.form == "head" else b"" if head[:3] == "416" else Path("body").read_bytes()
    Path("output").write_bytes(head.encode() + b"\n" + body)


def wget(job: Job) -> None:
    command(job, "wget", "--no-verbose", "--continue", "--tries=4", "--waitretry=0", "--output-document=output")


def aria2(job: Job) -> None:
    """If it were killed while it allocates the file, it would take those zeros for data, with any server."""
    command(job, "aria2c", "--no-conf", "--console-log-level=error", "--continue", "--split=4", "--max-connection-per-server=4",
            "--min-split-size=1M", "--timeout=120", "--auto-save-interval=1", "--file-allocation=none", "--out=output")


def perform(job: Job) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.chdir(job.directory)
    log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    for descriptor in (1, 2):
        os.dup2(log, descriptor)
    result = ""
    try:
        globals()[job.function](job)
    except Exception as error:
        traceback.print_exc()
        result = f"{type(error).__name__}: {' '.join(str(error.__cause__ or error).split())}"[:400]
    Path("result.new").write_text(result)
    os.rename("result.new", "result")


if __name__ == "__main__":
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    for line in sys.stdin:
        if process := os.fork():
            print(process, flush=True)
        else:
            try:
                os.setpgid(0, 0)
                perform(Job(**json.loads(line)))
            finally:
                os._exit(0)
