# A dozen verbs; `make` alone lists them. Everything they make is under .venv/, build/ and ~/.cache/oarlock.
PYTHON ?= python3
BIN := .venv/bin
TIERS ?=
MUST ?=
ifdef ROTATION
export OARLOCK_ROTATION := $(ROTATION)
endif
SHELL := /bin/bash

.PHONY: help venv lock format check docs test rotation test-long sim mutants demo kube kube-plan kube-clean bench image clean
.DEFAULT_GOAL := help

help: ## these lines
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "make %-10s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# .venv is made in two steps: what a member needs, which is enough for `make demo`, and then what the tests need.
PIP := $(BIN)/python -m pip --quiet --disable-pip-version-check install
OLD := Oarlock needs Python 3.11 or newer. If you have one under another name: make PYTHON=python3.13 ...

venv: .venv/ready ## the environment with everything, from the lock files (needs Python >= 3.11 with venv)

# An environment that exists keeps its Python: making it again with another one would mix the two.
.venv/member: requirements/node.txt requirements/build.txt pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit("$(OLD)" if sys.version_info < (3, 11) else 0)'
	@echo "Installing what a member needs into .venv: 105 MB, about a minute"
	@$(BIN)/python -c "import pip" 2>/dev/null || $(PYTHON) -m venv --clear .venv
	@$(PIP) --require-hashes -r requirements/node.txt -r requirements/build.txt
	@$(PIP) --no-deps --no-build-isolation -e .
	@touch $@

# Tests import a small part of these packages, and Python compiles that part when they do.
.venv/ready: .venv/member requirements/dev.txt
	@echo "Installing what the tests need into .venv: 250 MB more, about a minute"
	@$(PIP) --no-compile --require-hashes -r requirements/dev.txt
	@touch $@

lock: ## resolve the dependencies anew (needs uv)
	for extra in "node.txt" "operator.txt --extra operator" "dev.txt --extra dev requirements/build.in" "build.txt"; do \
	  set -- $$extra; out=$$1; shift; from=pyproject.toml; [ $$out != build.txt ] || from=requirements/build.in; \
	  UV_CUSTOM_COMPILE_COMMAND="make lock" uv pip compile -q $$from $$* --universal --python-version 3.11 \
	    --generate-hashes --no-annotate --upgrade -o requirements/$$out || exit 1; done

format: .venv/ready ## lay the sources out
	$(BIN)/ruff check --fix-only --quiet . ; $(BIN)/ruff format .

check: .venv/ready ## lint, format, types, import contracts, rendered manifests, lock files, age of evidence (under 2 min)
	@$(BIN)/python tools/check.py

docs: .venv/ready ## build the manual as a searchable site in build/site; a broken link is an error
	@$(BIN)/zensical build --strict --clean

test: .venv/ready ## the quick tests (under 10 min); TIERS=all: every one, TIERS="unit property": some
	@$(BIN)/python -m tools.ci.run $(TIERS) $(if $(MUST),--must "$(MUST)")

rotation: ## print the seeds and the Kubernetes scenario that CI runs for this commit, or for ROTATION=N
	@$(PYTHON) -m tools.ci.rotation

test-long: .venv/ready ## PART=e2e, chaos, alerts or mutants, or PART=soak HOURS=N: the longest tests; writes docs/evidence.md
	@$(BIN)/python -m tools.ci.long $(PART) $(HOURS) $(if $(FIXED),--fixed)

SEEDS ?= 20
HOURS ?=
FROM ?= 0
GOLDEN ?=

sim: .venv/ready ## SEEDS=N FROM=K: stories of whole clusters under faults; GOLDEN=DIR keeps the scripts of failures
	@$(BIN)/python -m tests.simulation --seeds $(SEEDS) --from $(FROM) $(if $(GOLDEN),--golden $(GOLDEN))

mutants: .venv/ready ## plant each known bug of the past, in node and operator, and hunt it (about 15 min)
	@$(BIN)/python -m tests.mutants

demo: .venv/member ## three members on this machine in one terminal, with curl lines to try; Ctrl-C ends them
	@$(BIN)/oarlock dev

kube: kube-plan .venv/ready ## a real Kubernetes of three nodes with the operator installed, until Ctrl-C (root, Go)
	@$(BIN)/python -m tools.kube.playground

kube-plan:
	@$(PYTHON) -m tools.kube.footprint plan

kube-clean: ## remove what `make kube` left on this machine
	@$(PYTHON) -m tools.kube.footprint clean

bench: .venv/ready ## the figures of docs/performance.md, beside etcd on this machine (under an hour, with nothing beside it)
	@$(BIN)/python -m tools.ci.run --prepare bench
	@$(BIN)/python -m benchmarks
	@$(BIN)/python -m benchmarks.coordination --write docs/performance.md

image: .venv/ready ## OCI archives of the two images, without a registry (root)
	@for target in node operator; do $(BIN)/python tools/images/build.py $$target; done

clean: ## everything that was built in this directory
	rm -rf build dist .cache .venv .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
