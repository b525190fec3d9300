"""The jobs of `make check`, `make test`, `make test-long` and `make soak`."""

from job_queue import Job, Needs

ROOT, FANOTIFY = Needs.ROOT, Needs.FANOTIFY
PROGRAMS = '"$CHUNKD_PROGRAMS"'
PYTEST = "scripts/pytest Tests/System"
HISTORIES = f"{PYTEST}/histories/test_histories.py --containerd"
# A faster machine must not get further, and find something new.
FIRST_HISTORIES = "--histories 30 --seconds 120 --keep-going"
LAST_RELEASE = "1232156c"
LAST_PROGRAMS = Job("build-last-release", 900, f"Tests/Chaos/previous {LAST_RELEASE}", downloads=True)
CONTAINERDS = ("1.7", "2.1")
MODES = (("", ""), ("-mirror-only", " --mirror-only"))
OLDER_ENGINES = ("fuse", "loop", "tree")

SYSTEM = "^(KernelTests|EndToEndTests)[.]"
# These limit elapsed time to less than two seconds, measure the page cache, or change a setting of the kernel.
EXCLUSIVE = (
    "^KernelTests[.](ClockTests|DeadlineTests|GateOutageTests/aReaderOutlasts|PageCacheTests|QueueTests|OverloadTests/aCrowd"
    "|TreeTests/aTreeOfVeryMany)"
)
# These run a cluster in one process, and count on its peers. A peer that gets no CPU for 3 s is rightly given up.
LIVE_PEERS = "[.](FilePullTests/coldNodes|(PullTests|MirrorPeerTests)/together|LateAnnouncementTests/(filesThat|aNodeThat))"
# Many tests of these modules run whole nodes in one process, and mostly wait.
AGENT = "^(Access|Agent|Cluster|Downloads|Images|ImageState|LayerPulls|LazyIndex|Mirror|Prefetching)Tests[.]"
# These repeat one procedure for each hosted registry, or for each form of a layer.
VARIANTS = "^EndToEndTests[.]EndToEnd/(HostedRegistries|LayerCosts)/"
# These run in the long tier. Each comment names what checks the same behavior in `make test`.
SLOW_END_TO_END = (
    "ClusterDiagnosis/faults",  # PeerDiagnosisTests; peers; doctor in kubernetes
    "ClusterScenarios/rotation",  # anAuthorityChangesWithoutAnOutage; test_late_certificate
    "ClusterScenarios/(partition|loss|massRestart|rottenParts)",  # chaos; restarted and lyingPeer
    "ClusterScenarios/(refusals|restartWithoutValidCertificate)",  # PeerNetworkTests; peers
    "ClusterScenarios/trickle",  # aPeerThatTrickledComesAfterTheRegistry…
    "ClusterOfNodes/traces",  # anAnswerHasASpanOfItsOwnInTheAskersTrace…
    "(ClusterIndexes|Containers/FullPulls)/together",  # first-round; kubernetes
    "Containers/(containerdRestarts|ChunkdImages/otherRestarts)",  # restarts
    "Containers/ChunkdImages/(withoutChunkd|aNodeComesBack)",  # agent-outages; powerCut
    "Containers/oci",  # layers; histories
    "Containers/FullPulls/bothForms",  # privateForms
    "Containers/FullPulls/slowly",  # SnapshotterTests
    "Containers/IndexedImages/sharedLayers",  # layers
    "DiskSpace/(slowDisk|early)",  # aSlowDiskKeepsThreeQuarters…; evictionBeginsFivePointsAbove…
    "ImagePath/cacheFileSystem",  # PowerCutTests
    "IndexLookups/signers",  # IndexSignersTests; trustedSignersComeFirst…
    "Interoperation/(skopeo|reproducible)",  # skopeoCarriesAnImageAway…; theSameTreeGivesTheSameDigests
    "Kills/(agentKilledFetching|clockStepped|thousandReaders)",  # agentKilled; chaos; OverloadTests
    "LearnedTraces/laterNode",  # LearnedTraceTests
    "MetadataAmongPeers/manifestOnly",  # mostNodesGetMetadataFromPeers; fleet
    "Mirrors/(together|lost)",  # MirrorPeerTests; offload
    "OCIImages/built",  # builtBeside
    "OCIImages/indexer",  # ClusterIndexes/alone; fleet
    "RegistryTrouble/(deadNameServer|changingPasswords)",  # oneInTrouble; RegistryClientTests
    "Releases/storedEarlier",  # stored
)
SLOW = f"^EndToEndTests[.]EndToEnd/({'|'.join(SLOW_END_TO_END)})[(]"
# The same for directories of Tests/System. No name may be a prefix of another test's, which pytest would deselect too.
SLOW_SCENARIOS = {
    "docker": ["test_clients.py::test_as_without_chunkd"],  # test_daily_use
    "fleet": ["test_deltas.py::test_deltas_in_a_rollout"],  # test_deltas
    "models": [
        "test_commands.py::test_many_files",  # aThousandFilesMountAndSurviveTheirWorker
        "test_artifacts.py::test_ollama",  # FileListTests; test_docker_model
        "test_lazy.py::test_lazy_hydration",  # chaos
    ],
}
# `make test` runs these, and the long tier the rest of the file.
FAST_PEERS = "Tests/System/test_peers.py::test_{late_certificate,forgotten_connections}"
# containerd 2.1 ignores the test's progress timeout, so both sides wait for 90 s. `make test` has test_silent_index.
SLOW_PULL = "Tests/System/test_pulls.py::test_silent_registry"
# It checks the engine that `auto` chooses. With another one it would be skipped, which fails in CI.
AUTO_ENGINE = "Tests/System/layers/test_plain_host.py::test_killed_gate_gives_no_zeros"
# InterleavingTests; InterruptionTests and survives_kills_and_boots; takes_over; aPostponedRestartFollowsLater.
SLOW_INSTALLER = "follows_overrides outlasts_signal stays_registered labels_namespace outlasts_chunksnap takes_over_earlier stands_by"
SLOW_INSTALLER += " removes_by_hand keeps_slow_container runs_verifiers"
# These test how the agent talks to registries and peers, so one engine is enough. Chaos covers those faults with every engine.
ANY_ENGINE = (
    "^EndToEndTests[.]EndToEnd/(Cluster(Diagnosis|Indexes|Scenarios|View)|Compression|HostedRegistries|HostileMembers|IndexLookups"
    "|MetadataAmongPeers|Mirrors|RegistryTrouble)/"
)
# What `make test` repeats with another engine.
ENGINE_SAMPLE = (
    "^KernelTests[.](WeekTests|ModelTests/(filesAre|anAttested|aCompleteModel))"
    "|^EndToEndTests[.]EndToEnd/(ImagePath/(lazy|overlay|execute)|Containers/IndexedImages/lazily)"
)


