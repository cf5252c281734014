# Duet. `make help` lists the targets.
#
# All clones on a machine share one target folder, so RocksDB is compiled only once. CARGO_TARGET_DIR chooses another.
CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/duet
CARGO_TARGET_DIR ?= $(HOME)/.cache/duet/target
export CARGO_TARGET_DIR
# Builds in folders below it share the objects of RocksDB.
export DUET_ROCKSDB_OBJECTS ?= $(CARGO_TARGET_DIR)/rocksdb-objects
# Use ccache if it is installed. RocksDB takes most of the first build.
ifneq ($(wildcard /usr/lib/ccache/cc),)
export PATH := /usr/lib/ccache:$(PATH)
endif
# tools/deps unpacks the tools of checks, long tests and benchmarks here.
export PATH := $(CACHE)/tools/bin:$(PATH)

BIN := $(CARGO_TARGET_DIR)/debug
CRATES ?= proto transport routing client cli command transfer demo store typed gate recovery engine-strong engine-eventual
SEEDS ?= 200
SIMS ?= product
DIR ?= $(CURDIR)/.playground
BENCH ?= $(CARGO_TARGET_DIR)/bench
TRAIN := $(CARGO_TARGET_DIR)/train

# All development builds select the same packages, features and development dependencies, so that each crate is compiled once.
# It is the example that adds the development dependencies.
CARGO := tools/with-rocksdb cargo
WORKSPACE := --workspace --no-default-features
PROGRAMS := --bin duet --bin duetd --example first
# Returns Cargo for a build that has its programs in another folder, and shares the compiled dependencies.
CARGO_INTO = CARGO_BUILD_BUILD_DIR=$(CARGO_TARGET_DIR) CARGO_TARGET_DIR=$(1) $(CURDIR)/$(CARGO)
# Long tests have optimized programs, with the allocator of releases.
OPTIMIZED := $(WORKSPACE) --features duet-node/jemalloc --config .cargo/optimized.toml
OPTIMIZED_BIN := $(CARGO_TARGET_DIR)/optimized/debug
OPTIMIZED_CARGO := $(call CARGO_INTO,$(CARGO_TARGET_DIR)/optimized)

# Releases are compiled with a profile of the running programs (specs/performance.md). PROFILE= disables it. All release
# builds need the same flags, otherwise cargo compiles everything again.
PROFILE ?= tools/profile/duet.profdata.gz
X86 := $(filter x86_64,$(shell uname -m))
ifneq ($(PROFILE),)
# The name contains a checksum, and the file is written only once. Cargo compiles everything again if the file is newer.
PROFDATA := $(CARGO_TARGET_DIR)/profile/$(shell cksum <$(PROFILE) | cut -d' ' -f1).profdata
BY_PROFILE := -Cprofile-use=$(PROFDATA) -Cllvm-args=-pgo-warn-missing-function=false -Cllvm-args=-no-pgo-warn-mismatch
endif
# These names include the types of generic functions, which helps in the output of a profiler.
NAMES := -Csymbol-mangling-version=v0
# The profile knows a private function by the number of its codegen unit. With several units, a small change renumbers them, and
# most of a crate loses its counts without a warning.
ONE_UNIT := CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1
TUNED = ROCKSDB_COMPILE=1 $(ONE_UNIT) RUSTFLAGS="$(strip $(RUSTFLAGS) $(NAMES) $(if $(X86),--cfg duet_sse42) $(1))" cargo build --release
RELEASE = $(call TUNED,$(BY_PROFILE))
DUETD := $(CARGO_TARGET_DIR)/release/duetd
DUET := $(CARGO_TARGET_DIR)/release/duet

.DEFAULT_GOAL := help
.PHONY: help deps all-deps build release profile demo playground clean clean-playground
.PHONY: check check-crates fix test test-fast test-programs test-all long-product long-simulations long-tests planted-seeds upgrade-test drill sim chaos model soak
.PHONY: man static packages dist image manifests deb deb-test
.PHONY: bench bench-build load-program endurance

