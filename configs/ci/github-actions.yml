# Runs the fault scenarios in the directory `scenarios`. Copy this file to .github/workflows/zookeeper.yml.
on: [push, pull_request]
permissions: { contents: read }
env:
  ZKD_REPOSITORY: https://github.com/OWNER/REPOSITORY # Customize: the repository of zkd and zklab.
  ZKD_TAG: v0.11.0
jobs:
  scenarios:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - uses: actions/cache/restore@v6
        id: cache
        with: { path: ~/zkd, key: "zkd-${{ env.ZKD_TAG }}-ubuntu-24.04-${{ runner.arch }}" }
      - if: steps.cache.outputs.cache-hit != 'true'
        run: |
          rustup toolchain install 1.100 --profile minimal --no-self-update
          cargo +1.100 install --locked --git "$ZKD_REPOSITORY" --tag "$ZKD_TAG" --root ~/zkd --target-dir ~/zkd-build zkd zklab
      - if: steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@v6
        with: { path: ~/zkd, key: "${{ steps.cache.outputs.cache-primary-key }}" }
      - run: exec ~/zkd/bin/zklab run scenarios@all --retries 3 --inconclusive-as fail --junit junit.xml
        timeout-minutes: 20
      - if: always()
        run: ~/zkd/bin/zklab report runs --md >> "$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v7
        with: { name: zklab, path: "junit.xml\nruns\n!runs/**/lab-files/private/**" } # `private` has imported data and keys.
