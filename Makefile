# Everything a person or CI runs. `make help` lists it.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

SWIFT ?= swift
RELEASE = $(COMPILE) -c release --disable-local-rpath $(RELEASE_FLAGS) $(SMALL_INDEX) $$(scripts/precompile-headers -O2 $(SWIFT))
# The plan that the build of one product leaves behind would also build the programs of all dependencies, and fail on protoc.
NEW_PLAN := --disable-build-manifest-caching
# SwiftPM indexes test targets, and by default every module that they import.
SMALL_INDEX := -Xswiftc -index-ignore-system-modules -Xswiftc -index-ignore-clang-modules
# Only as much debug information as backtraces and profilers need. For a debugger: make release RELEASE_FLAGS=
RELEASE_FLAGS ?= -Xswiftc -gline-tables-only -Xcxx -gline-tables-only
# A shorter debug build: one compiler process per module, no index of the system's modules, a faster linker, and only as much
# debug information as backtraces need. For a debugger, or for many processors: make build DEBUG_FLAGS=
DEBUG_FLAGS ?= -driver-batch-count 1 -index-ignore-system-modules -index-ignore-clang-modules -use-ld=lld -gline-tables-only
# The same for C++, which is the TLS library of SwiftNIO.
DEBUG_CXX_FLAGS ?= -gline-tables-only -index-ignore-system-symbols -index-ignore-macros
DEBUG = $(COMPILE) $(addprefix -Xswiftc ,$(DEBUG_FLAGS)) $(addprefix -Xcxx ,$(DEBUG_CXX_FLAGS)) \
	$$(scripts/precompile-headers -O0 $(SWIFT))
# Compilers are faster with jemalloc and huge pages, above all in virtual machines.
ALLOCATOR := LD_PRELOAD=libjemalloc.so.2 MALLOC_CONF=thp:always,metadata_thp:always,dirty_decay_ms:-1
# Without deterministic hashing, SwiftPM orders SwiftProtobuf's options at random, and recompiles it after every other plan.
COMPILE = $(ALLOCATOR) SWIFT_DETERMINISTIC_HASHING=1 $(SWIFT) build $(LINK_COMMIT)
# The commit is added by the linker, so that a new commit recompiles nothing.
LINK_COMMIT = -Xlinker "$$(scripts/version object)"
PREFIX ?= /usr/local
DESTDIR ?=
# For `make check`, `make test`, `make test-long` and `make soak`: only these jobs. A name may contain *; `scripts/test --help` has more.
JOBS ?=
# RESUME=1 leaves out the jobs that have passed on the current programs.
RESUME ?=
# For `make soak`: how long it begins jobs. By default, each job runs once.
MINUTES ?=
RUN_JOBS = set -f; SWIFT="$(SWIFT)" FUZZ_SECONDS="$(FUZZ_SECONDS)" scripts/test $(if $(filter-out 0 false no,$(RESUME)),--resume)
# Seconds each fuzz target runs.
FUZZ_SECONDS ?= 10
# Seconds of the first part of `make chaos`. PREVIOUS is a revision to upgrade from.
CHAOS_SECONDS ?= 600
PREVIOUS ?=
# For `make try-kernel`: releases of Linux, such as 6.18.15, and the readers to kill for each engine.
KERNELS ?=
KILLS ?= 100
PROGRAMS := chunkgate chunkd chunksnap chunkctl

# Where a host install puts things; units have to be where systemd looks for them.
BINDIR = $(PREFIX)/bin
DATADIR = $(PREFIX)/share
UNITDIR ?= $(PREFIX)/lib/systemd/system
SYSUSERSDIR ?= $(PREFIX)/lib/sysusers.d
TMPFILESDIR ?= $(PREFIX)/lib/tmpfiles.d
SYSCONFDIR ?= /etc
IMAGE ?= .build/image/chunkd
# For `make push`: HOST[:PORT][/PATH]. PLAIN_HTTP=1 is for a registry without TLS. LAYOUTS lists images that were built
# already, one per architecture; without it, the image is built first. SIGN is a key for cosign, or `keyless`.
REGISTRY ?=
PLAIN_HTTP ?=
LAYOUTS ?=
SIGN ?=
PACKAGES ?= .build/packages
# The output of `make release`. If BUILT is set, `make install` installs that directory and builds nothing.
BUILT ?= .build/release

.PHONY: help deps build build-programs release release-tests check test test-long soak test-tools test-engines test-kubernetes demo bench bench-latency \
	bench-cluster bench-containers bench-layers bench-fleet bench-kubernetes compare-images bench-models chaos many-images power-cuts mutants \
	bench-cloud simulate fuzz lint chart units image push packages try-host try-kernel arm64 try-arm64 install uninstall clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps: ## install the distribution packages needed to build and test; lists them first and removes nothing (root)
	@scripts/install-deps build run test package push lint

# One list of it: deps-build, deps-run, deps-demo, deps-test, deps-package, deps-push, deps-lint.
deps-%:
	@scripts/install-deps $*