def swift(name: str, seconds: int, select: str, skip: str = "", shards: int = 1, needs: Needs = Needs.NOTHING, engine: str = "",
          alone: bool = False, waits: bool = False) -> list[Job]:  # fmt: skip
    """Swift tests. `seconds` is the time of each shard."""
    command = f"scripts/run-tests --filter '{select}'" + (f" --skip '{skip}'" if skip else "")
    if engine:
        command = f"CHUNKD_ENGINE={engine} {command}"
    if shards == 1:
        return [Job(name, seconds, command, needs, alone=alone, waits=waits)]
    return [Job(f"{name}-{index}", seconds, f"{command} --shard {index}/{shards}", needs, waits=waits) for index in range(1, shards + 1)]


def slow_scenarios(directory: str, option: str = "") -> str:
    return " ".join(f"{option}Tests/System/{directory}/{test}" for test in SLOW_SCENARIOS[directory])


def without_slow(directory: str) -> str:
    return f"{PYTEST}/{directory} {slow_scenarios(directory, '--deselect=')}"


def whole_engine(engine: str) -> list[Job]:
    return [
        *swift(f"engine-{engine}", 1400, SYSTEM, f"{EXCLUSIVE}|{ANY_ENGINE}", needs=FANOTIFY, engine=engine),
        *swift(f"engine-{engine}-exclusive", 90, EXCLUSIVE, needs=FANOTIFY, engine=engine, alone=True),
    ]


def with_last_release(name: str, seconds: int, tests: str) -> Job:
    return Job(name, seconds, f'scripts/pytest {tests} --previous "$({LAST_PROGRAMS.command})"', ROOT, after=(LAST_PROGRAMS,))


def tools(name: str) -> Job:
    """Downloads programs. If this machine cannot get them, the jobs that need them are skipped."""
    command = f"cluster/kubernetes/programs {name} || exit $(($? == 3 ? 77 : $?))"
    return Job(f"get-{name.replace(' ', '-')}", 150, command, downloads=True)


def kubernetes(name: str, seconds: int, *after: Job) -> Job:
    return Job(f"kubernetes-{name}", seconds, f"cluster/kubernetes/test {name}", ROOT, heavy=True, after=after)


