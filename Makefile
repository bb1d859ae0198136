# Every target makes what it needs: a fresh clone and `make demo` is all there is to it.
# PYTHON=/path/to/python3.15 picks the interpreter .venv is made with.

.DEFAULT_GOAL := help
.PHONY: help help-all demo run test test-area verify test-all check lowest portable chaos mixer bench docs site words lock release clean deploy-tools
export PYTHON
# The tests start thousands of processes, and each would compile the sources again.
unexport PYTHONDONTWRITEBYTECODE
ARGS ?=
MARKERS =
# Test files side by side, each process with servers of its own. They wait as much as they compute: each takes
# about a third of a core, so 6 is right for 2 cores. Nothing in a short form judges speed (tests/support/sizes.py).
JOBS ?= 6

define HELP
Try it
  make demo           run 500 jobs on an embedded PostgreSQL (about a minute)
  make run            start a supervisor on SUPERVISOR_DATABASE_URL, or on the embedded PostgreSQL

Change it
  make check          run ruff, mypy, pyright and the import contracts
  make test           run the tests for a commit (about 5 minutes)
  make test-area      run the tests of AREA=celery, dashboard, outbox, agents or mcp
  make verify         run everything for a release (hours); it resumes after an interruption

Pass arguments in ARGS:   make test ARGS='-k drain'   make verify ARGS=--plan
`make help-all` lists the other targets.
endef

define MORE_HELP
More tests (see tests/README.md)
  make test-all       all tests, except those that need a program that is missing
  make test-release   the tests that CI leaves out
  make time-limits    the times that the manual promises; needs a quiet machine (about 5 minutes)
  make chaos          half an hour of faults under load, then the mixer; ARGS='--seconds 60 --seed 7' for less
  make contract       every guarantee for every way of running a job (about 10 minutes)
  make cancellations  500 sagas, cancelled during slow calls and with kills: is each charge refunded once?
  make ledger         2,000 random sagas under random commands: does each command do what its preview said?
  make restores       restore 200 random backups by the manual: is any effect repeated? (5 to 10 minutes)
  make bad-neighbours ten minutes of healthy jobs next to kinds that hang, crash and leak, here and on 0.11.0
  make mixer          half an hour of random jobs, options, commands, kills and deploys; the same ARGS
  make chat-turns     the processor time of the chat example in turns 10 and 100 of a conversation
  make chat-kills     the chat example in Chromium, while 50 workers are killed in the middle of an answer

Compatibility tests
  make forms          what users write, on the last release and on this tree (about 10 minutes)
  make upgrades       rolling upgrades with kills, and 20 migrations of each kind under load; TEST_ROUNDS=2 for less
  make lowest         some tests on the oldest dependencies that pyproject.toml allows (about 15 minutes)
  make portable       the demo, crashes and shutdowns without Linux-only features, as on macOS
  make neighbours     handlers with Sentry, ddtrace, gevent and others
  make celery         Celery's own tests and a benchmark, here and on Redis; 10,000 tasks with kills (needs Redis)
  make celery-apps    move seven open-source applications from Celery (downloads them once)
  make debezium       send events through Debezium, with kills (needs a JDK 17 or newer; downloads 200 MB once)
  make citus          crash the Citus servers in TEST_CITUS_URLS, and check the guarantees (docs/shards.md)
  make kubernetes     upgrade the published chart under load and roll back; set CLUSTER, IMAGE and FROM_IMAGE

The manual
  make docs           regenerate the reference pages from the source
  make site           build the site into build/site; fails on a dead link
  make pictures       regenerate docs/pictures from the running product (needs Chromium)
  make bench          run the benchmarks (about half an hour), and write build/benchmarks.md
  make bench-all      the same, but rewrite docs/reference/benchmarks.md and the README's figures; ARGS='--only drain' for less
  make words          count the words of each written page
  make chat           serve the chat example on http://127.0.0.1:8000

