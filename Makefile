# Skep's build and test tasks. `make help` lists them. The machine's own Node is used only to run npm.
# Everything else runs on the pinned Node that npm installs (node_modules/node-linux-*/bin/node).

HOST_ARCH := $(if $(filter aarch64 arm64,$(shell uname -m)),arm64,x64)
NODE := $(CURDIR)/node_modules/node-linux-$(HOST_ARCH)/bin/node --disable-warning=ExperimentalWarning
ARCH ?= $(HOST_ARCH)
SEED ?=
MINUTES ?= 1
SECONDS ?= 300
FILES ?=
ONLY ?=
RESTART ?=
KINDS ?= all
VERSION ?=
SIGNING_KEY ?=

.PHONY: help setup check verify unit test test-rest test-full sim chaos site soak e2e machines mutants bench build package release docs demo node clean
.DEFAULT_GOAL := help

help: ## list these tasks
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "make %-9s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## install the npm dependencies (as root on Debian, also npm itself if it is missing)
	@bash scripts/setup.sh

check: setup ## check types, lint rules, formatting and the architecture rules
	@$(NODE) scripts/test/test.ts check

verify: setup ## check a change: run the checks and the unit tests that have not passed with the same inputs (FILES=... adds files)
	@$(NODE) scripts/test/test.ts --reuse check unit sim $(FILES)

unit: setup ## run the unit tests, which need no root and take a few minutes
	@$(NODE) scripts/test/test.ts unit

test: setup ## run the checks, unit tests, a short simulation, the build and the core end-to-end tests (FILES=... runs only those files)
	@$(NODE) scripts/test/test.ts $(or $(FILES),--suite short)

test-rest: setup ## run the tests of test-full that `make test` does not run (needs root)
	@$(NODE) scripts/test/test.ts --suite rest

test-full: setup ## run all tests except those of `make soak` (needs root)
	@$(NODE) scripts/test/test.ts

e2e: setup ## run only the end-to-end tests, on real engines in network namespaces (needs root)
	@$(NODE) scripts/test/test.ts e2e

sim: setup ## simulate clusters with faults (SEED=n sets the first seed, MINUTES=n the duration)
	@$(NODE) scripts/test/sim.ts $(if $(SEED),--seed $(SEED)) --minutes $(MINUTES)

chaos: setup ## inject power cuts, clock steps and new addresses into a real cluster (needs root; SEED=n, MINUTES=n; see test/chaos)
	@SEED=$(SEED) MINUTES=$(MINUTES) $(NODE) scripts/test/chaos.ts

site: setup ## let disks, nodes and backup targets fail under a real database, and restore its backups (needs root; SEED=n, MINUTES=n; see test/chaos)
	@SEED=$(SEED) MINUTES=$(MINUTES) $(NODE) scripts/test/chaos.ts site

machines: setup ## test deployment, reboot, power failure and upgrade on virtual machines (needs root; KINDS=... selects machines)
	@MACHINES="$(KINDS)" $(NODE) scripts/test/test.ts machines

soak: setup ## run or resume the list of long tests, and print a table of its parts (needs root; ONLY=... selects parts, RESTART=1 starts again, SECONDS=n is the fuzzers' total time)
	@$(NODE) scripts/test/soak.ts --seconds $(SECONDS) $(if $(SEED),--seed $(SEED)) $(if $(filter 1,$(RESTART)),--restart) $(ONLY)

mutants: setup ## plant bugs in Raft and in the code that guards data, and check that the tests find each (ONLY=... selects subjects)
	@$(NODE) scripts/test/mutants.ts $(ONLY)

bench: setup ## run the benchmarks and compare the results with their budgets (needs root; FILES=... selects files)
	@$(NODE) scripts/test/bench.ts $(FILES)

build: setup ## build the executable dist/agent, agent.tar.zst with its libraries, and the client agent-client.mjs (ARCH=arm64 builds agent-arm64)
	@$(NODE) scripts/build/build.ts --arch $(ARCH) --archive

package: build ## build the Debian package dist/skep_*.deb (ARCH=arm64 builds it for arm64)
	@$(NODE) scripts/build/deb.ts --arch $(ARCH)

release: setup ## build dist/release with the executables, archives and packages of both architectures, the client, a bill of materials, install.sh and SHA256SUMS (SIGNING_KEY=FILE signs it with an SSH key)
	@SIGNING_KEY="$(SIGNING_KEY)" $(NODE) scripts/build/release.ts

docs: setup ## regenerate docs/commands.md from the command tables
	@$(NODE) scripts/build/command-reference.ts

demo: setup ## demonstrate Skep on this machine, from a new cluster to a rolling update (needs root; CLUSTER=1 uses five nodes)
	@CLUSTER=$(CLUSTER) $(NODE) scripts/demo.ts

node: setup ## pin another Node version, which includes OpenSSL and nghttp2 (VERSION=26.11.0); run `make test-full` afterwards
	@$(NODE) scripts/build/pin-node.ts $(VERSION)

clean: ## remove the build output, and the cached virtual machines, images and Debian root directories (needs root)
	rm -rf dist .tap node_modules/.cache/skep
	rm -rf --one-file-system $(addprefix $(or $(SKEP_CACHE),/var/cache/skep)/,root-folders programs machines released applications)
