# Runs fault scenarios, and your application's tests against a ZooKeeper ensemble with faults. No step needs root.
# Copy this file to .github/workflows/zookeeper.yml, and replace the commands marked "Customize".
name: tests with faults

on: [push, pull_request]

permissions:
  contents: read

env:
  # Customize: the release of zkd and zklab, and the URL of the directory with the files that
  # scripts/package made for it.
  ZKD_VERSION: 0.8.0
  ZKD_DOWNLOADS: https://github.com/OWNER/REPOSITORY/releases/download/v0.8.0

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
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

      # Customize: replace `all`, the built-in scenarios, by a directory with your own. Without --inconclusive-as, a case
      # that is skipped or inconclusive fails the job too.
      - name: Run the scenarios
        run: zklab run all --inconclusive-as pass --junit junit.xml

      # Customize: install the dependencies of your tests. To run only scenarios, delete this step and the next two.
      - name: Install what the tests need
        run: pip install -r requirements.txt pytest

      # Customize: the command after -- runs your tests, which find the ensemble in ZK_HOSTS. Exit code 7 means that they
      # failed, 1 a consistency violation, and 5 that the ensemble did not start (`zklab test --help` lists all codes).
      - name: Test with faults
        run: zklab test --timeout 10m -- pytest -q

      - name: Tests while the leader is cut off
        run: zklab test --timeout 10m --scenario isolated-leader -- pytest -q

      - name: Publish the job summary
        if: ${{ !cancelled() }}
        run: zklab report runs --md >> "$GITHUB_STEP_SUMMARY"

      # To see why a run failed, open its report.html in a browser.
      - name: Keep the reports
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v6
        with:
          name: zklab
          path: |
            junit.xml
            runs
          if-no-files-found: ignore