Tools and releases
  make test-tools     install the programs that some tests need, such as PostgreSQL 15 (Debian, through sudo)
  make deploy-tools   install helm, kubectl and the linters for tests/deploy
  make manifests      regenerate the kustomize files from the Helm chart
  make lock           regenerate constraints.txt
  make release        after make verify, build the commit, tag, wheel, images and chart of VERSION=1.4.0; publishes nothing
  make clean          remove the virtual environments, build output and caches
endef

help: export TEXT = $(HELP)
help-all: export TEXT = $(MORE_HELP)
help help-all:
	@printf '%s\n' "$$TEXT"

demo:
	@sh scripts/venv.sh run
	@.venv/bin/supervisor demo $(ARGS)

run:
	@sh scripts/venv.sh run
	@exec .venv/bin/supervisor run $(ARGS)

test:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m pytest -n 4 --dist loadfile --no-loadscope-reorder --one-version --new-schema -m 'not release' $$(cut -d'#' -f1 tests/quick.txt) $(ARGS)

test-area:
	@sh scripts/venv.sh dev
	@files=$$(.venv/bin/python -m tests.verify.areas $(AREA)) && .venv/bin/python -m pytest -n 4 --dist loadfile --no-loadscope-reorder --one-version --new-schema -m 'not other_versions and not deployment' $$files $(ARGS)

verify:
	@sh scripts/venv.sh dev
	@exec .venv/bin/python -m tests.verify $(ARGS)

test-all:
	@sh scripts/venv.sh dev
	@# In a new clone, compile the tests once, and not in each process. The run below reports any error.
	@[ -d tests/unit/__pycache__ ] || .venv/bin/python -m pytest --collect-only > /dev/null || true
	@.venv/bin/python -m pytest -n $(JOBS) --dist loadfile --no-loadscope-reorder $(MARKERS) $(ARGS)

# What CI leaves out. With ARGS, only those of the tests with the marker `release` that ARGS selects.
.PHONY: test-release test-marked-release
test-release:
	@$(MAKE) --keep-going test-marked-release $(if $(ARGS),,lowest portable debezium)

test-marked-release: MARKERS = -m release
test-marked-release: test-all

.PHONY: time-limits
time-limits:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m tests.support.time_limits $(ARGS)

.PHONY: test-tools
test-tools:
	@sh scripts/test-tools.sh

check: lint types

.PHONY: lint types
lint:
	@sh scripts/venv.sh dev
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .

types:
	@sh scripts/venv.sh dev
	.venv/bin/mypy
	.venv/bin/pyright
	.venv/bin/lint-imports

lowest:
	@sh scripts/venv.sh dev
	@sh scripts/lowest.sh $(ARGS)

portable:
	@sh scripts/venv.sh dev
	@sh scripts/portable.sh $(ARGS)

.PHONY: chat chat-kills chat-turns
chat:
	@sh scripts/venv.sh dev
	@cd docs/examples/chat && "$(CURDIR)/.venv/bin/python" -m uvicorn app:app --no-access-log $(ARGS)

chat-turns:
	@sh scripts/venv.sh dev
	@TEST_FULL=1 .venv/bin/python -m pytest tests/workflows/test_chat_turns.py $(ARGS)

chat-kills:
	@sh scripts/venv.sh dev
	@TEST_FULL=1 .venv/bin/python -m pytest tests/dashboard/test_chat.py $(ARGS)

.PHONY: neighbours
neighbours:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m pytest -n 2 tests/neighbours/matrix.py $(ARGS)

.PHONY: debezium debezium-download
debezium: debezium-download
	@.venv/bin/python -m pytest tests/debezium/test_engine.py $(ARGS)

debezium-download:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m tests.debezium.engine

.PHONY: celery
celery:
	@sh scripts/venv.sh dev
	@TEST_FULL=1 .venv/bin/python -m pytest -s tests/celery/upstream.py tests/celery/test_kills.py $(ARGS)
	@.venv/bin/python -m bench celery --against celery

