# Runs fault scenarios, and your application's tests against a ZooKeeper ensemble with faults. No step needs root.
# Copy this file to .github/workflows/zookeeper.yml, and replace the commands marked "Customize".
name: tests with faults

on: [push, pull_request]

permissions:
  contents: read

env:
  # Customize: the release of zkd and zklab, and the URL of the directory with the files that
  # scripts/package made for it.
  ZKD_VERSION: 0.10.0
  ZKD_DOWNLOADS: https://github.com/OWNER/REPOSITORY/releases/download/v0.10.0

jobs:
  test:
    runs-on: ubuntu-24.04
    # Keep this above the limits of the steps, so that the reports are still published.
    timeout-minutes: 50
    steps:
      - uses: actions/checkout@v5

      - name: Install zkd and zklab
        working-directory: ${{ runner.temp }}
        run: |
          release="zkd-$ZKD_VERSION-x86_64-linux"
          curl -fsSL --remote-name-all "$ZKD_DOWNLOADS/$release.tar.gz" "$ZKD_DOWNLOADS/SHA256SUMS"
          sha256sum --check --ignore-missing SHA256SUMS
          tar -xzf "$release.tar.gz"
          echo "$PWD/$release/bin" >> "$GITHUB_PATH"

      # Customize: `scenarios` is the directory with your scenarios; `zklab scenario new FILE` creates one. A case that is
      # skipped, or still inconclusive after the retries, fails the job. With `exec`, a cancellation reaches zklab.
      - name: Run the scenarios
        timeout-minutes: 20
        run: exec zklab run scenarios@all --retries 3 --inconclusive-as fail --junit junit.xml

      # Customize: install the dependencies of your tests. To run only scenarios, delete this step and the next two.
      - name: Install what the tests need
        run: pip install -r requirements.txt pytest

      # Customize: the command after -- runs your tests, which find the ensemble in ZK_HOSTS. Exit code 7 means that they
      # failed, 1 a consistency violation, and 5 that the ensemble did not start (`zklab test --help` lists all codes).
      - name: Test with faults
        run: exec zklab test --keep all --timeout 10m -- pytest -q

      - name: Tests while the leader is cut off
        run: exec zklab test --keep all --timeout 10m --scenario isolated-leader -- pytest -q

      - name: Publish the job summary
        if: ${{ always() }}
        run: zklab report runs --md >> "$GITHUB_STEP_SUMMARY"

      # To see why a run failed, open its report.html in a browser. lab-files/private has imported data and keys.
      - name: Keep the reports
        if: ${{ always() }}
        uses: actions/upload-artifact@v6
        with:
          name: zklab
          path: |
            junit.xml
            runs
            !runs/**/lab-files/private/**
          if-no-files-found: ignore
