# Runs fault scenarios in an unprivileged container. Copy this job into .gitlab-ci.yml.
zookeeper-faults:
  image: buildpack-deps:bookworm-curl
  timeout: 30m
  variables:
    # A job that reaches its own timeout uploads no artifacts, so the script must end first.
    RUNNER_SCRIPT_TIMEOUT: 25m
    # Customize: the URL of the archive that scripts/package made.
    ZKD_ARCHIVE: https://github.com/OWNER/REPOSITORY/releases/download/v0.10.0/zkd-0.10.0-x86_64-linux.tar.gz
  script:
    - mkdir /tmp/zkd && curl -fsSL "$ZKD_ARCHIVE" | tar -xz -C /tmp/zkd --strip-components=1
    # Customize: `scenarios` is the directory with your scenarios. A case that is skipped, or still inconclusive after the
    # retries, fails the job.
    - /tmp/zkd/bin/zklab run scenarios@all --retries 3 --inconclusive-as fail --junit junit.xml
  # This also runs if the job is cancelled.
  after_script:
    - /tmp/zkd/bin/zklab report runs --md
  artifacts:
    when: always
    paths: [runs]
    # Imported data and keys.
    exclude: ["runs/**/lab-files/private/**/*"]
    reports: { junit: junit.xml }