.PHONY: celery-apps
celery-apps:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m pytest tests/celery/applications/moves.py tests/celery/applications/first_tasks.py $(ARGS)

.PHONY: citus
citus:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m pytest tests/citus/crashes.py tests/citus/set_ups.py $(ARGS)

.PHONY: forms upgrades
forms:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m tests.forms $(ARGS)

upgrades:
	@sh scripts/venv.sh dev
	@TEST_FULL=1 .venv/bin/python -m pytest -s tests/upgrade/test_rolling.py tests/upgrade/test_under_load.py $(ARGS)

chaos:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m tests.chaos --seconds 1800 --pause-s 0.4 --per-s 170 $(ARGS)
	@.venv/bin/python -m tests.mixer --seconds 1800 --after-chaos $(ARGS)

.PHONY: contract
contract:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m pytest -n 3 tests/contract $(ARGS)

.PHONY: ledger
ledger:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m tests.workflows.ledger $(ARGS)
	@$(if $(ARGS),,.venv/bin/python -m tests.workflows.ledger --nested --programs 1000)
	@$(if $(ARGS),,.venv/bin/python -m tests.workflows.ledger --keys --programs 300)

.PHONY: cancellations
cancellations:
	@sh scripts/venv.sh dev
	@TEST_FULL=1 .venv/bin/python -m pytest -s tests/features/failure_handlers/test_slow_provider.py $(ARGS)

.PHONY: restores
restores:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m tests.restores $(ARGS)

.PHONY: bad-neighbours
bad-neighbours:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m tests.chaos.neighbours --release 0.11.0 $(ARGS)

mixer:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m tests.mixer --seconds 1800 $(ARGS)

bench:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m bench all --out build/benchmarks.md $(ARGS)

.PHONY: bench-all
bench-all:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m bench all --readme README.md $(ARGS)

# Tools that check the Dockerfile and the manifests, apart from the project's environment: tests/deploy uses them.
deploy-tools: .venv-deploy/.installed
	@sh tests/deploy/install-tool.sh .venv-deploy helm kubernetes-helm=4.2.0
	@sh tests/deploy/install-tool.sh .venv-deploy actionlint actionlint=1.7.12

.PHONY: kubernetes
kubernetes: deploy-tools
	@.venv/bin/python -m tests.deploy.k8s_rollout --kubeconfig "$(CLUSTER)" --image "$(IMAGE)" --from-image "$(FROM_IMAGE)" $(ARGS)

.PHONY: manifests
manifests: deploy-tools
	@.venv/bin/python deploy/kubernetes/generate.py --helm .venv-deploy/bin/helm

.venv-deploy/.installed: tests/deploy/requirements.txt
	@sh scripts/venv.sh dev
	@rm -rf .venv-deploy && .venv/bin/uv venv --quiet --no-project --python .venv/bin/python .venv-deploy
	@.venv/bin/uv pip install --quiet --python .venv-deploy --requirement $<
	@touch $@

docs:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m supervisor.core.settings
	@.venv/bin/python -m supervisor.core.metrics
	@.venv/bin/python -m manual reference

site:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m manual site

words:
	@sh scripts/venv.sh dev
	@.venv/bin/python -m manual words

.PHONY: pictures
pictures:
	@sh scripts/venv.sh dev
	@PICTURES=docs/pictures .venv/bin/python -m pytest tests/pictures $(ARGS)

lock:
	@sh scripts/lock.sh

release: deploy-tools
	@sh scripts/venv.sh dev
	@.venv/bin/python scripts/release.py --helm .venv-deploy/bin/helm $(ARGS) "$(VERSION)"

clean:
	rm -rf .venv .venv-deploy .venv-peers build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find supervisor handlers tests bench manual -name __pycache__ -type d -prune -exec rm -rf {} + 2>/dev/null || true
