# `make demo` shows it at work, `make test` proves it.  Both need only Python 3.11 or
# newer, make and a package index; everything else goes into .venv.

RECENT = import ensurepip, sys; sys.exit(sys.version_info < (3, 11))
PYTHON ?= $(shell for python in python3 python3.13 python3.12 python3.11 python; do \
	$$python -c '$(RECENT)' 2>/dev/null && echo $$python && break; done)

NEW_VENV = $(if $(PYTHON),,echo "PyBOINC needs Python 3.11 or newer, with its venv" && \
	tests/install.sh python3-venv &&) $(or $(PYTHON),python3) -m venv --clear .venv

# uv, which makes the environments of the tests, does not read which index pip is to use, nor
# whose certificates: those that the system trusts will do.
INDEX = $(shell .venv/bin/python -m pip config list 2>/dev/null | sed -n "s/^[^=]*\.index-url='\(.*\)'/\1/p" | tail -n 1)

# pyenv keeps its interpreters out of PATH.  What is missing altogether, tox skips, and says so.
PYTHONS = $(shell printf ':%s' /usr/bin $(wildcard $(or $(PYENV_ROOT),$(HOME)/.pyenv)/versions/3.*/bin))

# What some tests need beside Python: a program, and Debian's package that has it.  Where it can
# not be installed, these tests are left out, and say so; under CI that fails the run.  Debian's own
# Python is what a real client finds, as on a volunteer's computer.
NEEDED = strace:strace mariadb-install-db:mariadb-server-core my_print_defaults:mariadb-client-core \
	php:php-cli objcopy:binutils cc:gcc cc:libc6-dev boinc:boinc-client chromium:chromium \
	chromedriver:chromium-driver /usr/bin/python3:python3 git:git \
	zsh:zsh wine:wine wine:wine64 x86_64-w64-mingw32-gcc:gcc-mingw-w64-x86-64

.PHONY: demo test quick docs needed compiled sweep flakes mutants clean

demo: .venv/installed                  ## sum of squares on emulated volunteers, three instances in ten failing
	@rm -rf .venv/demo && cp -R examples/sum_of_squares .venv/demo
	.venv/bin/python .venv/demo/app_master.py --seed 7 --failure-rate 0.3 --latency exponential:1

# Root installs what is missing; the tests themselves run as an ordinary user.
ifeq ($(shell id -u),0)
test: needed                           ## lint, types, docs, all tests, a part of them on each Python.  COVERAGE=1 measures
	tests/as_a_user.sh make test
else
test: .venv/bin/tox needed
	@# tox stumbles over what it has left of an environment whose Python was missing.
	@for each in .tox/*; do test -e $$each/bin/python || rm -rf $$each; done
	PATH="$$PATH$(PYTHONS)" UV_SYSTEM_CERTS=true $(INDEX:%=UV_DEFAULT_INDEX="%") \
		.venv/bin/python -m tox run-parallel --parallel-live --skip-env $(if $(COVERAGE),suite,coverage)
endif

quick: .venv/bin/tox                   ## lint, types, and a minute of the tests that belong to what has changed
	UV_SYSTEM_CERTS=true $(INDEX:%=UV_DEFAULT_INDEX="%") \
		.venv/bin/python -m tox run-parallel --parallel-no-spinner -e lint,types,quick

docs: .venv/bin/tox                    ## the documentation site
	UV_SYSTEM_CERTS=true $(INDEX:%=UV_DEFAULT_INDEX="%") .venv/bin/python -m tox run -e docs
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
	@$(NEW_VENV)
	.venv/bin/python -m pip install --quiet --editable .
	touch $@

# tox installs PyBOINC by itself, once for each part of the tests.
.venv/bin/tox:
	@# One that was interrupted while it was made has no pip.
	@.venv/bin/python -c "import pip" 2> /dev/null || { $(NEW_VENV); }
	.venv/bin/python -m pip install --quiet "tox>=4.64" "tox-uv>=1.39"

clean:                                 ## what the other targets made
	rm -rf .venv .tox build/docs .mutants .coverage .coverage.*