def linux(release: str, seconds: int, kills: int) -> Job:
    """Only an exact release boots without the network, so the download records which one it chose."""
    chosen = f".build/kernels/{release}.chosen"
    command = f"mkdir -p .build/kernels; Tests/Chaos/kernels/fetch-kernel .build/kernels {release} >{chosen}"
    download = Job(f"get-linux-{release}", 60, command, downloads=True)
    return Job(f"linux-{release}", seconds, f'scripts/try-kernel --kills {kills} "$(basename "$(<{chosen})")"', after=(download,))


CHECK = [
    Job("lint", 20, "scripts/lint --changed", downloads=True),
    *(Job(f"unit-{index}", 60, f'scripts/run-tests --filter "$(scripts/affected-tests)" --shard {index}/3') for index in (1, 2, 3)),
]

TEST = [
    Job("scripts", 35, "PYTHONPATH=scripts python3 -m unittest discover --start-directory Tests/Scripts"),
    *swift("unit-agent", 500, AGENT, skip=LIVE_PEERS, waits=True),
    *swift("unit-exclusive", 20, LIVE_PEERS, alone=True),
    # Split by module, because Swift Testing is slow to match the thousand names of a shard.
    *swift("unit-1", 380, "^[A-H]", skip=f"{SYSTEM}|{AGENT}"),
    *swift("unit-2", 380, "^[^A-H]", skip=f"{SYSTEM}|{AGENT}"),
    *swift("end-to-end", 260, "^EndToEndTests[.]", skip=f"{VARIANTS}|{SLOW}", shards=4, needs=FANOTIFY),
    *swift("kernel", 170, "^KernelTests[.]", skip=EXCLUSIVE, shards=2, needs=FANOTIFY, waits=True),
    *swift("kernel-exclusive", 90, EXCLUSIVE, needs=FANOTIFY, alone=True),
    *swift("engine-fuse", 40, ENGINE_SAMPLE, needs=FANOTIFY, engine="fuse"),
    Job("kubernetes", 600, "cluster/kubernetes/test core", FANOTIFY),
    *(Job(f"models-{index}", 200, f"{without_slow('models')} --shard {index}/2", FANOTIFY) for index in (1, 2)),
    Job("hub-histories", 60, f"{PYTEST}/hub_histories", FANOTIFY),
    Job("chaos", 130, "Tests/Chaos/run --seconds 60 --longest 2", ROOT),
    Job("many-images", 40, "Tests/Chaos/many-images --images 100", ROOT),
    Job("monitoring", 45, f"{PYTEST}/monitoring", ROOT),
    Job("tenants", 35, f"{PYTEST}/tenants/test_mislabelled.py Tests/System/tenants/test_native_removal.py --rounds 2", ROOT),
    Job("checksums", 40, f"{PYTEST}/tenants/test_checksums.py", ROOT),
    Job("sources", 190, f"{PYTEST}/tenants/test_sources.py", ROOT, waits=True),
    Job("agent-outages-2.1", 180, f"{PYTEST}/agent_outages", ROOT, waits=True),
    Job("layers", 200, f"{PYTEST}/layers", ROOT),
    Job("pulls", 150, f"{PYTEST}/test_pulls.py --deselect={SLOW_PULL}", ROOT, waits=True),
    Job("registry-outages", 45, f"{PYTEST}/test_registry_outages.py", ROOT, waits=True),
    Job("slow-sources", 60, f"{PYTEST}/test_slow_sources.py Tests/System/test_lost_sources.py", ROOT, waits=True),
    Job("disk-budget", 20, f"{PYTEST}/test_disk.py", ROOT),
    Job("history-rules", 5, f"{PYTEST}/histories/test_rules.py"),
    Job("histories-2.1", 60, f"{HISTORIES} 2.1 --exitfirst --seconds 35", ROOT, waits=True),
    Job("offload", 15, f"{PYTEST}/test_offload.py", ROOT),
    Job("mirror-streams", 15, f"{PYTEST}/test_mirror_streams.py", ROOT),
    Job("mirror-service", 20, f"{PYTEST}/test_mirror_service.py", ROOT),
    Job("fleet", 210, without_slow("fleet"), ROOT),
    Job("retention", 50, f"{PYTEST}/retention", ROOT),
    Job("peers", 30, f"scripts/pytest {FAST_PEERS}", ROOT),
    # Nodes that are starved of CPU take their peers for dead, and turn to the registry.
    Job("first-round", 40, f"{PYTEST}/test_first_round.py", ROOT, alone=True),
    Job("readme", 60, f"{PYTEST}/readme", ROOT),
    Job("installer", 200, f"SKIP='{SLOW_INSTALLER}' Tests/Packaging/check-installer {PROGRAMS} 2.1", ROOT),
    Job("host-upgrade", 50, f"Tests/Packaging/try {PROGRAMS} - /t/try-upgrade", ROOT),
    Job("docker", 40, without_slow("docker"), FANOTIFY),
    Job("containerd-config", 15, "scripts/check-containerd-config", ROOT),
    Job("chart", 210, "scripts/check-chart"),
    Job("install", 15, "scripts/check-install"),
    Job("push", 30, "scripts/check-push", ROOT),
    Job("size", 5, f"scripts/check-size {PROGRAMS}"),
    Job("symbols", 5, f"scripts/check-symbols {PROGRAMS}/chunkd"),
    Job("units", 5, "scripts/check-units"),
]