test-tools bench bench-latency bench-cluster bench-containers bench-layers bench-fleet bench-kubernetes compare-images chaos power-cuts \
	bench-cloud bench-models many-images mutants chart units try-host try-kernel: deps-test

build: deps-build ## build everything in debug mode, including the tests
	$(DEBUG) --build-tests

# The part of `make build` that the demo needs. It removes its plan, which `make build` must not use: see NEW_PLAN.
build-programs: deps-build
	@trap 'rm -f .build/debug.yaml' EXIT; for program in $(PROGRAMS); do $(DEBUG) --product "$$program"; done

# One graph keeps every core busy, which saves more than the simulator and the tests' support modules in it cost.
release: deps-build ## build optimized programs with a statically linked Swift runtime
	@sources=$$(scripts/version sources); rm -f .build/release/sources.sha256; \
		$(RELEASE) $(NEW_PLAN); \
		echo "$$sources" >.build/release/sources.sha256

release-tests: deps-build ## build the optimized programs, and the tests from the same objects
	@sources=$$(scripts/version sources); rm -f .build/release/sources.sha256; \
		$(RELEASE) --build-tests $(NEW_PLAN); \
		echo "$$sources" >.build/release/sources.sha256

check: build deps-lint ## after an edit: build for debugging, lint the changed files, and run their unit tests (no root)
	@$(RUN_JOBS) --tier check $(JOBS)

test: test-tools release-tests ## test the optimized programs; without root or Linux 7.0.7, some jobs are skipped
	@$(RUN_JOBS) $(JOBS)

test-long: test-tools deps-package release-tests ## slow scenarios, upgrades, other kernels, engines and clusters, with a fixed seed (root)
	@$(RUN_JOBS) --tier long $(JOBS)

soak: test-tools deps-package release-tests ## search for MINUTES with new seeds: histories, kills, fuzzing, mutants, data races, variants (root)
	@$(RUN_JOBS) --tier soak $(if $(MINUTES),--minutes $(MINUTES)) $(JOBS)

# The jobs have no network. One whose tools could not be downloaded is skipped.
test-tools:
	@Tests/System/models/prepare || true
	@for programs in kubernetes helm cosign docker "containerd 1.7" "containerd 2.1"; do cluster/kubernetes/programs $$programs >/dev/null || true; done
	@scripts/check-chart prepare || true

test-engines: ## the parts of test-long and soak that run the engines for older kernels (root)
	@$(MAKE) --no-print-directory test-long JOBS='engine-*'
	@$(MAKE) --no-print-directory soak JOBS='engine-*'

test-kubernetes: ## test the chart on real clusters: every scenario, engine and IP family (root)
	@$(MAKE) --no-print-directory test JOBS='kubernetes containerd-config'
	@$(MAKE) --no-print-directory test-long JOBS='kubernetes-*'
	@$(MAKE) --no-print-directory soak JOBS='kubernetes-*'

try-kernel: release ## read images under faults on six of Debian's kernels, or on KERNELS, in an emulator (30 minutes)
	@CHUNKD_PROGRAMS=$$PWD/.build/release scripts/try-kernel --kills $(KILLS) $(KERNELS)

arm64: deps-arm64 ## cross-build programs for try-arm64, with Debian's Swift (root)
	@scripts/cross-build $(PROGRAMS)

try-arm64: release arm64 deps-test ## read images from this machine on emulated arm64 nodes with pages of 4 and 16 KiB (root)
	@cluster/kubernetes/programs arm64-guest >/dev/null
	@for size in 4 16; do scripts/contained --isolate 1500 Tests/Chaos/arm64/run $$size; done

demo: ## run three nodes and a registry, and show an image loading lazily (root)
	@SWIFT="$(SWIFT)" cluster/demo.sh

bench: release ## measure the main results, and update docs/performance.md (root, 10 minutes)
	@Benchmarks/run
	@Benchmarks/publish

bench-containers: release ## measure the starts of ordinary images, Docker builds, reads and costs (root)
	@Benchmarks/run $(foreach case,node jvm python,cloud-$(case)-fanotify cloud-$(case)-loop) builds reads costs
	@Benchmarks/run $(foreach image,static database layered,$(foreach case,$(image) $(image)-docker, \
		cloud-$(case)-fanotify cloud-$(case)-loop))
	@Benchmarks/publish

bench-layers: release ## measure shared layers and 1,000 images on a node, with each engine and beside overlayfs (root)
	@Benchmarks/run page-cache update deep thousand
	@Benchmarks/publish

bench-fleet: release ## measure a month of a cluster in miniature beside overlayfs, and layers of up to 20 GiB (root)
	@Benchmarks/run fleet fleet-mirror fleet-nights fleet-retained fleet-tight fleet-ample mirror-slow-layer fleet-start \
		simulated-fleet large-zstd large-memory
	@Benchmarks/publish

