# Runs the fault scenarios in the directory `scenarios`, in an unprivileged container. Copy this job into .gitlab-ci.yml.
zookeeper-faults:
  image: rust:1.100-trixie
  timeout: 1h
  variables:
    ZKD_REPOSITORY: https://github.com/OWNER/REPOSITORY # Customize: the repository of zkd and zklab.
    ZKD_TAG: v0.11.0
    RUNNER_SCRIPT_TIMEOUT: 55m # A job that reaches its own timeout uploads no artifacts.
  cache: { key: zkd-$ZKD_TAG-trixie, paths: [.zkd], when: always }
  script:
    # The build runs outside your project, whose rust-toolchain.toml could select an older Rust.
    - |
      if [ ! -x .zkd/bin/zkd ] || [ ! -x .zkd/bin/zklab ]; then
        env -C ~ cargo install --locked --git "$ZKD_REPOSITORY" --tag "$ZKD_TAG" --root "$PWD/.zkd" --target-dir ~/zkd-build zkd zklab
      fi
    - .zkd/bin/zklab run scenarios@all --retries 3 --inconclusive-as fail --junit junit.xml
  after_script: # This also runs if the job is cancelled.
    - .zkd/bin/zklab report runs --md
  artifacts:
    when: always
    paths: [runs]
    exclude: ["runs/**/lab-files/private/**/*"] # Imported data and keys.
    reports: { junit: junit.xml }