help: ## lists the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{printf "  %-16s %s\n", $$1, $$2}'

deps: ## installs the tools that the build needs, or names them
	@sh tools/deps

build: deps ## builds duetd and duet; ROCKSDB=source never takes a RocksDB that is already built
	$(CARGO) build $(WORKSPACE) $(PROGRAMS)

release: deps $(PROFDATA) ## builds optimized duetd and duet
	$(RELEASE) -p duet-node -p duet-cli

ifneq ($(PROFILE),)
$(PROFDATA):
	@mkdir -p $(@D)
	gzip -dc $(PROFILE) >$@.part && mv $@.part $@
endif

# For instrumented programs, Rust lets the linker keep unused functions. These call parts of RocksDB that are not compiled.
PRUNE := -Clink-arg=-Wl,--gc-sections
# With the default of one counter for each indirect call, instrumented programs run out of them, and warn about it.
COUNTERS := -Cllvm-args=-vp-counters-per-site=8
# Build scripts and macros also write counts. These go to another folder and are not used.
profile: load-program ## renews the profile for release builds (compiles everything again; needs llvm-profdata)
	rm -rf $(TRAIN)/raw
	CARGO_TARGET_DIR=$(TRAIN) LLVM_PROFILE_FILE=$(TRAIN)/build/%m.profraw $(call TUNED,-Cprofile-generate=$(TRAIN)/raw $(PRUNE) $(COUNTERS)) -p duet-node -p duet-cli
	tools/profile/train $(TRAIN)/release $(LOAD)/release
	tools/profile/counts $(TRAIN)/raw tools/profile

demo: build ## shows both modes on three nodes: a killed leader, a partition, and mode switches under load
	$(BIN)/duet demo

playground: build ## runs three nodes and three sites on this machine until Ctrl-C (DIR=…)
	$(BIN)/duet playground --sites 3 --dir $(DIR)

all-deps:
	@sh tools/deps all

# For rustdoc, it is `--examples` that adds the development dependencies.
EVERYTHING := --workspace --all-features

check: ## checks formatting, lints, documentation, licences, advisories and alerts; changes no file
	@sh tools/deps check
	cargo fmt --all --check
	$(CARGO) clippy $(EVERYTHING) --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc $(EVERYTHING) --lib --examples --no-deps --document-private-items
	tools/check-selections flake
	tools/check-macos
	cargo deny check bans licenses sources
	@sh tools/advisories
	cd packaging/prometheus && promtool check rules duet.rules.yml && promtool test rules duet.rules.test.yml
	nix-instantiate --parse flake.nix packaging/module.nix >/dev/null
	tools/languages check

check-crates: deps ## checks that each crate and its tests compile alone, as with cargo test -p
	tools/check-selections crates

fix: ## formats, and applies the lints that clippy can apply itself
	cargo fmt --all
	$(CARGO) clippy $(EVERYTHING) --all-targets --fix --allow-dirty --allow-staged
	tools/languages fix

test-fast: deps ## tests the crates that need no RocksDB, or some of them: CRATES="client cli"
	cargo test $(addprefix -p duet-,$(CRATES)) --no-default-features --config .cargo/optimized.toml --lib --bins --tests

# Tests with real processes mostly wait, so even a small machine runs several at once.
THREADS ?= $(shell echo $$(($$(getconf _NPROCESSORS_ONLN) / 2 + 3)))
# The optimized build of `make test-all` runs these in a fraction of the time. A seed is the same run in all builds.
RUN_LATER := $(if $(filter test-all,$(MAKECMDGOALS)),--skip ::first_seeds)
test: build ## runs unit tests, simulations and real processes; needs no root and no further tool: ONLY=part-of-a-name
	@tools/summarize $(CARGO) test $(WORKSPACE) --no-fail-fast -- --test-threads $(THREADS) $(RUN_LATER) $(ONLY)

test-programs: deps
	$(CARGO) build $(WORKSPACE) --bins --tests --examples
	$(OPTIMIZED_CARGO) build $(OPTIMIZED) $(PROGRAMS) --test simulation --test model --test models