# The long tier has one seed, so that only a change can make it fail. `make soak` searches with new ones.
LONG_SEED = 1
LOADERS = Job("get-loaders", 400, "Tests/System/models/prepare model loaders", downloads=True)
STORE = Job("get-store", 100, "Tests/System/models/prepare store", downloads=True)
DATASETS = Job("get-datasets", 100, "Tests/System/models/prepare venv older datasets", downloads=True)

LONG = [
    *swift("end-to-end-variants", 300, VARIANTS, needs=FANOTIFY),
    *swift("slow-end-to-end", 400, SLOW, shards=3, needs=FANOTIFY),
    *(Job(f"slow-{directory}", 60, f"scripts/pytest {slow_scenarios(directory)}", FANOTIFY) for directory in SLOW_SCENARIOS),
    Job("slow-pulls", 200, f"scripts/pytest {SLOW_PULL}", ROOT, waits=True),
    Job("slow-installer", 260, f"Tests/Packaging/check-installer {PROGRAMS} 2.1 {SLOW_INSTALLER}", ROOT),
    Job("kills", 320, "Tests/Chaos/kills --seconds 240", ROOT),
    Job("power-cuts", 210, "Tests/Chaos/power-cuts --cuts 450 --seconds 180", FANOTIFY),
    Job("many-images", 300, "Tests/Chaos/many-images", ROOT),
    Job("layers", 300, f"{PYTEST}/layers/test_same_files.py --stacks 300", ROOT),
    Job("layers-1.7", 150, f"{PYTEST}/layers --stacks 100 --containerd 1.7", ROOT),
    *(Job(f"engine-{engine}-layers", 150, f"CHUNKD_ENGINE={engine} {PYTEST}/layers --stacks 100 --deselect={AUTO_ENGINE}", ROOT)
      for engine in OLDER_ENGINES),
    Job("agent-outages-1.7", 120, f"{PYTEST}/agent_outages --containerd 1.7", ROOT, waits=True),
    Job("installer-1.7", 260, f"Tests/Packaging/check-installer {PROGRAMS} 1.7", ROOT),
    Job("registry-outages-long", 600, f"{PYTEST}/test_registry_outages.py -m long", ROOT, waits=True),
    Job("slow-sources-long", 195, f"{PYTEST}/test_slow_sources.py -m long", ROOT, waits=True),
    Job("lost-sources", 120, f"{PYTEST}/test_lost_sources.py -m long", ROOT, waits=True),
    Job("pulls-1.7", 90, f"{PYTEST}/test_pulls.py --containerd 1.7", ROOT, waits=True),
    Job("histories-1.7", 150, f"{HISTORIES} 1.7 {FIRST_HISTORIES}", ROOT, waits=True),
    *(Job(f"histories-cluster-{version}", 700, f"{HISTORIES} {version} --cluster -k replay", ROOT, waits=True) for version in CONTAINERDS),
    Job("histories-mirror-only", 220, f"{HISTORIES} 2.1 --mirror-only {FIRST_HISTORIES}", ROOT),
    *(Job(f"contention{mode}-2.1", 180, f"{HISTORIES} 2.1{option} --contention -k generated {FIRST_HISTORIES}", ROOT)
      for mode, option in MODES),
    Job("offload-long", 480, f"{PYTEST}/test_offload.py -m long", ROOT),
    Job("mirror-streams-2.1", 450, f"{PYTEST}/test_mirror_streams.py -m long", ROOT, waits=True),
    Job("destinations", 60, f"{PYTEST}/test_destinations.py -m long", ROOT),
    Job("mirror-sources-2.1", 150, f"{PYTEST}/test_mirror_sources.py -m long", ROOT, waits=True),
    *(Job(f"platforms-{version}", 90, f"{PYTEST}/test_platforms.py -m long --containerd {version}", ROOT) for version in CONTAINERDS),
    Job("fairness", 60, f"{PYTEST}/tenants/test_fairness.py", ROOT, waits=True),
    Job("layers-plain-host", 20, f"{PYTEST}/layers/test_plain_host.py -m long", ROOT),
    Job("layers-32-bits", 30, f"{PYTEST}/layers/test_32_bits.py -m long", ROOT),
    Job("layers-reservations", 60, f"{PYTEST}/layers/test_reservations.py -m long", ROOT, after=(tools("docker"),)),
    Job("layers-deep", 60, f"{PYTEST}/layers/test_inode_numbers.py -m long", ROOT),
    Job("layers-unpackers", 20, f"{PYTEST}/layers/test_unpackers.py -m long", ROOT),
    *(Job(f"layers-containerd-start-{version}", 60, f"{PYTEST}/layers/test_containerd_start.py -m long --containerd {version}", ROOT)
      for version in CONTAINERDS),
    Job("layers-builds", 60, f"{PYTEST}/layers/test_builds.py -m long", ROOT, after=(tools("docker"),)),
    with_last_release("layers-upgrade", 300, "Tests/System/layers/test_upgrade.py"),
    Job("buckets", 500, f"{PYTEST}/buckets -m long", ROOT, after=(STORE, LOADERS)),
    Job("hub-histories-long", 200, f"{PYTEST}/hub_histories -m long {FIRST_HISTORIES}", FANOTIFY, after=(DATASETS,)),
    Job("peers", 150, f"{PYTEST}/test_peers.py --deselect={FAST_PEERS}", ROOT),
    Job("fleet-long", 310, f"{PYTEST}/fleet -m long", ROOT),
    Job("retention-long", 1500, f"{PYTEST}/retention -m long", ROOT),
    with_last_release("retention-mixed", 300, "Tests/System/retention -m long -k 'older_node or rollback'"),
    with_last_release("fleet-mixed", 300, "Tests/System/test_offload.py::test_last_release_is_a_peer Tests/System/fleet/test_mixed.py"),
    Job("chaos", 280, "Tests/Chaos/run --seconds 240", ROOT),
    *(Job(f"engine-{engine}-chaos", 130, f"CHUNKD_ENGINE={engine} Tests/Chaos/run --seconds 60 --longest 2", ROOT)
      for engine in OLDER_ENGINES),
    *whole_engine("loop"),
    kubernetes("fuse", 500),
    kubernetes("tree", 400),
    kubernetes("ipv6", 700),
    kubernetes("dual-stack", 700),
    kubernetes("refusals", 250),
    kubernetes("autoscaling", 600),
    kubernetes("stuck", 600),
    kubernetes("platforms", 400),
    kubernetes("outage", 300),
    kubernetes("neighbors", 400),
    kubernetes("operations", 600),
    kubernetes("offload", 350),
    kubernetes("pools", 500),
    kubernetes("proof", 480),
    kubernetes("mirror-kubeadm", 400),
    kubernetes("mirror-service", 400),
    kubernetes("losses", 500),
    kubernetes("rotation", 400, tools("bun")),
    kubernetes("buckets", 200, STORE),
    kubernetes("cgroup-v2-loop", 500, tools("guest trixie")),
    kubernetes("previous", 600, LAST_PROGRAMS),
    Job("installer-storage", 435,
        f"Tests/Packaging/check-installer {PROGRAMS} 1.7 heals follows_containerd spares_small_disk lacks_room clones "
        "keeps_linked_layers awaits_copies heals_host", ROOT),
    *(linux(release, 250, kills=20) for release in ("6.1", "6.12", "6.18.15")),
    Job("host", 50, f"Tests/Packaging/try {PROGRAMS} -", ROOT),
    Job("docker", 200, f"{PYTEST}/docker -m 'long and isolated'", FANOTIFY, after=(tools("docker"), tools("clients"))),
    Job("mirror-service-clients", 220, f"{PYTEST}/test_mirror_clients.py -m long", ROOT, after=(tools("docker"), tools("clients"))),
    Job("podman-peers", 15, f"{PYTEST}/docker/test_peers.py -m long", ROOT),
    # It tests that apt can install the package's dependencies.
    Job("packages", 400, "make --old-file=release image packages", ROOT, downloads=True),
    Job("signing", 60, "scripts/check-push --sign", ROOT),
]

