# shellcheck shell=bash
# What `prepare` and `measure` share.
# shellcheck source=cluster/kubernetes/scenarios/new-nodes.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../cluster/kubernetes/scenarios/new-nodes.sh"

name=registry.test/python
# start_program POD NODE
start_program() { pod "$1" "$2" $name '' 'command: [sh, -c, "python3 /app/app.py && exec sleep infinity"]'; }
has_output() { kubectl logs "$1" | grep -qx ready; }
