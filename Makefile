# The commands of README.md and CONTRIBUTING.md. All but `check`, `one`, `docs`, `programs`, `deny` and `build` need root and install packages.

# `--profile lab` (Cargo.toml) optimises only the I/O path. scripts/cargo builds it once for the demos and all tests.
PROFILE = lab
packages = replicator fdstore csi-node csi-controller controller cli volume-bench join
shipped = scripts/with-build-tools cargo build --profile $(PROFILE) --locked --bins $(addprefix -p ,$(packages))
# What the demo runs, and what an image has besides.
demo_bins = $(addprefix --bin ,replicator fd-store csi-node csi-controller holdfast holdfast-lab)
other_bins = $(addprefix --bin holdfast-,controller bench join leave handover)
programs = $(if $(filter lab,$(PROFILE)),scripts/cargo build $(demo_bins) $(other_bins),$(shipped) -p lab)
lab = target/$(PROFILE)/holdfast-lab

.PHONY: demo kubernetes check test test-cluster prove one soak bench instructions csi-sanity conformance kubernetes-e2e programs release \
  upgrade-test build deny docs

# A three-node storage cluster on this machine, PostgreSQL on a volume, and a failover. `holdfast backup` is left out of the build.
demo:
	./scripts/prerequisites
	scripts/cargo build $(demo_bins) --no-default-features
	$(lab) demo

# The same on a real Kubernetes cluster, which keeps running until `target/lab/holdfast-lab kubernetes down`.
kubernetes:
	./scripts/prerequisites
	$(programs)
	$(lab) kubernetes up
	$(lab) kubernetes demo

# Formatting, clippy, and the tests that touch no device. Needs no root.
check:
	./scripts/test check

# Lints, all tests of the crates with a fixed share of the seeds, csi-sanity, and a lab test for each claim of docs/internals/evidence.md.
test:
	./scripts/prerequisites tests
	./scripts/test test

# Kubernetes, guest kernels, the browser, third-party servers and the other lab tests.
test-cluster:
	./scripts/prerequisites tests cluster
	./scripts/test cluster

# All long tests, in parts whose results are recorded (docs/internals/evidence.md). It skips parts that have passed on the present code.
# `make prove PART=simulator` continues one suite, and PART=simulator-3 runs one part.
prove:
	./scripts/prerequisites tests cluster prove conformance instructions
	./scripts/prove $(PART)

# The tests of any suite but Kubernetes whose names contain TEST, with their output: `make one TEST=restart::killed_fd_store`.
one:
	$(if $(TEST),,$(error name the test, as in: make one TEST=restart::killed_fd_store))
	scripts/cargo build --bins --tests
	scripts/nextest prove --run-ignored all --no-capture $(TEST)

# The CSI conformance suite against the real plugins on a lab (docs/internals/conformance.md). Also part of `make test`.
csi-sanity:
	./scripts/prerequisites tests
	$(programs)
	scripts/nextest test --test e2e csi_sanity::

# The External Storage suite of Kubernetes, on a temporary cluster (docs/internals/conformance.md):
# `make conformance FOCUS=topology JOBS=4`.
# Without FOCUS, the specs of shared volumes follow on a second cluster.
conformance:
	./scripts/prerequisites cluster conformance
	$(programs)
	./scripts/conformance
	$(if $(FOCUS),,JOBS=1 ./scripts/conformance shared)

# PostgreSQL under random faults: `make soak ROUNDS=500 SEED=7`. WORKLOAD=volumes: snapshots, clones, backups and moves instead.
# WORKLOAD=shares: locks and renames on a shared volume.
ROUNDS ?= 50
SEED ?= 0
WORKLOAD ?= postgres
soak:
	./scripts/prerequisites $(if $(filter shares,$(WORKLOAD)),cluster)
	$(programs)
	$(lab) soak --workload $(WORKLOAD) --rounds $(ROUNDS) --seed $(SEED)

