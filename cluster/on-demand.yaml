# The opt-out for tests that count bytes: a node downloads only what its readers need.
#
#   CHUNKD_SETTINGS=cluster/on-demand.yaml cluster/up 3
hydrate.enabled: false
readAhead.adaptive: false
