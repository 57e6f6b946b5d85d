# `make demo` and `make test` need only Python 3.11 or newer, make and a package index, and install
# into .venv and .tox.  `make test-all` also installs the programs that the system tests need.

RECENT = import ensurepip, sys; sys.exit(sys.version_info < (3, 11))
PYTHON ?= $(shell for python in python3 python3.13 python3.12 python3.11 python; do \
	$$python -c '$(RECENT)' 2>/dev/null && echo $$python && break; done)

# Its argument is the command that gets Debian's package of venv, where that is missing.
NEW_VENV = $(if $(PYTHON),,echo "PyBOINC needs Python 3.11 or newer, with its venv" && \
	$(1) python3-venv &&) $(or $(PYTHON),python3) -m venv --clear .venv

# uv, which makes the environments of the tests, does not read which index pip is to use, nor
# whose certificates: those that the system trusts will do.
INDEX = $(shell .venv/bin/python -m pip config list 2>/dev/null | sed -n "s/^[^=]*\.index-url='\(.*\)'/\1/p" | tail -n 1)

TOX = UV_SYSTEM_CERTS=true $(INDEX:%=UV_DEFAULT_INDEX="%") .venv/bin/python -m tox

# What the second tier takes from conda-forge, each into a directory of its own.  A name without
# a version gets the newest.
CONDA = .tox/.conda
FROM_CONDA ?= python-3.14 python actionlint-1.7

# pyenv keeps its interpreters out of PATH.  What is missing altogether, tox skips, and says so.
# The newest Python stays out of PATH, or its numbered environment would run as well as `newest`.
PYTHONS = $(shell printf ':%s' /usr/bin $(wildcard $(or $(PYENV_ROOT),$(HOME)/.pyenv)/versions/3.*/bin) \
	$(patsubst %,"$(CURDIR)"/$(CONDA)/%/bin,$(filter-out python,$(FROM_CONDA))))

# What some tests need beside Python: a program, and Debian's package that has it.  Where it can
# not be installed, these tests are left out, and say so; under CI that fails the run.  Debian's own
# Python is what a real client finds, as on a volunteer's computer.
NEEDED = strace:strace mariadb-install-db:mariadb-server-core my_print_defaults:mariadb-client-core \
	php:php-cli objcopy:binutils cc:gcc cc:libc6-dev boinc:boinc-client chromium:chromium \
	chromedriver:chromium-driver /usr/bin/python3:python3 git:git \
	ssh:openssh-client /usr/sbin/sshd:openssh-server zsh:zsh lsof:lsof bwrap:bubblewrap \
	/usr/sbin/slurmctld:slurmctld /usr/sbin/slurmd:slurmd sbatch:slurm-client /usr/sbin/munged:munge \
	wine:wine wine:wine64 x86_64-w64-mingw32-gcc:gcc-mingw-w64-x86-64

# The environments of tox.ini's env_list, with the second tier in place of those that measure.
UNMEASURED = slow,$$($(TOX) list -d --no-desc | grep -v cov | paste -s -d , -)

.PHONY: demo test test-all test-rest test-part test-macos tiers quick docs needed compiled sweep flakes mutants clean

demo: .venv/installed                  ## sum of squares on emulated volunteers, three instances in ten failing
	@rm -rf .venv/demo && cp -R examples/sum_of_squares .venv/demo
	.venv/bin/python .venv/demo/app_master.py --seed 7 --failure-rate 0.3 --latency exponential:1

test: .venv/bin/tox                    ## lint, types and the first tier of tests.  COVERAGE=1 measures
	@mkdir -p .venv/tmp # uv leaves lock files in TMPDIR
	TMPDIR="$(CURDIR)/.venv/tmp" $(TOX) run-parallel --parallel-live -e lint,types,fast$(if $(COVERAGE),-cov)

# Root installs what is missing; the tests themselves run as an ordinary user.
test-all: needed                       ## `make test`, then `make test-rest`, both with coverage
ifeq ($(shell id -u),0)
	tests/as_a_user.sh make test-all
else
	$(MAKE) test COVERAGE=1
	$(MAKE) test-rest COVERAGE=1
endif