# The last release, from the repository's history. It shares the compiled dependencies of `make build`, so it gets the present
# profiles and versions. Its own crates differ in one setting, so that Cargo tells them from the present ones.
RELEASED ?= caec20c
RELEASED_BUILD := $(CARGO_TARGET_DIR)/released/$(RELEASED)
export DUET_RELEASED_BIN_DIR ?= $(RELEASED_BUILD)/debug
$(RELEASED_BUILD)/debug/duet:
	rm -rf $(RELEASED_BUILD) && mkdir -p $(RELEASED_BUILD)/source
	git archive $(RELEASED) | tar x -m -C $(RELEASED_BUILD)/source
	cp .cargo/config.toml $(RELEASED_BUILD)/source/.cargo
	sed -i '/^\[profile\./,$$d' $(RELEASED_BUILD)/source/Cargo.toml
	sed -n '/^\[profile\./,$$p' Cargo.toml >>$(RELEASED_BUILD)/source/Cargo.toml
	cp Cargo.lock $(RELEASED_BUILD)/source && cd $(RELEASED_BUILD)/source && cargo update --quiet --workspace
	cd $(RELEASED_BUILD)/source && CXX=$(CURDIR)/tools/rocksdb-c++ CARGO_INCREMENTAL=0 \
	 $(call CARGO_INTO,$(RELEASED_BUILD)) build --locked $(WORKSPACE) $(PROGRAMS) \
	 $$(sed -n 's/^name = "\(duet-.*\)"/--config profile.dev.package.\1.codegen-units=3/p' Cargo.lock)

test-all: test all-deps test-programs $(RELEASED_BUILD)/debug/duet ## also runs the tests that take long, or need root or other programs
	tools/go-programs
	$(MAKE) --jobs 3 --keep-going long-product long-simulations long-tests

# These tests of the model take no seeds, and `make test` has run them.
SAME_AS_IN_TEST := --skip finds_ --skip refresh:: --skip scenarios::
# Simulations do not depend on real time. They run in the time that the other tests leave idle.
long-simulations:
	DUET_EVENTUAL_SEEDS=40 nice -n 19 env $(OPTIMIZED_CARGO) test $(OPTIMIZED) --test model -- --include-ignored $(SAME_AS_IN_TEST)
	nice -n 19 env $(OPTIMIZED_CARGO) test $(OPTIMIZED) --test models -- --ignored
	nice -n 19 env $(OPTIMIZED_CARGO) test $(OPTIMIZED) --test simulation -- --include-ignored --skip simulations::product::

# This test takes a third of their time, so it must not begin last.
long-product:
	nice -n 19 env $(OPTIMIZED_CARGO) test $(OPTIMIZED) --test simulation -- --include-ignored simulations::product::

LONG_TESTS := DUET_BIN_DIR=$(OPTIMIZED_BIN) $(CARGO) nextest run $(WORKSPACE) --tests --run-ignored only
long-tests:
	$(LONG_TESTS) -E 'not binary(/^(simulation|models?)$$/)' $(ONLY)

upgrade-test: all-deps test-programs $(RELEASED_BUILD)/debug/duet ## upgrades a running cluster of the last release to this build, under load
	$(LONG_TESTS) --no-capture -E 'binary(processes) & test(/^(upgrade|released_commands)::/)'

drill: ## moves Kubernetes from etcd to Duet and back, with a lost disk, a restore and a recovery: MEGABYTES=1000
	@sh tools/deps drill
	$(OPTIMIZED_CARGO) build $(OPTIMIZED) $(PROGRAMS) --example drill
	$(OPTIMIZED_BIN)/examples/drill $(MEGABYTES)

