# Run `make` to list the targets. They write their build output to .venv/, build/, dist/ and ~/.cache/oarlock.
PYTHON ?= python3
BIN := .venv/bin
TIERS ?=
MUST ?=
# These tiers may be skipped, or may skip tests, even if MUST lists them.
OPTIONAL_TIERS ?=
SHELL := /bin/bash

.PHONY: help venv lock format format-console screenshots check docs test test-long sim mutants demo dashboard kind kube test-existing kube-plan kube-clean bench bench-large image dist release clean
.DEFAULT_GOAL := help

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "make %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# .venv is installed in two steps: the runtime dependencies, which are enough for `make demo`, and then the test tools.
PIP := $(BIN)/python -m pip --quiet --disable-pip-version-check install
OLD := Oarlock requires Python 3.15 or newer. To use a different interpreter, run: make PYTHON=python3.15 ...

venv: .venv/ready ## Install all dependencies from the lock files into .venv (requires Python 3.15 or newer with venv)

# An existing environment keeps its interpreter, because creating it again with a different Python would mix the two.
.venv/member: requirements/node.txt requirements/build.txt pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit("$(OLD)" if sys.version_info < (3, 15) else 0)'
	@echo "Installing the runtime dependencies into .venv (105 MB, about a minute)"
	@$(BIN)/python -c "import pip" 2>/dev/null || $(PYTHON) -m venv --clear .venv
	@$(PIP) --require-hashes -r requirements/node.txt -r requirements/build.txt
	@$(PIP) --no-deps --no-build-isolation -e .
	@touch $@

# The tests import only a small part of these packages, so bytecode is compiled on import instead of at installation.
.venv/ready: .venv/member requirements/dev.txt
	@echo "Installing the test dependencies into .venv (another 250 MB, about a minute)"
	@$(PIP) --no-compile --require-hashes -r requirements/dev.txt
	@touch $@

lock: ## Upgrade the dependencies and rewrite the lock files (requires uv)
	for extra in "node.txt" "operator.txt --extra operator" "dev.txt --extra dev requirements/build.in" build.txt audit.txt; do \
	  set -- $$extra; out=$$1; shift; from=requirements/$${out%.txt}.in; [ -e $$from ] || from=pyproject.toml; \
	  UV_CUSTOM_COMPILE_COMMAND="make lock" uv pip compile -q $$from $$* --universal --python-version 3.15 \
	    --generate-hashes --no-annotate --upgrade -o requirements/$$out || exit 1; done

