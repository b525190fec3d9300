"""The beginning and the end of the programs in this folder."""

import contextlib
import glob
import os
import shutil
import signal
import subprocess
import sys
import threading

import rig

HERE = os.path.dirname(os.path.abspath(__file__))


def compile_tool(source, *options):
    """A program or library in C, by the name of its source."""
    os.makedirs(rig.BIN, exist_ok=True)
    name = os.path.basename(source).removesuffix(".c")
    target = f"{rig.BIN}/{name}" + (".so" if "-shared" in options else "")
    rig.run("cc", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread", "-o", target, source, *options)


def clean():
    rig.Process.stop_all()
    for point in rig.mounts_beneath(rig.WORK):
        subprocess.run(["umount", "-l", point], check=False)
    shutil.rmtree(rig.WORK, ignore_errors=True)


@contextlib.contextmanager
def stage(name, hint, logs=()):
    """A work folder of its own, beside the results of others; what is to be closed at the end; and an event that an interrupt sets:
    then a program ends with what it has. A second interrupt ends it at once. `logs`: patterns of what is kept when something failed."""
    if os.geteuid() != 0:
        sys.exit(f"{sys.argv[0]}: needs root: it mounts and marks")
    rig.WORK = f"{rig.TOP}/Benchmarks/.work/{name}"
    rig.BIN = f"{rig.WORK}/bin"
    interrupted = threading.Event()

    def interrupt(*_):
        if interrupted.is_set():
            sys.exit(130)
        interrupted.set()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, interrupt)
    clean()
    os.makedirs(rig.BIN)
    with contextlib.ExitStack() as ending:
        ending.callback(clean)
        try:
            yield interrupted, ending
        except rig.Failed as failure:
            kept = keep_logs(name, logs)
            sys.exit(f"{name}: {failure}; {hint}; logs are in {kept}")


def keep_logs(name, patterns):
    """Copies logs out of folders that are removed at the end; the last lines of text logs are shown."""
    kept = f"{rig.TOP}/Benchmarks/.work/{name}-failed"
    shutil.rmtree(kept, ignore_errors=True)
    os.makedirs(kept)
    for log in sorted(path for pattern in [*logs_of_work(), *patterns] for path in glob.glob(pattern)):
        shutil.copy(log, f"{kept}/{'-'.join(log.split('/')[-2:])}")
        if log.endswith(".log") and os.path.getsize(log):
            with open(log, encoding="utf-8", errors="replace") as file:
                rig.say(f"--- the end of {log}\n" + "".join(line[:400] + "\n" for line in file.read().splitlines()[-6:]))
    return kept


def logs_of_work():
    return f"{rig.WORK}/*.log", f"{rig.WORK}/node-*/*.log"