# The optimizer saves more time than it takes from 10 seeds on, and its highest level from 500 on. A seed is the same run in all builds.
SIMULATE = DUET_SIM_FROM=$(FROM) DUET_SIM_BUG=$(BUG) $(OPTIMIZED_CARGO) test --test simulation $(1) -- --no-capture the_selected_seeds_pass
sim: deps ## simulates whole clusters with any seeds: SIMS="product strong" FROM=0 SEEDS=1000 BUG=name
	DUET_SIM_SIMS="$(SIMS)" DUET_SIM_SEEDS=$(SEEDS) \
	 $(call SIMULATE,$(shell [ $(SEEDS) -ge 500 ] && echo --profile soak -p duet-tests || { [ $(SEEDS) -ge 10 ] && echo $(OPTIMIZED); } || echo $(WORKSPACE)))

chaos: FROM ?= $(shell date +%s)000
chaos: deps ## simulates the whole product with new seeds, and counts what was checked: MINUTES=10 FROM=seed
	DUET_SIM_SIMS="product site_outages restore_under_faults recovery_under_faults repair_under_faults ways_in sessions availability rewind" \
	 DUET_SIM_MINUTES=$(or $(MINUTES),10) $(call SIMULATE,$(OPTIMIZED))

planted-seeds: deps ## stores the seeds that find the planted bugs, so that their tests need not search
	DUET_SIM_STORE_SEEDS=1 $(OPTIMIZED_CARGO) test $(OPTIMIZED) --test simulation -- --ignored planted::

model: ## explores the models of the mode switch exhaustively (several minutes)
	$(OPTIMIZED_CARGO) run -p duet-model --config .cargo/optimized.toml

soak: deps ## runs the simulations and the model of anti-entropy with many seeds, and the planner at its full size
	$(MAKE) sim SEEDS=2000
	DUET_EVENTUAL_SEEDS=5000 $(OPTIMIZED_CARGO) test $(OPTIMIZED) --test model seeded::
	DUET_PLACED=10000 $(OPTIMIZED_CARGO) test $(OPTIMIZED) --lib -- --ignored placement::

PAGES := $(CARGO) build -q $(WORKSPACE) $(PROGRAMS) --bin duet-pages && $(BIN)/duet-pages
man: deps ## writes the manual pages and completions to pages/ in the target folder
	$(PAGES) $(CARGO_TARGET_DIR)/pages

# Static programs run on every Linux.
DIST := $(CARGO_TARGET_DIR)/dist
static: deps $(PROFDATA)
	packaging/dist/libraries $(DIST)/libraries
	DUET_STATIC=$(DIST)/libraries $(RELEASE) -p duet-node -p duet-cli

packages: ## writes the wheel for Python and the archive for npm to dist/ in the target folder; needs pip and npm
	packaging/dist/packages "$(DIST)"

dist: packages static man ## also writes an archive with both programs and install.sh, for any Linux
	packaging/dist/archive $(CARGO_TARGET_DIR)/release $(CARGO_TARGET_DIR)/pages $(DIST)

image: static ## writes an OCI image to dist/ in the target folder; needs no container engine
	packaging/image $(CARGO_TARGET_DIR)/release $(DIST)/duet-image.tar

manifests: ## renews packaging/kubernetes/duet.yaml from the chart
	@sh tools/test-tools helm
	packaging/kubernetes/plain >packaging/kubernetes/duet.yaml.new && mv packaging/kubernetes/duet.yaml.new packaging/kubernetes/duet.yaml