LOCKS := requirements/*.txt
.PHONY: audit
audit: ## Fail if PyPI has a security advisory for a locked package
	@$(PYTHON) -m venv --clear build/audit
	@build/audit/bin/python -m pip --quiet --disable-pip-version-check install --require-hashes -r requirements/audit.txt
	@status=0; for lock in $(LOCKS); do echo "$$lock:"; \
	  build/audit/bin/pip-audit --strict --disable-pip --require-hashes -r $$lock || status=1; done; exit $$status

format: .venv/ready ## Format the code and apply automatic lint fixes
	$(BIN)/ruff check --fix-only --quiet . ; $(BIN)/ruff format .

format-console: .venv/ready ## Format, lint and type-check the web console's files (requires Node.js)
	@$(BIN)/python -m tools.console.check --write

check: .venv/ready ## Run the static checks: lint, formatting, types, imports, generated files, lock files, docs (under 2 min)
	@$(BIN)/python tools/check.py

docs: .venv/ready ## Build the manual as a searchable site in build/site, and fail on broken links
	@$(BIN)/python -m tools.docs_site

screenshots: .venv/ready ## Regenerate the pictures of the web console in docs/images (requires Debian's Chromium and the font Inter)
	@$(BIN)/python -m tools.ci.run --prepare screenshots
	@$(BIN)/python -m tools.console.screenshots

test: .venv/ready ## Run the quick tests (about 2 min); use TIERS=all for everything that CI runs, or name tiers: TIERS="unit property"
ifeq ($(strip $(TIERS)$(MUST)),)
	@env -u PYTHONDONTWRITEBYTECODE $(BIN)/python -m pytest -n logical --maxprocesses 8 --dist worksteal $(PYTEST_OPTIONS)
else
	@$(BIN)/python -m tools.ci.run $(TIERS) $(if $(MUST),--must "$(filter-out $(OPTIONAL_TIERS),$(MUST))")
endif

test-long: .venv/ready ## Run everything that CI omits, and record the results in the manual (about 19 hours); run a piece with MINUTES=N, or with PART=tiers|e2e|chaos|alerts|deployment|etcd|kubernetes|large-store|limits|mutants|soak and ONLY="NAME;NAME"
	@$(BIN)/python -m tools.ci.long $(PART) $(if $(HOURS),--hours $(HOURS)) $(if $(FIXED),--fixed) $(if $(ONLY),--only "$(ONLY)") $(if $(MINUTES),--minutes $(MINUTES))

SEEDS ?= 20
HOURS ?=
FROM ?= 0
GOLDEN ?=

sim: .venv/ready ## Simulate clusters under faults for SEEDS=N seeds, starting at FROM=K; GOLDEN=DIR saves the traces of failures
	@$(BIN)/python -m tests.simulation --seeds $(SEEDS) --from $(FROM) $(if $(GOLDEN),--golden $(GOLDEN))

mutants: .venv/ready ## Check that the tests catch each mutant (a deliberate bug) of the member and the operator (about half an hour)
	@$(BIN)/python -m tests.mutants

demo: .venv/member ## Run a local three-member cluster and print the URL of its web console; press Ctrl-C to stop it
	@$(BIN)/oarlock dev

dashboard: ## Run three members, Prometheus and Grafana, and print the URL of the dashboard (requires Docker with Compose)
	@$(PYTHON) -m tools.laptop.dashboard

kind: ## Run the operator and a three-member cluster in the kind cluster oarlock-demo (requires Docker, kind, kubectl and Helm)
	@$(PYTHON) -m tools.laptop.kind

STORE := etcd
kube: kube-plan .venv/ready ## Run a local three-node Kubernetes cluster with the operator until Ctrl-C (requires root and Go; STORE=oarlock replaces its etcd)
	@$(BIN)/python -m tools.kube.playground $(STORE)

KUBECTL ?= kubectl
test-existing: .venv/ready ## Run the basic Kubernetes scenario on an existing cluster without Oarlock: KUBE_FILE=KUBECONFIG_FILE KUBE_CONTEXT=NAME
	@$(BIN)/python -m pytest -s tests/e2e/test_smoke.py --kubeconfig="$(KUBE_FILE)" --context="$(KUBE_CONTEXT)" --kubectl="$(KUBECTL)"

kube-plan:
	@$(PYTHON) -m tools.kube.footprint plan

kube-clean: ## Remove everything that `make kube` left on this host
	@$(PYTHON) -m tools.kube.footprint clean

BENCHMARKS := etcd_api python_client kubernetes_load member_costs coordination reactions machines noisy_clients partial_failures archive
bench: .venv/ready ## Benchmark Oarlock and etcd, and update docs/concepts/performance.md and benchmarks/README.md (about 165 minutes; requires root, Go and an idle host)
	@$(BIN)/python -m tools.ci.run --prepare bench
	@status=0; for module in benchmarks $(BENCHMARKS:%=benchmarks.%); do \
	  $(BIN)/python -m $$module --write || status=1; done; exit $$status

GB ?= 3
bench-large: .venv/ready ## Benchmark a store of GB=N gigabytes and a slow disk, and update benchmarks/README.md (requires root, Go and an idle host)
	@$(BIN)/python -m tools.ci.run --prepare bench
	@status=0; for parts in "large --gb $(GB)" "small --limited-disk"; do \
	  $(BIN)/python -m benchmarks.large_store $$parts --write || status=1; done; \
	  $(BIN)/python -m benchmarks.archive large --gb $(GB) --write || status=1; exit $$status

image: .venv/ready ## Build the member and operator images as OCI archives, without a registry (requires root)
	@for target in node operator; do $(BIN)/python tools/images/build.py $$target; done

dist: .venv/member ## Build the wheels, the charts and install.yaml in dist/, for images in REGISTRY=HOST/OWNER
	@$(BIN)/python -m tools.release "$$REGISTRY"

release: .venv/member ## Build dist/, and push the images and charts of TAG=vVERSION to REGISTRY=HOST/OWNER (requires Docker)
	@$(BIN)/python -m tools.release "$$REGISTRY" --publish="$$TAG"

clean: ## Delete .venv, the build output and the caches in this directory
	rm -rf build dist .cache .venv .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
