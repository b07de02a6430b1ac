# Runs your application's tests against a ZooKeeper ensemble with faults. No step needs root.
# Copy this file to .github/workflows/zookeeper-application.yml, and change the parts marked "Customize".
name: Tests with ZooKeeper faults

on: [push, pull_request]

permissions:
  contents: read

env:
  # Customize: the repository of zkd and zklab, and the tag of a release.
  ZKD_REPOSITORY: https://github.com/OWNER/REPOSITORY
  ZKD_TAG: v0.11.0

jobs:
  tests:
    runs-on: ubuntu-24.04
    # Keep this above the build time plus the limits of the tests, so that the reports are still published.
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7

      - name: Restore zkd and zklab
        uses: actions/cache/restore@v6
        id: cache
        with:
          path: ~/zkd
          key: zkd-${{ env.ZKD_TAG }}-ubuntu-24.04-${{ runner.arch }}

      - name: Build zkd and zklab
        if: steps.cache.outputs.cache-hit != 'true'
        run: |
          rustup toolchain install 1.100 --profile minimal --no-self-update
          cargo +1.100 install --locked --git "$ZKD_REPOSITORY" --tag "$ZKD_TAG" --root ~/zkd --target-dir ~/zkd-build zkd zklab

      # actions/cache alone would save nothing if a test fails.
      - name: Cache zkd and zklab
        if: steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@v6
        with:
          path: ~/zkd
          key: ${{ steps.cache.outputs.cache-primary-key }}

      - name: Put zkd and zklab on the PATH
        run: echo ~/zkd/bin >> "$GITHUB_PATH"

      # Customize: these two steps install the toolchain and the dependencies of your tests. For Java, use
      # actions/setup-java with `distribution: temurin` and `java-version: 25`.
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"

      - name: Install what the tests need
        run: pip install -r requirements.txt pytest

      # Customize: the command after -- runs your tests, which find the ensemble in ZK_HOSTS. Exit code 7 means that they
      # failed, 1 a consistency violation, and 5 that the ensemble did not start (`zklab test --help` lists all codes).
      # With `exec`, a cancellation reaches zklab.
      - name: Test with faults
        run: exec zklab test --keep all --timeout 10m -- pytest -q

      - name: Test while the leader is isolated
        run: exec zklab test --keep all --timeout 10m --scenario isolated-leader -- pytest -q

      - name: Publish the job summary
        if: always()
        run: zklab report runs --md >> "$GITHUB_STEP_SUMMARY"

      # To see why a run failed, open its report.html in a browser. lab-files/private has imported data and keys.
      - name: Keep the reports
        if: always()
        uses: actions/upload-artifact@v7
        with:
          name: zklab
          path: |
            runs
            !runs/**/lab-files/private/**