PACKED := $(CARGO_TARGET_DIR)/release/packed
deb: release ## builds a Debian package in debian/ of the target folder; needs cargo-deb
	rm -rf $(CARGO_TARGET_DIR)/release/pages
	$(PAGES) $(CARGO_TARGET_DIR)/release/pages
	gzip -9n $(CARGO_TARGET_DIR)/release/pages/man*/*
	@cargo deb --version >/dev/null 2>&1 || { echo "cargo-deb is not installed: cargo install cargo-deb --locked" >&2; exit 1; }
	mkdir -p $(PACKED) && cp $(DUETD) $(DUET) $(PACKED)
	strip -g $(PACKED)/duet $(PACKED)/duetd
	cargo deb --no-build --no-strip -p duet-package -o $(CARGO_TARGET_DIR)/debian/

deb-test: deb ## installs, runs, upgrades, removes and purges the package in a container; needs root
	@sh tools/test-tools container
	tests/containers/boot tests/containers/package.sh "$$(ls -t $(CARGO_TARGET_DIR)/debian/duet_*.deb | head -n 1)"

# The load has no profile, like the programs of users. Built together with duetd, it would add features to that.
LOAD ?= $(CARGO_TARGET_DIR)/load
load-program: deps
	CARGO_TARGET_DIR=$(LOAD) cargo build --release -p duet-benchmarks

# All benchmarks measure the programs of the archive, unless DUET_BIN_DIR names the folder of other programs.
MEASURED := $(DIST)/measured
bench-build: all-deps dist load-program
	rm -rf $(MEASURED) && mkdir -p $(MEASURED)
	tar xf "$$(ls -t $(DIST)/duet-*.tar.gz | head -n 1)" -C $(MEASURED) --strip-components=1

# Options: ROUNDS=5, SECONDS=5 for each measurement, CONNECTIONS=1 of Duet's clients, RECORDS=10000000 for `scale`, and
# SHORT=1 for a quick run whose results have no meaning. The load shares the machine with the measured system, so it always
# gets one thread.
MEASURE = TOKIO_WORKER_THREADS=1 DUET_BIN_DIR=$(or $(DUET_BIN_DIR),$(MEASURED)/bin) $(LOAD)/release/duet-benchmark
ASKED = $(BENCH) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(SECONDS),--seconds $(SECONDS)) \
        $(if $(CONNECTIONS),--connections $(CONNECTIONS)) $(if $(RECORDS),--records $(RECORDS)) $(if $(SHORT),--short) \
        $(if $(ONLY),--only "$(ONLY)")
SIZES = $(addprefix --megabytes ,$(or $(MEGABYTES),$(if $(SHORT),20))) $(addprefix --minutes ,$(or $(MINUTES),$(if $(SHORT),1)))

# Most benchmarks take the same options. These have their own.
ARGUMENTS_builds = $(ASKED) --other $(OTHER)
ARGUMENTS_figures = $(ONLY) $(SIZES)
ARGUMENTS_floor = $(BENCH)
ARGUMENTS_sites = $(BENCH) $(if $(SHORT),--short)
ARGUMENTS_switch = $(BENCH) $(if $(SHORT),--short)
ARGUMENTS_wide = $(ASKED) $(if $(SEED),--seed $(SEED))

bench: bench-build ## measures one benchmark of specs/testing.md, or all of specs/performance.md as root: NAME=etcd BENCH=folder SHORT=1
ifdef NAME
	$(MEASURE) $(NAME) $(if $(filter undefined,$(origin ARGUMENTS_$(NAME))),$(ASKED),$(ARGUMENTS_$(NAME)))
else
	for name in etcd etcd-api kubernetes http large nats redis scale; do $(MEASURE) $$name $(ASKED) || exit; done
	$(MEASURE) plot $(BENCH)
	$(MEASURE) switch $(ARGUMENTS_switch)
	$(MEASURE) sites $(ARGUMENTS_sites)
	$(MEASURE) figures failover catch-up restart memory history visible
	$(MEASURE) figures strong-replica eventual-replica disk-writes steady $(SIZES)
	$(MEASURE) tenants $(ASKED) --only strong
endif

endurance: bench-build ## checks a cluster under load and faults, and plots its resources: MINUTES=60 RATE=500 MEGABYTES=200 SEED=1
	$(MEASURE) endurance $(BENCH) --minutes $(or $(MINUTES),60) $(if $(RATE),--rate $(RATE)) \
	 $(if $(MEGABYTES),--megabytes $(MEGABYTES)) $(if $(SEED),--seed $(SEED))

clean: ## removes all that make has created: builds, tools, and the playground in this clone
	@sh tools/clean "$(CARGO_TARGET_DIR)" "$(CACHE)"

clean-playground: ## removes the folder of the playground
	rm -rf $(DIR)
