import harness
import pytest

from . import host


def print_journal():
    print(host.attempt("journalctl", "-n", "40", "-u", "docker", "-u", "containerd", "-u", "chunk*").stdout)


@pytest.fixture(autouse=True)
def services(request):
    if not request.config.option.isolated:
        yield
        return
    with harness.on_failure(request, print_journal):
        host.start()
        yield
