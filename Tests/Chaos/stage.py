"""The beginning and the end of the programs in this folder."""

import contextlib
import glob
import os
import shutil
import signal
import sys
import threading

import rig

KEPT = f"{rig.TOP}/.build/chaos-failed/{os.getpid()}"


class Terminated(Exception):
    """SIGTERM, which may have ended the registry and containerd too."""


def compile_tool(source, *options):
    """A program or library in C, by the name of its source."""
    os.makedirs(rig.BIN, exist_ok=True)
    name = os.path.basename(source).removesuffix(".c")
    target = f"{rig.BIN}/{name}" + (".so" if "-shared" in options else "")
    rig.run("cc", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread", "-o", target, source, *options)


@contextlib.contextmanager
def stage(name, hint):
    """A work folder of its own; what is to be closed at the end; and an event that an interrupt sets:
    then a program ends with what it has. A second interrupt ends it at once."""
    if os.geteuid() != 0:
        rig.skip("needs root")
    os.umask(0o022)
    # No token or endpoint of the caller reaches chunkd or chunkctl.
    for variable in [name for name in os.environ if name.startswith(("HF_", "HUGGING_FACE_"))]:
        del os.environ[variable]
    os.environ["HF_HOME"] = f"{rig.WORK}/hf"
    interrupted = threading.Event()

    def interrupt(*_):
        if interrupted.is_set():
            sys.exit(130)
        interrupted.set()

    def terminate(*_):
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        raise Terminated("terminated")
    signal.signal(signal.SIGINT, interrupt)
    signal.signal(signal.SIGTERM, terminate)
    try:
        with rig.workspace(), contextlib.ExitStack() as ending, logs_kept([f"{rig.WORK}/*.log", f"{rig.WORK}/node-*/*.log"]):
            yield interrupted, ending
    except (rig.Failed, Terminated) as failure:
        sys.exit(f"{name}: {failure}; {hint}; logs are in {KEPT}")


@contextlib.contextmanager
def logs_kept(patterns):
    try:
        yield
    except Exception:
        keep_logs(patterns)
        raise


def keep_logs(patterns):
    """Copies logs out of folders that are removed at the end; the last lines of text logs are shown."""
    os.makedirs(KEPT, exist_ok=True)
    for log in sorted(path for pattern in patterns for path in glob.glob(pattern)):
        shutil.copy(log, f"{KEPT}/{'-'.join(log.split('/')[-3:])}")
        if log.endswith(".log") and os.path.getsize(log):
            with open(log, encoding="utf-8", errors="replace") as file:
                rig.say(f"--- the end of {log}\n" + "".join(line[:400] + "\n" for line in file.read().splitlines()[-4:]))