# Builds `bench`, and runs `large-pool`, `compare` and `scale` on a release build (docs/internals/benchmarks.md). It rewrites
# docs/reference/performance.md, unless OPTIONS are given for `compare`.
# QUICK=1: the lab profile, against the bare disk only. CEPH=1: also against Ceph.
bench = PATH="$$PATH:/usr/sbin:/sbin" target/$(PROFILE)/bench
bench: PROFILE = $(if $(QUICK),lab,release)
bench:
	./scripts/prerequisites bench $(if $(QUICK),,peers) $(if $(CEPH),ceph)
	$(programs) $(if $(filter lab,$(PROFILE)),--bin,-p) bench
	$(bench) large-pool $(if $(QUICK),--gib 256)
	$(if $(QUICK),,HOLDFAST_BASELINE="$$(./scripts/baseline $(PROFILE))") \
	  $(bench) compare $(if $(QUICK),--quick) $(if $(CEPH),--ceph) $(if $(QUICK)$(OPTIONS),$(OPTIONS),--page docs/reference/performance.md)
	$(bench) scale $(if $(QUICK),--volumes 1000)

# Instructions per request of a bare disk, DRBD, the last release and this build, in an emulated machine (docs/internals/benchmarks.md).
# `make instructions OPTIONS="--systems this"` measures only this build, and OPTIONS=--record rewrites the recorded counts.
instructions:
	./scripts/prerequisites instructions
	scripts/cargo build $(addprefix --bin ,replicator fd-store holdfast instructions)
	target/lab/instructions $(OPTIONS)

# The files of a release, in target/dist (docs/tasks/install/get-the-files.md). `make release ARCHITECTURES=amd64` takes half the time.
# Needs Debian on x86-64.
ARCHITECTURES ?= amd64 arm64
ARM = aarch64-unknown-linux-gnu
folder_amd64 = target/$(PROFILE)
folder_arm64 = target/$(ARM)/$(PROFILE)
build_amd64 = $(shipped)
build_arm64 = rustup target add $(ARM) && CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc $(shipped) --target $(ARM)
release: PROFILE = release
# The programs are shipped without debug information, which takes time and memory to generate. `make bench` measures that same build.
release bench: export CARGO_PROFILE_RELEASE_DEBUG = false
release:
	$(foreach name,$(or $(ARCHITECTURES),""),$(if $(folder_$(name)),,$(error ARCHITECTURES has $(name); accepted: amd64, arm64)))
	./scripts/prerequisites release
	$(if $(filter amd64,$(ARCHITECTURES)),$(build_amd64))
	$(if $(filter arm64,$(ARCHITECTURES)),$(build_arm64))
	rm -rf target/dist
	./scripts/package target/dist $(foreach name,$(ARCHITECTURES),$(name)=$(folder_$(name)))
	$(if $(filter arm64,$(ARCHITECTURES)),./scripts/arm64-test target/dist/*-image-arm64.tar)
	@./scripts/prove --status || echo "NOT PROVED: the parts above have not passed on this code; run make prove"

# Upgrades and rollbacks between two builds, on a lab and on Kubernetes. With PROFILE=release, it installs the programs of a release.
upgrade-test: export HOLDFAST_BUILDS = $(CURDIR)/target/upgrade
upgrade-test:
	./scripts/prerequisites tests cluster
	$(programs)
	./scripts/upgrade-builds $(PROFILE)
	$(MAKE) programs PROFILE=lab
	scripts/nextest prove --test e2e --no-capture releases::
	./scripts/kubernetes-installation upgrade upgrade-apply upgrade-shared

# The documentation as a site that works offline. Open target/docs/index.html.
docs:
	./scripts/docs target/docs

# All programs, in target/lab.
programs:
	$(programs)

# A release build, for images.
build:
	scripts/with-build-tools cargo build --release --locked --workspace --exclude test-features --bins

# Licences, advisories and sources of the dependencies. Also part of `make test`.
deny:
	./scripts/deny

# All scenarios of tests/kubernetes, on a temporary cluster.
kubernetes-e2e:
	./scripts/prerequisites tests cluster
	$(programs)
	./scripts/kubernetes-e2e --run-ignored all
	./scripts/kubernetes-installation
