# The commands of README.md, and a few that they are made of. All of them need root.

# The programs that people run. `--profile lab` (Cargo.toml) takes a third of a release's time.
PROFILE = lab
programs = cargo build --profile $(PROFILE) --locked --bins -p replicator -p holder -p csi-node -p csi-controller -p cli -p join
holdfast = target/$(PROFILE)/holdfast

.PHONY: demo kubernetes test prove soak bench csi-sanity kubernetes-e2e build lint deny

demo:
	./scripts/prerequisites
	$(programs)
	$(holdfast) lab demo

# A real Kubernetes cluster on this machine with Holdfast and PostgreSQL, and the demo's story on it. It stays until
# `target/lab/holdfast lab kubernetes down`.
kubernetes:
	./scripts/prerequisites
	$(programs)
	$(holdfast) lab kubernetes up
	$(holdfast) lab kubernetes demo

test:
	./scripts/prerequisites tests
	./scripts/test

# The same with all that the deep rigs have, and mutants of what is new: for a change of the core, or a release.
prove:
	./scripts/prerequisites prove
	./scripts/test prove

# The suite that every CSI driver is measured with, against the real plugins on a lab (docs/csi.md). Part
# of `make test`, too.
csi-sanity:
	./scripts/prerequisites tests
	$(programs)
	cargo test --profile lab --locked --workspace --test csi_sanity

# PostgreSQL under fire, as long as wanted: `make soak ROUNDS=500 SEED=7`.
ROUNDS ?= 50
SEED ?= 0
soak:
	./scripts/prerequisites
	$(programs)
	$(holdfast) lab soak --rounds $(ROUNDS) --seed $(SEED)

# Against a bare disk and against peers (docs/performance.md). QUICK=1: the bare disk only. CEPH=1: Ceph, too.
# It measures what users run, a release; QUICK=1 takes the lab's programs, which are built in a third of the time.
bench: PROFILE = $(if $(QUICK),lab,release)
bench:
	./scripts/prerequisites bench $(if $(QUICK),,peers) $(if $(CEPH),ceph)
	$(programs) -p bench
	PATH="$$PATH:/usr/sbin:/sbin" target/$(PROFILE)/bench $(if $(QUICK),--quick) $(if $(CEPH),--ceph) $(OPTIONS)

# For images: everything optimised.
build:
	cargo build --release --locked --workspace --bins

lint:
	cargo fmt --all --check
	cargo clippy --profile lab --locked --workspace --all-targets -- -D warnings

# Licences, advisories, sources of the dependencies. Part of `make test`, too.
deny:
	./scripts/deny

# All scenarios of tests/kubernetes, on a cluster that is made for them.
kubernetes-e2e:
	./scripts/prerequisites tests
	$(programs)
	./scripts/kubernetes-e2e "$$(./scripts/kubernetes-programs)"
