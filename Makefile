# Skep's tasks. `make help` lists them. Whatever Node the machine has only runs npm, once:
# everything else runs on the pinned Node that npm brings (node_modules/node-linux-*/bin/node).

HOST_ARCH := $(if $(filter aarch64 arm64,$(shell uname -m)),arm64,x64)
NODE := $(CURDIR)/node_modules/node-linux-$(HOST_ARCH)/bin/node --disable-warning=ExperimentalWarning
ARCH ?= $(HOST_ARCH)
SEED ?=
MINUTES ?= 1
SECONDS ?= 300
FILES ?=
KINDS ?= all
VERSION ?=

.PHONY: help setup check unit test test-rest test-full sim soak e2e machines mutants bench build package docs demo node clean
.DEFAULT_GOAL := help

help: ## this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "make %-9s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## packages of the lock file (installs npm first on a bare Debian, as root)
	@bash scripts/setup.sh

check: setup ## types, lint, format, and the shape of the house (test/tidy)
	@$(NODE) scripts/test/test.ts check

unit: setup ## tests of core, net and agent that need no root, in about a minute
	@$(NODE) scripts/test/test.ts unit

test: setup ## checks, unit tests, a short simulation, the build and the core end-to-end tests (FILES=... runs only those files)
	@$(NODE) scripts/test/test.ts $(or $(FILES),--suite short)

test-rest: setup ## every test of test-full that `make test` does not run (root)
	@$(NODE) scripts/test/test.ts --suite rest

test-full: setup ## all tests except those of `make soak` (root)
	@$(NODE) scripts/test/test.ts

e2e: setup ## only the tests on real engines in network namespaces (root)
	@$(NODE) scripts/test/test.ts e2e

sim: setup ## simulate clusters with faults (SEED=n repeats a run, MINUTES=n)
	@$(NODE) scripts/test/sim.ts $(if $(SEED),--seed $(SEED)) --minutes $(MINUTES)

machines: setup ## the main story, a reboot, a power cut and an upgrade on real machines (root; KINDS=... for some)
	@MACHINES="$(KINDS)" $(NODE) scripts/test/test.ts machines

soak: setup ## long tests on clusters and real machines, then seeds and fuzzers for SECONDS=n
	@MACHINES=all $(NODE) scripts/test/test.ts long machines
	@SURFACES_SEED=$$(date +%s) SURFACES_SECONDS=60 $(NODE) scripts/test/test.ts test/e2e/api/wrong-input.test.ts
	@$(NODE) scripts/test/soak.ts --seconds $(SECONDS)

mutants: setup ## plant classic bugs of Raft one by one; the simulator must find each
	@$(NODE) scripts/test/mutants.ts

bench: setup ## figures beside the budgets (root; FILES=... for some files)
	@$(NODE) scripts/test/bench.ts $(FILES)

build: setup ## dist/agent, one executable, and agent.tar.zst with its libraries (ARCH=arm64: agent-arm64)
	@$(NODE) scripts/build/build.ts --arch $(ARCH) --archive

package: build ## dist/skep_*.deb, for apt (ARCH=arm64: for that one)
	@$(NODE) scripts/build/deb.ts --arch $(ARCH)

docs: setup ## regenerate docs/commands.md from the command tables
	@$(NODE) scripts/build/command-reference.ts

demo: setup ## the main story on this machine, from nothing to a rolling update (root; CLUSTER=1: on five)
	@CLUSTER=$(CLUSTER) $(NODE) scripts/demo.ts

node: setup ## pin another Node, and with it OpenSSL and nghttp2 (VERSION=26.11.0); then make test-full
	@$(NODE) scripts/build/pin-node.ts $(VERSION)

clean: ## remove what was built, and the machines and root folders of Debian releases (root)
	rm -rf dist .tap node_modules/.cache/skep
	rm -rf --one-file-system $(addprefix $(or $(SKEP_CACHE),/var/cache/skep)/,root-folders programs machines released)
