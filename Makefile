# Everything a person or CI runs. `make help` lists it.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

SWIFT ?= swift
RELEASE = $(COMPILE) -c release --static-swift-stdlib
# A shorter debug build: one compiler process per module, no index of the system's modules, a faster linker, and only as much
# debug information as backtraces need. For a debugger, or for many processors: make build DEBUG_FLAGS=
DEBUG_FLAGS ?= -driver-batch-count 1 -index-ignore-system-modules -index-ignore-clang-modules -use-ld=lld -gline-tables-only
# The same for C++, which is the TLS library of SwiftNIO.
DEBUG_CXX_FLAGS ?= -gline-tables-only -index-ignore-system-symbols -index-ignore-macros
# Compilers are faster with huge pages, above all in virtual machines.
COMPILE = GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.top_pad=67108864 $(SWIFT) build
PREFIX ?= /usr/local
DESTDIR ?=
# Seconds each fuzz target runs in `make test` and by default in `make fuzz`.
FUZZ_SECONDS ?= 10
# Seconds of the first part of `make chaos`; the run in `make test` is shorter. PREVIOUS is a revision to upgrade from.
CHAOS_SECONDS ?= 600
PREVIOUS ?=
PROGRAMS := chunkgate chunkd chunksnap chunkctl

# Where a host install puts things; units have to be where systemd looks for them.
BINDIR = $(PREFIX)/bin
DATADIR = $(PREFIX)/share
UNITDIR ?= $(PREFIX)/lib/systemd/system
SYSUSERSDIR ?= $(PREFIX)/lib/sysusers.d
TMPFILESDIR ?= $(PREFIX)/lib/tmpfiles.d
IMAGE ?= .build/image/chunkd
PACKAGES ?= .build/packages
# Where `make release` leaves the programs; another directory of programs may be named.
BUILT ?= .build/release

.PHONY: help deps build release test test-engines test-kubernetes demo bench bench-cluster bench-containers bench-kubernetes compare-images \
	chaos power-cuts mutants simulate fuzz lint chart units image packages try-host try-kernel install uninstall clean

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps: ## install what building and testing need of the distribution: shown first, and nothing is removed (root)
	@scripts/install-deps build run test package

# One list of it: deps-build, deps-run, deps-demo, deps-test, deps-package.
deps-%:
	@scripts/install-deps $*

test test-engines test-kubernetes bench bench-cluster bench-containers bench-kubernetes compare-images chaos power-cuts \
	mutants chart units try-host try-kernel: deps-test

build: deps-build ## debug build of everything, tests included
	$(COMPILE) --build-tests $(addprefix -Xswiftc ,$(DEBUG_FLAGS)) $(addprefix -Xcxx ,$(DEBUG_CXX_FLAGS))

release: deps-build ## optimised build of the programs, with the Swift runtime linked in
	@for program in $(PROGRAMS); do $(RELEASE) --product "$$program"; done

test: build ## run every test and a short fuzz run; kernel tests need root and Linux 6.14
	@SWIFT="$(SWIFT)" FUZZ_SECONDS="$(FUZZ_SECONDS)" scripts/test

test-engines: build ## all tests of the kernel and of real processes, and chaos, with each engine of older kernels (root, one hour)
	@for engine in fuse loop tree; do export CHUNKD_ENGINE=$$engine; \
		scripts/run-tests --no-parallel --filter '^(KernelTests|EndToEndTests)[.]'; \
		CHUNKD_PROGRAMS=$$PWD/.build/debug Benchmarks/chaos/run --seconds 40; done

test-kubernetes: build ## the chart on real Kubernetes clusters: all scenarios, containerd versions and IP families (root, 35 minutes)
	@scripts/check-containerd-config
	@cluster/kubernetes/test all

try-kernel: build ## boot Debian's Linux 6.1 in an emulator, and have chunkd serve an image there, with EROFS and without
	@scripts/try-kernel
	@scripts/try-kernel --without-erofs

demo: ## three nodes and a registry: one image from build to complete, with what happens shown (root)
	@SWIFT="$(SWIFT)" cluster/demo.sh

bench: release ## measure every figure beside its floor
	@Benchmarks/run

bench-cluster: release ## measure eight real nodes, and the peer server and client beside nginx and curl (root)
	@$(RELEASE) --product peerbench
	@Benchmarks/cluster/run

bench-containers: release ## measure containers on chunkd's snapshotter beside containerd's overlayfs (root)
	@Benchmarks/containers/run
	@Benchmarks/containers/run ordinary

bench-kubernetes: release ## measure pods on a real Kubernetes, with the chart and with overlayfs (root)
	@Benchmarks/kubernetes/run

compare-images: release ## compare real images as chunkd mounts them with what containerd unpacks: every entry and byte (root)
	@Benchmarks/containers/compare

chaos: release ## read images on a cluster while everything fails, then kill 11,200 times, and compare every byte (root, an hour)
	@previous=$(if $(PREVIOUS),$$(Benchmarks/chaos/previous "$(PREVIOUS)")); \
		Benchmarks/chaos/run --seconds $(CHAOS_SECONDS) $${previous:+--previous "$$previous"}
	@Benchmarks/chaos/kills

power-cuts: build ## cut the power 1,500 times on ext4, xfs and btrfs, and read what is left (root, half an hour)
	@Benchmarks/chaos/power-cuts

mutants: deps-build ## take one safeguard at a time out of the code and name the test that notices (root, half an hour)
	@scripts/mutants

simulate: deps-build ## simulate up to 10,000 nodes with the agent's own state machines
	@$(RELEASE) --product chunksim
	@Benchmarks/simulate

fuzz: deps-build ## fuzz every parser of foreign bytes, FUZZ_SECONDS each
	@scripts/fuzz $(FUZZ_SECONDS)

lint: ## formatting and style, strictly
	$(SWIFT) format lint --strict --configuration .swift-format -r Package.swift Sources Tests

chart: ## render the Helm chart, check it, its alerts and its dashboard
	@scripts/check-chart

units: ## check the systemd units
	@scripts/check-units

image: release deps-package ## container image as an OCI layout in $(IMAGE), built twice and tried (root)
	@cluster/image/build "$$($(SWIFT) build -c release --show-bin-path)" "$(IMAGE)"
	@cluster/image/check "$$($(SWIFT) build -c release --show-bin-path)" "$(IMAGE)"

try-host: release ## host install, under a systemd of its own (root)
	@cluster/systemd/try "$$($(SWIFT) build -c release --show-bin-path)" -

packages: release deps-package ## .deb, .rpm and tarball in $(PACKAGES), built twice, and tried in fresh systems (root)
	@cluster/packages/build "$(BUILT)" "$(PACKAGES)"
	@cluster/packages/check "$(BUILT)" "$(PACKAGES)"

install: ## what `make release` built, to $(DESTDIR)$(PREFIX): programs, units, completions, manual pages, documents
	@BINDIR="$(BINDIR)" DATADIR="$(DATADIR)" UNITDIR="$(UNITDIR)" SYSUSERSDIR="$(SYSUSERSDIR)" \
		TMPFILESDIR="$(TMPFILESDIR)" DESTDIR="$(DESTDIR)" scripts/install "$(BUILT)"

uninstall: ## remove what install put there; configuration and state stay
	@"$(DATADIR)/chunkd/setup" uninstall

clean: ## remove what builds, tests and benchmarks leave in the tree
	$(SWIFT) package clean
	rm -rf .build/fuzz Benchmarks/.work
