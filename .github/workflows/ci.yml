name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The system tests use Debian 12's packages, user namespaces and strace.
    container:
      image: debian:12
      options: --privileged --init --shm-size 4g
    steps:
      - name: Allow user namespaces
        run: |
          setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          if [ -e "$setting" ]; then echo 0 > "$setting"; fi
      - name: Install Debian's Python and make
        run: |
          apt-get update
          apt-get install --yes bzip2 ca-certificates curl git make procps python3-venv
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the project's Python
        run: |
          micromamba create --yes --prefix /opt/python --channel conda-forge "python=$(cat .python-version)"
          ln -s "/opt/python/bin/python$(cat .python-version)" /usr/local/bin
      # Other Pythons are skipped where they are missing, so get them all.
      - run: .ci/run
        env:
          FROM_CONDA: python-3.8 python actionlint-1.7 ucrt

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    env:
      PYBOINC_TEST_SEED: 1
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: make test-macos PYTHON=python
