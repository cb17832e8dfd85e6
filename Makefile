# The commands of README.md and CONTRIBUTING.md. All but `check`, `lint`, `deny` and `build` need root and install packages.

# `--profile lab` (Cargo.toml) optimises only the I/O path, and builds in a third of the time of a release.
PROFILE = lab
shipped = cargo build --profile $(PROFILE) --locked --bins $(addprefix -p ,replicator fdstore csi-node csi-controller cli volume-bench join)
programs = $(shipped) -p lab
lab = target/$(PROFILE)/holdfast-lab

.PHONY: demo kubernetes check test prove soak bench csi-sanity conformance kubernetes-e2e programs release upgrade-test build lint deny

# A three-node storage cluster on this machine, PostgreSQL on a volume, and a failover.
demo:
	./scripts/prerequisites
	$(programs)
	$(lab) demo

# The same on a real Kubernetes cluster, which keeps running until `target/lab/holdfast-lab kubernetes down`.
kubernetes:
	./scripts/prerequisites
	$(programs)
	$(lab) kubernetes up
	$(lab) kubernetes demo

# Formatting, clippy, and the tests that touch no device. Needs no root.
check:
	./scripts/check

# Every check and test, with a fixed share of the simulators' seeds and of the Kubernetes scenarios.
test:
	./scripts/prerequisites tests
	./scripts/test

# All seeds, all scenarios, and mutation tests of what changed. Run it for a change to the core, and before a release.
prove:
	./scripts/prerequisites prove
	./scripts/test prove

# The CSI conformance suite against the real plugins on a lab (docs/csi.md). Also part of `make test`.
csi-sanity:
	./scripts/prerequisites tests
	$(programs)
	cargo test --profile lab --locked --workspace --test csi_sanity

# The External Storage suite of Kubernetes, on a temporary cluster (docs/csi.md): `make conformance FOCUS=topology JOBS=4`.
conformance:
	./scripts/prerequisites conformance
	$(programs)
	./scripts/conformance

# PostgreSQL under random faults: `make soak ROUNDS=500 SEED=7`.
ROUNDS ?= 50
SEED ?= 0
soak:
	./scripts/prerequisites
	$(programs)
	$(lab) soak --rounds $(ROUNDS) --seed $(SEED)

# Compares a release build with a bare disk, with an earlier commit and with other products (docs/performance.md).
# QUICK=1: the lab profile, against the bare disk only. CEPH=1: also against Ceph.
bench: PROFILE = $(if $(QUICK),lab,release)
bench:
	./scripts/prerequisites bench $(if $(QUICK),,peers) $(if $(CEPH),ceph)
	$(programs) -p bench -p scale -p terabytes
	target/$(PROFILE)/terabytes $(if $(QUICK),--gib 256)
	$(if $(QUICK),,HOLDFAST_BASELINE="$$(./scripts/baseline $(PROFILE))") \
	  PATH="$$PATH:/usr/sbin:/sbin" target/$(PROFILE)/bench $(if $(QUICK),--quick) $(if $(CEPH),--ceph) $(OPTIONS)
	PATH="$$PATH:/usr/sbin:/sbin" target/$(PROFILE)/scale $(if $(QUICK),--volumes 1000)

# The files of a release for amd64 and arm64, in target/dist (docs/install.md). Needs Debian on x86-64.
ARM = aarch64-unknown-linux-gnu
release: PROFILE = release
release:
	./scripts/prerequisites release
	rustup target add $(ARM)
	$(shipped)
	CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc $(shipped) --target $(ARM)
	rm -rf target/dist
	./scripts/package target/dist amd64=target/$(PROFILE) arm64=target/$(ARM)/$(PROFILE)
	./scripts/arm64-test target/dist/*-image-arm64.tar

# Upgrades and rollbacks between two builds, on a lab and with Helm. With PROFILE=release, it installs the programs of a release.
upgrade-test: export HOLDFAST_BUILDS = $(CURDIR)/target/upgrade
upgrade-test:
	./scripts/prerequisites tests
	$(programs)
	./scripts/upgrade-builds $(PROFILE)
	$(MAKE) programs PROFILE=lab
	PATH="$$PATH:/usr/sbin:/sbin" cargo test --profile lab --locked --workspace --test releases -- --nocapture
	./scripts/kubernetes-installation "$$(./scripts/kubernetes-programs)" upgrade

programs:
	$(programs)

# A release build, for images.
build:
	cargo build --release --locked --workspace --bins

lint:
	cargo fmt --all --check
	cargo clippy --profile lab --locked --workspace --all-targets -- -D warnings

# Licences, advisories and sources of the dependencies. Also part of `make test`.
deny:
	./scripts/deny

# All scenarios of tests/kubernetes, on a temporary cluster.
kubernetes-e2e:
	./scripts/prerequisites tests
	$(programs)
	./scripts/kubernetes-e2e "$$(./scripts/kubernetes-programs)"