test-rest: .venv/bin/tox $(FROM_CONDA:%=$(CONDA)/%) ## after `make test`: the second tier, other Pythons, docs.  COVERAGE=1 measures
	@# tox stumbles over what it has left of an environment whose Python was missing.
	@for each in .tox/*; do test -e $$each/bin/python || rm -rf $$each; done
	export PATH="$$PATH$(PYTHONS)"; \
		$(TOX) run-parallel --parallel-live $(if $(COVERAGE),,-e $(UNMEASURED)) \
		--skip-env 'lint|types|fast-cov$(if $(WITHOUT_CONDA),|workflow|newest)'

test-part: .venv/bin/tox $(FROM_CONDA:%=$(CONDA)/%) ## some environments of tox.ini, as in PART=lint,docs
	export PATH="$$PATH$(PYTHONS)"; $(TOX) run-parallel --parallel-live -e $(PART)

test-macos: .venv/bin/tox              ## what CI runs on a Mac; on Linux, most of that under an imitation.
	$(TOX) run -e macos$(if $(filter Darwin,$(shell uname -s)),,-imitation)

# Without micromamba, what it would install is left out; under CI that fails the run.
WITHOUT_CONDA = $(if $(CI)$(shell command -v micromamba),,yes)
$(CONDA)/%:
ifeq ($(WITHOUT_CONDA),)
	micromamba create --quiet --yes --root-prefix "$(CURDIR)/$(CONDA)" --prefix "$(CURDIR)/$@" \
		--override-channels --channel conda-forge $(subst -,=,$*) || { rm -rf $@; exit 1; }
else
	@echo "micromamba is missing: $* is not installed"
endif

tiers: .venv/bin/tox                   ## measures the tests, and moves the costly ones to the second tier
	$(TOX) run -e tiers

quick: .venv/bin/tox                   ## lint, types, and a minute of the tests that belong to what has changed
	$(TOX) run-parallel --parallel-no-spinner -e lint,types,quick

docs: .venv/bin/tox                    ## the documentation site
	$(TOX) run -e docs
	@echo "Open build/docs/index.html"

needed:                                ## what tests need beside Python, if it may be installed
	@missing=; for each in $(NEEDED); do \
		command -v $${each%%:*} > /dev/null || missing="$$missing $${each#*:}"; done; \
	test -z "$$missing" || tests/install.sh $$missing || echo "Tests that need them are left out"

compiled: .venv/installed              # accepted as in earlier versions; there is nothing to compile
	.venv/bin/python -m pyboinc_simulator.compiled

sweep: .venv/installed                 ## every fault that can be enumerated; hours.  PARTS="fuzz" runs some
	.venv/bin/python -m pip install --quiet --editable ".[dev,examples,simulate]"
	PYTHONPATH=tests/support .venv/bin/python -m sweep --record $(PARTS)

flakes: .venv/installed                ## the tests of recovery, a hundred times under load; hours.  RUNS=10 SEED=1
	.venv/bin/python -m pip install --quiet --editable ".[dev,examples,simulate]"
	.venv/bin/python tests/support/flakes.py $(RUNS:%=--runs %) $(SEED:%=--seed %) $(TESTS)

mutants: .venv/installed               ## does a test notice a change?  Hours.  ONLY="project" SAMPLE=300 SEED=1
	.venv/bin/python -m pip install --quiet --editable ".[dev,examples,simulate,mutants]"
	PYTHONPATH=tests/support .venv/bin/python -m mutants --record $(SAMPLE:%=--sample %) $(SEED:%=--seed %) $(ONLY)

.venv/installed: pyproject.toml
	@$(call NEW_VENV,tests/install.sh)
	.venv/bin/python -m pip install --quiet --editable .
	touch $@

# tox installs PyBOINC by itself, once for each part of the tests.
.venv/bin/tox:
	@# One that was interrupted while it was made has no pip.
	@.venv/bin/python -c "import pip" 2> /dev/null || { $(call NEW_VENV,! echo "as root: apt-get install"); }
	.venv/bin/python -m pip install --quiet "tox>=4.64" "tox-uv>=1.39"

clean:                                 ## what the other targets made
	rm -rf .venv .tox build/docs .mutants .coverage .coverage.*