SOAK = [
    # These use every core.
    Job("fuzz", 700, 'scripts/fuzz "${FUZZ_SECONDS:-10}"', alone=True),
    Job("mutants", 700, "scripts/mutants", FANOTIFY, alone=True),
    Job("thread-sanitizer", 1500, f"scripts/thread-sanitizer --skip '{LIVE_PEERS}'", alone=True),
    Job("thread-sanitizer-peers", 600, f"scripts/thread-sanitizer --filter '{LIVE_PEERS}'", alone=True),
    Job("arm64", 2400, "make --old-file=release try-arm64", ROOT, downloads=True, alone=True),
    # The open-ended search.
    Job("kills", 1000, "Tests/Chaos/kills --seconds 840", ROOT),
    Job("power-cuts", 630, "Tests/Chaos/power-cuts --seconds 600", FANOTIFY),
    Job("chaos", 280, "Tests/Chaos/run --seconds 240", ROOT),
    *(Job(f"engine-{engine}-chaos", 280, f"CHUNKD_ENGINE={engine} Tests/Chaos/run --seconds 240", ROOT) for engine in OLDER_ENGINES),
    Job("layers", 300, f"{PYTEST}/layers/test_same_files.py --stacks 300", ROOT),
    Job("layers-soak", 900, f"{PYTEST}/layers/test_soak.py -m long", ROOT),
    *(Job(f"histories-{version}", 930, f"{HISTORIES} {version} -k generated --seconds 900 --keep-going", ROOT, waits=True)
      for version in CONTAINERDS),
    *(Job(f"histories-cluster-{version}", 700, f"{HISTORIES} {version} --cluster -k generated --seconds 600 --keep-going", ROOT, waits=True)
      for version in CONTAINERDS),
    Job("histories-mirror-only", 330, f"{HISTORIES} 2.1 --mirror-only -k generated --seconds 300 --keep-going", ROOT),
    *(Job(f"contention{mode}-{version}", 480, f"{HISTORIES} {version}{option} --contention -k generated --seconds 420 --keep-going", ROOT)
      for version in CONTAINERDS for mode, option in MODES),
    Job("hub-histories-long", 1000, f"{PYTEST}/hub_histories -m long --seconds 900", FANOTIFY, after=(DATASETS,)),
    # Variants of the long tier's jobs, and checks with outside tools.
    *whole_engine("fuse"),
    *whole_engine("tree"),
    Job("registry-outages-1.7", 45, f"{PYTEST}/test_registry_outages.py --containerd 1.7", ROOT, waits=True),
    Job("slow-sources-1.7", 45, f"{PYTEST}/test_slow_sources.py --containerd 1.7", ROOT, waits=True),
    Job("mirror-streams-1.7", 450, f"{PYTEST}/test_mirror_streams.py -m long --containerd 1.7", ROOT, waits=True),
    Job("mirror-sources-1.7", 150, f"{PYTEST}/test_mirror_sources.py -m long --containerd 1.7", ROOT, waits=True),
    Job("layers-tools", 600, f"{PYTEST}/layers/test_tools.py -m long", ROOT, downloads=True),
    Job("containerd-suite", 300, f"{PYTEST}/layers/test_containerd_suite.py -m long", ROOT, after=(tools("containerd-suite"),)),
    Job("model-loaders", 260, f"{PYTEST}/models -m long", ROOT, after=(LOADERS,)),
    kubernetes("crowded", 250),
    kubernetes("rendered", 250),
    kubernetes("cos", 200),
    kubernetes("distributions", 400),
    kubernetes("mirror", 150),
    kubernetes("mirror-clouds", 600),
    kubernetes("mirror-distributions", 600),
    kubernetes("relabeled", 300),
    kubernetes("workflow", 300),
    kubernetes("models", 400, LOADERS),
    kubernetes("cgroup-v2", 700, tools("guest trixie")),
    # It keeps its image in /var/tmp, which an isolated job may not share.
    Job("kubernetes-npm", 600, "cluster/kubernetes/test npm", ROOT, downloads=True, heavy=True),
    *(linux(release, 400, kills=100) for release in ("6.1", "6.12.74", "6.12", "6.17", "6.18.15", "newest")),
]

TIERS = {"check": CHECK, "test": TEST, "long": LONG, "soak": SOAK}