bench-cloud: release ## measure a rollout of PyTorch beside the fastest containerd, also on a cloud disk (root)
	@Benchmarks/run $(foreach case,torch torch-disk,cloud-$(case)-fanotify cloud-$(case)-loop) \
		mirror-torch mirror-torch-discarded retained-torch
	@Benchmarks/publish

bench-cluster: release ## measure eight new nodes, and a start from a peer on slow links (root)
	@Benchmarks/run eight-nodes slow-links
	@Benchmarks/publish

bench-models: release ## measure a real model beside `hf download`, on a local stand-in of the Hub (root)
	@Benchmarks/run model retained-model model-90mb
	@Benchmarks/publish

bench-latency: release ## measure large files and the mirror beside their baselines, for tuning (root)
	@Benchmarks/run large-file cpu stages saturated mirror

bench-kubernetes: release ## measure a pod's start on a new Kubernetes node, with and without chunkd (root)
	@Benchmarks/run-kubernetes
	@Benchmarks/publish

compare-images: release ## compare chunkd's mounts of real images with what containerd unpacks, byte for byte (root)
	@Benchmarks/compare-images

chaos: release ## read images on a cluster under injected faults and kills, and verify every byte (root)
	@previous=$(if $(PREVIOUS),$$(Tests/Chaos/previous "$(PREVIOUS)")); \
		Tests/Chaos/run --seconds $(CHAOS_SECONDS) $${previous:+--previous "$$previous"}
	@Tests/Chaos/kills

many-images: release ## restart chunkd on a node with 1,000 images on one base, and check that no read fails (root)
	@Tests/Chaos/many-images

power-cuts: release-tests ## simulate power failures on ext4, xfs and btrfs, and verify what remains (root)
	@Tests/Chaos/power-cuts

mutants: release-tests ## remove one safeguard at a time, and check that its test fails (root)
	@scripts/mutants

simulate: deps-build ## simulate up to 10,000 nodes with the agent's own state machines
	@$(RELEASE) --product chunksim
	@Benchmarks/simulate

fuzz: release-tests ## fuzz every parser of untrusted input for FUZZ_SECONDS each
	@scripts/fuzz $(FUZZ_SECONDS)

lint: deps-lint ## check Swift, Python, shell, C and the workflows for formatting and lint errors
	@SWIFT="$(SWIFT)" scripts/lint

chart: ## render and check the Helm chart, its alerts and its dashboard
	@scripts/check-chart

units: ## check the systemd units
	@scripts/check-units

image: release deps-package ## build the container image as an OCI layout in IMAGE, and test it (root)
	@packaging/image/build "$$($(SWIFT) build -c release --show-bin-path)" "$(IMAGE)"
	@Tests/Packaging/check-image "$$($(SWIFT) build -c release --show-bin-path)" "$(IMAGE)"

push: $(if $(REGISTRY),deps-push $(if $(LAYOUTS),,image)) ## build the image, and push it and the chart to REGISTRY=HOST[:PORT][/PATH] (root)
	@[ -n "$(REGISTRY)" ] || { echo "push: set REGISTRY, for example: make push REGISTRY=registry.example/platform" >&2; exit 2; }
	@scripts/push $(if $(filter-out 0 false no,$(PLAIN_HTTP)),--plain-http) $(if $(SIGN),--sign "$(SIGN)") \
		"$(REGISTRY)" $(or $(LAYOUTS),"$(IMAGE)")

try-host: release ## test a host install and upgrade under systemd in a container (root)
	@Tests/Packaging/try "$$($(SWIFT) build -c release --show-bin-path)" -
	@Tests/Packaging/try "$$($(SWIFT) build -c release --show-bin-path)" - /t/try-upgrade

packages: release deps-package ## build the .deb, .rpm and tarball in PACKAGES, and test them on clean systems (root)
	@packaging/packages/build "$(BUILT)" "$(PACKAGES)"
	@Tests/Packaging/check-packages "$(BUILT)" "$(PACKAGES)"

install: ## build, then install programs, units, completions and documentation under DESTDIR and PREFIX
ifeq ($(origin BUILT),file)
	@is_built=$$(scripts/is-built "$(firstword $(SWIFT))"); [ "$$is_built" = yes ] || $(MAKE) --no-print-directory release
endif
	@BINDIR="$(BINDIR)" DATADIR="$(DATADIR)" UNITDIR="$(UNITDIR)" SYSUSERSDIR="$(SYSUSERSDIR)" \
		TMPFILESDIR="$(TMPFILESDIR)" SYSCONFDIR="$(SYSCONFDIR)" DESTDIR="$(DESTDIR)" scripts/install "$(BUILT)"

uninstall: ## remove the installed files; an edited configuration and the state are kept
	@"$(DESTDIR)$(DATADIR)/chunkd/setup" $(if $(DESTDIR),unstage "$(DESTDIR)",uninstall)

clean: ## remove the output of builds, tests and benchmarks
	$(SWIFT) package clean
	rm -rf .build/fuzz .build/mutants .build/races .build/logs
